//! `db exec`: prepares a database, runs a command on it, and sends what the command left pending.
//!
//! Preparing creates or restores the file, or catches it up with its stream. A commit is pending until the stream has
//! it. To adopt is to replicate changes that were made without the SQLite extension. A standby is a file that follows
//! its stream, and takes it over at its first write.

use super::local::disk;
use super::{bypass, capture, captured, push, repair};
use crate::exit::{self, Status};
use crate::output::Progress;
use anyhow::{Context as _, Result, bail};
use highwater_client::code::{Class, Code, Coded as _};
use highwater_client::{Nodes, Options};
use highwater_protect::counted;
use highwater_protect::supervisor::{STOP_GRACE, Supervisor};
use highwater_sqlite::bind::Bound;
use highwater_sqlite::capture::Options as CaptureOptions;
use highwater_sqlite::engine::{Engine, Inspection, Layout, OpenOptions, Role};
use highwater_sqlite::handover::{self, PrepareOptions, Prepared};
use highwater_sqlite::host::ADOPTING_VARIABLE;
use highwater_sqlite::push::Pushed;
use highwater_sqlite::replicator::{ConnectOptions, StreamError};
use highwater_sqlite::restore::RestoreProgress;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// How long an application with a local file waits for the server before it starts anyway.
const START_TIMEOUT_S: u64 = 10;
const RACE_PAUSE: Duration = Duration::from_millis(200);
/// How often `--restart` checks whether the database has stopped.
const STOP_POLL: Duration = Duration::from_millis(100);
const RESTART_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(mut_args(capture::require_capture))]
pub struct Arguments {
    /// Stream URL
    url: String,
    /// Database file; created, restored or caught up as needed
    file: PathBuf,
    /// Replicate changes that the command makes with stock SQLite, as a migration tool does. With --capture: replicate the file even if it does not continue the stream
    #[arg(long)]
    adopt: bool,
    /// The file's role on this machine: replica, failover or single; by default it keeps the one it has
    #[arg(long, value_parser = role)]
    role: Option<Role>,
    /// If the database stops because another machine took it over, end the command, catch up, and run it again
    #[arg(long, conflicts_with = "adopt")]
    restart: bool,
    /// Timeout in seconds for reaching the server or bucket before the command, and for sending pending commits and outbox messages after it
    #[arg(long, default_value_t = 60)]
    timeout_s: u64,
    /// Replicate an unchanged program by reading its files, as `protect` does; without a command, run until stopped
    #[arg(long, conflicts_with_all = ["role", "restart"])]
    capture: bool,
    #[command(flatten)]
    flags: capture::Arguments,
    /// The command and its arguments, after --
    #[arg(last = true, required_unless_present = "capture", value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn role(text: &str) -> serde_json::Result<Role> {
    serde_json::from_value(text.trim().to_lowercase().into())
}

/// Exits with the command's status. If that is 0 and commits stay unsent, it fails instead.
pub fn run(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    if arguments.capture {
        let timeout = Duration::from_secs(arguments.timeout_s);
        let options = CaptureOptions { nodes: nodes.cloned(), adopt: arguments.adopt, timeout, ..Default::default() };
        return capture::run(
            &Supervisor::start()?,
            &arguments.flags,
            (highwater_protect::Target::Exec, Default::default()),
            (&arguments.url, &arguments.file),
            &arguments.command,
            options,
        );
    }
    super::holder::of(&arguments.url, nodes).require_extension()?;
    let mut supervisor = Supervisor::start()?;
    let client = || ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() };
    let file = std::path::absolute(&arguments.file)?;
    captured::move_to_extension(&file, &arguments.url)?;
    prepare(arguments, &file, &client)?;
    let status = if arguments.restart {
        run_with_restarts(&supervisor, arguments, &file, &client)?
    } else if arguments.adopt {
        supervisor.environment.push((ADOPTING_VARIABLE, Layout::of(&file).database.into()));
        supervisor.run(&arguments.command)
    } else {
        bypass::watch(&file, || supervisor.run(&arguments.command))
    };
    let finished = finish(arguments, &Layout::of(&file).database, client());
    if status == 0 {
        return finished;
    }
    if let Err(error) = finished {
        eprintln!("highwater: {error:#}");
    }
    std::process::exit(status);
}

/// Returns the status of the command's last run.
fn run_with_restarts(
    supervisor: &Supervisor,
    arguments: &Arguments,
    file: &Path,
    client: &dyn Fn() -> ConnectOptions,
) -> Result<i32> {
    loop {
        let (status, has_stopped) = run_until_stopped(supervisor, &arguments.command, file)?;
        if !has_stopped || !supervisor.begin_restart() {
            return Ok(status);
        }
        eprintln!("highwater: {} cannot continue its stream; restarting the command", file.display());
        while let Err(error) = prepare(arguments, file, client) {
            // The server may be unavailable, or another process may still have the stopped file open.
            if !exit::is(&error, Status::Later) && !handover::needs_restart(&*disk(), file) {
                return Err(error);
            }
            eprintln!("highwater: cannot restart yet: {error:#}");
            std::thread::sleep(RESTART_PAUSE);
        }
    }
}

/// Runs the command, and ends it if the database stops. Returns its status, and whether the database has stopped.
fn run_until_stopped(supervisor: &Supervisor, command: &[OsString], file: &Path) -> Result<(i32, bool)> {
    let (running, ended) = channel::<()>();
    let watch = move || {
        let still_runs_after = |pause| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
        while still_runs_after(STOP_POLL) {
            if handover::needs_restart(&*disk(), file) {
                supervisor.signal(libc::SIGTERM);
                if still_runs_after(STOP_GRACE) {
                    supervisor.signal(libc::SIGKILL);
                }
                return true;
            }
        }
        handover::needs_restart(&*disk(), file)
    };
    std::thread::scope(|scope| {
        let watcher = std::thread::Builder::new().spawn_scoped(scope, watch).context("cannot start a thread")?;
        let status =
            bypass::watch(file, || supervisor.run_and_stop_if(command, || handover::needs_restart(&*disk(), file)));
        drop(running);
        Ok((status, watcher.join().unwrap_or(false)))
    })
}

