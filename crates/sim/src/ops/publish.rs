//! Builds a simulated client's request to upload and publish a stream snapshot in one step, sometimes with a wrong
//! digest or offset. The write is registered with the oracle (the simulator's model of the expected state), which
//! checks the result.

use super::Draft;
use crate::message::ClientRequest;
use crate::oracle::register::WriteIntent;
use crate::oracle::snapshots::SNAPSHOT_TYPE;
use highwater_base::{Digest, Incarnation, Offset, Random};
use highwater_node::SnapshotHasher;
use highwater_stream::{Operation, PublishSnapshot, SnapshotHead, SnapshotSource};

/// Builds a request to publish a snapshot of the stream at `path`.
pub fn publish(context: &mut Draft<'_>, path: &str) -> ClientRequest {
    let part = Incarnation::issue(context.random);
    let incarnation = context.oracle.incarnation(path);
    let (_, body) = context.random_body();
    let offset = context.random_snapshot_offset(path);
    let (digest, honest) = context.snapshot_digest(&body);
    let head = SnapshotHead { offset, digest };
    let intent = WriteIntent::Publish { head, honest, parts: Vec::new() };
    let write = context.oracle.register.add(path, intent, incarnation, false, body.clone());
    let operation = Operation::PublishSnapshot(PublishSnapshot {
        incarnation,
        offset,
        digest,
        digest_matches: honest,
        content_type: SNAPSHOT_TYPE.to_owned(),
        source: SnapshotSource::Body { part, body },
    });
    ClientRequest::Write { path: path.to_owned(), operation, write }
}

impl Draft<'_> {
    /// An offset for a snapshot: usually the known end of the stream, otherwise any up to one byte beyond it.
    pub(super) fn random_snapshot_offset(&mut self, path: &str) -> Offset {
        let end = self.oracle.history(path).map_or(0, |history| history.end().0);
        match self.random.below(4) {
            0 => Offset(self.random.below(end + 2)),
            _ => Offset(end),
        }
    }

    /// A digest for a snapshot, sometimes wrong, and whether it is correct.
    pub(super) fn snapshot_digest(&mut self, body: &[u8]) -> (Digest, bool) {
        let mut hasher = SnapshotHasher::new(SNAPSHOT_TYPE);
        hasher.update(body);
        let honest = self.random.below(10) > 0;
        if !honest {
            hasher.update(b"not in it");
        }
        (hasher.finish(), honest)
    }
}
