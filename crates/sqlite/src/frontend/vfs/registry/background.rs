//! The registry's background task. It resumes detached databases that have unsent work, as `pending` decides, and
//! watches idle databases so that they need no timers of their own.

use super::{OpenDatabase, Registry, RegistryState, Settings};
use crate::frontend::vfs::notices;
use crate::local::engine::{Engine, OpenError};
use crate::remote::pending::{Limits, Scheduler, Work};
use crate::remote::replicator::Replication;
use crate::remote::replicator::threads::{Next, Pool, Schedule, Task};
use crate::sys::ffi::Api;
use crate::sys::fork_generation::generation;
use crate::sys::guard::lock;
use highwater_base::Clock;
use highwater_client::code::{Code, Coded as _};
use highwater_disk::SystemClock;
use std::collections::BTreeMap;
use std::ffi::{CStr, OsString};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How often resumed databases are checked for the end of their turn.
const TURN_POLL_MS: u64 = 10;
/// How often idle databases are checked for another process's changes.
const WATCH_MS: u64 = 500;
/// Up to this many attached databases keep their own timers and all their descriptors.
pub(super) const UNWATCHED_MAX: usize = 48;
/// Databases that are polled at each check. They take turns, so that the cost does not grow with their number.
const POLLS_PER_WATCH: usize = 16;

/// What it takes to resume a database. It holds no descriptor.
#[derive(Clone)]
pub(super) struct Unsent {
    pub settings: Settings,
    token: Option<String>,
    /// Another database may take its path.
    lineage: [u8; 16],
    /// Whether this process sent the commits. It then also sends those of a process that has died since.
    was_sender: bool,
    /// The SQLite library and VFS through which the relay reads.
    sqlite: Option<(Api, &'static CStr)>,
    /// What is unsent and why, for the application's log.
    pub description: String,
}

impl Unsent {
    fn of(open: &OpenDatabase) -> Self {
        Self {
            settings: open.settings.clone(),
            token: open.token.clone(),
            lineage: open.database.engine.binding().lineage,
            was_sender: open.sender().is_some(),
            sqlite: open.database.relay.get().and_then(|relay| relay.sqlite()),
            description: open.describe_unsent(),
        }
    }

    /// Lets the database send again, unless another one has replaced it.
    pub fn hand_to(&self, open: &OpenDatabase) {
        if open.database.engine.binding().lineage != self.lineage {
            return;
        }
        if let Some(replication) = open.replication.as_ref()
            && self.was_sender
        {
            replication.activate();
        }
        if let Some((relay, (api, vfs))) = open.database.relay.get().zip(self.sqlite) {
            relay.activate(api, vfs);
            relay.poll();
        }
    }
}

impl OpenDatabase {
    /// The database's replication, if this process sends its commits.
    fn sender(&self) -> Option<&Replication> {
        self.replication.as_deref().filter(|replication| replication.is_active() && !self.database.engine.is_standby())
    }

    /// The state of the work that this process is to send.
    pub(super) fn work(&self) -> Work {
        if self.drained_closes.load(SeqCst) == self.closes.load(SeqCst) {
            return Work::Done;
        }
        let progress = self.database.engine.progress();
        let pending_commits = progress.last_lsn - progress.acknowledged_lsn;
        let commits = match self.sender() {
            Some(replication) => Work::of_commits(pending_commits, &replication.snapshot()),
            // The commits are another process's to send, or come from the stream. Outbox rows wait for them.
            None if pending_commits > 0 => return Work::Done,
            None => Work::Done,
        };
        let outbox = &self.database.outbox;
        let relays = outbox.is_used() && self.database.relay.get().is_some_and(|relay| relay.sqlite().is_some());
        if relays { commits.and_outbox(&outbox.machine(), outbox.changed_commit()) } else { commits }
    }

