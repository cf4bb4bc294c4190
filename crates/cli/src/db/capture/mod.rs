//! `protect` and `db exec --capture`: replicate the databases of an unchanged program.

mod agreement;
mod arguments;
mod captures;
mod directory;
mod gate;
mod metrics;
mod named;
pub mod report;
mod tree;

pub use arguments::{Arguments, require_capture};
pub(super) use tree::is_database;

use super::bucket;
use super::child::{self, STOP_GRACE, Supervisor};
use crate::exit::{self, Status};
use anyhow::Result;
use captures::Captures;
use directory::Directory;
use gate::Gates;
use highwater_sqlite::capture::{CaptureError, Options, Setup, Usage};
use highwater_sqlite::engine::StopCode;
use metrics::Waits;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const STOP_POLL: Duration = Duration::from_millis(20);
/// The exit status of `protect` after another machine has taken over. Few programs use it for a crash.
const FENCED: i32 = 100;

/// SQLite leaves no trace of a lock that it failed to take, so capture cannot detect this itself.
const LOCKED_HINT: &str = "the command failed before its first commit. If it reports \"database is locked\", check that it \
    sets neither PRAGMA locking_mode=EXCLUSIVE nor a journal_mode other than WAL, which capture does not support";

/// What is captured.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    /// The file of `db exec --capture`.
    Exec,
    /// A file under `protect`.
    File,
    /// A directory under `protect`.
    Directory { excluded: &'a [String] },
}

/// Why the wait for the command ends.
enum End {
    CaptureStopped,
    /// The command has exited, or a sidecar got a signal.
    Finished,
}

/// How the captures ended.
struct Ending {
    /// Some databases exist, and none had a commit.
    is_unwritten: bool,
    is_fenced: bool,
    failure: Option<anyhow::Error>,
}

/// Exits with the command's status, unless capture fails or commits stay unsent.
pub fn run(
    supervisor: &Supervisor,
    arguments: &Arguments,
    target: Target<'_>,
    (url, path): (&str, &Path),
    command: &[OsString],
    options: Options,
) -> Result<()> {
    // These checks precede the claim, so that a mistake fences no other machine.
    child::exit_if_missing(command);
    for url in [url].into_iter().chain(arguments.also.iter().map(|(url, _)| url.as_str())) {
        bucket::refuse_unused_key(url)?;
        bucket::check_target(url)?;
    }
    let (directory, first) = match target {
        Target::Directory { excluded } => (Some(Directory::open(url, path, excluded, options.nodes.clone())?), None),
        Target::Exec | Target::File => (None, Some((url, path))),
    };
    let named = named::on_command_line(arguments, first)?;
    let gates = Gates::bind(arguments, directory.is_some())?;
    let monitoring = arguments.metrics.map(metrics::bind).transpose()?;

    if let Target::File = target {
        directory::warn_of_neighbors(&named[0].file, &named);
    }
    let mut announced = Vec::from_iter(named.iter().map(|name| format!("{} to {}", name.file.display(), name.url)));
    announced.extend(directory.iter().map(|it| format!("the databases in {} to {}", it.tree.root.display(), it.url())));
    let mut setup = Setup::default();
    setup.has_gate = !gates.is_empty();
    setup.is_required = !matches!(target, Target::Exec);
    setup.usage = directory.as_ref().map(|_| Usage::default());
    let (sender, ended) = channel();
    let stopped = sender.clone();
    let options = Options { max_pending_bytes: arguments.max_pending_bytes, ..options };
    let is_required = setup.is_required;
    let captures = Arc::new(Captures::new(options, setup, directory, move || drop(stopped.send(End::CaptureStopped))));
    if let Err(error) = captures.start(named) {
        // The failed start is the error to report.
        finish(&captures.list());
        return Err(error);
    }

    captures.follow()?;
    let finished = move || drop(sender.send(End::Finished));
    if command.is_empty() {
        supervisor.on_stop_signal(Box::new(finished.clone()));
    }
    let waits = Arc::new(Waits::default());
    gates.open(captures.clone(), waits.clone())?;
    if let Some(listener) = monitoring {
        metrics::serve(listener, captures.clone(), waits)?;
    }
    for line in announced {
        eprintln!("highwater: capturing {line}");
    }
    let status = if command.is_empty() {
        drop(ended.recv());
        0
    } else {
        run_command(supervisor, command, ended, finished)
    };
    gates.close(!command.is_empty());
    let list = captures.close();
    if list.is_empty() && captures.failure().is_none() {
        eprintln!("highwater: {} has no database, so nothing was replicated; check its path", path.display());
    }
    let mut ending = finish(&list);
    if let Some(failure) = captures.failure() {
        ending.failure.iter().for_each(|error| eprintln!("highwater: {error:#}"));
        ending.is_fenced |= failure.starts_with(StopCode::Fenced.as_str());
        ending.failure = Some(exit::with(Status::Failed, failure));
    }
    bucket::finish();
    end(ending, status, is_required)
}

fn end(ending: Ending, status: i32, is_required: bool) -> Result<()> {
    let status = if ending.is_fenced && is_required { FENCED } else { status };
    match ending.failure {
        failure if status == 0 => return failure.map_or(Ok(()), Err),
        Some(error) => eprintln!("highwater: {error:#}"),
        None if ending.is_unwritten && status < 126 => eprintln!("highwater: {LOCKED_HINT}"),
        None => {}
    }
    if ending.is_fenced && is_required {
        eprintln!(
            "highwater: another machine has taken over, or `db rollback` or `db move` was run. A new start here would \
             fence a machine that has taken over"
        );
    }
    std::process::exit(status);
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

/// Finishes all databases at once, so that they share the timeout.
fn finish(list: &captures::List) -> Ending {
    let results = std::thread::scope(|scope| {
        let threads = Vec::from_iter(list.iter().map(|database| scope.spawn(|| database.capture.finish())));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("finishing a capture does not panic")))
    });
    let commits = results.iter().flatten().filter(|done| done.lsn > 0).map(|done| done.commits).max();
    let is_fenced =
        results.iter().any(|result| result.as_ref().is_err_and(|error| error.code() == StopCode::Fenced.as_str()));
    let mut failure = None;
    for (result, database) in results.into_iter().zip(list.iter()) {
        let file = database.name.file.display();
        match result {
            Ok(done) if done.lsn == 0 => {
                eprintln!("highwater: {file} was not created, so nothing was replicated; check its path");
            }
            Ok(done) => eprintln!("highwater: {file}: the stream holds commit {}", done.lsn),
            Err(error) if failure.is_none() => failure = Some(exit::of(CaptureError::code)(error)),
            Err(error) => eprintln!("highwater: {error}"),
        }
    }
    Ending { is_unwritten: commits == Some(0), is_fenced, failure }
}
