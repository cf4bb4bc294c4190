//! Makes an earlier state of a database the current one, as a new commit (`docs/internals/snapshots.md`).
//!
//! It acts as one more machine: it restores the database, takes its stream over, adopts the earlier file and sends it.

mod jobs;

use crate::commands::push::system_sqlite;
use crate::formats::reserved::protects_header;
use crate::local::bind::BindError;
use crate::local::engine::{Engine, OpenOptions};
use crate::local::outbox::detect::file_may_have_outbox;
use crate::local::settings;
use crate::remote::handover::copies;
use crate::remote::handover::machine::takeover::NotAcquired;
use crate::remote::handover::standby::Standby;
use crate::remote::repair::{self, RepairError, SCHEMA_COOKIE};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::machine::Condition;
use crate::remote::replicator::report::Report as Trouble;
use crate::remote::replicator::threads::Pool;
use crate::remote::replicator::{ConnectOptions, Replication, SyncedError};
use crate::remote::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_api::copies::{Intent, Report, Role};
use highwater_client::code::{Code, Coded as _};
use highwater_client::{Nodes, Options};
use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// How often the server hears that the rollback still runs. Other writers wait meanwhile.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// How long sending may make no progress. It outlasts a restart of the server and an election.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const COMPARE_BYTES: u64 = 1 << 20;

/// Called with the name of the current step, and the bytes that it has done and has to do.
pub type RollbackProgress<'a> = &'a mut dyn FnMut(&'static str, u64, u64);

/// A rollback that has read both states and has changed nothing yet.
pub struct Rollback {
    /// The commit whose state becomes the current one.
    pub target: u64,
    /// The stream's last commit when it was read.
    pub last: u64,
    /// Whether that commit already has the contents of the target.
    pub is_current: bool,
    /// Whether either state may have an outbox.
    pub has_outbox: bool,
    /// The point-in-time window, which limits how long the rollback can be undone. `None` keeps all history.
    pub retention_ms: Option<u64>,
    /// As [`RolledBack::undone_job_effects`], up to the commit `last`.
    pub undone_job_effects: Option<u64>,
    url: String,
    disk: Arc<dyn Disk>,
    /// A plain file with the target's state.
    earlier: PathBuf,
    /// A standby of the stream.
    current: PathBuf,
    client: fn() -> Options,
    nodes: Option<Nodes>,
}

/// A rollback that the stream has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RolledBack {
    /// The stream's last commit now.
    pub commit: u64,
    /// The last commit before the rollback. A rollback to it undoes this one.
    pub previous: u64,
    /// The jobs that an inbox consumed in undone commits, apart from those that undone commits enqueued. Those that were
    /// acked do not run again.
    /// `None` if they could not be counted, as without the system's SQLite library.
    pub undone_job_effects: Option<u64>,
}

