//! The store's side of a checkpoint: collecting its work, and applying or undoing its result.
//!
//! A checkpoint copies appended bytes from the WAL into data files and updates the index. An *object* is a byte
//! sequence such as a stream, and an *extent* locates a range of it. Appends are `fresh` until a checkpoint begins, and
//! `moving` while it copies them. `residents` are the objects that are in memory. A *hole* is a released range in the
//! middle of an object.

use super::{InFlight, Reclaim, Store};
use crate::checkpoint::sweep::Sweep;
use crate::checkpoint::{Checkpoint, CheckpointDone, CheckpointError, FileState, LogExtents, Work};
use crate::compaction::{Plan, Relocation};
use crate::extent::{self, LogExtent};
use crate::state::State;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// What changed since the last checkpoint was begun.
struct Changes<'a> {
    states: &'a BTreeMap<u64, Option<State>>,
    removed: &'a BTreeSet<u64>,
    start_offsets: &'a BTreeMap<u64, u64>,
    /// The objects that have new holes.
    holes: &'a BTreeMap<u64, Vec<Range<u64>>>,
    /// The appends to copy out of the WAL.
    moving: &'a LogExtents,
}

/// The objects that a checkpoint writes records for, and whether each exists afterwards.
fn recorded(work: &[Work]) -> Vec<(u64, bool)> {
    let mut recorded: Vec<(u64, bool)> = Vec::with_capacity(work.len());
    for work in work {
        let (key, alive) = match work {
            Work::Remove { key } => (*key, false),
            Work::Store { key, .. } => (*key, true),
        };
        match recorded.last_mut() {
            Some(last) if last.0 == key => last.1 = alive,
            _ => recorded.push((key, alive)),
        }
    }
    recorded
}

impl Store {
    /// Adds an object's state to the next checkpoint, which calls `encode` on its own thread.
    pub fn defer_state(&mut self, object: u64, encode: impl Fn() -> Bytes + Send + Sync + 'static) {
        self.unsaved_states.insert(object, Some(State::Deferred(Arc::new(encode))));
    }

    /// Begins a checkpoint of everything up to `applied`: the appended payload, `meta`, and the states that changed
    /// since the last checkpoint began (`None` for a removed object). Does no I/O.
    ///
    /// # Panics
    /// If a checkpoint is running.
    #[must_use]
    pub fn begin_checkpoint(&mut self, applied: u64, meta: Bytes, changed: Vec<(u64, Option<Bytes>)>) -> Checkpoint {
        self.begin_compaction(applied, meta, changed, 0)
    }

    /// As [`Self::begin_checkpoint`], and also copies about `bytes_max` bytes out of mostly dead files, so that they
    /// can be deleted.
    ///
    /// # Panics
    /// If a checkpoint is running.
    #[must_use]
    pub fn begin_compaction(
        &mut self,
        applied: u64,
        meta: Bytes,
        changed: Vec<(u64, Option<Bytes>)>,
        bytes_max: u64,
    ) -> Checkpoint {
        assert!(self.in_flight.is_none(), "one checkpoint at a time");
        let mut all = std::mem::take(&mut self.unsaved_states);
        for (key, state) in changed {
            if state.is_none() && self.end(key).is_some() {
                self.remove(key);
            }
            all.insert(key, state.map(State::Encoded));
        }
        for (key, _) in all.iter().filter(|(_, state)| state.is_some()) {
            self.residents.ensure(*key);
        }
        let removed = std::mem::take(&mut self.removed);
        let start_offsets = std::mem::take(&mut self.start_offsets);
        let holes = std::mem::take(&mut self.holes);
        for key in &removed {
            all.entry(*key).or_insert(None);
        }
        debug_assert_eq!(self.fresh_bytes, self.fresh.values().flatten().map(LogExtent::length).sum::<u64>());
        let moving = Arc::new(std::mem::take(&mut self.fresh));
        let (compaction, evicted_may_have_more) = self.plan_compaction(bytes_max);
        let work = self.work(
            Changes { states: &all, removed: &removed, start_offsets: &start_offsets, holes: &holes, moving: &moving },
            &compaction,
        );
        let recorded = recorded(&work);
        assert!(recorded.is_sorted_by(|(a, _), (b, _)| a < b), "index records must be written in key order");
        // The plan covers only resident objects. A sweep scans the index for other objects with bytes to compact.
        let sweep = evicted_may_have_more
            .then(|| Box::new(Sweep { plan: compaction, except: recorded.iter().map(|(key, _)| *key).collect() }));
        self.in_flight = Some(InFlight {
            moving: moving.clone(),
            moving_bytes: std::mem::take(&mut self.fresh_bytes),
            changed: all,
            removed,
            start_offsets,
            holes,
            removed_since: BTreeSet::new(),
            recorded,
            pending_free: std::mem::take(&mut self.pending_free),
        });
        Checkpoint {
            files: self.files.clone(),
            options: self.options.clone(),
            index: self.index.clone(),
            active: self.active,
            next_file: self.next_file,
            applied,
            meta,
            work,
            sweep,
            moving,
        }
    }

