//! A simulated application process with one replicated SQLite database: the production engine and replicator, on a
//! simulated disk.
//!
//! The database is *bound* to a stream on the server, to which it sends its commits. Before it sends any, it appends a
//! *claim*, which makes it the stream's owner and fences earlier owners. A *lineage* is the ID of one local commit log.

pub mod commit;
pub mod model;
mod ownership;
pub mod pages;
pub mod replicate;
mod replicator;
pub mod restore;
pub mod retention;
mod roles;
pub mod standby;

use crate::crash::CrashKind;
use crate::invariants::{Checked, Invariant, hold};
use crate::message::ClientRequest;
use crate::oracle::Oracle;
use crate::oracle::batches::Lineage;
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Millis, Random};
use highwater_disk::{Disk, SimDisk};
use highwater_sqlite::bind::{BindOptions, BoundStream, bind_as};
use highwater_sqlite::engine::{Engine, OpenError, OpenOptions, Role, StopReason};
use highwater_sqlite::replicator::machine::{Machine, Start};
pub(crate) use ownership::check_sent_by_owner;

use model::{Image, Model, Page};
use replicator::Replicator;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The database's path on its disk.
pub const FILE: &str = "/db/app.db";

/// The parts of the world that a database step uses.
pub struct Context<'a> {
    /// Virtual milliseconds.
    pub now_ms: u64,
    /// The server's wall clock.
    pub server_time: Millis,
    /// The oracle.
    pub oracle: &'a mut Oracle,
    /// The trace.
    pub trace: &'a mut Trace,
    /// Outgoing requests, which the caller sends to the server after this step.
    pub asks: &'a mut Vec<ClientRequest>,
}

/// A backup of a database's files, with the log's history at that time.
struct Backup {
    disk: SimDisk,
    images: BTreeMap<u64, Image>,
    last: u64,
    /// The commit up to which the backup is durable. Unsynced data is as volatile as in the original.
    durable: u64,
}

/// One database.
pub struct Database {
    /// Its number.
    pub index: usize,
    /// Its stream.
    pub stream: String,
    /// Its disk.
    pub disk: SimDisk,
    /// The kind of crash to simulate when its disk reaches a scheduled crash point.
    pub death_at_stop: CrashKind,
    /// The process is paused until this time.
    pub paused_until_ms: u64,
    random: SplitMix,
    page_size: u32,
    lineage: Lineage,
    engine: Option<Arc<Engine>>,
    replicator: Option<Replicator>,
    /// What the database file is known to hold, so that a checkpoint writes only what changed.
    file_image: Option<Image>,
    lost_power: bool,
    retired: Option<StopReason>,
    backup: Option<Backup>,
    restored_from: RestoredFrom,
    clock_error_ms: i64,
    /// It follows the stream and has not written yet.
    standby: bool,
    /// It was fenced, and was then started again to catch up.
    redeployed: bool,
    /// This process has had something to send.
    has_written: bool,
    /// This process only reads and calls `synced()`, as a health check does.
    pub reads_only: bool,
}

/// What the stream held when a log began.
#[derive(Debug, Clone, Copy, Default)]
struct RestoredFrom {
    claims: usize,
    /// Its end, in bytes.
    end: u64,
}

impl Database {
    /// Binds a new database to a stream that exists and is empty.
    ///
    /// # Panics
    /// If binding fails; nothing is wrong yet at this moment.
    #[must_use]
    pub fn bind_new(
        index: usize,
        path: &str,
        stream: &BoundStream,
        page_size: u32,
        seed: u64,
        oracle: &mut Oracle,
    ) -> Self {
        let mut this = Self::new(index, path, page_size, seed);
        let options = BindOptions { page_size, auto_vacuum: 0 };
        let disk = this.handle();
        create_directory(&*disk).expect("a working disk");
        bind_as(&disk, Path::new(FILE), options, stream, lineage(&mut this.random), &mut |_, _| {})
            .expect("a working disk");
        let engine = Engine::open(disk, Path::new(FILE), this.options()).expect("a working disk");
        let image = read_image(&engine).expect("a working disk");
        this.lineage = engine.binding().lineage;
        let last = engine.progress().last_lsn;
        oracle.databases.insert(this.lineage, Model::new(last, image));
        drop(engine);
        this.disk.crash_process();
        this.choose_role(&[Role::Single, Role::Failover], seed);
        this
    }

    fn new(index: usize, stream: &str, page_size: u32, seed: u64) -> Self {
        Self {
            index,
            stream: stream.to_owned(),
            disk: SimDisk::new(seed),
            death_at_stop: CrashKind::Power,
            paused_until_ms: 0,
            random: SplitMix::new(seed ^ 0xdb),
            page_size,
            lineage: Lineage::default(),
            engine: None,
            replicator: None,
            file_image: None,
            lost_power: false,
            retired: None,
            backup: None,
            restored_from: RestoredFrom::default(),
            clock_error_ms: retention::CLOCK_ERRORS_MS[(seed % 3) as usize],
            standby: false,
            redeployed: false,
            has_written: false,
            reads_only: false,
        }
    }

