//! Notices a connection whose `-wal` is not beside the database.
//!
//! SQLite puts the `-wal` beside the name that it has opened, which may be a hard link or a mount of the file alone. Such
//! commits show only once a checkpoint has copied them. Until then, only the connection's lock shows that there may be any.

use super::reader::Reader;
use super::state::Connections;
use crate::formats::first_page::{HEADER_BYTES, is_in_wal_mode};
use crate::frontend::capture::platform::os::{Access, EXCLUSIVE};
use std::io;

impl Reader {
    pub(super) fn find_connections(&self) -> io::Result<Connections> {
        let lock = self.database.other_lock(EXCLUSIVE)?;
        let may_write = || self.database.is_open_for_writing() != Some(false);
        if lock == Access::Unlocked || !self.has_writer_without_log(may_write)? {
            return Ok(Connections::Visible { has_wal_mode: self.is_wal_mode && lock != Access::Exclusive });
        }
        let had_wal_mode =
            matches!(self.connections, Connections::Visible { has_wal_mode: true } | Connections::WithoutLog);
        Ok(if lock == Access::Shared || had_wal_mode { Connections::WithoutLog } else { Connections::MayHaveSwitched })
    }

    /// As of the last thorough poll.
    pub fn may_have_log_elsewhere(&self) -> bool {
        !matches!(self.connections, Connections::Visible { .. })
    }

    /// Whether such a connection may exist, or may begin without another open. Neither causes a write that is seen.
    pub fn may_hide_commits(&self) -> io::Result<bool> {
        Ok(self.may_have_log_elsewhere() || self.has_writer_without_log(|| self.database.has_writer())?)
    }

    /// Whether the file is in WAL mode and has a writer, although no process uses a log that is captured.
    fn has_writer_without_log(&self, has_writer: impl FnOnce() -> bool) -> io::Result<bool> {
        if self.journal.is_some() {
            return Ok(false);
        }
        for wal in self.wals() {
            // A connection that has lost its locks still has the `-wal` open.
            if wal.is_attached()? || wal.file.as_ref().is_none_or(|file| file.is_open_for_writing() != Some(false)) {
                return Ok(false);
            }
        }
        // The mode of the last comparison would miss a switch.
        let mut header = [0; HEADER_BYTES];
        self.database.read_at(&mut header, 0)?;
        // After `cp -al`, the capture of the name that the program opens has that log.
        let lacks_log = is_in_wal_mode(&header) && has_writer() && !self.files.has_other_capture();
        // A connection that may only read the wal-index and the `-wal` shows itself in neither.
        Ok(lacks_log && !self.files.has_wal_user())
    }
}
