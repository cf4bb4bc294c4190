//! The shard's status.

use super::{ShardCore, Slot, Token};
use crate::api::{GroupState, GroupStatus};
use highwater_cluster::formation::Sponsor;
use highwater_cluster::health::Health;
use highwater_cluster::{ReplicaId, ReplicaReport, Spool};
use highwater_control::View;
use std::sync::Arc;

impl<T: Token> ShardCore<T> {
    /// Bytes that a bucket holds in all groups.
    #[must_use]
    pub fn stored_bytes(&self, bucket: &str) -> u64 {
        self.slots.values().filter_map(Slot::streams).map(|streams| streams.state.machine.usage(bucket).bytes).sum()
    }

    /// Bytes that each bucket holds in one group; `None` if this node has no replica of it.
    pub(crate) fn stored_in(&self, group: u32, buckets: &[String]) -> Option<Vec<u64>> {
        let machine = &self.slots.get(&group)?.streams()?.state.machine;
        Some(buckets.iter().map(|bucket| machine.usage(bucket).bytes).collect())
    }

    /// The streams of these buckets in one group; `None` if this node has no replica of it.
    pub(crate) fn streams_in(&self, group: u32, buckets: &[String]) -> Option<u64> {
        let machine = &self.slots.get(&group)?.streams()?.state.machine;
        Some(buckets.iter().map(|bucket| machine.usage(bucket).streams).sum())
    }

    /// Whether no write is in flight that a shutdown should wait for.
    #[must_use]
    pub fn idle(&self) -> bool {
        self.in_flight.is_none() && self.running_partitions().all(|group| group.proposals.is_empty())
    }

    /// The stream groups on this node, for the status page.
    #[must_use]
    pub fn status(&self) -> Vec<GroupStatus> {
        self.slots.range(..self.groups()).map(|(number, _)| self.group_status(*number)).collect()
    }

    /// The spool copies on this node.
    pub(crate) fn spool_copy_statuses(&self) -> Vec<GroupStatus> {
        let spools = self.slots.keys().filter(|number| self.id_of(**number).is_spool());
        spools.map(|number| self.group_status(*number)).collect()
    }

    /// The state of every partition on this node.
    pub fn states(&self) -> impl Iterator<Item = (u32, &GroupState)> {
        self.slots.iter().filter_map(|(number, slot)| match slot {
            Slot::Down(state, _) => Some((*number, state)),
            _ => Some((*number, &slot.partition()?.state)),
        })
    }

    /// The control group, for the status page.
    #[must_use]
    pub fn control_status(&self) -> GroupStatus {
        self.group_status(self.control_number())
    }

    fn group_status(&self, number: u32) -> GroupStatus {
        let slot = self.slots.get(&number);
        let state = if let Some(Slot::Down(state, _)) = slot { state.clone() } else { GroupState::Starting };
        let mut status =
            slot.and_then(Slot::service).map_or(GroupStatus::down(number, state), |service| service.status());
        let reachable = |leader: &u64| self.peers().receives_from(*leader, self.cluster.node);
        if self.is_member()
            && status.state == GroupState::Serving
            && !self.routes().leaders.get(&number).is_some_and(reachable)
        {
            status.state = GroupState::NoLeader;
        }
        status
    }

    /// Whether this spool has yet to reach the number of replicas, or the `numSync`, that the cluster has enough nodes
    /// for.
    pub(crate) fn is_growing(&self, partition: u32, account: &str) -> bool {
        let Some(Slot::Control(control)) = self.slots.get(&self.control_number()) else { return false };
        let wanted = control.state.wanted_replicas(account);
        self.id_of(partition).as_spool().is_some_and(|spool| self.routes().topology.is_growing(spool, wanted))
    }

    /// What this member knows for its decisions in a declared cluster.
    #[must_use]
    pub fn sponsor(&self) -> Sponsor<'_> {
        Sponsor {
            node: self.cluster.node,
            groups: self.groups(),
            topology: &self.routes().topology,
            peers: self.peers(),
            hosts_pds: self.pds.hosts == Some(true),
        }
    }

    /// Whether a spool has no primary, and a node is loading a replica of it.
    pub(crate) fn awaits_load(&self, partition: u32) -> bool {
        let is_loading = |node: &u64| self.peers().is_loading(*node, partition);
        !self.routes().leaders.contains_key(&partition) && self.routes().up.iter().any(is_loading)
    }

    /// Whether a node is up, and neither cut off nor stalled.
    pub(crate) fn is_working(&self, node: u64) -> bool {
        self.peers().is_up(node) && !self.peers().health(node).is_some_and(Health::is_unable)
    }

    /// How many replicas of a spool count towards a quorum, and how many a write needs or, without a primary, an
    /// election.
    pub(crate) fn spool_quorum(&self, partition: u32, spool: &Spool) -> (usize, usize) {
        let has_primary = self.routes().leaders.contains_key(&partition);
        let counts = |id: &&ReplicaId| {
            let live = self.peers().live(**id, partition).filter(|_| self.is_working(id.node()));
            // One that awaits a snapshot can seal, but cannot confirm a write.
            live.is_some_and(|copy| !has_primary || !awaits_snapshot(copy))
        };
        (spool.copies.iter().filter(counts).count(), if has_primary { spool.sync + 1 } else { spool.seals_needed() })
    }

    /// The keys in a member's control replica, which may be outdated.
    pub(crate) fn stored_keys(&self) -> Option<Arc<View>> {
        match self.slots.get(&self.control_number()) {
            Some(Slot::Control(control)) if self.is_member() => Some(control.logged_keys()),
            _ => None,
        }
    }
}

/// A spool's replica reports nothing as applied while it needs a snapshot. Every log begins at 1.
pub(crate) fn awaits_snapshot(copy: &ReplicaReport) -> bool {
    copy.applied == 0
}
