//! Ends a `-wal` at its deletion or truncation, and keeps a deleted one as an *orphan* while a process has it open.

use super::reader::{Last, Reader};
use super::state::{Changes, Ending};
use super::successor::NextLog;
use super::wal::Orphan;
use crate::frontend::capture::platform::os::Version;
use std::io;

/// With less memory left for frames, each short-lived `-wal` would stay open until it is logged.
const COPY_BYTES_MIN: u64 = 1 << 20;

impl Reader {
    pub(super) fn end_wal(&mut self) -> io::Result<()> {
        if self.copy_bytes_left() < COPY_BYTES_MIN && self.wal.as_ref().is_some_and(|wal| wal.is_used) {
            self.state.change(&Changes::default());
        }
        let Some(wal) = &self.wal else { return Ok(()) };
        let is_close = self.shm.is_none();
        // Before the last read, which then has every commit of a connection that has closed.
        let is_attached = wal.is_attached()?;
        let is_orphan = wal.file.as_ref().is_some_and(|file| file.has_writer() || (is_close && is_attached));
        self.with_wal(|wal, pass| wal.end(is_close, pass))?;
        let Some(wal) = self.wal.take() else { return Ok(()) };
        if self.state.ending().is_some() && self.needed_log.is_none() {
            self.needed_log = wal.as_needed();
        }
        // A connection has written the file without the lost commits, so no replacement is to be expected.
        self.was_reopened |= self.state.ending() == Some(Ending::LogLost) && wal.last_unsaved.is_some();
        // SQLite closes it first. Otherwise a connection can go on, and only an orphan with a wal-index shows its commits.
        let is_hidden = wal.file.is_none() || wal.shm.is_none() || is_attached != is_orphan;
        let is_seen_to_close = self.last == Last::WalClosed && self.state.ending().is_none();
        if !is_seen_to_close && (is_hidden || wal.relies_on_events() || (!is_orphan && wal.has_leftover()?)) {
            self.state.change(&Changes::torn());
        }
        self.unsynced.database |= wal.is_used;
        if let Some(file) = wal.file.as_ref().filter(|_| is_orphan) {
            self.orphans.push(Orphan { bytes: file.length()?, wal, is_outdated: false });
        }
        Ok(())
    }

    pub(super) fn end_replaced_wal(&mut self) -> io::Result<()> {
        if self.wal_file().is_some_and(|file| file.is_deleted()) {
            self.end_wal()?;
        }
        if self.state.ending().is_some() {
            self.state.drop_rest();
            self.next_log = NextLog::Idle;
        }
        Ok(())
    }

    /// See [`Wal::check_need`](super::wal::Wal::check_need).
    pub(super) fn check_wal_need(&mut self, version: Option<Version>) -> io::Result<()> {
        if let (None, Some(wal)) = (self.state.ending(), &mut self.wal)
            && wal.check_need(&*self.database, version)?
        {
            self.needed_log = wal.as_needed();
            self.state.end(Ending::LogLost);
            // A restore may be copying its own `-wal` over it.
            self.next_log = NextLog::Idle;
        }
        Ok(())
    }

    /// A commit to an orphan ends the capture.
    pub(super) fn check_orphans(&mut self) -> io::Result<()> {
        for orphan in std::mem::take(&mut self.orphans) {
            // First, so that a write just before the close is seen.
            let is_open = orphan.wal.is_open()?;
            let has_grown = orphan.wal.has_grown(orphan.bytes)?;
            if has_grown {
                self.state.end(Ending::LogLost);
                self.was_reopened = true;
            }
            // Its commits are read if the database is deleted too.
            if is_open || has_grown {
                self.orphans.push(orphan);
            }
        }
        Ok(())
    }
}
