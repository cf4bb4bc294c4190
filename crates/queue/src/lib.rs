//! The message queue state machine of one spool. A spool is a set of queues that share one replicated log.
//!
//! # Purpose
//! A pure state machine. [`Machine::request`] responds from the primary's state or returns a record for the log, and
//! [`Machine::apply`] applies committed records on every replica. Message bodies stay in the store; a message without
//! options takes about three bytes of memory, and one that only has a delay about seven.
//!
//! # Modules
//! - [`api`]: requests and responses; [`message`]: what is sent; [`settings`]: a queue's settings
//! - [`schedule`]: recurring messages; [`task`]: redrives and moves; [`transfer`]: the protocol of a move
//! - [`limits`]: sizes, counts and name syntax; [`mod@format`]: format versions; [`retake`]: running jobs across a change of primary
//! - `record`: log records; `chunk`: messages stored together; `dedup`: deduplication keys and dropped messages
//! - `queue`: one queue's replicated state; `delivery`: its leases and timers; `ready`: the order of delivery
//! - `merging`: when a send is merged into an earlier message; `hashing`: hashes of keys and names
//! - `tenant`: who shares the workers; `shares`: each one's use of them
//! - `details`, `group_names`, `packed_set`, `unique_keys`: compact states and indexes; `garbage`: frees them in steps
//! - `rate`: the delivery rate; `timers`: due times; [`cost`]: counts work
//! - `machine`: the operations on all of these, and checkpoints
//!
//! # Invariants
//! Equal logs give equal checkpoints. Leases are not logged, and end with the primary. A dedup key or a watermark is
//! stored by the same record as its message. Time in the log never goes back. A spool behaves as format version 1 did
//! until it applies its first record of version 2.
//!
//! # Must not depend on
//! Clocks, randomness, I/O, or how the log is replicated.

pub mod api;
mod chunk;
mod compaction;
pub mod cost;
mod crashes;
mod dedup;
mod delivery;
mod details;
mod error;
pub mod format;
mod garbage;
mod group_names;
mod hashing;
pub mod limits;
mod machine;
mod mention;
mod merging;
pub mod message;
mod outages;
mod packed_set;
mod queue;
mod rate;
mod ready;
mod record;
mod restored;
pub mod retake;
pub mod schedule;
pub mod settings;
mod shares;
pub mod task;
mod tenant;
mod timers;
pub mod transfer;
mod unique_keys;

pub use api::{Request, Response};
pub use error::{Error, ItemError, check_name};
pub use machine::{DeferredState, Effect, Handled, Inspected, Machine, Stall, Trouble};
pub use mention::Mention;
pub use merging::UndoneCommits;
pub use message::{Batch, Content, Message};
pub use rate::Rate;
pub use record::Record;
pub use restored::Failures;
pub use settings::{Setting, Settings};
