//! Tests of the control state machine: a model, formats and key management scenarios.

mod formats;
mod key_management;
mod model;
mod sqs;
