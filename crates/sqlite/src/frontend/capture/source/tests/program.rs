//! A program that makes SQLite's system calls one at a time, and records each state that it commits.
//!
//! Source: SQLite, "Atomic Commit In SQLite" and "WAL-mode File Format".

use super::bytes::*;
use super::kernel::{Disk, Inode, identity};
use crate::formats::wal_format::Frame;
use crate::frontend::capture::platform::Event;
use crate::frontend::capture::platform::Part::{self, Database as Main, Index, Journal, Wal};
use crate::frontend::capture::platform::os::Access::{self, Exclusive, Shared, Unlocked};
use crate::frontend::capture::platform::os::SHARED;
use crate::frontend::capture::source::index::{ATTACHED, CHECKPOINT, WRITE};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::collections::{BTreeSet, VecDeque};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Delete,
    Truncate,
    Persist,
    Memory,
    /// The same with a `.lock` in place of the POSIX locks.
    DotLockedMemory,
    /// A rollback journal with exclusive locking.
    Exclusive,
    Wal,
    /// Exclusive locking keeps the wal-index in the program's memory.
    PrivateWal,
}

impl Mode {
    pub fn is_wal(self) -> bool {
        matches!(self, Self::Wal | Self::PrivateWal)
    }

    fn has_log(self) -> bool {
        !matches!(self, Self::Memory | Self::DotLockedMemory)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Open(Mode),
    Commit,
    Rollback,
    /// A transaction writes its pages, and then fails. In WAL mode, its commit frame stays unpublished.
    Fail,
    Checkpoint,
    TruncatingCheckpoint,
    /// It reads its own files, and so loses its lasting locks.
    Archive,
    Close,
    /// As with `SQLITE_FCNTL_PERSIST_WAL` and a `journal_size_limit`.
    CloseKeepingWal,
    Copy {
        is_wal: bool,
    },
    Rename {
        is_wal: bool,
    },
}

pub enum Step {
    Create(Part, Vec<u8>),
    Write(Part, usize, Vec<u8>),
    Truncate(Part, usize),
    Remove(Part),
    Lock(Part, u64, Access),
    Publish(WalIndex),
    /// The second half of a system call.
    Report(Event),
    /// The first half of a call that commits has just happened.
    Committed,
}

impl Step {
    fn describe(&self) -> String {
        match self {
            Self::Create(part, _) => format!("CREATE {part:?}"),
            Self::Write(part, at, bytes) => format!("WRITE {part:?} {at}+{}", bytes.len()),
            Self::Truncate(part, bytes) => format!("TRUNCATE {part:?} {bytes}"),
            Self::Remove(part) => format!("REMOVE {part:?}"),
            Self::Lock(_, byte, access) => format!("LOCK {byte} {access:?}"),
            Self::Publish(index) => format!("PUBLISH {}/{}/{}", index.backfilled, index.attempted, index.end.frames),
            Self::Report(Event::Closed(part)) => format!("CLOSE {part:?}"),
            Self::Report(_) | Self::Committed => "EVENT".into(),
        }
    }
}

pub struct Program {
    pub steps: VecDeque<Step>,
    /// Every committed state, and how many of them a response may have confirmed.
    pub history: Vec<Database>,
    pub confirmed: usize,
    /// How many a connection has seen. None recovers the commit of a killed writer from a deleted file.
    pub seen: usize,
    /// It chooses its own actions, with these modes, and can be killed.
    pub modes: Vec<Mode>,
    pub actions: Vec<Action>,
    pub kills: u32,
    /// It also copies and renames other databases over its own.
    pub replaces_file: bool,
    /// Its transactions in WAL mode outgrow their cache, and write their first frame twice.
    pub spills: bool,
    connection: Option<Mode>,
    /// `None` while a new connection would build it.
    index: Option<WalIndex>,
    has_committed: bool,
    has_lost_locks: bool,
    random: SplitMix,
}

impl Program {
    pub fn new(seed: u64) -> Self {
        Self {
            steps: VecDeque::new(),
            history: Vec::new(),
            confirmed: 0,
            seen: 0,
            modes: Vec::new(),
            actions: Vec::new(),
            kills: 0,
            replaces_file: true,
            spills: false,
            connection: None,
            index: None,
            has_committed: false,
            has_lost_locks: false,
            random: SplitMix::new(seed),
        }
    }

