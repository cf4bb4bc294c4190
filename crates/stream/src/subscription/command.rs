//! Commands of the subscription log, and their results.
//!
//! A subscription follows (*links*) streams. A *wake* notifies its webhook or wake stream of unacknowledged data, and a
//! worker holds a lease on the wake while it processes that data.
//!
//! The *registry* is the state machine that holds all subscriptions and applies these commands. An *explicit* stream is
//! linked by its path rather than by a pattern. A *group* is the Raft group that stores a stream.

use super::links::Cursor;
use super::pattern::Pattern;
use crate::tail::{Change, Position};
use highwater_base::{Millis, Offset};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// One record of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's clock.
    pub at: Millis,
    /// Random. Identifies the entry, and the subscription or wake that it creates.
    pub nonce: u64,
    /// What to do.
    pub command: Command,
}

/// A change to the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the seed of the signing key, unless there is one.
    Initialize([u8; 32]),
    /// Replaces that seed.
    Rotate([u8; 32]),
    /// Creates a subscription. If it already exists with the same settings, only its owner is replaced.
    ///
    /// The fields are its ID, its settings, its owner, and its explicit streams in the form of `Action::Link`.
    Put(String, Box<Settings>, Owner, Vec<(u32, Position, Change)>),
    /// Changes one subscription. The fields are its ID, the nonce of the entry that created it, and the change.
    To(String, u64, Action),
    /// Reports changed streams.
    Observe(Observation),
    /// Sets the limits of these accounts, and moves the registry to version 2. Every node must support that.
    Configure(BTreeMap<String, Limits>),
    /// Moves the cursors in a stream past the data that its retention policy dropped. Since peer protocol 8.
    Skip(String, Position, crate::tail::Tail),
}

/// The limits of one account. An account that already exceeds them keeps what it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Subscriptions.
    pub subscriptions: u64,
    /// Linked streams of all its subscriptions.
    pub links: u64,
}

/// A change to one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Removes it.
    Delete,
    /// Adds explicit streams. Each has the number of its group, a position in that group's log, and the stream's path
    /// and tail at that position.
    Link(Owner, Vec<(u32, Position, Change)>),
    /// Removes the explicit stream with this path.
    Unlink(String),
    /// Starts a delivery, if one is due.
    Attempt,
    /// Ends a delivery of the wake with this generation.
    Delivered(u64, Delivery),
    /// Gives the lease to this worker.
    Claim(String),
    /// Moves cursors, and extends or ends the lease.
    Ack {
        /// The wake's ID.
        wake: u64,
        /// Its generation.
        generation: u64,
        /// Paths, and the offsets before which everything is processed.
        acks: Vec<(String, Offset)>,
        /// Whether the lease ends.
        done: bool,
    },
}

/// How a delivery ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// The receiver processed everything that it was offered.
    Done,
    /// The receiver or the wake stream took the notification.
    Accepted,
    /// It failed for this reason.
    Failed(String),
}

/// Streams of one group that changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The registry's revision when the observer began. Subscriptions edited later are not covered.
    pub revision: u64,
    /// The group.
    pub group: u32,
    /// Every change up to here is included.
    pub position: Position,
    /// Whether it comes from a scan of the whole group.
    pub scanned: bool,
    /// Whether further entries continue it.
    pub partial: bool,
    /// The streams.
    pub changes: Vec<Change>,
}

/// What a subscription was created with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Where wakes go.
    pub target: Target,
    /// Streams that are linked automatically.
    pub pattern: Option<Pattern>,
    /// The initial explicit streams.
    pub streams: BTreeSet<String>,
    /// The length of a lease.
    pub lease_ms: u64,
    /// Free text.
    pub description: Option<String>,
}

/// Where wakes go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A URL.
    Webhook(String),
    /// The path of a JSON stream.
    WakeStream(String),
}

/// The client that last configured a subscription, whose permissions it runs with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The ID of their API key; absent in open mode.
    pub key: Option<String>,
    /// That key's account.
    pub account: Option<String>,
    /// The server's URL as they reached it, for callbacks.
    pub server: String,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Applied, or there was nothing to do.
    Done,
    /// The subscription is new.
    Created,
    /// A wake to deliver, or to give to the claimant.
    Wake {
        /// Its ID.
        wake: u64,
        /// Its generation.
        generation: u64,
        /// Streams, those with pending data first.
        streams: Vec<Cursor>,
    },
    /// Acknowledged; whether another wake follows.
    Acked(bool),
}

/// Why a command changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejection {
    /// No such subscription.
    #[error("there is no subscription with this ID")]
    NotFound,
    /// The ID belongs to a subscription with different settings.
    #[error("a subscription with this ID exists with different settings")]
    Exists,
    /// A limit is reached. The fields are its value and what it counts.
    #[error("the limit of {0} {1} is reached")]
    Limit(usize, &'static str),
    /// A stale wake.
    #[error("this wake has ended: its lease expired or was released")]
    Fenced,
    /// The lease is taken. The fields are the worker that holds it and the wake's generation.
    #[error("another worker holds the lease")]
    AlreadyClaimed(String, u64),
    /// Nothing to claim.
    #[error("no linked stream has unacknowledged data")]
    NoPendingWork,
    /// An acknowledged offset is past the end of the stream with this path.
    #[error("the acknowledged offset is past the end of {0}")]
    PastEnd(String),
}
