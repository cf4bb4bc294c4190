//! Files, locks and events in memory. The program can take steps before each of capture's system calls.

use super::program::{Program, Step};
use crate::frontend::capture::platform::catcher::Catcher;
use crate::frontend::capture::platform::os::{Access, Identity, PENDING, SHARED, Version};
use crate::frontend::capture::platform::{Event, Files, Guard, Handle, Part, Signal};
use crate::sys::guard::lock;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// Many writes get the same time.
const CALLS_PER_TICK: u64 = 40;
const CALL_TIME: Duration = Duration::from_micros(500);

#[derive(Default)]
pub struct Inode {
    pub bytes: Vec<u8>,
    pub synced: Vec<u8>,
    changed_at: Duration,
    /// The program's locks, by their first byte.
    pub locks: BTreeMap<u64, Access>,
    pub is_open: bool,
    /// Capture has the exclusive lock while this lives.
    pub exclusion: Weak<()>,
    pub is_shared_by_capture: bool,
    /// Capture has a lease while this lives.
    pub lease: Weak<()>,
}

#[derive(Default)]
pub struct Disk {
    pub inodes: Vec<Inode>,
    pub names: BTreeMap<Part, usize>,
    /// The files that an operator has deleted while the program may have them open. They cause no events.
    pub unlinked: BTreeMap<Part, usize>,
    pub synced_names: BTreeMap<Part, usize>,
    pub events: Vec<Event>,
    pub dot_lock: Option<Identity>,
    /// Each step of the program and each call of capture, for the report of a failure.
    pub trace: Vec<String>,
    calls: u64,
}

impl Disk {
    fn file_clock(&self) -> Duration {
        Duration::from_nanos(1) + Duration::from_millis(self.calls / CALLS_PER_TICK)
    }

    pub fn bytes(&self, part: Part) -> &[u8] {
        self.number(part).map_or(&[], |inode| &self.inodes[inode].bytes)
    }

    /// The file that the program uses.
    pub fn number(&self, part: Part) -> Option<usize> {
        self.unlinked.get(&part).or(self.names.get(&part)).copied()
    }

    pub fn report(&mut self, event: Event) {
        if !matches!(event, Event::Written(part) | Event::Closed(part) if self.unlinked.contains_key(&part)) {
            self.events.push(event.clone());
        }
        if matches!(event, Event::Closed(Part::Database)) {
            self.events.push(Event::InodeClosed);
        }
    }

    pub fn unlink(&mut self, part: Part) {
        if let Some(inode) = self.names.remove(&part) {
            self.trace.push(format!("UNLINK {part:?}"));
            self.inodes[inode].changed_at = self.file_clock();
            self.unlinked.insert(part, inode);
            self.events.push(Event::Removed(part));
        }
    }

    /// Removes a name whose file no connection goes on with.
    pub fn remove(&mut self, part: Part) -> Option<Event> {
        self.unlinked.remove(&part);
        let inode = self.names.remove(&part)?;
        self.inodes[inode].changed_at = self.file_clock();
        Some(Event::Removed(part))
    }

    fn version(&self, inode: usize) -> Version {
        let Inode { bytes, changed_at, .. } = &self.inodes[inode];
        Version { identity: identity(inode), bytes: bytes.len() as u64, changed_at: *changed_at }
    }

    pub fn is_leased(&self, part: Part) -> bool {
        self.names.get(&part).is_some_and(|inode| self.inodes[*inode].lease.strong_count() > 0)
    }

    pub fn inode(&mut self, part: Part) -> &mut Inode {
        let number = self.number(part).unwrap();
        &mut self.inodes[number]
    }

    pub fn edit(&mut self, part: Part) -> &mut Vec<u8> {
        self.inode(part).changed_at = self.file_clock();
        self.inode(part).is_open = true;
        &mut self.inode(part).bytes
    }
}

/// How the program's steps and the catcher's fall between capture's calls.
#[derive(Debug, Clone, Copy, Default)]
pub struct Schedule {
    /// The chance of steps before a call, and how many there are at most.
    pub step_percent: u64,
    pub steps_max: u64,
    /// The chance that the catcher does not run after a step.
    pub late_percent: u64,
    /// The chance that events are lost before the reader takes them.
    pub overflow_percent: u64,
    pub has_leases: bool,
    /// A connection keeps the database open, and never takes a lock.
    pub has_unused_connection: bool,
}

pub struct World {
    pub disk: Disk,
    pub program: Program,
    pub schedule: Schedule,
    pub random: SplitMix,
    pub catcher: Catcher,
    /// The files that an operator is about to delete, the next one last.
    pub removals: Vec<Part>,
    /// How many leases capture has got.
    pub leases: u32,
    /// How many empty logs it has created for one.
    pub created_logs: u32,
    this: Weak<Mutex<World>>,
}

impl World {
    pub fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn step_program(&mut self) {
        self.disk.calls += 1;
        self.program.step(&mut self.disk);
        if !self.removals.is_empty() && self.chance(10) {
            self.remove_next();
        }
    }

