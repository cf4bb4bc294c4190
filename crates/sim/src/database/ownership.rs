//! Lets every copy of a database try to change its stream's snapshot, and checks that only the owner succeeds.
//!
//! The copies include standbys, and owners that have not yet heard that another process claimed the stream.

use super::{Context, Database};
use crate::invariants::{Checked, Invariant, hold};
use crate::message::ClientRequest;
use crate::oracle::Oracle;
use crate::oracle::register::WriteIntent;
use crate::oracle::snapshots::SNAPSHOT_TYPE;
use bytes::Bytes;
use highwater_base::{Incarnation, Random};
use highwater_node::SnapshotHasher;
use highwater_sqlite::snapshot::owner_epoch;
use highwater_stream::{Operation, PublishSnapshot, SnapshotHead, SnapshotSource};

impl Database {
    /// Publishes a snapshot, if production code would. Its bytes only name the sender's commit log.
    pub(super) fn publish_snapshot(&mut self, context: &mut Context<'_>) {
        let Some(engine) = &self.engine else { return };
        let Some(epoch) = owner_epoch(engine) else { return };
        let part = Incarnation::issue(&mut self.random);
        let body = Bytes::from([&self.lineage[..], &self.random.next_u64().to_le_bytes()].concat());
        let mut hasher = SnapshotHasher::new(SNAPSHOT_TYPE);
        hasher.update(&body);
        let head = SnapshotHead { offset: engine.progress().stream_end, digest: hasher.finish() };
        let incarnation = Some(engine.binding().incarnation);
        let intent = WriteIntent::Publish { head, honest: true, parts: Vec::new() };
        let write = context.oracle.register.add(&self.stream, intent, incarnation, false, body.clone());
        let operation = Operation::PublishSnapshot(PublishSnapshot {
            incarnation,
            offset: head.offset,
            digest: head.digest,
            digest_matches: true,
            content_type: SNAPSHOT_TYPE.to_owned(),
            source: SnapshotSource::Body { part, body },
        });
        let operation = operation.for_owner(Some(epoch));
        context.asks.push(ClientRequest::Write { path: self.stream.clone(), operation, write });
    }
}

/// Checks a request that the server has just applied against the claims that preceded it.
/// # Errors
/// `OnlyOwnersChange`.
pub(crate) fn check_sent_by_owner(request: &ClientRequest, oracle: &Oracle) -> Checked {
    let ClientRequest::Write { path, operation: Operation::AsOwner { epoch, operation }, .. } = request else {
        return Ok(());
    };
    let Operation::PublishSnapshot(_) = **operation else { return Ok(()) };
    let Some(owner) = oracle.batches(path).and_then(|batches| batches.claims().last()) else { return Ok(()) };
    // A higher epoch belongs to a claim that the oracle has yet to see.
    let is_owner =
        *epoch > Some(owner.epoch) || (*epoch == Some(owner.epoch) && operation.body().starts_with(&owner.lineage));
    hold(Invariant::OnlyOwnersChange, is_owner, || {
        format!("{path} took a snapshot under epoch {epoch:?}, while its owner was {owner:?}")
    })
}