    fn recover(disk: &Disk, frames: u32) -> Database {
        Database::recover(disk.bytes(Main), disk.bytes(Wal), disk.bytes(Journal), frames)
    }

    pub fn current(&self, disk: &Disk) -> Database {
        Self::recover(disk, self.index.map_or(u32::MAX, |index| index.end.frames))
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    fn record(&mut self, disk: &Disk) {
        let contents = self.current(disk).contents();
        if self.history.last() != Some(&contents) {
            self.history.push(contents);
        }
    }

    pub fn step(&mut self, disk: &mut Disk) {
        // Without a journal file, a kill corrupts the database.
        let may_die = !self.modes.is_empty() && self.connection.is_some_and(Mode::has_log);
        if may_die && !matches!(self.steps.front(), Some(Step::Report(_))) && self.random.below(150) == 0 {
            return self.die(disk);
        }
        match self.steps.front() {
            None if self.modes.is_empty() => {}
            // SQLite opens no journal for a deleted database.
            None if !disk.unlinked.is_empty() && !self.connection.is_some_and(Mode::is_wal) => {
                if self.is_connected() && self.random.below(50) == 0 {
                    self.begin(Action::Close, disk);
                }
            }
            None if !self.is_connected() && disk.is_leased(Main) => {}
            Some(Step::Write(Journal, ..)) if disk.is_leased(Journal) => {}
            Some(Step::Create(Wal | Index, _) | Step::Lock(Index, _, Exclusive)) if disk.is_leased(Wal) => {}
            None => {
                let action = self.choose(disk);
                self.begin(action, disk);
            }
            Some(Step::Lock(Main, _, Exclusive)) if disk.inode(Main).is_shared_by_capture => {}
            Some(Step::Lock(Main, _, Shared | Exclusive)) if disk.inode(Main).exclusion.strong_count() > 0 => {}
            Some(_) => {
                let step = self.steps.pop_front().unwrap();
                self.perform(step, disk);
                if self.steps.is_empty() {
                    self.confirmed = self.history.len();
                }
                if self.steps.is_empty() && self.is_connected() {
                    self.seen = self.history.len();
                }
            }
        }
    }

    fn perform(&mut self, step: Step, disk: &mut Disk) {
        disk.trace.push(step.describe());
        let mut event = None;
        match step {
            // Capture has created it since the action began.
            Step::Create(part @ (Journal | Wal), _) if disk.names.contains_key(&part) => {
                disk.inode(part).is_open = true
            }
            Step::Create(part, bytes) => {
                disk.unlinked.remove(&part);
                disk.names.insert(part, disk.inodes.len());
                disk.inodes.push(Inode::default());
                *disk.edit(part) = bytes;
                event = Some(Event::Created(part));
            }
            Step::Write(part, at, bytes) => {
                write(disk.edit(part), at, &bytes);
                event = Some(Event::Written(part));
            }
            Step::Truncate(part, bytes) => {
                disk.edit(part).resize(bytes, 0);
                event = Some(Event::Written(part));
            }
            Step::Remove(part) => event = disk.remove(part),
            Step::Lock(Index, ..) if self.connection == Some(Mode::PrivateWal) => {}
            Step::Lock(Main, _, access) if self.connection == Some(Mode::DotLockedMemory) => {
                let lock = disk.dot_lock.unwrap_or(identity(self.actions.len()));
                disk.dot_lock = (access != Unlocked).then_some(lock);
            }
            Step::Lock(_, byte, Unlocked) => disk.inodes.iter_mut().for_each(|inode| _ = inode.locks.remove(&byte)),
            Step::Lock(part, byte, access) => {
                disk.inode(part).locks.insert(byte, access);
                // A connection opens a `-wal` that it finds before it locks the wal-index.
                if part == Index && !disk.unlinked.is_empty() {
                    disk.inode(Wal).is_open = true;
                }
            }
            Step::Publish(index) => {
                self.index = Some(index);
                // Even a connection that has not written the `-wal` has opened it to recover it.
                disk.inode(Wal).is_open = true;
                if self.connection == Some(Mode::Wal) {
                    write(disk.edit(Index), 0, &index.encode());
                }
            }
            Step::Report(event) => {
                if matches!(event, Event::Closed(Main)) {
                    self.connection = None;
                    self.index = None;
                }
                if let Event::Closed(part) = event {
                    disk.inode(part).is_open = false;
                }
                disk.report(event);
            }
            Step::Committed => unreachable!("it is part of the step before it"),
        }
        if self.steps.pop_front_if(|step| matches!(step, Step::Committed)).is_some() {
            if self.connection == Some(Mode::PrivateWal) {
                self.index = None;
            }
            self.record(disk);
        }
        if let Some(event) = event {
            self.steps.push_front(Step::Report(event));
        }
    }

    pub fn die(&mut self, disk: &mut Disk) {
        disk.trace.push("KILL".into());
        self.kills += 1;
        self.connection = None;
        self.index = None;
        disk.inodes.iter_mut().for_each(|inode| inode.locks.clear());
        self.record(disk);
        self.steps =
            disk.names.keys().chain(disk.unlinked.keys()).map(|part| Step::Report(Event::Closed(*part))).collect();
    }

    fn choose(&mut self, disk: &Disk) -> Action {
        let mode = self.modes[self.random.below(self.modes.len() as u64) as usize];
        let is_whole = disk.bytes(Wal).is_empty() && !disk.bytes(Journal).starts_with(&JOURNAL_MAGIC);
        // A connection that has no lock, or no shared wal-index, cannot tell others that a commit has failed.
        let may_fail = !mode.is_wal() || (!self.has_lost_locks && self.connection == Some(Mode::Wal));
        let has_failed = self.current(disk) != Self::recover(disk, u32::MAX);
        match (self.connection, self.random.below(20)) {
            (None, 0 | 1) if is_whole && self.replaces_file => Action::Copy { is_wal: mode.is_wal() },
            (None, 2) if is_whole && self.replaces_file => Action::Rename { is_wal: mode.is_wal() },
            (None, _) => Action::Open(mode),
            (Some(_), 0) => Action::Rollback,
            (Some(_), 1) if may_fail => Action::Fail,
            (Some(_), 2..5) => Action::Close,
            (Some(Mode::Wal), 5) => Action::CloseKeepingWal,
            (Some(Mode::Wal), 6) if !has_failed => Action::Archive,
            (Some(mode), 7) if mode.is_wal() => Action::TruncatingCheckpoint,
            (Some(mode), 8..11) if mode.is_wal() => Action::Checkpoint,
            (Some(_), _) => Action::Commit,
        }
    }

    fn push<const N: usize>(&mut self, steps: [Step; N]) {
        self.steps.extend(steps);
    }

    fn write_pages(&mut self, database: &Database, pages: impl IntoIterator<Item = u32>) {
        self.steps.extend(pages.into_iter().map(|page| Step::Write(Main, offset(page), database.page(page).into())));
    }

    pub fn begin(&mut self, action: Action, disk: &Disk) {
        self.actions.push(action);
        let is_wal = self.connection.is_some_and(Mode::is_wal);
        match action {
            Action::Open(mode) => self.open(mode, disk),
            Action::Commit | Action::Rollback | Action::Fail if is_wal => self.write_frames(action, disk),
            Action::Commit | Action::Rollback | Action::Fail => self.write_file(action, disk),
            Action::Checkpoint | Action::TruncatingCheckpoint => {
                self.push([Step::Lock(Index, CHECKPOINT.start, Exclusive)]);
                let index = self.checkpoint(disk).reset(&mut self.random);
                if action == Action::TruncatingCheckpoint {
                    self.push([
                        Step::Lock(Index, WRITE.start, Exclusive),
                        Step::Publish(index),
                        Step::Truncate(Wal, 0),
                    ]);
                }
                self.push([WRITE, CHECKPOINT].map(|bytes| Step::Lock(Index, bytes.start, Unlocked)));
            }
            Action::Archive => {
                self.has_lost_locks = true;
                self.push([Step::Lock(Main, SHARED.start, Unlocked), Step::Lock(Index, ATTACHED.start, Unlocked)]);
            }
            Action::Close | Action::CloseKeepingWal => self.close(action == Action::CloseKeepingWal, disk),
            Action::Copy { is_wal } => {
                let database = Database::new(is_wal, &mut self.random);
                self.push([Step::Truncate(Main, 0)]);
                self.write_pages(&database, 1..=database.pages());
                self.push([Step::Committed, Step::Report(Event::Closed(Main))]);
            }
            Action::Rename { is_wal } => {
                let database = Database::new(is_wal, &mut self.random);
                self.push([Step::Create(Main, database.0), Step::Committed]);
            }
        }
    }

    fn create_if_missing(&mut self, part: Part, disk: &Disk) {
        if disk.number(part).is_none() {
            self.push([Step::Create(part, Vec::new())]);
        }
    }

    fn open(&mut self, mode: Mode, disk: &Disk) {
        self.connection = Some(mode);
        self.has_committed = false;
        self.has_lost_locks = false;
        if disk.bytes(Journal).starts_with(&JOURNAL_MAGIC) {
            let before = self.current(disk);
            self.push([Step::Lock(Main, SHARED.start, Exclusive), Step::Truncate(Main, before.0.len())]);
            self.write_pages(&before, journal_records(disk.bytes(Journal)).into_iter().map(|(page, _)| page));
            self.push([Step::Report(Event::Closed(Journal)), Step::Remove(Journal)]);
            self.push([Step::Lock(Main, SHARED.start, Unlocked)]);
        }
        if mode.is_wal() {
            self.push([Step::Lock(Main, SHARED.start, if mode == Mode::Wal { Shared } else { Exclusive })]);
            self.create_if_missing(Wal, disk);
            if mode == Mode::Wal {
                self.create_if_missing(Index, disk);
                self.push([Step::Lock(Index, ATTACHED.start, Exclusive), Step::Truncate(Index, 3)]);
                self.push([Step::Lock(Index, ATTACHED.start, Shared), Step::Truncate(Index, 136)]);
            }
            let index = WalIndex::recovered(disk.bytes(Wal));
            self.push([Step::Lock(Index, WRITE.start, Exclusive), Step::Publish(index)]);
            self.push([Step::Lock(Index, WRITE.start, Unlocked)]);
        }
    }

    fn write_file(&mut self, action: Action, disk: &Disk) {
        let mode = self.connection.unwrap();
        let before = self.current(disk);
        let (after, pages) = before.changed(mode != Mode::Exclusive || !self.has_committed, &mut self.random);
        let is_journaled = |page: &u32| *page <= before.pages() && !before.free_pages().contains(page);
        let nonce = self.random.next_u64() as u32;
        let is_synced = self.random.below(2) == 0;
        if mode.has_log() {
            self.create_if_missing(Journal, disk);
            let start = if is_synced { vec![0; 12] } else { [&JOURNAL_MAGIC[..], &[0xff; 4]].concat() };
            // SQLite records the length of the file, which can exceed the size in the database's header.
            let file_pages = (disk.bytes(Main).len() / PAGE) as u32;
            let mut header = [start, words(&[nonce, file_pages, PAGE as u32, PAGE as u32])].concat();
            header.resize(PAGE, 0);
            self.push([Step::Write(Journal, 0, header)]);
        }
        // If it spills, each page is written by itself, and the first one comes last.
        let batch = if self.random.below(3) == 0 { 1 } else { pages.len() };
        let mut records = 0;
        for batch in Vec::from_iter(pages.iter().copied()).rchunks(batch) {
            for page in batch.iter().copied().filter(|page| mode.has_log() && is_journaled(page)) {
                let at = PAGE + records as usize * (PAGE + 8);
                self.push([Step::Write(Journal, at, journal_record(nonce, page, before.page(page)))]);
                records += 1;
            }
            if action != Action::Rollback {
                if mode.has_log() && is_synced {
                    self.push([Step::Write(Journal, 0, [JOURNAL_MAGIC.into(), words(&[records])].concat())]);
                }
                self.push([Step::Lock(Main, SHARED.start, Exclusive)]);
                self.write_pages(&after, batch.iter().copied());
            }
        }
        // `SQLITE_FCNTL_CHUNK_SIZE` extends the file ahead of the database.
        if action == Action::Commit && self.random.below(6) == 0 {
            self.push([Step::Truncate(Main, before.0.len().max(after.0.len()) + 2 * PAGE)]);
        }
        if action == Action::Fail {
            self.push([Step::Truncate(Main, before.0.len())]);
            self.write_pages(&before, pages.iter().copied().filter(is_journaled));
        }
        match mode {
            Mode::Delete => self.push([Step::Report(Event::Closed(Journal)), Step::Remove(Journal)]),
            Mode::Truncate => self.push([Step::Truncate(Journal, 0)]),
            Mode::Persist | Mode::Exclusive => self.push([Step::Write(Journal, 0, vec![0; 28])]),
            _ => {}
        }
        if action == Action::Commit {
            self.has_committed = true;
            self.push([Step::Committed]);
            if after.pages() < before.pages() {
                self.push([Step::Truncate(Main, after.0.len())]);
            }
        }
        if matches!(mode, Mode::Truncate | Mode::Persist) {
            self.push([Step::Report(Event::Closed(Journal))]);
        }
        if mode != Mode::Exclusive {
            self.push([Step::Lock(Main, SHARED.start, Unlocked)]);
        }
    }

    fn write_frames(&mut self, action: Action, disk: &Disk) {
        let (after, pages) = self.current(disk).changed(false, &mut self.random);
        let mut index = self.index.unwrap();
        self.push([Step::Lock(Index, WRITE.start, Exclusive)]);
        let resets = index.end.frames > 0 && index.backfilled == index.end.frames;
        if resets {
            index = index.reset(&mut self.random);
            self.push([Step::Publish(index)]);
        }
        if index.end.frames == 0 {
            let (header, start) =
                wal_header(if resets { index.end.salt } else { self.random.next_u64().to_le_bytes() });
            index.end = start;
            self.push([Step::Write(Wal, 0, header)]);
        }
        let mut late_headers = Vec::new();
        for &page in &pages {
            let is_commit = action != Action::Rollback && pages.last() == Some(&page);
            let at = index.end.offset() as usize;
            let frame = Frame { page, pages_after: if is_commit { after.pages() } else { 0 } };
            let mut header = index.end.advance(frame, after.page(page));
            // Once SQLite has overwritten a frame, it leaves the salts and checksums of the next ones to the commit.
            if self.spills && pages.first() != Some(&page) {
                late_headers.push(Step::Write(Wal, at, header.into()));
                header[8..].fill(0);
            }
            self.push([Step::Write(Wal, at, header.into()), Step::Write(Wal, at + 24, after.page(page).into())]);
        }
        if action != Action::Rollback {
            self.steps.extend(late_headers);
        }
        if action == Action::Commit {
            if self.connection == Some(Mode::PrivateWal) {
                self.push([Step::Committed]);
            }
            // `journal_size_limit` cuts the frames of before the reset off.
            if resets && self.random.below(2) == 0 {
                self.push([Step::Truncate(Wal, index.end.offset() as usize)]);
            }
            index.commits += 1;
            self.push([Step::Publish(index)]);
            if self.connection == Some(Mode::Wal) {
                self.push([Step::Committed]);
            }
        }
        self.push([Step::Lock(Index, WRITE.start, Unlocked)]);
    }

    fn checkpoint(&mut self, disk: &Disk) -> WalIndex {
        let (database, mut index) = (self.current(disk), self.index.unwrap());
        if index.backfilled < index.end.frames {
            let page_of = |frame: u32| word(disk.bytes(Wal), 32 + frame as usize * FRAME);
            let pages = BTreeSet::from_iter((index.backfilled..index.end.frames).map(page_of));
            index.attempted = index.end.frames;
            self.push([Step::Publish(index)]);
            self.write_pages(&database, pages.range(..=database.pages()).copied());
            index.backfilled = index.end.frames;
            self.push([Step::Truncate(Main, database.0.len()), Step::Publish(index)]);
        }
        index
    }

    fn close(&mut self, keeps_wal: bool, disk: &Disk) {
        let mode = self.connection.unwrap();
        if mode.is_wal() {
            self.push([Step::Lock(Main, SHARED.start, Exclusive)]);
            self.checkpoint(disk);
            if keeps_wal {
                self.push([Step::Truncate(Wal, 0)]);
            } else if mode == Mode::Wal {
                self.push([Step::Remove(Index)]);
            }
            self.push([Step::Lock(Index, ATTACHED.start, Unlocked), Step::Report(Event::Closed(Wal))]);
            if !keeps_wal {
                self.push([Step::Remove(Wal)]);
            }
        } else if mode == Mode::Exclusive && disk.names.contains_key(&Journal) {
            self.push([Step::Report(Event::Closed(Journal)), Step::Remove(Journal)]);
        }
        self.push([Step::Lock(Main, SHARED.start, Unlocked), Step::Report(Event::Closed(Main))]);
    }
}
