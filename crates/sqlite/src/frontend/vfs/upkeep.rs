//! Background checkpoints for databases whose connections do not keep up.
//!
//! SQLite checkpoints every 1,000 pages, in the committing connection. If the application disables that, or readers
//! keep it from finishing, the `-wal` and the log grow without limit. One thread per process, started on demand,
//! checkpoints such databases. It also updates *standbys*: databases that follow another machine's commits.

use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::follower::{self, Follower};
use crate::frontend::vfs::registry::Registry;
use crate::frontend::vfs::watched::Watched;
use crate::frontend::vfs::watcher::Watcher;
use crate::local::engine::{Role, wall};
use crate::local::shared::{Lock, Word};
use crate::sys::ffi::api::background_uri;
use crate::sys::ffi::{Api, code};
use crate::sys::fork_generation::generation;
use crate::sys::spawn::spawn;
use highwater_base::Lock as _;
use std::ffi::{CStr, CString};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The lag of the `-wal` or the log, in bytes, at which the thread checkpoints. It is four times SQLite's own threshold
/// with 4 KiB pages.
pub const LAG_BYTES: u64 = 16 << 20;
/// The `-wal` size at which writers are paused briefly, so that it can restart.
const WAL_BYTES: u64 = 64 << 20;
/// A standby's `-wal` is emptied above this size, because only SQLite's own commits restart it.
const STANDBY_WAL_BYTES: u64 = 4 << 20;
/// The delay between attempts at a checkpoint that a reader blocks, and between polls of a standby.
const RETRY: Duration = Duration::from_millis(500);
/// What each database of the thread adds to the delay between polls of a standby whose stream is idle. This limits the
/// rate of such polls.
const IDLE_POLL_SHARE: Duration = Duration::from_millis(40);
/// How long the thread waits for more to do before it ends.
const IDLE: Duration = Duration::from_secs(5);

/// Time without contact after which a standby is polled, because its watcher's process may be suspended.
const CONTACT_MS_MAX: u64 = 3_000;
/// Each takes a thread and a connection, so the databases of further servers or keys are polled.
const WATCHERS_MAX: usize = 32;
/// Downloads in one poll of a standby.
const FETCHES_MAX: usize = 4;

/// A database that lags, and how to open it.
struct Work {
    api: Api,
    vfs: &'static CStr,
    registry: Arc<Registry>,
    path: PathBuf,
    not_before: Instant,
}

impl Work {
    fn is_for(&self, registry: &Arc<Registry>, path: &Path) -> bool {
        self.path == path && Arc::ptr_eq(&self.registry, registry)
    }
}

#[derive(Default)]
struct Queue {
    work: Vec<Work>,
    /// The generation of the process in which the thread runs.
    running: Option<u64>,
    /// Each with the generation of its process, and its server and key.
    watchers: Vec<(u64, String, Arc<Watcher>)>,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { work: Vec::new(), running: None, watchers: Vec::new() });
static WAKE: Condvar = Condvar::new();

/// The queue's lock, held across a fork so that the child finds it free.
pub struct Frozen(#[expect(dead_code, reason = "held for its lock")] MutexGuard<'static, Queue>);

/// Takes the queue's lock across a fork.
#[must_use]
pub fn freeze() -> Frozen {
    Frozen(queue())
}

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.locked()
}

/// Whether the thread has something to do for this database.
#[must_use]
pub fn lags(database: &Database) -> bool {
    // Busy writers keep every checkpoint partial. The -wal then grows much faster than the log.
    let log_bytes_max = if database.wal_bytes() > WAL_BYTES { 0 } else { LAG_BYTES };
    database.undurable_bytes() > log_bytes_max || database.unbackfilled_bytes() > LAG_BYTES
}

/// Whether the database is a standby, or can become one while it is open.
pub(super) fn follows(database: &Database) -> bool {
    database.standby().is_some() || database.engine.role() == Role::Failover
}

/// Gives a file with a role to a watcher, unless a process watches it. Returns whether polling is needless.
pub(super) fn watch(follower: &Follower) -> bool {
    let engine = &follower.database.engine;
    if engine.role() == Role::Single || !follower.api.is_threadsafe() {
        return false;
    }
    if !engine.shared.try_acquire(Lock::Follower) {
        return wall().0.abs_diff(engine.shared.get(Word::ContactAt)) < CONTACT_MS_MAX;
    }
    let is_watched = add_to_watcher(follower).is_some();
    if !is_watched {
        engine.shared.unlock(Lock::Follower);
    }
    is_watched
}

fn add_to_watcher(follower: &Follower) -> Option<()> {
    let reader = follower.database.stream_reader()?;
    let (key, remote) = reader.connection()?;
    let watched = Watched::new(follower.clone());
    let mut queue = queue();
    // A parent's watcher is never dropped, because its locks may be held.
    queue.watchers.retain(|(of, _, watcher)| *of != generation() || watcher.is_running());
    let own = || queue.watchers.iter().filter(|(of, ..)| *of == generation());
    if let Some((.., watcher)) = own().find(|(_, other, watcher)| *other == key && watcher.add(&watched)) {
        reader.share_connection(&watcher.remote);
    } else if own().count() < WATCHERS_MAX {
        queue.watchers.push((generation(), key, Watcher::start(remote, watched.clone())?));
    } else {
        return None;
    }
    drop(queue);
    reader.reload_failure();
    watched.wake();
    Some(())
}

