//! Tells whether the application has deleted, renamed or replaced a database, and records the file that replaces it.

use super::handle::Capture;
use super::succession;
use crate::formats::layout::Layout;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::source::Ending;
use crate::sys::guard::lock;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// Unsent commits that a request in flight is taken to hold at most.
const IN_FLIGHT_COMMITS_MAX: usize = 1_000;

impl Capture {
    /// Whether the file has been a database during this run.
    #[must_use]
    pub fn has_existed(&self) -> bool {
        self.shared.source().is_some()
    }

    /// Whether the file is gone, and no connection is left that could still commit to it.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.is_closed() && self.is_missing()
    }

    /// Where its file is, or was when it was deleted. `None` if it was never opened, or if the system does not tell.
    #[must_use]
    pub fn last_path(&self) -> Option<PathBuf> {
        let file = self.shared.source()?.database.clone();
        // In this order, because a deletion in between would leave a path that does not exist.
        let path = file.path();
        if file.is_deleted() { file.path_at_deletion() } else { path }
    }

    /// Whether its name holds another file now, or none.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.is_missing() || matches!(self.ending(), Some(Ending::Left { .. } | Ending::Overwritten { .. }))
    }

    /// Whether another file has taken its name, and its own is under no other.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.shared.source().is_some_and(|source| succession::is_superseded(&self.context, &source))
    }

    /// Whether it has read such a file, and waits for its turn to log that. It must not [leave](Self::leave) yet.
    #[must_use]
    pub fn keeps_turn(&self) -> bool {
        let keeps_turn = lock(&self.shared.queue).keeps_turn;
        keeps_turn && self.is_superseded()
    }

    fn ending(&self) -> Option<Ending> {
        let source = self.shared.source()?;
        // The reader follows the real path, and so cannot see that a symbolic link leads elsewhere by now.
        if self.context.member_path() != self.context.source.database && self.has_moved() {
            source.reader().state.end(Ending::Left { was_open: true });
        }
        source.ending()
    }

    /// Whether the file is in place, but has been emptied while it was closed, has been away, or has lost its mirror.
    /// Any connection is then to what its next capture will find.
    #[must_use]
    pub fn await_overwriting(&self) -> bool {
        let Some(source) = self.shared.source() else { return self.shared.has_lost_mirror() };
        let is_emptied = self.context.is_source_empty() && !self.context.is_blank.load(Ordering::SeqCst);
        if is_emptied && source.ending().is_none() {
            source.note_emptied();
        }
        let has_ended = matches!(source.ending(), Some(Ending::Left { .. } | Ending::Overwritten { was_open: false }));
        if source.ending().is_none() {
            self.shared.check_folder(&self.context);
        }
        // A new mirror must not let a write over an open database pass.
        let needs_mirror =
            self.shared.has_lost_mirror() && source.ending().is_none() && !source.was_written_while_open();
        (has_ended || needs_mirror) && !self.has_moved()
    }

    /// Ends the reading of a file that was renamed and has left no log behind, if another capture will follow its new
    /// path. Returns whether it did. That capture then sees the commits of connections that are still open.
    pub fn hand_over_after_move(&self, will_be_captured: impl FnOnce(&Path) -> bool) -> bool {
        let (source, old) = (self.shared.source(), &self.context.source.database);
        if source.as_ref().is_some_and(|source| source.database.is_deleted()) {
            return false;
        }
        // A symbolic link may lead from the old name to the new one.
        let new = source.as_ref().and_then(|source| source.database.path()).or_else(|| old.canonicalize().ok());
        let Some(new) = new.filter(|new| new != old) else { return false };
        let is_same_folder = self.parent.is_some() && new.parent().and_then(Identity::at) == self.parent;
        let has_logs = (is_same_folder && new.file_name() == old.file_name())
            || Layout::of(&new).sidecar("-wal").is_file()
            || source.as_ref().is_some_and(|source| source.needs_no_log());
        let is_sound = matches!(self.ending(), None | Some(Ending::Left { .. }));
        if !is_sound || !will_be_captured(&new) {
            return false;
        }
        if let Some(mut reader) = source.as_ref().map(|source| source.reader()) {
            reader.is_captured_elsewhere = true;
            if has_logs {
                reader.state.end(Ending::Left { was_open: false });
            }
        }
        has_logs
    }

    /// Whether it has stopped because the program has changed its directory, or that is damaged.
    #[must_use]
    pub fn has_lost_mirror(&self) -> bool {
        self.shared.has_lost_mirror()
    }

    pub(super) fn has_moved(&self) -> bool {
        self.shared.source().is_some_and(|it| Identity::at(self.context.member_path()) != Some(it.database.id()))
    }

    /// After [`Self::finish_deleted`], whether even an empty file under its name would be a new database. One that was
    /// only truncated is not, and the next start restores it.
    #[must_use]
    pub fn has_freed_name(&self) -> bool {
        self.context.predecessor().is_some_and(|predecessor| predecessor.has_moved)
    }

    /// Whether no connection is left to the database that had this name.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        let Some(source) = self.shared.source() else { return true };
        let ending = source.ending();
        let was_closed = ending == Some(Ending::Left { was_open: false });
        let is_successor = ending == Some(Ending::Overwritten { was_open: false }) && !self.has_moved();
        // A connection to a file that was renamed or overwritten while it was closed has opened what came of it.
        if is_successor || (was_closed && !source.database.is_deleted()) {
            return true;
        }
        // A file that is only stored may be open for other reasons. So may a new one that SQLite has closed, as after
        // `mkstemp`. An idle connection could start no journal for it.
        let may_be_used =
            self.first_lsn > 0 || (source.reader().was_used && !was_closed) || self.context.leaves_alone();
        let is_open = source.is_locked().unwrap_or(true) || (may_be_used && source.database.has_writer());
        !is_open
    }

    /// A folder may have taken its name, or a file that of its folder, before capture has opened it.
    pub(super) fn is_missing(&self) -> bool {
        match self.context.member_path().metadata() {
            Ok(found) => found.is_dir(),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }

    /// Records that a new file has taken the name of this closed one. A start after a crash would otherwise bring the
    /// old rows back.
    pub fn record_successor(&self) {
        if self.context.root().is_none() {
            return;
        }
        let Some(file) = self.context.file_in_place() else { return };
        let checksums = match self.shared.mirror.get() {
            Some(mirror) => self.final_checksums(mirror),
            // This file was never logged, so the new one replaces the same database.
            None => self.context.predecessor().map(|predecessor| predecessor.checksums).unwrap_or_default(),
        };
        // After a failure, that start keeps the new file in `lost/`.
        drop(State::update(&self.context, |state| {
            // The state may have come with the folder of another name, and then describes that name's stream.
            if checksums.iter().any(|checksum| !state.replaces.contains(checksum)) {
                state.replaces = checksums;
            }
            if !state.replaces.is_empty() {
                state.source = Some(file);
            }
        }));
    }

    /// Those of its last commit, and of the earlier ones at which an outage may have left its stream.
    pub(super) fn final_checksums(&self, mirror: &Mirror) -> Vec<u64> {
        let mut checksums = vec![mirror.engine.last_commit().checksum];
        if mirror.engine.pending_bytes() > 0 {
            let acknowledged = mirror.engine.progress().acknowledged_lsn;
            // From memory, because the program may have deleted the mirror's files.
            let unsent = (acknowledged..).map_while(|lsn| mirror.engine.checksum_after(lsn));
            checksums.extend(unsent.take(IN_FLIGHT_COMMITS_MAX));
        }
        checksums
    }
}
