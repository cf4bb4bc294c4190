//! Follows whether the database file [needs](crate::frontend::capture::source::need) the commits of a `-wal`.

use super::Wal;
use crate::formats::wal_format::Chain;
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::Version;
use crate::frontend::capture::source::need::{Need, Unsaved, has_frames, is_unwritten_since, lacks_frame};
use crate::frontend::capture::source::needed_log::NeededLog;
use std::io;

impl Wal {
    /// An event has shown a write to the database file. A new change time alone can be a `chmod`.
    pub fn note_certain_write(&mut self) {
        if let Need::Yes(unsaved) = std::mem::replace(&mut self.need, Need::Superseded) {
            self.last_unsaved = Some(unsaved.end);
        }
    }

    /// The database file may have been written in any way.
    pub fn supersede(&mut self) {
        self.need = Need::Superseded;
        self.last_unsaved = None;
    }

    /// Compares the two files if that is due, and returns whether needed commits were cut off or overwritten. `version` is
    /// that of the database file, if any write would change it.
    ///
    /// Every commit that precedes the last event must have been read. The file can then have a later page only from a
    /// checkpoint whose event is still to come, and voids the result.
    pub fn check_need(&mut self, database: &dyn Handle, version: Option<Version>) -> io::Result<bool> {
        let Some(file) = self.file.clone() else { return Ok(false) };
        let is_needed = match self.need {
            Need::No => return Ok(false),
            Need::Superseded if !self.is_open()? => return Ok(false),
            Need::Yes(unsaved @ Unsaved { end, database: Some(known), is_cut_off }) if version == Some(known) => {
                // In this order, because SQLite resets a `-wal` only after its checkpoint.
                if !has_frames(&*file, end)? {
                    let is_unwritten = database.version()? == known;
                    // A file system may cache the time, so the events get one more poll to show a checkpoint.
                    self.need = Need::Yes(Unsaved { is_cut_off: true, ..unsaved });
                    self.is_overtaken |= !is_cut_off;
                    return Ok(is_unwritten && is_cut_off);
                }
                Some(true)
            }
            _ if self.has_unreadable_commit || self.is_overtaken || self.may_be_closing => None,
            // The last commit has failed, and the next one overwrites it.
            _ if self.is_ahead_of(self.index) && self.is_attached()? => None,
            // After a deletion, the difference may be a later connection's.
            _ => self.has_unsaved_frame(database)?.filter(|_| !file.is_deleted()),
        };
        self.need = match (is_needed, &self.all) {
            (None, _) => Need::Unknown,
            (Some(true), Some(all)) => Need::Yes(Unsaved { end: all.end, database: version, is_cut_off: false }),
            (Some(_), _) => Need::No,
        };
        Ok(false)
    }

    fn has_unsaved_frame(&self, database: &dyn Handle) -> io::Result<Option<bool>> {
        let (Some(file), Some(all)) = (&self.file, &self.all) else { return Ok(Some(false)) };
        lacks_frame(database, &**file, all, self.index)
    }

    /// Whether the database file lacked commits at the deletion.
    pub(super) fn was_needed(&self, database: &dyn Handle, is_all_read: bool) -> io::Result<bool> {
        let Some(file) = self.file.as_deref() else { return Ok(false) };
        let is_own_index = self.index.end.is_some() && self.index.end == self.cursor;
        if let Some(end) = self.last_unsaved
            && !has_frames(file, end)?
        {
            return Ok(true);
        }
        Ok(match self.need {
            // A connection that has outlasted the deletion may have made a checkpoint since.
            Need::Yes(Unsaved { end, .. }) => self.index.salt != end.salt || self.index.backfilled < end.frames,
            Need::Unknown if is_all_read && is_own_index => {
                self.has_unsaved_frame(database)? == Some(true) && is_unwritten_since(database, file)?
            }
            _ => false,
        })
    }

    /// `None` if it is empty. Any other may have a commit that was not read.
    pub fn as_needed(&self) -> Option<NeededLog> {
        let end = match (self.need, &self.all) {
            (Need::Yes(unsaved), _) => unsaved.end,
            (_, Some(all)) => all.end,
            (_, None) => Chain::read(self.file.as_deref()?, 0).ok()??,
        };
        Some(NeededLog::Wal { file: self.file.clone()?, shm: self.shm.clone(), end })
    }
}
