//! Tests of the PDS state machine, driven by an in-memory runtime: examples, transcripts and property tests.

mod cursors;
mod floors;
mod formats;
mod frames;
mod lifecycle;
mod model;
mod regressions;
mod relay_sync;
mod restores;
mod served;
mod server;
mod transcripts;
