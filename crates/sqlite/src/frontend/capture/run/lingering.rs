//! A database of a directory *lingers* while a connection has it open after its deletion, and commits nothing to it.
//!
//! A program often deletes a tenant and closes a cached connection later. But the deletion may also be an operator's
//! mistake, which the next commit shows. So the capture neither stops the program nor leaves until one of the two happens.

use super::handle::Capture;
use super::queue::Queue;
use crate::frontend::capture::decide::hold::Progress;
use crate::frontend::capture::source::Ending;
use crate::sys::guard::lock;
use std::time::Duration;

/// A program that deletes a folder may take this long from a `-wal` to its database.
const DELETION_GAP: Duration = Duration::from_millis(100);

impl Capture {
    /// Whether the file was deleted or moved out of its directory, and the mirror has all its commits.
    #[must_use]
    pub fn lingers(&self) -> bool {
        self.has_all_commits_of_deleted(&lock(&self.shared.queue))
    }

    fn has_all_commits_of_deleted(&self, queue: &Queue) -> bool {
        let (Some(root), Some(source), Some((mark, ticket))) = (self.context.root(), &queue.source, &queue.last_seen)
        else {
            return false;
        };
        let has_left = matches!(source.reader().state.ending(), Some(Ending::Left { .. }));
        // Under another name in the directory, it would be captured without the `-wal` that its connection uses.
        let is_gone = || source.database.is_deleted() || source.database.path().is_some_and(|it| !it.starts_with(root));
        has_left
            && *ticket <= queue.machine.progress().logged_ticket
            && self.is_missing()
            && is_gone()
            && mark.is_last(&*source.database).unwrap_or(false)
    }

    /// The machine's progress. It logs no ticket after a deletion, but none can stand for a further commit then.
    pub(super) fn local_progress(&self, queue: &Queue) -> Progress {
        let progress = queue.machine.progress();
        if progress.is_stopped && self.has_all_commits_of_deleted(queue) {
            return Progress { logged_ticket: u64::MAX, is_stopped: false, ..progress };
        }
        progress
    }

    /// Lets the program delete the rest of a database whose `-wal` it has deleted.
    pub(super) fn await_deletion(&self) {
        if self.context.root().is_some() && self.ending() == Some(Ending::WalLost) {
            std::thread::sleep(DELETION_GAP);
        }
    }
}
