//! Turns the events of a database's files into its commits, or into the pages that must be compared.
//!
//! SQLite writes the database file only while a log covers those pages. So the order of the events shows which log
//! explains each write, and any other write costs a comparison of the whole file.

use super::frames::Span;
use super::journal::Journal;
use super::mark::Mark;
use super::needed_log::NeededLog;
use super::stamp::{Baseline, Stamp};
use super::state::{Changes, Connections, Ending, State, Stray, StrayWriter};
use super::successor::{NextLog, Successor};
use super::wal::{Orphan, Pass, Wal};
use crate::formats::first_page::{HEADER_BYTES, change_counter};
use crate::frontend::capture::platform::os::{Identity, Version};
use crate::frontend::capture::platform::{Event, Files, Handle, Logs, Part};
use std::io;
use std::sync::Arc;

/// One span gets at most half of it, since the gate waits while that is copied.
const COPY_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Keeps up with the logs.
    Quick,
    /// Finds every commit that preceded the call. Only this may complete a ticket.
    Thorough,
}

/// The last event, as far as that matters for the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Last {
    /// The database was closed, or has had no event.
    Closed,
    /// By a connection that still has the database open, and so was not killed.
    WalClosed,
    WalRemoved,
    DatabaseWritten,
    Other,
}

/// What a power loss could still take from the source, besides the frames of its `-wal`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Unsynced {
    pub database: bool,
    pub directory: bool,
}

pub(crate) struct Reader {
    pub(super) files: Arc<dyn Files>,
    pub(super) database: Arc<dyn Handle>,
    pub state: State,
    /// What comparisons have taken from the state, and have not logged yet.
    pub(super) unlogged: Changes,
    pub(super) wal: Option<Wal>,
    pub(super) journal: Option<Journal>,
    pub(super) shm: Option<Arc<dyn Handle>>,
    /// The `-shm` exists, even if it could not be opened.
    pub(super) has_shm: bool,
    pub(super) orphans: Vec<Orphan>,
    /// The change counter that the deleted journals have led to.
    pub(super) counter: u32,
    /// The change counter's value when a state was last logged.
    pub(super) logged_counter: Option<u32>,
    /// The header of the last snapshot, if no connection had the exclusive lock. Any later commit in rollback mode then
    /// changes it, even with exclusive locking.
    pub(super) unlocked_header: Option<[u8; HEADER_BYTES]>,
    /// A whole round of a comparison has found `counter` since it was last set.
    pub(super) is_counter_checked: bool,
    /// SQLite truncates the file after it has deleted the journal. So a write that is the very next event counts as
    /// that, and the database must then turn out smaller than this many pages.
    pub(super) may_shrink_from: Option<u32>,
    pub(super) shrunk_from: Option<u32>,
    /// No journal has ended since the last write, which may therefore be of a transaction without one.
    pub(super) has_unjournaled_write: bool,
    pub(super) stray_writer: StrayWriter,
    /// A writer has closed the file right after a write, as a copy does. SQLite ends its log in between, if it has one.
    pub may_have_been_copied_over: bool,
    /// A `.lock` that its holder does not release between its transactions.
    pub(super) kept_dot_lock: Option<Identity>,
    /// The first state was read under a lock that may have been a transaction's.
    pub(super) has_accepted_lock: bool,
    /// How often a descriptor that could write the database was closed.
    pub database_closes: u64,
    pub(super) journal_writes: u64,
    pub(super) journal_deletions: u64,
    /// The database file has been written since the reader began.
    pub(super) has_seen_write: bool,
    /// As the last thorough poll has found them.
    pub connections: Connections,
    /// A comparison has given up waiting for the program.
    pub has_stalled: bool,
    pub(super) page_size: u32,
    /// The file is known to be in WAL mode.
    pub(super) is_wal_mode: bool,
    pub(super) unsynced: Unsynced,
    /// The memory for the state's copies of frames.
    pub copy_bytes_max: u64,
    /// A program has opened the database.
    pub was_used: bool,
    /// A connection has followed the end.
    pub(super) was_reopened: bool,
    pub(super) next_log: NextLog,
    pub(super) next_log_file: Option<Arc<dyn Handle>>,
    /// The log that the file may have needed at the end.
    pub(super) needed_log: Option<NeededLog>,
    /// SQLite's recovery has taken commits from the file, which has ended the capture.
    pub has_dropped_commits: bool,
    /// The last file that has taken the name. Later events are that file's.
    pub successor: Option<Successor>,
    /// The count of commits when the file was found to have left its name.
    pub mark_at_departure: Option<Mark>,
    /// The file was renamed, and another capture follows it under its new name.
    pub is_captured_elsewhere: bool,
    pub(super) last: Last,
    /// No event has reported a write since this stamp.
    quiet_stamp: Option<Stamp>,
    /// Events have shown every write before this stamp.
    pub(super) baseline: Option<Baseline>,
}

