//! The replicator state machine's events, actions and status types.

use crate::formats::batch::Claim;
use crate::local::engine::{Acknowledgement, ClaimWon, InFlightBatch, LogPosition, StopReason};
use highwater_base::{Digest, Incarnation, Offset};
use highwater_client::code::{Code, Coded};
use highwater_client::{Answer, Cause, HeadAnswer, ReadResponse, TokenId, Written};
use std::io;

/// Names one caller of `synced()`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterId(pub u64);

/// A machine's initial state: the binding and the saved progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// The cluster ID at the time of binding.
    pub cluster_id: String,
    /// The ID of the local commit log.
    pub lineage: [u8; 16],
    /// Every log byte below is held by the stream.
    pub acknowledged: LogPosition,
    /// The last commit the stream holds whole.
    pub acknowledged_lsn: u64,
    /// The end of the last acknowledged write.
    pub stream_end: Offset,
    /// The highest owner epoch seen.
    pub epoch: u64,
    /// A batch whose outcome an earlier process did not learn.
    pub in_flight: Option<InFlightBatch>,
}

/// The machine's view of the local log. Only [`LogView::holds`] does I/O.
pub trait LogView {
    /// The end of the last confirmed record.
    fn confirmed_end(&self) -> LogPosition;
    /// The first byte of the record that holds `position`; `None` below what is kept.
    fn record_start(&self, position: LogPosition) -> Option<LogPosition>;
    /// The last commit whose record ends at or below `position`; `None` below what is kept.
    fn lsn_below(&self, position: LogPosition) -> Option<u64>;

    /// The end of the last record that may be sent.
    fn sendable_end(&self) -> LogPosition {
        self.confirmed_end()
    }

    /// Whether the confirmed log has exactly these bytes at `position`.
    /// # Errors
    /// The log cannot be read.
    fn holds(&self, _position: LogPosition, _bytes: &[u8]) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether batches of this log may be compressed. It must not change while a batch is in flight.
    fn allows_compression(&self) -> bool {
        false
    }
}

/// An input to the machine.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A commit was confirmed, or a push was requested. Either allows a claim.
    Wanted,
    /// `synced()` was called when `target_lsn` was the last commit.
    Synced {
        /// The caller.
        id: WaiterId,
        /// The commit that must be acknowledged.
        target_lsn: u64,
    },
    /// A caller stopped waiting.
    Abandoned {
        /// The caller.
        id: WaiterId,
    },
    /// Time passed.
    Timer,
    /// The database was stopped from outside the machine.
    Stopped(StopReason),
    /// The outstanding request ended.
    Answered {
        /// The credential that it carried.
        token: TokenId,
        /// How it ended.
        reply: Box<Reply>,
    },
}

/// How a request ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// Of [`Request::Head`].
    Head(HeadAnswer),
    /// Of [`Request::Opening`] and [`Request::Tail`].
    Read(Answer<ReadResponse>),
    /// Of [`Request::Claim`] and [`Request::Append`].
    Written {
        /// The response.
        answer: Answer<Written>,
        /// Bytes that were sent.
        body_bytes: u64,
        /// The digest of the body.
        digest: Digest,
        /// Milliseconds from the first byte to the response.
        took_ms: u64,
    },
    /// Nothing was sent: the local files could not be read or written.
    Local(String),
}

impl Reply {
    /// Why the request failed, if it was sent and did.
    pub(crate) fn cause(&self) -> Option<Cause> {
        match self {
            Self::Head(head) => head.answer.cause(),
            Self::Read(answer) => answer.cause(),
            Self::Written { answer, .. } => answer.cause(),
            Self::Local(_) => None,
        }
    }
}

/// A batch with its producer key, identical in every attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreparedBatch {
    /// The owner epoch.
    pub epoch: u64,
    /// The number in that epoch.
    pub seq: u64,
    /// The first log byte.
    pub from: LogPosition,
    /// The log byte after the last.
    pub to: LogPosition,
    /// Where it must land.
    pub stream_offset: Offset,
    /// The digest of its bytes, once they are built. It is saved before the batch is sent.
    pub digest: Option<Digest>,
}

