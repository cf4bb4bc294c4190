//! A directory with inotify, a database and a store, around production's cutter. The program runs between any two of
//! the cutter's calls.

mod host;
mod oracle;
mod start;

use super::program::{
    self, CURSOR, DATABASE, LARGE_BYTES, NAMED_LOG, Promise, SMALL_BYTES, Step, TEXT_LOG, WORKERS, name,
};
use crate::files::catalog::{Catalog, Change};
use crate::files::cut::{Cutter, Host as _, Inbox, Known, Touch, run_jobs};
use crate::files::entry::{Attributes, Hash, Kind, Stamp, Stat};
use crate::files::name::Name;
use crate::files::provisional::are_stored;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use host::Pin;
use oracle::History;
use start::Starts;
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::rc::Rc;

const CUTS: usize = 40;
/// Of each worker. The program runs during every scan, so with frequent overflows its tree would grow exponentially.
const REQUESTS_MAX: u64 = 200;
/// As in the kernel, writes within one tick share their time.
const TICK_MS: u64 = 4;
const BUSY_MS: u64 = 12_000;
const BUSY_STEP_MS: u64 = 20;
/// This exceeds the number of notes that one cut may take.
const BRIEF_FILES: u64 = 140;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    RowWithoutFile,
    FileWithoutCommit,
    LostWrite,
    LostDeletion,
    NoPack,
    WaitForLog,
    Stuck,
    OtherTree,
    Wiped,
    TornFile,
    NeverExisted,
    FalseVerdict,
    LeftStopped,
    MixedStart,
}

#[derive(Default)]
struct Inode {
    /// `None` for a folder.
    bytes: Option<Rc<RefCell<Vec<u8>>>>,
    changed_ms: u64,
    is_unreadable: bool,
}

#[derive(Default)]
struct Commit {
    /// The files that its rows name.
    files: BTreeSet<Name>,
    count: u64,
    time_ms: u64,
}

struct Response {
    ticket: u64,
    commit: usize,
    promise: Promise,
}

/// What differs between seeds, besides the pace.
struct Setting {
    may_pause: bool,
    is_disk_full: bool,
    /// How often the program may run during one request to the store.
    link_steps: u64,
    busy_task: Option<u64>,
    has_brief_files: bool,
}

