//! The in-memory log of unapplied entries, which the `raft` crate reads.

use crate::entry::{ConfState, ENTRY_HEADER_BYTES, HardState};
use raft::eraftpb::{Entry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

/// Applied entries that the caller keeps on disk for lagging replicas. It ends at the last applied entry.
pub trait Archive: Send + Sync {
    /// Index and term of the entry before the first one kept.
    fn base(&self) -> (u64, u64);

    /// The term of a kept entry, or of the base.
    fn term(&self, index: u64) -> Option<u64>;

    /// Reads a kept entry. If the read fails, the base moves up to `index`.
    fn entry(&self, index: u64) -> Option<crate::entry::Entry>;

    /// The size of a kept entry, if that is known without reading it.
    fn entry_bytes(&self, _index: u64) -> Option<u64> {
        None
    }
}

/// Contiguous entries after the base, which is the last compacted entry. Only its term is kept, for log matching.
///
/// Invariant: `entries[i].index == base_index + 1 + i`.
pub(crate) struct MemoryLog {
    base_index: u64,
    base_term: u64,
    hard_state: HardState,
    conf_state: ConfState,
    entries: VecDeque<Entry>,
    pub archive: Option<Arc<dyn Archive>>,
    /// Allows one message to be read from the archive. Each response sets it, so followers pace their own catch-up.
    pub may_read: Cell<bool>,
    /// A larger entry is not read from the archive for a message now.
    pub read_bytes_max: u64,
}

impl MemoryLog {
    pub(crate) fn new(
        base: (u64, u64),
        hard_state: HardState,
        conf_state: ConfState,
        entries: VecDeque<Entry>,
    ) -> Self {
        let (base_index, base_term) = base;
        Self {
            base_index,
            base_term,
            hard_state,
            conf_state,
            entries,
            archive: None,
            may_read: Cell::new(false),
            read_bytes_max: u64::MAX,
        }
    }

    /// Appends entries, first truncating any conflicting tail.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let keep = first.index.saturating_sub(self.base_index + 1);
        assert!(keep <= self.entries.len() as u64, "entries {} leave a gap after {}", first.index, self.last());
        assert!(first.index > self.base_index, "entry {} is below the base {}", first.index, self.base_index);
        self.entries.truncate(usize::try_from(keep).expect("entries in memory fit its size"));
        self.entries.extend(entries.iter().cloned());
    }

    /// Forgets the entries up to `index`, which are applied.
    pub(crate) fn compact(&mut self, index: u64) {
        while let Some(first) = self.entries.front() {
            if first.index > index {
                break;
            }
            self.base_index = first.index;
            self.base_term = first.term;
            self.entries.pop_front();
        }
        // Release the capacity left over from a burst.
        if self.entries.is_empty() && self.entries.capacity() > 1024 {
            self.entries = VecDeque::new();
        }
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Entries in memory after `index`.
    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().skip_while(move |entry| entry.index <= index)
    }

    /// Index and term of the entry before the oldest readable one.
    fn oldest(&self) -> (u64, u64) {
        let memory = (self.base_index, self.base_term);
        self.archive.as_ref().map_or(memory, |archive| archive.base().min(memory))
    }

    /// The size of an entry that is only in the archive, or 0.
    fn archived_bytes(&self, index: u64) -> u64 {
        let archive = self.archive.as_ref().filter(|_| index <= self.base_index);
        archive.and_then(|archive| archive.entry_bytes(index)).unwrap_or(0)
    }

    fn entry(&self, index: u64) -> Option<Entry> {
        match index.checked_sub(self.base_index + 1) {
            Some(position) => self.entries.get(usize::try_from(position).ok()?).cloned(),
            None => self.archive.as_ref()?.entry(index).map(|entry| entry.to_raft()),
        }
    }

    pub(crate) fn last(&self) -> u64 {
        self.base_index + self.entries.len() as u64
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.to_raft(), self.conf_state.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base_index && low <= self.oldest().0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let is_too_large = || self.archived_bytes(low) > self.read_bytes_max;
        if low <= self.base_index && context.can_async() && (!self.may_read.take() || is_too_large()) {
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }

        let mut left = max_size.into().unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        for index in low..high {
            // A large entry would be read only to be left out. Its header may not count, so a small one is read.
            if !entries.is_empty() && self.archived_bytes(index) > left.saturating_add(ENTRY_HEADER_BYTES as u64) {
                break;
            }
            let entry = self.entry(index).ok_or(Error::Store(StorageError::Compacted))?;
            let bytes = entry.data.len() as u64;
            // Always return at least one entry, or a large one would stall replication.
            if bytes > left && !entries.is_empty() {
                break;
            }
            left = left.saturating_sub(bytes);
            entries.push(entry);
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        if index < self.base_index {
            let term = self.archive.as_ref().and_then(|archive| archive.term(index));
            return term.ok_or(Error::Store(StorageError::Compacted));
        }
        let position = usize::try_from(index - self.base_index - 1).unwrap_or(usize::MAX);
        self.entries.get(position).map(|e| e.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.oldest().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // The snapshot has no data, and only says where this log begins. The follower's node fetches the files.
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = self.oldest();
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![1; 10].into(), ..Default::default() }
    }

    fn log(base: u64, terms: &[u64]) -> MemoryLog {
        let entries = terms.iter().zip(base + 1..).map(|(&term, index)| entry(index, term)).collect();
        MemoryLog::new((base, 1), HardState::default(), ConfState::default(), entries)
    }

    #[test]
    fn append_truncates_a_conflicting_tail() {
        let mut log = log(4, &[1, 1, 1]);
        log.append(&[entry(6, 2)]);
        assert_eq!((log.last(), log.term(5), log.term(6)), (6, Ok(1), Ok(2)));
    }

    #[test]
    fn the_base_keeps_the_term_of_its_last_entry() {
        let mut log = log(4, &[1, 2, 3]);
        log.compact(6);
        assert_eq!((log.base_index, log.base_term), (6, 2));
        assert_eq!(log.term(6), Ok(2));
        assert!(matches!(log.term(5), Err(Error::Store(StorageError::Compacted))));
        assert!(matches!(log.term(8), Err(Error::Store(StorageError::Unavailable))));
        log.compact(7);
        assert_eq!((log.base_index, log.base_term, log.last()), (7, 3, 7));
    }

    #[test]
    fn a_size_limit_still_yields_one_entry() {
        let log = log(0, &[1, 1, 1]);
        let read = |max| log.entries(1, 4, max, GetEntriesContext::empty(false)).expect("in range").len();
        assert_eq!((read(Some(0)), read(Some(20)), read(None)), (1, 2, 3));
    }
}
