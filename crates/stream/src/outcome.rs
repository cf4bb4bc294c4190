//! The results and rejections of commands and queries.
//!
//! A *keyed* write carries a producer ID, epoch and sequence number, so that retries are recognised. Sequence number 0
//! *claims* the epoch. An *incarnation* ID changes when the stream is recreated or the server is restored.

use crate::command::Expiry;
use crate::effect::Effect;
use crate::fork::{DEPTH_MAX, FORKS_MAX, Origin, Progress};
use highwater_base::{Digest, Incarnation, Offset};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The result of a successful write or of its retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The stream is new.
    Created(Created),
    /// A stream with the same settings already existed.
    Matched(Created),
    /// Bytes were appended without a producer key.
    Appended {
        /// Where the bytes begin.
        start: Offset,
        /// The end of the stream.
        next: Offset,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
        /// Whether the stream is closed.
        closed: bool,
    },
    /// A keyed write applied just now.
    Applied(Receipt),
    /// A retry of the latest keyed write, with its original receipt.
    Repeated(Receipt),
    /// A retry of an older keyed write, whose range is no longer known.
    Evicted {
        /// The producer's epoch.
        epoch: u64,
        /// The highest applied sequence number.
        seq: u64,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
        /// For a repeated claim: the epoch it closed and that epoch's last sequence number.
        closed: Option<ClosedEpoch>,
    },
    /// The stream is gone.
    Deleted,
    /// A snapshot part was staged.
    PartStaged {
        /// Its number; in decimal, its id.
        part: Incarnation,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// All staged parts were discarded.
    PartsDiscarded {
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// This snapshot is now, or already was, the latest.
    Published {
        /// The snapshot.
        snapshot: SnapshotHead,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// The bytes below the offset are now, or already were, discarded.
    Retained {
        /// The first offset that can be read.
        offset: Offset,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// The sliding expiry was restarted, or was already later.
    Touched,
    /// An expiry check ran.
    Expired {
        /// Whether the stream had expired and was removed.
        stream: bool,
    },
    /// The history event (such as a restore) is now, or already was, recorded.
    HistoryBegun,
    /// Sliding expiries were restarted, or a heartbeat was recorded.
    Led,
    /// A fork step was applied, or a fork was deleted.
    Fork(Progress),
}

/// Identifies a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHead {
    /// Everything below it is in the snapshot.
    pub offset: Offset,
    /// BLAKE3-256 over the length of its content type, the content type and the bytes.
    pub digest: Digest,
}

/// A stream after a create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Created {
    /// Its incarnation ID.
    pub incarnation: Incarnation,
    /// Its end.
    pub next: Offset,
    /// Whether it is closed.
    pub closed: bool,
    /// Its content type, normalised.
    pub content_type: String,
}

/// The receipt of a keyed write, which retries also get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The producer's epoch.
    pub epoch: u64,
    /// The highest applied sequence number of the epoch.
    pub seq: u64,
    /// Where the write's bytes begin.
    pub start: Offset,
    /// Where they end.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// For a claim that closed an epoch: which, and its last sequence number.
    pub closed_epoch: Option<ClosedEpoch>,
    /// Whether this write closed the stream.
    pub closed_stream: bool,
    /// Whether the write had a body. A close without one gets status 204.
    pub had_body: bool,
}

/// An epoch that a claim ended. Every write up to `last_seq` was applied, and no later one will be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedEpoch {
    /// The epoch.
    pub epoch: u64,
    /// Its highest applied sequence number.
    pub last_seq: u64,
}

