//! Where the gate and the replicators ask whether the files are stored.
//!
//! The kernel queues an event before the write that causes it returns. So reading the queue is a barrier, and a commit
//! or a response beside unchanged files waits for no other thread.

use super::cut::{Inbox, Touch};
use super::local::disk::{Disk, as_changed};
use super::local::journal::Journal;
use super::local::mounts::Mounts;
use super::local::recent_deletions::RecentDeletions;
use super::move_warnings::MoveWarnings;
use super::name::Name;
use super::provisional::are_stored;
use super::silent_writes::SilentWrites;
use super::store::writer::{Activity, Writer};
use super::stream_ends::last_commits;
use super::system::now_ms;
use crate::error::{Error, Result};
use crate::member::Database;
use crate::platform::{Watch, Watcher, Writing};
use highwater_base::Lock as _;
use highwater_sqlite::capture::{FileGuard, Retention};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};
use std::{fmt, io};

const WAIT_POLL: Duration = Duration::from_millis(100);
const COMMIT_POLL: Duration = Duration::from_millis(1);
const END_POLL: Duration = Duration::from_secs(5);
/// The time between two reads of a busy queue. Commits alone cause events too, which no start needs.
const FILE_EVENT_REST: Duration = Duration::from_millis(1);
const DATABASE_EVENT_REST: Duration = Duration::from_millis(10);

pub(crate) struct Barrier {
    pub disk: Disk,
    pub mounts: Mutex<Mounts>,
    watched: Mutex<(Watcher, Inbox)>,
    /// Locked after `watched`.
    pub(super) silent_writes: Mutex<SilentWrites>,
    pub journal: Mutex<Journal>,
    /// Locked after `watched`.
    pub(super) recent_deletions: Mutex<RecentDeletions>,
    /// A file has changed since the disk was last synced.
    pub(super) has_unsynced_changes: AtomicBool,
    /// Signals the end of a cut.
    pub has_cut: Condvar,
    pub cutter: OnceLock<Thread>,
    pub writer: OnceLock<Arc<Writer>>,
    pub activity: Arc<Activity>,
    pub deleted_databases: Mutex<BTreeSet<Name>>,
    /// After a start in an outage, the databases that the last run has seen go, and could not record in the catalog.
    pub(super) deleted_in_outage: OnceLock<BTreeSet<Name>>,
    /// The catalog's window. `None` while it is new, or was not read.
    pub retention: Mutex<Option<Retention>>,
    /// The gate's rounds that are waiting.
    rounds: AtomicUsize,
    /// The last cut is stored, so the databases may send all that they have.
    pub is_lifted: AtomicBool,
    /// The program is being stopped, so no response passes any more.
    pub has_failed: AtomicBool,
    pub(super) move_warnings: MoveWarnings,
}

/// While it exists, each change starts a cut at once. A round's commits may follow files that came after its ticket.
pub(crate) struct Wait<'a> {
    barrier: &'a Barrier,
    ticket: u64,
}

impl Barrier {
    pub fn new(disk: Disk) -> Result<Self> {
        let watcher =
            Watcher::new().map_err(Error::io("cannot watch the files; raise fs.inotify.max_user_instances"))?;
        Ok(Self {
            mounts: Mutex::new(Mounts::new(&disk)),
            disk,
            watched: Mutex::new((watcher, Inbox::new(now_ms()))),
            silent_writes: Mutex::new(SilentWrites::new()),
            journal: Mutex::default(),
            recent_deletions: Mutex::new(RecentDeletions::new()),
            has_unsynced_changes: false.into(),
            deleted_in_outage: OnceLock::new(),
            has_cut: Condvar::new(),
            cutter: OnceLock::new(),
            writer: OnceLock::new(),
            activity: Arc::default(),
            deleted_databases: Mutex::default(),
            retention: Mutex::default(),
            rounds: AtomicUsize::new(0),
            is_lifted: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            move_warnings: MoveWarnings::new(),
        })
    }

    /// Adds every change so far first.
    pub fn inbox<T>(&self, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        let (watcher, inbox) = &mut *self.watched.locked();
        let time_ms = now_ms();
        self.add_events(watcher, inbox);
        for name in self.silent_writes.locked().find(&self.disk, inbox) {
            self.add(inbox, name, Touch::Changed);
        }
        inbox.mark_drained(time_ms);
        use_it(inbox)
    }

    /// Like [`Self::inbox`] without the writes that cause no event, for a caller that confirms nothing.
    pub fn events<T>(&self, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        let (watcher, inbox) = &mut *self.watched.locked();
        self.add_events(watcher, inbox);
        use_it(inbox)
    }

