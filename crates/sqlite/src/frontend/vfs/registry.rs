//! The registry of this process's open databases: opens, shares and closes them, and flushes replication at exit.
//!
//! A database is *attached* while the process has its engine open. To *drain* it is to wait, for a limited time, until
//! its pending commits are replicated and its outbox rows are sent.
//!
//! A replicated database stays attached after its last connection closes. The next connection is then cheap, commits
//! keep replicating, and stock SQLite stays locked out. One that is detached with unsent work is attached again later,
//! as `pending` decides.

mod background;
mod exit;

use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::notices::{NoticeTracker, Observation};
use crate::local::engine::{Engine, Layout, OpenError, OpenOptions, Role};
use crate::remote::handover::standby::Standby;
use crate::remote::handover::watch::OwnerWatch;
use crate::remote::pending::Work;
use crate::remote::relay::Relay;
use crate::remote::replicator::Replication;
use crate::remote::snapshot::Scheduler;
use crate::sys::ffi::code;
use crate::sys::fork_generation::generation;
use crate::sys::guard::lock;
use background::{Closed, Left, UNWATCHED_MAX};
use highwater_client::code::{Class, Coded as _};
use highwater_client::{Options as ClientOptions, TokenSource};
use highwater_disk::{Disk, SystemClock};
use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Notices kept for an application that does not fetch them. The oldest are dropped.
const NOTICES_MAX: usize = 1_000;

/// Slots of detached databases that are kept before they are swept.
const SPARE_SLOTS_MAX: usize = 64;

/// The kind of user that opens a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// The application: the database is open as long as any such use lasts.
    Application,
    /// A background checkpoint, which must not outlive the application's last connection.
    Upkeep,
}

/// Options for opening a database. The first connection to open it decides them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// `max_pending_bytes`, instead of the registry's.
    pub max_pending_bytes: Option<u64>,
    /// `sync_close_ms`, instead of the registry's.
    pub sync_close_ms: Option<u64>,
    /// `token_file`, instead of what the environment says.
    pub token_file: Option<PathBuf>,
    /// `ca_file`, instead of what the environment says.
    pub ca_file: Option<PathBuf>,
}

impl Settings {
    fn options(&self, registry: &OpenOptions) -> OpenOptions {
        OpenOptions {
            max_pending_bytes: self.max_pending_bytes.unwrap_or(registry.max_pending_bytes),
            // The registry does the waiting at close, so that a new open can interrupt it. The engine does none.
            sync_close_ms: 0,
            ..registry.clone()
        }
    }

    fn or(self, defaults: Self) -> Self {
        Self {
            max_pending_bytes: self.max_pending_bytes.or(defaults.max_pending_bytes),
            sync_close_ms: self.sync_close_ms.or(defaults.sync_close_ms),
            token_file: self.token_file.or(defaults.token_file),
            ca_file: self.ca_file.or(defaults.ca_file),
        }
    }

    fn client(&self, token: Option<&str>) -> ClientOptions {
        let mut options = ClientOptions::from_environment();
        options.token = token.map_or(options.token, TokenSource::fixed);
        if let Some(file) = &self.token_file {
            options.token = TokenSource::file(file);
        }
        if self.ca_file.is_some() {
            options.ca_file.clone_from(&self.ca_file);
        }
        options
    }
}

/// Where commits are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sending {
    /// To the stream the database is bound to.
    ToStream,
    /// Nowhere: they stay in the log, as when the stream cannot be reached.
    Nowhere,
}

/// Databases by process generation and real path: a forked child starts with none, whatever it inherited, and two names
/// of one file are one database. A string compares several times faster than a path.
type Key = (u64, OsString);

struct OpenDatabase {
    database: Arc<Database>,
    replication: Option<Arc<Replication>>,
    snapshots: Option<Arc<Scheduler>>,
    settings: Settings,
    token: Option<String>,
    environment: Environment,
    /// How long to wait for replication before detaching.
    drain: Duration,
    watch: Mutex<NoticeTracker>,
    /// How often a use has ended, and that count when a drain last began that sent everything. While they are equal,
    /// anything unsent is another process's.
    closes: AtomicU64,
    drained_closes: AtomicU64,
}

/// The variables that configure the client.
type Environment = [Option<OsString>; 4];