    /// A checkpoint's work, in key order.
    fn work(&self, changes: Changes<'_>, compaction: &Plan) -> Vec<Work> {
        let Changes { states, removed, start_offsets, holes, moving } = changes;
        let changed = states.keys().chain(moving.keys()).chain(start_offsets.keys()).chain(holes.keys()).copied();
        let keys: BTreeSet<u64> = changed.chain(compaction.objects()).collect();
        let offloaded = self.files.offloaded();
        let mut work = Vec::with_capacity(keys.len());
        for key in keys {
            let state = states.get(&key);
            let moved = moving.get(&key);
            let gone = state.is_some_and(Option::is_none) && moved.is_none();
            // A recreated object is a new one. The index must not merge the two.
            if gone || removed.contains(&key) {
                work.push(Work::Remove { key });
            }
            if !gone {
                let stored = self.residents.extents(key);
                let added: u64 = moved.into_iter().flatten().map(LogExtent::length).sum();
                let kept = if added > 0 { extent::unmerged_count(stored, added) } else { stored.len() };
                // Offloaded extents are never fetched for a merge.
                let kept =
                    stored.iter().rposition(|e| offloaded.contains(&e.file)).map_or(kept, |last| kept.max(last + 1));
                // Merged extents are rewritten as one contiguous range, so only those after the last hole can merge.
                let after_hole =
                    stored.windows(2).rposition(|pair| pair[0].end() < pair[1].start).map_or(0, |at| at + 1);
                let kept = kept.max(after_hole);
                let state = state.cloned().flatten();
                let mut start_offset = start_offsets.get(&key).copied().unwrap_or_default();
                let mut relocations = compaction.relocations(key, &stored[..kept]);
                if holes.contains_key(&key) {
                    // The record lists every extent again, and so replaces those in the hole.
                    let unlisted = &stored[..kept - relocations.len()];
                    relocations.splice(..0, unlisted.iter().copied().map(Relocation::Stay));
                    start_offset = start_offset.max(stored.first().map_or(0, |first| first.start));
                }
                // These extents are rewritten together with the new bytes from the WAL.
                let absorbed = stored[kept..].to_vec();
                work.push(Work::Store { key, state, start_offset, relocations, absorbed });
            }
        }
        work
    }

    fn apply_file_state(&mut self, after: FileState) {
        assert!(after.next_file >= self.next_file, "a data file's number must never be reused");
        self.index = after.index;
        self.active = after.active;
        self.next_file = after.next_file;
        self.orphans.extend(after.orphans);
        for (file, bytes) in after.file_sizes {
            self.usage.record_size(file, bytes);
        }
    }