/// Why a write or read was rejected. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum StreamRejection {
    /// `STREAM_NOT_FOUND`, 404.
    #[error("there is no stream at this path")]
    StreamNotFound,
    /// `INCARNATION_MISMATCH`, 412: deleted and created again, or a new history.
    #[error("Stream-Incarnation does not match: the stream was recreated or the server was restored")]
    IncarnationMismatch {
        /// The stream's incarnation ID, if it exists.
        current: Option<Incarnation>,
    },
    /// `STREAM_ALREADY_EXISTS_CONFLICT`, 409.
    #[error("a stream already exists at this path, with a different content type, expiry or closed state")]
    AlreadyExists,
    /// `PRODUCER_EPOCH_CLOSED` with `by=claim`, 403.
    #[error("this producer was fenced: a newer epoch was claimed")]
    EpochClosedByClaim {
        /// The current epoch.
        current: u64,
        /// The write's epoch and its last sequence number.
        closed: ClosedEpoch,
    },
    /// `PRODUCER_EPOCH_CLOSED` with `by=history`, 403.
    #[error("a server restore closed this producer epoch; claim the next one")]
    EpochClosedByHistory {
        /// The write's epoch and its last sequence number.
        closed: ClosedEpoch,
    },
    /// `PRODUCER_EPOCH_STALE`, 403.
    #[error("Producer-Epoch is stale: a newer epoch was claimed")]
    EpochStale {
        /// The current epoch.
        current: u64,
    },
    /// `PRODUCER_KEY_CONFLICT`, 403.
    #[error("this Producer-Seq was already used with a different digest")]
    KeyConflict {
        /// The current epoch.
        current: u64,
    },
    /// `PRODUCER_EXPIRED`, 403.
    #[error("this producer epoch has expired; claim one above the epoch floor")]
    ProducerExpired {
        /// The stream's epoch floor: the highest epoch of any producer that it has forgotten.
        floor: u64,
    },
    /// `INVALID_PRODUCER`, 400, with `Producer-Expected-Seq: 0`.
    #[error("this producer epoch was never claimed; start it with Producer-Seq 0")]
    EpochNotClaimed,
    /// `PRODUCER_SEQ_CONFLICT`, 409.
    #[error("Producer-Seq skips a number; send the expected one first")]
    SeqGap {
        /// The next sequence number that would apply.
        expected: u64,
        /// The one that was sent.
        received: u64,
    },
    /// `PRODUCER_LIMIT`, 429.
    #[error("the stream has too many active producers; reuse a Producer-Id or retry later")]
    ProducerLimit,
    /// `STREAM_CLOSED`, 409.
    #[error("the stream is closed")]
    StreamClosed {
        /// Its end.
        next: Offset,
    },
    /// `PRODUCER_DIGEST_MISMATCH`, 400.
    #[error("the body does not match Producer-Digest")]
    DigestMismatch,
    /// `EMPTY_APPEND`, 400.
    #[error("an append needs a body unless it closes the stream")]
    EmptyAppend,
    /// `MISSING_CONTENT_TYPE`, 400.
    #[error("an append with a body needs a Content-Type")]
    MissingContentType,
    /// `INVALID_JSON`, 400.
    #[error("the body is not JSON")]
    InvalidJson,
    /// `EMPTY_APPEND`, 400, too: an array without a message has nothing to append.
    #[error("cannot append an empty JSON array")]
    EmptyArray,
    /// `CONTENT_TYPE_MISMATCH`, 409.
    #[error("the stream's content type is {expected}")]
    ContentTypeMismatch {
        /// The stream's content type.
        expected: String,
        /// The stream's end.
        next: Offset,
    },
    /// `STREAM_SEQ_CONFLICT`, 409.
    #[error("Stream-Seq is not greater than the last one")]
    StreamSeqConflict {
        /// The last accepted `Stream-Seq`.
        last: String,
    },
    /// `NOT_JSON_BOUNDARY`, 400: a read of a JSON stream begins inside a message.
    #[error("the offset is inside a JSON message; use an offset returned by the server")]
    NotJsonBoundary,
    /// `OFFSET_OUT_OF_RANGE`, 416.
    #[error("the offset is past the end of the stream")]
    OffsetOutOfRange {
        /// The stream's end.
        next: Offset,
        /// Its incarnation ID.
        incarnation: Incarnation,
    },
    /// `STREAM_GONE`, 410: below the retained offset.
    #[error("the data at this offset is no longer retained")]
    Gone {
        /// The first offset that can still be read.
        retained: Offset,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `SNAPSHOT_CONFLICT`, 409: another snapshot is the latest, or none covers the offset.
    #[error("the offset conflicts with the latest snapshot, or no snapshot covers it")]
    SnapshotConflict {
        /// The latest one.
        latest: Option<SnapshotHead>,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `SNAPSHOT_CONFLICT`, 409, too: a snapshot of bytes that the stream does not have.
    #[error("the offset is past the end of the stream")]
    SnapshotBeyondEnd {
        /// The stream's end.
        next: Offset,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `SNAPSHOT_NOT_FOUND`, 404.
    #[error("there is no snapshot at this offset")]
    SnapshotNotFound {
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `SNAPSHOT_DIGEST_MISMATCH`, 400.
    #[error("the snapshot does not match Stream-Snapshot-Digest")]
    SnapshotDigestMismatch,
    /// `SNAPSHOT_TOO_LARGE`, 413.
    #[error("the snapshot exceeds the limit of {bytes_max} bytes")]
    SnapshotTooLarge {
        /// The size limit.
        bytes_max: u64,
    },
    /// `UNKNOWN_PART`, 400.
    #[error("a listed snapshot part is not staged; upload it again")]
    UnknownPart {
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `STAGED_PARTS_LIMIT`, 429.
    #[error("too many staged snapshot parts; publish or discard them")]
    StagedPartsLimit {
        /// The limit that was reached.
        limit: StagedLimit,
        /// The stream's incarnation ID.
        incarnation: Incarnation,
    },
    /// `STREAM_GONE`, 410, without an offset.
    #[error("the stream was deleted; its path stays reserved until its forks are deleted too")]
    SoftDeleted,
    /// A fork cannot be created, or is in the way.
    #[error(transparent)]
    Fork(ForkError),
    /// The read begins in bytes that a fork inherits. The node completes it from the source; clients never see this.
    #[error("the bytes are stored with the fork's source")]
    Inherited(Box<(ReadScope, Origin)>),
    /// `NOT_DATABASE_OWNER`, 409. Since peer protocol 7.
    #[error(
        "this stream holds a database, which only its current writer may change; write to the database through the \
         SQLite extension, or choose another stream"
    )]
    NotOwner,
}

/// Why a fork was not created, or prevented the creation of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ForkError {
    /// `STREAM_NOT_FOUND`, 404.
    #[error("the stream to fork does not exist")]
    SourceNotFound,
    /// `FORK_CONFLICT`, 409.
    #[error("the stream to fork was deleted")]
    SourceDeleted,
    /// `STREAM_ALREADY_EXISTS_CONFLICT`, 409.
    #[error("this path belongs to a deleted stream that still has forks; delete them or choose another path")]
    PathReserved,
    /// `INVALID_OFFSET`, 400.
    #[error("the fork offset is past the end of the source")]
    PastEnd,
    /// `INVALID_OFFSET`, 400.
    #[error("the sub-offset spans more data than one append can hold; use a later fork offset")]
    SubOffsetTooLarge,
    /// `LIMIT_REACHED`, 409.
    #[error("a stream can have at most {FORKS_MAX} direct forks, and a fork at most {DEPTH_MAX} ancestors")]
    Limit,
    /// `FORK_CONFLICT`, 409.
    #[error("creating the fork was interrupted and has been rolled back; try again")]
    Aborted,
}

impl From<ForkError> for StreamRejection {
    fn from(error: ForkError) -> Self {
        Self::Fork(error)
    }
}

/// A limit on a stream's staged parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagedLimit {
    /// Parts.
    Parts(u64),
    /// Their bytes.
    Bytes(u64),
}

