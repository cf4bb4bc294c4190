//! The control group: its leader decides from the nodes' reports, and the nodes apply its log.

use super::super::bounds::Bounds;
use super::super::ledger::Violation;
use super::{Nodes, World, index_of};
use crate::primary::Directive;
use crate::replica::tests::node::{Replica, writes_in};
use highwater_base::Millis;
use highwater_cluster::election::Elections;
use highwater_cluster::spool::{DEFAULT_SPOOL, Decision};
use highwater_cluster::{Change, Node, NodeReport, PartitionId, Peers, Spool, SpoolChange, Topology, version};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

pub const SPOOL: u32 = 1;

/// Longer than every timer of an election.
const TIMEOUT_MS: u64 = 60_000;

fn partition() -> u32 {
    PartitionId::Spool(SPOOL).number(0)
}

#[derive(Clone)]
pub struct Control(Arc<Topology>);

impl Control {
    pub fn new(bounds: &Bounds) -> Self {
        let node = |id: usize| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
        let Bounds { replicas, sync, .. } = *bounds;
        let create = SpoolChange::Create { account: String::new(), name: DEFAULT_SPOOL.to_owned(), replicas, sync };
        let mut changes = vec![Change::Init { id: 1, node: node(1), groups: 0 }, Change::RaiseVersion(version::NEWEST)];
        changes.extend((2..=bounds.node_count()).map(|id| Change::Join(node(id))));
        changes.extend([create, SpoolChange::Activate(SPOOL, (1..=replicas as u64).collect())].map(Change::Spool));
        let mut control = Self(Arc::default());
        for change in changes {
            control.apply(change).expect("the spool can be created");
        }
        control
    }

    pub fn apply(&mut self, change: Change) -> Option<()> {
        Arc::make_mut(&mut self.0).apply(change).ok().map(drop)
    }

    pub fn spool(&self) -> &Spool {
        &self.0.spools.by_number[&SPOOL]
    }

    pub fn pending_sync(&self) -> Option<usize> {
        self.0.pending_sync(SPOOL)
    }

    /// What a new control leader commits next, at once or when its timers have run out.
    fn next_change(&self, peers: &Peers) -> Option<Change> {
        let mut elections = Elections::new(0);
        let decide = |now| elections.decide(&self.0, 0, peers, now, Millis(0)).pop().map(Change::Spool);
        self.0.sync_changes(0, peers).pop().or_else(|| [0, TIMEOUT_MS].into_iter().find_map(decide))
    }
}

impl Hash for Control {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Spool { replicas, sync, nodes, copies, retiring, epoch, history, .. } = self.spool();
        (replicas, sync, nodes, copies, retiring, epoch, self.pending_sync(), history.len()).hash(hasher);
        for past in history {
            (past.epoch, past.primary, past.process, past.lsn, past.possible_loss).hash(hasher);
        }
    }
}

impl World {
    /// The reports of some nodes, for a receiver that remembers no earlier ones and so notices no rollback.
    fn peers(&self, heard: Nodes) -> Peers {
        let mut peers = Peers::default();
        for node in self.indexes().filter(|node| heard & 1 << node != 0) {
            let mut report = NodeReport::default();
            if let Some(replica) = self.replica(node) {
                report.replicas.insert(partition(), replica.copy.report());
            }
            peers.admit(node as u64 + 1, self.nodes[node].process, Some(report), 0);
        }
        peers
    }

    /// A node applies the whole control log.
    pub(super) fn learn(&mut self, node: usize) {
        self.nodes[node].view = Some(self.control.clone());
        self.reconcile(node);
    }

    /// A node directs its replica by the control state that it has.
    pub(super) fn reconcile(&mut self, node: usize) {
        let Some(view) = self.nodes[node].view.clone() else { return };
        // Only a primary reads the reports.
        let is_elected = view.spool().elected().is_some_and(|elected| index_of(elected.primary) == node);
        let directive = Directive {
            spool: view.spool(),
            pending_sync: view.pending_sync(),
            partition: partition(),
            peers: &self.peers(if is_elected { self.all_nodes() } else { 0 }),
            process: self.nodes[node].process,
            lease_end: u64::MAX,
            yielding: false,
            now: self.now,
        };
        self.drive(node, |replica| {
            replica.copy.direct(&directive);
            // These two only concern receives, and would multiply the states.
            if let Some(primary) = &mut replica.copy.primary {
                primary.hold_end = 0;
                primary.superseded = false;
            }
        });
    }

    fn learn_promptly(&mut self, heard: Nodes) {
        for node in self.indexes() {
            if self.is_prompt && heard & 1 << node != 0 {
                self.learn(node);
            }
        }
    }

    /// The control leader, which hears these nodes, commits its next decision.
    pub(super) fn decide(&mut self, heard: Nodes) -> Option<()> {
        let is_electing = self.control.spool().elected().is_none();
        if is_electing {
            self.learn_promptly(heard);
        }
        let Some(change) = self.control.next_change(&self.peers(heard)) else {
            let spool = self.control.spool();
            let has_quorum = is_electing && self.sealed(heard).count() + spool.sync >= spool.copies.len();
            self.ledger.require(!has_quorum, Violation::NeedlessWait);
            return self.ledger.violation.map(drop);
        };
        let mut learners = heard;
        match &change {
            Change::Spool(SpoolChange::Decide(_, _, Decision::Elect(elected, _))) => {
                let winner = writes_in(&self.replica(index_of(elected.primary))?.disk.items);
                let sealed = self.sealed(heard).fold(0, |writes, replica| writes | replica.writes());
                let is_asynchronous = self.control.spool().sync == 0 && self.control.pending_sync().is_none();
                let may_lose = is_asynchronous || self.ledger.rolled_back;
                self.ledger.require(may_lose || !elected.possible_loss, Violation::FalseAlarm);
                self.ledger.elect(winner, sealed, elected.possible_loss);
            }
            // Replicas seal in the step that ends the election.
            Change::Spool(SpoolChange::Decide(_, _, Decision::Begin(_))) => learners = 0,
            _ => {}
        }
        self.control.apply(change).expect("the control group accepts its leader's decision");
        self.learn_promptly(learners);
        Some(())
    }

    fn sealed(&self, heard: Nodes) -> impl Iterator<Item = &Replica> {
        let spool = self.control.spool();
        self.replicas().filter(move |replica| {
            let id = replica.disk.id;
            let is_counted = heard & 1 << index_of(id) != 0 && spool.copies.contains(&id);
            is_counted && replica.disk.promised == spool.epoch && replica.is_synced()
        })
    }
}
