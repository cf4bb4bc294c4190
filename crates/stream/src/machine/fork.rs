//! Applies the steps that create and remove forks ([`crate::fork`]), at the fork's group and at its source's.
//!
//! A *hold* is the source's promise to keep a range of bytes for a fork. In an *audit*, the source checks with the fork
//! of each hold that it still exists, so that stale holds are released.

use super::chunk::set_manifest;
use super::{Machine, Transition};
use crate::append::check_incarnation;
use crate::chunk::{ChunkSet, Chunks};
use crate::effect::Effect;
use crate::fork::{Cleanup, DEPTH_MAX, FORKS_MAX, ForkId, Grant, Layer, Origin, Phase, Progress, Request, Step};
use crate::outcome::{ForkError, Outcome, SnapshotHead, SnapshotPart, StreamRejection};
use crate::record::name_key;
use crate::state::{Extras, Lifetime, Staged, Stream};
use highwater_base::{Incarnation, Millis, Offset};
use std::ops::Range;

/// How long a fork may stay pending, and the first delay before a source audits its holds. Several elections fit in it.
const WAIT_MS: u64 = 20_000;

/// Audits only find holds that a restore or a very late command left, so they back off to one a day.
const AUDIT_MS_MAX: u64 = 86_400_000;

fn cleanup_outcome(steps: impl IntoIterator<Item = Cleanup>) -> Outcome {
    Outcome::Fork(Progress::Cleanup(steps.into_iter().collect()))
}

impl Machine {
    /// The cleanup steps that the last [`Self::take_due`] found. The leader sends them.
    pub fn take_cleanups(&mut self) -> Vec<Cleanup> {
        std::mem::take(&mut self.cleanups)
    }

    /// Says whether every node can read a store with holes in its objects. Bytes between those that forks hold are then
    /// freed at a stream's next change or audit. This changes no replicated state.
    pub fn set_hole_support(&mut self, supports_holes: bool) {
        self.supports_holes = supports_holes;
    }

    /// The offset at which a fork's own bytes begin, after the inherited ones. `None` unless it is a fork in memory.
    #[must_use]
    pub fn fork_offset(&self, object: u64) -> Option<Offset> {
        Some(self.streams.get(&object)?.origin()?.offset)
    }

    /// The stream at `path`, even if deleted, provided that it keeps its bytes for `fork`.
    /// # Errors
    /// `StreamNotFound`.
    pub fn source_of(&self, path: &str, fork: &ForkId) -> Result<Layer, StreamRejection> {
        let layer = self.object_at(path).and_then(|object| {
            let stream = self.streams.get(&object)?;
            stream.cache_usage.note_use();
            stream.lineage()?.holds.contains_key(fork).then(|| Layer { object, origin: stream.origin().cloned() })
        });
        layer.ok_or(StreamRejection::StreamNotFound)
    }

    pub(super) fn fork(
        &mut self,
        path: &str,
        at: Millis,
        step: &Step,
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        if let Step::Begin(_, request) | Step::Commit(_, request, _) | Step::CommitStaged(_, request, ..) = step
            && let Some(matched) = self.existing_fork(path, at, request)?
        {
            return Ok((matched, Vec::new()));
        }
        match step {
            Step::Begin(candidate_key, request) => Ok(self.begin_fork(path, at, *candidate_key, request)),
            Step::Hold { fork, offset, incarnation, content_type } => {
                let (object, grant) = self.grant(path, at, *offset, *incarnation, content_type.as_deref())?;
                self.hold(path, at, object, (fork, grant))
            }
            Step::HoldChunks { fork, offset, incarnation, snapshot } => {
                let (object, grant) = self.grant(path, at, Some(*offset), Some(*incarnation), None)?;
                let latest = self.streams[&object].snapshot().map(|snapshot| snapshot.head);
                if latest.map(|latest| latest.digest) != *snapshot {
                    return Err(StreamRejection::SnapshotConflict { latest, incarnation: *incarnation });
                }
                let (held, mut effects) = self.hold(path, at, object, (fork, grant))?;
                effects.extend(self.update(object, at, |stream| stream.chunks_mut().hold(fork.clone())));
                Ok((held, effects))
            }
            Step::Stage(object, candidate_key) => self.stage_manifest(path, at, (*object, *candidate_key), length),
            Step::Commit(object, request, grant) => self.commit_fork(path, at, *object, (request, grant, None), length),
            Step::CommitStaged(object, request, grant, (offset, digest)) => {
                let head = SnapshotHead { offset: *offset, digest: *digest };
                self.commit_fork(path, at, *object, (request, grant, Some(head)), length)
            }
            Step::Resolve(object, source) => {
                let effects = match self.phase_of(path, *object) {
                    Some(Phase::Live | Phase::Deleted) => return Ok((cleanup_outcome([]), Vec::new())),
                    Some(Phase::Pending) => self.retire(*object, at),
                    // The record precedes the hold, so a fork without a record will never be committed.
                    Some(Phase::Dropped) | None => Vec::new(),
                };
                Ok((
                    cleanup_outcome([(
                        source.clone(),
                        Step::Release(ForkId { path: path.to_owned(), object: *object }),
                    )]),
                    effects,
                ))
            }
            Step::Release(fork) => Ok(self.release(path, at, fork)),
            Step::Forget(object) => {
                let dropped = self.phase_of(path, *object) == Some(Phase::Dropped);
                Ok((cleanup_outcome([]), if dropped { self.remove(*object) } else { Vec::new() }))
            }
        }
    }

