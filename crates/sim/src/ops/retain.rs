//! Retain: trims a stream up to its snapshot, or tries to trim beyond it.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::{Offset, Random};
use highwater_stream::Operation;

/// Trims the stream at `path` below an offset.
pub fn retain(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    // Name the observed incarnation, so that the oracle has seen every byte before it is trimmed.
    let incarnation = draft.oracle.token(path);
    let history = draft.oracle.history(path);
    let covered = history.and_then(|history| history.snapshots.latest()).map_or(0, |latest| latest.offset.0);
    let end = history.map_or(0, |history| history.end().0);
    let most = if draft.random.below(8) == 0 { end } else { covered };
    let offset = if draft.random.below(2) == 0 { Offset(most) } else { Offset(draft.random.below(most + 1)) };
    let write = draft.oracle.register.add(path, WriteIntent::Retain(offset), incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::Retain { incarnation, offset }, write }
}
