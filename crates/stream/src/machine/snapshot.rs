//! Applies the commands that upload and publish a stream's snapshot, and that discard the bytes it covers.
//!
//! A client sends a snapshot in one body, or first uploads (*stages*) it in parts. *Retention* discards the stream's
//! bytes below an offset, which must not be past the latest snapshot.

use super::{Machine, Transition};
use crate::chunk::{ChunkSet, Chunks};
use crate::command::{PublishSnapshot, SnapshotSource};
use crate::effect::Effect;
use crate::outcome::{Outcome, SnapshotHead, SnapshotPart, SnapshotScope, StagedLimit, StreamRejection};
use crate::state::{Snapshot, Staged, Stream};
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Millis, Offset};
use std::collections::BTreeSet;

impl Machine {
    pub(super) fn stage_part(
        &mut self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
        candidate_key: Incarnation,
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let part = self.unused_key(candidate_key);
        let options = self.options;
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        let (count, bytes) = stream.staged().fold((0, 0), |(n, bytes), (_, staged)| (n + 1, bytes + staged.length));
        if count >= options.staged_parts_max {
            let limit = StagedLimit::Parts(options.staged_parts_max);
            return Err(StreamRejection::StagedPartsLimit { limit, incarnation });
        }
        if bytes + length > options.staged_bytes_max {
            let limit = StagedLimit::Bytes(options.staged_bytes_max);
            return Err(StreamRejection::StagedPartsLimit { limit, incarnation });
        }
        stream.extras_mut().staged.insert(part.get(), Staged { length, at });
        if count == 0 {
            self.due.insert((at.plus(options.staged_ms_max), object));
        }
        self.register_part(part.get(), object);
        self.usages.change(path, Some(0), Some(length));
        self.mark_changed(object);
        Ok((Outcome::PartStaged { part, incarnation }, vec![Effect::Part { object: part.get(), length }]))
    }

