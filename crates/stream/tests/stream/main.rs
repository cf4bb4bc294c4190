//! What the stream machine promises, as transcripts, models and exhaustive small cases.

mod decoding;
mod exhaustive;
mod forks;
mod model;
mod reports;
mod residence;
mod script;
mod subscriptions;
mod transcripts;
