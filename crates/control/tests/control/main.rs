//! Tests of the control state machine: a model, formats and key management scenarios.

mod formats;
mod model;
mod stories;