    pub(super) fn discard_parts(
        &mut self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
    ) -> Result<Transition, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let parts = self.streams.get(&object).map(|stream| stream.staged().map(|(part, _)| part).collect());
        let mut effects = self.unstage(object, parts.unwrap_or_default());
        effects.extend(self.collect_chunks(object, at, Chunks::discard_unlisted));
        Ok((Outcome::PartsDiscarded { incarnation }, effects))
    }

    /// Forgets staged parts of a stream.
    pub(super) fn unstage(&mut self, object: u64, parts: Vec<u64>) -> Vec<Effect> {
        let Some(stream) = self.streams.get_mut(&object).filter(|_| !parts.is_empty()) else { return Vec::new() };
        let mut freed = 0;
        for part in &parts {
            freed += stream.extras_mut().staged.remove(part).map_or(0, |staged| staged.length);
        }
        stream.tidy();
        if !active(Bug::MiscountParts) {
            self.usages.change(&stream.path, Some(freed), Some(0));
        }
        self.mark_changed(object);
        parts.iter().for_each(|part| self.unregister_part(*part));
        parts.into_iter().map(|object| Effect::PartRemoved { object }).collect()
    }

    /// Checks a snapshot's offset and digest. Returns the outcome if it is already the latest, and `None` if its bytes
    /// are needed.
    ///
    /// A snapshot cannot replace a later one or extend past the stream's end.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`, `Gone`, `SnapshotBeyondEnd`, `SnapshotConflict`.
    pub fn check_publish(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
        named: SnapshotHead,
    ) -> Result<Option<Outcome>, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let stream = self.streams.get(&object).ok_or(StreamRejection::StreamNotFound)?;
        let latest = stream.snapshot().map(|snapshot| snapshot.head);
        if latest == Some(named) {
            return Ok(Some(Outcome::Published { snapshot: named, incarnation }));
        }
        if named.offset < stream.retained {
            return Err(StreamRejection::Gone { retained: stream.retained, incarnation });
        }
        if named.offset > stream.next {
            return Err(StreamRejection::SnapshotBeyondEnd { next: stream.next, incarnation });
        }
        if latest.is_some_and(|latest| latest.offset >= named.offset) {
            return Err(StreamRejection::SnapshotConflict { latest, incarnation });
        }
        Ok(None)
    }

    /// Resolves a snapshot's staged parts, in order.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`, `UnknownPart` for one that is not staged or is repeated, and
    /// `SnapshotTooLarge`.
    pub fn check_parts(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
        parts: &[Incarnation],
    ) -> Result<Vec<SnapshotPart>, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let stream = self.streams.get(&object).ok_or(StreamRejection::StreamNotFound)?;
        self.named_parts(stream, incarnation, parts)
    }

    fn named_parts(
        &self,
        stream: &Stream,
        incarnation: Incarnation,
        parts: &[Incarnation],
    ) -> Result<Vec<SnapshotPart>, StreamRejection> {
        let bytes_max = self.options.snapshot_bytes_max;
        if parts.len() > self.options.snapshot_parts_max {
            return Err(StreamRejection::SnapshotTooLarge { bytes_max });
        }
        let staged = stream.extras.as_deref().map(|extras| &extras.staged);
        let mut seen = BTreeSet::new();
        let mut named = Vec::with_capacity(parts.len());
        for part in parts {
            let found = staged.and_then(|staged| staged.get(&part.get())).filter(|_| seen.insert(part.get()));
            let Staged { length, .. } = found.ok_or(StreamRejection::UnknownPart { incarnation })?;
            named.push(SnapshotPart { object: part.get(), length: *length });
        }
        let length: u64 = named.iter().map(|part| part.length).sum();
        if length > bytes_max { Err(StreamRejection::SnapshotTooLarge { bytes_max }) } else { Ok(named) }
    }

    pub(super) fn publish(
        &mut self,
        path: &str,
        at: Millis,
        publish: &PublishSnapshot,
    ) -> Result<Transition, StreamRejection> {
        let head = SnapshotHead { offset: publish.offset, digest: publish.digest };
        if let Some(known) = self.check_publish(path, at, publish.incarnation, head)? {
            return Ok((known, Vec::new()));
        }
        let (object, incarnation) = self.find_checked(path, at, publish.incarnation)?;
        let stream = self.streams.get(&object).ok_or(StreamRejection::StreamNotFound)?;
        let before = stream.stored_bytes();
        if let SnapshotSource::Body { body, .. } = &publish.source
            && body.len() as u64 > self.options.snapshot_bytes_max
        {
            return Err(StreamRejection::SnapshotTooLarge { bytes_max: self.options.snapshot_bytes_max });
        }
        let (parts, mut effects, made) = match &publish.source {
            SnapshotSource::Parts(parts) => (self.named_parts(stream, incarnation, parts)?, Vec::new(), None),
            SnapshotSource::Body { part, body } => {
                let part = SnapshotPart { object: self.unused_key(*part).get(), length: body.len() as u64 };
                let effect = Effect::Part { object: part.object, length: part.length };
                (vec![part], vec![effect], Some(part.object))
            }
        };
        if !publish.digest_matches && !active(Bug::SkipSnapshotDigest) {
            return Err(StreamRejection::SnapshotDigestMismatch);
        }
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        let extras = stream.extras_mut();
        for part in &parts {
            extras.staged.remove(&part.object);
        }
        let content_type = publish.content_type.as_str().into();
        let former = extras.snapshot.replace(Snapshot { head, content_type, parts: parts.into() });
        let after = stream.stored_bytes();
        self.usages.change(path, Some(before), Some(after));
        self.mark_changed(object);
        if let Some(part) = made {
            self.register_part(part, object);
        }
        for SnapshotPart { object, .. } in former.iter().flat_map(|snapshot| snapshot.parts.iter()) {
            self.unregister_part(*object);
            effects.push(Effect::PartRemoved { object: *object });
        }
        effects.extend(self.collect_chunks(object, at, |chunks| chunks.advance(&ChunkSet::default())));
        effects.push(Effect::Published { object, offset: head.offset });
        Ok((Outcome::Published { snapshot: head, incarnation }, effects))
    }

    pub(super) fn retain(
        &mut self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
        offset: Offset,
    ) -> Result<Transition, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        let before = stream.retained;
        if offset <= before {
            return Ok((Outcome::Retained { offset: before, incarnation }, Vec::new()));
        }
        let latest = stream.snapshot().map(|snapshot| snapshot.head);
        if latest.is_none_or(|latest| latest.offset < offset) {
            return Err(StreamRejection::SnapshotConflict { latest, incarnation });
        }
        Ok((Outcome::Retained { offset, incarnation }, self.update(object, at, |stream| stream.retained = offset)))
    }

    /// The latest snapshot, if it is the one at `offset`.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`, `SnapshotNotFound`.
    pub fn check_snapshot(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
        offset: Offset,
    ) -> Result<SnapshotScope, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, requested)?;
        let stream = self.streams.get(&object).ok_or(StreamRejection::StreamNotFound)?;
        let snapshot = stream.snapshot().filter(|snapshot| snapshot.head.offset == offset);
        let snapshot = snapshot.ok_or(StreamRejection::SnapshotNotFound { incarnation })?;
        Ok(SnapshotScope {
            incarnation,
            head: snapshot.head,
            content_type: snapshot.content_type.as_ref().to_owned(),
            length: snapshot.parts.iter().map(|part| part.length).sum(),
            parts: snapshot.parts.to_vec(),
        })
    }
}