fn environment() -> Environment {
    ["HIGHWATER_TOKEN", "HIGHWATER_TOKEN_FILE", "HIGHWATER_CA_FILE", "HIGHWATER_NODES"].map(std::env::var_os)
}

impl OpenDatabase {
    /// A database that has failed is recovered, or refused, by a fresh open.
    fn is_reusable(&self) -> bool {
        let engine = &self.database.engine;
        engine.stop_reason().is_none() && engine.corruption().is_none() && engine.is_at_original_path()
    }

    fn observe(&self) -> Observation {
        let engine = &self.database.engine;
        let progress = engine.progress();
        let pending_commits = if engine.is_standby() { 0 } else { progress.last_lsn - progress.acknowledged_lsn };
        Observation {
            stop: engine.stop_reason().or_else(|| engine.corruption()),
            trouble: self.replication.as_ref().map(|replication| replication.trouble()).unwrap_or_default(),
            acknowledged: progress.acknowledged,
            pending_commits,
            // The extension cannot use a bucket.
            link_progress: 0,
        }
    }

    /// Waits for replication, and then for the outbox. Returns whether the commits are replicated.
    fn drain(&self, at_most: Duration) -> bool {
        let started = Instant::now();
        let closes = self.closes.load(Ordering::SeqCst);
        if !self.replication.as_ref().is_some_and(|replication| replication.drain(at_most)) {
            return false;
        }
        let relay = self.database.relay.get().filter(|relay| relay.sqlite().is_some());
        if relay.is_none_or(|relay| relay.drain(at_most.saturating_sub(started.elapsed()), &mut |_| ()).is_ok()) {
            self.drained_closes.store(closes, Ordering::SeqCst);
        }
        true
    }
}

#[derive(Default)]
struct State {
    open: Option<Arc<OpenDatabase>>,
    applications: usize,
    upkeep: usize,
}

/// Serializes opening (with recovery) and closing for one path.
#[derive(Default)]
struct Slot {
    state: Mutex<State>,
    left: Condvar,
    maps: Weak<Mutex<RegistryState>>,
}

impl Slot {
    fn attached(&self) -> Option<Arc<OpenDatabase>> {
        lock(&self.state).open.clone()
    }

    /// Detaches if no connection is open and `condition` holds.
    fn detach_if(&self, condition: impl FnOnce(&OpenDatabase) -> bool) -> MutexGuard<'_, State> {
        let busy = |state: &mut State| state.applications == 0 && state.upkeep > 0;
        let mut state = self.left.wait_while(lock(&self.state), busy).unwrap_or_else(PoisonError::into_inner);
        if state.applications == 0
            && let Some(open) = state.open.take_if(|open| condition(open))
        {
            // First, because closing its connection looks the database up.
            if let Some(relay) = open.database.relay.get() {
                relay.stop();
            }
            if let Some(replication) = &open.replication {
                replication.stop();
            }
            if let Some(maps) = self.maps.upgrade() {
                let left = open.left();
                let mut maps = lock(&maps);
                maps.open.remove(&(generation(), open.database.path().into()));
                maps.detached(open.database.path(), left);
            }
            open.database.engine.close();
        }
        state
    }
}

#[derive(Default)]
struct RegistryState {
    slots: BTreeMap<Key, Arc<Slot>>,
    /// The attached databases, so that a lookup need not wait for a slot's lock.
    open: BTreeMap<Key, Arc<OpenDatabase>>,
    closed: Option<Closed>,
    /// For the background task.
    registry: Weak<Registry>,
    /// Default settings and token by real path. A forked child inherits them.
    presets: BTreeMap<OsString, (Settings, Option<String>)>,
    /// Lines for the application's log that it has not fetched yet.
    notices: VecDeque<String>,
}

impl RegistryState {
    /// The databases that this process has attached.
    fn attached(&self) -> Vec<Arc<OpenDatabase>> {
        self.open.range((generation(), OsString::new())..).map(|(_, open)| open.clone()).collect()
    }

    fn add_notice(&mut self, path: &Path, text: &dyn Display) {
        if self.notices.len() >= NOTICES_MAX {
            self.notices.pop_front();
        }
        self.notices.push_back(format!("{}: {text}", path.display()));
    }
}

