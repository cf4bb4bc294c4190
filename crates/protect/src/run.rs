//! One run: starts the databases, opens the gates, runs the program, and sends its last commits.

use crate::captures::Captures;
use crate::config::{Catalog, Config, Target};
use crate::error::Error;
use crate::finishing::finish_all;
use crate::gate::Gates;
use crate::links::Links;
use crate::member::{Database, Directory, Launcher};
use crate::metrics::{self, Waits};
use crate::notices;
use crate::start;
use crate::starting::Starting;
use crate::stop_report::{self, Sent, doubt, may_miss_commits};
use crate::supervisor::{self, STOP_GRACE, Supervisor};
use crate::words::warn_if_shortened;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{CaptureError, Finished, Setup, Usage};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::Builder;
use std::time::{Duration, Instant};

const STOP_POLL: Duration = Duration::from_millis(20);

/// Why the wait for the command ends.
enum End {
    CaptureStopped,
    /// The command has exited, or a sidecar got a signal.
    Finished,
}

/// How the command ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    Status(i32),
    /// The run has stopped it, or there is none.
    Stopped,
    Killed,
}

/// How a run ended.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Ending {
    /// The command's exit status. `None` if there was none, or if the run stopped it.
    pub status: Option<i32>,
    /// Why databases have stopped, or have unsent commits.
    pub errors: Vec<Error>,
    /// Why the run stopped by itself, unless that is among the errors.
    pub stop_reason: Option<Error>,
    /// Some databases exist, and none had a commit.
    pub is_unwritten: bool,
    /// If it was fenced, the host of the last start.
    pub last_host: Option<String>,
}

impl Ending {
    /// Whether another machine has taken over.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.errors.iter().chain(&self.stop_reason).any(Error::is_fenced)
    }
}

/// Protects the databases until the command ends, a signal ends a sidecar, or capture cannot continue.
/// # Errors
/// The start was refused, and the command has not run.
pub fn run(supervisor: &Supervisor, config: &Config, catalog: &(dyn Catalog + Sync)) -> Result<Ending, Error> {
    supervisor::exit_if_missing(&config.command);
    let starting = notices::explain_slow_start(&config.url, &config.path);
    let mark_before_creation = Starting::mark(&config.path);
    let checked = start::check(config, catalog)?;
    let mark = mark_before_creation.or_else(|| Starting::mark(&config.path));
    let links = Links::of(config);
    let gates = Gates::bind(config)?;
    let monitoring = config.metrics.map(metrics::bind).transpose()?;
    let (directory, missed_paths) = (checked.directory.clone(), checked.missed_paths.clone());

    let (end, ended) = channel();
    let (alarm, alarms) = channel();
    let stopped = end.clone();
    let launcher = Launcher {
        options: config.options.clone(),
        setup: setup(config, checked.directory.as_ref()),
        left_alone: config.left_alone.clone(),
        is_stopping: false,
        deferred: BTreeSet::new(),
        paused_at: None,
        saves: Default::default(),
        replaced: Vec::new(),
        leftovers: Default::default(),
        directory: checked.directory.clone(),
        registry: Arc::default(),
        alarm,
        stop_program: Box::new(move || drop(stopped.send(End::CaptureStopped))),
    };
    let captures = match start::run(config, catalog, &launcher, checked) {
        Ok(ready) => Captures::follow(ready, launcher, links, alarms, config.release_memory)?,
        Err(error) => {
            // The failed start is the error to report.
            let databases = launcher.registry.databases.locked();
            finish_all(&databases, config.options.timeout);
            return Err(error);
        }
    };

    drop(starting);
    drop(mark);
    let finished = move || drop(end.send(End::Finished));
    if config.command.is_empty() {
        supervisor.on_stop_signal(Box::new(finished.clone()));
    }
    // Sidecars take the ports and this line as the sign that the databases are restored.
    let waits = Arc::new(Waits::default());
    let mut listeners = gates.open(captures.clone(), waits.clone())?;
    if let Some(listener) = monitoring {
        listeners.push(format!("metrics at http://{}/metrics", listener.local_addr()?));
        metrics::serve(listener, captures.clone(), waits)?;
    }
    notices::announce_capture(config, &captures, directory.as_ref(), &listeners);
    notices::follow_first_upload(config, &captures);
    let exit = if config.command.is_empty() {
        drop(ended.recv());
        Exit::Stopped
    } else {
        run_command(supervisor, config, &captures, ended, finished)?
    };
    // Its advice assumes that the next start is here.
    let is_superseded = captures.has_successor() || captures.view().failure.is_some_and(|failure| failure.is_fenced());
    let _stopping = (!is_superseded).then(|| notices::explain_slow_stop(config, &captures));
    gates.close(!config.command.is_empty());
    if let Some(missed_paths) = missed_paths {
        missed_paths.warn();
    }
    Ok(close(config, &captures, exit))
}

