//! Removes the restore marker once every stream group has recorded its new history.
//!
//! The marker is the file that declares a restore from a backup. A group records a new history by committing an entry
//! that changes the incarnation ID of each of its streams.

use super::{Mark, Output, ShardCore, Token};

impl<T: Token> ShardCore<T> {
    /// Requests removal of the restore marker once every group has recorded its history. The marker stays while any
    /// group cannot, or that group could later resume with its old history.
    pub(super) fn remove_restore_marker_if_done(&mut self, out: &mut Vec<Output<T>>) {
        let Some(mark) = self.mark else { return };
        let mut refuses = None;
        for (number, slot) in self.slots.range(..self.groups()) {
            match slot.running() {
                None => refuses = Some(*number),
                Some(partition) if partition.serving.is_none() => return,
                Some(_) => {}
            }
        }
        let Mark { nonce } = mark;
        match refuses {
            None => {
                tracing::info!(nonce, "restore complete: every stream has a new incarnation ID");
                self.mark = None;
                out.push(Output::HistoryRecorded);
            }
            Some(group) if !self.marker_kept_logged => {
                self.marker_kept_logged = true;
                tracing::warn!(
                    group,
                    nonce,
                    "the restore marker is kept, because this group is down and cannot record the restore"
                );
            }
            Some(_) => {}
        }
    }

    /// Whether any group has yet to record the restore marker's history event.
    #[must_use]
    pub fn history_pending(&self) -> bool {
        self.mark.is_some()
    }
}
