//! Converts the simulated node's replies into the results that a client would get over HTTP, by building status codes
//! and headers and passing them to the client's own parser. The headers follow the stream protocol; the HTTP front end
//! has its own tests.

use highwater_base::Offset;
use highwater_client::head::PROTOCOL;
use highwater_client::headers::Headers;
use highwater_client::{Answer, Head, HeadAnswer, Identity, Outcome, ReadResponse, WriteKind, Written, classify};
use highwater_node::{ReadAnswer, Unavailable, WriteAnswer};
use highwater_stream::{ClosedEpoch, Outcome as Applied, Receipt, StreamRejection};

/// A response: its status, header fields and error code.
#[derive(Debug, Default)]
struct HttpResponse {
    status: u16,
    fields: Vec<(&'static str, String)>,
    code: &'static str,
}

impl HttpResponse {
    fn new(status: u16) -> Self {
        Self { status, ..Self::default() }
    }

    fn rejection(status: u16, code: &'static str) -> Self {
        Self { status, code, fields: Vec::new() }
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.fields.push((name, value.to_string()));
        self
    }

    fn closed(self, closed: Option<ClosedEpoch>) -> Self {
        match closed {
            Some(closed) => {
                self.with("producer-closed-epoch", closed.epoch).with("producer-closed-seq", closed.last_seq)
            }
            None => self,
        }
    }