    /// Applies a durable checkpoint. The WAL may then be released up to [`CheckpointDone::applied`].
    ///
    /// Read plans created before this call can use the obsolete data files until the returned value is dropped. After
    /// that they fail with [`crate::ReadError::Moved`].
    ///
    /// # Panics
    /// If no checkpoint is running.
    pub fn finish_checkpoint(&mut self, done: CheckpointDone) -> Reclaim {
        let flight = self.in_flight.take().expect("a checkpoint is running");
        let mut released = flight.pending_free;
        for object in done.new_extents {
            for extent in &object.added {
                self.usage.add(extent);
                self.files.mark_referenced(extent.file);
            }
            if flight.removed_since.contains(&object.key) {
                self.pending_free.extend(object.added);
                continue;
            }
            if let Some(replaced) = object.replaced
                && !self.residents.contains(object.key)
            {
                released.extend(replaced);
                continue;
            }
            let from = object.added.first().map_or(u64::MAX, |first| first.start);
            let mut added = object.added;
            // Bytes released since the checkpoint began were written anyway, and are already dead.
            if let Some(start_offset) = self.start_offsets.get(&object.key) {
                extent::release(&mut added, *start_offset, |gone| self.pending_free.push(gone));
            }
            self.residents.ensure(object.key);
            self.residents.change(object.key, |extents| {
                let kept = extents.partition_point(|extent| extent.end() <= from);
                released.extend(extents.drain(kept..));
                if extents.is_empty() {
                    *extents = added;
                    extents.shrink_to_fit();
                } else {
                    extents.extend(added);
                }
            });
            // The new extents may lie in holes that were released while the checkpoint ran. Drop those again.
            for range in self.holes.get(&object.key).cloned().unwrap_or_default() {
                self.drop_extents(object.key, &range);
            }
        }
        // The checkpoint may have moved released bytes out of the WAL. The next one frees them.
        for (key, ranges) in flight.holes {
            if self.residents.contains(key) && !flight.removed_since.contains(&key) {
                for range in ranges {
                    self.release_range(key, range);
                }
            }
        }
        self.applied = done.applied;
        self.apply_file_state(done.after);
        self.mark_indexed(&flight.recorded);
        for extent in released.iter() {
            self.usage.release(extent);
        }
        // Delete even the active file once it has no live data, so that a deleted stream frees all its space.
        self.active = self.active.filter(|active| self.usage.get(active.file).is_some_and(|file| file.payload > 0));
        let mut numbers = self.usage.take_dead(self.active.map(|active| active.file));
        assert!(
            self.active.is_none_or(|active| !numbers.contains(&active.file)),
            "the active file must not be deleted"
        );
        numbers.append(&mut self.orphans);
        self.uncompactable.extend(done.uncompactable);
        for file in &numbers {
            assert!(self.usage.get(*file).is_none(), "file {file} still holds live data");
            self.files.mark_unreferenced(*file);
            self.uncompactable.remove(file);
        }
        self.update_compaction_due();
        Reclaim { files: self.files.clone(), numbers }
    }

    /// Records which objects are now in the index.
    fn mark_indexed(&mut self, recorded: &[(u64, bool)]) {
        for (key, _) in recorded.iter().filter(|(_, alive)| *alive) {
            self.created.remove(key);
        }
        self.known_absent.clear();
    }

    /// Undoes a failed checkpoint. The next one includes its work.
    ///
    /// # Panics
    /// If no checkpoint is running.
    pub fn fail_checkpoint(&mut self, error: CheckpointError) {
        let flight = self.in_flight.take().expect("a checkpoint is running");
        self.apply_file_state(*error.after);
        self.fresh_bytes += flight.moving_bytes;
        let moving = Arc::try_unwrap(flight.moving).unwrap_or_else(|shared| (*shared).clone());
        for (key, mut extents) in moving {
            if !flight.removed_since.contains(&key) {
                let fresh = self.fresh.entry(key).or_default();
                extents.append(fresh);
                *fresh = extents;
                let start_offset = self.start_offsets.get(&key).copied().unwrap_or_default();
                self.fresh_bytes -= extent::release_logged(fresh, start_offset);
                if fresh.is_empty() {
                    self.fresh.remove(&key);
                }
            }
        }
        for (key, start_offset) in flight.start_offsets {
            if !flight.removed_since.contains(&key) {
                let known = self.start_offsets.entry(key).or_default();
                *known = start_offset.max(*known);
            }
        }
        for (key, ranges) in flight.holes {
            if !flight.removed_since.contains(&key) {
                self.holes.entry(key).or_default().extend(ranges);
            }
        }
        self.pending_free.extend(flight.pending_free);
        self.removed.extend(flight.removed);
        self.unsaved_states = flight.changed;
        self.unsaved_states.retain(|key, _| !flight.removed_since.contains(key));
    }
}
