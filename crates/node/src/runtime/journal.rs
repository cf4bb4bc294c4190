//! Maps a partition's log entries and Raft hard state to frames in the WAL that all partitions share, and tracks which
//! frames are still needed (`docs/formats/raft.md`).
//!
//! A frame's position is a sequence number that never decreases. It equals the entry's index until a vote is stored alone
//! or entries are replaced. The WAL is released by position, so a vote is kept until a checkpoint holds it, and a
//! replaced entry is neither replayed nor kept.

use super::error::PartitionError;
use highwater_base::{Lock as _, OwnerId};
use highwater_cluster::history::History;
use highwater_consensus::{Archive, Batch, Entry};
use highwater_wal::{Frame, Location, LogReader};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) const FRAME_BASE: u8 = 1;
pub(crate) const FRAME_ENTRY: u8 = 2;
pub(crate) const FRAME_HARD_STATE: u8 = 3;
/// Gives the index of the entry at the same position. Later entries are numbered consecutively from it.
pub(crate) const FRAME_INDEX: u8 = 4;

/// A durable entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    pub position: u64,
    pub location: Location,
}

/// One batch of a partition inside a batch of the WAL.
pub(crate) struct SubmittedBatch {
    /// The replication's number for it.
    pub number: u64,
    pub frames: usize,
    /// The index of the first entry. Entries are the last frames.
    first: u64,
    entries: usize,
    end: u64,
}

/// Applied entries that stay in the WAL for lagging replicas.
pub(crate) struct Retained {
    log: LogReader,
    window: Mutex<Window>,
}

struct Window {
    base: (u64, u64),
    entries: VecDeque<(u64, Stored)>,
}

impl Window {
    fn get(&self, index: u64) -> Option<&(u64, Stored)> {
        self.entries.get(usize::try_from(index.checked_sub(self.base.0 + 1)?).ok()?)
    }

    fn trim(&mut self, through: u64, segment_min: u64) {
        while let Some((term, _)) =
            self.entries.pop_front_if(|(_, stored)| self.base.0 < through || stored.location.segment < segment_min)
        {
            self.base = (self.base.0 + 1, term);
        }
        self.entries.shrink_to(self.entries.len() * 4 + 4_096);
    }
}

impl Retained {
    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.locked()
    }
}

impl Archive for Retained {
    fn base(&self) -> (u64, u64) {
        self.window().base
    }

    fn term(&self, index: u64) -> Option<u64> {
        let window = self.window();
        if index == window.base.0 { Some(window.base.1) } else { window.get(index).map(|(term, _)| *term) }
    }

    fn entry_bytes(&self, index: u64) -> Option<u64> {
        self.window().get(index).map(|(_, stored)| stored.location.length.into())
    }

    fn entry(&self, index: u64) -> Option<Entry> {
        let mut window = self.window();
        let record = self.log.read(window.get(index)?.1.location).ok();
        let entry = record.and_then(|record| Entry::decode(index, record).ok());
        if entry.is_none() {
            window.trim(index, 0);
        }
        entry
    }
}

pub(crate) struct Journal {
    owner: OwnerId,
    /// The position of the next frame.
    pub next: u64,
    /// The index that an entry at `next` has without a [`FRAME_INDEX`].
    pub next_index: Option<u64>,
    /// The position after the last durable frame.
    pub durable: u64,
    /// Where replay begins, as of the last checkpoint.
    pub checkpointed: u64,
    released: u64,
    applied: u64,
    /// The highest commit index in a frame or in the checkpoint that was opened.
    commit_stored: u64,
    next_at_tick: u64,
    unapplied: VecDeque<Stored>,
    /// Whether applied entries are retained. A single node has no followers that need them.
    pub retains: bool,
    pub retained: Arc<Retained>,
    /// Checksums of the applied entries.
    pub history: History,
}

impl Journal {
    /// A journal that continues at `position` after the entry with this index and term.
    pub fn new(owner: OwnerId, log: LogReader, base: (u64, u64), position: u64, retains: bool) -> Self {
        Self {
            owner,
            next: position,
            next_index: Some(base.0 + 1),
            durable: position,
            checkpointed: 0,
            released: 0,
            applied: base.0,
            commit_stored: base.0,
            next_at_tick: position,
            unapplied: VecDeque::new(),
            retains,
            history: History::new(base.0, base.1),
            retained: Arc::new(Retained { log, window: Mutex::new(Window { base, entries: VecDeque::new() }) }),
        }
    }

