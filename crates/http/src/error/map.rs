//! Maps state machine rejections and node errors to statuses, codes and headers.

use super::{Code, Error};
use crate::names;
use axum::http::header;
use highwater_node::Unavailable;
use highwater_stream::subscription::Rejection;
use highwater_stream::{ClosedEpoch, ForkError, StagedLimit, StreamRejection};

impl From<StreamRejection> for Error {
    fn from(rejection: StreamRejection) -> Self {
        let error = Self::new(code(&rejection), rejection.to_string());
        match rejection {
            StreamRejection::IncarnationMismatch { current: Some(current) } => {
                error.with(names::STREAM_INCARNATION, current)
            }
            StreamRejection::EpochClosedByClaim { current, closed } => {
                producer(error, current, "epoch-closed;by=claim", Some(closed))
            }
            StreamRejection::EpochClosedByHistory { closed } => {
                producer(error, closed.epoch, "epoch-closed;by=history", Some(closed))
            }
            StreamRejection::EpochStale { current } => producer(error, current, "stale-epoch", None),
            StreamRejection::KeyConflict { current } => producer(error, current, "key-conflict", None),
            StreamRejection::ProducerExpired { floor } => producer(error, floor, "producer-expired", None),
            StreamRejection::EpochNotClaimed => error.with(names::PRODUCER_EXPECTED_SEQ, 0),
            StreamRejection::SeqGap { expected, received } => {
                error.with(names::PRODUCER_EXPECTED_SEQ, expected).with(names::PRODUCER_RECEIVED_SEQ, received)
            }
            StreamRejection::StreamClosed { next } => {
                error.with(names::STREAM_CLOSED, "true").with(names::STREAM_NEXT_OFFSET, next)
            }
            StreamRejection::ContentTypeMismatch { next, .. } => error.with(names::STREAM_NEXT_OFFSET, next),
            StreamRejection::StreamSeqConflict { last } => error.with(names::STREAM_LAST_SEQ, last),
            StreamRejection::OffsetOutOfRange { next, incarnation } => {
                error.with(names::STREAM_NEXT_OFFSET, next).with(names::STREAM_INCARNATION, incarnation)
            }
            StreamRejection::Gone { retained, incarnation } => {
                error.with(names::STREAM_NEXT_OFFSET, retained).with(names::STREAM_INCARNATION, incarnation)
            }
            StreamRejection::SnapshotConflict { latest, incarnation } => {
                let error = error.with(names::STREAM_INCARNATION, incarnation);
                match latest {
                    Some(latest) => error
                        .with(names::STREAM_SNAPSHOT_OFFSET, latest.offset)
                        .with(names::STREAM_SNAPSHOT_DIGEST, latest.digest),
                    None => error,
                }
            }
            StreamRejection::SnapshotBeyondEnd { next, incarnation } => {
                error.with(names::STREAM_NEXT_OFFSET, next).with(names::STREAM_INCARNATION, incarnation)
            }
            StreamRejection::SnapshotNotFound { incarnation } | StreamRejection::UnknownPart { incarnation } => {
                error.with(names::STREAM_INCARNATION, incarnation)
            }
            StreamRejection::StagedPartsLimit { limit, incarnation } => {
                let error = error.with(names::STREAM_INCARNATION, incarnation);
                match limit {
                    StagedLimit::Parts(parts) => error.with(names::URSULA_MAX_STAGED_PARTS, parts),
                    StagedLimit::Bytes(bytes) => error.with(names::URSULA_MAX_STAGED_BYTES, bytes),
                }
            }
            StreamRejection::SnapshotTooLarge { bytes_max } => error.with(names::URSULA_MAX_SNAPSHOT_BYTES, bytes_max),
            StreamRejection::StreamNotFound
            | StreamRejection::SnapshotDigestMismatch
            | StreamRejection::InvalidJson
            | StreamRejection::SoftDeleted
            | StreamRejection::Fork(_)
            | StreamRejection::Inherited(_)
            | StreamRejection::NotOwner
            | StreamRejection::EmptyArray
            | StreamRejection::NotJsonBoundary
            | StreamRejection::IncarnationMismatch { current: None }
            | StreamRejection::AlreadyExists
            | StreamRejection::ProducerLimit
            | StreamRejection::DigestMismatch
            | StreamRejection::EmptyAppend
            | StreamRejection::MissingContentType => error,
        }
    }
}