    fn read(self, kind: WriteKind) -> Answer<Written> {
        let body = if self.code.is_empty() {
            String::new()
        } else {
            format!(r#"{{"error":{{"code":"{}","message":""}}}}"#, self.code)
        };
        classify(kind, self.status, &Headers::new(self.fields), body.as_bytes())
    }
}

/// The client's result for a write of this kind.
#[must_use]
pub fn written(kind: WriteKind, answer: &Result<WriteAnswer, Unavailable>) -> Answer<Written> {
    let wire = match answer {
        Ok(WriteAnswer { result: Ok(outcome), .. }) => applied_response(outcome),
        Ok(WriteAnswer { result: Err(rejection), .. }) => rejection_response(rejection),
        Err(unavailable) => unavailable_response(unavailable),
    };
    wire.read(kind)
}

/// The client's result when a proxy rejects a body above `limit` bytes.
#[must_use]
pub fn too_large(kind: WriteKind, limit: u64) -> Answer<Written> {
    HttpResponse::rejection(413, "REQUEST_TOO_LARGE").with("ursula-max-request-bytes", limit).read(kind)
}

/// The client's result for a read.
#[must_use]
pub fn read_response(answer: Result<Result<ReadAnswer, StreamRejection>, Unavailable>) -> Answer<ReadResponse> {
    let wire = match answer {
        Ok(Ok(read)) => {
            let ReadAnswer { next, incarnation, content_type, up_to_date, closed, body, .. } = read;
            return succeeded(ReadResponse { body, content_type, next, incarnation, up_to_date, closed });
        }
        Ok(Err(rejection)) => rejection_response(&rejection),
        Err(unavailable) => unavailable_response(&unavailable),
    };
    failed(wire)
}

/// The client's result for a HEAD.
#[must_use]
pub fn head(
    cluster_id: &str,
    request_bytes_max: u64,
    answer: Result<Result<highwater_stream::Head, StreamRejection>, Unavailable>,
) -> HeadAnswer {
    let identity = Some(Identity { protocol: PROTOCOL, cluster_id: cluster_id.to_owned() });
    let answer = match answer {
        Ok(Ok(head)) => succeeded(Head {
            incarnation: head.incarnation,
            next: head.next,
            retained: head.retained,
            closed: head.closed,
            content_type: head.content_type,
            previous: head.previous,
            expiry: None,
            request_bytes_max: Some(request_bytes_max),
        }),
        Ok(Err(rejection)) => failed(rejection_response(&rejection)),
        Err(unavailable) => failed(unavailable_response(&unavailable)),
    };
    HeadAnswer { identity, answer }
}

fn succeeded<T>(done: T) -> Answer<T> {
    let (code, message) = (String::new(), String::new());
    Answer { outcome: Outcome::Done(done), status: 200, code, message, retry_after_ms: None }
}

/// A failed read. Errors parse the same way for every kind of request.
fn failed<T>(wire: HttpResponse) -> Answer<T> {
    let Answer { outcome, status, code, message, retry_after_ms } = wire.read(WriteKind::Delete);
    let outcome = match outcome {
        Outcome::Refused(rejection) => Outcome::Refused(rejection),
        Outcome::Redirected => Outcome::Redirected,
        Outcome::Done(_) | Outcome::Unknown => Outcome::Unknown,
    };
    Answer { outcome, status, code, message, retry_after_ms }
}

fn applied_response(outcome: &Applied) -> HttpResponse {
    match outcome {
        Applied::Fork(_) => unreachable!("this workload has no forks"),
        Applied::Created(stream) => HttpResponse::new(201).with("stream-incarnation", stream.incarnation),
        Applied::Matched(stream) => HttpResponse::new(200).with("stream-incarnation", stream.incarnation),
        Applied::Appended { next, incarnation, closed, .. } => {
            let wire = HttpResponse::new(204).with("stream-next-offset", next).with("stream-incarnation", incarnation);
            if *closed { wire.with("stream-closed", "true") } else { wire }
        }
        Applied::Applied(receipt) => receipt_response(if receipt.had_body { 200 } else { 204 }, receipt),
        Applied::Repeated(receipt) => receipt_response(204, receipt),
        Applied::Evicted { epoch, seq, incarnation, closed } => HttpResponse::new(204)
            .with("producer-epoch", epoch)
            .with("producer-seq", seq)
            .with("stream-incarnation", incarnation)
            .closed(*closed)
            .with("producer-outcome", "receipt-evicted"),
        Applied::PartStaged { part, incarnation } => {
            HttpResponse::new(201).with("stream-snapshot-part", part).with("stream-incarnation", incarnation)
        }
        Applied::PartsDiscarded { incarnation } => HttpResponse::new(204).with("stream-incarnation", incarnation),
        Applied::Published { snapshot, incarnation } => HttpResponse::new(204)
            .with("stream-snapshot-offset", snapshot.offset)
            .with("stream-snapshot-digest", snapshot.digest)
            .with("stream-incarnation", incarnation),
        Applied::Retained { offset, incarnation } => {
            HttpResponse::new(204).with("stream-retained-offset", offset).with("stream-incarnation", incarnation)
        }
        Applied::Deleted | Applied::Touched | Applied::Expired { .. } | Applied::HistoryBegun | Applied::Led => {
            HttpResponse::new(204)
        }
    }
}

fn receipt_response(status: u16, receipt: &Receipt) -> HttpResponse {
    let wire = HttpResponse::new(status)
        .with("producer-epoch", receipt.epoch)
        .with("producer-seq", receipt.seq)
        .with("stream-incarnation", receipt.incarnation)
        .closed(receipt.closed_epoch)
        .with("stream-offset", receipt.start)
        .with("stream-next-offset", receipt.next);
    if receipt.closed_stream { wire.with("stream-closed", "true") } else { wire }
}

fn rejection_response(rejection: &StreamRejection) -> HttpResponse {
    let fence = |code, epoch: u64, outcome: &'static str| {
        HttpResponse::rejection(403, code).with("producer-epoch", epoch).with("producer-outcome", outcome)
    };
    let next = |status, code, next: &Offset| HttpResponse::rejection(status, code).with("stream-next-offset", next);
    match rejection {
        StreamRejection::StreamNotFound => HttpResponse::rejection(404, "STREAM_NOT_FOUND"),
        StreamRejection::IncarnationMismatch { current: None } => HttpResponse::rejection(412, "INCARNATION_MISMATCH"),
        StreamRejection::IncarnationMismatch { current: Some(current) } => {
            HttpResponse::rejection(412, "INCARNATION_MISMATCH").with("stream-incarnation", current)
        }
        StreamRejection::NotOwner => HttpResponse::rejection(409, "NOT_DATABASE_OWNER"),
        StreamRejection::AlreadyExists => HttpResponse::rejection(409, "STREAM_ALREADY_EXISTS_CONFLICT"),
        StreamRejection::EpochClosedByClaim { current, closed } => {
            fence("PRODUCER_EPOCH_CLOSED", *current, "epoch-closed;by=claim").closed(Some(*closed))
        }
        StreamRejection::EpochClosedByHistory { closed } => {
            fence("PRODUCER_EPOCH_CLOSED", closed.epoch, "epoch-closed;by=history").closed(Some(*closed))
        }
        StreamRejection::EpochStale { current } => fence("PRODUCER_EPOCH_STALE", *current, "stale-epoch"),
        StreamRejection::KeyConflict { current } => fence("PRODUCER_KEY_CONFLICT", *current, "key-conflict"),
        StreamRejection::ProducerExpired { floor } => fence("PRODUCER_EXPIRED", *floor, "producer-expired"),
        StreamRejection::EpochNotClaimed => {
            HttpResponse::rejection(400, "INVALID_PRODUCER").with("producer-expected-seq", 0)
        }
        StreamRejection::SeqGap { expected, received } => HttpResponse::rejection(409, "PRODUCER_SEQ_CONFLICT")
            .with("producer-expected-seq", expected)
            .with("producer-received-seq", received),
        StreamRejection::ProducerLimit => HttpResponse::rejection(429, "PRODUCER_LIMIT"),
        StreamRejection::StreamClosed { next: end } => next(409, "STREAM_CLOSED", end).with("stream-closed", "true"),
        StreamRejection::DigestMismatch => HttpResponse::rejection(400, "PRODUCER_DIGEST_MISMATCH"),
        StreamRejection::EmptyAppend | StreamRejection::EmptyArray => HttpResponse::rejection(400, "EMPTY_APPEND"),
        StreamRejection::InvalidJson => HttpResponse::rejection(400, "INVALID_JSON"),
        StreamRejection::NotJsonBoundary => HttpResponse::rejection(400, "NOT_JSON_BOUNDARY"),
        StreamRejection::MissingContentType => HttpResponse::rejection(400, "MISSING_CONTENT_TYPE"),
        StreamRejection::ContentTypeMismatch { next: end, .. } => next(409, "CONTENT_TYPE_MISMATCH", end),
        StreamRejection::StreamSeqConflict { last } => {
            HttpResponse::rejection(409, "STREAM_SEQ_CONFLICT").with("stream-last-seq", last)
        }
        StreamRejection::OffsetOutOfRange { next: end, incarnation } => {
            next(416, "OFFSET_OUT_OF_RANGE", end).with("stream-incarnation", incarnation)
        }
        StreamRejection::Gone { retained, incarnation } => {
            next(410, "STREAM_GONE", retained).with("stream-incarnation", incarnation)
        }
        StreamRejection::SnapshotConflict { latest, incarnation } => {
            let wire = HttpResponse::rejection(409, "SNAPSHOT_CONFLICT").with("stream-incarnation", incarnation);
            match latest {
                Some(latest) => {
                    wire.with("stream-snapshot-offset", latest.offset).with("stream-snapshot-digest", latest.digest)
                }
                None => wire,
            }
        }
        StreamRejection::SnapshotBeyondEnd { next: end, incarnation } => {
            next(409, "SNAPSHOT_CONFLICT", end).with("stream-incarnation", incarnation)
        }
        StreamRejection::SnapshotNotFound { incarnation } => {
            HttpResponse::rejection(404, "SNAPSHOT_NOT_FOUND").with("stream-incarnation", incarnation)
        }
        StreamRejection::UnknownPart { incarnation } => {
            HttpResponse::rejection(400, "UNKNOWN_PART").with("stream-incarnation", incarnation)
        }
        StreamRejection::SnapshotDigestMismatch => HttpResponse::rejection(400, "SNAPSHOT_DIGEST_MISMATCH"),
        StreamRejection::SnapshotTooLarge { bytes_max } => {
            HttpResponse::rejection(413, "SNAPSHOT_TOO_LARGE").with("ursula-max-snapshot-bytes", bytes_max)
        }
        StreamRejection::SoftDeleted | StreamRejection::Fork(_) | StreamRejection::Inherited(_) => {
            unreachable!("this workload has no forks")
        }
        StreamRejection::StagedPartsLimit { incarnation, .. } => {
            HttpResponse::rejection(429, "STAGED_PARTS_LIMIT").with("stream-incarnation", incarnation)
        }
    }
}

fn unavailable_response(unavailable: &Unavailable) -> HttpResponse {
    let again = |code| HttpResponse::rejection(503, code).with("retry-after", 1);
    match unavailable {
        Unavailable::NoLeader { .. } => again("NO_LEADER"),
        Unavailable::OutcomeUnknown { leadership_lost: true } => again("OUTCOME_UNKNOWN"),
        Unavailable::OutcomeUnknown { leadership_lost: false } => HttpResponse::rejection(503, "OUTCOME_UNKNOWN"),
        Unavailable::WalDiskPressure => again("WAL_DISK_PRESSURE"),
        Unavailable::RaftLogPressure => again("RAFT_LOG_PRESSURE"),
        Unavailable::RaftUncommittedBackpressure => again("RAFT_UNCOMMITTED_BACKPRESSURE"),
        Unavailable::IngressBodyBytesLimit => again("INGRESS_BODY_BYTES_LIMIT_REACHED"),
        Unavailable::HistoryPending => again("HISTORY_PENDING"),
        Unavailable::GroupRestarting => again("GROUP_RESTARTING"),
        Unavailable::ApplyStopped => HttpResponse::rejection(503, "APPLY_STOPPED"),
        Unavailable::ReadBytesExhausted => {
            HttpResponse::rejection(503, "LIVE_READ_BACKPRESSURE").with("retry-after", 1)
        }
        Unavailable::ColdStoreUnreachable | Unavailable::ColdReadsExhausted => again("COLD_BACKPRESSURE"),
        Unavailable::LiveReadsExhausted => HttpResponse::rejection(429, "LIVE_READS_EXHAUSTED").with("retry-after", 1),
        Unavailable::SnapshotCommitsBusy => again("SNAPSHOT_COMMITS_BUSY"),
        Unavailable::SnapshotCommitInProgress => again("SNAPSHOT_COMMIT_IN_PROGRESS"),
        Unavailable::LedElsewhere { url, .. } => HttpResponse::rejection(307, "").with("location", url),
        Unavailable::StoredBytesDamaged(_) => HttpResponse::rejection(500, "STORED_BYTES_DAMAGED"),
        Unavailable::Internal(_) => HttpResponse::rejection(500, "INTERNAL"),
    }
}
