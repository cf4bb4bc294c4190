//! Gives a member's readiness state machine its inputs.

use super::{Now, ShardCore, Token};
use highwater_cluster::readiness::{State, View};

impl<T: Token> ShardCore<T> {
    pub(super) fn update_readiness(&mut self, control_current_at: Option<u64>, now: Now) {
        let mut readiness = std::mem::take(&mut self.cluster.readiness);
        readiness.update(&View {
            node: self.cluster.node,
            groups: self.groups(),
            topology: &self.routes().topology,
            peers: self.peers(),
            control_current_at,
            has_data_leader: self.routes().leaders.keys().any(|number| *number != self.control_number()),
            needs_operator: &|number| self.is_rebuild_held(number),
            now: now.monotonic,
        });
        self.cluster.readiness = readiness;
    }

    /// In how many of its partitions this node does not count yet, if only that keeps it from being ready.
    pub(crate) fn partitions_behind(&self) -> u32 {
        match self.readiness() {
            State::Behind(count) if self.failed.is_none() && !self.is_out_of_service() => count,
            _ => 0,
        }
    }
}
