//! Builds a simulated client's request to delete the start of a stream, up to a random offset. The offset is sometimes
//! beyond the latest snapshot, which the server must reject. The write is registered with the oracle (the simulator's
//! model of the expected state), which checks the result.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use bytes::Bytes;
use highwater_base::{Offset, Random};
use highwater_stream::Operation;

/// Builds a request to trim the stream at `path` below an offset.
pub fn retain(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    // Name the observed incarnation, so that the oracle has seen every byte before it is trimmed.
    let incarnation = context.oracle.incarnation(path);
    let history = context.oracle.history(path);
    let snapshot_offset = history.and_then(|history| history.snapshots.latest()).map_or(0, |latest| latest.offset.0);
    let end = history.map_or(0, |history| history.end().0);
    let offset_max = if context.random.below(8) == 0 { end } else { snapshot_offset };
    let offset =
        if context.random.below(2) == 0 { Offset(offset_max) } else { Offset(context.random.below(offset_max + 1)) };
    let write = context.oracle.register.add(path, WriteIntent::Retain(offset), incarnation, false, Bytes::new());
    ClientRequest::Write { path: path.to_owned(), operation: Operation::Retain { incarnation, offset }, write }
}
