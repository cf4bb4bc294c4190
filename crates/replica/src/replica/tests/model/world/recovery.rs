//! The liveness check: without further faults, the spool returns to full service.

use super::super::ledger::Violation;
use super::World;
use crate::replica::tests::node::Replica;

const ROUNDS_MAX: usize = 40;
const ROUND_MS: u64 = 1_000;

impl World {
    pub(super) fn recover(&mut self) {
        self.is_prompt = true;
        self.settle();
        let write = self.ledger.next_write();
        if self.leader().and_then(|leader| self.write(leader)).is_some() {
            self.replicate();
        }
        self.ledger.require(self.ledger.acknowledged & write != 0, Violation::NoRecovery);
    }

    /// Lets every node work until the spool is settled.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.now += ROUND_MS;
            for node in self.indexes() {
                self.learn(node);
                self.rebuild(node);
            }
            self.replicate();
            if self.decide(self.all_nodes()).is_none() && self.is_settled() {
                return;
            }
        }
        self.ledger.require(false, Violation::NoRecovery);
    }

    fn replicate(&mut self) {
        let Some(primary) = self.leader() else { return };
        self.drive(primary, Replica::sync);
        for follower in self.indexes().filter(|node| *node != primary) {
            self.exchange(primary, follower);
        }
    }

    /// Whether the preferred node leads, and exactly the spool's nodes have replicas that have applied its whole log.
    fn is_settled(&self) -> bool {
        let spool = self.control.spool();
        let Some(leader) = self.leader().and_then(|leader| self.replica(leader)) else { return false };
        let is_current = |replica: &Replica| {
            let id = replica.disk.id;
            spool.copies.contains(&id) && spool.nodes.contains(&id.node()) && replica.applied() == leader.written.items
        };
        leader.disk.id.node() == spool.nodes[0]
            && leader.copy.primary.as_ref().is_some_and(|primary| primary.successor.is_none())
            && self.control.pending_sync().is_none()
            && spool.copies.len() == spool.replicas
            && self.replicas().count() == spool.replicas
            && self.replicas().all(is_current)
    }
}
