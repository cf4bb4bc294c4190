//! What the threads of a run share.

use super::announcing::Announcement;
use super::last_mark::LastMark;
use super::pause::Pauses;
use crate::error::Error;
use crate::files::barrier::Barrier;
use crate::files::local::folder::{Folder, Status, needs_repair};
use crate::files::local::mappings::Mapping;
use crate::files::store::writer::Lease;
use crate::files::summary::Summary;
use crate::member::Database;
use crate::record::{FILES, describe_unrecorded_loss};
use highwater_base::Lock as _;
use highwater_client::code::Code;
use highwater_client::snapshot::ChunkId;
use highwater_sqlite::capture::{Condition, Options};
use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::Thread;
use std::time::Instant;

/// Changes that wait this long come faster than the link takes them, or a request hangs.
const BEHIND_MS: u64 = 15_000;

/// The databases of the run.
pub(crate) trait Members: Send + Sync {
    /// First finds those that the program has created or deleted.
    fn refresh(&self) -> Membership;
    fn all(&self) -> Vec<Arc<Database>>;
    /// No database joins during the call.
    fn while_unchanged(&self, action: &mut dyn FnMut());
    /// Stops the program.
    fn fail(&self, error: Error);
}

pub(crate) struct Membership {
    pub all: Vec<Arc<Database>>,
    /// The streams have every commit of the others.
    pub awake: Vec<Arc<Database>>,
    /// The files that have left since the last call.
    pub departed: Vec<PathBuf>,
    pub is_failing: bool,
    /// The new databases that have yet to join.
    pub postponed: Vec<PathBuf>,
}

/// The chunks that the store no longer has.
#[derive(Default)]
pub(super) struct LostChunks {
    /// Their files have yet to be found.
    pub new: HashSet<ChunkId>,
    /// Their files are being uploaded again.
    pub unrepaired: HashSet<ChunkId>,
}

impl LostChunks {
    fn is_empty(&self) -> bool {
        self.new.is_empty() && self.unrepaired.is_empty()
    }
}

/// An idle check of the catalog's stream that has failed.
pub(super) struct FailedCheck {
    pub condition: Condition,
    /// The one before it has failed too.
    pub is_repeat: bool,
    /// The count of writes at that time. A later one shows that the failure is over.
    pub writes: u64,
}

pub(super) struct Shared {
    pub barrier: Arc<Barrier>,
    pub url: String,
    pub options: Options,
    pub folder: Arc<Mutex<Folder>>,
    /// The device and the inode of the directory.
    pub identity: Option<(u64, u64)>,
    /// `None` before the first cut.
    pub summary: Mutex<Option<Summary>>,
    /// `None` without `--files-pause`.
    pub pauses: Option<Pauses>,
    /// A scan that the cuts have not seen yet.
    pub writers: Mutex<Option<Writers>>,
    /// A new machine has asked this run to stop.
    pub has_successor: AtomicBool,
    /// Locked after `collecting`, and before `folder`.
    pub announcement: Mutex<Announcement>,
    pub last_mark: OnceLock<LastMark>,
    pub is_closing: AtomicBool,
    /// Held during a collection or an audit.
    pub collecting: Mutex<()>,
    pub lost_chunks: Mutex<LostChunks>,
    /// Why the directory as a whole is not protected.
    pub whole_condition: Mutex<Option<Condition>>,
    /// Why a new database is neither captured nor stored as a file.
    pub postponed: Mutex<Option<Condition>>,
    /// The catalog cannot be read from its stream.
    pub is_damaged: AtomicBool,
    /// That stream was deleted or replaced.
    pub is_stream_lost: AtomicBool,
    /// The check of an idle directory without a database has hung.
    pub is_silent: AtomicBool,
    pub last_failure: Mutex<Option<FailedCheck>>,
    pub withholds_deletions: AtomicBool,
    /// Runs [`super::syncing::run`].
    pub syncer: OnceLock<Thread>,
    /// When the start ended. The time of its restore or its comparison is no lag.
    pub started: Instant,
    /// The start has found files, and nothing stored.
    pub is_first_upload: bool,
    /// The uploads of the first cut or the last, whose progress is shown.
    pub shown_cut: Mutex<Weak<Lease>>,
}

impl Shared {
    pub fn is_in_place(&self) -> bool {
        use crate::tree::files::{Files as _, OsFiles};
        OsFiles::default().identity(&self.barrier.disk.root) == self.identity
    }

