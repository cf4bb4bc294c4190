//! The last line of a run. A user may discard the disk after "all changes", so any doubt withholds those words.

use crate::captures::Captures;
use crate::config::Config;
use crate::files::Running;
use crate::member::Database;
use crate::words::counted;
use highwater_client::code::{Code, Coded as _};
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{CatalogStream, Condition, Health, Options};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

const THREADS_MAX: usize = 32;
/// The last check of the streams must leave most of an orchestrator's grace period, which is often 10 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_RETRIES: Duration = Duration::from_secs(1);

/// What a run knows of its changes once it has sent the last ones.
pub(crate) enum Sent {
    All,
    /// The run has reported what is missing.
    Some,
    /// All were acknowledged, but this problem has lasted since.
    Doubted(Condition),
}

/// Whether the program may have made commits that capture cannot see, or cannot tell apart.
pub(crate) fn may_miss_commits(database: &Database) -> bool {
    let cause = database.capture.health().cause.map(|cause| cause.kind());
    matches!(cause, Some(Code::WalElsewhere | Code::ExclusiveLock | Code::DatabaseUnused))
}

/// Why the URL may no longer hold what it has acknowledged, as after a deletion. `before` is the health before the stop.
pub(crate) fn doubt(before: Health, last_commit: u64) -> Option<Condition> {
    let has_confirmed_since = last_commit > before.acknowledged_commit;
    // A stop repairs damage, or fails.
    before.cause.filter(|cause| last_commit > 0 && !has_confirmed_since && cause.kind() != Code::Damaged)
}

/// `commits` has the last commit of each database.
pub(crate) fn announce(config: &Config, captures: &Captures, databases: &[Arc<Database>], commits: &[u64], sent: Sent) {
    let stored = Vec::from_iter(databases.iter().zip(commits).filter(|(_, commit)| **commit > 0));
    let has_files = captures.files.as_ref().is_some_and(Running::has_stored_any);
    let mut urls = Vec::from_iter(stored.iter().map(|(database, _)| database.name.url.clone()));
    urls.extend(has_files.then(|| config.url.clone()));
    let sent = match sent {
        Sent::All => check_streams(urls, &config.options).map_or_else(Sent::Doubted, |()| Sent::All),
        other => other,
    };
    if !matches!(sent, Sent::All) || stored.len() < databases.len() {
        for (database, commit) in stored {
            note!("{} was stored up to commit {commit}", database.name.file.display());
        }
    } else if captures.files.as_ref().is_some_and(Running::withholds_deletions) {
        log!(
            "all changes but the last deletions are stored. Those took the last database, which may be an accident, so a \
             restore undoes them"
        );
    } else if captures.files.is_some() && !has_files && stored.is_empty() {
        log!("{} holds nothing to store. If it should, check its path", config.path.display());
    } else if captures.files.is_some() {
        note!("all changes are stored");
    } else if !stored.is_empty() {
        note!("all changes to {} are stored", counted(stored.len(), "database"));
    }
    if let Sent::Doubted(doubt) = sent {
        log!("warning: keep this disk, because a problem has lasted until the stop: {}", doubt.message);
    }
}

/// An idle run checks its streams only now and then, and so may not have noticed a deletion.
fn check_streams(urls: Vec<String>, options: &Options) -> Result<(), Condition> {
    let options = Options { timeout: CHECK_RETRIES, ..options.clone() };
    let count = urls.len();
    let (sender, results) = channel();
    let check_all = move || Jobs::new(THREADS_MAX, urls).try_map(|url| sender.send(check_stream(&url, &options)));
    // The stop must not wait for a request that hangs. Without this thread, no result arrives.
    drop(std::thread::Builder::new().name("last check".into()).spawn(check_all));
    let unchecked = |_| Condition::coded(Code::Unavailable, "the last check of what is stored got no response");
    (0..count).try_for_each(|_| results.recv_timeout(CHECK_TIMEOUT).map_err(unchecked)?)
}

fn check_stream(url: &str, options: &Options) -> Result<(), Condition> {
    match CatalogStream::new(url, options).and_then(|stream| stream.head()) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(Condition::coded(Code::DatabaseMissing, format!("{url} no longer exists"))),
        Err(error) => Err(Condition::of(&error)),
    }
}
