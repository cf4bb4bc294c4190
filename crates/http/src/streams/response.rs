//! Renders the responses to writes.

use crate::auth::RequestHead;
use crate::core::headers::{durability, for_response, set, set_number, set_offset};
use crate::error::Error;
use crate::names;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use highwater_base::Incarnation;
use highwater_node::WriteAnswer;
use highwater_stream::{ClosedEpoch, Created, Outcome, Receipt};

/// Renders the response to a write.
pub(crate) fn write(answer: WriteAnswer, head: &RequestHead) -> Result<Response, Error> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    *headers = for_response();
    headers.insert(header::CACHE_CONTROL, names::NO_STORE);
    durability(headers, answer.durability);
    let status = match answer.result? {
        Outcome::Created(stream) => {
            created(headers, &stream, head);
            StatusCode::CREATED
        }
        Outcome::Matched(stream) => {
            created(headers, &stream, head);
            StatusCode::OK
        }
        Outcome::Appended { next, incarnation, closed, .. } => {
            set_offset(headers, names::STREAM_NEXT_OFFSET, next);
            set_number(headers, names::STREAM_INCARNATION, incarnation.get());
            if closed {
                headers.insert(names::STREAM_CLOSED, names::TRUE);
            }
            StatusCode::NO_CONTENT
        }
        Outcome::Applied(written) => {
            receipt(headers, &written);
            if written.had_body { StatusCode::OK } else { StatusCode::NO_CONTENT }
        }
        Outcome::Repeated(written) => {
            receipt(headers, &written);
            StatusCode::NO_CONTENT
        }
        Outcome::Evicted { epoch, seq, incarnation, closed } => {
            progress(headers, epoch, seq, incarnation, closed);
            headers.insert(names::PRODUCER_OUTCOME, HeaderValue::from_static("receipt-evicted"));
            StatusCode::NO_CONTENT
        }
        Outcome::PartStaged { part, incarnation } => {
            set(headers, names::STREAM_SNAPSHOT_PART, part);
            set_number(headers, names::STREAM_INCARNATION, incarnation.get());
            StatusCode::CREATED
        }
        Outcome::PartsDiscarded { incarnation } => {
            set_number(headers, names::STREAM_INCARNATION, incarnation.get());
            StatusCode::NO_CONTENT
        }
        Outcome::Published { snapshot, incarnation } => {
            set_offset(headers, names::STREAM_SNAPSHOT_OFFSET, snapshot.offset);
            set(headers, names::STREAM_SNAPSHOT_DIGEST, snapshot.digest);
            set_number(headers, names::STREAM_INCARNATION, incarnation.get());
            StatusCode::NO_CONTENT
        }
        Outcome::Retained { offset, incarnation } => {
            set_offset(headers, names::STREAM_RETAINED_OFFSET, offset);
            set_number(headers, names::STREAM_INCARNATION, incarnation.get());
            StatusCode::NO_CONTENT
        }
        // The remaining outcomes belong to internal commands.
        Outcome::Deleted
        | Outcome::Fork(_)
        | Outcome::Touched
        | Outcome::Expired { .. }
        | Outcome::HistoryBegun
        | Outcome::Led => StatusCode::NO_CONTENT,
    };
    *response.status_mut() = status;
    Ok(response)
}

fn created(headers: &mut HeaderMap, stream: &Created, head: &RequestHead) {
    set(headers, header::CONTENT_TYPE, &stream.content_type);
    set_offset(headers, names::STREAM_NEXT_OFFSET, stream.next);
    set_number(headers, names::STREAM_INCARNATION, stream.incarnation.get());
    if stream.closed {
        headers.insert(names::STREAM_CLOSED, names::TRUE);
    }
    if let Some(location) = head.url(head.uri.path()) {
        set(headers, header::LOCATION, location);
    }
}

fn receipt(headers: &mut HeaderMap, written: &Receipt) {
    progress(headers, written.epoch, written.seq, written.incarnation, written.closed_epoch);
    set_offset(headers, names::STREAM_OFFSET, written.start);
    set_offset(headers, names::STREAM_NEXT_OFFSET, written.next);
    if written.closed_stream {
        headers.insert(names::STREAM_CLOSED, names::TRUE);
    }
}

fn progress(headers: &mut HeaderMap, epoch: u64, seq: u64, incarnation: Incarnation, closed: Option<ClosedEpoch>) {
    set_number(headers, names::PRODUCER_EPOCH, epoch);
    set_number(headers, names::PRODUCER_SEQ, seq);
    set_number(headers, names::STREAM_INCARNATION, incarnation.get());
    if let Some(closed) = closed {
        set_number(headers, names::PRODUCER_CLOSED_EPOCH, closed.epoch);
        set_number(headers, names::PRODUCER_CLOSED_SEQ, closed.last_seq);
    }
}
