//! What a run tells its operator, besides errors.

use crate::captures::Captures;
use crate::config::Config;
use crate::files::Running;
use crate::member::{Database, Directory};
use crate::tree::coverage::matches_nothing;
use crate::tree::exclude::{is_excluded, spares_no_file};
use crate::tree::names;
use crate::words::show_duration;
use highwater_sqlite::capture::{Event, FileGuard as _, Retention, Started};
use highwater_sqlite::settings::RETENTION_MS_DEFAULT;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A stop that sends nothing for this long is explained.
const STALLED_STOP: Duration = Duration::from_secs(2);
const SLOW_START: Duration = Duration::from_millis(2_500);

/// Says what a slow start waits for, unless the result is dropped first.
#[must_use]
pub fn explain_slow_start(url: &str, path: &std::path::Path) -> Sender<()> {
    let (starting, started) = channel();
    let (path, url) = (path.to_owned(), url.to_owned());
    let explain = move || {
        if started.recv_timeout(SLOW_START) == Err(RecvTimeoutError::Timeout) {
            note!("the start is waiting until {} has been compared with {url}, or restored from it", path.display());
        }
    };
    drop(std::thread::Builder::new().name("start".into()).spawn(explain));
    starting
}

/// The line that scripts wait for. `listeners` describe the gates and the metrics.
pub(crate) fn announce_capture(
    config: &Config,
    captures: &Captures,
    directory: Option<&Directory>,
    listeners: &[String],
) {
    let mut subjects = Vec::new();
    if let Some(Directory { root, excluded, .. }) = directory {
        let files = if captures.files.is_some() { " and files" } else { "" };
        // A reading that spares a stored path has had its warning.
        let readings = excluded.readings.iter().filter(|(_, kept)| spares_no_file(kept));
        let readings = Vec::from_iter(readings.map(|(reading, _)| format!("/{reading}")));
        let mut remarks =
            Vec::from_iter((!readings.is_empty()).then(|| format!("--exclude covers {}", names(&readings))));
        let is_unused = |pattern: &&String| {
            let matches_stored = captures.unrestored().iter().any(|path| is_excluded(&[(*pattern).clone()], path));
            !pattern.starts_with('!') && !matches_stored && matches_nothing(pattern, &config.path)
        };
        let unused = Vec::from_iter(excluded.plain.iter().filter(is_unused).cloned());
        if !unused.is_empty() {
            let remark = format!("nothing matches --exclude {} yet", names(&unused));
            // This is the only sign of a mistyped pattern, which may upload a secret.
            if crate::log::is_quiet() {
                log!("warning: {remark}");
            }
            remarks.push(remark);
        }
        let except = if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join("; ")) };
        subjects.push(format!("the databases{files} in {}{except}", root.display()));
    }
    let named = captures.list().into_iter().filter(|database| !database.name.is_in_directory());
    subjects.extend(named.map(|database| database.name.file.display().to_string()));
    let listeners = String::from_iter(listeners.iter().map(|text| format!("; {text}")));
    note!("capturing {}, with {}{listeners}", subjects.join(" and "), describe_history(config, captures));
    if captures.files.is_some() && config.command.is_empty() && crate::files::is_alone() {
        log!(
            "warning: no other process is visible, so a file that the program writes through a memory mapping can lose \
             writes unnoticed. Run this sidecar in the program's process namespace"
        );
    }
}

/// Shows the progress of the first upload, and its end.
pub(crate) fn follow_first_upload(config: &Config, captures: &Arc<Captures>) {
    let mut uploads = captures.list();
    uploads.retain(|it| it.capture.started() == Started::Uploading || it.capture.logged_commit() > 0 && is_unsent(it));
    let has_files = captures.files.as_ref().is_some_and(Running::is_first_upload);
    if uploads.is_empty() && !has_files {
        return;
    }
    let (captures, report) = (captures.clone(), config.options.report.clone());
    let show = move || show_first_upload(&captures, uploads, &*report);
    // The run does not need this thread.
    drop(std::thread::Builder::new().name("progress".into()).spawn(show));
}

fn is_unsent(database: &Database) -> bool {
    database.capture.acknowledged_commit() == 0
}

fn show_first_upload(captures: &Captures, mut uploads: Vec<Arc<Database>>, report: &dyn Fn(Event)) {
    let mut total = 0;
    // The stop shows its own progress, and its own result.
    while !captures.view().has_ended {
        let members = captures.list();
        uploads.retain(|it| is_unsent(it) && members.iter().any(|member| Arc::ptr_eq(member, it)));
        let left: u64 = uploads.iter().map(|it| it.capture.health().pending_bytes).sum();
        total = left.max(total);
        // Commits wait for the first cut, which shows its own progress.
        if captures.files.as_ref().is_none_or(Running::has_cut) {
            report(Event::Progress("uploading", total - left, total));
        }
        if uploads.is_empty() && captures.files.as_ref().is_none_or(Running::has_stored_all) {
            return note!("the first upload has finished");
        }
        std::thread::sleep(PROGRESS_INTERVAL);
    }
    report(Event::Progress("uploading", total, total));
}

/// Says how to end a stop that waits for an outage, unless the result is dropped first.
pub(crate) fn explain_slow_stop(config: &Config, captures: &Arc<Captures>) -> Sender<()> {
    let (stopping, stopped) = channel();
    let (captures, timeout_s) = (captures.clone(), config.options.timeout.as_secs());
    let explain = move || {
        let senders = || captures.list().into_iter().chain(captures.list_left());
        let pending_bytes = || senders().map(|it| it.capture.health().pending_bytes).sum::<u64>();
        let mut before = pending_bytes();
        while stopped.recv_timeout(STALLED_STOP) == Err(RecvTimeoutError::Timeout) {
            let now = pending_bytes();
            if before > 0 && now >= before {
                log!(
                    "the stop waits up to {timeout_s} s to send the last commits. It is safe to end it now with SIGKILL \
                     (`kill -KILL {}`) if you keep this disk: the next start here sends them",
                    std::process::id()
                );
                return;
            }
            before = now;
        }
    };
    drop(std::thread::Builder::new().name("stop".into()).spawn(explain));
    stopping
}

fn describe_history(config: &Config, captures: &Captures) -> String {
    let windows = Vec::from_iter(captures.list().iter().filter_map(|database| database.capture.retention()));
    let shortest = windows.iter().copied().min_by_key(|window| window.0.unwrap_or(u64::MAX));
    let of_files = captures.files.as_ref().and_then(|files| files.barrier().retention());
    let shortest = shortest.or(config.retention).or(of_files).unwrap_or(Retention(Some(RETENTION_MS_DEFAULT)));
    let at_least = if windows.iter().all(|window| *window == shortest) { "" } else { "at least " };
    shortest.0.map_or("all history".to_owned(), |ms| format!("{at_least}{} of history", show_duration(ms)))
}
