//! The files while the program runs: starts their threads, reports their state, and stores the last changes.

mod announcing;
mod background;
mod cutting;
mod exceptions;
mod host;
mod last_mark;
mod mappings;
mod pause;
mod reader;
mod repair;
mod shared;
mod syncing;
mod upkeep;

pub(crate) use shared::{Members, Membership};

use crate::error::{Error, Result};
use crate::files::barrier::Barrier;
use crate::files::catalog::HandoverId;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::opening::Opening;
use crate::tree::files::{Files as _, OsFiles};
use crate::words::counted;
use highwater_base::Lock as _;
use highwater_client::code::{Code, Coded as _};
use highwater_sqlite::capture::{Condition, Event, FileGuard as _, Retention};
use shared::Shared;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Builder;
use std::time::{Duration, Instant};

const STATUS_INTERVAL: Duration = Duration::from_millis(200);
const REBUILD_INTERVAL: Duration = Duration::from_secs(2);
/// A healthy store has taken a deletion by then, which spares the disk a sync.
const JOURNAL_DELAY: Duration = Duration::from_secs(2);
const FINISH_POLL: Duration = Duration::from_millis(5);

pub(crate) struct Running {
    shared: Arc<Shared>,
    /// The patterns of an explicit `--files-log`.
    logs: Vec<String>,
    /// How the cuts have ended.
    result: Arc<OnceLock<Result<()>>>,
}

impl Running {
    pub fn new(opening: &Opening) -> Self {
        let shared = Shared {
            barrier: opening.barrier.clone(),
            url: opening.url.clone(),
            options: opening.options.clone(),
            folder: opening.folder.clone(),
            identity: OsFiles::default().identity(&opening.barrier.disk.root),
            summary: Mutex::default(),
            pauses: opening.config.may_pause.then(Default::default),
            writers: Mutex::default(),
            has_successor: false.into(),
            announcement: Mutex::default(),
            last_mark: OnceLock::new(),
            is_closing: false.into(),
            collecting: Mutex::default(),
            lost_chunks: Mutex::default(),
            whole_condition: Mutex::default(),
            postponed: Mutex::default(),
            is_damaged: false.into(),
            is_stream_lost: false.into(),
            is_silent: false.into(),
            last_failure: Mutex::default(),
            withholds_deletions: false.into(),
            syncer: OnceLock::new(),
            started: Instant::now(),
            is_first_upload: opening.origin == Origin::First && !opening.reconciled.unstored.is_empty(),
            shown_cut: Mutex::default(),
        };
        let logs = if opening.config.has_default_logs() { Vec::new() } else { opening.config.logs.clone() };
        Self { shared: Arc::new(shared), logs, result: Arc::default() }
    }

    pub fn start(&self, opening: Opening, members: Arc<dyn Members>, retention: Option<Retention>) -> Result<()> {
        let (shared, result, databases) = (self.shared.clone(), self.result.clone(), members.clone());
        let cut = move || {
            shared.barrier.cutter.get_or_init(std::thread::current);
            let ended =
                catch_unwind(AssertUnwindSafe(|| cutting::run(opening, shared.clone(), members.clone(), retention)));
            let ended = ended
                .unwrap_or_else(|_| Err(Error::Other("an internal error ended the protection of files".to_owned())));
            if let Err(error) = &ended {
                shared.barrier.abandon();
                members.fail(error.clone());
            }
            result.get_or_init(|| ended);
        };
        let cutter = Builder::new().name("cuts".into()).spawn(cut).map_err(Error::no_thread)?;
        self.barrier().cutter.get_or_init(|| cutter.thread().clone());
        // The barrier counts as ended until it has that thread, so the others must start after it.
        let shared = self.shared.clone();
        let syncer =
            Builder::new().name("syncing".into()).spawn(move || syncing::run(&shared)).map_err(Error::no_thread)?;
        self.shared.syncer.get_or_init(|| syncer.thread().clone());
        let barrier = self.shared.barrier.clone();
        // Without it, the other threads read the events ten times a second.
        drop(Builder::new().name("events".into()).spawn(move || barrier.follow_events()));
        let shared = self.shared.clone();
        Builder::new()
            .name("file status".into())
            .spawn(move || report(&shared, &*databases))
            .map_err(Error::no_thread)?;
        Ok(())
    }

