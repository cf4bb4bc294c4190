//! A copy's log: unapplied entries in memory, applied ones in the archive.

use crate::message::Point;
use highwater_consensus::{Archive, Entry};
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) struct Log {
    pub applied: Point,
    pub entries: VecDeque<Entry>,
    pub archive: Arc<dyn Archive>,
    /// Entries up to here may be applied, and so cannot be cut any more.
    pub visible: u64,
    /// The last entry handed out for storage.
    pub handed: u64,
    pub durable: u64,
    /// Batches that are not durable: the number and last LSN of each.
    pub batches: VecDeque<(u64, u64)>,
}

impl Log {
    pub fn last(&self) -> Point {
        self.entries.back().map_or(self.applied, |entry| (entry.term, entry.index))
    }

    fn in_memory(&self, lsn: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(lsn.checked_sub(self.applied.1 + 1)?).ok()?)
    }

    pub fn epoch(&self, lsn: u64) -> Option<u64> {
        self.in_memory(lsn).map(|entry| entry.term).or_else(|| self.archive.term(lsn))
    }

    pub fn entry(&self, lsn: u64) -> Option<Entry> {
        self.in_memory(lsn).cloned().or_else(|| self.archive.entry(lsn))
    }

    /// The unapplied entries after `after`, up to `last`.
    pub fn slice(&self, after: u64, last: u64) -> Vec<Entry> {
        (after + 1..=last).filter_map(|lsn| self.in_memory(lsn).cloned()).collect()
    }

    /// Appends an entry, in place of those from its LSN on.
    pub fn put(&mut self, entry: Entry) {
        let before = entry.index - 1;
        assert!(before >= self.visible && before <= self.last().1, "entry {} does not follow the log", entry.index);
        if before < self.last().1 {
            self.entries.truncate((before - self.applied.1) as usize);
            let ends = self.batches.iter_mut().map(|(_, end)| end).chain([&mut self.handed, &mut self.durable]);
            ends.for_each(|end| *end = before.min(*end));
        }
        self.entries.push_back(entry);
    }
}