    fn handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    fn options(&self) -> OpenOptions {
        OpenOptions { max_pending_bytes: 256 << 10, sync_close_ms: 0, timer: false, segment_bytes: 64 << 10 }
    }

    /// The name in reports.
    #[must_use]
    pub fn name(&self) -> String {
        format!("database {}", self.index)
    }

    /// The ID of its local commit log.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// The incarnation ID of the stream that it is bound to, while its process runs.
    #[must_use]
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.engine.as_ref().map(|engine| engine.binding().incarnation)
    }

    /// Whether its process runs.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.engine.is_some()
    }

    /// Why it has stopped permanently.
    #[must_use]
    pub fn retired(&self) -> Option<&StopReason> {
        self.retired.as_ref()
    }

    /// Whether it has stopped permanently.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let stopped = self.engine.as_ref().and_then(|engine| engine.stop_reason());
        self.retired.is_some() || stopped.is_some_and(|reason| reason.code.is_reset())
    }

    fn model<'a>(&self, oracle: &'a mut Oracle) -> &'a mut Model {
        oracle.databases.entry(self.lineage).or_default()
    }

    /// Opens the engine. Returns nothing if that fails, temporarily or permanently.
    fn open(&mut self, context: &mut Context<'_>) -> Checked<Option<Arc<Engine>>> {
        let mut again = false;
        loop {
            let error = match Engine::open(self.handle(), Path::new(FILE), self.options()) {
                Ok(engine) => return Ok(Some(engine)),
                Err(OpenError::Reset { reason, .. }) => {
                    context.trace.note(context.now_ms, format_args!("{} is reset: {reason}", self.name()));
                    self.retired = Some(reason);
                    return Ok(None);
                }
                Err(error) => error,
            };
            context.trace.note(context.now_ms, format_args!("{} does not start: {error}", self.name()));
            if self.disk.stopped() {
                self.crash(self.death_at_stop);
                return Ok(None);
            }
            self.disk.crash_process();
            if matches!(error, OpenError::Io { .. }) {
                return Ok(None);
            }
            // On a working disk it must open, whatever state its files are in.
            hold(Invariant::ConfirmedSurvives, !again, || format!("{}: {error}", self.name()))?;
            self.disk.clear_faults();
            again = true;
        }
    }

    /// Starts the process: recovery, and a replicator that has sent nothing yet.
    /// # Errors
    /// `ConfirmedSurvives` if recovery gives a wrong state.
    pub fn start(&mut self, context: &mut Context<'_>) -> Checked {
        if self.is_up() || self.retired.is_some() {
            return Ok(());
        }
        let Some(engine) = self.open(context)? else { return Ok(()) };
        // Logs and streams mix versions, as during an upgrade.
        if self.random.below(4) == 0 {
            engine.use_old_formats();
        }
        let progress = engine.progress();
        let Ok(image) = read_image(&engine) else {
            // The disk failed again. The next start runs the checks.
            drop(engine);
            self.disk.crash_process();
            return Ok(());
        };
        let (name, lost_power) = (self.name(), self.lost_power);
        let before = self.model(context.oracle).last;
        self.model(context.oracle).recovered(&name, progress.last_lsn, lost_power, &image)?;
        if lost_power {
            context.trace.cover("a database was recovered after a loss of power");
        }
        if progress.last_lsn < before {
            context.trace.cover("a database lost unsynced, unsent commits");
        }
        if progress.last_lsn > before {
            context.trace.cover("an unconfirmed commit survived");
        }
        self.check_log_covers_stream(context.oracle, progress.last_lsn)?;
        self.lost_power = false;
        self.file_image = Some(image);
        self.standby = engine.is_standby() || (self.redeployed && progress.epoch == 0);
        self.has_written = progress.acknowledged_lsn < progress.last_lsn;
        self.reads_only = false;
        if progress.stream_end.0 < self.restored_from.end {
            self.restored_from = RestoredFrom::at(progress.stream_end, &self.stream, context.oracle);
        }
        let line =
            format_args!("{name} is up with {} commits, {} acknowledged", progress.last_lsn, progress.acknowledged_lsn);
        context.trace.note(context.now_ms, line);
        self.start_replicator(&engine);
        self.engine = Some(engine);
        Ok(())
    }

    fn start_replicator(&mut self, engine: &Engine) {
        let machine = Machine::new(start_of(engine));
        self.replicator = Some(Replicator::new(machine.without_idle_claims(), self.random.next_u64()));
    }

    /// The local log must still have every commit that it sent to the stream.
    fn check_log_covers_stream(&self, oracle: &Oracle, last: u64) -> Checked {
        let Some(batches) = oracle.batches(&self.stream) else { return Ok(()) };
        let model = oracle.databases.get(&self.lineage);
        if model.is_none_or(|model| model.rewound) || batches.owner_of(batches.lsn()) != Some(self.lineage) {
            return Ok(());
        }
        hold(Invariant::ConfirmedSurvives, batches.lsn() <= last, || {
            format!("{} came back with {last} commits, its stream has {}", self.name(), batches.lsn())
        })
    }

    /// Kills the process or cuts the power.
    pub fn crash(&mut self, crash_kind: CrashKind) {
        self.engine = None;
        self.replicator = None;
        self.file_image = None;
        match crash_kind {
            CrashKind::Process => self.disk.crash_process(),
            CrashKind::Power => {
                self.disk.power_loss();
                self.lost_power = true;
            }
        }
    }

    /// Whether the process must exit: the disk stopped, or the engine needs to be reopened.
    #[must_use]
    pub fn pending_crash(&self) -> Option<CrashKind> {
        let engine = self.engine.as_ref()?;
        match (self.disk.stopped(), engine.stop_reason()) {
            (true, _) => Some(self.death_at_stop),
            (false, Some(reason)) if !reason.code.is_reset() => Some(CrashKind::Process),
            (false, _) => None,
        }
    }

    /// Shuts the process down cleanly.
    pub fn close(&mut self, oracle: &mut Oracle) {
        if let Some(engine) = self.engine.take() {
            engine.close();
            let sound = !self.disk.stopped();
            drop(engine);
            if sound {
                self.model(oracle).cut();
            }
        }
        self.crash(CrashKind::Process);
    }

    /// Takes a copy of the files, as a backup program would of a database that is closed or crashed.
    pub fn back_up(&mut self, oracle: &Oracle) {
        let Some(model) = oracle.databases.get(&self.lineage) else { return };
        let disk = self.disk.fork(self.random.next_u64());
        self.backup = Some(Backup { disk, images: model.images().clone(), last: model.last, durable: model.durable });
    }

    /// Replaces the files with the backup, or returns `false` if there is none. The process must be down.
    pub fn restore_backup(&mut self, oracle: &mut Oracle) -> bool {
        let Some(backup) = self.backup.take() else { return false };
        self.disk = backup.disk;
        self.lost_power = false;
        self.model(oracle).rewind(backup.images, backup.last, backup.durable);
        true
    }

    /// Whether the engine and the replicator have no pending commits and no waiters.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let (Some(engine), Some(replicator)) = (&self.engine, &self.replicator) else { return false };
        let progress = engine.progress();
        progress.acknowledged_lsn == progress.last_lsn && replicator.sync_waiters() == 0
    }

    /// A one-line summary for the trace.
    #[must_use]
    pub fn describe(&self) -> String {
        let progress = self.engine.as_ref().map(|engine| engine.progress());
        let machine = self.replicator.as_ref().map(Replicator::describe);
        format!("{}: {progress:?}, {machine:?}, retired: {:?}", self.name(), self.retired)
    }
}

