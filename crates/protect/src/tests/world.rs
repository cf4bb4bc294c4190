//! One simulated run, and its checks.

mod max_wait;

use super::capture::{Capture, restore};
use super::disk::{Content, Disk, ROOT, SharedDisk};
use super::program::{EXCLUDED, NESTED, Program};
use crate::driver::{Driver, Host};
use crate::error::{Error, Result};
use crate::machine::{Decision, Input, Member, Origin, Round, TICK_MS, Unlogged};
use crate::tree::Tree;
use crate::tree::classify::with_suffix;
use crate::tree::exclude::Exclusions;
use highwater_base::Random as _;
use highwater_client::code::Code;
use highwater_objects::memory::{Conditions, MemoryStore};
use highwater_sqlite::capture::Condition;
use highwater_sqlite::capture::hold::{self, Hold, Progress};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

const TURN_MS: u64 = 50;
const FAULTY_TURNS: u64 = 120;
/// Longer than the replicator's longest wait between two attempts.
const HEALING_TURNS: u64 = 2_000;
const GATE_TIMEOUT_MS: u64 = 1_500;
const PRIVATE_FILES: [&str; 5] = ["-wal", "-shm", "-capture/lock", "-capture/state.json", "-capture/mirror"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// A response passed a commit that a restore would lack.
    UnreplicatedCommit(PathBuf),
    /// A response passed a deletion, and the history lacks a commit that was logged before it.
    IncompleteHistory(PathBuf),
    /// A response passed a commit to a database that had been deleted.
    CommitToDeleted(PathBuf),
    /// A response confirmed a database that the machine which has taken over does not know.
    ConfirmedAfterTakeover(PathBuf),
    /// It is neither protected, excluded nor reported.
    UnaccountedPath(PathBuf),
    /// A response passed although the run knew that it had ended.
    PassedAfterStop,
    /// A response was reset, or still held, although `--gate-max-wait` had to let it pass.
    Unavailable,
    ForeignStream,
    StopWithoutReason,
    /// A program was stopped that had done nothing wrong.
    NeedlessStop(Error),
    /// No response passes although the faults have ended.
    Stuck,
}

type Checked = std::result::Result<(), Violation>;
type Handle = Rc<RefCell<Capture>>;

struct SimulatedHost {
    disk: Rc<RefCell<Disk>>,
    store: Arc<MemoryStore>,
    program: Program,
    is_running: bool,
    is_stopped: bool,
    /// No capture folder can be created.
    is_disk_full: bool,
    /// Every capture that has left.
    left: Vec<Handle>,
    trace: Vec<&'static str>,
}

impl Host for SimulatedHost {
    type Handle = Handle;

    fn start(&mut self, file: &Path) -> Result<Option<Handle>> {
        if self.is_disk_full {
            self.trace.push("postpone");
            return Err(Error::Capture(Condition::coded(Code::DiskFull, file.display())));
        }
        let mut disk = self.disk.borrow_mut();
        // The program does not wait for the driver.
        let is_closed = disk.files.get(file).is_some_and(|inode| !disk.inodes[*inode].is_open);
        if self.is_running && is_closed && self.program.chance(15) {
            self.trace.push("rotate before a start");
            self.program.rotate(&mut disk, file);
        }
        for suffix in PRIVATE_FILES {
            disk.create(&with_suffix(file, suffix), Content::Private);
        }
        Ok(Some(Rc::new(RefCell::new(Capture::new(&self.store, &disk, file, self.program.random.next_u64())))))
    }

    fn wake(&mut self, capture: &Handle) {
        self.trace.push("wake");
        capture.borrow_mut().is_asleep = false;
    }

    fn try_sleep(&mut self, capture: &Handle) -> bool {
        let is_settled = self.has_nothing_pending(capture);
        self.trace.extend(is_settled.then_some("sleep"));
        capture.borrow_mut().is_asleep = is_settled;
        is_settled
    }

    fn keep_awake(&mut self, capture: &Handle, _: bool) {
        capture.borrow_mut().is_asleep = false;
    }

