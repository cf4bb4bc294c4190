//! Reads the last commits of a deleted database, through the descriptors that are still open.
//!
//! No event reports a write to a deleted file. So this reads only frames that prove their own order, or a file in
//! rollback mode that needs no journal and does not change meanwhile.

use super::comparison::{Snapshot, Target, put_pages};
use super::frames::Span;
use super::mark::Mark;
use super::reader::{Depth, Reader};
use super::state::{Changes, Ending, State, Stray, StrayWriter};
use super::view::View;
use super::wal::Wal;
use super::{ReadError, Source};
use crate::formats::first_page::{HEADER_BYTES, change_counter, is_in_wal_mode};
use crate::frontend::capture::platform::Part;
use crate::frontend::capture::platform::os::{Access, SHARED, Version};
use std::io;
use std::time::Duration;

/// A file's time must be older than the clock's last tick, or another write could get the same one.
const SETTLING_POLL: Duration = Duration::from_millis(2);
const SETTLING_POLLS_MAX: u32 = 25;

impl Source {
    /// The transactions that follow those taken before, and the count after them. `None` if frames do not explain
    /// everything, or do not have this size.
    pub fn take_last_frames(&self, page_size: u32) -> io::Result<Option<(Vec<Span>, Mark)>> {
        let mut reader = self.reader();
        reader.poll(Depth::Thorough)?;
        reader.read_orphan()?;
        if !reader.has_own_rest()? || !reader.unlogged.is_empty() {
            return Ok(None);
        }
        // A writer with exclusive locking publishes nothing in a wal-index that it has found.
        if reader.wal.as_ref().is_some_and(|wal| !wal.is_attached().unwrap_or(false)) && self.is_locked()? {
            reader.state.miss();
        }
        let mark = match reader.wals().next() {
            Some(wal) if wal.has_leftover()? => Mark::Unknown,
            // Frames have changed the counter since a comparison has read it.
            None if reader.is_wal_mode => Mark::current(None, &*self.database)?,
            _ => reader.mark(),
        };
        let Some(State::Following(spans)) = reader.state.rest() else { return Ok(None) };
        let fits = spans.iter().all(|span| span.end.page_size == page_size);
        Ok(fits.then(|| (std::mem::take(spans), mark)))
    }

    /// Like [`Self::compare`], in one pass over the whole file.
    pub fn compare_deleted(&self, target: &mut dyn Target) -> Result<Snapshot, ReadError> {
        // In this order: a transaction that has written the file by then still has its lock, or has left its journal.
        let version = self.settled_version()?;
        if self.database.other_lock(SHARED)? == Access::Exclusive || self.files.dot_lock().is_some() {
            return Err(ReadError::Locked);
        }
        let mut reader = self.reader();
        reader.poll(Depth::Thorough)?;
        if !reader.has_own_rest()? || !reader.needs_no_log()? {
            return Err(ReadError::Ended);
        }
        // Until this snapshot is logged, no frames and no count stand for what it has read.
        if let Some(rest) = reader.state.rest() {
            rest.cut();
        }
        reader.unlogged = Changes::miss();
        let mut view = View::of(self.database.clone(), &reader);
        drop(reader);
        view.measure()?;
        if view.pages == 0 || is_in_wal_mode(&view.header) {
            return Err(ReadError::Ended);
        }
        // Not as a scan, whose checkpoint would create a file in a folder that may be on its way out.
        let group = (target.begin(&view, false)? / view.page_size).max(1);
        put_pages(&view, group, target, || Ok(true))?;
        if self.database.version()? != version {
            return Err(ReadError::TooBusy);
        }
        self.reader().counter = change_counter(&view.header);
        Ok(Snapshot { view, changes: Changes::miss(), stray_writer: StrayWriter::None })
    }

    fn settled_version(&self) -> Result<Version, ReadError> {
        for _ in 0..SETTLING_POLLS_MAX {
            let clock = self.files.file_clock();
            let version = self.database.version()?;
            if version.is_settled(clock) {
                return Ok(version);
            }
            self.files.sleep(SETTLING_POLL);
        }
        Err(ReadError::TooBusy)
    }
}

impl Reader {
    /// A connection goes on with a `-wal` that was deleted before its database.
    fn read_orphan(&mut self) -> io::Result<()> {
        let is_only_log = self.wal.is_none() && matches!(&self.orphans[..], [orphan] if !orphan.is_outdated);
        if !is_only_log || self.state.ending().is_none() {
            return Ok(());
        }
        let mut orphan = self.orphans.remove(0);
        let read = self.pass_over(&mut orphan.wal, |wal, pass| {
            wal.read(pass)?;
            Wal::explain_writes(wal, pass)
        });
        self.orphans.push(orphan);
        if read.is_err() {
            self.state.drop_rest();
        }
        read?;
        // Frames count only once the later events have shown that they belong to this database.
        self.poll(Depth::Thorough)
    }

    /// Whether the file was deleted, and all that has been read is its own.
    fn has_own_rest(&mut self) -> io::Result<bool> {
        // The event of a file that has taken the name may be late, or lost with the folder.
        let has_unseen_successor = self.successor.is_none() && self.version(Part::Database)?.is_some();
        let has_left = matches!(self.state.ending(), Some(Ending::Left { .. }));
        Ok(has_left && self.database.is_deleted() && !has_unseen_successor && self.state.rest().is_some())
    }

    /// Whether the file alone is a committed state, unless a writer has its lock.
    fn needs_no_log(&mut self) -> io::Result<bool> {
        let mut changes = self.unlogged.clone();
        changes.add(&self.state.rest().map_or_else(Changes::torn, |rest| rest.changes()));
        let needs_journal = self.journal.as_ref().map_or(Ok(false), |journal| journal.may_be_needed())?;
        let has_wal = self.is_wal_mode || self.wals().next().is_some();
        let has_whole_writes = match changes.stray {
            Stray::None => true,
            // As before the deletion, a higher change counter shows a commit without a journal.
            Stray::MayBeCommit => self.stray_writer != StrayWriter::Copying && self.has_higher_counter()?,
            // A copy over the file may be unfinished.
            Stray::WhileClosed | Stray::WhileOpen => false,
        };
        Ok(!changes.may_be_torn && has_whole_writes && !needs_journal && !has_wal)
    }

    fn has_higher_counter(&self) -> io::Result<bool> {
        let mut header = [0; HEADER_BYTES];
        self.database.read_at(&mut header, 0)?;
        Ok(self.logged_counter.is_some_and(|logged| change_counter(&header) > logged))
    }
}
