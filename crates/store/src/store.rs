//! The in-memory side of a store: records appends and removals, and plans reads, for the thread that applies commands.
//!
//! An *owner* is a writer of the shared WAL, such as a Raft group. An *object* is a byte sequence under a key, such as
//! a stream, and its *extents* locate its bytes. It is *resident* if they are in memory, and *stored* if they are only
//! in the index on disk.

mod checkpoints;
mod invariants;

use crate::checkpoint::LogExtents;
use crate::extent::{self, FileExtent, LogExtent};
use crate::files::Files;
use crate::index::{self, Position};
use crate::log::LogSource;
use crate::options::Options;
use crate::plan::{FRAGMENTS_MAX, Fragment, ReadPlan};
use crate::reader::StoreReader;
use crate::residents::{KnownAbsent, Residents};
use crate::runs::Active;
use crate::state::State;
use crate::usage::{FileSurvey, Usage};
use highwater_base::limits::READ_BYTES_MAX;
use highwater_wal::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Tracks where the payload of one owner's objects is.
///
/// Memory holds locations, never payload. A resident object takes about 50 bytes, plus 24 per extent and about 40 per
/// append that is still only in the WAL. An evicted object takes about two bytes ([`crate::residence`]).
pub struct Store {
    pub(crate) files: Arc<Files>,
    pub(crate) options: Options,
    /// Objects in memory, with their extents in data files.
    pub(crate) residents: Residents,
    /// Appends since the last checkpoint began.
    fresh: LogExtents,
    fresh_bytes: u64,
    /// Objects removed since then. Some may have been created again.
    removed: BTreeSet<u64>,
    /// Start offsets that were raised since then, and are not durable yet.
    start_offsets: BTreeMap<u64, u64>,
    /// The ranges in which objects have lost extents since then, or will once their bytes have left the WAL.
    holes: BTreeMap<u64, Vec<Range<u64>>>,
    /// States that were deferred, or that a failed checkpoint did not store.
    unsaved_states: BTreeMap<u64, Option<State>>,
    /// New objects that have no record in the index yet.
    pub(crate) created: BTreeSet<u64>,
    /// Keys that passed the index's Bloom filters but are not in the index.
    pub(crate) known_absent: KnownAbsent,
    /// The live bytes of each data file: those that memory or the index on disk references.
    pub(crate) usage: Usage,
    /// Files that cannot be compacted because they have a corrupt extent.
    pub(crate) uncompactable: BTreeSet<u32>,
    /// Whether a compaction would free space. Recomputed whenever `usage` changes.
    pub(crate) compaction_due: bool,
    /// Extents that only the index on disk still references.
    pending_free: Vec<FileExtent>,
    orphans: Vec<u32>,
    pub(crate) index: Position,
    pub(crate) active: Option<Active>,
    pub(crate) next_file: u32,
    pub(crate) applied: u64,
    pub(crate) torn_bytes: u64,
    in_flight: Option<InFlight>,
}

/// A running checkpoint.
struct InFlight {
    moving: Arc<LogExtents>,
    moving_bytes: u64,
    /// The states of changed objects. With `removed` and `start_offsets`, this is what it stores.
    changed: BTreeMap<u64, Option<State>>,
    removed: BTreeSet<u64>,
    start_offsets: BTreeMap<u64, u64>,
    holes: BTreeMap<u64, Vec<Range<u64>>>,
    /// Objects removed since it began. Its work on them is discarded.
    removed_since: BTreeSet<u64>,
    /// The objects that it writes records for, in order, and whether each exists afterwards.
    recorded: Vec<(u64, bool)>,
    pending_free: Vec<FileExtent>,
}

/// A store's statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreStatus {
    /// The position that the last checkpoint covers.
    pub applied: u64,
    /// Number of that checkpoint.
    pub checkpoint: u64,
    /// Whether a checkpoint is running.
    pub checkpoint_running: bool,
    /// Objects in memory that have payload in data files.
    pub objects: u64,
    /// Extents of these.
    pub extents: u64,
    /// Data files.
    pub files: u64,
    /// Payload in data files, in bytes, including what was removed since the last checkpoint.
    pub stored_bytes: u64,
    /// Bytes of the data files.
    pub file_bytes: u64,
    /// Bytes of the data files that compaction can reclaim.
    pub dead_bytes: u64,
    /// Payload that is only in the WAL, in bytes.
    pub unmoved_bytes: u64,
    /// Bytes of the index file.
    pub index_bytes: u64,
    /// The size of the incomplete checkpoint that opening cut off the index. Normally that checkpoint was never
    /// reported as durable. If the WAL starts above `applied`, it was, so data is lost and the owner must not serve.
    pub torn_bytes: u64,
}

/// Unreferenced data files, which are deleted when this is dropped. That can be slow, so drop it on an I/O thread. A
/// crash before then leaves orphans, which the next open removes.
pub struct Reclaim {
    files: Arc<Files>,
    numbers: Vec<u32>,
}

impl Drop for Reclaim {
    fn drop(&mut self) {
        self.files.delete(std::mem::take(&mut self.numbers));
    }
}