    fn check_sleep(&mut self, capture: &Handle) -> bool {
        self.has_nothing_pending(capture)
    }

    fn remove_if_deleted(&mut self, handle: &Handle) -> bool {
        let (mut disk, mut capture) = (self.disk.borrow_mut(), handle.borrow_mut());
        if capture.inode.is_some_and(|inode| disk.inodes[inode].is_open) {
            return false;
        }
        // The program does not wait for the driver.
        if self.program.chance(10) {
            self.trace.push("rename during a step");
            self.program.rename(&mut disk, &capture.file);
        }
        if disk.files.contains_key(&capture.file) {
            return false;
        }
        for suffix in PRIVATE_FILES {
            disk.unlink(&with_suffix(&capture.file, suffix));
        }
        capture.fail("file_replaced");
        capture.has_left = true;
        self.left.push(handle.clone());
        self.trace.push("remove");
        true
    }

    fn lingers(&self, capture: &Handle) -> bool {
        capture.borrow().lingers(&self.disk.borrow())
    }

    fn conclude(&mut self, capture: &Handle) -> bool {
        let has_ended = capture.borrow().has_ended();
        self.trace.push(if has_ended { "conclude" } else { "still sending" });
        has_ended
    }

    fn is_stored(&self, capture: &Handle) -> bool {
        capture.borrow().progress().acknowledged_lsn > 0
    }

    fn last_path(&self, capture: &Handle) -> Option<PathBuf> {
        self.disk.borrow().inodes[capture.borrow().inode?].names.last().cloned()
    }

    fn has_nothing_pending(&self, capture: &Handle) -> bool {
        capture.borrow().is_settled(&self.disk.borrow())
    }

    fn stop_program(&mut self) {
        self.trace.push("stop");
        self.is_stopped = true;
    }
}

/// What had happened when the program responded.
#[derive(Clone)]
struct Shown {
    /// The rows of each database, by its inode.
    rows: Vec<(usize, Vec<u64>)>,
    /// The same for the members that were deleted while they were open, with their names.
    deleted: Vec<(usize, PathBuf, Vec<u64>)>,
    /// How many captures had left.
    left: usize,
}

/// Who waits for a round.
enum Waiter {
    Response { shown: Shown, since_ms: u64 },
    Probe(crate::gate::max_wait::Probe),
}

enum Wait {
    Replication(Round, Vec<(Member<Handle>, Hold)>, Unlogged),
    Ownership(Round),
    Space,
}

struct World {
    driver: Driver<SharedDisk, SimulatedHost>,
    disk: Rc<RefCell<Disk>>,
    store: Arc<MemoryStore>,
    now_ms: u64,
    held: Vec<(Waiter, Wait)>,
    /// With `--gate-max-wait`.
    bypass: Option<max_wait::Bypass>,
    released: u64,
    fault_percent: u64,
    is_down: bool,
    /// How many inodes there were when another machine started.
    taken_over_at: Option<usize>,
}

fn is_in(folder: &str, path: &Path) -> bool {
    path.starts_with(Path::new(ROOT).join(folder))
}

/// Returns what happened, in order.
pub(super) fn simulate(seed: u64) -> std::result::Result<Vec<&'static str>, Violation> {
    let mut world = World::start(seed);
    for _ in 0..FAULTY_TURNS {
        if !world.driver.host.is_stopped {
            world.disturb()?;
        }
        world.turn()?;
    }
    world.heal()?;
    world.close()?;
    Ok(world.driver.host.trace)
}