fn code(rejection: &StreamRejection) -> Code {
    match rejection {
        StreamRejection::StreamNotFound | StreamRejection::Fork(ForkError::SourceNotFound) => Code::StreamNotFound,
        StreamRejection::IncarnationMismatch { .. } => Code::IncarnationMismatch,
        StreamRejection::AlreadyExists | StreamRejection::Fork(ForkError::PathReserved) => {
            Code::StreamAlreadyExistsConflict
        }
        StreamRejection::EpochClosedByClaim { .. } | StreamRejection::EpochClosedByHistory { .. } => {
            Code::ProducerEpochClosed
        }
        StreamRejection::EpochStale { .. } => Code::ProducerEpochStale,
        StreamRejection::KeyConflict { .. } => Code::ProducerKeyConflict,
        StreamRejection::ProducerExpired { .. } => Code::ProducerExpired,
        StreamRejection::EpochNotClaimed => Code::InvalidProducer,
        StreamRejection::SeqGap { .. } => Code::ProducerSeqConflict,
        StreamRejection::ProducerLimit => Code::ProducerLimit,
        StreamRejection::StreamClosed { .. } => Code::StreamClosed,
        StreamRejection::DigestMismatch => Code::ProducerDigestMismatch,
        StreamRejection::EmptyAppend | StreamRejection::EmptyArray => Code::EmptyAppend,
        StreamRejection::InvalidJson => Code::InvalidJson,
        StreamRejection::NotJsonBoundary => Code::NotJsonBoundary,
        StreamRejection::MissingContentType => Code::MissingContentType,
        StreamRejection::ContentTypeMismatch { .. } => Code::ContentTypeMismatch,
        StreamRejection::StreamSeqConflict { .. } => Code::StreamSeqConflict,
        StreamRejection::OffsetOutOfRange { .. } => Code::OffsetOutOfRange,
        StreamRejection::Gone { .. } | StreamRejection::SoftDeleted => Code::StreamGone,
        StreamRejection::Fork(ForkError::SourceDeleted | ForkError::Aborted) => Code::ForkConflict,
        StreamRejection::Fork(ForkError::PastEnd | ForkError::SubOffsetTooLarge) => Code::InvalidOffset,
        StreamRejection::Fork(ForkError::Limit) => Code::LimitReached,
        StreamRejection::Inherited(_) => Code::Internal,
        StreamRejection::NotOwner => Code::NotDatabaseOwner,
        StreamRejection::SnapshotConflict { .. } | StreamRejection::SnapshotBeyondEnd { .. } => Code::SnapshotConflict,
        StreamRejection::SnapshotNotFound { .. } => Code::SnapshotNotFound,
        StreamRejection::SnapshotDigestMismatch => Code::SnapshotDigestMismatch,
        StreamRejection::SnapshotTooLarge { .. } => Code::SnapshotTooLarge,
        StreamRejection::UnknownPart { .. } => Code::UnknownPart,
        StreamRejection::StagedPartsLimit { .. } => Code::StagedPartsLimit,
    }
}

/// Adds the headers of a 403 that fences a producer: always the epoch and one outcome. Clients do not treat any other
/// 403 as fencing.
fn producer(error: Error, epoch: u64, outcome: &'static str, closed: Option<ClosedEpoch>) -> Error {
    let error = error.with(names::PRODUCER_EPOCH, epoch).with(names::PRODUCER_OUTCOME, outcome);
    match closed {
        Some(closed) => {
            error.with(names::PRODUCER_CLOSED_EPOCH, closed.epoch).with(names::PRODUCER_CLOSED_SEQ, closed.last_seq)
        }
        None => error,
    }
}