    pub fn barrier(&self) -> &Barrier {
        &self.shared.barrier
    }

    /// Why the files are not all protected.
    pub fn condition(&self) -> Option<Condition> {
        self.shared.condition().or_else(|| crate::files::local::mappings::check(&self.barrier().disk, &self.logs))
    }

    /// Makes a request, unless a database's checks already show whether the store works.
    pub fn check_stream(&self, has_database: bool) {
        upkeep::check_alone(&self.shared, has_database);
    }

    pub fn show_silence(&self, is_silent: bool) {
        self.shared.is_silent.store(is_silent, SeqCst);
    }

    pub fn show_whole_condition(&self, condition: Option<Condition>) {
        *self.shared.whole_condition.locked() = condition;
    }

    pub fn show_postponed(&self, condition: Option<Condition>) {
        let earlier = std::mem::replace(&mut *self.shared.postponed.locked(), condition.clone());
        // The verdict changes before a response passes a deletion that is not stored.
        if condition.is_some() && earlier != condition && self.shared.is_in_place() {
            self.shared.publish();
        }
    }

    /// Invariant 10: the next start restores the `members` that are missing, because their loss may have ended the run.
    pub fn note_failure<'a>(&self, members: impl Iterator<Item = &'a PathBuf>) {
        let (barrier, folder) = (self.barrier(), self.shared.folder.locked());
        if !barrier.has_failed.swap(true, SeqCst) {
            let names = members.filter_map(|file| Name::within(&barrier.disk.root, file));
            let lines = barrier.journal.locked().keep(names);
            folder.append_to_journal(&lines);
        }
    }

    /// Must precede a response that does not wait for the store.
    pub fn sync_deletions(&self) {
        self.shared.sync_deletions();
    }

    /// The paths that are stored, and those that are pending.
    pub fn counts(&self) -> (u64, u64) {
        self.shared.summary.locked().as_ref().map_or((0, 0), |summary| (summary.paths, summary.pending_count))
    }

    pub fn is_first_upload(&self) -> bool {
        self.shared.is_first_upload
    }

    pub fn withholds_deletions(&self) -> bool {
        self.shared.withholds_deletions.load(SeqCst)
    }

    pub fn has_cut(&self) -> bool {
        self.shared.summary.locked().is_some()
    }

    pub fn has_stored_any(&self) -> bool {
        let (paths, _) = self.counts();
        self.shared.last_mark.get().map_or(paths, |mark| mark.summary.paths) > 0
    }

    pub fn has_stored_all(&self) -> bool {
        self.shared.summary.locked().as_ref().is_some_and(|summary| summary.condition.is_none())
    }

    /// What a new machine would ask for. `None` if it would not wait, or has asked already.
    pub fn handover_id(&self) -> Option<HandoverId> {
        if self.has_successor() { None } else { self.shared.summary.locked().as_ref()?.handover_id }
    }

    pub fn begin_handover(&self) {
        self.shared.has_successor.store(true, SeqCst);
    }

    pub fn has_successor(&self) -> bool {
        self.shared.has_successor.load(SeqCst)
    }

    /// Runs `send`, which sends the last commits, and also returns whether the run has ended whole.
    pub fn around_last_commits<T>(&self, send: impl FnOnce() -> (T, bool)) -> T {
        match self.shared.last_mark.get() {
            Some(mark) => mark.keep_during(&self.shared, send),
            None => send().0,
        }
    }

    /// Stores the last changes, and returns whether no path is left. Only then may the databases send their last commits.
    pub fn finish(&self, failure: Option<&Error>) -> Result<bool> {
        let barrier = self.barrier();
        // Invariant 10: the deletions that have led to a failure are taken back.
        if failure.is_some() {
            barrier.recent_deletions.locked().end(&barrier.disk.root);
        }
        // The next machine may not have claimed the catalog yet, and must get no file without its commits.
        if failure.is_some_and(Error::is_fenced) {
            barrier.abandon();
            return Ok(false);
        }
        self.shared.is_closing.store(true, SeqCst);
        barrier.wake_cutter();
        if let (_, pending @ 1..) = self.counts() {
            note!("waiting for the upload of {}", counted(pending, "file"));
        }
        let (mut progress, mut progressed_at) = (barrier.progress(), Instant::now());
        while self.result.get().is_none() && progressed_at.elapsed() < self.shared.options.timeout {
            std::thread::sleep(FINISH_POLL);
            if progress != barrier.progress() {
                (progress, progressed_at) = (barrier.progress(), Instant::now());
            }
        }
        let result = self.result.get().cloned().unwrap_or_else(|| {
            let cause = self.shared.condition().map(|it| format!(" ({})", it.message)).unwrap_or_default();
            let text =
                format!("{} has unsent files{cause}; the next start here sends them", barrier.disk.root.display());
            Err(Error::Capture(Condition::coded(Code::SyncedTimeout, text)))
        });
        if result.is_err() && failure.is_none() {
            self.sync_deletions();
        }
        show_cut(&self.shared);
        self.shared.publish();
        barrier.is_lifted.store(result.is_ok(), SeqCst);
        barrier.abandon();
        let condition =
            self.shared.last_mark.get().map_or_else(|| self.shared.condition(), |it| it.summary.condition.clone());
        result?;
        if let Some(condition) = &condition {
            log!("warning: {}", condition.message);
        }
        Ok(condition.is_none())
    }
}

