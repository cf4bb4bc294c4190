//! `highwater db push` beside protected files. Only `protect` knows which commits may be sent, so this waits for that.

use crate::exit::{self, Status};
use anyhow::Result;
use highwater_client::code::Code;
use highwater_protect::{files, verdict};
use highwater_sqlite::capture::{key_flag, quoted};
use highwater_sqlite::engine::Inspection;
use highwater_sqlite::push::Pushed;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const EXPLAIN_AFTER: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

/// The directory above `path` whose files are protected.
pub(super) fn root_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|folder| files::Status::of(folder).is_some())
}

/// Whether the last run on `root` has left `file` out.
pub(super) fn is_excluded(root: &Path, file: &Path) -> bool {
    file.strip_prefix(root).is_ok_and(|name| highwater_protect::inventory::was_excluded(root, name))
}

/// The command that sends the files of a stopped directory. Without its patterns, it would upload what they leave out.
pub(super) fn sending_start(root: &Path, url: &str) -> String {
    let flags = key_flag(url) + &last_exclusions(root);
    format!("`highwater protect{} {} {} -- true`", flags, quoted(url), quoted(root.display()))
}

/// Waits until `is_done`, or fails unless `protect` is running.
pub(super) fn wait(
    root: &Path,
    timeout: Option<Duration>,
    is_done: impl Fn(&files::Status) -> Result<bool>,
) -> Result<()> {
    wait_explaining(root, timeout, is_done, || None)
}

/// `cause` says why it waits if the files are not the reason.
fn wait_explaining(
    root: &Path,
    timeout: Option<Duration>,
    is_done: impl Fn(&files::Status) -> Result<bool>,
    cause: impl Fn() -> Option<String>,
) -> Result<()> {
    let started = Instant::now();
    let mut has_explained = false;
    loop {
        let status = files::Status::of(root).unwrap_or_default();
        if is_done(&status)? {
            return Ok(());
        }
        if !status.running {
            let (directory, command) = (quoted(root.display()), sending_start(root, &status.url));
            let text = format!(
                "{directory} may have unsent files, which must precede its commits. {command}, with your other flags, sends them"
            );
            return Err(exit::with(Status::Failed, text));
        }
        if timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            let cause = status.condition.or_else(cause).map(|it| format!(" ({it})")).unwrap_or_default();
            return Err(exit::coded(Code::SyncedTimeout, format!("protect has not sent everything yet{cause}")));
        }
        // Without a timeout, nothing else would say why it waits.
        if !has_explained
            && started.elapsed() >= EXPLAIN_AFTER
            && let Some(cause) = status.condition.or_else(&cause)
        {
            has_explained = true;
            eprintln!("highwater: {} is still waiting: {cause}", root.display());
        }
        std::thread::sleep(POLL);
    }
}

pub(super) fn await_commits(root: &Path, mirror: &Path, timeout: Option<Duration>) -> Result<Pushed> {
    let read = || Inspection::of(&*super::local::disk(), mirror, false).map(|found| found.status);
    let before = read()?.commits;
    let pushed = Pushed { commits: before.pending, bytes: before.pending_bytes, lsn: before.logged, followed: false };
    let cause = || verdict::of_status(&read().ok()?, true).map(|condition| condition.message);
    wait_explaining(root, timeout, |_| Ok(read()?.commits.acknowledged >= pushed.lsn), cause)?;
    Ok(pushed)
}

pub(super) fn await_files(root: &Path, timeout: Option<Duration>) -> Result<()> {
    let flush = files::Status::request_flush(root)?;
    wait(root, timeout, |status| {
        Ok(if status.running { !flush.exists() && status.condition.is_none() } else { status.closed })
    })
}

/// The last run's `--exclude` flags, each after a space. Advice without them would upload what they leave out.
pub(crate) fn last_exclusions(root: &Path) -> String {
    highwater_protect::inventory::last_patterns(root)
        .into_iter()
        .map(|pattern| format!(" --exclude={}", quoted(pattern)))
        .collect()
}