    /// Capture does not run between the deletions of a log and of its database. It would take that of a journal for a
    /// commit, as SQLite does.
    fn remove_next(&mut self) {
        while let Some(part) = self.removals.pop() {
            // The program first finishes its system call. It also deletes a finished journal, because that commits.
            while matches!(self.program.steps.front(), Some(Step::Report(_) | Step::Remove(Part::Journal))) {
                self.program.step(&mut self.disk);
            }
            self.disk.unlink(part);
            if !self.disk.names.contains_key(&Part::Database) {
                return;
            }
            for _ in 0..self.random.below(10) {
                self.program.step(&mut self.disk);
            }
        }
    }

    pub fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.step_program();
            if !self.chance(self.schedule.late_percent) {
                self.catch(false);
            }
        }
    }

    /// Runs the program until the rest of its action begins with such a step, or is done.
    pub fn run_until(&mut self, stops_at: impl Fn(&Step) -> bool) {
        while self.program.steps.front().is_some_and(|step| !stops_at(step)) {
            self.run(1);
        }
    }

    fn count_steps(&mut self) -> u64 {
        if self.chance(self.schedule.step_percent) { 1 + self.random.below(self.schedule.steps_max) } else { 0 }
    }

    fn open(this: &Weak<Mutex<Self>>, disk: &Disk, part: Part) -> Option<Arc<dyn Handle>> {
        Some(Arc::new(Descriptor { world: this.clone(), inode: *disk.names.get(&part)? }))
    }

    fn catch(&mut self, is_reader: bool) {
        loop {
            for event in std::mem::take(&mut self.disk.events) {
                self.catcher.note(event);
            }
            if !is_reader && !self.catcher.is_catching() {
                return;
            }
            for _ in 0..self.count_steps() {
                self.step_program();
            }
            let has_opened = self.catcher.open_logs(&|part| Ok(Self::open(&self.this, &self.disk, part))).unwrap();
            if !has_opened {
                return;
            }
        }
    }
}

fn call(world: &Mutex<World>, name: impl ToString) -> MutexGuard<'_, World> {
    let mut world = lock(world);
    world.disk.calls += 1;
    let steps = world.count_steps();
    world.run(steps);
    world.disk.trace.push(name.to_string());
    world
}

pub struct Kernel {
    world: Arc<Mutex<World>>,
    signal: Signal,
}

impl Kernel {
    pub fn new(seed: u64) -> Self {
        let world = Arc::new_cyclic(|this| {
            Mutex::new(World {
                disk: Disk::default(),
                program: Program::new(seed),
                schedule: Schedule::default(),
                random: SplitMix::new(!seed),
                catcher: Catcher::default(),
                removals: Vec::new(),
                leases: 0,
                created_logs: 0,
                this: this.clone(),
            })
        });
        Self { world, signal: Signal::default() }
    }

    pub fn world(&self) -> MutexGuard<'_, World> {
        lock(&self.world)
    }
}

pub fn identity(inode: usize) -> Identity {
    Identity { inode: inode as u64, created_ns: None }
}

impl Files for Kernel {
    fn open(&self, part: Part) -> io::Result<Option<Arc<dyn Handle>>> {
        let world = call(&self.world, "open");
        Ok(World::open(&world.this, &world.disk, part))
    }

    fn version(&self, part: Part) -> io::Result<Option<Version>> {
        let disk = &call(&self.world, "version").disk;
        Ok(disk.names.get(&part).map(|inode| disk.version(*inode)))
    }

    fn events(&self) -> io::Result<Vec<Event>> {
        let world = &mut *call(&self.world, "events");
        if world.chance(world.schedule.overflow_percent) {
            world.catcher.lose_events();
        }
        world.catch(true);
        Ok(world.catcher.take())
    }

    fn distrust_events(&self) {
        self.world().catcher.lose_events();
    }

    fn has_events(&self) -> bool {
        self.world().schedule.overflow_percent < 100
    }

    fn watches_inode(&self, _: Identity) -> bool {
        true
    }

    fn signal(&self) -> &Signal {
        &self.signal
    }

    fn try_lease(&self, part: Part) -> io::Result<Option<Guard>> {
        let mut world = call(&self.world, "try_lease");
        if !world.schedule.has_leases || !world.disk.names.contains_key(&part) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let is_open = match part {
            Part::Database => world.program.is_connected() || world.schedule.has_unused_connection,
            _ => world.disk.inode(part).is_open,
        };
        if is_open {
            return Ok(None);
        }
        let guard = Arc::new(());
        world.disk.inode(part).lease = Arc::downgrade(&guard);
        world.leases += 1;
        Ok(Some(Box::new(guard)))
    }

