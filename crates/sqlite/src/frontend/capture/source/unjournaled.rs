//! Finds out whether a writer that leaves no journal is in the middle of its work.
//!
//! That is SQLite in the journal modes `MEMORY` and `OFF`, where only a lock shows a transaction, or a program that copies
//! another database over the file without truncating it.

use super::reader::{Depth, Reader};
use super::state::StrayWriter;
use super::view::View;
use super::{ReadError, Source};
use crate::formats::first_page::{HEADER_BYTES, is_in_wal_mode};
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::{Access, Identity, PENDING, SHARED};
use std::io;
use std::sync::Arc;

/// Looks for the lock of a transaction that has no journal, as of one poll.
pub(super) struct LockProbe<'a> {
    source: &'a Source,
    journal: Option<Arc<dyn Handle>>,
    kept_dot_lock: Option<Identity>,
}

impl<'a> LockProbe<'a> {
    pub fn of(source: &'a Source, reader: &Reader) -> Self {
        Self { source, journal: reader.journal_file().cloned(), kept_dot_lock: reader.kept_dot_lock }
    }

    pub fn is_locked(&self) -> io::Result<bool> {
        let database = &self.source.database;
        // The VFS `unix-excl` always holds the shared bytes, and never the pending one, so its lock shows nothing.
        let is_exclusive =
            database.other_lock(SHARED)? == Access::Exclusive && database.other_lock(PENDING)? == Access::Exclusive;
        Ok((is_exclusive || self.is_dot_locked()) && !self.has_open_journal())
    }

    fn is_dot_locked(&self) -> bool {
        let Source { files, database, .. } = self.source;
        // The `.lock` of a writer that has died stays behind.
        files.dot_lock().is_some_and(|lock| Some(lock) != self.kept_dot_lock)
            && database.is_open_for_writing() != Some(false)
    }

    /// A connection in exclusive locking mode keeps its journal open between its transactions.
    fn has_open_journal(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_open_for_writing() != Some(false))
    }
}

impl Source {
    /// The view's header, if the next commit must change that. The holder of a lock raises the change counter only once.
    pub(super) fn unlocked_header(&self, view: &View) -> io::Result<Option<[u8; HEADER_BYTES]>> {
        if is_in_wal_mode(&view.header) {
            return Ok(None);
        }
        let is_locked = self.database.other_lock(SHARED)? == Access::Exclusive || self.files.dot_lock().is_some();
        Ok((!is_locked).then_some(view.header))
    }

    /// Whether only a running transaction has written the file since the last state that was logged. That state cannot
    /// be read again until the transaction ends, but it still has every commit.
    pub fn has_only_uncommitted_writes(&self) -> Result<bool, ReadError> {
        if !self.reader().stray_writer.is_open() {
            return Ok(false);
        }
        // A commit writes the header first, and keeps its lock until it is done.
        let is_locked = self.database.other_lock(SHARED)? == Access::Exclusive;
        let mut header = [0; HEADER_BYTES];
        self.database.read_at(&mut header, 0)?;
        // After those reads, so that it shows the close of any copy that has brought the same header.
        let reader = self.poll(Depth::Thorough)?;
        let has_one_writer = matches!(reader.stray_writer, StrayWriter::Unexamined | StrayWriter::Connected);
        let is_snapshot_logged = reader.unlogged.is_empty() && reader.wal.is_none();
        Ok(is_locked && has_one_writer && is_snapshot_logged && reader.unlocked_header == Some(header))
    }

    /// Stops waiting for a lock under which nothing has been written. It may be idle, as in exclusive locking mode.
    pub fn accept_unwritten_lock(&self) {
        let mut reader = self.reader();
        if !reader.has_seen_write {
            reader.has_unjournaled_write = false;
            reader.has_accepted_lock = true;
        }
    }

    /// Whether that lock is still held without a log. Its transaction may have written pages before the file was found.
    pub fn is_under_accepted_lock(&self) -> bool {
        let reader = self.reader();
        reader.has_accepted_lock && reader.wal.is_none() && LockProbe::of(self, &reader).is_locked().unwrap_or(true)
    }

    /// Stops waiting for a `.lock` that has outlasted a comparison, if its holder has committed. A driver in exclusive
    /// locking mode keeps it for good. Returns whether it did.
    pub(super) fn accept_kept_dot_lock(&self, found_at_start: Option<Identity>) -> bool {
        let is_kept = found_at_start.is_some() && self.files.dot_lock() == found_at_start;
        let mut reader = self.reader();
        // The first commit under any lock raises the change counter, and pages that spill before it do not.
        let has_committed = reader.logged_counter != Some(reader.counter);
        let is_accepted = is_kept && has_committed && reader.kept_dot_lock != found_at_start;
        if is_accepted {
            reader.kept_dot_lock = found_at_start;
        }
        is_accepted
    }

    /// Whether states are logged although nothing shows that their transactions have ended.
    pub fn has_kept_dot_lock(&self) -> bool {
        let probe = LockProbe::of(self, &self.reader());
        probe.kept_dot_lock.is_some() && self.files.dot_lock() == probe.kept_dot_lock && !probe.has_open_journal()
    }
}
