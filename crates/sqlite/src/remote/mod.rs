//! A commit travels to the stream, and from there to other machines.
//!
//! - `replicator`: sends the log, and implements `synced()`
//! - `relay`: sends the jobs of replicated commits
//! - `pending`: which closed databases stay attached until their work is sent
//! - `snapshot`: snapshots and retention
//! - `restore`: a database from its stream
//! - `handover`: catching up with another machine, and taking over from it
//! - `branch`: the client's side of a branch
//! - `catalog`: what a server reads to list or branch a database
//! - `repair`: adopting outside writes, exporting lost commits, changing the URL

pub mod branch;
pub mod catalog;
pub mod handover;
pub mod pending;
pub(crate) mod relay;
pub mod repair;
pub mod replicator;
pub mod restore;
pub mod snapshot;
