//! Why an open database can no longer follow its stream. It keeps serving its last state, and its status says so.

use crate::local::engine::Binding;
use crate::remote::replicator::connect::StreamInfo;
use highwater_base::Offset;
use highwater_client::Head;
use thiserror::Error;

/// Each message begins with its error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum Staleness {
    #[error("not_found: the stream was deleted or has expired; this file keeps its last state")]
    Deleted,
    #[error("recreated: the URL serves another stream now; this file keeps its last state. Restore to a new path")]
    Recreated,
    #[error(
        "{}: the URL leads to another cluster now; this file keeps its last state. Correct the address, or restore to a \
         new path",
        if *.has_stream { "recreated" } else { "not_found" }
    )]
    WrongCluster { has_stream: bool },
    #[error(
        "history: the server was restored from a backup; this file keeps its last state. Run `highwater db rejoin` on the \
         newest copy, or restore to a new path"
    )]
    Restored,
    #[error(
        "server_lost_data: the stream ends before this file's last commit; keep the file, which has the lost commits"
    )]
    RolledBack,
    #[error(
        "fenced: another machine has taken the stream over, and this file lacks its commits; restart the application \
         with `highwater db exec`, or a package's `open`, to catch up"
    )]
    Overtaken,
}

/// Whether the stream was restored, and has had a writer since. Until then, this file may be the one that `db rejoin`
/// needs. A stream that was created again is another database, and never replaces this one.
pub(super) fn is_superseded(found: &StreamInfo, binding: &Binding) -> bool {
    let StreamInfo { identity, head } = found;
    let is_continued = head.previous.is_some_and(|(_, restored_end)| head.next > restored_end);
    identity.cluster_id == binding.cluster_id && head.incarnation != binding.incarnation && is_continued
}

/// The head of the stream, if it still holds what the database has read or written up to `stream_end`.
pub(super) fn continued(found: Option<StreamInfo>, binding: &Binding, stream_end: Offset) -> Result<Head, Staleness> {
    let StreamInfo { identity, head } = found.ok_or(Staleness::Deleted)?;
    if identity.cluster_id != binding.cluster_id {
        Err(Staleness::Recreated)
    } else if head.incarnation != binding.incarnation {
        Err(if head.previous.is_some() { Staleness::Restored } else { Staleness::Recreated })
    } else if head.next < stream_end {
        Err(Staleness::RolledBack)
    } else {
        Ok(head)
    }
}