impl World {
    fn start(seed: u64) -> Self {
        let files = SharedDisk::default();
        let disk = files.disk.clone();
        let program = Program::install(seed, &mut disk.borrow_mut());
        let store = Arc::new(MemoryStore::new(seed, Conditions::Enforced));
        let mut tree = Tree::new(files, ROOT.into(), &Exclusions::plain(&[EXCLUDED.to_owned()]));
        tree.foreign.insert(Path::new(ROOT).join(NESTED));
        let found = tree.scan(&|_| false).expect("it can be read");
        let databases = tree.account(&BTreeSet::new(), found);
        let host = SimulatedHost {
            disk: disk.clone(),
            store: store.clone(),
            program,
            is_running: false,
            is_stopped: false,
            is_disk_full: false,
            left: Vec::new(),
            trace: Vec::new(),
        };
        let mut driver = Driver::new(Some(tree), host);
        for file in databases {
            let handle = driver.host.start(&file).ok().flatten().expect("it starts");
            driver.step(0, Input::Joined(file, Origin::Found, handle));
        }
        driver.host.is_running = true;
        let fault_percent = seed % 3;
        Self {
            driver,
            disk,
            store,
            now_ms: 0,
            held: Vec::new(),
            bypass: max_wait::Bypass::draw(seed),
            released: 0,
            fault_percent,
            is_down: false,
            taken_over_at: None,
        }
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.driver.host.program.chance(percent)
    }

    fn disturb(&mut self) -> Checked {
        let SimulatedHost { program, trace, is_disk_full, .. } = &mut self.driver.host;
        match program.random.below(200) {
            0..70 => trace.push(program.act(&mut self.disk.borrow_mut())),
            70..72 => {
                trace.push("outage");
                self.is_down = true;
            }
            72..85 => self.is_down = false,
            85 => {
                trace.push("overflow");
                self.disk.borrow_mut().has_overflowed = true;
            }
            86 if program.is_rough => {
                trace.push("takeover");
                self.taken_over_at.get_or_insert(self.disk.borrow().inodes.len());
            }
            87..95 => _ = self.store.apply_late_write(),
            95..97 => *is_disk_full = true,
            97..110 => *is_disk_full = false,
            110 => {
                trace.push("no watches");
                self.disk.borrow_mut().lacks_watches = true;
            }
            111..114 => self.disk.borrow_mut().lacks_watches = false,
            _ => {}
        }
        if self.chance(15) { self.respond() } else { Ok(()) }
    }

    fn turn(&mut self) -> Checked {
        self.now_ms += TURN_MS;
        self.store.set_down(self.is_down);
        self.store.set_fault_percent(self.fault_percent);
        let members = self.driver.machine.members().values().map(|member| &member.handle);
        for capture in Vec::from_iter(members.chain(&self.driver.host.left).cloned()) {
            if self.chance(70) {
                capture.borrow_mut().run(&self.disk.borrow(), self.now_ms);
            }
        }
        // The checks read it without faults.
        self.store.set_down(false);
        self.store.set_fault_percent(0);
        for (waiter, wait) in std::mem::take(&mut self.held) {
            self.continue_round(waiter, wait)?;
        }
        self.apply_max_wait()?;
        if self.now_ms.is_multiple_of(TICK_MS) { self.tick() } else { Ok(()) }
    }

    fn tick(&mut self) -> Checked {
        self.driver.step(self.now_ms, Input::Tick);
        if !self.driver.host.is_stopped && self.chance(25) {
            self.check_paths()?;
            let has_download = self.has_held_back_download();
            self.driver.host.trace.extend(has_download.then_some("hold a download back"));
        }
        for member in Vec::from_iter(self.driver.machine.awake().cloned()) {
            let stop = member.handle.borrow().stop.clone();
            if self.driver.host.lingers(&member.handle) {
                self.driver.host.trace.push("linger");
            }
            if let Some(error) = stop {
                self.driver.step(self.now_ms, Input::Stopped(member, error));
            } else if self.chance(40) {
                self.driver.step(self.now_ms, Input::Idle(member.file));
            }
        }
        Ok(())
    }

    /// Must follow an examination.
    fn has_held_back_download(&self) -> bool {
        let (disk, machine) = (self.disk.borrow(), &self.driver.machine);
        let is_found = |path: &PathBuf| machine.members().contains_key(path) || machine.postponed().contains_key(path);
        let mut unfinished = disk.files.iter().filter(|(_, inode)| disk.inodes[**inode].is_unfinished);
        unfinished.any(|(path, _)| !is_in(EXCLUDED, path) && !is_in(NESTED, path) && !is_found(path))
    }

