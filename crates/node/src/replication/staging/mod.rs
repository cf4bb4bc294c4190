//! Sends the payload of a large write to the followers before the write enters the log, so that the writes after it
//! in the log do not wait for the transfer (`docs/internals/cluster.md`).
//!
//! An append that ends with a payload which its receiver holds is sent without it, and the receiver puts it back. The
//! replication protocols see the same messages as without staging. To them, any failure here is a lost message.

mod follower;
mod leader;
mod message;
#[cfg(test)]
mod tests;

pub(crate) use follower::StoredPayloads;
pub(crate) use leader::{PAYLOAD_BYTES_MIN, Quorum, StagedWrites};
pub use message::StagingMessage;