impl Reader {
    pub(super) fn new(files: Arc<dyn Files>, database: Arc<dyn Handle>) -> Self {
        Self {
            files,
            database,
            state: State::Changed(Changes::miss()),
            unlogged: Changes::default(),
            wal: None,
            journal: None,
            shm: None,
            has_shm: false,
            orphans: Vec::new(),
            counter: 0,
            logged_counter: None,
            unlocked_header: None,
            is_counter_checked: true,
            may_shrink_from: None,
            shrunk_from: None,
            has_unjournaled_write: true,
            stray_writer: StrayWriter::None,
            may_have_been_copied_over: false,
            kept_dot_lock: None,
            has_accepted_lock: false,
            database_closes: 0,
            journal_writes: 0,
            journal_deletions: 0,
            has_seen_write: false,
            connections: Connections::Visible { has_wal_mode: false },
            has_stalled: false,
            page_size: 0,
            is_wal_mode: false,
            unsynced: Unsynced { database: true, directory: true },
            copy_bytes_max: COPY_BYTES_MAX,
            was_used: false,
            was_reopened: false,
            next_log: NextLog::Missing,
            next_log_file: None,
            needed_log: None,
            has_dropped_commits: false,
            successor: None,
            mark_at_departure: None,
            is_captured_elsewhere: false,
            last: Last::Closed,
            quiet_stamp: None,
            baseline: None,
        }
    }

    /// Brings the state up to date. After a failure, it calls for a comparison.
    pub fn poll(&mut self, depth: Depth) -> io::Result<()> {
        let mut result = self.try_poll(depth);
        while result.is_ok() && self.wal.as_mut().is_some_and(|wal| std::mem::take(&mut wal.is_overtaken)) {
            result = self.try_poll(depth);
        }
        if result.is_err() {
            self.state.miss();
            self.files.distrust_events();
            self.baseline = None;
        }
        result
    }

    fn try_poll(&mut self, depth: Depth) -> io::Result<()> {
        self.absorb(self.files.events()?)?;
        self.with_wal(Wal::explain_writes)?;
        self.with_wal(Wal::read)?;
        // Frames count only once the later events have shown that they belong to this database.
        if depth == Depth::Quick && self.files.has_events() {
            self.absorb(self.files.events()?)?;
        } else {
            self.check_files_and_absorb()?;
        }
        self.with_wal(Wal::explain_writes)?;
        self.journal.as_mut().map_or(Ok(()), |journal| journal.check(&*self.files, &*self.database, &mut self.state))
    }

