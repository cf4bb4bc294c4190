//! Applies the commits of its stream to an open database, in the background or on request for a reader.

use crate::frontend::vfs::database::{Applied, Database};
use crate::frontend::vfs::registry::{Registry, Use};
use crate::local::engine::wall;
use crate::local::shared::{Lock, Word};
use crate::remote::handover::fetch::Download;
use crate::remote::handover::standby::Standby;
use crate::remote::relay;
use crate::sys::ffi::api::{OwnConnection, background_uri};
use crate::sys::ffi::{Api, code};
use crate::sys::spawn::spawn;
use highwater_disk::memory;
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The URI parameter that marks a background connection for our VFS.
pub(super) const PARAMETER: &CStr = c"highwater_upkeep";

/// How long others leave a large download to the thread that began it, whose process may be suspended.
const DOWNLOAD_MS_MAX: u64 = 5_000;
/// A reader fetches a smaller gap itself, which is quicker than waiting for another thread.
const LARGE_GAP_BYTES: u64 = 64 << 10;
/// The pause after an attempt that failed.
pub(super) const RETRY: Duration = Duration::from_millis(250);
/// How long an owner must be idle before it watches the stream. A busy one learns of a takeover from its appends.
/// It is shorter than a takeover, because a commit that comes before the news stops the database.
const OWNER_IDLE: Duration = Duration::from_millis(2);
/// How long one attempt waits for the write lock or for an acknowledgement, and how often it checks.
const LOCAL_WAIT: Duration = Duration::from_millis(100);
const LOCAL_POLL: Duration = Duration::from_millis(1);

/// The number of the last refresh request. It is not per database, so that it stays valid across a detach.
static REFRESH_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// A database, and how to open it.
#[derive(Clone)]
pub(crate) struct Follower {
    pub api: Api,
    pub vfs: &'static CStr,
    pub registry: Arc<Registry>,
    pub database: Arc<Database>,
}

impl Follower {
    /// Runs `body` on a new thread, and then `finish`, even if no thread starts. Returns whether one did.
    fn in_background(
        &self,
        name: &str,
        body: fn(&Self, &Standby),
        finish: impl Fn(&Database) + Copy + Send + 'static,
    ) -> bool {
        let this = self.clone();
        let run = move || {
            if let Some(reader) = this.database.stream_reader() {
                reader.reload_failure();
                drop(catch_unwind(AssertUnwindSafe(|| body(&this, reader))));
            }
            finish(&this.database);
        };
        let started = self.api.is_threadsafe() && spawn(name, run).is_ok();
        if !started {
            finish(&self.database);
        }
        started
    }

    /// Downloads and applies new commits. Returns `false` if the next attempt should wait.
    pub fn fetch(&self, reader: &Standby, waits: bool, known_gap_bytes: u64) -> bool {
        if !reader.pause().is_zero() {
            return false;
        }
        // A takeover downloads the commits itself.
        if self.database.engine.shared.is_locked(Lock::Handover) {
            sleep(LOCAL_POLL);
            return true;
        }
        let since = self.database.engine.shared.word(Word::DownloadingSince);
        let now = wall().0;
        let is_first =
            since.try_update(SeqCst, SeqCst, |at| (now.abs_diff(at) > DOWNLOAD_MS_MAX).then_some(now)).is_ok();
        if !is_first && (known_gap_bytes > LARGE_GAP_BYTES || reader.has_partial_commit()) {
            sleep(LOCAL_POLL);
            return true;
        }
        let succeeded = self.download_and_apply(reader, waits);
        if is_first {
            let _replaced = since.compare_exchange(now, 0, SeqCst, SeqCst);
        }
        succeeded
    }

    fn download_and_apply(&self, reader: &Standby, waits: bool) -> bool {
        let position =
            || (self.database.engine.progress().stream_end, reader.downloaded_end(), self.database.engine.last_lsn());
        let before = position();
        let started = Instant::now();
        let Some(download) = reader.download(waits) else { return false };
        if download.is_complete && download.end() <= before.0 {
            // A server that is stopping ends long polls at once, and so does a closed stream.
            return !waits || started.elapsed() > RETRY;
        }
        self.apply(Some(&download));
        position() != before
    }

