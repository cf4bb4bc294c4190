//! Builds a simulated client's request to publish a stream snapshot from a random selection of its parts. Some parts
//! may no longer exist, and the digest may be wrong. The write is registered with the oracle (the simulator's model of
//! the expected state), which checks the result.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use crate::oracle::snapshots::SNAPSHOT_TYPE;
use highwater_base::{Incarnation, Random};
use highwater_stream::{PublishSnapshot, SnapshotHead, SnapshotSource};

/// Builds a request to publish some of the parts staged at `path` as a snapshot, in random order.
pub fn commit(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let incarnation = context.oracle.incarnation(path);
    let history = context.oracle.history(path);
    let known = history.map(|history| history.snapshots.parts().clone()).unwrap_or_default();
    let mut parts = Vec::new();
    let mut body = Vec::new();
    for (number, part) in known {
        if context.random.below(4) > 0
            && let Some(id) = Incarnation::new(number)
        {
            let at = context.random.below(parts.len() as u64 + 1) as usize;
            parts.insert(at, (id, part.bytes));
        }
    }
    if context.random.below(12) == 0 {
        // Add a part that was never staged.
        parts.push((Incarnation::issue(context.random), bytes::Bytes::new()));
    }
    parts.iter().for_each(|(_, bytes)| body.extend_from_slice(bytes));
    let parts: Vec<Incarnation> = parts.into_iter().map(|(part, _)| part).collect();
    let offset = context.random_snapshot_offset(path);
    let (digest, honest) = context.snapshot_digest(&body);
    let head = SnapshotHead { offset, digest };
    let intent = WriteIntent::Publish { head, honest, parts: parts.clone() };
    let write = context.oracle.register.add(path, intent, incarnation, false, body.into());
    let publish = PublishSnapshot {
        incarnation,
        offset,
        digest,
        digest_matches: false,
        content_type: SNAPSHOT_TYPE.to_owned(),
        source: SnapshotSource::Parts(parts.clone()),
    };
    ClientRequest::Commit { path: path.to_owned(), publish, parts, write }
}
