//! Replicates logged commits to the database's stream, and implements `synced()`.
//!
//! [`machine`] makes the decisions. [`Replication`] performs them, on a thread pool that all databases of the process
//! share. [`bind`] attaches a file to a stream.

mod bind;
pub(crate) mod connect;
mod driver;
pub mod errors;
mod idle;
pub mod machine;
pub(crate) mod nodes;
pub(crate) mod pacer;
mod perform;
mod replication;
pub(crate) mod report;
pub(crate) mod retry;
pub(crate) mod setup;
mod staging;
pub(crate) mod threads;

pub use bind::{bind, bind_with};
pub use errors::{StreamError, SyncedError};
pub use nodes::ConnectOptions;
pub use perform::{Performer, batch_bytes};
pub use replication::{Replication, SyncPoint};

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
