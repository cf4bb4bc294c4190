//! What a capture that is ending shares with the later ones of its name or its capture directory.

use super::platform::os::Identity;
use crate::local::engine::Engine;
use crate::sys::guard::lock;
use highwater_disk::File;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::Duration;

/// The end of a capture whose database has left its name.
pub(crate) struct End {
    pub name: PathBuf,
    pub file: Option<Identity>,
    pub folder: Option<Identity>,
    /// The file has left the name, rather than being truncated or overwritten.
    pub has_moved: bool,
    /// The file is in place, and has every commit of a mirror that was lost.
    pub is_rebuilt: bool,
    /// That of its mirror, if it had one when it left.
    pub engine: Weak<Engine>,
    pub folder_lock: Mutex<Option<Arc<dyn File>>>,
    /// That of its context.
    pub has_ceded_folder: Arc<Mutex<bool>>,
    pub outcome: Outcome,
}

impl End {
    /// Whether it has unsent commits in files that are no longer in the capture directory.
    pub fn sends_moved_mirror(&self) -> bool {
        self.engine.upgrade().is_some_and(|engine| engine.pending_bytes() > 0 && !engine.is_at_original_path())
    }

    /// Gives the lock and the state of the capture directory to another capture. The mirror stays in use.
    pub fn cede_folder(&self) {
        *lock(&self.has_ceded_folder) = true;
        *lock(&self.folder_lock) = None;
    }
}

impl fmt::Debug for End {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("End").field("name", &self.name).finish_non_exhaustive()
    }
}

/// What an end has left in the capture directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remains {
    /// The stream or the file has every commit of the mirror.
    Unused,
    /// The mirror has commits that its stream cannot take.
    Unsent,
    /// The run has ended in an outage. The next start sends the mirror's commits.
    Deferred,
    /// A later capture has taken the mirror away, and may have put its own there.
    Cleared,
}

/// Has no [`Remains`] while the mirror is in use.
#[derive(Default)]
pub(crate) struct Outcome {
    remains: Mutex<Option<Remains>>,
    changed: Condvar,
}

impl Outcome {
    /// `None` if the mirror is still in use after `timeout`.
    pub fn wait(&self, timeout: Duration) -> Option<Remains> {
        let waited = self.changed.wait_timeout_while(lock(&self.remains), timeout, |remains| remains.is_none());
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }

    pub fn is(&self, remains: Remains) -> bool {
        *lock(&self.remains) == Some(remains)
    }

    pub fn set(&self, remains: Remains) {
        *lock(&self.remains) = Some(remains);
        self.changed.notify_all();
    }
}
