//! Builds a simulated client's request to download a stream's snapshot: usually the latest, otherwise one at a random
//! offset.

use super::Draft;
use crate::message::ClientRequest;
use highwater_base::{Offset, Random};

/// Builds a request for a snapshot of the stream at `path`.
pub fn snapshot(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let latest = context.oracle.history(path).and_then(|history| history.snapshots.latest());
    let offset = match latest {
        Some(latest) if context.random.below(8) > 0 => latest.offset,
        _ => Offset(context.random.below(1_000)),
    };
    let with_incarnation = context.random.below(2) == 0;
    let incarnation = context.oracle.incarnation(path).filter(|_| with_incarnation);
    ClientRequest::Snapshot { path: path.to_owned(), incarnation, offset }
}
