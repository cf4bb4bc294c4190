//! Decides whether a state that no log explains may be replicated. It does no I/O.

use crate::formats::first_page::{HEADER_BYTES, change_counter, has_gone_back};
use crate::frontend::capture::source::{Snapshot, Stray, StrayWriter};

/// When something other than SQLite may write a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overwriting {
    /// The command line names the file.
    Never,
    /// The file is in a protected directory.
    WhileClosed,
    /// `--leave-alone` matches it.
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Only a broken structure keeps the state from its stream.
    Replicate,
    /// A copy that has not truncated the file, or a transaction without a journal, is still writing it.
    Unfinished,
    /// Another database was copied over the file.
    Overwritten,
    Unexplained,
}

/// For a source with pages in use that differ from the mirror's, although no log has named them. `before` is the
/// mirror's first page, and `after` the source's.
pub(crate) fn decide(allowed: Overwriting, snapshot: &Snapshot, before: &[u8], after: &[u8]) -> Verdict {
    let changes = &snapshot.changes;
    let is_allowed = match allowed {
        Overwriting::Never => changes.stray == Stray::None,
        Overwriting::WhileClosed => changes.stray != Stray::WhileOpen || changes.has_miss,
        Overwriting::Always => true,
    };
    let has_committed = changes.stray == Stray::MayBeCommit && change_counter(after) != change_counter(before);
    // A commit without a journal raises the change counter, even if its writer has lost its locks. Pages that spill
    // before it do not. The first write of a copy can raise it too.
    let is_forward = !has_gone_back(before, after);
    let is_unfinished = match snapshot.stray_writer {
        StrayWriter::None | StrayWriter::Done => false,
        StrayWriter::Copying => is_allowed || (has_committed && is_forward),
        StrayWriter::Unexamined | StrayWriter::Connected => is_allowed && !(has_committed && is_forward),
    };
    if changes.stray != Stray::None && is_unfinished {
        Verdict::Unfinished
    } else if is_allowed || ((changes.has_miss || has_committed) && is_forward) {
        Verdict::Replicate
    } else if before[..HEADER_BYTES] == after[..HEADER_BYTES] {
        Verdict::Unexplained
    } else {
        Verdict::Overwritten
    }
}