/// The open databases of one disk.
pub struct Registry {
    disk: Arc<dyn Disk>,
    options: OpenOptions,
    sending: Sending,
    maps: Arc<Mutex<RegistryState>>,
    exiting: AtomicBool,
    /// When the wait for replication at exit began. A package may start it before the process's exit handlers run.
    exit_started: OnceLock<Instant>,
    clock: SystemClock,
    /// The longest drain of any database opened so far.
    drain_ms_max: AtomicU64,
}

/// The registry's lock, held across a fork so that the child finds it free.
pub struct Frozen<'a>(MutexGuard<'a, RegistryState>);

impl Frozen<'_> {
    /// In the child: keeps inherited connections from changing the parent's shared memory.
    pub fn disown(&self) {
        for open in self.0.open.values() {
            open.database.engine.shared.unshare();
        }
    }
}

impl Registry {
    /// The databases of `disk`, opened with `options`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, options: OpenOptions, sending: Sending) -> Self {
        Self {
            disk,
            options,
            sending,
            maps: Arc::default(),
            exiting: AtomicBool::new(false),
            exit_started: OnceLock::new(),
            clock: SystemClock::new(),
            drain_ms_max: AtomicU64::new(0),
        }
    }

    /// Lets a background task use the registry. Called before it opens a database.
    pub(super) fn enable_background_task(self: &Arc<Self>) {
        lock(&self.maps).registry = Arc::downgrade(self);
    }

    /// The disk.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Opens the bound database at `path`, or shares it if it is already open. Never waits for the network.
    /// # Errors
    /// `SQLITE_BUSY` with the process ID if another process has it open exclusively, a recovery error, or an I/O error.
    pub fn open(&self, path: &Path, settings: &Settings) -> Result<Arc<Database>, Failure> {
        self.open_with(path, Some(settings))
    }

    /// Sets defaults for later opens of `path`, for hosts that cannot pass URI parameters.
    pub(crate) fn preset(&self, path: &Path, settings: Settings, token: Option<String>) {
        let (_, path) = self.key(path);
        let presets = &mut lock(&self.maps).presets;
        if settings == Settings::default() && token.is_none() {
            presets.remove(&path);
        } else {
            presets.insert(path, (settings, token));
        }
    }

    /// Without `settings`, an attached database keeps those it has.
    pub(crate) fn open_with(&self, path: &Path, settings: Option<&Settings>) -> Result<Arc<Database>, Failure> {
        let slot = self.slot(path);
        let (_, real) = self.key(path);
        let (preset, token) = lock(&self.maps).presets.get(&real).cloned().unwrap_or_default();
        let given = settings.is_some();
        let settings = settings.cloned().unwrap_or_default().or(preset);
        let differs = |open: &OpenDatabase| {
            given && (settings != open.settings || token != open.token || environment() != open.environment)
        };
        let mut state = slot.detach_if(|open| differs(open) || !open.is_reusable());
        let open = match &state.open {
            Some(open) => open,
            None => {
                let engine = Engine::attach(self.disk.clone(), path, settings.options(&self.options));
                let engine = engine.map_err(|error| open_failure(&error))?;
                // The file may be mounted later, and every request reads it again.
                if let Err(failure) = settings.client(token.as_deref()).token.check() {
                    self.add_notice(path, &format!("opening without the server: token_file: {}", failure.said));
                }
                state.open.insert(self.install(&slot, &engine, settings, token)?)
            }
        };
        let mut maps = lock(&self.maps);
        let closed = maps.closed();
        closed.scheduler.opened(&real);
        let unsent = closed.unsent.remove(&real);
        if unsent.is_some() {
            // The change may have freed a turn.
            closed.wake();
        }
        drop(maps);
        if let Some(unsent) = unsent {
            unsent.hand_to(open);
        }
        let database = open.database.clone();
        state.applications += 1;
        Ok(database)
    }

    /// Starts the background work of an engine that was just attached, and lists it. Closes it on failure.
    fn install(
        &self,
        slot: &Arc<Slot>,
        engine: &Arc<Engine>,
        settings: Settings,
        token: Option<String>,
    ) -> Result<Arc<OpenDatabase>, Failure> {
        let open = match self.complete(slot, engine, settings, token) {
            Ok(open) => Arc::new(open),
            Err(failure) => {
                engine.close();
                return Err(failure);
            }
        };
        let mut maps = lock(&self.maps);
        maps.open.insert((generation(), open.database.path().into()), open.clone());
        if maps.open.len() > UNWATCHED_MAX && open.replication.is_some() {
            maps.closed().wake();
        }
        Ok(open)
    }

    fn complete(
        &self,
        slot: &Arc<Slot>,
        engine: &Arc<Engine>,
        settings: Settings,
        token: Option<String>,
    ) -> Result<OpenDatabase, Failure> {
        let client = {
            let settings = settings.clone();
            let token = token.clone();
            move || settings.client(token.as_deref())
        };
        let mut database = Database::new(self.disk.clone(), engine.clone());
        if self.sending == Sending::ToStream {
            database = database.with_standby(Standby::new(engine.clone(), Box::new(client.clone())));
        }
        let database = Arc::new(database);
        let drain_ms = settings.sync_close_ms.unwrap_or(self.options.sync_close_ms);
        self.drain_ms_max.fetch_max(drain_ms, Ordering::Relaxed);
        let drain = Duration::from_millis(drain_ms);
        let environment = environment();
        let mut open = OpenDatabase {
            database,
            replication: None,
            snapshots: None,
            settings,
            token,
            environment,
            drain,
            watch: Mutex::default(),
            closes: AtomicU64::new(0),
            drained_closes: AtomicU64::new(u64::MAX),
        };
        if self.sending == Sending::ToStream {
            let started = Replication::start(engine.clone(), client());
            let replication = started.map_err(|error| Failure::new(code::CANTOPEN, error.to_string()))?;
            let relay = Relay::new(open.database.outbox.clone(), &replication, Box::new(client.clone()));
            open.database.relay.get_or_init(|| relay.clone());
            let owner = OwnerWatch::new(engine.clone(), client.clone());
            let snapshots = Scheduler::new(engine.clone(), Box::new(client));
            let slot = Arc::downgrade(slot);
            let engine = engine.clone();
            let scheduler = snapshots.clone();
            replication.on_poll(Box::new(move |may_write| {
                // An idle process must not keep the others from recovering.
                if engine.stop_reason().or_else(|| engine.corruption()).is_some() {
                    if let Some(slot) = slot.upgrade() {
                        drop(slot.detach_if(|open| !open.is_reusable()));
                    }
                    return;
                }
                owner.poll();
                if may_write {
                    scheduler.poll();
                    relay.poll();
                }
            }));
            open.replication = Some(replication);
            open.snapshots = Some(snapshots);
        }
        Ok(open)
    }

    /// Calls `body` with a database that is kept open meanwhile, and its replication. It need not have a connection.
    pub(crate) fn with_replication<T>(
        &self,
        path: &Path,
        body: impl FnOnce(&Arc<Database>, Option<&Replication>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let slot = self.slot(path);
        let mut state = lock(&slot.state);
        if let Some(open) = state.open.clone()
            && state.applications > 0
        {
            state.applications += 1;
            drop(state);
            let result = body(&open.database, open.replication.as_deref());
            self.close_in(&slot, &open.database, Use::Application);
            return result;
        }
        drop(state);
        let database = self.open_with(path, None)?;
        let result = body(&database, self.replication(database.path()).as_deref());
        self.close(&database, Use::Application);
        result
    }

    /// Joins a database that is open, for a use that is not the application's.
    #[must_use]
    pub fn join(&self, path: &Path) -> Option<Arc<Database>> {
        let slot = self.slot(path);
        let mut state = lock(&slot.state);
        let database = state.open.as_ref().map(|open| open.database.clone())?;
        // A database also follows its stream, or hands it over, between connections.
        if state.applications == 0 && database.standby().is_none() && database.engine.role() != Role::Failover {
            return None;
        }
        state.upkeep += 1;
        Some(database)
    }

    /// The database at `path`, if it is open.
    #[must_use]
    pub fn find(&self, path: &Path) -> Option<Arc<Database>> {
        if lock(&self.maps).open.is_empty() {
            // This is also called for the journals and `-wal` files of other databases.
            return None;
        }
        let key = self.key(path);
        lock(&self.maps).open.get(&key).map(|open| open.database.clone())
    }

    /// The replication of the database at `path`, if it is open and replicates.
    #[must_use]
    pub fn replication(&self, path: &Path) -> Option<Arc<Replication>> {
        let slot = self.slot(path);
        let state = lock(&slot.state);
        state.open.as_ref().and_then(|open| open.replication.clone())
    }

    /// Ends a use. The last one waits for replication only if `sync_close_ms` was given or the database must detach.
    pub fn close(&self, database: &Arc<Database>, usage: Use) {
        self.close_in(&self.slot(database.path()), database, usage);
    }

    fn close_in(&self, slot: &Slot, database: &Database, usage: Use) {
        let mut state = lock(&slot.state);
        if usage == Use::Upkeep {
            state.upkeep -= 1;
            slot.left.notify_all();
            return;
        }
        state.applications -= 1;
        if state.applications > 0 {
            return;
        }
        let Some(open) = state.open.clone() else { return };
        open.closes.fetch_add(1, Ordering::SeqCst);
        drop(state);
        let stays = open.replication.is_some()
            && !database.engine.shared.is_private()
            && !self.exiting.load(Ordering::Relaxed)
            && open.is_reusable();
        if !stays || open.settings.sync_close_ms.is_some() {
            open.drain(open.drain);
        }
        drop(slot.detach_if(|_| !stays));
        if !stays {
            return;
        }
        if open.settings.sync_close_ms.is_some_and(|ms| ms > 0) && open.work() != Work::Done {
            let text = format!("closed with {}; this process keeps trying", open.describe_unsent());
            self.add_notice(database.path(), &text);
        }
        let mut maps = lock(&self.maps);
        let scheduler = &mut maps.closed().scheduler;
        let oldest = scheduler.closed(database.path().into());
        // A server that does not respond shows no trouble until a request times out.
        let suspects_outage = oldest.is_some() && !scheduler.is_drained();
        drop(maps);
        if let Some(oldest) = oldest.as_ref().map(Path::new) {
            // Waiting keeps the application from outrunning the server. During an outage it would only stall it.
            let is_healthy = |open: Arc<OpenDatabase>| {
                open.observe().trouble.is_empty() && matches!(open.work(), Work::Done | Work::Sending)
            };
            self.detach(oldest, !suspects_outage && self.slot(oldest).attached().is_some_and(is_healthy));
        }
    }

    /// Ends a command's use of a database. The command reports what is unsent, so nothing is resumed.
    pub(crate) fn close_and_forget(&self, database: &Arc<Database>) {
        self.close(database, Use::Application);
        if self.detach(database.path(), false) {
            lock(&self.maps).detached(database.path(), Left::Abandoned);
        }
    }

    /// Detaches a database without connections. Returns `false` if it has some.
    pub(crate) fn detach(&self, path: &Path, drain: bool) -> bool {
        let slot = self.slot(path);
        if let Some(open) = slot.attached().filter(|open| drain && !open.database.is_connected()) {
            open.drain(open.drain);
        }
        slot.detach_if(|_| true).open.is_none()
    }

    /// Detaches a database that has stopped and has no connections, so that it can be caught up with its stream.
    pub(crate) fn detach_if_stopped(&self, path: &Path) {
        drop(self.slot(path).detach_if(|open| !open.is_reusable()));
    }

    pub(crate) fn add_notice(&self, path: &Path, text: &dyn Display) {
        lock(&self.maps).add_notice(path, text);
    }

    /// Takes the registry's lock across a fork.
    #[must_use]
    pub fn freeze(&self) -> Frozen<'_> {
        Frozen(lock(&self.maps))
    }

    fn slot(&self, path: &Path) -> Arc<Slot> {
        let key = self.key(path);
        let RegistryState { slots, open, .. } = &mut *lock(&self.maps);
        if slots.len() > 2 * open.len() + SPARE_SLOTS_MAX {
            slots.retain(|key, slot| Arc::strong_count(slot) > 1 || open.contains_key(key));
        }
        slots
            .entry(key)
            .or_insert_with(|| Arc::new(Slot { maps: Arc::downgrade(&self.maps), ..Slot::default() }))
            .clone()
    }

    fn key(&self, path: &Path) -> Key {
        // SQLite passes resolved paths, and resolving costs a system call per component.
        let key = (generation(), path.into());
        if lock(&self.maps).open.contains_key(&key) { key } else { (key.0, Layout::of(path).database.into()) }
    }
}

fn open_failure(error: &OpenError) -> Failure {
    let result = match error.class() {
        Class::Busy => code::BUSY,
        Class::Missing => code::CANTOPEN,
        _ => code::IOERR,
    };
    Failure::new(result, error.to_string())
}
