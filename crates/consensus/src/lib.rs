//! Raft groups, as deterministic state machines.
//!
//! # Purpose
//! One [`Group`] is one replica of one Raft group, over the crate `raft`. Proposals, ticks and messages go in; entries
//! to store, entries to apply, messages to send and confirmed reads come out. A single node runs the same path with
//! one voter.
//!
//! # Modules
//! - [`group`]: the replica: propose, tick, step, ready, persisted, read index
//! - `membership`: single-step membership changes
//! - `log`: unapplied entries in memory and applied ones in an [`Archive`], as the crate `raft` reads them
//! - [`entry`]: entries, hard state, membership and snapshot metadata (the log's base), with their stored form
//! - [`message`]: messages between replicas, and their codec
//! - [`recovery`]: a log as it was found on disk, validated before `raft` sees it
//!
//! # Invariants
//! Input that would make the `raft` crate panic is rejected first, with a typed error. A message that promises
//! durability is sent only after [`Group::persisted`]. Election timeouts come from the injected seed. A read that
//! cannot be confirmed is reported, never dropped.
//!
//! # Must not depend on
//! Clocks, randomness of its own, threads, I/O; no type of the crate `raft` is part of the interface.

pub mod entry;
pub mod group;
mod log;
mod membership;
pub mod message;
pub mod recovery;

pub use entry::{Base, ConfState, Entry, EntryKind, HardState};
#[doc(hidden)]
pub use group::Standing;
pub use group::{Batch, Group, GroupOptions, NotLeader, RaftStatus, ReadConfirmed, Ready, Role};
pub use log::Archive;
pub use membership::MembershipChange;
pub use message::{Message, StepError};
pub use recovery::{RecoveredLog, RecoveryError};
