//! Primary-backup replication of the log of one spool (a set of message queues).
//!
//! # Purpose
//! A [`SpoolCopy`] is one replica of one spool. The control group (the Raft group for cluster metadata) issues epochs
//! and elects primaries. This crate streams the log, counts acknowledgements and truncates conflicting tails.
//!
//! A replica stores the same records as a Raft replica. An entry's term is its epoch, and its index is its LSN. The
//! hard state's term is the *promised epoch*: the replica has promised to reject all earlier ones.
//!
//! # Modules
//! - `replica`: what primaries and followers share: fencing older epochs (sealing), storing and applying entries
//! - `primary`: streaming, the commit position, handover
//! - `follower`: matching the primary's log
//! - `log`: unapplied entries in memory, and access to applied entries on disk
//! - `message`: messages between replicas
//!
//! # Invariants
//! - A write is committed when it is durable on the primary and on `numSync` other replicas.
//! - A replica acknowledges data only after it is durable.
//! - A replica accepts nothing from an epoch below its promised epoch.
//! - A process acts as primary only in an epoch for which that same process was elected.
//!
//! # Must not depend on
//! Clocks, randomness or I/O.

mod follower;
mod log;
mod message;
mod primary;
mod replica;

pub use message::Message;
pub use primary::Directive;
pub use replica::SpoolCopy;