/// The report has its own thread, because a cut waits out an outage.
fn report(shared: &Shared, members: &dyn Members) {
    let mut logged = None;
    let mut uploaded = 0;
    let mut rebuilt_at = Instant::now();
    let (mut ticket, mut ticket_at) = (0, Instant::now());
    while !shared.barrier.has_ended() && shared.is_in_place() {
        let is_claimed = shared.summary.locked().is_some();
        let mut folder = shared.folder.locked();
        // A failure is tried again.
        if !folder.exists() && is_claimed && !members.all().is_empty() {
            drop(folder.save(true));
        } else if is_claimed && rebuilt_at.elapsed() >= REBUILD_INTERVAL {
            rebuilt_at = Instant::now();
            drop(folder.rebuild_if_replaced());
        }
        drop(folder);
        // Without a gate, nothing else would record what the program deletes during an outage.
        if shared.barrier.activity.trouble.locked().is_some() {
            shared.sync_deletions();
        } else if let Some(bucket) = shared.barrier.writer.get().and_then(|it| it.store.remote.stream().backend()) {
            // Chunks share a slow link, and so all end late. The bytes of a request that keeps failing do not count.
            let before = std::mem::replace(&mut uploaded, bucket.upload_progress());
            shared.barrier.activity.progress.fetch_add(uploaded - before, SeqCst);
        }
        // A deletion that waits for commits makes no request, and so shows no trouble in an outage.
        if shared.barrier.events(|inbox| inbox.covers(ticket)) {
            (ticket, ticket_at) = (shared.barrier.events(|inbox| inbox.ticket()), Instant::now());
        } else if ticket_at.elapsed() >= JOURNAL_DELAY {
            shared.record_deletions();
        }
        let trouble = shared.publish().filter(|condition| condition.kind() != Code::FilesPending);
        match &trouble {
            Some(trouble) if logged != Some(trouble.kind()) => {
                log!("files are not protected: {}", trouble.message)
            }
            None if logged.is_some() => log!("files are being stored again"),
            _ => {}
        }
        logged = trouble.map(|trouble| trouble.kind());
        show_cut(shared);
        std::thread::sleep(STATUS_INTERVAL);
    }
}

fn show_cut(shared: &Shared) {
    let lease = shared.shown_cut.locked().upgrade();
    let (done, total) = lease.map(|it| (it.bytes.load(SeqCst), it.begun_bytes.load(SeqCst))).unwrap_or_default();
    (shared.options.report)(Event::Progress("sending files", done, total));
}
