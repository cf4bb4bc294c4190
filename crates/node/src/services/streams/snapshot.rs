//! Snapshot queries and object locations.

use super::Streams;
use super::cache_state::Parked;
use crate::api::snapshot::{ObjectLocated, SnapshotAnswer, SnapshotQuery, SnapshotQueryKind};
use crate::runtime::answer::Answer;
use crate::runtime::input::Output;
use highwater_base::Millis;
use highwater_stream::StreamRejection;
use std::ops::Range;

impl<T> Streams<T> {
    /// Serves a snapshot query from the current state.
    pub fn snapshot(&self, query: &SnapshotQuery, at: Millis) -> Result<SnapshotAnswer, StreamRejection> {
        let streams = &self.state.machine;
        let path = &query.path;
        let requested = query.incarnation;
        match &query.about {
            SnapshotQueryKind::SourceOf(fork) => streams.source_of(path, fork).map(SnapshotAnswer::SourceOf),
            SnapshotQueryKind::Chunks => streams.chunk_ids(path, at, requested).map(SnapshotAnswer::Chunks),
            SnapshotQueryKind::Chunk(id, fork) => {
                let (part, layer) = streams.find_chunk((path, requested), at, id, fork.as_ref())?;
                Ok(SnapshotAnswer::Chunk(part, layer))
            }
            SnapshotQueryKind::Family => streams.family(path, at).map(SnapshotAnswer::Family),
            SnapshotQueryKind::Outage => Ok(SnapshotAnswer::Outage(streams.outage())),
            SnapshotQueryKind::Retention => {
                streams.retention_policy(path, at, requested).map(SnapshotAnswer::Retention)
            }
            SnapshotQueryKind::Tail => Ok(SnapshotAnswer::Tail(self.changes(None).0, streams.tail(path))),
            SnapshotQueryKind::Publish(named) => {
                streams.check_publish(path, at, requested, *named).map(SnapshotAnswer::Publish)
            }
            SnapshotQueryKind::Parts(parts) => {
                streams.check_parts(path, at, requested, parts).map(SnapshotAnswer::Parts)
            }
            SnapshotQueryKind::Latest(offset) => {
                streams.check_snapshot(path, at, requested, *offset).map(SnapshotAnswer::Latest)
            }
        }
    }

    /// Locates a part's bytes, once its block locations are loaded. Parts are immutable, so no leadership confirmation
    /// is needed.
    pub fn locate_object(&mut self, token: T, object: u64, range: Range<u64>, out: &mut Vec<Output<T>>) {
        if self.must_load_object(object) {
            return self.cache.park(Parked::Locate(token, object, range));
        }
        let plan = self.partition.store.plan_read(object, range.start, range.end.saturating_sub(range.start));
        let answer = Answer::Located(Ok(ObjectLocated { group: self.partition.id, plan }));
        out.push(Output::Answer(token, answer));
    }
}
