//! Keeps a database's stream in a bucket, with no server (`docs/formats/bucket.md`).
//!
//! # Purpose
//! A second transport under the replicator, snapshots and restores. Each batch is one object, a *slot*, named by its
//! offset. One small object, the *root*, holds the owner's epoch and says what has been packed, retained and published.
//! Conditional writes fence an old owner. No clock takes part.
//!
//! # Modules
//! - `protocol`: every decision, as futures that wait only for [`Objects`]. Production and the simulation poll them
//! - `format`: the objects and their names; `probe`: whether a provider honors conditions; `passed`: whether it
//!   still does
//! - `location`: a URL's prefix; `litestream`: recognizes that program's replicas
//! - `connection`: what the streams of a bucket share; `standalone`: one stream for a simulation
//! - `stream`: one stream of this process; `backend`: its answers to the client
//! - `recent`: its last head; `staged`: an append that is sent before its turn
//! - `buckets`: all streams of this process, and their background work; `meter`: the request rate
//!
//! # Invariants
//! The format page lists nine. The code names each by its number, and the simulation notices the removal of each.
//!
//! # Must not depend on
//! An S3 client or an async runtime, which the executable passes in as a [`Store`]. Nor on `sqlite` or `node`.

mod backend;
mod buckets;
mod connection;
mod error;
mod format;
mod litestream;
mod location;
mod meter;
mod passed;
mod probe;
mod protocol;
mod recent;
mod staged;
mod standalone;
mod stream;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, Settings};
pub use error::Error;
pub use highwater_objects::Traffic;
pub use highwater_objects::{Condition, Fault, Listed, Object, Objects, Pending, Scheme, Store};
pub use protocol::{Found, Inventory};
#[doc(hidden)]
pub use standalone::Standalone;

/// Runs every decoder on the bytes, for fuzzing.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    drop(format::Root::decode(bytes));
    if let Some(snapshot) = format::Snapshot::decode(bytes) {
        assert_eq!(snapshot.encode(), bytes);
    }
    let text = String::from_utf8_lossy(bytes);
    std::hint::black_box((format::parse_slot(&text), format::parse_pack(&text), format::parse_generation(&text)));
    if let Ok(location) = location::StreamLocation::parse(&text) {
        assert!(location.prefix.split('/').all(|segment| segment != ".."));
    }
}