    fn check_files_and_absorb(&mut self) -> io::Result<()> {
        // Before the stamp, which then shows the checkpoint of a hidden log whose connection has closed.
        let connections = self.find_connections()?;
        let clock = self.files.file_clock();
        let stamp = self.stamp()?;
        let is_settled = stamp.version.is_some_and(|version| version.is_settled(clock));
        let baseline = Baseline { stamp, is_settled };
        let has_changed_quietly = self.quiet_stamp.replace(stamp).is_some_and(|earlier| earlier != stamp);
        let has_known_logs = self.check_logs()?;
        let settled = stamp.version.filter(|_| is_settled);
        // A wal-index that is not open yet may say that the last commit has failed.
        if has_known_logs {
            self.check_wal_need(settled)?;
            self.check_journal_need(settled)?;
        }
        let events = self.files.events()?;
        // A writer in another mount, or on another machine, causes no events.
        let has_hidden_log = !has_known_logs && events.is_empty();
        self.absorb(events)?;
        if has_hidden_log {
            self.files.distrust_events();
            self.absorb(self.files.events()?)?;
        }
        if stamp.version.map(|version| version.identity) != Some(self.database.id()) {
            self.leave(true);
        } else if has_changed_quietly && self.quiet_stamp.is_some() {
            self.note_hidden_write();
        }
        self.baseline = Some(baseline);
        self.connections = connections;
        if self.quiet_stamp.is_none() {
            self.quiet_stamp = Some(self.stamp()?);
        }
        if let Some(wal) = &mut self.wal {
            wal.is_overtaken |= self.state.ending().is_none() && (has_hidden_log || wal.activity.has_rebuilt_index);
        }
        Ok(())
    }

    /// Looks for the commits that cause no event. Returns whether the names hold the files that the reader has open.
    fn check_logs(&mut self) -> io::Result<bool> {
        let clock = self.files.file_clock();
        let wal_version = self.version(Part::Wal)?;
        let settled = wal_version.filter(|version| version.is_settled(clock));
        self.with_wal(|wal, pass| wal.read_unpublished(settled, pass))?;
        self.check_orphans()?;
        let is_known = |file: Option<&Arc<dyn Handle>>, found: Option<Version>| match file {
            Some(file) => found.is_some_and(|found| found.identity == file.id()),
            None => found.is_none_or(|found| found.bytes == 0),
        };
        Ok(is_known(self.wal_file(), wal_version)
            && is_known(self.journal_file(), self.version(Part::Journal)?)
            && (self.shm.is_some() || is_known(None, self.version(Part::Index)?)))
    }

    pub(super) fn wal_file(&self) -> Option<&Arc<dyn Handle>> {
        self.wal.as_ref()?.file.as_ref()
    }

    pub(super) fn journal_file(&self) -> Option<&Arc<dyn Handle>> {
        self.journal.as_ref()?.file.as_ref()
    }