impl PreparedBatch {
    pub(super) fn of(saved_batch: InFlightBatch) -> Self {
        let InFlightBatch { epoch, seq, from, to, stream_offset, digest, .. } = saved_batch;
        Self { epoch, seq, from, to, stream_offset, digest: Some(digest) }
    }
}

/// One request; at most one is outstanding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// The stream's head.
    Head,
    /// The stream's first bytes, as the leader has them.
    Opening,
    /// The bytes from `at` on, as the leader has them.
    Tail {
        /// Where.
        at: Offset,
        /// How many at the most.
        bytes_max: u64,
    },
    /// A write that takes ownership of the stream under a new epoch.
    Claim(Claim),
    /// A batch.
    Append(PreparedBatch),
}

/// An action for the driver. Actions must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a request and report how it ended.
    Send(Request),
    /// Save a successful claim, durably.
    SaveClaim(ClaimWon),
    /// Save an acknowledgement.
    SaveAcknowledged(Acknowledgement),
    /// A `synced()` call is over.
    Resolve {
        /// The caller.
        id: WaiterId,
        /// The result.
        result: Result<(), StopReason>,
    },
    /// Stop the database.
    Stop(StopReason),
    /// Read the token's file again.
    RereadToken,
}

/// Why appends are not getting through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The outcome is still unknown.
    Retrying,
    /// The token was rejected twice.
    Unauthorized,
    /// The token may not write this database.
    Forbidden,
    /// The account cannot pay.
    PaymentRequired,
    /// A proxy accepts less than 4 KiB.
    RequestTooLarge,
    /// The responses are redirects.
    Redirected,
    /// The server belongs to another cluster.
    WrongCluster,
    /// The responses do not come from a Highwater server.
    NoServerIdentity,
    /// The server uses another protocol version.
    ProtocolMismatch,
    /// A rejection that retrying cannot fix.
    Rejected,
}

impl Condition {
    /// The condition's name in the status.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }
}

impl Coded for Condition {
    fn kind(&self) -> Code {
        match self {
            Self::Retrying => Code::Retrying,
            Self::Unauthorized => Code::Unauthorized,
            Self::Forbidden => Code::Forbidden,
            Self::PaymentRequired => Code::PaymentRequired,
            Self::RequestTooLarge => Code::RequestTooLarge,
            Self::Redirected => Code::Redirected,
            Self::WrongCluster => Code::WrongCluster,
            Self::NoServerIdentity => Code::NoServerIdentity,
            Self::ProtocolMismatch => Code::ProtocolMismatch,
            Self::Rejected => Code::Rejected,
        }
    }
}

/// What the status page shows of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// `unclaimed`, `claiming`, `owner` or `stopped`.
    pub state: &'static str,
    /// Why it is stopped.
    pub reason: Option<StopReason>,
    /// The condition, and the monotonic millisecond since which it holds.
    pub condition: Option<(Condition, u64)>,
    /// Attempts that failed since the last success.
    pub attempts: u32,
    /// The monotonic millisecond of the next attempt.
    pub retry_at: Option<u64>,
    /// The last error; empty if there was none.
    pub last_error: String,
    /// The owner epoch last won, or 0.
    pub epoch: u64,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// The end of the last acknowledged write.
    pub stream_end: Offset,
    /// Every log byte below is held by the stream.
    pub acknowledged: LogPosition,
    /// The last commit the stream holds whole.
    pub acknowledged_lsn: u64,
    /// The current size limit of a batch.
    pub batch_bytes: u64,
    /// Callers that wait in `synced()`.
    pub waiters: usize,
}

impl Snapshot {
    /// The condition and the last error; empty while replication is healthy.
    #[must_use]
    pub fn trouble(&self) -> String {
        match (self.condition, self.last_error.as_str()) {
            (None, error) => error.to_owned(),
            (Some((condition, _)), "") => condition.as_str().to_owned(),
            (Some((condition, _)), error) => format!("{}: {error}", condition.as_str()),
        }
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `PreparedBatch`"]
pub use self::PreparedBatch as Sealed;
