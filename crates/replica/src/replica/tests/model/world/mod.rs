//! The state of the model: nodes, the messages between them, and the control group's record of one spool.

mod actions;
mod control;
mod recovery;

pub use actions::Action;

use super::bounds::{Bounds, Budget, Steps};
use super::ledger::{Ledger, Violation};
use crate::message::Message;
use crate::replica::HEARTBEAT_TICKS;
use crate::replica::tests::node::{Disk, Replica, writes_in};
use control::Control;
use highwater_cluster::ReplicaId;
use highwater_cluster::spool::LogEnd;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;
use std::sync::Arc;

/// A set of nodes, one bit each.
type Nodes = u8;

/// Node `i` has the ID `i + 1`.
#[derive(Clone, Hash)]
struct Node {
    process: u64,
    replica: Option<Arc<Replica>>,
    /// On a primary: the control state that it last applied.
    view: Option<Control>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Envelope {
    from: ReplicaId,
    to: ReplicaId,
    message: Message,
}

#[derive(Clone, Hash)]
#[allow(clippy::derived_hash_with_manual_eq, reason = "equality is defined by the hash")]
pub struct World {
    nodes: Vec<Node>,
    network: Vec<Envelope>,
    control: Control,
    /// The disk that a rollback restores.
    image: Option<Disk>,
    replicas_created: u64,
    /// Stands still, except during recovery.
    now: u64,
    /// Whether followers sync, and nodes apply decisions, without a step of their own.
    is_prompt: bool,
    budget: Budget,
    pub ledger: Ledger,
}

fn fingerprint(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        fingerprint(self) == fingerprint(other)
    }
}

fn index_of(id: ReplicaId) -> usize {
    id.node() as usize - 1
}

impl World {
    /// A spool whose first primary serves.
    pub fn new(bounds: &Bounds) -> Self {
        let node = |index: usize| {
            let replica = Replica::open(Disk::empty(ReplicaId(index as u64 + 1)));
            Node { process: 1, replica: (index < bounds.replicas).then(|| Arc::new(replica)), view: None }
        };
        let mut world = Self {
            nodes: (0..bounds.node_count()).map(node).collect(),
            network: Vec::new(),
            control: Control::new(bounds),
            image: None,
            replicas_created: 0,
            now: 0,
            is_prompt: true,
            budget: bounds.budget,
            ledger: Ledger::default(),
        };
        world.settle();
        world.is_prompt = bounds.steps == Steps::Exchanges;
        world.end_step();
        world
    }

