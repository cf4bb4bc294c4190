//! The cutter's calls. The program runs before each, and during a read or a request.

use super::{Violation, World};
use crate::error::Result;
use crate::files::catalog::{Catalog, Cut};
use crate::files::cut::{Host, Inbox, Lag, Note, Pending, Piece, Reader};
use crate::files::entry::{Chunk, Content, Hash, Pinned, Stat};
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use crate::files::summary::Summary;
use crate::files::tests::program::{DATABASE, NAMED_LOG, PAGE_BYTES, WORKERS, brief_file, name};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::rc::Rc;

/// One finds a later commit, one takes it, and one checks that.
const NOTES_IN_PAUSE_MAX: u32 = 3;

pub(super) enum Pin {
    Copy(Vec<u8>),
    Open(Rc<RefCell<Vec<u8>>>),
}

impl Pin {
    pub fn of(file: &Rc<RefCell<Vec<u8>>>) -> Self {
        if file.borrow().len() < PAGE_BYTES { Self::Copy(file.borrow().clone()) } else { Self::Open(file.clone()) }
    }
}

impl Pinned for Pin {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        match self {
            Self::Copy(bytes) => bytes.read(range),
            Self::Open(file) => file.borrow().read(range),
        }
    }

    fn is_copy(&self) -> bool {
        matches!(self, Self::Copy(_))
    }
}

impl World {
    fn note_in_pause(&mut self) {
        self.notes_in_pause += u32::from(self.is_suspended);
        self.require(self.notes_in_pause <= NOTES_IN_PAUSE_MAX, Violation::LeftStopped);
    }

    fn cross_link(&mut self) {
        self.require(!self.is_suspended, Violation::LeftStopped);
        (0..self.setting.link_steps).for_each(|_| self.advance());
    }
}

impl Reader for World {
    type Pin = Pin;
    type Spool = ();

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn pin(&mut self, path: &Name) -> io::Result<(Stat, Pin)> {
        self.advance();
        self.open(path)
    }

    fn read(&mut self, pin: &Pin, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for start in range.clone().step_by(PAGE_BYTES) {
            if !pin.is_copy() {
                self.advance();
            }
            bytes.extend(pin.read(start..range.end.min(start + PAGE_BYTES as u64))?);
        }
        Ok(bytes)
    }

    fn copy(&mut self, (): &mut (), bytes: Vec<u8>) -> Option<Pin> {
        (!self.setting.is_disk_full).then_some(Pin::Copy(bytes))
    }

    fn suspend(&mut self) -> bool {
        self.advance();
        self.is_suspended = self.setting.may_pause;
        self.is_suspended
    }

    fn resume(&mut self) {
        self.is_suspended = false;
        self.notes_in_pause = 0;
    }

    fn is_stored(&self, hash: Hash) -> bool {
        self.chunks.contains_key(&hash)
    }

    fn upload(&mut self, pieces: Vec<Piece<'_, Pin>>) -> Result<Vec<io::Result<Vec<Chunk>>>> {
        let upload = |piece: Piece<'_, Pin>| {
            let hash = match piece.checked_hash() {
                Some(hash) if self.is_stored(hash) => hash,
                _ => {
                    self.cross_link();
                    let (hash, bytes) = piece.load(|pin, range| self.read(pin, range))?;
                    self.chunks.insert(hash, bytes);
                    hash
                }
            };
            Ok(vec![Chunk { id: hash, hash, bytes: piece.bytes() as u32 }])
        };
        Ok(pieces.into_iter().map(upload).collect())
    }
}

impl Host for World {
    type Commits = usize;
    type Reader = Self;

    fn reader(&mut self) -> &mut Self {
        self
    }

    fn latest_ms(&self) -> u64 {
        self.now_ms
    }

    fn sleep(&mut self, ms: u64) {
        self.require(!self.is_suspended, Violation::LeftStopped);
        self.now_ms += ms;
        (0..WORKERS).for_each(|worker| self.run_worker(worker));
    }

    fn inbox<T>(&mut self, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        self.advance();
        use_it(&mut self.inbox)
    }

    fn note(&mut self) -> Note<usize> {
        self.note_in_pause();
        self.advance();
        self.brief_files = self.brief_files.saturating_sub(1);
        let [before, after] = if self.brief_files > 0 { brief_file(self.brief_files) } else { Default::default() };
        before.into_iter().for_each(|step| self.perform(step));
        let (databases, departed) = (self.databases.clone(), std::mem::take(&mut self.departed));
        let commits = self.commits.len() - 1;
        after.into_iter().for_each(|step| self.perform(step));
        Note { databases, departed, commits, is_complete: true, is_failing: false }
    }

    fn release(&mut self, commit: &usize) {
        self.ceiling = self.ceiling.max(*commit);
        // The next job's file keeps the later commits from being sent with these.
        if self.brief_files > 0 {
            self.sent = self.ceiling;
            self.check_crash_point();
        }
    }

    fn is_replicated(&self, commit: &usize) -> bool {
        self.sent >= *commit
    }

    fn unsent(&self, commit: &usize) -> Vec<Unsent> {
        let (stored, needed) = (self.sent as u64, *commit as u64);
        Vec::from_iter((stored < needed).then(|| Unsent { database: name(DATABASE), stored, needed }))
    }

    fn awaits_first_upload(&self, _: &usize) -> bool {
        false
    }

    fn note_if_later(&mut self, commit: &usize) -> Option<Note<usize>> {
        self.note_in_pause();
        self.advance();
        let (databases, commits) = (self.databases.clone(), self.commits.len() - 1);
        (commits > *commit).then(|| Note {
            databases,
            departed: Vec::new(),
            commits,
            is_complete: true,
            is_failing: false,
        })
    }

    fn last_commits(&self, _: BTreeSet<&Name>) -> BTreeMap<Name, u64> {
        [(name(DATABASE), self.sent as u64)].into()
    }

    fn stat(&mut self, path: &Name) -> io::Result<Option<Stat>> {
        self.advance();
        Ok(self.stat_now(path))
    }

    fn list(&mut self, folder: &Name) -> io::Result<Vec<Name>> {
        self.watched.insert(folder.clone());
        self.advance();
        let below = folder.below(&self.paths).map(|(path, _)| path.clone());
        let names = Vec::from_iter(below.filter(|path| path.parent().unwrap_or_default() == *folder));
        Ok(names)
    }

    fn read_link(&mut self, _: &Name) -> io::Result<Vec<u8>> {
        unreachable!("the program creates no symbolic link")
    }

    fn lag(&self, path: &Name) -> Lag {
        match path.bytes() {
            bytes if bytes == NAMED_LOG.as_bytes() => Lag::Everything,
            bytes if bytes.ends_with(b".log") => Lag::AppendedText,
            _ => Lag::Nothing,
        }
    }

    fn record_deletions(&mut self, names: Vec<Name>) {
        self.advance();
        self.recorded_deletions.extend(names);
    }

    fn report(&mut self, catalog: &Catalog, pending: &Pending) {
        self.advance();
        self.is_protected = Summary::of("", catalog, pending, self.setting.may_pause).condition.is_none();
    }

    fn keep(&mut self, _: &Content) -> bool {
        true
    }

    fn append(&mut self, cut: &Cut) -> Result<()> {
        self.cross_link();
        self.stored.apply(cut);
        self.check_crash_point();
        self.check_existence();
        self.check_start();
        Ok(())
    }

    fn require_in_place(&self) -> Result<()> {
        Ok(())
    }
}