    /// Adds a batch's frames. Hard state comes first, because a crash may keep only a prefix.
    pub fn frames(&mut self, batch: Batch, frames: &mut Vec<Frame>) -> SubmittedBatch {
        let owner = self.owner;
        let start = frames.len();
        let entries = batch.entries.len();
        let first = batch.entries.first().map(|entry| entry.index);
        let frame = |kind, position, payload| Frame { owner, kind, position, payload };
        if let Some(state) = batch.hard_state {
            self.commit_stored = self.commit_stored.max(state.commit);
            frames.push(frame(FRAME_HARD_STATE, self.next, state.encode()));
        }
        if let Some(index) = first
            && first != self.next_index
        {
            frames.push(frame(FRAME_INDEX, self.next, index.to_le_bytes().to_vec().into()));
        }
        for (position, entry) in (self.next..).zip(batch.entries) {
            frames.push(frame(FRAME_ENTRY, position, entry.record));
        }
        self.next += entries.max(1) as u64;
        self.next_index = first.map(|first| first + entries as u64);
        SubmittedBatch {
            number: batch.number,
            frames: frames.len() - start,
            first: first.unwrap_or(0),
            entries,
            end: self.next,
        }
    }

    pub fn persisted(&mut self, submitted: &SubmittedBatch, locations: &[Location]) {
        assert!(submitted.end <= self.next, "a persisted batch was never handed to the WAL");
        assert!(submitted.end >= self.durable, "batches must be persisted in order");
        let next_index = self.applied + self.unapplied.len() as u64 + 1;
        assert!(submitted.first <= next_index, "after a gap, entries would get the bytes of others");
        let first_position = submitted.end - submitted.entries as u64;
        let entry_locations = &locations[submitted.frames - submitted.entries..];
        for (offset, &location) in (0..).zip(entry_locations) {
            self.store(submitted.first + offset, Stored { position: first_position + offset, location });
        }
        self.durable = submitted.end;
    }

    /// Call it at every tick. Returns whether the commit index should be written now: nothing was written since the
    /// last tick, and no frame records that the applied entries up to `commit` are committed.
    pub fn tick_commit_due(&mut self, commit: impl FnOnce() -> u64) -> bool {
        let is_idle = self.next == self.next_at_tick && self.next == self.durable;
        self.next_at_tick = self.next;
        is_idle && self.applied > self.commit_stored && commit() > self.commit_stored
    }

    /// Notes a durable entry, which replaces those from its index on.
    pub fn store(&mut self, index: u64, stored: Stored) {
        if let Some(keep) = index.checked_sub(self.applied + 1) {
            self.unapplied.truncate(keep as usize);
            self.unapplied.push_back(stored);
        }
    }

    /// Where the next entry to apply is stored.
    pub fn location(&self, entry: &Entry) -> Result<Location, PartitionError> {
        let stored = self.unapplied.front().filter(|_| entry.index == self.applied + 1);
        stored.map(|stored| stored.location).ok_or(PartitionError::MissingEntry { index: entry.index })
    }

    pub fn applied(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.applied + 1, "entries must be applied in order, each once");
        self.applied = entry.index;
        self.history.apply(entry.index, entry.term, &entry.record);
        let mut window = self.retained.window();
        match self.unapplied.pop_front().filter(|_| self.retains) {
            Some(stored) => window.entries.push_back((entry.term, stored)),
            None => window.base = (entry.index, entry.term),
        }
    }

    /// The index of the last applied entry.
    pub fn last_applied(&self) -> u64 {
        self.applied
    }

    /// The durable entries that are not applied.
    pub fn unapplied(&self) -> &VecDeque<Stored> {
        &self.unapplied
    }

    /// Where replay begins after a checkpoint of everything applied.
    pub fn resume_position(&self) -> u64 {
        self.unapplied.front().map_or(self.durable, |stored| stored.position)
    }

    /// Also retains these entries, which end just before those retained, as far as the history confirms their terms.
    pub fn retain_earlier(&self, entries: &[(u64, Stored)]) {
        let mut window = self.retained.window();
        for (term, stored) in entries.iter().rev() {
            let (index, expected_term) = window.base;
            let Some(previous_term) = self.history.term_at(index - 1).filter(|_| *term == expected_term) else {
                return;
            };
            window.entries.push_front((*term, *stored));
            window.base = (index - 1, previous_term);
        }
    }

    /// Stops retaining the entries up to an index, and those in older segments.
    pub fn trim(&self, through: u64, segment_min: u64) {
        self.retained.window().trim(through, segment_min);
    }

    /// The first position that is still needed.
    pub fn first_needed(&self) -> u64 {
        self.checkpointed.min(self.retained.window().entries.front().map_or(u64::MAX, |(_, stored)| stored.position))
    }

    /// The same, if it has moved since the last call.
    pub fn take_release(&mut self) -> Option<u64> {
        let needed = self.first_needed();
        let advanced = needed > self.released;
        self.released = needed;
        advanced.then_some(needed)
    }
}