impl From<Unavailable> for Error {
    /// Gives `NO_LEADER` only if nothing was proposed. A write that may have been proposed gets `OUTCOME_UNKNOWN` or
    /// `INTERNAL`.
    fn from(unavailable: Unavailable) -> Self {
        let message = unavailable.to_string();
        let code = match unavailable {
            Unavailable::NoLeader { group } => {
                return Self::new(Code::NoLeader, message).with(names::RAFT_GROUP, group);
            }
            Unavailable::LedElsewhere { group, leader, term, url } => {
                return Self::new(Code::NoLeader, message)
                    .redirect(url)
                    .with(names::RAFT_LEADER_ID, leader)
                    .with(names::RAFT_GROUP, group)
                    .with(names::RAFT_TERM, term);
            }
            Unavailable::OutcomeUnknown { leadership_lost: true } => {
                return Self::new(Code::OutcomeUnknown, message).with(header::RETRY_AFTER, 1);
            }
            Unavailable::OutcomeUnknown { leadership_lost: false } => Code::OutcomeUnknown,
            Unavailable::WalDiskPressure => Code::WalDiskPressure,
            Unavailable::RaftLogPressure => Code::RaftLogPressure,
            Unavailable::RaftUncommittedBackpressure => Code::RaftUncommittedBackpressure,
            Unavailable::IngressBodyBytesLimit => Code::IngressBodyBytesLimitReached,
            Unavailable::HistoryPending => Code::HistoryPending,
            Unavailable::GroupRestarting => Code::GroupRestarting,
            Unavailable::ApplyStopped => Code::ApplyStopped,
            Unavailable::ReadBytesExhausted => Code::LiveReadBackpressure,
            Unavailable::ColdStoreUnreachable | Unavailable::ColdReadsExhausted => Code::ColdBackpressure,
            Unavailable::LiveReadsExhausted => Code::LiveReadsExhausted,
            Unavailable::StoredBytesDamaged(_) => Code::StoredBytesDamaged,
            Unavailable::SnapshotCommitsBusy => Code::SnapshotCommitsBusy,
            Unavailable::SnapshotCommitInProgress => Code::SnapshotCommitInProgress,
            Unavailable::Internal(_) => Code::Internal,
        };
        Self::new(code, message)
    }
}

impl From<highwater_control::Rejection> for Error {
    fn from(rejection: highwater_control::Rejection) -> Self {
        use highwater_control::Rejection;
        let code = match &rejection {
            Rejection::Invalid(_) => Code::InvalidRequest,
            Rejection::KeyNotFound => Code::KeyNotFound,
            Rejection::KeyRevoked => Code::KeyRevoked,
            Rejection::AccountNotFound(_) => Code::AccountNotFound,
            Rejection::PlanNotFound(_) => Code::PlanNotFound,
            Rejection::Exists(_) => Code::AlreadyExists,
            Rejection::BucketTaken { .. } => Code::BucketTaken,
            Rejection::InUse { .. } => Code::InUse,
            Rejection::RequestReused => Code::RequestIdReused,
            Rejection::AdminKeyFirst => Code::AdminKeyFirst,
            Rejection::AdminKeyLast => Code::AdminKeyLast,
            Rejection::Full(_) => Code::LimitReached,
            Rejection::UpgradeFirst => Code::ClusterConflict,
        };
        Self::new(code, rejection.to_string())
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let error = |code| Self::new(code, rejection.to_string());
        match &rejection {
            Rejection::NotFound => error(Code::SubscriptionNotFound),
            Rejection::Exists => error(Code::SubscriptionAlreadyExists),
            Rejection::Limit(..) => error(Code::LimitReached),
            Rejection::Fenced => error(Code::Fenced),
            Rejection::NoPendingWork => error(Code::NoPendingWork),
            Rejection::PastEnd(_) => error(Code::InvalidOffset),
            Rejection::AlreadyClaimed(holder, generation) => {
                let details = serde_json::json!({ "current_holder": holder, "generation": generation });
                Self { details: Some(Box::new(details)), ..error(Code::AlreadyClaimed) }
            }
        }
    }
}
