//! Tests of the stream state machine: transcripts, models and exhaustive search.

mod chunks;
mod decoding;
mod exhaustive;
mod forks;
mod model;
mod owners;
mod regressions;
mod residence;
mod retention;
mod script;
mod subscriptions;
mod transcripts;
