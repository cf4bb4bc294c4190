//! Reads the program's database, and changes none of its files (`docs/internals/capture.md`).
//!
//! `reader` keeps the `state` up to date from events, a `wal` and a `journal`. A `comparison` reads a committed state
//! when frames alone cannot continue. Every system call goes through [`Files`].

mod blank_frame;
mod comparison;
mod deleted;
mod elsewhere;
mod ending;
mod frames;
mod index;
mod journal;
mod journal_end;
mod mark;
mod need;
mod needed_log;
mod orphan;
mod pause;
mod reader;
mod slots;
mod stamp;
mod state;
mod successor;
#[cfg(test)]
mod tests;
mod unjournaled;
mod view;
mod wal;

pub(super) use comparison::{Snapshot, Target};
pub(super) use frames::Span;
pub use frames::read_published;
pub(super) use index::Index;
pub(super) use mark::Mark;
pub(super) use needed_log::{NeededLog, Whereabouts};
pub(super) use reader::Depth;
pub(super) use slots::Slots;
pub(super) use state::{Changes, Ending, Stray};
pub(super) use state::{Connections, StrayWriter};
pub(super) use successor::Successor;
pub(super) use view::View;

use super::platform::os::{Access, EXCLUSIVE, Identity, Version};
use super::platform::{Files, Handle, Part};
use crate::formats::first_page::{HEADER_BYTES, change_counter, is_in_wal_mode};
use crate::sys::guard::lock;
use reader::Reader;
use state::State;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// Why no committed state could be read. Each text continues "cannot be captured: ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("it was deleted or replaced")]
    Ended,
    #[error("it is written faster than it can be compared")]
    TooBusy,
    #[error(
        "it is locked, and has no journal that would show which of its writes are committed. If that lasts, turn off \
         exclusive locking, use a journal mode other than MEMORY and OFF, or leave a cache out with --exclude"
    )]
    Locked,
    #[error(
        "its -wal has a commit without checksums, which can be read only after PRAGMA wal_checkpoint(TRUNCATE). Old \
         versions of SQLite write one after ROLLBACK TO, so upgrade SQLite or turn off exclusive locking"
    )]
    NoChecksums,
    #[error("its transaction across several databases is unfinished. After a crash, open it with sqlite3")]
    Undecided,
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) struct Source {
    pub files: Arc<dyn Files>,
    pub database: Arc<dyn Handle>,
    reader: Mutex<Reader>,
}

impl Source {
    /// `None` if the file is missing.
    pub fn open(files: Arc<dyn Files>) -> io::Result<Option<Self>> {
        let Some(database) = files.open(Part::Database)? else { return Ok(None) };
        let reader = Mutex::new(Reader::new(files.clone(), database.clone()));
        Ok(Some(Self { files, database, reader }))
    }

