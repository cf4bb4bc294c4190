//! Keeps an open database current with its stream: live for a file with a role, and on request for a reader.

use crate::engine::{Role, wall};
use crate::ffi::api::{OwnConnection, background_uri};
use crate::ffi::{Api, code};
use crate::fork_generation::generation;
use crate::handover::fetch::Download;
use crate::handover::standby::Standby;
use crate::relay;
use crate::shared::{Lock, Word};
use crate::spawn::spawn;
use crate::vfs::database::{Applied, Database};
use crate::vfs::registry::{Registry, Use};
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

/// Databases that one process follows live. Each takes a thread and a connection, so further ones are polled.
const LIVE_MAX: usize = 32;
/// Time without contact after which other processes stop relying on the live one, which may be suspended.
const CONTACT_MS_MAX: u64 = 3_000;
/// The pause after an attempt that failed.
const RETRY: Duration = Duration::from_millis(250);
/// How long an owner must be idle before it watches the stream. A busy one learns of a takeover from its appends.
/// It is shorter than a takeover, because a commit that comes before the news stops the database.
const OWNER_IDLE: Duration = Duration::from_millis(2);
/// How long one attempt waits for the write lock or for an acknowledgement, and how often it checks.
const LOCAL_WAIT: Duration = Duration::from_millis(100);
const LOCAL_POLL: Duration = Duration::from_millis(1);

/// A permit for each live thread. One that is in use holds the fork generation plus one, so a child finds all free.
static PERMITS: [AtomicU64; LIVE_MAX] = [const { AtomicU64::new(0) }; LIVE_MAX];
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
    /// Starts the live thread if the file has a role and no process runs one. Returns whether polling is needless.
    pub fn keep_live(&self) -> bool {
        let shared = &self.database.engine.shared;
        if self.database.engine.role() == Role::Single {
            return false;
        }
        if !shared.try_acquire(Lock::Follower) {
            return wall().0.abs_diff(shared.get(Word::ContactAt)) < CONTACT_MS_MAX;
        }
        let in_use = generation() + 1;
        let Some(permit) = PERMITS.iter().find(|permit| permit.swap(in_use, SeqCst) != in_use) else {
            shared.unlock(Lock::Follower);
            return false;
        };
        self.in_background("highwater-follow", Self::follow_live, move |database| {
            database.engine.shared.unlock(Lock::Follower);
            permit.store(0, SeqCst);
        })
    }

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

    fn follow_live(&self, reader: &Standby) {
        let engine = &self.database.engine;
        while engine.stop_reason().is_none() {
            let succeeded = if engine.is_standby() { self.fetch(reader, true) } else { self.watch_as_owner(reader) };
            if !succeeded {
                sleep(RETRY);
            }
        }
    }

    /// Downloads and applies new commits. Returns `false` if the next attempt should wait.
    fn fetch(&self, reader: &Standby, waits: bool) -> bool {
        let started = Instant::now();
        let Some(download) = reader.download(waits) else { return false };
        if download.is_complete && download.bytes.is_empty() {
            // A server that is stopping ends long polls at once, and so does a closed stream.
            return !waits || started.elapsed() > RETRY;
        }
        self.apply(Some(&download));
        self.database.engine.progress().stream_end > download.start
    }

    /// Steps down if another machine has claimed the stream. Returns `false` if the next attempt should wait.
    fn watch_as_owner(&self, reader: &Standby) -> bool {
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
    fn while_attached(&self, body: impl FnOnce()) {
        let Some(joined) = self.registry.join(self.database.path()) else { return };
        if Arc::ptr_eq(&joined, &self.database) && catch_unwind(AssertUnwindSafe(body)).is_err() {
            self.database.stop("the extension panicked; see the process's standard error");
        }
        self.registry.close(&joined, Use::Upkeep);
    }

    /// Calls `body` with a connection that has read once, and so has opened the `-wal`.
    fn with_connection(&self, body: impl FnOnce(&OwnConnection)) {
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
        if self.reach_end(reader) {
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
        while is_behind() {
            if engine.is_standby() {
                if !self.fetch(reader, false) {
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
