//! The steps between two states.

use super::super::bounds::Bounds;
use super::control::SPOOL;
use super::{Nodes, World, index_of};
use crate::replica::tests::node::Replica;
use highwater_cluster::{Change, SpoolChange};

/// A plain number is the index of a node or of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Write(usize),
    Sync(usize),
    Exchange {
        primary: usize,
        follower: usize,
    },
    Heartbeat(usize),
    Deliver(usize),
    Lose(usize),
    /// Delivers a message and leaves it in the network.
    Repeat(usize),
    Decide {
        heard: Nodes,
    },
    Learn(usize),
    /// An idle node has stored its commit position.
    Restart {
        node: usize,
        was_idle: bool,
    },
    Checkpoint(usize),
    Rebuild(usize),
    TakeImage(usize),
    RollBack,
    LoseDisk(usize),
    HandOver(usize),
    Move(usize),
    Grow,
    Recover,
}

impl World {
    /// Lists the actions that may be possible.
    pub fn actions(&self, bounds: &Bounds, actions: &mut Vec<Action>) {
        let budget = self.budget;
        let spool = self.control.spool();
        let mut offer = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        for node in self.indexes() {
            let is_placed = spool.nodes.contains(&(node as u64 + 1));
            let Some(replica) = self.replica(node) else {
                offer(is_placed, Action::Rebuild(node));
                continue;
            };
            let is_primary = replica.is_primary();
            let applied = replica.copy.status().applied;
            offer(!is_placed || replica.copy.needs_snapshot(), Action::Rebuild(node));
            offer(is_primary && budget.writes > 0, Action::Write(node));
            offer(is_primary && budget.heartbeats > 0, Action::Heartbeat(node));
            offer(!replica.is_synced(), Action::Sync(node));
            // A process that restarted may find itself elected.
            let is_elected = spool.elected().is_some_and(|elected| index_of(elected.primary) == node);
            offer(!self.is_prompt || is_elected, Action::Learn(node));
            for follower in self.indexes().filter(|other| *other != node && self.replica(*other).is_some()) {
                offer(is_primary && self.is_prompt, Action::Exchange { primary: node, follower });
            }
            offer(budget.restarts > 0, Action::Restart { node, was_idle: false });
            if replica.is_synced() {
                offer(budget.restarts > 0 && applied > replica.disk.commit, Action::Restart { node, was_idle: true });
                offer(budget.checkpoints > 0 && applied > replica.disk.checkpoint, Action::Checkpoint(node));
            }
            offer(budget.rollbacks > 0, Action::TakeImage(node));
            offer(budget.lost_disks > 0, Action::LoseDisk(node));
            offer(budget.handovers > 0 && is_placed && !is_elected, Action::HandOver(node));
            offer(budget.moves > 0 && is_placed, Action::Move(node));
        }
        for message in 0..self.network.len() {
            offer(true, Action::Deliver(message));
            offer(budget.lost_messages > 0, Action::Lose(message));
            offer(budget.repeated_messages > 0, Action::Repeat(message));
        }
        for heard in 0..=self.all_nodes() {
            // With a primary, the leader either misses it or acts on membership.
            let matters = spool.elected().is_none() || heard == self.all_nodes();
            offer(matters || heard == 0 && spool.epoch < bounds.epochs, Action::Decide { heard });
        }
        offer(self.image.is_some(), Action::RollBack);
        offer(spool.replicas < bounds.grows_to, Action::Grow);
        offer(bounds.checks_recovery, Action::Recover);
    }

    /// The next state, unless the action is impossible or leaves the bounds.
    pub fn after(&self, bounds: &Bounds, action: Action) -> Option<Self> {
        let mut next = self.clone();
        next.spend(action);
        next.perform(bounds, action)?;
        next.end_step();
        let is_within_bounds = action != Action::Recover && next.control.spool().epoch <= bounds.epochs;
        (is_within_bounds || next.ledger.violation.is_some()).then_some(next)
    }

    fn spend(&mut self, action: Action) {
        let budget = &mut self.budget;
        match action {
            Action::Write(_) => budget.writes -= 1,
            Action::Heartbeat(_) => budget.heartbeats -= 1,
            Action::Lose(_) => budget.lost_messages -= 1,
            Action::Repeat(_) => budget.repeated_messages -= 1,
            Action::Restart { .. } => budget.restarts -= 1,
            Action::Checkpoint(_) => budget.checkpoints -= 1,
            Action::TakeImage(_) => budget.rollbacks -= 1,
            Action::LoseDisk(_) => budget.lost_disks -= 1,
            Action::HandOver(_) => budget.handovers -= 1,
            Action::Move(_) => budget.moves -= 1,
            _ => {}
        }
    }

    fn perform(&mut self, bounds: &Bounds, action: Action) -> Option<()> {
        let node_ids = 1..=self.nodes.len() as u64;
        match action {
            Action::Write(node) => self.write(node)?,
            Action::Sync(node) => self.drive(node, Replica::sync),
            Action::Exchange { primary, follower } => self.exchange(primary, follower),
            Action::Heartbeat(node) => self.heartbeat(node),
            Action::Deliver(message) => {
                let envelope = self.network.remove(message);
                self.deliver(envelope);
            }
            Action::Lose(message) => drop(self.network.remove(message)),
            Action::Repeat(message) => self.deliver(self.network[message].clone()),
            Action::Decide { heard } => self.decide(heard)?,
            Action::Learn(node) => self.learn(node),
            Action::Restart { node, was_idle } => {
                if was_idle {
                    self.replica_mut(node)?.store_commit();
                }
                self.start_process(node, Some(self.replica(node)?.disk.clone()));
            }
            Action::Checkpoint(node) => self.replica_mut(node)?.checkpoint(),
            Action::Rebuild(node) => self.rebuild(node)?,
            Action::TakeImage(node) => self.image = Some(self.replica(node)?.disk.clone()),
            Action::RollBack => {
                let image = self.image.take()?;
                self.ledger.roll_back();
                self.start_process(index_of(image.id), Some(image));
            }
            Action::LoseDisk(node) => {
                self.ledger.lost_disk = true;
                self.start_process(node, None);
            }
            Action::HandOver(node) => {
                self.control.apply(Change::Spool(SpoolChange::HandOver(SPOOL, node as u64 + 1)))?
            }
            Action::Move(node) => {
                let spare = node_ids.into_iter().find(|id| !self.control.spool().nodes.contains(id))?;
                self.control.apply(Change::Spool(SpoolChange::MoveCopy(SPOOL, node as u64 + 1, spare)))?;
            }
            Action::Grow => {
                let running = node_ids.collect();
                self.control.apply(Change::GrowSpool { number: SPOOL, replicas: bounds.grows_to, running })?;
            }
            Action::Recover => self.recover(),
        }
        Some(())
    }
}