/// Called at exit. A signal handler may have called that while this thread holds the lock.
pub(crate) fn close_watchers() {
    let Ok(queue) = QUEUE.try_lock() else { return };
    for (.., watcher) in queue.watchers.iter().filter(|(of, ..)| *of == generation()) {
        watcher.close();
    }
}

/// Queues a database for the thread. `vfs` is the name under which connections of `api` open it.
pub fn schedule(api: Api, vfs: &'static CStr, registry: &Arc<Registry>, path: &Path) {
    if !api.is_threadsafe() {
        return;
    }
    let mut queue = queue();
    let generation = generation();
    if queue.running != Some(generation) {
        // After a fork, the queued work belongs to the parent.
        queue.work.clear();
        if spawn("highwater-upkeep", run).is_err() {
            return;
        }
        queue.running = Some(generation);
    }
    if !queue.work.iter().any(|work| work.is_for(registry, path)) {
        queue.work.push(Work {
            api,
            vfs,
            registry: registry.clone(),
            path: path.to_path_buf(),
            not_before: Instant::now(),
        });
        WAKE.notify_all();
    }
}

fn run() {
    let mut blocked: Vec<Work> = Vec::new();
    loop {
        let mut queue = queue();
        blocked.retain(|work| !queue.work.iter().any(|queued| queued.is_for(&work.registry, &work.path)));
        queue.work.append(&mut blocked);
        if queue.work.is_empty() {
            let waited = WAKE.wait_timeout_while(queue, IDLE, |queue| queue.work.is_empty());
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let work = std::mem::take(&mut queue.work);
        if work.is_empty() {
            queue.running = None;
            return;
        }
        drop(queue);
        let (now, idle_delay) = (Instant::now(), IDLE_POLL_SHARE * work.len() as u32);
        blocked = work;
        blocked.retain_mut(|work| work.not_before > now || !maintain(work, now + idle_delay));
        if !blocked.is_empty() {
            std::thread::sleep(RETRY);
        }
    }
}

/// Looks after one database. Returns whether it needs no more work for now. An idle standby waits until `idle_until`.
fn maintain(work: &mut Work, idle_until: Instant) -> bool {
    let Some(database) = work.registry.find(&work.path).filter(|database| database.usable().is_ok()) else {
        return true;
    };
    let follower =
        Follower { api: work.api, vfs: work.vfs, registry: work.registry.clone(), database: database.clone() };
    let is_live = watch(&follower);
    let Some(standby) = database.standby() else { return checkpoint(work, &database) && !follows(&database) };
    if is_live || !standby.pause().is_zero() {
        standby.reload_failure();
    } else if standby.is_behind() {
        for _ in 0..FETCHES_MAX {
            let before = standby.downloaded_end();
            // A download that was not full has reached the end of the stream.
            if !follower.fetch(standby, false, 0)
                || standby.downloaded_end().since(before) < crate::remote::restore::source::READ_BYTES
            {
                break;
            }
        }
    } else if !database.engine.has_seen_owner() {
        work.not_before = idle_until;
    }
    if database.engine.role() != Role::Single {
        // The published status shows the last contact.
        database.engine.counts_changed();
    }
    if database.wal_bytes() > STANDBY_WAL_BYTES {
        follower.empty_wal();
    }
    false
}

/// Returns whether the database needs no further checkpoint for now.
fn checkpoint(work: &Work, database: &Database) -> bool {
    if !lags(database) {
        return true;
    }
    // On its own connection, closed again at once: it must not keep the application from closing the database.
    let Ok(connection) = work.api.open(&uri(&work.path), work.vfs) else { return true };
    // Without having read once, a connection has no -wal to copy from, and its checkpoint does nothing.
    if connection.run(c"PRAGMA schema_version") != code::OK {
        return database.usable().is_err();
    }
    let mut result = connection.checkpoint(code::CHECKPOINT_PASSIVE, 0);
    if result == code::OK && database.wal_bytes() > WAL_BYTES {
        database.without_writers(|| result = connection.checkpoint(code::CHECKPOINT_PASSIVE, 0));
    }
    // An earlier checkpoint may have been complete, even if this one was not.
    let synced = database.sync_backfilled();
    drop(connection);
    match (result, synced) {
        (code::OK, Ok(())) => !lags(database),
        (_, Err(failure)) => {
            database.refused(&failure.text);
            database.usable().is_err()
        }
        _ => database.usable().is_err(),
    }
}

/// A database's URI, with the parameter that marks a background connection for our VFS.
fn uri(path: &Path) -> CString {
    background_uri(path, PARAMETER)
}

/// The parameter of `uri`.
pub const PARAMETER: &CStr = follower::PARAMETER;

#[doc(hidden)]
#[deprecated = "renamed to `schedule`"]
pub use self::schedule as look_after;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_escaped_in_the_uri() {
        let uri = uri(Path::new("/tmp/ö ?#%&.db"));
        assert_eq!(uri.to_str(), Ok("file:%2Ftmp%2F%C3%B6%20%3F%23%25%26%2Edb?highwater_upkeep=1"));
    }
}
