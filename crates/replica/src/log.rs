//! A replica's log: unapplied entries in memory, and applied ones read back from the node's `Archive`.

use crate::message::EntryId;
use highwater_consensus::{Archive, Entry};
use std::collections::VecDeque;
use std::sync::Arc;

/// A batch that was submitted for storage and is not durable yet.
#[derive(Clone)]
pub(crate) struct PendingBatch {
    pub number: u64,
    pub last_lsn: u64,
}

#[derive(Clone)]
pub(crate) struct Log {
    pub applied: EntryId,
    /// The entries after `applied`.
    pub entries: VecDeque<Entry>,
    pub archive: Arc<dyn Archive>,
    /// Entries up to this LSN may be applied, and so can no longer be truncated.
    pub visible: u64,
    /// The last LSN that is known to be committed. Inherited entries, and a tail that is kept, are visible without that.
    pub commit: u64,
    /// The last LSN that was submitted for storage.
    pub submitted: u64,
    pub durable: u64,
    pub pending_batches: VecDeque<PendingBatch>,
}

impl Log {
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.applied, |entry| EntryId { epoch: entry.term, lsn: entry.index })
    }

    pub fn commit_to(&mut self, lsn: u64) {
        assert!(lsn <= self.last().lsn, "entry {lsn} is committed, but not in the log");
        self.commit = self.commit.max(lsn);
        self.visible = self.visible.max(lsn);
    }

    fn in_memory(&self, lsn: u64) -> Option<&Entry> {
        let offset = lsn.checked_sub(self.applied.lsn + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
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
        let previous = entry.index - 1;
        assert!(previous >= self.visible, "entry {} would replace a visible entry", entry.index);
        assert!(previous <= self.last().lsn, "entry {} would leave a gap", entry.index);
        if previous < self.last().lsn {
            self.truncate(previous);
        }
        self.entries.push_back(entry);
    }

    /// Removes the entries after `lsn`.
    fn truncate(&mut self, lsn: u64) {
        assert!(lsn >= self.commit.max(self.applied.lsn), "truncating to {lsn} would drop a committed entry");
        self.entries.truncate((lsn - self.applied.lsn) as usize);
        self.submitted = self.submitted.min(lsn);
        self.durable = self.durable.min(lsn);
        for batch in &mut self.pending_batches {
            batch.last_lsn = batch.last_lsn.min(lsn);
        }
    }
}