    fn indexes(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    fn all_nodes(&self) -> Nodes {
        (1 << self.nodes.len()) - 1
    }

    fn replica(&self, node: usize) -> Option<&Replica> {
        self.nodes[node].replica.as_deref()
    }

    fn replica_mut(&mut self, node: usize) -> Option<&mut Replica> {
        self.nodes[node].replica.as_mut().map(Arc::make_mut)
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.indexes().filter_map(|node| self.replica(node))
    }

    /// The node of the serving primary with the highest epoch.
    fn leader(&self) -> Option<usize> {
        let epochs = self.indexes().filter_map(|node| Some((self.replica(node)?.copy.serving_epoch()?, node)));
        epochs.max().map(|(_, node)| node)
    }

    /// Gives a node's replica an input, and carries out what follows.
    fn drive(&mut self, node: usize, input: impl FnOnce(&mut Replica)) {
        let Some(replica) = self.replica_mut(node) else { return };
        input(replica);
        let effects = replica.run();
        let (from, known) = (replica.disk.id, replica.known);
        let is_unsynced_follower = !replica.is_primary() && !replica.is_synced();
        self.ledger.discard(effects.truncated, known);
        self.ledger.acknowledge(effects.acknowledged);
        if effects.acknowledged != 0 && !self.ledger.rolled_back && !self.ledger.lost_disk {
            let sync = self.nodes[node].view.as_ref().map_or(0, |view| view.spool().sync);
            let holders = self.replicas().filter(|other| effects.acknowledged & !writes_in(&other.disk.items) == 0);
            self.ledger.require(holders.count() > sync, Violation::TooFewCopies);
        }
        for (to, message) in effects.messages {
            self.network.push(Envelope { from, to, message });
        }
        if is_unsynced_follower && self.is_prompt {
            self.drive(node, Replica::sync);
        }
    }

    fn write(&mut self, node: usize) -> Option<()> {
        let write = self.ledger.next_write();
        let last_elected = self.control.spool().history.last()?.epoch;
        let replica = self.replica_mut(node)?;
        replica.propose(write).then_some(())?;
        let is_deposed = replica.copy.status().term < last_elected;
        self.ledger.propose(is_deposed);
        self.drive(node, |_| {});
        Some(())
    }

    fn heartbeat(&mut self, node: usize) {
        self.drive(node, |replica| (0..HEARTBEAT_TICKS).for_each(|_| replica.copy.tick()));
    }

    fn deliver(&mut self, Envelope { from, to, message }: Envelope) {
        if self.replica(index_of(to)).is_some_and(|replica| replica.disk.id == to) {
            self.drive(index_of(to), |replica| replica.copy.step(from, message));
        }
    }

    /// Sends a heartbeat, and delivers the messages between two nodes until there are none.
    fn exchange(&mut self, primary: usize, follower: usize) {
        if self.nodes[primary].view.as_ref().is_some_and(|view| view.spool().epoch == self.control.spool().epoch) {
            self.learn(follower);
        }
        self.heartbeat(primary);
        let is_on_link = |envelope: &Envelope| {
            [envelope.from, envelope.to].iter().all(|id| [primary, follower].contains(&index_of(*id)))
        };
        let mut delivered = 0;
        while let Some(position) = self.network.iter().position(is_on_link) {
            delivered += 1;
            assert!(delivered < 64, "an exchange ends");
            let envelope = self.network.remove(position);
            self.deliver(envelope);
        }
        self.reconcile(primary);
    }

    fn start_process(&mut self, node: usize, disk: Option<Disk>) {
        let replica = disk.map(|disk| Arc::new(Replica::open(disk)));
        self.nodes[node] = Node { process: self.nodes[node].process + 1, replica, view: None };
    }

    /// Installs the leader's snapshot on a node, or removes its replica, if the node would.
    fn rebuild(&mut self, node: usize) -> Option<()> {
        let leader = self.replica(self.leader().filter(|leader| *leader != node)?)?;
        let is_placed = self.control.spool().nodes.contains(&(node as u64 + 1));
        let Some(own) = self.replica(node) else {
            is_placed.then_some(())?;
            let disk = leader.snapshot(ReplicaId::new(node as u64 + 1, 2 * self.replicas_created), 0);
            self.replicas_created += 1;
            self.nodes[node].replica = Some(Arc::new(Replica::open(disk)));
            return Some(());
        };
        let (base, status) = (own.copy.base(), own.copy.status());
        let is_member = self.control.spool().copies.iter().any(|id| index_of(*id) == node);
        let (is_kept, missing, disk) = if is_placed || is_member {
            let snapshot = leader.copy.base();
            (own.is_synced() && own.copy.accepts_snapshot(snapshot.term, snapshot.index)).then_some(())?;
            let is_kept = own.copy.holds_lost_writes();
            assert!(!is_kept || status.applied == status.last, "a kept checkpoint holds the whole log");
            (is_kept, !writes_in(leader.applied()), Some(leader.snapshot(own.disk.id, status.term)))
        } else {
            let end = LogEnd { epoch: base.term, lsn: status.last, commit: base.hard_state.commit };
            (self.control.spool().may_lack_writes_of(end), self.ledger.dropped & !leader.writes(), None)
        };
        let (discarded, known) = (own.writes() & missing, own.known);
        if is_kept {
            self.ledger.keep_copy();
        } else {
            self.ledger.discard(discarded, known);
        }
        self.nodes[node].replica = disk.map(|disk| Arc::new(Replica::open(disk)));
        Some(())
    }

    /// Checks the logs, and removes differences between states that cannot matter.
    fn end_step(&mut self) {
        let logs_match = self.replicas().all(|one| self.replicas().all(|other| logs_match(one, other)));
        self.ledger.require(logs_match, Violation::LogsDiffer);
        if self.is_prompt {
            self.network.clear();
        }
        self.network.sort_by_cached_key(fingerprint);
        self.network.dedup();
        for node in self.indexes() {
            if !self.replica(node).is_some_and(Replica::is_primary) {
                self.nodes[node].view = None;
            } else if self.is_prompt
                && let Some(primary) = self.replica_mut(node).and_then(|replica| replica.copy.primary.as_mut())
            {
                primary.restart_rounds();
            }
        }
    }
}

fn logs_match(one: &Replica, other: &Replica) -> bool {
    let pairs = one.written.items.iter().zip(&other.written.items);
    pairs.skip_while(|(one, other)| one == other).all(|(one, other)| one.epoch != other.epoch)
}
