//! The entries that a group proposes by itself.

use crate::data_dir::restore_marker::Mark;
use highwater_base::Millis;
use std::collections::BTreeSet;

/// The state of a group's own proposals.
#[derive(Default)]
pub(super) struct InternalProposals {
    /// The restore marker. Its history event must precede all other commands.
    pub(super) mark: Option<Mark>,
    /// The term in which the initial commands were proposed, and the index of the last one.
    pub(super) proposed: Option<(u64, u64)>,
    /// The monotonic time of the leader's last tick.
    pub(super) ticked_at: u64,
    /// The cluster's time then.
    pub(super) ticked_wall: Millis,
    /// The index of the last heartbeat that this leader proposed.
    pub(super) heartbeat_index: u64,

    /// Streams that were read or written, and may need a touch to extend their expiry.
    pub(super) accessed: BTreeSet<String>,
    /// Streams with a touch in flight.
    pub(super) touching: BTreeSet<String>,
    /// Streams with a sliding expiry that have waiting readers.
    pub(super) waited_for: BTreeSet<String>,
}

impl InternalProposals {
    pub fn new(mark: Option<Mark>) -> Self {
        Self { mark, ..Self::default() }
    }
}
