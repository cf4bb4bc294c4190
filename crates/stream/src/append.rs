//! Validates and applies appends.
//!
//! A producer *claims* an epoch with sequence number 0, which fences its earlier epochs. A stream's *epoch floor* is
//! the highest epoch of any producer that it has forgotten. An *incarnation* ID changes when the stream is recreated or
//! the server is restored.

use crate::command::{Append, BodyFault, ProducerKey};
use crate::history::Group;
use crate::options::Options;
use crate::outcome::{Outcome, Receipt, StreamRejection};
use crate::producer::{KeyContext, Producer, Verdict, check_key};
use crate::state::Stream;
use highwater_base::{Incarnation, Millis, Offset};

/// A write that passed every check, and its effects other than the data.
struct Admitted<'a> {
    start: Offset,
    next: Offset,
    producer: Option<(&'a ProducerKey, Verdict)>,
    /// The epoch floor after the producer's own idle record has expired.
    floor: Option<u64>,
    /// Whether producers idle for an hour are evicted to admit this one.
    evicts: bool,
}

/// Validates and applies an append to an existing stream. The flag in the result says whether the stream changed.
///
/// The checks run in this order: incarnation, expiry of the producer's idle record, producer key, closed, producer
/// limit, digest, empty body, content type, JSON, `Stream-Seq`. A retry of an applied write is therefore never
/// rejected, and content errors are reported only for writes that would otherwise apply. Closed comes before the
/// producer limit because it is permanent. A rejection changes nothing, not even the idle record.
pub(crate) fn append(
    stream: &mut Stream,
    group: &Group,
    options: &Options,
    at: Millis,
    append: &Append,
) -> Result<(Outcome, bool), StreamRejection> {
    match admit(stream, group, options, at, append)? {
        Admission::Known(outcome) => Ok((outcome, false)),
        Admission::Admitted(admitted) => {
            stream.renew(group);
            Ok((apply(stream, options, at, append, admitted), true))
        }
    }
}

enum Admission<'a> {
    Known(Outcome),
    Admitted(Admitted<'a>),
}

fn admit<'a>(
    stream: &Stream,
    group: &Group,
    options: &Options,
    at: Millis,
    append: &'a Append,
) -> Result<Admission<'a>, StreamRejection> {
    let incarnation = check_incarnation(stream, group, append.incarnation)?;
    let mut floor = stream.floor();
    let mut producer = None;
    let mut opens = false;
    if let Some(key) = &append.producer {
        let record = stream.producers.get(&key.id);
        opens = record.is_none();
        let idle = record.filter(|record| at.since(record.last_applied) >= options.producer_idle_ms_max);
        floor = floor.max(idle.map(|record| record.epoch));
        let record = if idle.is_some() { None } else { record };
        match check_key(record, key, key_context(stream, group, append.incarnation.is_some(), floor))? {
            Verdict::Known(outcome) => return Ok(Admission::Known(outcome)),
            verdict => producer = Some((key, verdict)),
        }
    }
    if stream.closed {
        return match producer {
            None if append.close && append.body.is_empty() => {
                Ok(Admission::Known(appended(stream, incarnation, stream.next)))
            }
            _ => Err(StreamRejection::StreamClosed { next: stream.next }),
        };
    }
    let evicts = opens && stream.producers.len() >= options.producers_max;
    if evicts && !stream.producers.iter().any(|p| at.since(p.last_applied) >= options.producer_evictable_ms_min) {
        return Err(StreamRejection::ProducerLimit);
    }
    check_content(stream, append)?;
    let length = append.body.len() as u64;
    let next = Offset(stream.next.0.saturating_add(length));
    Ok(Admission::Admitted(Admitted { start: stream.next, next, producer, floor, evicts }))
}

/// The stream state that the producer key check needs.
pub(crate) fn key_context(stream: &Stream, group: &Group, conditional: bool, floor: Option<u64>) -> KeyContext {
    KeyContext { conditional, floor, history: group.events, incarnation: stream.identity(group).incarnation }
}

/// Checks an incarnation precondition, and returns the current incarnation.
pub(crate) fn check_incarnation(
    stream: &Stream,
    group: &Group,
    requested: Option<Incarnation>,
) -> Result<Incarnation, StreamRejection> {
    let current = stream.identity(group).incarnation;
    match requested {
        Some(incarnation) if incarnation != current => {
            Err(StreamRejection::IncarnationMismatch { current: Some(current) })
        }
        _ => Ok(current),
    }
}