    pub(super) fn describe_unsent(&self) -> String {
        let seen = self.observe();
        let commits = (seen.pending_commits > 0)
            .then(|| format!("{} unsent commit(s) ({})", seen.pending_commits, notices::cause(&seen)));
        let messages = self.database.relay.get().and_then(|relay| relay.describe_unsent(None));
        Vec::from_iter(commits.into_iter().chain(messages)).join(" and ")
    }

    /// What a detach would leave now.
    pub(super) fn left(&self) -> Left {
        let engine = &self.database.engine;
        match (self.work(), engine.stop_reason()) {
            (Work::Done, _) => Left::Nothing,
            _ if !engine.is_at_original_path() => Left::Abandoned,
            (_, Some(reason)) if reason.code.is_reset() => Left::Unsendable(reason.to_string()),
            (work, _) => Left::Unsent(work, Box::new(Unsent::of(self))),
        }
    }
}

/// One process's databases that have no connection.
pub(super) struct Closed {
    generation: u64,
    pub scheduler: Scheduler<OsString>,
    pub unsent: BTreeMap<OsString, Unsent>,
    /// The process is past its wait at exit, and resumes nothing more.
    pub has_exited: bool,
    clock: SystemClock,
    task: Arc<dyn Task>,
}

impl Closed {
    pub fn wake(&self) {
        Pool::shared().wake(&self.task);
    }
}

impl RegistryState {
    /// A forked child starts with none, because that work is its parent's.
    pub(super) fn closed(&mut self) -> &mut Closed {
        self.closed.take_if(|closed| closed.generation != generation());
        self.closed.get_or_insert_with(|| Closed {
            generation: generation(),
            scheduler: Scheduler::new(Limits::default()),
            unsent: BTreeMap::new(),
            has_exited: false,
            clock: SystemClock::new(),
            task: Arc::new(Background {
                registry: self.registry.clone(),
                schedule: Schedule::default(),
                watch_at_ms: AtomicU64::new(0),
                next_poll: AtomicUsize::new(0),
            }),
        })
    }

    /// Records a detach, or a failure to resume.
    pub(super) fn detached(&mut self, path: &Path, left: Left) {
        let closed = self.closed();
        let key = OsString::from(path);
        let earlier = closed.unsent.remove(&key);
        let (work, notice) = match left {
            Left::Nothing => (Work::Done, earlier.map(|_| "the work that was unsent at its detach is sent".to_owned())),
            Left::Abandoned => (Work::Done, None),
            Left::Unsendable(why) => {
                (Work::Done, earlier.map(|unsent| format!("cannot send {}: {why}", unsent.description)))
            }
            Left::Unsent(work, unsent) => {
                let notice = format!("detached with {}; this process keeps trying", unsent.description);
                closed.unsent.insert(key.clone(), *unsent);
                closed.wake();
                (work, earlier.is_none().then_some(notice))
            }
        };
        closed.scheduler.detached(key, work, closed.clock.monotonic());
        if let Some(notice) = notice {
            self.add_notice(path, &notice);
        }
    }
}

/// What a detach leaves behind.
pub(super) enum Left {
    Nothing,
    /// Work that is no longer this process's, as when the application has removed or replaced the files.
    Abandoned,
    /// The database cannot send any more, for this reason.
    Unsendable(String),
    Unsent(Work, Box<Unsent>),
}

struct Background {
    registry: Weak<Registry>,
    schedule: Schedule,
    watch_at_ms: AtomicU64,
    /// The position among the attached databases of the next one to poll.
    next_poll: AtomicUsize,
}

impl Task for Background {
    fn run(&self) -> Next {
        let Some(registry) = self.registry.upgrade() else { return Next::Idle };
        let wait_ms = catch_unwind(AssertUnwindSafe(|| {
            let turn_ms = registry.take_turns();
            turn_ms.into_iter().chain(self.watch(&registry)).min()
        }));
        match wait_ms.unwrap_or(Some(WATCH_MS)) {
            Some(wait_ms) => Next::At(Instant::now() + Duration::from_millis(wait_ms)),
            None => Next::Idle,
        }
    }