impl Setting {
    fn draw(mut random: SplitMix) -> Self {
        Self {
            may_pause: random.below(3) == 0,
            is_disk_full: random.below(5) == 0,
            link_steps: if random.below(3) == 0 { 20 } else { 5 },
            busy_task: (random.below(2) == 0).then(|| random.next_u64()),
            has_brief_files: random.below(10) == 0,
        }
    }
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
    commits: Vec<Commit>,
    /// The version of that file.
    cursor: u64,
    /// The commit that has imported each spooled file.
    imports: BTreeMap<Name, usize>,
    ceiling: usize,
    sent: usize,
    stored: Catalog,
    chunks: BTreeMap<Hash, Vec<u8>>,
    history: History,
    starts: Starts,
    /// Those that the cuts have made durable on the disk.
    recorded_deletions: BTreeSet<Name>,
    is_protected: bool,
    setting: Setting,
    is_suspended: bool,
    notes_in_pause: u32,
    /// Until then, a task of the program writes between any two calls.
    busy_until_ms: u64,
    /// So many of the next notes fall within the life of a file and its row.
    brief_files: u64,
    held: Vec<Response>,
    confirmed: Vec<Promise>,
    points: u64,
    is_wiping: bool,
    violations: BTreeSet<Violation>,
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
            commits: vec![Commit::default()],
            cursor: 0,
            imports: BTreeMap::new(),
            ceiling: 0,
            sent: 0,
            stored: Catalog::default(),
            chunks: BTreeMap::new(),
            history: History::default(),
            starts: Starts::new(seed),
            recorded_deletions: BTreeSet::new(),
            is_protected: true,
            setting: Setting::draw(SplitMix::new(!seed)),
            is_suspended: false,
            notes_in_pause: 0,
            busy_until_ms: 0,
            brief_files: 0,
            held: Vec::new(),
            confirmed: Vec::new(),
            points: 0,
            is_wiping: false,
            violations: BTreeSet::new(),
        }
    }

    fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.violations.insert(violation);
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

    fn open(&self, path: &Name) -> io::Result<(Stat, Pin)> {
        let stat = self.stat_now(path).ok_or(ErrorKind::NotFound)?;
        match &self.inodes[self.paths[path]] {
            Inode { bytes: Some(bytes), is_unreadable: false, .. } => Ok((stat, Pin::of(bytes))),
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

    fn contents(&mut self, path: &Name) -> RefMut<'_, Vec<u8>> {
        self.change(path).bytes.get_or_insert_default().borrow_mut()
    }

    fn commit(&mut self, commit: Commit) {
        self.now_ms = commit.time_ms;
        self.commits.push(commit);
    }

    /// Whether the gate has no file left to wait for.
    fn passes(&self, ticket: u64) -> bool {
        let lists = self.inbox.unsent_commits(ticket);
        let is_stored = |commits| are_stored(commits, |_| Some(self.sent as u64));
        self.inbox.covers(ticket) && lists.as_ref().is_none_or(|it| it.iter().any(|cut| is_stored(&cut.commits)))
    }

    fn perform(&mut self, step: Step) {
        let Commit { files: rows, count, .. } = &self.commits[self.commits.len() - 1];
        let (count, time_ms) = (*count, self.now_ms + 1);
        match step {
            Step::MakeFolder(path) => _ = self.change(&path),
            Step::Write(path, version, bytes) => {
                *self.contents(&path) = version.to_le_bytes().into_iter().cycle().take(bytes).collect();
            }
            Step::Append(path, bytes) => self.contents(&path).extend(bytes),
            Step::Patch(path, at, version) => {
                let mut bytes = self.contents(&path);
                let length = bytes.len().max(at + SMALL_BYTES);
                bytes.resize(length, 0);
                bytes[at..at + SMALL_BYTES].copy_from_slice(&version.to_le_bytes());
            }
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
            Step::AddRow(file) => self.commit(Commit { files: rows | &[file].into(), count, time_ms }),
            Step::DeleteRow(file) => self.commit(Commit { files: rows - &[file].into(), count, time_ms }),
            Step::Import(file) => {
                self.commit(Commit { files: rows.clone(), count, time_ms });
                self.imports.insert(file, self.commits.len() - 1);
            }
            Step::MoveCursor if count < self.cursor => {
                self.commit(Commit { files: rows.clone(), count: self.cursor, time_ms });
            }
            Step::MoveCursor => {
                self.cursor += 1;
                self.perform(Step::Write(name(CURSOR), self.cursor, SMALL_BYTES));
            }
            Step::CreateDatabase(file) => {
                self.databases.insert(file);
                self.inbox.events.has_new_members = true;
            }
            Step::DeleteDatabase(file) => {
                self.databases.remove(&file);
                self.history.delete_database(file.clone());
                self.departed.push(file);
                self.inbox.events.has_new_members = true;
            }
            Step::Respond(promise) => {
                self.held.push(Response { ticket: self.inbox.ticket(), commit: self.commits.len() - 1, promise });
            }
        }
        for path in std::mem::take(&mut self.touched) {
            self.remember(&path);
            self.starts.journal.note_event(path.clone(), self.inbox.next_pass());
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
        if let Some(task) = self.setting.busy_task
            && self.now_ms < self.busy_until_ms
            && !self.is_suspended
        {
            self.now_ms += BUSY_STEP_MS;
            program::busy(task, self.now_ms).into_iter().for_each(|step| self.perform(step));
        }
        if self.random.below(100) < self.pace && !self.is_suspended {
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
        // Beside a pending file, only the disk keeps a deletion. The response may outlast that file, waiting for its commit.
        for response in self.held.iter_mut().filter(|it| self.inbox.covers(it.ticket)) {
            if let Promise::Deleted(file) = &response.promise
                && !self.stored.pending.is_empty()
            {
                if self.stored.entries.contains_key(file) && !self.recorded_deletions.contains(file) {
                    self.violations.insert(Violation::LostDeletion);
                }
                response.promise = Promise::Commit;
            }
        }
        let mut held = std::mem::take(&mut self.held);
        let released = Vec::from_iter(held.extract_if(.., |it| self.passes(it.ticket) && it.commit <= self.sent));
        self.held = held;
        if !released.is_empty() {
            self.confirmed.extend(
                released
                    .into_iter()
                    .map(|it| it.promise)
                    .filter(|it| self.is_protected || !matches!(it, Promise::WholeVersion(..))),
            );
            self.check_crash_point();
        }
    }

    fn stat_now(&self, path: &Name) -> Option<Stat> {
        let number = *self.paths.get(path)?;
        let Inode { bytes, changed_ms, .. } = &self.inodes[number];
        let kind = if bytes.is_some() { Kind::File } else { Kind::Directory };
        let (bytes, changed_ns) =
            (bytes.as_ref().map_or(0, |bytes| bytes.borrow().len()) as u64, *changed_ms as i64 * 1_000_000);
        let stamp = Stamp { inode: number as u64, bytes, changed_ns, ..Stamp::default() };
        Some(Stat { kind, attributes: Attributes::default(), stamp })
    }
}

/// Whether this seed pauses a program that also commits all the time.
pub(super) fn pauses_beside_commits(seed: u64) -> bool {
    let Setting { may_pause, busy_task, .. } = World::new(seed).setting;
    may_pause && busy_task.is_some_and(|task| task % program::BUSY_TASKS == program::STORE_AND_COMMITS)
}

/// Returns the number of crash points.
pub(super) fn simulate(seed: u64) -> Result<u64, BTreeSet<Violation>> {
    let mut cutter = Cutter::new(World::new(seed), Catalog::default(), Known::default(), LARGE_BYTES as u64 - 1);
    let mut uploading = Vec::new();
    let mut run = |cutter: &mut Cutter<World>, cuts: usize| {
        for _ in 0..cuts {
            (0..10).for_each(|_| cutter.host.advance());
            let World { random, pace, .. } = &mut cutter.host;
            let finished = Vec::from_iter(uploading.extract_if(.., |_| random.below(3) == 0 || *pace == 0));
            let jobs = cutter.pending.next_batch(&cutter.catalog, 0, true);
            uploading.extend(run_jobs(&mut cutter.host, jobs).expect("the store does not fail"));
            cutter.add_logs();
            if !finished.is_empty() || !cutter.host.inbox.events.is_empty() || cutter.has_work() {
                cutter.cut(finished).expect("the store does not fail");
            }
        }
    };
    // As in production, the first cut records the window.
    cutter.add_change(Change::Retention(None));
    run(&mut cutter, 1);
    program::install().into_iter().for_each(|step| cutter.host.perform(step));
    run(&mut cutter, 4);
    cutter.host.pace = [4, 10, 15][seed as usize % 3];
    run(&mut cutter, CUTS / 8);
    if pauses_beside_commits(seed) {
        // The other requests would keep some file pending, and such a state promises no order.
        cutter.host.pace = 0;
        run(&mut cutter, 2);
    }
    cutter.host.busy_until_ms = cutter.host.setting.busy_task.map_or(0, |_| cutter.host.now_ms + BUSY_MS);
    run(&mut cutter, CUTS - CUTS / 8);
    cutter.host.busy_until_ms = 0;
    if cutter.host.setting.has_brief_files {
        cutter.host.brief_files = BRIEF_FILES;
        cutter.host.perform(Step::Write(name("jobs"), 0, SMALL_BYTES));
        run(&mut cutter, 3);
        cutter.host.brief_files = 0;
    }

    cutter.host.pace = 0;
    (0..10).for_each(|_| cutter.host.sleep(1));
    run(&mut cutter, 8);
    let world = &mut cutter.host;
    let tree = BTreeMap::from_iter(world.paths.keys().map(|path| (path.clone(), world.local(path))));
    world.require(world.held.is_empty() && world.is_protected && world.stored.torn.is_empty(), Violation::Stuck);
    world.require(world.stored_tree() == tree, Violation::OtherTree);

    // `rm -r`, some minutes later.
    world.is_wiping = true;
    world.now_ms += 600_000;
    world.advance();
    let mut steps = Vec::from_iter(tree.keys().rev().cloned().map(Step::Unlink));
    steps.insert(world.random.below(steps.len() as u64) as usize, Step::DeleteDatabase(name(DATABASE)));
    for steps in steps.chunks(5) {
        steps.iter().for_each(|step| cutter.host.perform(step.clone()));
        run(&mut cutter, 2);
    }
    let world = &mut cutter.host;
    world.require(
        world.stored_tree() == tree && !world.stored.deleted_databases.contains_key(&name(DATABASE)),
        Violation::Wiped,
    );
    if world.violations.is_empty() { Ok(world.points) } else { Err(world.violations.clone()) }
}