    pub fn reader(&self) -> MutexGuard<'_, Reader> {
        lock(&self.reader)
    }

    pub fn poll(&self, depth: Depth) -> Result<MutexGuard<'_, Reader>, ReadError> {
        let mut reader = self.reader();
        reader.poll(depth)?;
        if reader.state.ending().is_some() { Err(ReadError::Ended) } else { Ok(reader) }
    }

    /// Why nothing more may be logged, as of now.
    pub fn ending(&self) -> Option<Ending> {
        let mut reader = self.reader();
        // The comparison that follows a failure reports it.
        drop(reader.poll(Depth::Thorough));
        reader.state.ending()
    }

    /// The files as they are now. A write in between can make them look like anything.
    pub fn view(&self) -> Result<View, ReadError> {
        let mut view = View::of(self.database.clone(), &*self.poll(Depth::Thorough)?);
        view.measure()?;
        Ok(view)
    }

    /// Where the database file may have been written since the last transaction or snapshot that was taken.
    pub fn written_pages(&self) -> Changes {
        let mut reader = self.reader();
        let mut running = || {
            reader.poll(Depth::Thorough)?;
            let changes = reader.journal.as_ref().map(|journal| journal.named_pages(None)).transpose()?;
            reader.poll(Depth::Thorough).map(|()| changes.flatten().unwrap_or_default())
        };
        let mut changes = running().unwrap_or_else(|_: io::Error| Changes::miss());
        changes.add(&reader.state.changes());
        changes
    }

    /// Whether something other than SQLite has written the file under a connection, since the last state that was logged.
    pub fn was_written_while_open(&self) -> bool {
        let reader = self.reader();
        reader.unlogged.stray.max(reader.state.changes().stray) == Stray::WhileOpen
    }

    /// Records that the file has stopped being a database.
    pub fn note_emptied(&self) {
        let was_open = self.was_written_while_open();
        self.reader().state.end(Ending::Overwritten { was_open });
    }

    /// That of the `-wal` or the journal which it has followed last.
    pub fn log_version(&self) -> Option<Version> {
        let reader = self.reader();
        reader.wal_file().or(reader.journal_file())?.version().ok()
    }

    /// For a file that has replaced a database with this log. A restore may delete that afterwards, which loses nothing.
    pub fn note_earlier_log(&self, earlier: Version) -> io::Result<()> {
        if self.log_version() == Some(earlier) && earlier.changed_at <= self.database.version()?.changed_at {
            self.reader().supersede_logs();
        }
        Ok(())
    }

    /// Takes the file to be logged without reading it, if it has no log and `is_logged` says so.
    pub fn assume_logged(&self, is_logged: impl FnOnce(&View) -> bool) -> Result<Option<Snapshot>, ReadError> {
        let mut reader = self.poll(Depth::Thorough)?;
        let mut view = View::of(self.database.clone(), &reader);
        view.measure()?;
        // Asked after the poll, so that each later write has an event to come.
        if view.wal.is_some() || view.has_hot_journal() || !is_logged(&view) {
            return Ok(None);
        }
        reader.unlocked_header = self.unlocked_header(&view)?;
        reader.state.cut();
        reader.counter = change_counter(&view.header);
        reader.logged_counter = Some(reader.counter);
        reader.page_size = view.page_size;
        reader.is_wal_mode = is_in_wal_mode(&view.header);
        Ok(Some(Snapshot { view, changes: Changes::default(), stray_writer: StrayWriter::None }))
    }

    /// Records that the mirror has the last snapshot.
    pub fn mark_logged(&self) {
        let mut reader = self.reader();
        reader.unlogged = Changes::default();
        reader.logged_counter = Some(reader.counter);
        if reader.stray_writer == StrayWriter::Done {
            reader.stray_writer = StrayWriter::None;
        }
    }

    /// Takes back transactions that were not logged. The next comparison reads their pages.
    pub fn give_back(&self, spans: &[Span]) {
        self.reader().state.change(&Changes::of_spans(spans));
    }

    /// Whether nothing has happened since the last snapshot or transaction that was taken.
    pub fn is_current(&self) -> bool {
        self.poll(Depth::Thorough).is_ok_and(|it| matches!(&it.state, State::Following(spans) if spans.is_empty()))
    }

    /// Must precede the logging of frames. Otherwise a power loss could leave the source behind its stream.
    pub fn sync_frames(&self) -> io::Result<()> {
        let mut reader = self.reader();
        let (wal, unsynced) = (reader.wal_file().cloned(), std::mem::take(&mut reader.unsynced));
        drop(reader);
        if let Some(wal) = wal {
            wal.sync_data()?;
        }
        if unsynced.database {
            self.database.sync_data()?;
        }
        if !unsynced.directory {
            return Ok(());
        }
        match self.files.sync_directory() {
            // The folder was deleted with the database.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.database.is_deleted() => Ok(()),
            synced => synced,
        }
    }

    /// The same for a snapshot. Deleting or clearing a journal is what commits in rollback mode.
    pub fn sync_all(&self) -> io::Result<()> {
        let journal = self.reader().journal_file().cloned();
        journal.map_or(Ok(()), |journal| journal.sync_data())?;
        self.reader().unsynced = reader::Unsynced { database: true, directory: true };
        self.sync_frames()
    }

    /// An idle connection in rollback mode holds no lock.
    pub fn is_locked(&self) -> io::Result<bool> {
        Ok(self.database.other_lock(EXCLUSIVE)? != Access::Unlocked)
    }

    /// It does not open the file, which would wake a sleeping database.
    pub fn is_in_rollback_mode(&self) -> bool {
        let mut header = [0; HEADER_BYTES];
        self.database.read_at(&mut header, 0).is_ok() && !is_in_wal_mode(&header)
    }

    /// Whether the file is in rollback mode, and no transaction has written it.
    pub fn needs_no_log(&self) -> bool {
        self.is_in_rollback_mode() && self.database.other_lock(EXCLUSIVE).is_ok_and(|lock| lock != Access::Exclusive)
    }

    /// The wal-index as of the last poll, and its file.
    pub fn index(&self) -> Option<(Index, Identity)> {
        let reader = self.reader();
        let wal = reader.wal.as_ref()?;
        Some((wal.index, wal.shm.as_ref()?.id()))
    }
}
