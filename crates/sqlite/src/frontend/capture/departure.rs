//! What is left of a database whose file has moved to another name.

use super::context::{Context, Options};
use super::mirror::state::State;
use super::platform::os::Identity;
use super::run::handle::Capture;
use super::setup::{Predecessor, Setup};
use super::stream_end::StreamEnd;
use crate::sys::guard::lock;
use std::path::Path;

/// A database whose capture has ended, although its file still exists somewhere.
#[derive(Debug, Clone, Copy)]
pub struct Departure {
    file: Identity,
    /// The end of the stream of its old name.
    pub end: StreamEnd,
}

impl Capture {
    /// For a capture that has finished. `None` if the file was deleted, or if its stream lacks commits.
    #[must_use]
    pub fn departure(&self) -> Option<Departure> {
        let (source, mirror) = self.shared.source().zip(self.shared.mirror.get())?;
        if source.database.is_deleted() || mirror.engine.pending_bytes() > 0 || self.has_lost_mirror() {
            return None;
        }
        let end = StreamEnd {
            incarnation: mirror.engine.binding().incarnation.get(),
            offset: mirror.engine.progress().stream_end.0,
            checksum: mirror.engine.last_commit().checksum,
            recorded_ms: 0,
        };
        Some(Departure { file: source.database.id(), end })
    }

    /// Whether it captures the file that has departed.
    #[must_use]
    pub fn follows(&self, departure: &Departure) -> bool {
        self.shared.source().is_some_and(|source| source.database.id() == departure.file)
    }

    /// Whether its stream holds this file, and not only an earlier one of that name.
    #[must_use]
    pub fn is_file_replicated(&self) -> bool {
        let Some(mirror) = self.shared.mirror.get() else { return false };
        let opened_lsn = lock(&self.shared.queue).opened_lsn.max(self.first_lsn);
        mirror.engine.progress().acknowledged_lsn >= opened_lsn
    }
}

impl Setup {
    /// Lets a new database under this name continue the stream that an earlier run has left at `end`.
    pub fn add_predecessor(&self, file: &Path, end: StreamEnd) {
        let predecessor = Predecessor { meta: None, checksums: vec![end.checksum], has_moved: true };
        lock(&self.predecessors).insert(file.to_owned(), predecessor);
    }

    /// The same for a name under which an earlier run has seen another kind of file replace its database.
    pub fn add_displaced_predecessor(&self, file: &Path) {
        let checksums = State::load(&Context::new(file, Options::default())).unwrap_or_default().replaces;
        if !checksums.is_empty() {
            lock(&self.predecessors).insert(file.to_owned(), Predecessor { meta: None, checksums, has_moved: false });
        }
    }
}
