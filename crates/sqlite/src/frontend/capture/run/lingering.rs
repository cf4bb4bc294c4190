//! A database of a directory *lingers* while a connection has it open after it has left its name, and commits nothing.
//!
//! A program often deletes a tenant and closes a cached connection later. But the deletion may also be an operator's
//! mistake, which the next commit shows. So the capture neither stops the program nor leaves until one of the two happens,
//! or until a new file takes the name.
//!
//! The worker logs the commits before the deletion. If it cannot read them, a gate stops the program, because a response
//! would otherwise confirm them.

use super::handle::Capture;
use super::queue::Queue;
use crate::frontend::capture::context::{CaptureError, Result};
use crate::frontend::capture::decide::hold::Progress;
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::{Access, EXCLUSIVE, Identity};
use crate::frontend::capture::source::{Ending, Mark, Successor};
use crate::sys::guard::lock;
use highwater_client::code::Code;
use std::sync::Arc;

/// A database whose name a new file has taken while it was open. No response may pass a commit to it.
pub struct ReplacedFile {
    file: Arc<dyn Handle>,
    mark: Mark,
    error: CaptureError,
}

impl ReplacedFile {
    /// Whether a connection could still commit to it.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.file.has_writer() || self.file.other_lock(EXCLUSIVE).is_ok_and(|lock| lock != Access::Unlocked)
    }

    /// # Errors
    /// It may have had a commit, which no stream has.
    pub fn require_unchanged(self) -> Result<Self> {
        if self.mark.is_last(&*self.file).unwrap_or(false) { Ok(self) } else { Err(self.error) }
    }
}

impl Capture {
    /// Whether its name is vacant, and the file that has left has had no commit that must stop the program.
    #[must_use]
    pub fn lingers(&self) -> bool {
        self.final_mark(&lock(&self.shared.queue)).is_some() && self.is_missing()
    }

    /// For a database that would linger if no other file had taken its name. `None` if the new file would get the
    /// old one's `-wal` or `-shm`.
    #[must_use]
    pub fn as_replaced(&self) -> Option<ReplacedFile> {
        let queue = lock(&self.shared.queue);
        let (file, mark) = (queue.source.as_ref()?.database.clone(), self.final_mark(&queue)?);
        let index_in_place = Identity::at(&self.context.source.sidecar("-shm"));
        let has_left_logs = matches!(&mark, Mark::Commits(shm, _) if index_in_place == Some(shm.id()));
        if has_left_logs || self.is_missing() {
            return None;
        }
        let text = "was replaced while it was open, and a connection has committed to the old file. Close every \
            connection to a database before you replace it";
        Some(ReplacedFile { file, mark, error: self.context.error(Code::FileReplaced, text) })
    }

    /// Whether the file that has taken its name was moved or copied there, rather than created by SQLite.
    #[must_use]
    pub fn has_supplied_successor(&self) -> bool {
        self.shared.source().is_some_and(|source| source.reader().successor == Some(Successor::Supplied))
    }

    /// Whether its file has left its name with commits that it has not logged. A [wait](Self::wait) may pass those, so the
    /// caller must look for them under other names.
    #[must_use]
    pub fn has_left_unlogged(&self) -> bool {
        let queue = lock(&self.shared.queue);
        let Some(source) = &queue.source else { return false };
        // The ticket of a file without a mirror may have been decided by what its name holds.
        let ending = if self.shared.mirror.get().is_some() { source.reader().state.ending() } else { source.ending() };
        let has_left = matches!(ending, Some(Ending::Left { .. }));
        has_left && !logged_mark(&queue).is_some_and(|mark| mark.is_last(&*source.database).unwrap_or(false))
    }

    /// The count of commits that a file which has left its name may have. `None` if it may have more.
    fn final_mark(&self, queue: &Queue) -> Option<Mark> {
        let setup = self.context.setup.as_ref().filter(|setup| setup.root.is_some())?;
        let source = queue.source.as_ref()?;
        let reader = source.reader();
        if !matches!(reader.state.ending(), Some(Ending::Left { .. })) {
            return None;
        }
        // Without a gate no commit is confirmed, and stopping the program would not bring an earlier one back. A file that
        // is gone before its first state was logged counts as a temporary one, whether or not capture had opened it.
        let is_awaited = setup.has_gate && self.shared.mirror.get().is_some();
        // A response also waits for the capture of a new name.
        let is_under_new_name = |mark: &Mark| reader.is_captured_elsewhere && mark.is_checkpointed();
        let at_departure = reader.mark_at_departure.clone().filter(|mark| !is_awaited || is_under_new_name(mark));
        logged_mark(queue).into_iter().chain(at_departure).find(|mark| mark.is_last(&*source.database).unwrap_or(false))
    }

    /// The machine's progress. It logs no ticket after a deletion, but none can stand for an awaited commit then.
    pub(super) fn local_progress(&self, queue: &Queue) -> Progress {
        let progress = queue.machine.progress();
        if progress.is_stopped && self.final_mark(queue).is_some() && self.is_missing() {
            // Its last commits were logged without the machine.
            let logged_lsn = self.logged_commit();
            return Progress { logged_ticket: u64::MAX, logged_lsn, is_stopped: false, ..progress };
        }
        progress
    }
}

/// The count of commits that the mirror has, as far as that is known.
fn logged_mark(queue: &Queue) -> Option<Mark> {
    let logged_ticket = queue.machine.progress().logged_ticket;
    queue.last_seen.clone().filter(|(_, ticket)| *ticket <= logged_ticket).map(|(mark, _)| mark)
}
