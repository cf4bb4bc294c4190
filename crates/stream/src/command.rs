//! The commands of the stream state machine.
//!
//! An *incarnation* ID identifies one stream among all that have had its path, and changes after a restore. A command
//! that names an expected incarnation is rejected if the stream has another.

use crate::chunk::Change;
use crate::fork::Step;
use crate::retention::Policy;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use serde::{Deserialize, Serialize};

mod codec;

pub use crate::expiry::Expiry;
pub(crate) use codec::{take_incarnation, take_postcard};

/// One replicated write. The proposer supplies the time and all random values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The leader's wall clock when it proposed this.
    pub at: Millis,
    /// A normalized path of at most `PATH_BYTES_MAX` bytes, without a leading slash. Empty for operations on the whole
    /// group.
    pub path: String,
    /// The operation.
    pub operation: Operation,
}

/// What a write does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Creates a stream, or confirms that one with the same settings exists.
    Create(Create),
    /// Appends bytes, claims an epoch, closes, or several of these at once.
    Append(Append),
    /// Removes the stream and its bytes.
    Delete {
        /// The expected incarnation.
        incarnation: Option<Incarnation>,
    },
    /// Restarts a sliding expiry at the command's time, after a read or write.
    Touch {
        /// The expected incarnation.
        incarnation: Incarnation,
    },
    /// Removes the stream if it has expired, and otherwise its expired staged parts and data.
    /// The leader's sweep proposes this.
    Expire {
        /// The expected incarnation.
        incarnation: Incarnation,
    },
    /// Stages one part of a future snapshot.
    StagePart {
        /// The expected incarnation.
        incarnation: Option<Incarnation>,
        /// A random number that becomes the part's object key and, in decimal, its ID. If it is in use, the next free
        /// one is taken.
        part: Incarnation,
        /// The part's bytes.
        body: Bytes,
    },
    /// Removes all staged parts and chunks that no snapshot has used.
    DiscardParts {
        /// The expected incarnation.
        incarnation: Option<Incarnation>,
    },
    /// Replaces the latest snapshot.
    PublishSnapshot(PublishSnapshot),
    /// Discards the bytes below an offset.
    Retain {
        /// The expected incarnation.
        incarnation: Option<Incarnation>,
        /// The first offset that stays readable.
        offset: Offset,
    },
    /// Starts a new history for the whole group, as after a restore. Every incarnation ID changes and every producer
    /// epoch is closed.
    History {
        /// Identifies the event. Repeating the latest nonce has no effect.
        nonce: u64,
    },
    /// A new leader takes over. Sliding expiries restart at the command's time, because the previous leader's touches
    /// may be lost.
    Lead,
    /// A step in creating or removing a fork.
    Fork {
        /// The step.
        step: Box<Step>,
        /// In a commit, the fork's first own bytes. In a staging step, its manifest. Otherwise empty.
        body: Bytes,
    },
    /// Stores a chunk or publishes a manifest. Since peer protocol 5.
    Chunks {
        /// The expected incarnation.
        incarnation: Option<Incarnation>,
        /// The change.
        change: Box<Change>,
        /// The chunk or the manifest.
        body: Bytes,
    },
    /// Applies an operation, unless the stream holds a database that another writer owns. Since peer protocol 7.
    AsOwner {
        /// The epoch under which the sender owns the database, or is claiming it. `None` if it stated none.
        epoch: Option<u64>,
        /// An operation of any other kind.
        operation: Box<Operation>,
    },
    /// Records that the group is serving, which dates the start of a later outage. Since peer protocol 7.
    Heartbeat {
        /// Whether the group may have been down since the last heartbeat.
        after_outage: bool,
    },
    /// Replaces the stream's retention policy. Since peer protocol 8.
    SetRetention {
        /// The expected incarnation.
        incarnation: Incarnation,
        /// The new policy.
        policy: Policy,
        /// Offsets at which the existing data may be cut.
        boundaries: Vec<Offset>,
    },
}

/// The settings of a new stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Create {
    /// Normalised: each `;`-separated part trimmed and in lower case, joined with `; `.
    pub content_type: String,
    /// Created closed.
    pub closed: bool,
    /// The expected incarnation of an existing stream. If set, a missing stream is an error.
    pub incarnation: Option<Incarnation>,
    /// The incarnation ID to use if the stream is new.
    pub new_incarnation: Incarnation,
    /// When it expires.
    pub expiry: Option<Expiry>,
    /// The first bytes; may be empty.
    pub body: Bytes,
}

impl Create {
    /// A create with only a normalised content type and initial bytes.
    #[must_use]
    pub fn plain(content_type: &str, new_incarnation: Incarnation, body: Bytes) -> Self {
        let content_type = content_type.to_owned();
        Self { content_type, closed: false, incarnation: None, new_incarnation, expiry: None, body }
    }
}

