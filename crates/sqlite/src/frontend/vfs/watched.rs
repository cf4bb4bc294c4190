//! Acts on the news for one database with a role: follows its stream, or hands it over.
//!
//! It takes a thread only while there is something to do. If the server does not track the database, a few long polls
//! stand in for the news, and `upkeep` polls the other standbys.

use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::follower::{Follower, RETRY};
use crate::frontend::vfs::registry::Registry;
use crate::local::engine::{Engine, StopCode, wall};
use crate::local::shared::{Lock, Word};
use crate::remote::handover::copies;
use crate::remote::handover::policy::is_asked_to_resign;
use crate::remote::handover::standby::Standby;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::threads::{Next, Pool, Schedule, Task};
use crate::sys::ffi::Api;
use crate::sys::fork_generation::generation;
use crate::sys::guard::lock;
use highwater_api::copies::{Intent, QUEUES_MAX, Report, View};
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

/// Long polls on busy streams that one process has open. Further streams are read once a second.
const LONG_POLLS_MAX: usize = 32;
/// One that is in use holds the fork generation plus one, so a child finds all free.
static PERMITS: [AtomicU64; LONG_POLLS_MAX] = [const { AtomicU64::new(0) }; LONG_POLLS_MAX];

struct Permit(&'static AtomicU64);

impl Permit {
    fn take() -> Option<Self> {
        let in_use = generation() + 1;
        PERMITS.iter().find(|permit| permit.swap(in_use, SeqCst) != in_use).map(Self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.store(0, SeqCst);
    }
}

/// A database whose follower lock this process holds.
pub(super) struct Watched {
    api: Api,
    vfs: &'static CStr,
    registry: Arc<Registry>,
    /// Weak, so that a detach frees its descriptors at once.
    database: Weak<Database>,
    url: String,
    pub identity: Report,
    state: Mutex<State>,
    schedule: Schedule,
}

#[derive(Default)]
struct State {
    is_announced: bool,
    /// The last report that was sent.
    reported: Option<Report>,
    /// `None` unless the server has that report.
    view: Option<View>,
    /// The server has ignored a report.
    is_untracked: bool,
    has_other_processes: bool,
    has_left: bool,
}

impl Watched {
    pub fn new(Follower { api, vfs, registry, database }: Follower) -> Arc<Self> {
        let url = database.engine.binding().url;
        let identity = copies::identify(&database.engine);
        let database = Arc::downgrade(&database);
        Arc::new(Self {
            api,
            vfs,
            registry,
            database,
            url,
            identity,
            state: Mutex::default(),
            schedule: Schedule::default(),
        })
    }

    pub fn wake(self: &Arc<Self>) {
        Pool::followers().wake(&(self.clone() as Arc<dyn Task>));
    }

    fn running(&self) -> Option<Arc<Database>> {
        let is_running = |engine: &Engine| engine.stop_reason().is_none() && engine.meta().binding.url == self.url;
        self.database.upgrade().filter(|database| is_running(&database.engine) && !self.has_left())
    }

    pub fn has_left(&self) -> bool {
        lock(&self.state).has_left
    }

    /// The report to send, unless the server has it.
    pub fn next_report(&self) -> Option<Report> {
        let Some(database) = self.running() else { return Some(self.leave()) };
        let mut report = copies::report(&database.engine, &self.identity);
        if database.outbox.is_used() {
            let relay = database.outbox.machine();
            report.unsent |= relay.is_enabled() && !relay.backlogs().is_empty();
            report.queues = relay.queues().take(QUEUES_MAX).cloned().collect();
        }
        let mut state = lock(&self.state);
        state.has_other_processes = database.engine.shared.processes() > 1;
        let is_known = state.view.is_some() && state.reported.as_ref() == Some(&report);
        (!is_known).then(|| state.reported.insert(report).clone())
    }

    /// Ends the watch, and returns its last report.
    pub fn leave(&self) -> Report {
        let mut state = lock(&self.state);
        let mut report = Report { unsent: false, ..state.reported.clone().unwrap_or_else(|| self.identity.clone()) };
        let mut is_closed = !state.has_other_processes;
        if !std::mem::replace(&mut state.has_left, true)
            && let Some(database) = self.database.upgrade()
        {
            let engine = &database.engine;
            report = copies::report(engine, &self.identity);
            report.error =
                engine.stop_reason().filter(|reason| reason.code != StopCode::Closed).map(|reason| reason.to_string());
            is_closed &= !report.unsent && report.error.is_none() && engine.shared.processes() <= 1;
            engine.shared.unlock(Lock::Follower);
        }
        Report { intent: if is_closed { Intent::Close } else { Intent::Unwatch }, ..report }
    }

    /// Takes a response of the server. `changed` is the database's new view, and `lost` lists the groups to report to again.
    pub fn update(self: &Arc<Self>, changed: Option<&View>, lost: &[u32]) {
        let Some(database) = self.running() else { return };
        let engine = &database.engine;
        let mut state = lock(&self.state);
        if let Some(view) = changed {
            copies::store(engine, changed);
            if state.view.replace(view.clone()).is_none() {
                engine.shared.increment(Word::Reconnects);
            }
        }
        let was_untracked = state.is_untracked;
        state.is_untracked = state.view.is_none() && state.reported.is_some();
        if state.is_untracked && !was_untracked {
            copies::store(engine, None);
        }
        state.view.take_if(|view| lost.contains(&view.group));
        let Some(view) = state.view.as_ref().filter(|view| view.incarnation == self.identity.incarnation) else {
            state.is_untracked |= state.view.is_some();
            return self.wake();
        };
        engine.shared.set(Word::ContactAt, wall().0);
        engine.shared.set(Word::VacantAt, if view.vacant { wall().0 } else { 0 });
        let progress = engine.progress();
        let has_work = match database.standby() {
            Some(standby) if view.offset == progress.stream_end.0 => {
                standby.note_current();
                false
            }
            Some(_) => true,
            None => view.epoch > progress.epoch || is_asked_to_resign(view, &self.identity.id, progress.epoch),
        };
        if has_work {
            self.wake();
        }
    }

    /// A request has failed, so the server may lack the last report.
    pub fn reset(&self, error: Option<&StreamError>) {
        let had_view = lock(&self.state).view.take().is_some();
        let Some(database) = self.running() else { return };
        if had_view {
            copies::store(&database.engine, None);
        }
        if let Some((standby, error)) = database.standby().zip(error) {
            standby.note_failure(error);
        }
    }

    fn work(&self) -> Option<Next> {
        let follower =
            Follower { api: self.api, vfs: self.vfs, registry: self.registry.clone(), database: self.running()? };
        let reader = follower.database.stream_reader()?;
        if !reader.pause().is_zero() {
            return Some(Next::At(Instant::now() + reader.pause()));
        }
        let is_standby = follower.database.engine.is_standby();
        // The watcher's next request may be a second away, and a standby must not take this owner for dead.
        if !std::mem::replace(&mut lock(&self.state).is_announced, true) && !is_standby {
            reader.announce(&self.identity);
        }
        let succeeded =
            if is_standby { self.follow(&follower, reader) } else { self.attend_as_owner(&follower, reader) }?;
        Some(if succeeded { Next::Again } else { Next::At(Instant::now() + RETRY) })
    }

    /// `None` if there is nothing to do, and otherwise whether the attempt succeeded.
    fn follow(&self, follower: &Follower, reader: &Standby) -> Option<bool> {
        let end = follower.database.engine.progress().stream_end.0;
        let state = lock(&self.state);
        let known_end = state.view.as_ref().filter(|_| !state.is_untracked).map(|view| view.offset);
        // The server wakes the watcher only for a copy that it knows to be current.
        let is_reported = state.reported.as_ref().is_some_and(|report| (report.epoch, report.offset) == (0, end));
        let is_covered = !state.is_untracked && is_reported && known_end.is_none_or(|known| known == end);
        drop(state);
        match known_end.unwrap_or(0).saturating_sub(end) {
            0 if is_covered => None,
            0 => Permit::take().map(|_permit| follower.fetch(reader, true, 0)),
            gap_bytes => Some(follower.fetch(reader, false, gap_bytes)),
        }
    }

    /// As [`Self::follow`].
    fn attend_as_owner(&self, follower: &Follower, reader: &Standby) -> Option<bool> {
        if lock(&self.state).is_untracked {
            return Permit::take().map(|_permit| follower.watch_as_owner(reader));
        }
        let database = &follower.database;
        let engine = &database.engine;
        let view = lock(&self.state).view.clone()?;
        let epoch = engine.progress().epoch;
        if view.epoch > epoch {
            reader.check_ownership();
        } else if is_asked_to_resign(&view, &self.identity.id, epoch) {
            let replication = self.registry.replication(database.path())?;
            follower.while_attached(|| database.hand_over(reader, &replication));
            reader.announce(&self.identity);
        }
        engine.is_standby().then_some(true)
    }
}

impl Task for Watched {
    fn run(&self) -> Next {
        // After a panic, the next response wakes it again.
        catch_unwind(AssertUnwindSafe(|| self.work())).ok().flatten().unwrap_or(Next::Idle)
    }

    fn schedule(&self) -> &Schedule {
        &self.schedule
    }
}
