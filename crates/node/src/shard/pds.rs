//! Manages this node's replica of the PDS: whether it may exchange messages with peers, and the status that the PDS
//! reads.
//!
//! A *lineage* identifies one continuous history of the PDS, and a restore starts a new one. Only replicas of the
//! cluster's lineage take part in replication. *Adoption* makes the contents of the PDS directory the only replica of a
//! new group.

use super::{Output, ShardCore, Slot, Token};
use crate::api::pds::{Session, Summary};
use crate::api::{GroupState, Retirement, Unavailable};
use crate::services::pds::Pds;
use crate::services::pds::machine::PdsState;
use highwater_cluster::{Lineage, NodeReport, PartitionId, Placement};
use highwater_store::{Store, StoreReader};

/// What the shard knows of the PDS on this node.
#[derive(Default)]
pub(super) struct LocalPds {
    /// Whether the node can serve the PDS when it leads. `None` if the PDS is disabled or has not started.
    pub hosts: Option<bool>,
    /// The directory waits to replace the cluster's PDS, and must not be rebuilt from it.
    pub replaces: bool,
    /// Why the last adoption failed.
    pub adoption_error: Option<String>,
}

/// What this node's replica of the PDS is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// There is none, or the PDS directory holds a store that is not this node's.
    Absent,
    /// Its files are being adopted, replaced or removed.
    Changing,
    /// It must not vote again.
    Retired,
    /// It failed, for this reason.
    Failed(String),
    /// It runs and does not lead.
    Following,
    /// It leads.
    Leading,
}

/// A node's cluster membership, as far as the PDS depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Membership {
    /// Whether the node has heard from the control group recently. Otherwise the other fields may be outdated.
    pub is_current: bool,
    /// The lineage that the cluster replicates.
    pub lineage: Lineage,
    /// The node that holds the only replica until the cluster replicates the PDS.
    pub home: u64,
}

/// An open replica of the PDS.
#[non_exhaustive]
pub struct Replica<'a> {
    /// Its state.
    pub machine: &'a PdsState,
    /// Its store.
    pub store: &'a Store,
    /// The session that may propose.
    pub session: Option<Session>,
    /// The last applied entry.
    pub applied: u64,
    /// Checkpoints since it was opened.
    pub checkpoints: u64,
    /// Why the last checkpoint failed, if it did.
    pub checkpoint_error: Option<&'a str>,
}

impl Replica<'_> {
    pub(crate) fn summary(&self) -> Summary {
        let seq = self.machine.state.sequence.ceiling();
        Summary { identity: self.machine.group.identity.clone(), applied: self.applied, seq }
    }
}

impl<T> ShardCore<T> {
    pub(crate) fn hold_pds_for_replacement(&mut self) {
        self.pds.replaces = true;
    }
}

impl<T: Token> ShardCore<T> {
    pub(crate) fn pds_number(&self) -> u32 {
        self.number_of(PartitionId::Pds)
    }

    fn pds_service(&self) -> Option<&Pds<T>> {
        if let Some(Slot::Pds(pds)) = self.slots.get(&self.pds_number()) { Some(pds) } else { None }
    }

