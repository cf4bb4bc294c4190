//! The queues of one spool.
//!
//! # Purpose
//! A pure state machine. [`Machine::request`] responds from the primary's state or returns a record for the log, and
//! [`Machine::apply`] applies committed records on every copy. Message bodies stay in the store; a plain message takes
//! about three bytes of memory.
//!
//! # Modules
//! - [`api`]: requests and responses; [`message`]: what is sent; [`settings`]: a queue's settings
//! - [`limits`]: sizes, counts and name syntax
//! - `record`: log records; `chunk`: runs of stored messages; `queue`: one queue's state and indexes
//! - `machine`: applying records, leases, lookups, timers and checkpoints
//!
//! # Invariants
//! Equal logs give equal checkpoints. Leases are not logged, and end with the primary. A dedup key is stored by the same
//! record as its message. Time in the log never goes back.
//!
//! # Must not depend on
//! Clocks, randomness, I/O, or how the log is replicated.

pub mod api;
mod chunk;
mod error;
pub mod limits;
mod machine;
pub mod message;
mod queue;
mod record;
pub mod settings;

pub use api::{Request, Response};
pub use error::{Error, ItemError};
pub use machine::{Effect, Handled, Machine};
pub use message::{Batch, Content, Message};
pub use record::Record;
pub use settings::{Setting, Settings};