    /// Steps down if another machine has claimed the stream. Returns `false` if the next attempt should wait.
    pub fn watch_as_owner(&self, reader: &Standby) -> bool {
        let engine = &self.database.engine;
        let progress = engine.shared.word(Word::Progress);
        let seen = progress.load(SeqCst);
        if engine.pending_bytes() > 0 {
            memory::wait(progress, seen, LOCAL_WAIT);
        }
        let before = engine.progress();
        let has_changed = || engine.progress() != before;
        sleep(OWNER_IDLE);
        if has_changed() || engine.pending_bytes() > 0 || reader.stays_at(before.stream_end) || has_changed() {
            return true;
        }
        reader.check_ownership();
        has_changed()
    }

    /// Runs one round of catching up. It gives up if the write lock stays taken.
    pub fn apply(&self, download: Option<&Download>) {
        let started = Instant::now();
        self.while_attached(|| {
            loop {
                match self.database.apply_incoming(download) {
                    Ok(Applied::Done) => return,
                    Ok(Applied::NoIndex) => self.with_connection(|_| ()),
                    Err(failure) if failure.code == code::BUSY => {}
                    Err(failure) => return self.database.refused(&failure.text),
                }
                if started.elapsed() > LOCAL_WAIT {
                    return;
                }
                sleep(LOCAL_POLL);
            }
        });
    }

    /// Empties the `-wal`, unless readers keep using it.
    pub fn empty_wal(&self) {
        self.while_attached(|| {
            self.with_connection(|connection| {
                // The first does most of the work, without the write lock.
                let _busy = connection.checkpoint(code::CHECKPOINT_PASSIVE, 0);
                let _busy = connection.checkpoint(code::CHECKPOINT_TRUNCATE, LOCAL_WAIT.as_millis() as i32);
            });
        });
    }

    /// Keeps the database from being detached during `body`. Does nothing if it already is.
    pub fn while_attached(&self, body: impl FnOnce()) {
        let Some(joined) = self.registry.join(self.database.path()) else { return };
        if Arc::ptr_eq(&joined, &self.database) && catch_unwind(AssertUnwindSafe(body)).is_err() {
            self.database.stop("the extension panicked; see the process's standard error");
        }
        self.registry.close(&joined, Use::Upkeep);
    }

    /// Calls `body` with a connection that has read once, and so has opened the `-wal`.
    pub fn with_connection(&self, body: impl FnOnce(&OwnConnection)) {
        let _in_sqlite = relay::table::enter();
        if let Ok(connection) = self.api.open(&background_uri(self.database.path(), PARAMETER), self.vfs)
            && connection.run(c"PRAGMA schema_version") == code::OK
        {
            body(&connection);
        }
    }

    /// Numbers a request to catch up with all that the stream holds now.
    pub fn request_refresh() -> u64 {
        REFRESH_REQUESTS.fetch_add(1, SeqCst) + 1
    }

    /// Whether that request is complete. If not, makes sure that an attempt runs. All waiting callers share it.
    pub fn poll_refresh(&self, request: u64) -> bool {
        let refreshes = &self.database.refreshes;
        if refreshes.completed.load(SeqCst) >= request {
            return true;
        }
        if !refreshes.is_running.swap(true, SeqCst) {
            let started = self.in_background("highwater-refresh", Self::refresh, |database| {
                database.refreshes.is_running.store(false, SeqCst);
                database.engine.shared.notify();
            });
            if !started {
                sleep(LOCAL_POLL);
            }
        }
        false
    }

    fn refresh(&self, reader: &Standby) {
        let request = REFRESH_REQUESTS.load(SeqCst);
        if reader.pause().is_zero() && self.reach_end(reader) {
            self.database.refreshes.completed.fetch_max(request, SeqCst);
        } else {
            sleep(RETRY);
        }
    }

    /// Returns whether the file now has every commit that the stream had at the call.
    fn reach_end(&self, reader: &Standby) -> bool {
        let engine = &self.database.engine;
        let Some(end) = reader.confirmed_end() else { return false };
        let started = Instant::now();
        let is_behind = || engine.progress().stream_end < end;
        while is_behind() && engine.stop_reason().is_none() {
            if engine.is_standby() {
                if !self.fetch(reader, false, end.since(engine.progress().stream_end)) {
                    break;
                }
            } else if engine.pending_bytes() > 0 && started.elapsed() < LOCAL_WAIT {
                // The bytes are probably this owner's, and their acknowledgement is on its way.
                sleep(LOCAL_POLL);
            } else if reader.check_ownership() {
                return true;
            } else if !engine.is_standby() {
                break;
            }
        }
        !is_behind()
    }
}
