//! Tests the replicator's state machine against in-memory models of the commit log and the stream server.

mod claims;
pub(in crate::remote::replicator) mod model;
mod scenario;
mod simulation;
mod table;
