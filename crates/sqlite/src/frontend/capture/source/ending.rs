//! Follows the events after a capture has ended, which show why it has, and whose logs are left.

use super::mark::Mark;
use super::needed_log::NeededLog;
use super::reader::{Last, Reader};
use super::state::{Changes, Ending};
use super::successor::{NextLog, Successor};
use super::wal::Wal;
use crate::frontend::capture::platform::os::{Access, EXCLUSIVE};
use crate::frontend::capture::platform::{Event, Part};
use std::io;

impl Reader {
    /// A careful restore deletes the log of a closed database, and then replaces the file.
    pub(super) fn apply_after_end(&mut self, event: Event) -> io::Result<()> {
        let log = if self.has_lost_journal() { Part::Journal } else { Part::Wal };
        match event {
            Event::Created(Part::Database) | Event::Removed(Part::Database) => self.leave(self.is_wal_open()?),
            Event::Created(part @ (Part::Wal | Part::Journal)) if part != log => self.was_reopened = true,
            Event::Written(Part::Database) if !self.was_reopened && self.is_copy_after_end()? => {
                self.state.end(Ending::Overwritten { was_open: self.is_wal_open()? });
            }
            Event::Written(Part::Database) | Event::Closed(Part::Database) => {
                self.was_reopened |= self.next_log != NextLog::Missing;
            }
            Event::Opened(part, ref file) if part == log => self.next_log_file = Some(file.clone()),
            _ => self.next_log = self.next_log.after(&event, log),
        }
        // The file is whole again, and continues like one that has been away.
        if self.has_log_returned()? {
            self.leave(self.is_wal_open()?);
            self.needed_log = None;
        }
        self.follow_logs(event)
    }

    fn has_log_returned(&self) -> io::Result<bool> {
        let is_awaited = self.state.ending() == Some(Ending::LogLost) && !self.was_reopened;
        match (&self.needed_log, &self.next_log_file) {
            (Some(lost), Some(next)) if is_awaited => lost.is_in(&**next),
            _ => Ok(false),
        }
    }

    pub fn has_lost_journal(&self) -> bool {
        self.state.ending() == Some(Ending::LogLost) && matches!(self.needed_log, Some(NeededLog::Journal(_)))
    }

    /// Whether the write that is being reported is no connection's.
    fn is_copy_after_end(&self) -> io::Result<bool> {
        Ok(match self.next_log {
            NextLog::Missing => matches!(self.last, Last::WalRemoved | Last::Closed) || self.has_lost_journal(),
            NextLog::Idle => !self.has_next_connection()?,
            NextLog::BeingWritten => false,
        })
    }

    fn has_next_connection(&self) -> io::Result<bool> {
        Ok(self.next_log != NextLog::Missing && self.database.other_lock(EXCLUSIVE)? != Access::Unlocked)
    }

    /// Keeps the rest up to date, or drops it if a log or a write may not be this database's.
    fn follow_logs(&mut self, event: Event) -> io::Result<()> {
        match event {
            _ if self.successor.is_some() || !self.state.takes_frames() => {}
            // A new `-wal` may lack the commits of a deleted one.
            Event::Found(_) | Event::Written(Part::Database) | Event::Created(Part::Wal) => self.state.drop_rest(),
            Event::Created(Part::Database) | Event::Removed(Part::Database) => {}
            // With exclusive locking, the change counter does not show that transaction's commit.
            Event::Written(Part::Journal) => {
                self.state.change(&Changes::default());
                self.apply(event)?;
            }
            _ => self.apply(event)?,
        }
        Ok(())
    }

    /// The new file would use any log that is still in place, and frames may have been read since it came.
    pub(super) fn note_successor(&mut self) {
        let has_logs = self.wal.is_some() || self.has_shm || self.journal.is_some();
        if has_logs && self.successor.is_none() {
            self.state.drop_rest();
        }
        self.successor = Some(Successor::Empty);
    }

    /// Whether a needed log was deleted from a database that has been closed ever since.
    pub fn awaits_replacement(&self) -> bool {
        // A descriptor alone is no connection, since a child inherits it. A commit through it sets `was_reopened`.
        let is_attached =
            self.wals().any(|wal| wal.is_attached().unwrap_or(true)) || self.has_next_connection().unwrap_or(true);
        self.state.ending() == Some(Ending::LogLost) && !self.was_reopened && !self.has_dropped_commits && !is_attached
    }

    fn is_wal_open(&self) -> io::Result<bool> {
        self.wals().try_fold(false, |is_open, wal| Ok(is_open || wal.is_open()?))
    }

    pub(super) fn may_be_open(&self) -> io::Result<bool> {
        Ok(matches!(self.last, Last::DatabaseWritten | Last::WalClosed | Last::Other) || self.is_wal_open()?)
    }

    /// A `-wal` may have been opened only after the end.
    pub fn find_needed_log(&self) -> Option<NeededLog> {
        let in_place = || self.wal.as_ref().and_then(Wal::as_needed).or_else(|| self.journal.as_ref()?.as_needed());
        self.needed_log.clone().or_else(in_place)
    }

    pub(super) fn leave(&mut self, was_open: bool) {
        if self.mark_at_departure.is_none() {
            let mark = Mark::at_departure(self.wals().next(), &*self.database);
            self.mark_at_departure = Some(mark.unwrap_or(Mark::Unknown));
            self.needed_log = self.find_needed_log();
        }
        self.state.end(Ending::Left { was_open });
    }
}