    fn lease_next_log(&self, part: Part) -> io::Result<Option<Guard>> {
        const ATTEMPTS: u32 = 100;
        for _ in 0..ATTEMPTS {
            let mut world = call(&self.world, "lease_next_log");
            if !world.schedule.has_leases {
                return Err(io::ErrorKind::Unsupported.into());
            }
            // The kernel keeps the directory locked until it has reported a deletion.
            let is_in_call = matches!(world.program.steps.front(), Some(Step::Report(_)));
            if !is_in_call && !world.disk.names.contains_key(&part) {
                let (guard, disk) = (Arc::new(()), &mut world.disk);
                disk.names.insert(part, disk.inodes.len());
                disk.inodes.push(Inode { lease: Arc::downgrade(&guard), ..Inode::default() });
                disk.events.push(Event::Created(part));
                world.created_logs += 1;
                return Ok(Some(Box::new(guard)));
            }
        }
        Ok(None)
    }

    fn try_exclude(&self) -> Option<Guard> {
        let mut world = call(&self.world, "try_exclude");
        let (inode, guard) = (world.disk.inode(Part::Database), Arc::new(()));
        inode.exclusion = Arc::downgrade(&guard);
        inode.locks.is_empty().then(|| Box::new(guard) as _)
    }

    fn exists(&self, _: &[u8]) -> bool {
        panic!("the program has no super-journal")
    }

    fn sync_directory(&self) -> io::Result<()> {
        let disk = &mut call(&self.world, "sync_directory").disk;
        disk.synced_names = disk.names.clone();
        Ok(())
    }

    fn has_unlocked_user(&self) -> bool {
        false
    }

    fn has_wal_user(&self) -> bool {
        false
    }

    fn has_copier(&self, _: u32) -> bool {
        false
    }

    fn has_other_capture(&self) -> bool {
        false
    }

    fn dot_lock(&self) -> Option<Identity> {
        call(&self.world, "dot_lock").disk.dot_lock
    }

    fn file_clock(&self) -> Duration {
        call(&self.world, "file_clock").disk.file_clock()
    }

    fn now(&self) -> Duration {
        CALL_TIME * self.world().disk.calls as u32
    }

    fn sleep(&self, _: Duration) {
        let mut world = call(&self.world, "sleep");
        world.disk.calls += CALLS_PER_TICK;
        world.run(1);
    }
}

struct Descriptor {
    world: Weak<Mutex<World>>,
    inode: usize,
}

impl Descriptor {
    fn with<T>(&self, name: &str, action: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        let world = self.world.upgrade().unwrap();
        Ok(action(&mut call(&world, format!("{name} #{}", self.inode)).disk.inodes[self.inode]))
    }
}

impl Handle for Descriptor {
    fn id(&self) -> Identity {
        identity(self.inode)
    }

    fn version(&self) -> io::Result<Version> {
        Ok(call(&self.world.upgrade().unwrap(), "version").disk.version(self.inode))
    }

    fn other_lock(&self, bytes: Range<u64>) -> io::Result<Access> {
        // The program's exclusive lock includes the pending byte.
        let bytes = if bytes == PENDING { SHARED } else { bytes };
        self.with("other_lock", |inode| inode.locks.range(bytes).next().map_or(Access::Unlocked, |(_, access)| *access))
    }

    /// The program ignores reader slots, since nothing may depend on them.
    fn try_share(&self, bytes: Range<u64>) -> io::Result<bool> {
        self.with("try_share", |inode| {
            assert!(bytes != SHARED || inode.bytes.get(18) != Some(&2), "this lock would keep a -wal alive");
            inode.is_shared_by_capture = bytes == SHARED && inode.locks.get(&bytes.start) != Some(&Access::Exclusive);
            inode.is_shared_by_capture
        })
    }

    fn share(&self, _: Range<u64>) -> io::Result<()> {
        panic!("the reader waits for a lock")
    }

    fn unlock(&self, _: Range<u64>) -> io::Result<()> {
        self.with("unlock", |inode| inode.is_shared_by_capture = false)
    }

    fn is_open_for_writing(&self) -> Option<bool> {
        self.with("is_open_for_writing", |inode| inode.is_open).ok()
    }

    fn is_deleted(&self) -> bool {
        !lock(&self.world.upgrade().unwrap()).disk.names.values().any(|inode| *inode == self.inode)
    }
}

impl File for Descriptor {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        // A long read is not atomic.
        let mut done = 0;
        for chunk in buffer.chunks_mut(2_048) {
            let at = offset as usize + done;
            let read = self.with(&format!("read {at}"), |inode| {
                io::Read::read(&mut inode.bytes.get(at..).unwrap_or_default(), chunk)
            })??;
            done += read;
            if read < chunk.len() {
                break;
            }
        }
        Ok(done)
    }

    fn length(&self) -> io::Result<u64> {
        self.with("length", |inode| inode.bytes.len() as u64)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with("sync_data", |inode| inode.synced.clone_from(&inode.bytes))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        panic!("capture writes the program's file")
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        panic!("capture truncates the program's file")
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        panic!("capture allocates space in the program's file")
    }

    fn try_lock(&self) -> io::Result<bool> {
        panic!("capture takes an exclusive lock")
    }
}