impl Store {
    pub(crate) fn new(
        files: Arc<Files>,
        options: Options,
        index: index::Loaded,
        residents: Residents,
        survey: FileSurvey,
        next_file: u32,
    ) -> Self {
        let FileSurvey { usage, active } = survey;
        for (file, _) in usage.iter() {
            files.mark_referenced(file);
        }
        // Never append to a file whose upload has started.
        let active = active.filter(|active| !files.has_marker(active.file));
        Self {
            files,
            options,
            residents,
            fresh: BTreeMap::new(),
            fresh_bytes: 0,
            removed: BTreeSet::new(),
            start_offsets: BTreeMap::new(),
            holes: BTreeMap::new(),
            unsaved_states: BTreeMap::new(),
            created: BTreeSet::new(),
            known_absent: KnownAbsent::default(),
            usage,
            uncompactable: BTreeSet::new(),
            compaction_due: false,
            pending_free: Vec::new(),
            orphans: Vec::new(),
            index: index.position,
            active,
            next_file,
            applied: 0,
            torn_bytes: 0,
            in_flight: None,
        }
    }

    /// Records an append to an object at offset `start`. The bytes are the range `within` of a frame's payload.
    ///
    /// # Panics
    /// If the object does not end at `start`, because a gap or overlap would be served as data. If the object is stored
    /// and not resident, because its earlier bytes would not be served.
    pub fn append(&mut self, object: u64, start: u64, source: Location, within: Range<u32>) {
        if within.is_empty() {
            return;
        }
        let end = self.end(object);
        if end.is_none() {
            self.assert_in_memory(object);
        }
        assert!(end.is_none_or(|end| end == start), "object {object} ends at {end:?} and is appended to at {start}");
        let next = LogExtent { start, source, within };
        self.fresh_bytes += next.length();
        let extents = self.fresh.entry(object).or_default();
        if !extents.last_mut().is_some_and(|last| last.join(&next)) {
            extents.push(next);
        }
    }

    /// Forgets an object. Its bytes leave the disk after the next checkpoint.
    ///
    /// # Panics
    /// If it is stored and not resident: its bytes would stay.
    pub fn remove(&mut self, object: u64) {
        self.assert_in_memory(object);
        self.created.remove(&object);
        let extents = self.residents.remove(object);
        self.pending_free.extend(extents);
        let fresh = self.fresh.remove(&object).unwrap_or_default();
        self.fresh_bytes -= fresh.iter().map(LogExtent::length).sum::<u64>();
        if let Some(flight) = &mut self.in_flight
            && flight.removed_since.insert(object)
        {
            let moving = flight.moving.get(&object).into_iter().flatten();
            flight.moving_bytes -= moving.map(LogExtent::length).sum::<u64>();
        }
        self.unsaved_states.remove(&object);
        self.start_offsets.remove(&object);
        self.holes.remove(&object);
        self.removed.insert(object);
    }

    /// Releases an object's bytes below offset `start_offset`. Offsets do not change.
    ///
    /// After the next checkpoint, data files that hold nothing else are deleted. A read below `start_offset` may
    /// succeed until then, and for longer within the block that contains `start_offset`.
    ///
    /// # Panics
    /// As [`Self::remove`].
    pub fn release_prefix(&mut self, object: u64, start_offset: u64) {
        self.assert_in_memory(object);
        self.residents
            .change(object, |extents| extent::release(extents, start_offset, |gone| self.pending_free.push(gone)));
        if let Some(extents) = self.fresh.get_mut(&object) {
            self.fresh_bytes -= extent::release_logged(extents, start_offset);
            if extents.is_empty() {
                self.fresh.remove(&object);
            }
        }
        let known = self.start_offsets.entry(object).or_default();
        *known = start_offset.max(*known);
    }

    /// Releases bytes in the middle of an object: the blocks in data files that are wholly inside `range`, except the
    /// object's first and last. Bytes in the WAL are released once a checkpoint has moved them. Repeat it as the range grows.
    ///
    /// # Panics
    /// As [`Self::remove`].
    pub fn release_range(&mut self, object: u64, range: Range<u64>) {
        self.assert_in_memory(object);
        let first_logged = self.moving(object).first().or_else(|| self.fresh.get(&object)?.first());
        let reaches_wal = first_logged.is_some_and(|first| first.start < range.end);
        let has_dropped = self.drop_extents(object, &range);
        if has_dropped || reaches_wal {
            let holes = self.holes.entry(object).or_default();
            holes.retain(|earlier| earlier.start < range.start || range.end < earlier.end);
            holes.push(range);
        }
    }

    /// Drops the blocks that `release_range` frees. Returns whether there were any.
    fn drop_extents(&mut self, object: u64, range: &Range<u64>) -> bool {
        let has_any = extent::has_blocks_inside(self.residents.extents(object), range);
        if has_any {
            self.residents
                .change(object, |extents| extent::release_range(extents, range, |gone| self.pending_free.push(gone)));
        }
        has_any
    }

    /// The part of an object that the running checkpoint is moving.
    fn moving(&self, object: u64) -> &[LogExtent] {
        let flight = self.in_flight.as_ref().filter(|flight| !flight.removed_since.contains(&object));
        flight.and_then(|flight| flight.moving.get(&object)).map_or(&[], Vec::as_slice)
    }

