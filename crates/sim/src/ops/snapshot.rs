//! Snapshot: reads the latest one, or one that is not there.

use super::Draft;
use crate::message::ClientRequest;
use highwater_base::{Offset, Random};

/// Reads a snapshot of the stream at `path`.
pub fn snapshot(draft: &mut Draft<'_>, path: &str) -> ClientRequest {
    let latest = draft.oracle.history(path).and_then(|history| history.snapshots.latest());
    let offset = match latest {
        Some(latest) if draft.random.below(8) > 0 => latest.offset,
        _ => Offset(draft.random.below(1_000)),
    };
    let with_incarnation = draft.random.below(2) == 0;
    let incarnation = draft.oracle.token(path).filter(|_| with_incarnation);
    ClientRequest::Snapshot { path: path.to_owned(), incarnation, offset }
}