    fn schedule(&self) -> &Schedule {
        &self.schedule
    }
}

impl Background {
    /// Returns the time until the next check, if one is needed.
    fn watch(&self, registry: &Registry) -> Option<u64> {
        let now_ms = registry.clock.monotonic();
        if let Some(wait_ms @ 1..) = self.watch_at_ms.load(Relaxed).checked_sub(now_ms) {
            return Some(wait_ms);
        }
        let attached = lock(&registry.maps).attached();
        let replications = attached.iter().filter_map(|open| open.replication.as_ref());
        if attached.len() <= UNWATCHED_MAX {
            replications.for_each(|replication| replication.unwatch());
            return None;
        }
        let first = Some(self.next_poll.load(Relaxed)).filter(|first| *first < attached.len()).unwrap_or(0);
        let polled = first..first + POLLS_PER_WATCH;
        for (position, replication) in replications.enumerate() {
            replication.watch(polled.contains(&position));
        }
        self.next_poll.store(polled.end, Relaxed);
        self.watch_at_ms.store(now_ms + WATCH_MS, Relaxed);
        Some(WATCH_MS)
    }
}

impl Registry {
    /// Ends the turns that are over, and starts new ones. Returns the time until the next call, if one is needed.
    fn take_turns(&self) -> Option<u64> {
        let resumed = lock(&self.maps).closed().scheduler.resumed();
        for key in resumed {
            let is_over = |open: &OpenDatabase| {
                let work = open.work();
                let mut maps = lock(&self.maps);
                let closed = maps.closed();
                closed.scheduler.is_turn_over(&key, work, closed.clock.monotonic())
            };
            drop(self.slot(Path::new(&key)).detach_if(is_over));
        }
        loop {
            let mut maps = lock(&self.maps);
            let closed = maps.closed();
            let now_ms = closed.clock.monotonic();
            if closed.has_exited {
                return None;
            }
            let Some(key) = closed.scheduler.resume_next(now_ms) else {
                let pause_ms = closed.scheduler.deadline_ms().map(|at| at.saturating_sub(now_ms));
                return if closed.scheduler.resumed().is_empty() { pause_ms } else { Some(TURN_POLL_MS) };
            };
            drop(maps);
            self.resume(Path::new(&key));
        }
    }

    fn resume(&self, path: &Path) {
        let slot = self.slot(path);
        let mut state = lock(&slot.state);
        // The application may have opened it meanwhile.
        let unsent = lock(&self.maps).closed().unsent.get(path.as_os_str()).cloned();
        let Some(unsent) = unsent else { return };
        if state.open.is_some() {
            return;
        }
        // The path may lead elsewhere now, through a new symbolic link.
        let is_same_path = self.key(path).1 == path.as_os_str();
        let attached =
            is_same_path.then(|| Engine::attach(self.disk.clone(), path, unsent.settings.options(&self.options)));
        let left = match attached {
            None | Some(Err(OpenError::NotBound { .. })) => Left::Abandoned,
            Some(Ok(engine)) if engine.binding().lineage != unsent.lineage => {
                engine.close();
                Left::Abandoned
            }
            Some(Ok(engine)) => match self.install(&slot, &engine, unsent.settings.clone(), unsent.token.clone()) {
                Ok(open) => return unsent.hand_to(state.open.insert(open)),
                Err(_) => Left::Unsent(Work::Rejected, Box::new(unsent)),
            },
            Some(Err(error)) if error.is_busy() || matches!(error.kind(), Code::Io | Code::MetaDamaged) => {
                Left::Unsent(Work::Rejected, Box::new(unsent))
            }
            Some(Err(error)) => Left::Unsendable(error.to_string()),
        };
        lock(&self.maps).detached(path, left);
    }
}