/// An append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The expected incarnation. A write that has one is called *conditional*.
    pub incarnation: Option<Incarnation>,
    /// The producer key, for idempotent retries.
    pub producer: Option<ProducerKey>,
    /// A problem with the body that the proposer found without reading the stream.
    pub body_fault: Option<BodyFault>,
    /// Normalised like [`Create::content_type`]; absent if the request had none.
    pub content_type: Option<String>,
    /// Compare-and-set for writers: must be greater, as bytes, than the last one.
    pub stream_seq: Option<String>,
    /// Close the stream with this append.
    pub close: bool,
    /// The bytes; empty only for a close.
    pub body: Bytes,
}

impl Append {
    /// An append with only a normalised content type and a body.
    #[must_use]
    pub fn plain(content_type: &str, body: Bytes) -> Self {
        Self {
            incarnation: None,
            producer: None,
            body_fault: None,
            content_type: Some(content_type.to_owned()),
            stream_seq: None,
            close: false,
            body,
        }
    }
}

/// What is wrong with a body. It is reported only for a write that would otherwise apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFault {
    /// It does not match the producer key's digest.
    DigestMismatch,
    /// It is not valid JSON.
    InvalidJson,
    /// It is an empty JSON array.
    EmptyArray,
}

/// A snapshot to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishSnapshot {
    /// The expected incarnation.
    pub incarnation: Option<Incarnation>,
    /// Everything below it is in the snapshot.
    pub offset: Offset,
    /// BLAKE3-256 over the length of the content type, the content type and the body, as the request stated it.
    pub digest: Digest,
    /// Whether the bytes have that digest.
    pub digest_matches: bool,
    /// The snapshot's own content type, normalised like [`Create::content_type`].
    pub content_type: String,
    /// Its bytes.
    pub source: SnapshotSource,
}

/// Where the bytes of a snapshot come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotSource {
    /// They are in the command.
    Body {
        /// A random object key for the snapshot.
        part: Incarnation,
        /// The whole snapshot.
        body: Bytes,
    },
    /// They are these staged parts, in order.
    Parts(Vec<Incarnation>),
}

/// The key of a producer's write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerKey {
    /// 1 to 256 visible ASCII bytes, inner spaces and tabs allowed.
    pub id: String,
    /// The owner's epoch, below 2^53.
    pub epoch: u64,
    /// Counts writes within the epoch; 0 claims it.
    pub seq: u64,
    /// BLAKE3-256 of the body, as the request stated it.
    pub digest: Option<Digest>,
}

impl From<Step> for Operation {
    fn from(step: Step) -> Self {
        Self::Fork { step: Box::new(step), body: Bytes::new() }
    }
}

impl Operation {
    /// Wraps this in [`Self::AsOwner`].
    #[must_use]
    pub fn for_owner(self, epoch: Option<u64>) -> Self {
        Self::AsOwner { epoch, operation: Box::new(self) }
    }

    /// Wraps this in [`Self::AsOwner`] if its sender stated an epoch.
    #[must_use]
    pub fn under(self, epoch: Option<u64>) -> Self {
        if epoch.is_some() { self.for_owner(epoch) } else { self }
    }

    /// The operation itself, without [`Self::AsOwner`] around it.
    #[must_use]
    pub fn inner(&self) -> &Self {
        match self {
            Self::AsOwner { operation, .. } => operation,
            other => other,
        }
    }

    /// The data to store, or empty.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        static NONE: Bytes = Bytes::new();
        match self.inner() {
            Self::Create(Create { body, .. })
            | Self::Append(Append { body, .. })
            | Self::StagePart { body, .. }
            | Self::Fork { body, .. }
            | Self::Chunks { body, .. }
            | Self::PublishSnapshot(PublishSnapshot { source: SnapshotSource::Body { body, .. }, .. }) => body,
            _ => &NONE,
        }
    }

    /// The expected incarnation, if any.
    #[must_use]
    pub fn precondition(&self) -> Option<Incarnation> {
        match self {
            Self::Create(Create { incarnation, .. })
            | Self::Append(Append { incarnation, .. })
            | Self::PublishSnapshot(PublishSnapshot { incarnation, .. })
            | Self::Delete { incarnation }
            | Self::StagePart { incarnation, .. }
            | Self::DiscardParts { incarnation }
            | Self::Chunks { incarnation, .. }
            | Self::Retain { incarnation, .. } => *incarnation,
            Self::Touch { incarnation } | Self::Expire { incarnation } | Self::SetRetention { incarnation, .. } => {
                Some(*incarnation)
            }
            Self::AsOwner { operation, .. } => operation.precondition(),
            Self::History { .. } | Self::Lead | Self::Heartbeat { .. } | Self::Fork { .. } => None,
        }
    }
}