/// What applying a command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The result.
    pub result: Result<Outcome, StreamRejection>,
    /// The effects on the store and on waiting readers, in order. Empty if nothing changed.
    pub effects: Vec<Effect>,
}

/// A stream's state, as reported by `HEAD`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Its incarnation ID.
    pub incarnation: Incarnation,
    /// Its end.
    pub next: Offset,
    /// The first offset that can be read.
    pub retained: Offset,
    /// Whether it is closed.
    pub closed: bool,
    /// Its content type, normalised.
    pub content_type: String,
    /// After a history event: the previous incarnation ID, and the offset below which both have the same bytes.
    pub previous: Option<(Incarnation, Offset)>,
    /// Its expiry setting.
    pub expiry: Option<Expiry>,
    /// The latest snapshot.
    pub snapshot: Option<SnapshotHead>,
}

/// Where a read begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadFrom {
    /// At the stream's first byte.
    Start,
    /// At its end.
    Now,
    /// At an offset.
    At(Offset),
}

/// The range that a read may return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadScope {
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// The stream's object.
    pub object: u64,
    /// Where the read begins.
    pub start: Offset,
    /// The first offset that can be read.
    pub retained: Offset,
    /// The stream's end, which limits the read.
    pub next: Offset,
    /// Whether the stream is closed.
    pub closed: bool,
    /// The stream's content type, normalised.
    pub content_type: String,
}

/// The latest snapshot, as a reader needs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotScope {
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Its offset and digest.
    pub head: SnapshotHead,
    /// Its content type, normalised.
    pub content_type: String,
    /// Its length in bytes.
    pub length: u64,
    /// Its bytes, in order.
    pub parts: Vec<SnapshotPart>,
}

/// One part of a snapshot, stored as a whole object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The object.
    pub object: u64,
    /// Its length. An empty part has no object in the store.
    pub length: u64,
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::StreamRejection as Refusal;