    /// Searches by path, because only the records of the command's path are certain to be in memory.
    fn phase_of(&self, path: &str, object: u64) -> Option<Phase> {
        self.streams
            .get(&object)
            .filter(|_| self.names.contains(&(name_key(path), object)))
            .map(|stream| stream.phase())
    }

    /// The result of a repeated request; `None` if the path is free.
    fn existing_fork(&self, path: &str, at: Millis, request: &Request) -> Result<Option<Outcome>, StreamRejection> {
        let Some((_, stream)) = self.find(path, at) else {
            return match (self.missing_stream_error(path), request.incarnation) {
                (StreamRejection::SoftDeleted, _) => Err(ForkError::PathReserved.into()),
                (_, Some(_)) => Err(StreamRejection::IncarnationMismatch { current: None }),
                (_, None) => Ok(None),
            };
        };
        check_incarnation(stream, &self.group, request.incarnation)?;
        let same_origin = |origin: &Origin| {
            origin.source == request.source && request.anchor.is_none_or(|anchor| anchor == origin.anchor)
        };
        let same = stream.origin().is_some_and(same_origin)
            && request.content_type.as_ref().is_none_or(|wanted| stream.content_type_is(wanted, false))
            && request.expiry.is_none_or(|wanted| stream.lifetime().map(Lifetime::expiry) == Some(wanted))
            && request.closed == stream.closed;
        if same { Ok(Some(Outcome::Matched(self.created(stream)))) } else { Err(StreamRejection::AlreadyExists) }
    }

    fn begin_fork(&mut self, path: &str, at: Millis, candidate_key: Incarnation, request: &Request) -> Transition {
        let mut stream = Stream::new(path, self.unused_key(candidate_key), "", self.group.events);
        let (object, lineage) = (stream.incarnation.get(), stream.lineage_mut());
        (lineage.phase, lineage.waiting) = (Phase::Pending, Some((at, at.plus(WAIT_MS))));
        lineage.origin = Some(Origin { source: request.source.clone(), ..Origin::default() });
        self.insert(object, stream);
        (Outcome::Fork(Progress::Pending(object)), vec![Effect::Created { object, length: 0 }])
    }

    fn grant(
        &self,
        path: &str,
        at: Millis,
        offset: Option<Offset>,
        expected: Option<Incarnation>,
        content_type: Option<&str>,
    ) -> Result<(u64, Grant), StreamRejection> {
        let (object, stream) = self.find(path, at).ok_or_else(|| self.missing_stream_error(path))?;
        let incarnation = check_incarnation(stream, &self.group, expected)?;
        let grant = Grant {
            range: stream.retained..offset.unwrap_or(stream.next),
            content_type: stream.content_type.to_string(),
            expiry: stream.lifetime().map(Lifetime::expiry),
            depth: stream.origin().map_or(1, |origin| origin.depth.saturating_add(1)),
        };
        if content_type.is_some_and(|wanted| !stream.content_type_is(wanted, false)) {
            Err(StreamRejection::ContentTypeMismatch { expected: grant.content_type, next: stream.next })
        } else if grant.range.end > stream.next {
            Err(ForkError::PastEnd.into())
        } else if grant.range.end < stream.retained {
            Err(StreamRejection::Gone { retained: stream.retained, incarnation })
        } else if grant.depth > DEPTH_MAX || stream.forks() >= FORKS_MAX {
            Err(ForkError::Limit.into())
        } else {
            Ok((object, grant))
        }
    }