    fn add_events(&self, watcher: &mut Watcher, inbox: &mut Inbox) {
        let mut closed = BTreeSet::new();
        let mut last_writes = BTreeMap::new();
        let (mut touched, mut databases) = (Vec::new(), Vec::new());
        let on_move = |old: &Path, new: &Path| self.move_warnings.check(&self.disk, old, new);
        let on_write = |path: &Path, writing| {
            if writing == Writing::Ended {
                closed.insert(path.to_owned());
            }
            last_writes.insert(path.to_owned(), writing);
        };
        match watcher.read_events(on_write, on_move) {
            Ok(Some(paths)) => {
                for path in paths {
                    let Some(name) = Name::within(&self.disk.root, &path) else { continue };
                    let is_file = !name.belongs_to(|it| inbox.is_database(it)) && !self.disk.ignores(&name);
                    if is_file || inbox.is_database(&name) {
                        self.journal.locked().note_event(name.clone(), inbox.next_pass());
                    }
                    if is_file {
                        if let Some(writing) = last_writes.get(&path) {
                            self.silent_writes.locked().new_opens.note_writing(&name, *writing);
                        }
                        let touch = if closed.contains(&path) { Touch::Closed } else { Touch::Changed };
                        touched.push((name, touch));
                    } else if inbox.is_database(&name) {
                        databases.push(name);
                    }
                }
            }
            Ok(None) | Err(_) => {
                inbox.overflow();
                self.recent_deletions.locked().discard(&self.disk.root);
            }
        }
        if self.mounts.locked().find_change(&self.disk).is_some() {
            // No watch covers what is there now, so nothing passes. The cut that this starts stops the program.
            inbox.events.has_new_members = true;
        } else {
            // Invariant 10: the files of a lost mount would look deleted.
            let mut recent = self.recent_deletions.locked();
            // A database counts as deleted only once it has left, but as back with its first event.
            databases.retain(|name| recent.has(name));
            let names = touched.iter().map(|(name, _)| name.clone()).chain(databases);
            recent.follow(&self.disk, names, inbox.next_pass());
        }
        self.silent_writes.locked().note_events(&self.disk, &touched);
        for (name, touch) in touched {
            self.add(inbox, name, touch);
        }
    }

    fn add(&self, inbox: &mut Inbox, name: Name, touch: Touch) {
        self.has_unsynced_changes.store(true, SeqCst);
        inbox.add(name, touch, |name| self.disk.open_after_append(name));
    }

    /// Reads each event soon after it comes, until the run ends. A kill loses those that are still in the kernel's queue.
    pub fn follow_events(&self) -> io::Result<()> {
        let queue = self.watched.locked().0.queue()?;
        while !self.has_ended() {
            if queue.await_event(END_POLL) {
                let is_busy = self.events(|inbox| !inbox.events.is_empty());
                std::thread::sleep(if is_busy { FILE_EVENT_REST } else { DATABASE_EVENT_REST });
            }
        }
        Ok(())
    }

    /// Records the databases that have left their names, for the start after a kill or a crash.
    pub fn note_departures(&self, files: &[PathBuf]) {
        self.events(|inbox| {
            for name in files.iter().filter_map(|file| Name::within(&self.disk.root, file)) {
                self.journal.locked().note_database(&name, inbox.next_pass());
                // Invariant 10: the databases of a lost mount would look deleted.
                if self.mounts.locked().find_change(&self.disk).is_none() {
                    self.recent_deletions.locked().follow_database(&self.disk, name, inbox.next_pass());
                }
            }
        });
    }

    /// A database that the catalog still lists as deleted, because an earlier one had its name.
    pub fn first_unrecorded_successor(&self) -> Option<Name> {
        self.events(|inbox| self.deleted_databases.locked().iter().find(|name| inbox.is_database(name)).cloned())
    }

    pub fn note_listing(&self, folder: &Name, names: &[Name]) {
        let watched = self.watched.locked();
        self.silent_writes.locked().note_listing(&self.disk, &watched.1, folder, names);
    }

    pub fn watch(&self, folder: &Name) -> io::Result<()> {
        let (path, mut watched) = (self.disk.path(folder), self.watched.locked());
        let mut silent_writes = self.silent_writes.locked();
        silent_writes.watch(&path);
        // That is how inotify reports its limit.
        let is_at_limit = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
        let mut result = watched.0.watch(&path, Watch::Everything);
        if result.as_ref().is_err_and(is_at_limit) {
            // The watches of writes matter more.
            silent_writes.end_watches();
            result = watched.0.watch(&path, Watch::Everything);
        }
        result.map_err(|error| {
            if is_at_limit(&error) {
                io::Error::other("it cannot be watched; raise fs.inotify.max_user_watches")
            } else {
                as_changed(error)
            }
        })
    }