    /// What the name holds. If the program has closed its folder to this user, events still show each change of a name.
    pub(super) fn version(&self, part: Part) -> io::Result<Option<Version>> {
        match self.files.version(part) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && self.files.has_events() => {
                let file = match part {
                    Part::Database => Some(&self.database),
                    Part::Wal => self.wal_file(),
                    Part::Index => self.shm.as_ref(),
                    Part::Journal => self.journal_file(),
                };
                file.map(|file| file.version()).transpose()
            }
            found => found,
        }
    }

    fn stamp(&self) -> io::Result<Stamp> {
        let mut stamp = Stamp { version: self.version(Part::Database)?, header: [0; HEADER_BYTES] };
        self.database.read_at(&mut stamp.header, 0)?;
        Ok(stamp)
    }

    /// The length of the database file at the last thorough poll.
    pub(super) fn file_bytes(&self) -> Option<u64> {
        Some(self.baseline.as_ref()?.stamp.version?.bytes)
    }

    pub(super) fn copy_bytes_left(&self) -> u64 {
        let copied = self.state.spans().iter().filter(|span| span.is_copied()).map(Span::bytes).sum();
        self.copy_bytes_max.min(COPY_BYTES_MAX).saturating_sub(copied)
    }

    pub(super) fn with_wal(
        &mut self,
        action: impl FnOnce(&mut Wal, &mut Pass<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(mut wal) = self.wal.take() else { return Ok(()) };
        let result = self.pass_over(&mut wal, action);
        self.wal = Some(wal);
        result
    }

    pub(super) fn pass_over(
        &mut self,
        wal: &mut Wal,
        action: impl FnOnce(&mut Wal, &mut Pass<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let span_bytes_max = self.copy_bytes_left() / 2;
        let Self { files, database, state, .. } = self;
        if !state.takes_frames() {
            return Ok(());
        }
        let salt = wal.index.salt;
        action(wal, &mut Pass { files: &**files, database: &**database, state, span_bytes_max })?;
        self.has_dropped_commits |= wal.has_dropped_commits;
        // After a reset, only the database file has the earlier frames.
        self.unsynced.database |= wal.index.salt != salt;
        Ok(())
    }

    fn absorb(&mut self, events: Vec<Event>) -> io::Result<()> {
        for event in events {
            self.successor = self.successor.map(|successor| successor.after(&event));
            let last = match event {
                Event::InodeClosed => {
                    self.journal.iter_mut().for_each(Journal::note_database_close);
                    continue;
                }
                Event::MovedIn => continue,
                Event::Closed(Part::Database) => Last::Closed,
                Event::Written(Part::Database) => Last::DatabaseWritten,
                Event::Closed(Part::Wal) if self.last != Last::Closed => Last::WalClosed,
                Event::Removed(Part::Wal) => Last::WalRemoved,
                Event::Opened(..) | Event::Found(_) | Event::Removed(_) => self.last,
                _ => Last::Other,
            };
            self.journal_writes += u64::from(matches!(event, Event::Written(Part::Journal)));
            self.was_used |= !matches!(event, Event::Found(_));
            self.unsynced.directory |= matches!(event, Event::Created(_) | Event::Removed(_) | Event::Found(_));
            if last != Last::DatabaseWritten || self.last == Last::DatabaseWritten {
                self.may_shrink_from = None;
            }
            if matches!(event, Event::Written(Part::Journal) | Event::Removed(Part::Journal | Part::Wal)) {
                self.has_unjournaled_write = false;
            }
            let is_log_written = matches!(event, Event::Written(Part::Wal | Part::Journal));
            let ends_copy =
                is_log_written || matches!(event, Event::Closed(Part::Database) | Event::Created(_) | Event::Found(_));
            if ends_copy && self.stray_writer.is_open() {
                self.stray_writer = StrayWriter::Done;
            }
            let is_new_database = matches!(event, Event::Created(Part::Database));
            match self.state.ending() {
                None => self.apply(event)?,
                Some(_) => self.apply_after_end(event)?,
            }
            // The writes so far may be those of a copy, which can bring any header.
            if ends_copy && self.state.needs_scan() {
                self.unlocked_header = None;
            }
            if is_new_database && self.state.ending().is_some() {
                self.note_successor();
            }
            self.last = last;
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, event: Event) -> io::Result<()> {
        match event {
            Event::Found(logs) => self.resume(logs)?,
            // The file is back, or the rename that brought it is reported after its open.
            Event::Created(Part::Database) | Event::Removed(Part::Database) if self.is_in_place()? => self.state.miss(),
            Event::Created(Part::Database) | Event::Removed(Part::Database) => self.leave(self.may_be_open()?),
            Event::Written(Part::Database) => self.note_write(),
            Event::Closed(Part::Database) => self.note_close()?,
            Event::Created(Part::Wal) => {
                // A rename can put another one in its place.
                if self.wal.is_some() {
                    self.state.miss();
                    self.end_replaced_wal()?;
                }
                self.orphans.iter_mut().for_each(|orphan| orphan.is_outdated = true);
                self.wal = Some(Wal::created(self.shm.clone()));
            }
            Event::Written(Part::Wal) => {
                if let Some(wal) = &mut self.wal {
                    wal.note_write(self.has_shm);
                }
                self.forget_deleted_index()?;
            }
            Event::Removed(Part::Wal) => self.end_wal()?,
            Event::Created(Part::Index) => self.set_shm(None)?,
            Event::Opened(Part::Index, file) => self.set_shm(Some(file))?,
            Event::Removed(Part::Index) => {
                self.shm = None;
                self.has_shm = false;
            }
            Event::Created(Part::Journal) => {
                if self.journal.is_some() {
                    self.state.miss();
                }
                self.journal = Some(Journal::created(self.is_counter_checked));
            }
            Event::Removed(Part::Journal) => self.end_journal()?,
            other => match (other, &mut self.wal, &mut self.journal) {
                (Event::Opened(Part::Wal, file), Some(wal), _) => wal.file = Some(file),
                (Event::Written(Part::Index), Some(wal), _) => wal.note_index_write(),
                (Event::Closed(Part::Wal), Some(wal), _) => wal.need.note_connection(),
                (Event::Opened(Part::Journal, file), _, Some(journal)) => journal.file = Some(file),
                (Event::Written(Part::Journal), _, Some(journal)) => journal.note_write(&mut self.state),
                (Event::Closed(Part::Journal), _, Some(journal)) => journal.note_close(),
                _ => {}
            },
        }
        Ok(())
    }

    pub(super) fn wals(&self) -> impl Iterator<Item = &Wal> {
        self.wal.iter().chain(self.orphans.iter().map(|orphan| &orphan.wal))
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(self.version(Part::Database)?.is_some_and(|version| version.identity == self.database.id()))
    }

    /// The count after the commits that have been read.
    pub fn mark(&self) -> Mark {
        let unlocked = self.unlocked_header.filter(|_| self.unlogged.is_empty()).map(|header| change_counter(&header));
        match Mark::of_read(self.wals().next(), self.logged_counter) {
            Mark::ChangeCounter(counter) if unlocked == Some(counter) => Mark::UnlockedCounter(counter),
            other => other,
        }
    }

    /// Gives a write to the database file to the log that covers it. Returns `false` if there is none.
    fn assign_write(&mut self) -> bool {
        self.has_unjournaled_write |= self.may_shrink_from.is_none();
        match (&mut self.wal, &mut self.journal) {
            (Some(wal), _) if wal.is_used => wal.note_database_write(),
            (_, Some(journal)) => {
                journal.has_written = true;
                journal.note_database_write();
                self.is_wal_mode = false;
                if journal.is_closed {
                    self.state.miss();
                }
            }
            _ if self.may_shrink_from.is_some() => {
                self.shrunk_from = self.may_shrink_from;
                self.state.change(&Changes::default());
            }
            _ => return false,
        }
        true
    }

    fn note_write(&mut self) {
        self.quiet_stamp = None;
        self.has_seen_write = true;
        self.wal.iter_mut().for_each(Wal::note_certain_write);
        self.journal.iter_mut().for_each(Journal::supersede);
        // It may be a checkpoint of that log, and so is no copy over the file.
        if self.connections == Connections::WithoutLog {
            return self.note_hidden_write();
        }
        let is_covered = self.assign_write();
        if !is_covered {
            let has_logged_all = matches!(self.state, State::Following(_)) && self.unlogged.is_empty();
            if self.stray_writer == StrayWriter::None || (self.stray_writer == StrayWriter::Done && has_logged_all) {
                self.stray_writer = StrayWriter::Unexamined;
            }
            // A connection that is still open may have left WAL mode.
            self.is_wal_mode &= self.last == Last::Closed || self.wal.is_some();
            self.state.change(&Changes::stray(if self.is_wal_mode { Stray::WhileClosed } else { Stray::MayBeCommit }));
        }
    }

    /// The write's event may only be late, or a whole log may have come and gone without any.
    fn note_hidden_write(&mut self) {
        self.has_seen_write |= self.baseline.is_some();
        let is_covered = self.assign_write();
        if !is_covered {
            self.state.change(&Changes { has_miss: true, ..Changes::stray(Stray::MayBeCommit) });
        }
    }

    fn note_close(&mut self) -> io::Result<()> {
        self.database_closes += 1;
        self.may_have_been_copied_over |= self.last == Last::DatabaseWritten;
        self.journal.iter_mut().for_each(Journal::note_database_close);
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.note_database_close()?;
        // A connection closes its `-wal` between its last write and this close. A copy over the file does not.
        if self.last == Last::DatabaseWritten && wal.is_used {
            self.state.change(&Changes::stray(if wal.is_attached()? { Stray::WhileOpen } else { Stray::WhileClosed }));
        }
        self.forget_deleted_index()
    }

    /// A `-wal` can outlast its `-shm`, as when a last close is killed. The next connection then recovers it.
    fn forget_deleted_index(&mut self) -> io::Result<()> {
        if let (None, Some(wal)) = (&self.shm, &mut self.wal)
            && wal.shm.is_some()
            && !wal.is_attached()?
        {
            wal.note_index_write();
            wal.shm = None;
        }
        Ok(())
    }

    fn set_shm(&mut self, shm: Option<Arc<dyn Handle>>) -> io::Result<()> {
        if let Some(wal) = &mut self.wal {
            // Connections with different wal-indexes overwrite each other's frames.
            if self.shm.is_none() && wal.is_attached()? {
                self.state.end(Ending::LogLost);
                self.was_reopened = true;
            }
            if wal.shm.is_some() {
                wal.note_index_write();
            }
            wal.shm.clone_from(&shm);
        }
        self.shm = shm;
        self.has_shm = true;
        Ok(())
    }

    pub(super) fn supersede_logs(&mut self) {
        self.wal.iter_mut().for_each(Wal::supersede);
        self.journal.iter_mut().for_each(Journal::supersede);
    }

    /// Continues with these logs after a loss of events.
    fn resume(&mut self, mut logs: Logs) -> io::Result<()> {
        let stamp = self.stamp()?;
        let has_changed = self.baseline.as_ref().is_none_or(|old| old.stamp != stamp || !old.is_settled);
        if stamp.version.map(|version| version.identity) != Some(self.database.id()) {
            self.leave(true);
            self.state.drop_rest();
            return Ok(());
        }
        if has_changed {
            self.state.change(&Changes { has_miss: true, ..Changes::torn() });
            self.supersede_logs();
            self.note_hidden_write();
        }
        // A reset may be among the lost events.
        self.wal.iter_mut().for_each(|wal| wal.last_unsaved = None);
        let id = |file: Option<&Arc<dyn Handle>>| file.map(|file| file.id());
        let is_same = |file, part| id(file).is_some() && id(file) == id(logs.get(&part));
        let keeps_wal = is_same(self.wal_file(), Part::Wal);
        let keeps_journal = is_same(self.journal_file(), Part::Journal);
        let shm = if is_same(self.shm.as_ref(), Part::Index) { self.shm.clone() } else { logs.remove(&Part::Index) };
        if !keeps_wal {
            self.end_wal()?;
            self.wal = logs.remove(&Part::Wal).map(Wal::found);
        }
        if !keeps_journal {
            self.end_journal()?;
            self.journal = logs.remove(&Part::Journal).map(|file| Journal::found(file, has_changed));
        }
        if let Some(wal) = &mut self.wal {
            wal.is_private &= shm.is_none() && !has_changed;
            wal.is_used |= wal.file.as_ref().map_or(Ok(0), |file| file.length())? > 0;
            if shm.is_some() && id(wal.shm.as_ref()) != id(shm.as_ref()) {
                wal.note_index_write();
                wal.shm.clone_from(&shm);
            }
        }
        self.may_shrink_from = None;
        self.has_shm = shm.is_some();
        self.shm = shm;
        self.forget_deleted_index()
    }

    /// The transactions since the last call. `None` if a comparison must come first.
    pub fn take_spans(&mut self) -> Option<Vec<Span>> {
        let State::Following(spans) = &mut self.state else { return None };
        Some(std::mem::take(spans))
    }

    /// Whether a write transaction or a checkpoint is running in WAL mode.
    pub fn is_wal_busy(&self) -> io::Result<bool> {
        self.wal.as_ref().map_or(Ok(false), Wal::is_busy)
    }

    /// Whether a commit can appear without an event that wakes a sleeping database.
    pub fn is_busy(&self) -> io::Result<bool> {
        let is_committing = self.journal.as_ref().is_some_and(|journal| journal.has_written);
        let has_abandoned_commit = self.wal.as_ref().is_some_and(Wal::has_abandoned_commit);
        let is_busy = is_committing || self.is_wal_busy()? || has_abandoned_commit || !self.orphans.is_empty();
        Ok(is_busy || self.may_hide_commits()?)
    }
}
