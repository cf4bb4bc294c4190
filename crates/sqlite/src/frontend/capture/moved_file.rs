//! A database file that has left its name, and the log that it needed then.
//!
//! Only the stream of the old name has that log's commits, until the log has followed the file or has been applied to it.

use super::platform::Handle;
use super::source::{NeededLog, Source, Whereabouts};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

pub(super) struct MovedFile {
    database: AssertUnwindSafe<Arc<dyn Handle>>,
    log: AssertUnwindSafe<Option<NeededLog>>,
    old_name: PathBuf,
    was_apart: AtomicBool,
    /// It is kept, because the next commit would hide the loss.
    has_lost_log: AtomicBool,
}

impl MovedFile {
    pub fn of(source: &Source, old_name: &Path) -> Self {
        let file = Self {
            database: AssertUnwindSafe(source.database.clone()),
            log: AssertUnwindSafe(source.reader().find_needed_log()),
            old_name: old_name.to_owned(),
            was_apart: AtomicBool::new(false),
            has_lost_log: AtomicBool::new(false),
        };
        // A later look may no longer show either.
        file.look_for_log();
        file
    }

    pub fn database(&self) -> &dyn Handle {
        &**self.database
    }

    /// Returns whether it has its log now, or needs none. It remembers a log that is apart or lost.
    pub fn look_for_log(&self) -> bool {
        let Some(log) = &*self.log else { return true };
        match log.locate(self.database(), &self.old_name) {
            Ok(Whereabouts::WithDatabase) => return !self.has_lost_log.load(SeqCst),
            Ok(Whereabouts::Lost) => self.has_lost_log.store(true, SeqCst),
            Ok(Whereabouts::Apart) | Err(_) => self.was_apart.store(true, SeqCst),
        }
        false
    }

    /// Whether its new name may have been replicated without the log.
    pub fn was_apart(&self) -> bool {
        self.was_apart.load(SeqCst)
    }
}

impl fmt::Debug for MovedFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("MovedFile").field(&self.database.id()).finish()
    }
}