fn setup(config: &Config, directory: Option<&Directory>) -> Setup {
    let mut setup = Setup::default();
    setup.has_gate = !config.gate.routes.is_empty();
    setup.starts_program = !config.command.is_empty();
    setup.outlasts_refusals = config.gate.max_wait.is_some();
    setup.is_required = config.target != Target::Exec;
    setup.usage = matches!(config.target, Target::Directory { .. }).then(Usage::default);
    setup.retention = config.retention;
    setup.on_retention_change = Some(warn_if_shortened);
    setup.deployment.clone_from(&config.deployment);
    setup.new_directories.locked().extend(directory.filter(|it| it.is_new).map(|it| it.root.clone()));
    setup
}

/// If capture stops, the command gets SIGTERM, and SIGKILL after a grace period.
fn run_command(
    supervisor: &Supervisor,
    config: &Config,
    captures: &Captures,
    ended: Receiver<End>,
    finished: impl FnOnce(),
) -> Result<Exit, Error> {
    let watch = move || {
        if !matches!(ended.recv(), Ok(End::CaptureStopped)) {
            return None;
        }
        log!("capture has stopped; stopping the command");
        let started = Instant::now();
        // In a handover, what the program writes as it ends is still protected.
        let grace = if captures.has_successor() { config.options.timeout.max(STOP_GRACE) } else { STOP_GRACE };
        // Many programs take a second SIGTERM as an order to skip their graceful stop.
        let mut is_terminated = captures.has_successor() && supervisor::is_stopping();
        let mut exit = if is_terminated { None } else { Some(Exit::Stopped) };
        loop {
            // Capture can stop before the command has been started.
            if !is_terminated {
                is_terminated = supervisor.signal(libc::SIGTERM);
            } else if started.elapsed() >= grace {
                supervisor.signal(libc::SIGKILL);
                exit = Some(Exit::Killed);
            }
            if matches!(ended.recv_timeout(STOP_POLL), Ok(End::Finished)) {
                return exit;
            }
        }
    };
    std::thread::scope(|scope| {
        let watcher = Builder::new().spawn_scoped(scope, watch).map_err(Error::no_thread)?;
        // A process that the command leaves behind would write without protection.
        let status = supervisor.run_and_stop_if(&config.command, || true);
        finished();
        Ok(watcher.join().ok().flatten().unwrap_or(Exit::Status(status)))
    })
}