    fn parts(&self, object: u64) -> (&[FileExtent], &[LogExtent], &[LogExtent]) {
        let stored = self.residents.extents(object);
        let fresh = self.fresh.get(&object).map_or(&[][..], Vec::as_slice);
        (stored, self.moving(object), fresh)
    }

    /// The offset after an object's last byte, if it has any.
    fn end(&self, object: u64) -> Option<u64> {
        let logged = self.fresh.get(&object).and_then(|fresh| fresh.last()).or_else(|| self.moving(object).last());
        let end = logged.map(LogExtent::end).or_else(|| self.residents.extents(object).last().map(FileExtent::end))?;
        // The running checkpoint's extents stay listed even if a release has passed their end.
        Some(self.start_offsets.get(&object).map_or(end, |start_offset| end.max(*start_offset)))
    }

    /// Plans a read of up to `length_max` bytes of an object from offset `from` on; touches no disk.
    ///
    /// The plan covers at most [`READ_BYTES_MAX`] bytes and [`FRAGMENTS_MAX`] fragments, so that it may stop early. It
    /// is empty if the object has no byte at `from`.
    ///
    /// # Panics
    /// If the object is stored and not resident: nothing would be served for what it has.
    #[must_use]
    pub fn plan_read(&self, object: u64, from: u64, length_max: u64) -> ReadPlan {
        self.assert_in_memory(object);
        let (stored, moving, fresh) = self.parts(object);
        let limit = from.saturating_add(length_max.min(READ_BYTES_MAX));
        let mut plan = ReadPlan { object, range: from..from, fragments: Vec::new() };
        for extent in &stored[extent::find(stored, from, FileExtent::end)..] {
            let range = plan.range.end..extent.end().min(limit);
            if range.is_empty() || extent.start > range.start || plan.fragments.len() == FRAGMENTS_MAX {
                return plan;
            }
            plan.range.end = range.end;
            plan.fragments.push(Fragment::File { extent: *extent, range });
        }
        for extents in [moving, fresh] {
            for extent in &extents[extent::find(extents, from, LogExtent::end)..] {
                let range = plan.range.end..extent.end().min(limit);
                if range.is_empty() || extent.start > range.start || plan.fragments.len() == FRAGMENTS_MAX {
                    return plan;
                }
                plan.range.end = range.end;
                let at = |offset: u64| extent.within.start + (offset - extent.start) as u32;
                plan.fragments.push(Fragment::Log { source: extent.source, within: at(range.start)..at(range.end) });
            }
        }
        plan
    }

    /// Whether an object's current version is in memory.
    pub(crate) fn is_resident(&self, object: u64) -> bool {
        self.residents.contains(object) || self.fresh.contains_key(&object) || !self.moving(object).is_empty()
    }

    /// Whether an object has changed since the last checkpoint, so that its index entry is outdated.
    pub(crate) fn is_changed(&self, object: u64) -> bool {
        let modified = self.fresh.contains_key(&object)
            || self.start_offsets.contains_key(&object)
            || self.holes.contains_key(&object);
        let replaced = self.created.contains(&object)
            || self.removed.contains(&object)
            || self.unsaved_states.contains_key(&object);
        let recorded = |flight: &InFlight| flight.recorded.binary_search_by_key(&object, |(key, _)| *key).is_ok();
        modified || replaced || self.in_flight.as_ref().is_some_and(recorded)
    }

    /// A reader of this store's payload; clones of one reader share their open files.
    #[must_use]
    pub fn reader(&self, log: impl LogSource + 'static) -> StoreReader {
        StoreReader { files: self.files.clone(), log: Arc::new(log) }
    }

    /// Payload that is only in the WAL, in bytes.
    #[must_use]
    pub fn unmoved_bytes(&self) -> u64 {
        self.fresh_bytes + self.in_flight.as_ref().map_or(0, |flight| flight.moving_bytes)
    }

    /// Payload in data files that was deleted, and that the next checkpoint frees.
    #[must_use]
    pub fn released_bytes(&self) -> u64 {
        self.pending_free.iter().map(|extent| u64::from(extent.length)).sum()
    }

    /// Whether a checkpoint was begun and neither finished nor failed.
    #[must_use]
    pub fn checkpoint_running(&self) -> bool {
        self.in_flight.is_some()
    }

    /// The store's statistics.
    #[must_use]
    pub fn status(&self) -> StoreStatus {
        StoreStatus {
            applied: self.applied,
            checkpoint: self.index.checkpoint,
            checkpoint_running: self.in_flight.is_some(),
            objects: self.residents.with_extents_count(),
            extents: self.residents.extent_count(),
            files: self.usage.files(),
            stored_bytes: self.usage.payload_bytes(),
            file_bytes: self.usage.file_bytes(),
            dead_bytes: self.usage.dead_bytes(),
            unmoved_bytes: self.unmoved_bytes(),
            index_bytes: self.index.end,
            torn_bytes: self.torn_bytes,
        }
    }
}