fn prepare(arguments: &Arguments, file: &Path, client: &dyn Fn() -> ConnectOptions) -> Result<()> {
    if arguments.adopt && Engine::is_bound(&*disk(), file)? {
        // An earlier run may have been killed before it adopted its command's changes.
        adopt_if_changed(file)?;
    }
    let name = file.display();
    let (prepared, check_error) = prepare_file(arguments, file, client)?;
    match prepared {
        Prepared::Bound(Bound::Created | Bound::Existing { .. }) => {
            eprintln!("highwater: bound {name} to {}", arguments.url)
        }
        Prepared::Unchecked(why) if arguments.adopt => {
            let text = format!("{name} may be behind its stream, so the command was not run: {why}");
            // Waiting does not help against a rejected key, for example.
            let is_temporary = check_error.is_some_and(|error| error.class() == Class::Outage);
            return Err(exit::with(if is_temporary { Status::Later } else { Status::Failed }, text));
        }
        Prepared::Unchecked(why) => eprintln!("highwater: starting with {name}, which may be behind its stream: {why}"),
        Prepared::Replaced if arguments.adopt => bail!("{name}: {}", handover::REPLACED),
        Prepared::Replaced => eprintln!("highwater: {name}: {}", handover::REPLACED),
        Prepared::Restored(lsn) => eprintln!("highwater: restored {name} to commit {lsn}"),
        Prepared::CaughtUp(caught_up) => {
            eprintln!("highwater: caught {name} up to commit {}", caught_up.lsn);
            if let Some(set_aside) = caught_up.set_aside {
                eprintln!("highwater: {set_aside}");
            }
        }
        _ => {}
    }
    // Opening runs recovery, which puts every commit into the file, where stock SQLite sees it. It also reports errors
    // that would stop the command.
    let options = OpenOptions { sync_close_ms: 0, ..OpenOptions::default() };
    let opened =
        if arguments.adopt { Engine::open(disk(), file, options) } else { Engine::attach(disk(), file, options) };
    let engine = opened.map_err(exit::of)?;
    let is_replica = engine.role() == Role::Replica;
    engine.close();
    if is_replica && arguments.adopt {
        return Err(exit::with(Status::Wrong, format!("{name} is a replica, so the command was not run")));
    }
    Ok(())
}

/// Machines that start together on an empty stream each create the database. One of them gets to send it, and all continue
/// as standbys, so that none is fenced before the first write.
fn prepare_file(
    arguments: &Arguments,
    file: &Path,
    client: &dyn Fn() -> ConnectOptions,
) -> Result<(Prepared, Option<StreamError>)> {
    let timeout_s = if arguments.adopt { arguments.timeout_s } else { arguments.timeout_s.min(START_TIMEOUT_S) };
    let mut options = PrepareOptions::default();
    options.timeout = Duration::from_secs(timeout_s);
    options.role = arguments.role;
    let deadline = Instant::now() + options.timeout;
    loop {
        let mut progress = Progress::new("restoring");
        let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let prepared = handover::prepare_with_cause(&disk(), file, &arguments.url, options, client, &mut report);
        drop(progress);
        let lost_race = match &prepared {
            Ok((Prepared::Bound(Bound::Created), _)) => push::send(file, Some(timeout_s), client()).is_err(),
            // A replica may start just before the first writer.
            Err(StreamError::NotFound { .. }) => arguments.role == Some(Role::Replica),
            // The winner has become the stream's writer, but has not sent the database yet.
            Err(error) => matches!(error.kind(), Code::Empty | Code::Recreated),
            Ok(_) => false,
        };
        if !lost_race && matches!(prepared, Ok((Prepared::Bound(Bound::Created), _))) {
            // This fails if another process has opened the file meanwhile, which is then the owner.
            drop(handover::become_standby(&*disk(), file));
        }
        if !lost_race || Instant::now() >= deadline {
            return prepared.map_err(exit::of);
        }
        std::thread::sleep(RACE_PAUSE);
    }
}

fn finish(arguments: &Arguments, file: &Path, client: ConnectOptions) -> Result<()> {
    if arguments.adopt {
        adopt_if_changed(file)?;
    }
    let status = Inspection::of(&*disk(), file, true)?.status;
    if !push::has_unsent(file, &status)? && !status.has_foreign_write() {
        push::checkpoint(file, &status);
        return Ok(());
    }
    let timeout = Duration::from_secs(arguments.timeout_s);
    let sent = match push::send_all(file, Some(timeout), client, Some(Progress::new("sending"))) {
        Err(error) if status.commits.pending == 0 && !status.has_foreign_write() => {
            push::warn_of_outbox(&error);
            return Ok(());
        }
        sent => sent?,
    };
    if let Some(error) = &sent.outbox_error {
        push::warn_of_outbox(error);
    }
    let Pushed { commits, lsn, .. } = sent.pushed;
    eprintln!(
        "highwater: sent {}{}; the stream holds commit {lsn}",
        counted(commits, "pending commit"),
        sent.and_outbox()
    );
    Ok(())
}

fn adopt_if_changed(file: &Path) -> Result<()> {
    if Inspection::of(&*disk(), file, true)?.status.has_foreign_write()
        && let Some(commit) = repair::log_changes(file, false)?
    {
        eprintln!("highwater: adopted the changes as commit {commit}");
    }
    Ok(())
}