/// What a replicator starts from.
pub(crate) fn start_of(engine: &Engine) -> Start {
    let (binding, progress) = (engine.binding(), engine.progress());
    Start {
        incarnation: binding.incarnation,
        cluster_id: binding.cluster_id,
        lineage: binding.lineage,
        acknowledged: progress.acknowledged,
        acknowledged_lsn: progress.acknowledged_lsn,
        stream_end: progress.stream_end,
        epoch: progress.epoch,
        in_flight: progress.in_flight,
    }
}

/// A random lineage ID for a new log.
pub(crate) fn lineage(random: &mut SplitMix) -> Lineage {
    let mut lineage = Lineage::default();
    lineage.chunks_mut(8).for_each(|half| half.copy_from_slice(&random.next_u64().to_le_bytes()));
    lineage
}

/// Durably creates the database's directory, which is the application's job.
pub(crate) fn create_directory(disk: &dyn Disk) -> std::io::Result<()> {
    disk.create_directory(Path::new("/db"))?;
    disk.sync_directory(Path::new("/"))
}

/// Reads the database file page by page.
fn read_image(engine: &Engine) -> std::io::Result<Image> {
    let file = engine.database();
    let size = u64::from(engine.page_size());
    let pages = file.length()? / size;
    let read = |number: u64| {
        let mut bytes = vec![0; size as usize];
        file.read_exact_at(&mut bytes, number * size)?;
        Ok(Page::from(bytes))
    };
    (0..pages).map(read).collect::<std::io::Result<Vec<Page>>>().map(Arc::new)
}
