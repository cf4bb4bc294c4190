//! How a capture is used, besides its options.

use super::end::End;
use super::options::CaptureError;
use super::platform::os::Version;
use super::spares::Spares;
use super::stream_end::StreamEnd;
use crate::formats::meta::Meta;
use crate::local::bind::BoundStream;
use highwater_api::copies::{CAPTURED_SUFFIX, PROTECTED_SUFFIX};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// What surrounds a capture.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Setup {
    /// A gate holds the application's responses, so it confirms only what the stream has.
    pub has_gate: bool,
    /// The caller starts the application afterwards. That of a sidecar may be starting at the same time.
    pub starts_program: bool,
    /// A new database waits while its credentials are refused, as in an outage.
    pub outlasts_refusals: bool,
    /// If capture vanishes, the server reports a warning instead of a notice.
    pub is_required: bool,
    /// Databases that share it count as used once the application opens one of them. Without it, each must be opened.
    pub usage: Option<Usage>,
    /// A start that finds no database, here or in the stream, captures nothing. The caller watches for its creation.
    pub skips_missing: bool,
    /// The server or bucket has just responded. If it is slow, the start waits for it instead of going on without a claim.
    pub has_responded: bool,
    /// The bucket has hung for as long as a start waits. A database that is here starts without a further request.
    pub has_hung: bool,
    /// The deployment's name, which the commands in capture's advice need.
    pub deployment: Option<String>,
    /// Replaces the stream's window.
    pub retention: Option<super::Retention>,
    /// Is called with the old window and the new one, if the stream has any history.
    pub on_retention_change: Option<fn(super::Retention, super::Retention)>,
    /// Is asked before each claim.
    pub claim_guard: Option<Arc<dyn ClaimGuard>>,
    /// Is asked before the file replaces the database that had its name.
    pub replacement_guard: Option<Arc<dyn ReplacementGuard>>,
    /// Is asked before a commit is sent that replaces rows, as when another database was written over the file.
    pub overwrite_guard: Option<Arc<dyn ReplacementGuard>>,
    /// Present if the directory's other files are protected too.
    pub file_guard: Option<Arc<dyn FileGuard>>,
    /// The streams that a start has skipped, by file, if they hold only the start of a first commit. All clones share
    /// them, so that the application can create such a database later.
    pub(super) abandoned: Arc<Mutex<BTreeMap<PathBuf, BoundStream>>>,
    /// The protected directory in which the file was found.
    pub root: Option<PathBuf>,
    /// The whole directory is an older copy of the stored one, so changes that the stream lacks are set aside.
    pub is_outdated: bool,
    /// The directory's catalog shows that no other disk has run since this one.
    pub wrote_last: bool,
    /// The program may overwrite the file at any time, and capture does not checkpoint it at the end.
    pub leaves_alone: bool,
    /// The capture starts without threads, and counts as idle. The caller must wake it, or try to put it to sleep.
    pub starts_asleep: bool,
    /// The directories that this start has created, and that get their recorded owner and mode.
    pub new_directories: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// The last database under each name that was deleted or replaced during this run.
    pub(super) predecessors: Arc<Mutex<BTreeMap<PathBuf, Predecessor>>>,
    pub(super) spares: Arc<Spares>,
    /// The captures whose databases have left their names, until they are concluded.
    pub(super) ends: Arc<Mutex<Vec<Arc<End>>>>,
}

/// Where a database left its stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct Predecessor {
    /// `None` if it was deleted in an earlier run.
    pub meta: Option<Meta>,
    /// The checksums of the commits at which its stream may end. Empty if none of its commits was confirmed.
    pub checksums: Vec<u64>,
    /// The database's file has left the name, rather than being truncated or overwritten.
    pub has_moved: bool,
    /// The `-wal` or the journal that it has left behind. `None` also if only its mirror was lost, and the file is still the same.
    pub log: Option<Version>,
    /// The end of its stream, if it was deleted or overwritten in this run rather than renamed.
    pub end_at_deletion: Option<StreamEnd>,
}

/// Keeps a capture from taking over a stream that belongs to another application.
pub trait ClaimGuard: std::fmt::Debug + Send + Sync {
    /// Asks whether the stream may be claimed, which can take requests.
    /// # Errors
    /// Why the stream may not be claimed now. The replicator asks again later.
    fn check(&self) -> Result<(), String>;

    /// Asks whether a stream may be created for a new database, which can take a request.
    /// # Errors
    /// The run's settings may not be those of its URL. Capture asks again later.
    fn check_creation(&self) -> Result<(), CaptureError> {
        Ok(())
    }

    /// Whether no later check will succeed.
    fn has_refused(&self) -> bool;

    /// Reads where the stream of this path in the directory ended, if its database was renamed.
    /// # Errors
    /// The record could not be read.
    fn find_renamed(&self, _name: &str) -> Result<Option<StreamEnd>, CaptureError> {
        Ok(None)
    }
}

/// Keeps a renamed database in its old stream until its new one has it.
pub trait ReplacementGuard: std::fmt::Debug + Send + Sync {
    /// What must be uploaded first. `None` once the replacement may be logged.
    fn awaited_bytes(&self) -> Option<u64>;

    /// Says that a commit replaces the rows of a file that is replicated, and whose capture goes on.
    fn note_overwrite(&self) {}
}

/// What a database must know of the files beside it.
pub trait FileGuard: std::fmt::Debug + Send + Sync {
    /// Whether every change to a file before this call is stored, so that the commits before it may be sent.
    fn is_settled(&self) -> bool;

    /// Whether no further file will be stored.
    fn has_ended(&self) -> bool;

    /// Whether the stream of this file holds a database that was deleted.
    fn was_deleted(&self, file: &std::path::Path) -> bool;

    /// Whether [`Self::was_deleted`] has its final answers. After a start in an outage, it gets them when that ends.
    fn knows_deletions(&self) -> bool {
        true
    }

    /// How long the files' history is kept, if that is known.
    fn retention(&self) -> Option<super::Retention> {
        None
    }

    /// Asks whether another machine has started on the directory.
    /// # Errors
    /// There was no response.
    fn is_taken_over(&self) -> std::io::Result<bool>;
}

impl Setup {
    /// Whether a database has left this name during this run.
    #[must_use]
    pub fn has_predecessor(&self, file: &std::path::Path) -> bool {
        crate::sys::guard::lock(&self.predecessors).contains_key(file)
    }

    /// Closes the mirror that was kept for the next database of this name, because none has come.
    pub fn close_spare_mirror(&self, file: &std::path::Path) {
        self.spares.close(file);
    }

    /// The same for every name, at the end of a run.
    pub fn close_spare_mirrors(&self) {
        self.spares.close_all();
    }

    /// Tells the server what kind of writer this is.
    pub(super) fn id_suffix(&self) -> &'static str {
        if self.is_required { PROTECTED_SUFFIX } else { CAPTURED_SUFFIX }
    }
}

/// Whether the application has opened any of some databases.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    is_used: Arc<AtomicBool>,
    has_reporter: Arc<AtomicBool>,
}

impl Usage {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(super) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Only the first caller gets `true`, so that there is one warning for all of them.
    pub(super) fn become_reporter(&self) -> bool {
        !self.has_reporter.swap(true, Ordering::Relaxed)
    }
}
