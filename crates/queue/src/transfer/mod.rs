//! Moves queues to another spool while they are in use (`docs/internals/queues.md`). A spool is a set of
//! queues that share a replicated log.
//!
//! The source's primary copies chunks to the target, and copies again those that change meanwhile. It then freezes the
//! queues, sends the rest, and logs the switch. Until that record, any failure starts the copy again. After it, any
//! primary of the source finishes the move.
//!
//! [`protocol`] has the messages, and [`Mover`] decides which one is sent next.

mod mover;
pub mod protocol;

pub use mover::{Listing, Mover, Step};