    fn respond(&mut self) -> Checked {
        let disk = self.disk.borrow();
        let rows = disk.files.values().filter_map(|inode| Some((*inode, disk.rows(*inode)?.clone())));
        // A download has no rows until it is finished.
        let rows = Vec::from_iter(rows.filter(|(_, rows)| !rows.is_empty()));
        let deleted = self.driver.machine.members().values().filter_map(|member| {
            let inode = member.handle.borrow().inode.filter(|inode| disk.path_of(*inode).is_none())?;
            Some((inode, member.file.clone(), disk.rows(inode)?.clone()))
        });
        let shown = Shown { rows, deleted: deleted.collect(), left: self.driver.host.left.len() };
        drop(disk);
        if self.driver.has_nothing_pending() {
            self.driver.host.trace.push("release at once");
            return self.release(&shown);
        }
        self.step_round(Waiter::Response { shown, since_ms: self.now_ms }, Input::Responses)
    }

    fn step_round(&mut self, waiter: Waiter, input: Input<Handle>) -> Checked {
        match self.driver.step(self.now_ms, input) {
            Decision::Release => {
                self.driver.host.trace.push("release");
                return self.round_succeeded(waiter);
            }
            Decision::Reset => self.round_failed(waiter),
            Decision::AwaitSpace => self.held.push((waiter, Wait::Space)),
            Decision::AwaitOwnership(round, _) => self.held.push((waiter, Wait::Ownership(round))),
            Decision::AwaitReplication(round, members) => {
                let hold = |member: Member<Handle>| {
                    let ticket = member.handle.borrow().ticket(&self.disk.borrow());
                    (member, Hold::new(ticket, GATE_TIMEOUT_MS))
                };
                let holds = members.into_iter().map(hold).collect();
                self.held.push((waiter, Wait::Replication(round, holds, Unlogged::default())));
            }
        }
        Ok(())
    }

    fn continue_round(&mut self, waiter: Waiter, wait: Wait) -> Checked {
        let (round, mut holds, mut unlogged) = match wait {
            Wait::Replication(round, holds, unlogged) => (round, holds, unlogged),
            Wait::Space => return self.step_round(waiter, Input::Responses),
            Wait::Ownership(round) => {
                if self.taken_over_at.is_some() && !self.is_down {
                    self.driver.step(self.now_ms, Input::Failed(Error::TakenOver));
                }
                return self.step_round(waiter, Input::Owned(round, self.taken_over_at.is_none() && !self.is_down));
            }
        };
        while let Some((member, mut hold)) = holds.pop() {
            let decision = match member.handle.borrow() {
                capture if member.has_left && capture.has_ended() => hold::Decision::Release,
                capture if member.has_left => {
                    hold.step(self.now_ms, Progress { is_stopped: false, ..capture.progress() })
                }
                // As in production, such a file counts as a temporary one.
                capture if capture.has_left_unlogged(&self.disk.borrow()) => {
                    self.driver.host.trace.push("pass an unlogged file");
                    let path = capture.inode.and_then(|inode| self.disk.borrow().path_of(inode));
                    unlogged.add(&member, path.is_some_and(|path| !is_in(EXCLUDED, &path)));
                    hold::Decision::Release
                }
                // As in production, only once it has noticed the deletion.
                capture if capture.progress().is_stopped && capture.lingers(&self.disk.borrow()) => hold
                    .step(self.now_ms, Progress { logged_ticket: u64::MAX, is_stopped: false, ..capture.progress() }),
                capture => hold.step(self.now_ms, capture.progress()),
            };
            match decision {
                hold::Decision::Release => {}
                hold::Decision::Reset => return self.step_round(waiter, Input::Replicated(round, Some(member))),
                hold::Decision::AwaitLog | hold::Decision::AwaitStream(_) => {
                    holds.push((member, hold));
                    self.held.push((waiter, Wait::Replication(round, holds, unlogged)));
                    return Ok(());
                }
            }
        }
        self.step_round(waiter, unlogged.into_input(round))
    }

