//! A directory with inotify, a database and a store, around production's cutter. The program runs between any two of
//! the cutter's calls.

use super::program::{self, LARGE_BYTES, NAMED_LOG, Promise, Step, TEXT_LOG, WORKERS, name};
use crate::error::Result;
use crate::files::catalog::{Catalog, Cut};
use crate::files::cut::{Cutter, Host, Inbox, Job, Known, Lag, Note, Touch, Upload, Uploaded};
use crate::files::entry::{Attributes, Content, Kind, Stamp, Stat};
use crate::files::name::Name;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};

const CUTS: usize = 40;
/// Of each worker. The program runs during every scan, so with frequent overflows its tree would grow exponentially.
const REQUESTS_MAX: u64 = 200;
/// As in the kernel, writes within one tick share their time.
const TICK_MS: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    RowWithoutFile,
    LostWrite,
    LostDeletion,
    NoPack,
    WaitForLog,
    Stuck,
    OtherTree,
    Wiped,
}

#[derive(Default)]
struct Inode {
    /// `None` for a folder.
    bytes: Option<Vec<u8>>,
    changed_ms: u64,
    is_unreadable: bool,
}

struct Response {
    ticket: u64,
    commit: usize,
    promise: Promise,
}

struct World {
    random: SplitMix,
    now_ms: u64,
    /// How often the program runs between two calls, in percent.
    pace: u64,
    paths: BTreeMap<Name, usize>,
    inodes: Vec<Inode>,
    watched: BTreeSet<Name>,
    /// The paths whose events follow the current step.
    touched: Vec<Name>,
    inbox: Inbox,
    workers: [(u64, VecDeque<Step>); WORKERS],
    databases: BTreeSet<Name>,
    departed: Vec<Name>,
    /// The files that the rows name, after each commit.
    commits: Vec<BTreeSet<Name>>,
    ceiling: usize,
    sent: usize,
    stored: Catalog,
    held: Vec<Response>,
    confirmed: Vec<Promise>,
    points: u64,
    is_wiping: bool,
    violation: Option<Violation>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: SplitMix::new(seed),
            now_ms: 100_000,
            pace: 0,
            paths: BTreeMap::new(),
            inodes: Vec::new(),
            watched: BTreeSet::new(),
            touched: Vec::new(),
            inbox: Inbox::new(100_000),
            workers: Default::default(),
            databases: BTreeSet::new(),
            departed: Vec::new(),
            commits: vec![BTreeSet::new()],
            ceiling: 0,
            sent: 0,
            stored: Catalog::default(),
            held: Vec::new(),
            confirmed: Vec::new(),
            points: 0,
            is_wiping: false,
            violation: None,
        }
    }

    fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.violation.get_or_insert(violation);
        }
    }

    fn version(&self, file: &Name) -> Option<u64> {
        let Content::Inline(bytes) = &self.stored.entries.get(file)?.content else { return None };
        Some(u64::from_le_bytes(*bytes.first_chunk()?))
    }

    /// Restores the store as it is.
    fn check_crash_point(&mut self) {
        self.points += 1;
        if self.is_wiping {
            return;
        }
        let has_files =
            self.commits[self.sent].iter().all(|it| self.version(it).is_some() || self.stored.pending.contains(it));
        self.require(has_files, Violation::RowWithoutFile);
        let has_pack = self.stored.entries.keys().any(|it| it.bytes().starts_with(b"pack-"));
        self.require(has_pack || self.stored.cuts == 0, Violation::NoPack);
        for promise in self.confirmed.clone() {
            match promise {
                Promise::Version(file, version) => {
                    self.require(self.version(&file) >= Some(version), Violation::LostWrite)
                }
                Promise::Starts(file, start) => {
                    let stored = self.stored.entries.get(&file).map(|entry| &entry.content);
                    self.require(
                        matches!(stored, Some(Content::Inline(bytes)) if bytes.starts_with(start)),
                        Violation::LostWrite,
                    );
                }
                Promise::Deleted(file) => {
                    self.require(!self.stored.has(&file) || !self.stored.pending.is_empty(), Violation::LostDeletion);
                }
                Promise::DatabaseDeleted(file) => {
                    self.require(self.stored.deleted_databases.contains_key(&file), Violation::LostDeletion);
                }
                Promise::Commit => {}
            }
        }
    }

    fn notify(&mut self, path: &Name, touch: Touch) {
        let overflows = self.pace > 0 && self.random.below(60) == 0;
        if overflows {
            self.inbox.overflow();
        } else if self.watched.contains(&path.parent().unwrap_or_default()) {
            let (ticket, file) = (self.inbox.ticket(), self.open(path));
            self.inbox.add(path.clone(), touch, |_| file);
            let may_lag = *path == name(NAMED_LOG) || (*path == name(TEXT_LOG) && !self.is_wiping);
            self.require(!may_lag || self.inbox.ticket() == ticket, Violation::WaitForLog);
        }
    }

    fn open(&self, path: &Name) -> io::Result<(Stat, Vec<u8>)> {
        let stat = self.stat_now(path).ok_or(ErrorKind::NotFound)?;
        match &self.inodes[self.paths[path]] {
            Inode { bytes: Some(bytes), is_unreadable: false, .. } => Ok((stat, bytes.clone())),
            _ => Err(ErrorKind::PermissionDenied.into()),
        }
    }

    fn change(&mut self, path: &Name) -> &mut Inode {
        self.touched.push(path.clone());
        let number = *self.paths.entry(path.clone()).or_insert(self.inodes.len());
        self.inodes.resize_with(self.inodes.len().max(number + 1), Inode::default);
        self.inodes[number].changed_ms = self.now_ms / TICK_MS * TICK_MS;
        &mut self.inodes[number]
    }

    fn perform(&mut self, step: Step) {
        let rows = &self.commits[self.commits.len() - 1];
        match step {
            Step::MakeFolder(path) => _ = self.change(&path),
            Step::Write(path, version, bytes) => {
                self.change(&path).bytes = Some(version.to_le_bytes().into_iter().cycle().take(bytes).collect());
            }
            Step::Append(path, bytes) => self.change(&path).bytes.get_or_insert_default().extend(bytes),
            Step::Close(path) => self.notify(&path, Touch::Closed),
            Step::Rename(from, to) => {
                self.perform(Step::Link(from.clone(), to));
                self.perform(Step::Unlink(from));
            }
            Step::Link(from, to) => {
                self.paths.insert(to.clone(), self.paths[&from]);
                self.change(&to);
            }
            Step::Unlink(path) => {
                self.change(&path);
                self.paths.remove(&path);
            }
            Step::SetReadable(path, is_readable) => self.change(&path).is_unreadable = !is_readable,
            Step::AddRow(file) => self.commits.push(rows | &[file].into()),
            Step::DeleteRow(file) => self.commits.push(rows - &[file].into()),
            Step::CreateDatabase(file) => {
                self.databases.insert(file);
                self.inbox.events.has_new_members = true;
            }
            Step::DeleteDatabase(file) => {
                self.databases.remove(&file);
                self.departed.push(file);
                self.inbox.events.has_new_members = true;
            }
            Step::Respond(promise) => {
                self.held.push(Response { ticket: self.inbox.ticket(), commit: self.commits.len() - 1, promise });
            }
        }
        for path in std::mem::take(&mut self.touched) {
            self.notify(&path, Touch::Changed);
        }
    }

    fn run_worker(&mut self, worker: usize) {
        let choice = self.random.next_u64();
        let (number, steps) = &mut self.workers[worker];
        let awaits_pack = worker == WORKERS - 1 && !self.stored.entries.contains_key(&name(format!("pack-{number}")));
        if steps.is_empty() && self.pace > 0 && *number < REQUESTS_MAX && !awaits_pack {
            *number += 1;
            *steps = program::request(worker, *number, choice).into();
        }
        if let Some(step) = steps.pop_front() {
            self.perform(step);
        }
    }

    /// Lets the program, the replicator and the gate run.
    fn advance(&mut self) {
        self.now_ms += self.random.below(2);
        if self.random.below(100) < self.pace {
            let worker = self.random.below(WORKERS as u64) as usize;
            for _ in 0..=self.random.below(4) {
                self.run_worker(worker);
            }
        }
        self.inbox.mark_drained(self.now_ms);
        if self.inbox.is_settled() {
            self.ceiling = self.commits.len() - 1;
        }
        let sends = self.random.below(8) == 0 || self.pace == 0;
        if sends && self.sent < self.ceiling {
            self.sent = self.ceiling;
            self.check_crash_point();
        }
        // Beside a pending file, a deletion is not promised. The response may outlast that file, waiting for its commit.
        for response in self.held.iter_mut().filter(|it| self.inbox.covers(it.ticket)) {
            if matches!(response.promise, Promise::Deleted(_)) && !self.stored.pending.is_empty() {
                response.promise = Promise::Commit;
            }
        }
        let released =
            Vec::from_iter(self.held.extract_if(.., |it| self.inbox.covers(it.ticket) && it.commit <= self.sent));
        if !released.is_empty() {
            self.confirmed.extend(released.into_iter().map(|it| it.promise));
            self.check_crash_point();
        }
    }

    fn stat_now(&self, path: &Name) -> Option<Stat> {
        let number = *self.paths.get(path)?;
        let Inode { bytes, changed_ms, .. } = &self.inodes[number];
        let kind = if bytes.is_some() { Kind::File } else { Kind::Directory };
        let (bytes, changed_ns) = (bytes.as_ref().map_or(0, Vec::len) as u64, *changed_ms as i64 * 1_000_000);
        let stamp = Stamp { inode: number as u64, bytes, changed_ns, ..Stamp::default() };
        Some(Stat { kind, attributes: Attributes::default(), stamp })
    }

    fn stored_tree(&self) -> BTreeMap<Name, Content> {
        self.stored.entries.iter().map(|(path, entry)| (path.clone(), entry.content.clone())).collect()
    }
}