    fn hold(
        &mut self,
        path: &str,
        at: Millis,
        object: u64,
        (fork, grant): (&ForkId, Grant),
    ) -> Result<Transition, StreamRejection> {
        if self.source_of(path, fork).is_ok() {
            // A repeat must not narrow the range that was promised.
            return Err(ForkError::Aborted.into());
        }
        let effects = self.update(object, at, |stream| {
            stream.lineage_mut().holds.insert(fork.clone(), grant.range.clone());
        });
        Ok((Outcome::Fork(Progress::Held(grant)), effects))
    }

    fn stage_manifest(
        &mut self,
        path: &str,
        at: Millis,
        (object, candidate_key): (u64, Incarnation),
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        if self.phase_of(path, object) != Some(Phase::Pending) || self.streams[&object].staged().next().is_some() {
            return Err(ForkError::Aborted.into());
        }
        let part = self.unused_key(candidate_key).get();
        self.register_part(part, object);
        let mut effects = self.update(object, at, |stream| {
            stream.extras_mut().staged.insert(part, Staged { length, at });
        });
        effects.push(Effect::Part { object: part, length });
        Ok((Outcome::Fork(Progress::Pending(object)), effects))
    }

    fn commit_fork(
        &mut self,
        path: &str,
        at: Millis,
        object: u64,
        (request, grant, snapshot): (&Request, &Grant, Option<SnapshotHead>),
        length: u64,
    ) -> Result<Transition, StreamRejection> {
        if self.phase_of(path, object) != Some(Phase::Pending) {
            return Err(ForkError::Aborted.into());
        }
        let manifest = match (snapshot, self.streams[&object].staged().next()) {
            (None, None) => None,
            // The source's retention may have passed the manifest before the hold arrived.
            (Some(head), Some((part, staged))) if (grant.range.start..=grant.range.end).contains(&head.offset) => {
                Some((head, SnapshotPart { object: part, length: staged.length }))
            }
            _ => return Err(ForkError::Aborted.into()),
        };
        let (mut effects, offset) = (self.free_path(path, at)?, grant.range.end);
        let mut fork = Stream::new(path, self.streams[&object].incarnation, &grant.content_type, self.group.events);
        (fork.retained, fork.next, fork.closed) =
            (grant.range.start, Offset(offset.0.saturating_add(length)), request.closed);
        fork.extras_mut().lifetime = request.expiry.or(grant.expiry).map(|expiry| Lifetime::starting_at(expiry, at));
        let anchor = request.anchor.unwrap_or((offset, 0));
        fork.lineage_mut().origin = Some(Origin { source: request.source.clone(), offset, anchor, depth: grant.depth });
        if let Some((head, part)) = manifest {
            set_manifest(&mut fork, head, part);
        }
        let outcome = Outcome::Created(self.created(&fork));
        // The object has no bytes yet, so there are none to release.
        self.update(object, at, |pending| *pending = fork);
        effects.push(Effect::Append { object, start: offset, length, closed: request.closed });
        Ok((outcome, effects))
    }

    fn release(&mut self, path: &str, at: Millis, fork: &ForkId) -> Transition {
        let (mut steps, mut effects) = (vec![(fork.path.clone(), Step::Forget(fork.object))], Vec::new());
        if let Ok(Layer { object, .. }) = self.source_of(path, fork) {
            effects = self.update(object, at, |stream| _ = stream.lineage_mut().holds.remove(fork));
            effects.extend(self.collect_chunks(object, at, |chunks| chunks.release(fork)));
            if self.streams[&object].phase() == Phase::Deleted {
                effects.extend(self.retire(object, at));
                steps.extend(self.release_step(object));
            }
        }
        (cleanup_outcome(steps), effects)
    }