    fn release(&mut self, shown: &Shown) -> Checked {
        self.released += 1;
        self.require_replicated(shown)
    }

    fn require_replicated(&self, shown: &Shown) -> Checked {
        let disk = self.disk.borrow();
        for capture in self.driver.host.left[..shown.left].iter().map(|capture| capture.borrow()) {
            if !capture.is_fenced && !restore(&self.store, &capture.file).starts_with(capture.logged_rows()) {
                return Err(Violation::IncompleteHistory(capture.file.clone()));
            }
        }
        for (inode, file, rows) in &shown.deleted {
            if disk.inodes[*inode].is_open && !restore(&self.store, file).starts_with(rows) {
                return Err(Violation::CommitToDeleted(file.clone()));
            }
        }
        for (inode, rows) in &shown.rows {
            // The program has given up what it has deleted or overwritten since, or has kept outside protection.
            let Some(path) = disk.path_of(*inode) else { continue };
            let names = &disk.inodes[*inode].names;
            let is_overwritten = !disk.rows(*inode).is_some_and(|now| now.starts_with(rows));
            let was_left_out = names.iter().any(|name| is_in(EXCLUDED, name) || is_in(NESTED, name));
            if is_overwritten || was_left_out {
                continue;
            }
            if !names.iter().rev().any(|name| restore(&self.store, name).starts_with(rows)) {
                return Err(Violation::UnreplicatedCommit(path));
            }
            if self.taken_over_at.is_some_and(|known| *inode >= known) {
                return Err(Violation::ConfirmedAfterTakeover(path));
            }
        }
        Ok(())
    }

    /// A database must be a member, or fail the verdict. Any other file must be in the list of `db status`.
    fn check_paths(&self) -> Checked {
        let outside = SharedDisk { disk: self.disk.clone(), is_outside: true };
        let listed =
            Tree::new(outside, ROOT.into(), &Exclusions::default()).scan(&|_| false).expect("it can be read").uncovered;
        let gaps = BTreeSet::from_iter(self.driver.tree.iter().flat_map(Tree::gaps).map(|(path, _)| path));
        let disk = self.disk.borrow();
        for (path, inode) in &disk.files {
            let is_member = self.driver.machine.members().contains_key(path);
            let is_accounted_for = match disk.inodes[*inode].content {
                _ if is_in(EXCLUDED, path) => !is_member,
                Content::Private => !is_member,
                // `db status` lists a download that has had no commit.
                Content::Database(ref rows) if rows.is_empty() => true,
                // A postponed database fails the verdict too, and `require_replicated` still covers its rows.
                Content::Database(_) => {
                    is_member || gaps.contains(path) || self.driver.machine.postponed().contains_key(path)
                }
                _ => listed.contains_key(path),
            };
            if !is_accounted_for {
                return Err(Violation::UnaccountedPath(path.clone()));
            }
        }
        Ok(())
    }

    fn heal(&mut self) -> Checked {
        self.is_down = false;
        self.fault_percent = 0;
        self.driver.host.is_disk_full = false;
        self.held.clear();
        self.released = 0;
        for _ in 0..HEALING_TURNS {
            if (self.released > 0 && self.is_protected()) || self.driver.host.is_stopped {
                return Ok(());
            }
            if self.held.is_empty() {
                self.respond()?;
            }
            self.turn()?;
        }
        Err(Violation::Stuck)
    }

    fn close(&mut self) -> Checked {
        for inode in &mut self.disk.borrow_mut().inodes {
            inode.is_open = false;
        }
        self.driver.step(self.now_ms, Input::Close);
        if self.store.contents().keys().any(|name| is_in(NESTED, &Path::new("/").join(name))) {
            return Err(Violation::ForeignStream);
        }
        let Driver { machine, host, .. } = &self.driver;
        match machine.failure() {
            None if host.is_stopped => Err(Violation::StopWithoutReason),
            Some(error) if !host.program.is_rough => Err(Violation::NeedlessStop(error.clone())),
            _ => Ok(()),
        }
    }
}