    pub fn wake_cutter(&self) {
        if let Some(cutter) = self.cutter.get() {
            cutter.unpark();
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.rounds.load(SeqCst) > 0
    }

    pub fn note_new_members(&self) {
        self.inbox(|inbox| inbox.events.has_new_members = true);
    }

    pub fn has_nothing_pending(&self) -> bool {
        self.inbox(|inbox| inbox.covers(inbox.ticket()) && inbox.unsent_commits(inbox.ticket()).is_none())
    }

    /// Begins the wait for every change so far.
    pub fn begin_wait(&self) -> Wait<'_> {
        self.rounds.fetch_add(1, SeqCst);
        let (ticket, is_covered) = self.inbox(|inbox| (inbox.ticket(), inbox.covers(inbox.ticket())));
        if !is_covered {
            self.wake_cutter();
        }
        Wait { barrier: self, ticket }
    }

    pub fn abandon(&self) {
        self.activity.is_abandoned.store(true, SeqCst);
        self.has_cut.notify_all();
    }

    fn passes_no_response(&self) -> bool {
        self.has_ended() || self.has_failed.load(SeqCst)
    }

    /// Rises while files are being stored.
    pub fn progress(&self) -> u64 {
        self.activity.progress.load(SeqCst)
    }
}

impl Wait<'_> {
    /// `false` after `timeout` without progress, or once no further cut will come.
    pub fn finish(&self, timeout: Duration, members: &dyn Fn() -> Vec<Arc<Database>>) -> bool {
        self.await_cut(timeout) && self.await_commits(timeout, members)
    }

    fn await_cut(&self, timeout: Duration) -> bool {
        let barrier = self.barrier;
        let (mut progress, mut progressed_at) = (barrier.progress(), Instant::now());
        loop {
            let watched = barrier.watched.locked();
            if watched.1.covers(self.ticket) {
                return true;
            }
            if progress != barrier.progress() {
                (progress, progressed_at) = (barrier.progress(), Instant::now());
            }
            if barrier.passes_no_response() || progressed_at.elapsed() >= timeout {
                return false;
            }
            drop(barrier.has_cut.wait_timeout(watched, WAIT_POLL));
        }
    }

    /// Invariant 14. The cut's commits have mostly been sent together with the response's own.
    fn await_commits(&self, timeout: Duration, members: &dyn Fn() -> Vec<Arc<Database>>) -> bool {
        let unsent_bytes = || members().iter().map(|it| it.capture.health().pending_bytes).sum::<u64>();
        let (mut bytes, mut measured_at, mut progressed_at) = (u64::MAX, Instant::now(), Instant::now());
        loop {
            let Some(lists) = self.barrier.watched.locked().1.unsent_commits(self.ticket) else { return true };
            let names = lists.iter().flat_map(|cut| cut.commits.iter().map(|it| &it.database)).collect();
            let last = last_commits(members, &names);
            if let Some(sent) = lists.iter().rfind(|cut| are_stored(&cut.commits, |name| last.get(name).copied())) {
                self.barrier.watched.locked().1.note_sent(sent.first_ticket);
                return true;
            }
            if measured_at.elapsed() >= WAIT_POLL {
                measured_at = Instant::now();
                if std::mem::replace(&mut bytes, unsent_bytes()) > bytes {
                    progressed_at = measured_at;
                }
            }
            if self.barrier.passes_no_response() || progressed_at.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(COMMIT_POLL);
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.barrier.rounds.fetch_sub(1, SeqCst);
    }
}

impl FileGuard for Barrier {
    fn is_settled(&self) -> bool {
        let is_settled = self.is_lifted.load(SeqCst) || self.inbox(|inbox| inbox.is_settled());
        if !is_settled && self.is_awaited() {
            self.wake_cutter();
        }
        is_settled
    }

    fn has_ended(&self) -> bool {
        // Without that thread, the start has failed.
        self.cutter.get().is_none() || self.activity.is_abandoned.load(SeqCst)
    }

    fn retention(&self) -> Option<Retention> {
        *self.retention.locked()
    }

    fn was_deleted(&self, file: &Path) -> bool {
        Name::within(&self.disk.root, file).is_some_and(|name| {
            self.deleted_databases.locked().contains(&name)
                || self.deleted_in_outage.get().is_some_and(|names| names.contains(&name))
        })
    }

    fn knows_deletions(&self) -> bool {
        self.writer.get().is_some()
    }

    fn is_taken_over(&self) -> io::Result<bool> {
        self.writer.get().ok_or(io::ErrorKind::NotConnected)?.is_taken_over().map_err(io::Error::other)
    }
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Barrier").field(&self.disk.root).finish()
    }
}
