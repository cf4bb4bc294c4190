//! `db exec --capture`: replicates the databases of an unchanged program.

mod agreement;
mod arguments;
mod gate;
mod relay;
pub mod report;

pub use arguments::Arguments;

use super::child::{STOP_GRACE, Supervisor};
use crate::exit::{self, Status};
use agreement::Agreement;
use anyhow::Result;
use gate::Gate;
use highwater_sqlite::capture::{Capture, CaptureError, Options};
use highwater_sqlite::engine::Layout;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Each start may restore a database, with its own buffers and connections.
const STARTS_MAX: usize = 16;
const STOP_POLL: Duration = Duration::from_millis(20);

/// SQLite leaves no trace of a lock that it failed to take, so capture cannot detect this itself.
const LOCKED_HINT: &str = "the command failed before its first commit. If it reports \"database is locked\", check that it \
    sets neither PRAGMA locking_mode=EXCLUSIVE nor a journal_mode other than WAL, which capture does not support";

/// Why the wait for the command ends.
enum End {
    CaptureStopped,
    /// The command has exited, or a sidecar got a signal.
    Finished,
}

/// Exits with the command's status, unless capture fails or commits stay unsent.
pub fn run(arguments: &Arguments, first: (&str, &Path), command: &[OsString], options: Options) -> Result<()> {
    let supervisor = Supervisor::start()?;
    let databases = databases(arguments, first)?;
    // Before the claim, so that a port in use fences no other machine.
    let gates = Gate::bind_all(arguments)?;
    let (sender, ended) = channel();
    let stopped = sender.clone();
    let report = report::printer(move || drop(stopped.send(End::CaptureStopped)));
    let options = Options { report, max_pending_bytes: arguments.max_pending_bytes, ..options };
    let captures = start(&databases, &options)?;
    let finished = move || drop(sender.send(End::Finished));
    if command.is_empty() {
        supervisor.on_stop_signal(Box::new(finished.clone()));
    }
    for gate in &gates {
        gate.open(captures.clone())?;
    }
    for (url, file) in &databases {
        eprintln!("highwater: capturing {} to {url}", file.display());
    }
    let status = if command.is_empty() {
        drop(ended.recv());
        0
    } else {
        run_command(&supervisor, command, ended, finished)
    };
    for gate in &gates {
        gate.close(!command.is_empty());
    }
    match finish(&captures, &databases) {
        result if status == 0 => return result.map(drop),
        Ok(true) if status < 126 => eprintln!("highwater: {LOCKED_HINT}"),
        Ok(_) => {}
        Err(error) => eprintln!("highwater: {error:#}"),
    }
    std::process::exit(status);
}

fn databases(arguments: &Arguments, first: (&str, &Path)) -> Result<Vec<(String, PathBuf)>> {
    let mut databases: Vec<(String, PathBuf)> = Vec::new();
    for (url, file) in [first].into_iter().chain(arguments.also.iter().map(|(url, file)| (&**url, &**file))) {
        let file = Layout::of(&std::path::absolute(file)?).database;
        if databases.iter().any(|earlier| earlier.0 == url || earlier.1 == file) {
            let text = format!("{url} or {} is named twice; each database needs its own stream", file.display());
            return Err(exit::with(Status::Wrong, text));
        }
        databases.push((url.to_owned(), file));
    }
    Ok(databases)
}

/// Starts several databases at a time, so that they share their waits for the server.
fn start(databases: &[(String, PathBuf)], options: &Options) -> Result<Arc<[Capture]>> {
    let mut captures = Vec::new();
    let mut started = Vec::new();
    let mut failure = None;
    for group in databases.chunks(STARTS_MAX) {
        // A start that is refused must not fence the machine that runs the other databases.
        let agreement = Agreement::among(group.len());
        let start = |(url, file): &(String, PathBuf)| {
            let voter = agreement.voter();
            let started = Capture::start_if(url, file, options.clone(), &|| voter.await_all());
            voter.vote(started.is_ok());
            started
        };
        let results = std::thread::scope(|scope| {
            let threads = Vec::from_iter(group.iter().map(|database| scope.spawn(move || start(database))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("starting a capture does not panic")))
        });
        for (result, database) in results.into_iter().zip(group) {
            match result {
                Ok(None) => {}
                Ok(Some(capture)) => {
                    captures.push(capture);
                    started.push(database.clone());
                }
                Err(error) if failure.is_none() => failure = Some(error),
                Err(error) => eprintln!("highwater: {error}"),
            }
        }
        if let Some(error) = failure {
            // The failed start is the error to report.
            drop(finish(&captures, &started));
            return Err(exit::of(CaptureError::code)(error));
        }
    }
    Ok(captures.into())
}

/// Returns the command's status, or 0 if it was stopped because capture had stopped.
fn run_command(supervisor: &Supervisor, command: &[OsString], ended: Receiver<End>, finished: impl FnOnce()) -> i32 {
    let watch = move || {
        if !matches!(ended.recv(), Ok(End::CaptureStopped)) {
            return false;
        }
        eprintln!("highwater: capture has stopped; stopping the command");
        supervisor.signal(libc::SIGTERM);
        let started = Instant::now();
        while !matches!(ended.recv_timeout(STOP_POLL), Ok(End::Finished)) {
            if started.elapsed() >= STOP_GRACE {
                supervisor.signal(libc::SIGKILL);
            }
        }
        true
    };
    std::thread::scope(|scope| {
        let watcher = scope.spawn(watch);
        // A process that the command leaves behind would write without protection.
        let status = supervisor.run_and_stop_if(command, || true);
        finished();
        if watcher.join().unwrap_or(false) { 0 } else { status }
    })
}

/// Finishes all databases at once, so that they share the timeout. Returns whether some exist, and none had a commit.
fn finish(captures: &[Capture], databases: &[(String, PathBuf)]) -> Result<bool> {
    let results = std::thread::scope(|scope| {
        let threads = Vec::from_iter(captures.iter().map(|capture| scope.spawn(|| capture.finish())));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("finishing a capture does not panic")))
    });
    let commits = results.iter().flatten().filter(|done| done.lsn > 0).map(|done| done.commits).max();
    let mut failure = None;
    for (result, (_, file)) in results.into_iter().zip(databases) {
        match result {
            Ok(done) if done.lsn == 0 => {
                eprintln!("highwater: {} was not created, so nothing was replicated; check its path", file.display());
            }
            Ok(done) => eprintln!("highwater: {}: the stream holds commit {}", file.display(), done.lsn),
            Err(error) if failure.is_none() => failure = Some(error),
            Err(error) => eprintln!("highwater: {error}"),
        }
    }
    failure.map_or(Ok(commits == Some(0)), |error| Err(exit::of(CaptureError::code)(error)))
}
