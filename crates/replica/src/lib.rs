//! Primary-backup replication of the log of one spool (a set of message queues). A *copy* is a replica.
//!
//! # Purpose
//! One [`SpoolCopy`] is one copy of one spool. The control group issues epochs and elects primaries; this crate streams
//! the log, counts confirmations and truncates conflicting tails. It stores the same records as a Raft replica: an entry's term
//! is its epoch, its index its LSN, and the hard state's term the promised epoch.
//!
//! # Modules
//! - `copy`: a copy in either role: sealing (rejecting older epochs), storing, applying
//! - `primary`: streaming, the commit position, handover
//! - `follower`: matching the primary's log
//! - `log`: the unapplied entries in memory, and access to the applied ones in the archive
//! - `message`: messages between copies
//!
//! # Invariants
//! A write is committed when it is durable on the primary and on `numSync` other copies. A confirmation leaves only after
//! what it confirms is durable. A copy takes nothing from an epoch below its promise. A process leads only an epoch that
//! it was itself elected to.
//!
//! # Must not depend on
//! Clocks, randomness or I/O.

mod copy;
mod follower;
mod log;
mod message;
mod primary;

pub use copy::SpoolCopy;
pub use message::Message;
pub use primary::Directive;
