//! The state machine of durable streams, behind `/v1/stream`.
//!
//! # Purpose
//! Applies commands such as create, append, claim, close and delete, and returns their outcomes. It assigns offsets but
//! holds no data, which is kept by `store`.
//!
//! A *claim* is a producer's first write in a new epoch, and fences its earlier epochs. An *incarnation* ID changes
//! when a stream is recreated or the server is restored.
//!
//! # Modules
//! - [`command`]: commands and their encoding; [`outcome`], [`effect`]: results, rejections and effects on the store
//! - [`machine`]: the streams of one group; `options`: its limits
//! - `append`, `producer`: validation of appends, and producer deduplication and fencing
//! - [`chunk`]: the parts that successive snapshots and forks share
//! - [`fork`]: the steps that create and remove a fork
//! - [`subscription`], [`tail`]: the state machine of all subscriptions, and what it observes of streams
//! - [`retention`]: policies that drop old data
//! - [`usage`]: storage use per bucket
//! - `history`: group-wide state and incarnation IDs
//! - `record`, `state`: the stored records of streams, parts and names
//!
//! # Invariants
//! The same commands give the same state on every node. A rejection changes nothing. A retry of an acknowledged write
//! is never rejected or applied twice. Within one incarnation, the byte at an offset never changes. Expiry depends only
//! on the time in the command or query, and an expired stream is invisible even before it is removed. Results do not
//! depend on which records are in memory.
//!
//! # Must not depend on
//! Clocks, entropy or I/O. Commands carry the time and all random values.

mod append;
pub mod chunk;
pub mod command;
pub mod effect;
mod expiry;
pub mod fork;
mod history;
pub mod machine;
mod options;
pub mod outage;
pub mod outcome;
pub mod owner;
mod producer;
mod record;
pub mod retention;
mod state;
pub mod subscription;
pub mod tail;
pub mod usage;

pub use command::{
    Append, BodyFault, Command, Create, Expiry, Operation, ProducerKey, PublishSnapshot, SnapshotSource,
};
pub use effect::Effect;
pub use machine::{Due, Holder, Loading, Machine, Options, Resident, Swept};
pub use outcome::{
    Applied, ClosedEpoch, Created, ForkError, Head, Outcome, ReadFrom, ReadScope, Receipt, SnapshotHead, SnapshotPart,
    SnapshotScope, StagedLimit, StreamRejection,
};
pub use record::{is_live_database, links};
pub use usage::{Usage, bucket_of};

#[doc(hidden)]
pub use outcome::Refusal;
