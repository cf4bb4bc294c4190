//! Replication: how logged commits reach the database's stream, and what `synced()` waits for.
//!
//! [`machine`] decides; [`Replication`] carries out, on a few threads that all databases of the process share; [`bind`]
//! ties a file to a stream in the first place.

mod bind;
pub(crate) mod connect;
mod driver;
pub mod errors;
pub mod machine;
pub(crate) mod nodes;
mod perform;
mod replication;
pub(crate) mod report;
mod threads;

pub use bind::{bind, bind_with};
pub use errors::{StreamError, SyncedError};
pub use nodes::ConnectOptions;
pub use perform::batch_bytes;
pub use replication::{Replication, SyncPoint};

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