impl Rollback {
    /// Restores the state that `target` selects, and the current one, into the empty directory `scratch`.
    /// # Errors
    /// The errors of a restore. `target` must be a commit or a time.
    pub fn prepare(
        disk: Arc<dyn Disk>,
        url: &str,
        target: RestoreMode,
        scratch: &Path,
        client: fn() -> Options,
        nodes: Option<Nodes>,
        progress: RollbackProgress<'_>,
    ) -> Result<Self, RepairError> {
        if !matches!(target, RestoreMode::Commit(_) | RestoreMode::At(_)) {
            return Err(BindError::Option("a rollback needs a commit or a time").into());
        }
        let mut restore = |step: &'static str, path: &Path, mode: RestoreMode| {
            let options = ConnectOptions { client: client(), nodes: nodes.clone() };
            let mut report = |at: RestoreProgress| progress(step, at.bytes, at.bytes_total);
            restore_as(&disk, url, path, mode, options, &mut report)
        };
        let earlier = scratch.join("earlier.db");
        let current = scratch.join("current.db");
        let target = restore("reading the earlier state", &earlier, target)?.lsn;
        let last = restore("reading the current state", &current, RestoreMode::Bound)?.lsn;
        let is_current = have_same_contents(&*disk, &earlier, &current)?;
        if !is_current && is_resized(&*disk, &earlier, &current)? {
            let text = "that state has another page size than its stream. Restore it to a file, and copy that over the \
                        closed database while `protect` runs";
            return Err(RepairError::refused(Code::PageSize, text.to_owned()));
        }
        let has_outbox = file_may_have_outbox(&*disk, &earlier)? || file_may_have_outbox(&*disk, &current)?;
        let retention_ms = settings::retention_ms(&*disk, &current);
        let remote = RemoteStream::new(url, ConnectOptions { client: client(), nodes: nodes.clone() })?;
        let undone_job_effects = count_undone_effects(&remote, (&earlier, &current), target);
        Ok(Self {
            target,
            last,
            is_current,
            has_outbox,
            retention_ms,
            undone_job_effects,
            url: url.to_owned(),
            disk,
            earlier,
            current,
            client,
            nodes,
        })
    }

    /// Whether the jobs of undone commits can be cancelled. That needs the system's SQLite library.
    #[must_use]
    pub fn cancels_jobs(&self) -> bool {
        self.has_outbox && system_sqlite().is_some()
    }

    /// Whether another rollback can bring the current state back. Otherwise only a restore can.
    #[must_use]
    pub fn can_be_undone(&self) -> bool {
        !is_resized(&*self.disk, &self.current, &self.current).unwrap_or(false)
    }

    /// Whether an earlier rollback has made the target current. A program that changes a value back leaves the schema
    /// cookie alone.
    /// # Errors
    /// The copies cannot be read.
    pub fn was_applied(&self) -> io::Result<bool> {
        Ok(self.is_current && self.cookie(&self.earlier)? != self.cookie(&self.current)?)
    }

    fn cookie(&self, path: &Path) -> io::Result<u32> {
        let mut bytes = [0; 4];
        self.disk.open(path, OpenMode::Read)?.read_exact_at(&mut bytes, SCHEMA_COOKIE as u64)?;
        Ok(u32::from_be_bytes(bytes))
    }

    /// Fences the writer ahead of [`Self::apply`], and counts what it has committed meanwhile.
    /// # Errors
    /// As [`fence`].
    pub fn fence(&mut self) -> Result<(), RepairError> {
        let last = fence(self.disk.clone(), &self.current, self.client)?;
        self.is_current &= last == self.last;
        self.last = last;
        Ok(())
    }

    /// Makes [`Self::apply`] commit although the target [is current](Self::is_current). The next start then sets aside
    /// the changes that its machine has never sent. Returns `false` if the file's header cannot be changed for that.
    /// # Errors
    /// The copies cannot be used.
    pub fn force_commit(&self) -> io::Result<bool> {
        let earlier = self.disk.open(&self.earlier, OpenMode::Write)?;
        if !self.can_be_undone() || protects_header(&*earlier)? {
            return Ok(false);
        }
        repair::raise_schema_cookie(&*earlier, self.cookie(&self.current)?).map(|()| true)
    }

    /// Takes the database over, and commits the earlier state. Readers of the stream see all of it or none.
    /// # Errors
    /// `unavailable`, a replication condition, or `fenced` if another machine took the stream over meanwhile.
    pub fn apply(self, progress: RollbackProgress<'_>) -> Result<RolledBack, RepairError> {
        let remote =
            RemoteStream::new(&self.url, ConnectOptions { client: (self.client)(), nodes: self.nodes.clone() })?;
        let report = self.with_engine(|engine| self.take_over(engine))?;
        let once = remote.clone().until(Some(Instant::now()));
        let previous = report.commit;
        let (running, ended) = channel::<()>();
        std::thread::scope(|scope| {
            std::thread::Builder::new().spawn_scoped(scope, move || {
                while ended.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
                    drop(copies::send(&once, report.clone(), 0));
                }
                drop(copies::send(&once, Report { intent: Intent::Close, ..report }, 0));
            })?;
            let _running = running;
            self.commit_earlier(&remote, previous, progress)
        })
    }

    fn commit_earlier(
        &self,
        remote: &RemoteStream,
        previous: u64,
        progress: RollbackProgress<'_>,
    ) -> Result<RolledBack, RepairError> {
        // Recovery writes the commits that were applied meanwhile into the file.
        self.with_engine(|_| Ok(()))?;
        let undone = self.current.with_file_name("undone.db");
        self.disk.rename(&self.current, &undone)?;
        let undone_job_effects = count_undone_effects(remote, (&self.earlier, &undone), self.target);
        let undoes_commits = !self.is_current || previous != self.last;
        if let Some(api) = (self.has_outbox && undoes_commits).then(system_sqlite).flatten() {
            jobs::cancel(api, remote, (&self.earlier, &undone), self.target + 1..=previous)?;
        }
        let bytes = self.disk.open(&self.earlier, OpenMode::Read)?.length()?;
        self.disk.rename(&self.earlier, &self.current)?;
        let mut report = |done: u64, pages: u64| progress("logging", bytes / pages.max(1) * done, bytes);
        let undone = self.disk.open(&undone, OpenMode::Read)?;
        let Some(commit) = repair::adopt_changes(&self.disk, &self.current, Some(&*undone), false, &mut report)? else {
            return Ok(RolledBack { commit: previous, previous, undone_job_effects });
        };
        let engine = Engine::attach_for_command(&self.disk, &self.current)?;
        let sent = self.send(&engine, commit, progress);
        engine.close();
        sent.map(|()| RolledBack { commit, previous, undone_job_effects })
    }

    fn with_engine<T>(&self, work: impl FnOnce(&Arc<Engine>) -> Result<T, RepairError>) -> Result<T, RepairError> {
        let options = OpenOptions { timer: false, sync_close_ms: 0, ..OpenOptions::default() };
        let engine = Engine::open(self.disk.clone(), &self.current, options)?;
        let result = work(&engine);
        engine.close();
        result
    }

    /// Claims the stream, and returns the new owner's report. Claiming only when the commit is ready would never succeed
    /// against a busy owner.
    fn take_over(&self, engine: &Arc<Engine>) -> Result<Report, RepairError> {
        let identity = Report { role: Role::Exclusive, planned: true, ..copies::identify(engine) };
        match Standby::new(engine.clone(), Box::new(self.client)).acquire(&identity) {
            Ok(()) => return Ok(copies::report(engine, &identity)),
            Err(NotAcquired::Forbidden) => {
                let text = "the key needs the scope append, and nothing was rolled back";
                return Err(RepairError::refused(Code::Forbidden, text.to_owned()));
            }
            Err(NotAcquired::Unavailable) => {}
        }
        if let Some(reason) = engine.stop_reason() {
            let text = "the stream changed while it was read, and nothing was rolled back; run the command again";
            return Err(RepairError::refused(reason.code.kind(), text.to_owned()));
        }
        if let Some(cause) = Trouble::load(&engine.shared).rejection() {
            return Err(RepairError::refused(
                Code::Unavailable,
                format!("nothing was rolled back, because of {cause}"),
            ));
        }
        let text = "cannot take the database over from its writer, and nothing was rolled back. Check that the server \
                    responds, or stop the application first";
        Err(RepairError::refused(Code::Unavailable, text.to_owned()))
    }

    /// Unlike a push, it gives up when it is blocked, because the scratch copy cannot be pushed later.
    fn send(&self, engine: &Arc<Engine>, commit: u64, progress: RollbackProgress<'_>) -> Result<(), RepairError> {
        const UNCONFIRMED: &str =
            "The rollback is not confirmed; see `highwater db history URL`, or run the command again";
        let unconfirmed = |code: Code, why: &str| RepairError::refused(code, format!("{why}. {UNCONFIRMED}"));
        let start = engine.progress();
        let options = ConnectOptions { client: (self.client)(), nodes: self.nodes.clone() };
        let replication = Replication::start_with(engine.clone(), options)?;
        let point = replication.sync_point().map_err(|error| unconfirmed(error.kind(), &error.to_string()))?;
        let mut acknowledged = start.acknowledged;
        let mut progressed_at = Instant::now();
        loop {
            Pool::shared().help_if_starved();
            let waited = replication.wait(point, Some(REPORT_INTERVAL));
            let state = replication.snapshot();
            match waited {
                Ok(()) => return Ok(()),
                // Another machine may take over right after the commit.
                Err(_) if state.acknowledged_lsn >= commit => return Ok(()),
                Err(SyncedError::Timeout { .. }) => {}
                Err(error) => return Err(unconfirmed(error.kind(), "another writer changed the stream meanwhile")),
            }
            if let Some((condition, _)) = state.condition.filter(|(condition, _)| *condition != Condition::Retrying) {
                return Err(unconfirmed(condition.kind(), &state.last_error));
            }
            if state.acknowledged > acknowledged {
                acknowledged = state.acknowledged;
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                let cause = if state.last_error.is_empty() { "no response" } else { &state.last_error };
                let why = format!("no progress for {} s ({cause})", STALL_TIMEOUT.as_secs());
                return Err(unconfirmed(Code::Unavailable, &why));
            }
            progress("sending", acknowledged.since(start.acknowledged), start.confirmed_end.since(start.acknowledged));
        }
    }
}