fn check_content(stream: &Stream, append: &Append) -> Result<(), StreamRejection> {
    if append.body_fault == Some(BodyFault::DigestMismatch) {
        return Err(StreamRejection::DigestMismatch);
    }
    // An invalid body still counts as a body, although the command does not carry it.
    let has_body = !append.body.is_empty() || append.body_fault.is_some();
    if !has_body && !append.close {
        return Err(StreamRejection::EmptyAppend);
    }
    if has_body {
        let requested = append.content_type.as_deref().ok_or(StreamRejection::MissingContentType)?;
        let keyed = append.incarnation.is_some() || append.producer.as_ref().is_some_and(|key| key.digest.is_some());
        if !stream.content_type_is(requested, keyed) {
            let expected = stream.content_type.as_ref().to_owned();
            return Err(StreamRejection::ContentTypeMismatch { expected, next: stream.next });
        }
    }
    match append.body_fault {
        Some(BodyFault::InvalidJson) => return Err(StreamRejection::InvalidJson),
        Some(BodyFault::EmptyArray) => return Err(StreamRejection::EmptyArray),
        Some(BodyFault::DigestMismatch) | None => {}
    }
    match (append.stream_seq.as_deref(), stream.stream_seq()) {
        (Some(requested), Some(last)) if requested.as_bytes() <= last.as_bytes() => {
            Err(StreamRejection::StreamSeqConflict { last: last.to_owned() })
        }
        _ => Ok(()),
    }
}

fn apply(stream: &mut Stream, options: &Options, at: Millis, append: &Append, admitted: Admitted<'_>) -> Outcome {
    stream.next = admitted.next;
    stream.closed |= append.close;
    stream.touch(at);
    if let Some(seq) = &append.stream_seq {
        stream.extras_mut().stream_seq = Some(seq.clone().into_boxed_str());
    }
    stream.raise_floor(admitted.floor);
    let Some((key, verdict)) = admitted.producer else {
        return appended(stream, stream.incarnation, admitted.start);
    };
    let closes = match verdict {
        Verdict::Claim { closes } => closes,
        _ => None,
    };
    let receipt = Receipt {
        epoch: key.epoch,
        seq: key.seq,
        start: admitted.start,
        next: admitted.next,
        incarnation: stream.incarnation,
        closed_epoch: closes,
        closed_stream: append.close,
        had_body: !append.body.is_empty(),
    };
    let producer = recorded(stream, at, append.incarnation.is_some(), key, &verdict, &receipt);
    if admitted.evicts {
        let forgotten = stream.producers.evict(at, options.producer_evictable_ms_min);
        stream.raise_floor(forgotten);
    }
    stream.producers.put(producer);
    Outcome::Applied(receipt)
}

/// Builds the producer's record after a write, using the floor that the key was checked against.
fn recorded(
    stream: &Stream,
    at: Millis,
    conditional: bool,
    key: &ProducerKey,
    verdict: &Verdict,
    receipt: &Receipt,
) -> Producer {
    let forbidden_if_conditional = stream.floor().is_some_and(|floor| key.epoch <= floor);
    // A claim that closes no epoch found no record, or an expired one.
    let earlier = match verdict {
        Verdict::Claim { closes: None } => None,
        _ => stream.producers.get(&key.id),
    };
    let claims = matches!(verdict, Verdict::Claim { .. });
    Producer {
        id: key.id.as_str().into(),
        epoch: key.epoch,
        seq: key.seq,
        start: receipt.start,
        next: receipt.next,
        had_body: receipt.had_body,
        closed_stream: receipt.closed_stream,
        below_floor: forbidden_if_conditional && earlier.map_or(!conditional, |earlier| earlier.below_floor),
        claim_digest: earlier.filter(|_| !claims).map_or(key.digest, |earlier| earlier.claim_digest),
        newest_digest: key.digest,
        closed_epoch: if claims { receipt.closed_epoch } else { earlier.and_then(|earlier| earlier.closed_epoch) },
        history: earlier.filter(|_| !claims).map_or(stream.history, |earlier| earlier.history),
        // A new leader's clock may be behind, so never move this time backwards.
        last_applied: earlier.map_or(at, |earlier| earlier.last_applied.max(at)),
    }
}

fn appended(stream: &Stream, incarnation: Incarnation, start: Offset) -> Outcome {
    Outcome::Appended { start, next: stream.next, incarnation, closed: stream.closed }
}