    /// This node's replica of the PDS, if it is open.
    #[must_use]
    pub fn pds_replica(&self) -> Option<Replica<'_>> {
        let pds = self.pds_service()?;
        Some(Replica {
            machine: &pds.state,
            store: &pds.partition.store,
            session: pds.session().filter(|_| self.failed.is_none()),
            applied: pds.partition.replication.status().applied,
            checkpoints: pds.checkpoints,
            checkpoint_error: pds.partition.checkpoint.failure.as_deref(),
        })
    }

    pub(crate) fn pds_reader(&self) -> Option<StoreReader> {
        Some(self.pds_service()?.partition.store.reader(self.opener.log.clone()))
    }

    pub(crate) fn pds_phase(&self) -> Phase {
        if let Some(reason) = self.failed.as_ref().or(self.pds.adoption_error.as_ref()) {
            return Phase::Failed(reason.clone());
        }
        let state = match self.slots.get(&self.pds_number()) {
            Some(Slot::Pds(pds)) if pds.leading_term().is_some() => return Phase::Leading,
            Some(Slot::Pds(pds)) if pds.partition.is_running() => return Phase::Following,
            _ if self.rebuilds.is_busy_with(self.pds_number()) => return Phase::Changing,
            Some(Slot::Pds(pds)) => &pds.partition.state,
            Some(Slot::Down(_, Some(Retirement::PdsReplaced | Retirement::RolledBack))) => return Phase::Retired,
            Some(Slot::Down(state, _)) => state,
            _ => return Phase::Absent,
        };
        match state {
            GroupState::Damaged(reason) | GroupState::Stopped(reason) => Phase::Failed(reason.clone()),
            _ => Phase::Absent,
        }
    }

    /// Whether this node has a replica and will serve it.
    pub(crate) fn is_hosting_pds(&self) -> bool {
        self.pds.hosts == Some(true) && self.pds_service().is_some()
    }

    /// Whether another node could serve the PDS, and this one cannot.
    pub(super) fn should_transfer_pds(&self) -> bool {
        let peers = &self.cluster.peers;
        let mut replicas = peers.up().filter_map(|(node, _)| peers.replica(node, self.pds_number()));
        self.pds.hosts != Some(true) && replicas.any(|replica| replica.hosts == Some(true))
    }

    /// `None` on a single node.
    pub(crate) fn pds_membership(&self) -> Option<Membership> {
        let topology = &self.routes().topology;
        let is_current = self.cluster.has_current_control();
        self.is_member().then_some(Membership { is_current, lineage: topology.pds, home: topology.pds_node })
    }

    /// The lineage that the cluster replicates, if this node's replica belongs to it. Any other replica is hidden from
    /// peers.
    pub(super) fn shared_pds(&self) -> Option<Lineage> {
        let topology = &self.routes().topology;
        let own = self.pds_service()?.state.group.lineage;
        (topology.replicates_pds() && own == topology.pds).then_some(own)
    }

    /// Turns this node's report into the one that its peers get.
    pub(super) fn report_for_peers(&self, report: &NodeReport) -> NodeReport {
        let mut report = report.clone();
        if let Some(replica) = report.replicas.remove(&self.pds_number())
            && let Some(lineage) = self.shared_pds()
        {
            report.replicas.insert(lineage.wire_number(), replica);
        }
        report
    }

    /// Keeps a peer's replica of the PDS only if it is of the cluster's lineage.
    pub(super) fn localize_report(&self, report: &mut NodeReport) {
        let lineage = self.routes().topology.pds;
        for (number, replica) in report.replicas.split_off(&self.pds_number()) {
            if let Some(number) = lineage.local_number(number) {
                report.replicas.insert(number, replica);
            }
        }
    }

    /// The placement that this node's replica works towards when it leads.
    pub(super) fn pds_goal(&self, mut placement: Placement) -> Placement {
        if !self.pds_service().is_some_and(|pds| pds.state.group.is_ready) {
            return Placement::default();
        }
        // Put this node first, so that it stays leader: every handover ends the PDS writer's session. A node that
        // cannot serve hands over to the next in circular order.
        let own = placement.voters.iter().position(|node| *node == self.cluster.node);
        placement.voters.rotate_left(own.unwrap_or(0));
        placement
    }

    /// Gives up a replica whose lineage the cluster has replaced. The topology must be current.
    pub(super) fn retire_replaced_pds(&mut self) {
        let number = self.pds_number();
        let is_replaced = self.routes().topology.replicates_pds() && self.shared_pds().is_none();
        if is_replaced && self.running(number).is_some_and(|partition| partition.leaving.is_none()) {
            tracing::warn!(event = "pds_replica_replaced", "{}", Retirement::PdsReplaced);
            // This moves the end of its log into its store, of which the rebuild keeps a copy.
            self.begin_leaving(number, Retirement::PdsReplaced, None);
        }
    }

    pub(super) fn adopt_pds(&mut self, lineage: Lineage, out: &mut Vec<Output<T>>) {
        let number = self.pds_number();
        self.abandon(number, &Unavailable::GroupRestarting, out);
        self.pds.adoption_error = None;
        let task = self.adoption(lineage);
        self.close_for(number, task, None, out);
    }
}