    /// Makes the deletions so far outlive a crash, although the store does not have them. Other changes follow soon.
    pub fn sync_deletions(&self) {
        self.record_deletions();
        if let Some(syncer) = self.syncer.get().filter(|_| self.has_its_mounts()) {
            syncer.unpark();
        }
    }

    fn has_its_mounts(&self) -> bool {
        self.is_in_place() && self.barrier.mounts.locked().find_change(&self.barrier.disk).is_none()
    }

    /// Like [`Self::sync_deletions`], without the other changes.
    pub fn record_deletions(&self) {
        let folder = self.folder.locked();
        self.barrier.events(|_| ());
        // Invariant 10: the files of a lost mount look deleted, and a start restores a database whose loss has ended a run.
        if !self.has_its_mounts() || self.barrier.has_failed.load(SeqCst) {
            return;
        }
        let lines = self.barrier.journal.locked().take_lines(|name| matches!(self.barrier.disk.stat(name), Ok(None)));
        folder.append_to_journal(&lines);
    }

    /// Writes the status for other processes, and returns its condition.
    pub fn publish(&self) -> Option<Condition> {
        let mut folder = self.folder.locked();
        let condition = self.condition();
        let Summary { paths, pending, pending_count, incomplete, whole_time_ms, way_back, .. } =
            self.summary.locked().clone().unwrap_or_default();
        let message = condition.as_ref().map(|condition| condition.message.clone());
        folder.publish(Status {
            paths,
            pending,
            pending_count,
            incomplete,
            whole_time_ms,
            way_back,
            condition: message,
            ..Status::default()
        });
        condition
    }

    /// Why the idle checks fail, if they still count. A stop makes its own.
    pub fn failed_check(&self) -> Option<Condition> {
        let writes = self.barrier.activity.writes.load(SeqCst);
        let counts =
            |failed: &&FailedCheck| failed.is_repeat && failed.writes == writes && !self.is_closing.load(SeqCst);
        self.last_failure.locked().as_ref().filter(counts).map(|failed| failed.condition.clone())
    }

    /// Why the files are not all protected.
    pub fn condition(&self) -> Option<Condition> {
        if let Some(error) = &*self.barrier.activity.trouble.locked() {
            return Some(Condition::of(error));
        }
        if self.is_silent.load(SeqCst) {
            return Some(Condition::coded(Code::Unavailable, format!("{} does not respond", self.url)));
        }
        if let Some(condition) = self.failed_check().or_else(|| self.postponed.locked().clone()) {
            return Some(condition);
        }
        if self.is_stream_lost.load(SeqCst) {
            return Some(Condition::coded(Code::DatabaseMissing, describe_unrecorded_loss(&self.url, FILES)));
        }
        if self.is_damaged.load(SeqCst) || !self.lost_chunks.locked().is_empty() {
            return Some(needs_repair());
        }
        if let Some(name) = self.barrier.first_unrecorded_successor() {
            let text =
                format!("{name} has the name of a deleted database, so a restore leaves it out until it is stored");
            return Some(Condition::coded(Code::FilesPending, text));
        }
        // A stop has its own line for this.
        if self.withholds_deletions.load(SeqCst) && !self.is_closing.load(SeqCst) {
            let text = "the last database was deleted, which may be an accident, so a restore undoes the last deletions. \
                They are stored once the program creates a file or a database";
            return Some(Condition::coded(Code::DatabaseMissing, text));
        }
        let is_first_cut = self.is_first_upload && self.summary.locked().is_none();
        let lag_ms = self.barrier.inbox(|inbox| inbox.lag_ms(crate::files::system::now_ms()));
        if lag_ms.min(self.started.elapsed().as_millis() as u64) >= BEHIND_MS && !is_first_cut {
            let text = format!("changed files have waited {} s or more for their upload", BEHIND_MS / 1_000);
            return Some(Condition::coded(Code::FilesBehind, text));
        }
        match &*self.summary.locked() {
            Some(summary) => {
                summary.condition.clone().or(self.whole_condition.locked().clone()).or(summary.loss.clone())
            }
            None => Some(Condition::coded(Code::FilesPending, "the files that the start has found are not stored yet")),
        }
    }
}

/// What the machine's processes can write.
pub(super) struct Writers {
    pub mappings: BTreeSet<Mapping>,
    pub open_inodes: BTreeSet<u64>,
}