/// Makes a restored database its stream's writer, and returns the last commit of the writer before it.
/// # Errors
/// `unavailable` if the stream cannot be claimed.
pub fn fence(disk: Arc<dyn Disk>, path: &Path, client: fn() -> Options) -> Result<u64, RepairError> {
    let engine = Engine::open(disk, path, OpenOptions { timer: false, sync_close_ms: 0, ..OpenOptions::default() })?;
    let identity = Report { planned: true, ..copies::identify(&engine) };
    let claimed = Standby::new(engine.clone(), Box::new(client)).acquire(&identity);
    if let Ok(remote) = RemoteStream::new(&engine.binding().url, client().into()) {
        // Otherwise the server lists this copy as running until it times out.
        let closing = Report { intent: Intent::Close, ..copies::report(&engine, &identity) };
        drop(copies::send(&remote.until(Some(Instant::now())), closing, 0));
    }
    let result = claimed.map(|()| engine.last_lsn()).map_err(|_| {
        let cause = Trouble::load(&engine.shared).rejection().map(|cause| format!(", because of {cause}"));
        let text = format!("cannot take {} over from its writer{}", engine.binding().url, cause.unwrap_or_default());
        RepairError::refused(Code::Unavailable, text)
    });
    engine.close();
    result
}

/// Whether `file` has another page size than the stream of `bound`.
fn is_resized(disk: &dyn Disk, file: &Path, bound: &Path) -> Result<bool, RepairError> {
    let Some(binding) = crate::local::bind::bound_to(disk, bound)? else { return Ok(false) };
    Ok(crate::formats::first_page::has_other_page_size(&*disk.open(file, OpenMode::Read)?, binding.page_size)?)
}

fn count_undone_effects(remote: &RemoteStream, states: (&Path, &Path), target: u64) -> Option<u64> {
    jobs::count_undone_effects(system_sqlite()?, remote, states, target)
}

/// Compares two database files, except for the schema cookie, which an earlier rollback has raised.
fn have_same_contents(disk: &dyn Disk, one: &Path, other: &Path) -> io::Result<bool> {
    let files = [disk.open(one, OpenMode::Read)?, disk.open(other, OpenMode::Read)?];
    let length = files[0].length()?;
    if files[1].length()? != length {
        return Ok(false);
    }
    let mut blocks = [Vec::new(), Vec::new()];
    for offset in (0..length).step_by(COMPARE_BYTES as usize) {
        for (file, block) in files.iter().zip(&mut blocks) {
            block.resize(COMPARE_BYTES.min(length - offset) as usize, 0);
            file.read_exact_at(block, offset)?;
            if offset == 0 {
                block[SCHEMA_COOKIE..][..4].fill(0);
            }
        }
        if blocks[0] != blocks[1] {
            return Ok(false);
        }
    }
    Ok(true)
}
