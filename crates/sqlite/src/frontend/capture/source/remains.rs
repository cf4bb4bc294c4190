//! Reads a database that has left its name while it was open, through the descriptors that the reader still has.

use super::reader::Reader;
use super::state::{Ending, Stray};
use super::wal::{Owner, Wal};
use super::{Mark, Source};
use crate::formats::first_page::{HEADER_BYTES, change_counter, is_in_wal_mode};
use crate::formats::layout::Layout;
use crate::frontend::capture::platform::os::{Identity, Version};
use crate::frontend::capture::platform::{Event, Files, Guard, Handle, Logs, Part, Signal};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

/// Files without names, and so without events.
struct Remains {
    database: Arc<dyn Handle>,
    logs: Logs,
    /// For the clock.
    named: Arc<dyn Files>,
    signal: Signal,
}

impl Source {
    /// The same database, whatever has become of its name. `None` unless [`Self::has_own_remains`].
    pub fn remains(&self) -> Option<Self> {
        let logs = self.reader().own_logs()?;
        let (database, named) = (self.database.clone(), self.files.clone());
        Self::open(Arc::new(Remains { database, logs, named, signal: Signal::default() })).ok()?
    }

    /// The mark of the last snapshot. `None` if a commit has followed it.
    pub fn last_mark(&self) -> Option<Mark> {
        // First, so that the poll finds any commit which the mark counts.
        let clock = self.files.file_clock();
        let reader = self.reader();
        let mark = match (reader.mark(), reader.wal_file()) {
            (Mark::Unknown, Some(wal)) => {
                Mark::Unwritten(wal.clone(), wal.version().ok().filter(|version| version.is_settled(clock))?)
            }
            (mark, _) => mark,
        };
        drop(reader);
        self.is_current().then_some(mark)
    }

    /// Whether the file has left its name, and its logs are open and have served no other database so far.
    pub fn has_own_remains(&self) -> bool {
        self.ending().is_some() && self.reader().own_logs().is_some()
    }
}

impl Reader {
    /// Precedes the effect of each event.
    pub(super) fn follow_wal_owner(&mut self, event: &Event) {
        let is_left = matches!(self.state.ending(), Some(Ending::Left { .. }));
        // The database has gone on with another `-wal`, so a deleted one is outdated.
        if matches!(event, Event::Created(Part::Wal)) && !is_left {
            self.orphans.iter_mut().for_each(|orphan| orphan.wal.owner = Owner::Unknown);
        }
        let Some(owner) = self.wal.as_ref().map(|wal| wal.owner) else { return };
        let has_left = || self.state.ending().is_some() || !self.is_in_place().unwrap_or(false);
        let owner = match (owner, event) {
            (Owner::FirstForGood | Owner::Unknown, _) => return,
            (_, Event::Removed(Part::Wal)) => Owner::FirstForGood,
            (_, Event::Created(Part::Database)) => Owner::AboutToChange,
            (Owner::AboutToChange, Event::Written(Part::Wal)) => Owner::Unknown,
            // The lost events may have been those of a replacement.
            (_, Event::Found(_)) if has_left() => Owner::Unknown,
            _ => return,
        };
        if let Some(wal) = &mut self.wal {
            wal.owner = owner;
        }
    }

    /// Whether the file needs no log. The removal of its folder may have deleted one that it still needed.
    fn is_whole_alone(&self) -> bool {
        let mut header = [0; HEADER_BYTES];
        // A hot journal that was deleted counts as a commit, which the change counter then lacks.
        self.database.read_at(&mut header, 0).is_ok()
            && !is_in_wal_mode(&header)
            && (self.journal_deletions == 0 || self.counter == change_counter(&header))
    }

    /// Whether the `-wal` is where SQLite would look for it now, as after a move of their folder.
    fn is_beside(&self, wal: &Wal) -> bool {
        let expected = self.database.path().map(|path| Layout::of(&path).sidecar(Part::Wal.suffix()));
        expected.is_some() && wal.file.as_ref().and_then(|file| file.path()) == expected
    }

    fn own_logs(&self) -> Option<Logs> {
        // Nothing shows whether that transaction has committed.
        let was_committing = self.journal.as_ref().is_some_and(|journal| journal.has_written);
        // A copy over the file, or a transaction without a journal, may be unfinished.
        let has_stray_write = self.unlogged.stray != Stray::None;
        if !matches!(self.state.ending(), Some(Ending::Left { .. })) || was_committing || has_stray_write {
            return None;
        }
        let wal = match Vec::from_iter(self.wals())[..] {
            [] => return self.is_whole_alone().then(Logs::new),
            [wal] if matches!(wal.owner, Owner::FirstSoFar | Owner::FirstForGood) || self.is_beside(wal) => wal,
            _ => return None,
        };
        let (file, shm) = (wal.file.clone()?, wal.shm.clone()?);
        // SQLite deletes the `-wal` beside a new, empty database, but builds its index in the old `-shm`.
        let is_index_in_place = self.files.version(Part::Index).ok()?.is_some_and(|found| found.identity == shm.id());
        let may_be_rebuilt = wal.owner == Owner::FirstForGood && is_index_in_place;
        Some([(Part::Wal, file)].into_iter().chain((!may_be_rebuilt).then_some((Part::Index, shm))).collect())
    }
}

impl Files for Remains {
    fn open(&self, part: Part) -> io::Result<Option<Arc<dyn Handle>>> {
        Ok(if part == Part::Database { Some(&self.database) } else { self.logs.get(&part) }.cloned())
    }

    fn version(&self, part: Part) -> io::Result<Option<Version>> {
        self.open(part)?.map(|file| file.version()).transpose()
    }

    fn events(&self) -> io::Result<Vec<Event>> {
        Ok(vec![Event::Found(self.logs.clone())])
    }

    fn distrust_events(&self) {}

    fn has_events(&self) -> bool {
        false
    }

    fn signal(&self) -> &Signal {
        &self.signal
    }

    fn try_lease(&self, _: Part) -> io::Result<Option<Guard>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn lease_next_journal(&self) -> io::Result<Option<Guard>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn try_exclude(&self) -> Option<Guard> {
        None
    }

    fn exists(&self, path: &[u8]) -> bool {
        self.named.exists(path)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn has_unlocked_user(&self) -> bool {
        false
    }

    fn has_copier(&self, _: u32) -> bool {
        false
    }

    fn has_other_capture(&self) -> bool {
        false
    }

    fn dot_lock(&self) -> Option<Identity> {
        self.named.dot_lock()
    }

    fn file_clock(&self) -> Duration {
        self.named.file_clock()
    }

    fn now(&self) -> Duration {
        self.named.now()
    }

    fn sleep(&self, time: Duration) {
        self.named.sleep(time);
    }
}
