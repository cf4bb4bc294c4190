//! A commit becomes durable on this machine.
//!
//! - `engine`: one open database: commits, checkpoints, recovery
//! - `log`: the segments of records
//! - `shared`: what the processes of one database share
//! - `bind`: how a database gets a stream
//! - `outbox`: rows that become queue messages
//! - `settings`: the point-in-time window

pub mod bind;
pub mod engine;
pub mod log;
pub mod outbox;
pub mod settings;
pub(crate) mod shared;
