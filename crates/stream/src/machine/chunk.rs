//! Stores, finds and garbage-collects chunks, the content-addressed parts of snapshots ([`crate::chunk`]).
//!
//! A *manifest* is a snapshot that refers to chunks. A *hold* is a stream's promise to keep data for one of its forks.

use super::{Machine, Transition};
use crate::chunk::{CHUNKS_MAX, Change, Chunk, ChunkId, ChunkSet, Chunks, MANIFEST_CONTENT_TYPE, Publish};
use crate::effect::Effect;
use crate::fork::{ForkId, Layer};
use crate::outcome::{Outcome, SnapshotHead, SnapshotPart, StagedLimit, StreamRejection};
use crate::state::{Snapshot, Stream};
use highwater_base::{Incarnation, Millis};

impl Machine {
    /// The stream's own chunks, in order.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`.
    pub fn chunk_ids(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
    ) -> Result<Vec<ChunkId>, StreamRejection> {
        let (object, _) = self.find_checked(path, at, requested)?;
        Ok(self.streams[&object].chunks().map(|chunks| chunks.stored.keys().copied().collect()).unwrap_or_default())
    }

    /// A chunk of the stream at `path`, and the stream's place in its chain of forks, where the search continues.
    /// With `fork`, the stream may be deleted but must have a hold for that fork.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`.
    pub fn find_chunk(
        &self,
        (path, requested): (&str, Option<Incarnation>),
        at: Millis,
        id: &ChunkId,
        fork: Option<&ForkId>,
    ) -> Result<(Option<SnapshotPart>, Layer), StreamRejection> {
        let object = match fork {
            Some(fork) => self.source_of(path, fork)?.object,
            None => self.find_checked(path, at, requested)?.0,
        };
        let stream = &self.streams[&object];
        let chunk = stream.chunks().and_then(|chunks| chunks.stored.get(id));
        let part = chunk.map(|chunk| SnapshotPart { object: chunk.object, length: chunk.length.into() });
        Ok((part, Layer { object, origin: stream.origin().cloned() }))
    }

    pub(super) fn change_chunks(
        &mut self,
        (path, requested): (&str, Option<Incarnation>),
        at: Millis,
        change: &Change,
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        let stream = self.find_checked(path, at, requested)?;
        match change {
            Change::Put { id, object } => self.put_chunk(path, stream, (*id, *object), length),
            Change::Publish(publish) => self.publish_manifest(stream, at, publish, length),
        }
    }

    fn put_chunk(
        &mut self,
        path: &str,
        (object, incarnation): (u64, Incarnation),
        (id, candidate_key): (ChunkId, Incarnation),
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        let part = self.unused_key(candidate_key);
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        let former = stream.chunks().and_then(|chunks| chunks.stored.get(&id)).copied();
        if former.is_none() && stream.chunks().is_some_and(|chunks| chunks.stored.len() >= CHUNKS_MAX) {
            return Err(StreamRejection::StagedPartsLimit {
                limit: StagedLimit::Parts(CHUNKS_MAX as u64),
                incarnation,
            });
        }
        // A command's body has a 32-bit length.
        let chunk = Chunk { object: part.get(), length: length as u32, needed: former.and_then(|chunk| chunk.needed) };
        stream.chunks_mut().stored.insert(id, chunk);
        self.register_part(part.get(), object);
        self.usages.change(path, Some(former.map_or(0, |chunk| chunk.length.into())), Some(length));
        self.mark_changed(object);
        let mut effects = vec![Effect::Part { object: part.get(), length }];
        let removals = self.remove_parts(former.map(|chunk| chunk.object));
        effects.extend(removals);
        Ok((Outcome::PartStaged { part, incarnation }, effects))
    }

    fn publish_manifest(
        &mut self,
        (object, incarnation): (u64, Incarnation),
        at: Millis,
        publish: &Publish,
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        let head = SnapshotHead { offset: publish.offset, digest: publish.digest };
        let published = Outcome::Published { snapshot: head, incarnation };
        let stream = &self.streams[&object];
        let latest = stream.snapshot().map(|snapshot| snapshot.head);
        if latest.map(|latest| latest.digest) != publish.replaces {
            let conflict = StreamRejection::SnapshotConflict { latest, incarnation };
            return if latest == Some(head) { Ok((published, Vec::new())) } else { Err(conflict) };
        }
        if head.offset < stream.retained {
            return Err(StreamRejection::Gone { retained: stream.retained, incarnation });
        }
        if head.offset > stream.next {
            return Err(StreamRejection::SnapshotBeyondEnd { next: stream.next, incarnation });
        }
        let listed = ChunkSet::new(&publish.chunks);
        if !stream.chunks().map_or(publish.chunks.is_empty(), |chunks| chunks.contains_all(&listed)) {
            return Err(StreamRejection::UnknownPart { incarnation });
        }
        let former = stream.snapshot().into_iter().flat_map(|former| former.parts.iter());
        let former = Vec::from_iter(former.map(|part| part.object));
        let part = SnapshotPart { object: self.unused_key(publish.object).get(), length };
        self.register_part(part.object, object);
        let updates = self.update(object, at, |stream| set_manifest(stream, head, part));
        let removals = self.remove_parts(former);
        let collected = self.collect_chunks(object, at, |chunks| chunks.advance(&listed));
        let mut effects = vec![Effect::Part { object: part.object, length }];
        effects.extend(updates);
        effects.extend(removals);
        effects.extend(collected);
        effects.push(Effect::Published { object, offset: head.offset });
        Ok((published, effects))
    }

    /// Changes the chunks of a stream that has any, and removes the objects that `change` frees.
    pub(super) fn collect_chunks(
        &mut self,
        object: u64,
        at: Millis,
        change: impl FnOnce(&mut Chunks) -> Vec<u64>,
    ) -> Vec<Effect> {
        if self.streams.get(&object).is_none_or(|stream| stream.chunks().is_none()) {
            return Vec::new();
        }
        let mut freed = Vec::new();
        let mut effects = self.update(object, at, |stream| freed = change(stream.chunks_mut()));
        let removals = self.remove_parts(freed);
        effects.extend(removals);
        effects
    }

    fn remove_parts(&mut self, parts: impl IntoIterator<Item = u64>) -> Vec<Effect> {
        let mut effects = Vec::new();
        for object in parts {
            self.unregister_part(object);
            effects.push(Effect::PartRemoved { object });
        }
        effects
    }
}

pub(super) fn set_manifest(stream: &mut Stream, head: SnapshotHead, part: SnapshotPart) {
    let content_type = MANIFEST_CONTENT_TYPE.into();
    stream.extras_mut().snapshot = Some(Snapshot { head, content_type, parts: [part].into() });
}