fn uploaded((stat, bytes): (Stat, Vec<u8>)) -> Uploaded {
    Uploaded { stat, content: Content::Inline(bytes.into()), is_torn: false }
}

impl Host for World {
    type Commits = usize;
    type Pin = Vec<u8>;

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn latest_ms(&self) -> u64 {
        self.now_ms
    }

    fn pause(&mut self, ms: u64) {
        self.now_ms += ms;
        (0..WORKERS).for_each(|worker| self.run_worker(worker));
    }

    fn inbox<T>(&mut self, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        self.advance();
        use_it(&mut self.inbox)
    }

    fn note(&mut self) -> Note<usize> {
        self.advance();
        let (databases, departed) = (self.databases.clone(), std::mem::take(&mut self.departed));
        Note { databases, departed, commits: self.commits.len() - 1, is_complete: true, is_failing: false }
    }

    fn release(&mut self, commit: &usize) {
        self.ceiling = self.ceiling.max(*commit);
    }

    fn is_replicated(&self, commit: &usize) -> bool {
        self.sent >= *commit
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

    fn pin(&mut self, path: &Name) -> io::Result<(Stat, Vec<u8>)> {
        self.advance();
        self.open(path)
    }

    fn lag(&self, path: &Name) -> Lag {
        match path.bytes() {
            bytes if bytes == NAMED_LOG.as_bytes() => Lag::Everything,
            bytes if bytes.ends_with(b".log") => Lag::AppendedText,
            _ => Lag::Nothing,
        }
    }

    fn upload(&mut self, files: Vec<Upload<Vec<u8>>>) -> Result<Vec<io::Result<Uploaded>>> {
        (0..5).for_each(|_| self.advance());
        Ok(files.into_iter().map(|file| Ok(uploaded((file.stat, file.pin)))).collect())
    }

    fn keep(&mut self, _: &Content) -> bool {
        true
    }

    fn append(&mut self, cut: &Cut) -> Result<()> {
        (0..5).for_each(|_| self.advance());
        self.stored.apply(cut);
        self.check_crash_point();
        Ok(())
    }

    fn require_in_place(&self) -> Result<()> {
        Ok(())
    }
}

/// Returns the number of crash points.
pub(super) fn simulate(seed: u64) -> std::result::Result<u64, Violation> {
    let mut cutter = Cutter::new(World::new(seed), Catalog::default(), Known::default(), LARGE_BYTES as u64 - 1);
    let mut uploading = Vec::<(Job, io::Result<Uploaded>)>::new();
    let mut run = |cutter: &mut Cutter<World>, cuts: usize| {
        for _ in 0..cuts {
            (0..10).for_each(|_| cutter.host.advance());
            let World { random, pace, .. } = &mut cutter.host;
            let finished = Vec::from_iter(uploading.extract_if(.., |_| random.below(3) == 0 || *pace == 0));
            for job in cutter.pending.next_batch(0, true) {
                let read = cutter.host.pin(&job.name);
                uploading.push((job, read.map(uploaded)));
            }
            cutter.add_logs();
            if !finished.is_empty() || !cutter.host.inbox.events.is_empty() || cutter.has_work() {
                cutter.cut(finished).expect("the store does not fail");
            }
        }
    };
    run(&mut cutter, 1);
    program::install().into_iter().for_each(|step| cutter.host.perform(step));
    run(&mut cutter, 2);
    cutter.host.pace = [4, 10, 15][seed as usize % 3];
    run(&mut cutter, CUTS);

    cutter.host.pace = 0;
    (0..10).for_each(|_| cutter.host.pause(1));
    run(&mut cutter, 8);
    let world = &mut cutter.host;
    let content = |inode: &Inode| inode.bytes.clone().map_or(Content::Directory, |bytes| Content::Inline(bytes.into()));
    let tree =
        BTreeMap::from_iter(world.paths.iter().map(|(path, number)| (path.clone(), content(&world.inodes[*number]))));
    world.require(world.held.is_empty() && world.stored.pending.is_empty(), Violation::Stuck);
    world.require(world.stored_tree() == tree, Violation::OtherTree);

    // `rm -r`, some minutes later.
    world.is_wiping = true;
    world.now_ms += 600_000;
    world.advance();
    let mut steps = Vec::from_iter(tree.keys().rev().cloned().map(Step::Unlink));
    steps.insert(world.random.below(steps.len() as u64) as usize, Step::DeleteDatabase(name("app.db")));
    for steps in steps.chunks(5) {
        steps.iter().for_each(|step| cutter.host.perform(step.clone()));
        run(&mut cutter, 2);
    }
    let world = &mut cutter.host;
    world.require(
        world.stored_tree() == tree && !world.stored.deleted_databases.contains_key(&name("app.db")),
        Violation::Wiped,
    );
    world.violation.map_or(Ok(world.points), Err)
}