fn close(config: &Config, captures: &Captures, exit: Exit) -> Ending {
    let status = if let Exit::Status(status) = exit { Some(status) } else { None };
    let databases = captures.close();
    let failure = captures.view().failure;
    let was_stopped = status.is_none() && !config.command.is_empty();
    assert!(failure.is_some() || captures.has_successor() || !was_stopped, "the program is stopped only for a reason");
    if databases.is_empty() && failure.is_none() && captures.files.is_none() {
        log!("{} has no database, so nothing was replicated; check its path and any --exclude", config.path.display());
    }
    let has_gap = captures.links.check().or(captures.view().gap).or(captures.view().lingering).is_some()
        || databases.iter().any(|database| may_miss_commits(database));
    captures.take_last_findings(&databases);
    let files = captures.files.as_ref().map_or(Ok(true), |files| files.finish(failure.as_ref()));
    let has_all_files = files == Ok(true);
    // A finished capture no longer shows its condition.
    let healths = Vec::from_iter(databases.iter().map(|database| database.capture.health()));
    let send = || {
        let results = finish(config, captures, &databases);
        // A program that we have killed may have been saving a file.
        let is_whole = results.iter().all(Result::is_ok) && exit != Exit::Killed;
        (results, is_whole)
    };
    let results = captures.files.as_ref().map_or_else(|| send().0, |files| files.around_last_commits(send));
    let commits = Vec::from_iter(results.iter().map(|result| result.as_ref().map_or(0, |done| done.lsn)));
    let first_doubt = healths.into_iter().zip(&commits).find_map(|(health, commit)| doubt(health, *commit));
    let mut ending = Ending { status, ..report(&databases, results) };
    ending.errors.splice(..0, files.err());
    // The last commits may have been the first to need a claim.
    let reason = failure.or_else(|| databases.iter().find_map(|database| database.refusal()));
    let is_handover = reason.is_none() && captures.has_successor() && status.is_none() && !ending.is_fenced();
    let reason = reason.or(is_handover.then_some(Error::TakenOver));
    ending.stop_reason = reason.filter(|reason| !ending.errors.contains(reason));
    captures.record_transfers();
    if ending.errors.is_empty() && ending.stop_reason.is_none() {
        captures.record_members(|_| false);
    }
    if !ending.is_fenced()
        && let Err(error) = captures.record_renames(Duration::ZERO)
    {
        log!("warning: the next start restores the old names of renamed databases: {error}");
    }
    let is_complete = has_all_files && !has_gap && ending.errors.is_empty() && ending.stop_reason.is_none();
    let sent = if is_complete { first_doubt.map_or(Sent::All, Sent::Doubted) } else { Sent::Some };
    stop_report::announce(config, captures, &databases, &commits, sent);
    // No supervisor restarts a fenced instance, so a deploy that was cancelled would leave the site without one.
    if is_handover && captures.is_successor_gone(config.options.timeout) {
        let text = "the machine that asked for this stop has not taken over. Start again here";
        ending.stop_reason = Some(Error::Other(text.to_owned()));
    }
    if ending.is_fenced() {
        ending.last_host = captures.ownerships[0].last_record().and_then(|record| record.host);
    }
    ending
}

fn finish(config: &Config, captures: &Captures, databases: &[Arc<Database>]) -> Vec<Result<Finished, CaptureError>> {
    let mut results = finish_all(databases, config.options.timeout);
    // The program's last act may have been to restore its folder. If the restart fails, the first error stands.
    for (result, database) in results.iter_mut().zip(databases) {
        if result.is_err()
            && let Ok(Some(restarted)) = captures.restart_if_mirror_is_lost(database)
        {
            *result = restarted.capture.finish();
        }
    }
    captures.conclude_ends();
    results
}

fn report(databases: &[Arc<Database>], results: Vec<Result<Finished, CaptureError>>) -> Ending {
    let commits = results.iter().flatten().filter(|done| done.lsn > 0).map(|done| done.commits).max();
    let mut ending = Ending { is_unwritten: commits == Some(0), ..Ending::default() };
    for (result, database) in results.into_iter().zip(databases) {
        let file = database.name.file.display();
        match result {
            Ok(done) if done.lsn == 0 => log!("{file} was not created, so nothing was replicated; check its path"),
            Ok(_) => {}
            Err(error) => ending.errors.push(error.into()),
        }
    }
    ending
}