    /// Deletes a stream, except for what its forks and its source still need.
    pub(super) fn retire(&mut self, object: u64, at: Millis) -> Vec<Effect> {
        let stream = &self.streams[&object];
        let phase = match (stream.forks(), stream.origin()) {
            (0, None) => return self.remove(object),
            (0, Some(_)) => Phase::Dropped,
            _ => Phase::Deleted,
        };
        let parts = Vec::from_iter(stream.unshared_parts().map(|part| part.object));
        parts.iter().for_each(|part| self.unregister_part(*part));
        let mut effects = self.update(object, at, |stream| {
            (stream.retained, stream.producers) = (stream.next, Default::default());
            let Extras { lineage, chunks, .. } = std::mem::take(stream.extras_mut());
            *stream.extras_mut() = Extras { lineage, chunks, ..Extras::default() };
            stream.lineage_mut().phase = phase;
        });
        effects.extend(self.collect_chunks(object, at, |chunks| chunks.advance(&ChunkSet::default())));
        effects.extend(parts.into_iter().map(|object| Effect::PartRemoved { object }).chain([Effect::Hidden]));
        effects
    }

    /// Changes a stream's holds, phase or retention, with the accounting and the timer that depend on them.
    pub(super) fn update(&mut self, object: u64, at: Millis, change: impl FnOnce(&mut Stream)) -> Vec<Effect> {
        let Some(mut stream) = self.remove_from_memory(object) else { return Vec::new() };
        self.uncount(object, &stream);
        let before = stream.stored_from();
        change(&mut stream);
        let (offset, retained) = (stream.stored_from(), stream.retained);
        let keeps_chunks = stream.chunks().is_some_and(Chunks::has_old_hold);
        if let Some(lineage) = stream.extras.as_mut().and_then(|extras| extras.lineage.as_mut()) {
            lineage.waiting = match lineage.phase {
                Phase::Live if offset >= retained && !keeps_chunks => None,
                // The deleting request normally finishes the cleanup before this.
                Phase::Dropped => Some((at, at.plus(500))),
                _ => lineage.waiting.or(Some((at, at.plus(WAIT_MS)))),
            };
        }
        let mut effects = Vec::from_iter((offset > before).then_some(Effect::Retained { object, offset }));
        if self.supports_holes || stream.implies_hole_support() {
            let unneeded = |hole: Range<Offset>| Effect::Unneeded { object, start: hole.start, end: hole.end };
            effects.extend(stream.holes().into_iter().map(unneeded));
        }
        stream.tidy();
        self.count(object, &stream);
        self.put(object, stream);
        self.changed.insert(object);
        effects
    }

    /// The step that ends the hold of a dropped fork.
    pub(super) fn release_step(&self, object: u64) -> Option<Cleanup> {
        let stream = self.streams.get(&object).filter(|stream| stream.phase() == Phase::Dropped)?;
        Some((stream.origin()?.source.clone(), Step::Release(ForkId { path: stream.path.to_string(), object })))
    }

    pub(super) fn cleanups_due(&self, object: u64, at: Millis) -> Vec<Cleanup> {
        let stream = &self.streams[&object];
        let due = stream.lineage().filter(|lineage| lineage.waiting.is_some_and(|(_, next)| next <= at));
        match (due, stream.origin()) {
            (Some(_), Some(origin)) if !stream.owns_path() => {
                vec![(stream.path.to_string(), Step::Resolve(object, origin.source.clone()))]
            }
            (Some(lineage), _) => lineage
                .holds
                .keys()
                .map(|fork| (fork.path.clone(), Step::Resolve(fork.object, stream.path.to_string())))
                .collect(),
            (None, _) => Vec::new(),
        }
    }

    pub(super) fn postpone_audit(&mut self, object: u64, at: Millis) {
        if let Some((since, next)) = self.streams[&object].lineage().and_then(|lineage| lineage.waiting)
            && next <= at
        {
            let next = at.plus(at.since(since).clamp(WAIT_MS, AUDIT_MS_MAX));
            self.update(object, at, |stream| stream.lineage_mut().waiting = Some((since, next)));
        }
    }
}
