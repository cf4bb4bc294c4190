//! What a run tells its operator, besides errors.

use crate::captures::Captures;
use crate::config::Config;
use highwater_sqlite::capture::{Event, Retention};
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
            log!("the start is waiting until {} has been compared with {url}", path.display());
        }
    };
    drop(std::thread::Builder::new().name("start".into()).spawn(explain));
    starting
}

/// Prints the window, and from then on the progress of the first uploads.
pub(crate) fn announce_start(config: &Config, captures: &Arc<Captures>) {
    announce_retention(config, captures);
    let (captures, report) = (captures.clone(), config.options.report.clone());
    // The run does not need this thread.
    drop(std::thread::Builder::new().name("progress".into()).spawn(move || show_first_uploads(&captures, &*report)));
}

fn show_first_uploads(captures: &Captures, report: &dyn Fn(Event)) {
    let mut total = 0;
    loop {
        let healths = captures.list().into_iter().map(|database| database.capture.health());
        let left: u64 = healths.filter(|it| it.acknowledged_commit == 0).map(|it| it.pending_bytes).sum();
        // The stop shows its own progress.
        if left == 0 || captures.view().has_ended {
            return report(Event::Progress("uploading", total, total));
        }
        total = left.max(total);
        report(Event::Progress("uploading", total - left, total));
        std::thread::sleep(PROGRESS_INTERVAL);
    }
}

/// Says how to end a stop that waits for an outage, unless the result is dropped first.
pub(crate) fn explain_slow_stop(config: &Config, captures: &Arc<Captures>) -> Sender<()> {
    let (stopping, stopped) = channel();
    let (captures, timeout_s) = (captures.clone(), config.options.timeout.as_secs());
    let explain = move || {
        let pending_bytes = || captures.list().iter().map(|it| it.capture.health().pending_bytes).sum::<u64>();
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

fn announce_retention(config: &Config, captures: &Captures) {
    let windows = Vec::from_iter(captures.list().iter().filter_map(|database| database.capture.retention()));
    let shortest = windows.iter().copied().min_by_key(|window| window.0.unwrap_or(u64::MAX));
    let shortest = shortest.or(config.retention).unwrap_or(Retention(Some(RETENTION_MS_DEFAULT)));
    let time = match shortest.0 {
        Some(ms) => format!("for {}", show_duration(ms)),
        None => "forever".to_owned(),
    };
    let others = if windows.iter().all(|window| *window == shortest) { "" } else { ", and longer for some databases" };
    let advice = if config.retention.is_some() { "" } else { "; --retention changes that" };
    log!("history is kept {time}{others}{advice}");
}

/// Whole days stay days, because a month has no whole number of them.
#[must_use]
pub fn show_duration(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms > DAY_MS && ms.is_multiple_of(DAY_MS) {
        return format!("{}days", ms / DAY_MS);
    }
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}
