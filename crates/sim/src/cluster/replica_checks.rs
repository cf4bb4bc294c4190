//! The invariants of replicas, which hold for any workload.

use super::world::{Cluster, PDS};
use crate::invariants::{Checked, Invariant, Violation, hold};
use highwater_consensus::Message;
use highwater_node::GroupState;
use highwater_node::api::Retirement;

impl Cluster {
    pub(super) fn check_vote(&mut self, group: u32, message: &Message) -> Result<bool, Violation> {
        let Some(vote) = message.granted_vote().map(|term| (term, message.to().0)) else { return Ok(false) };
        let before = *self.votes.entry((group, message.from().0)).or_default().entry(vote.0).or_insert(vote.1);
        hold(Invariant::VotesAreDurable, before == vote.1, || format!("g{group}: {vote:?} after {before:?}"))?;
        Ok(true)
    }

    /// Checks a node's replicas: durable votes, one leader per term, and no unexplained corruption.
    pub(super) fn check_replicas(&mut self, node: u64) -> Checked {
        let tampered = self.tampered.contains(&node) || self.failing.contains(&node) || self.disks[&node].stopped();
        let process = &self.up[&node];
        let core = process.threadless.core();
        let lineage = core.pds_replica().map(|replica| replica.machine.group.lineage);
        for (group, replica) in core.peers().get(node).iter().flat_map(|own| &own.report.replicas).filter(|_| !tampered)
        {
            // Each lineage of the PDS (its history between restores) has terms of its own.
            let group = &lineage.filter(|_| *group == PDS).map_or(*group, |lineage| lineage.wire_number());
            let voted =
                self.votes.get(&(*group, replica.id.0)).and_then(|votes| votes.keys().last().copied()).unwrap_or(0);
            hold(Invariant::VotesAreDurable, replica.term >= voted, || {
                format!("g{group}: {replica:?} had voted in term {voted}")
            })?;
            let is_only_leader =
                !replica.serves || *self.leaders.entry((*group, replica.term)).or_insert(process.id) == process.id;
            hold(Invariant::OneLeader, is_only_leader, || format!("g{group}: {replica:?} is the second of its term"))?;
        }
        for (number, state) in core.states() {
            let retirement = core.retirement(number);
            let diverged = retirement == Some(Retirement::Diverged);
            hold(Invariant::ReplicasAgree, tampered || !diverged, || {
                format!("node {node}, partition {number}: {state:?}")
            })?;
            // A replica whose removal a crash interrupted is retired too.
            let broken = retirement.is_none() && matches!(state, GroupState::Damaged(_) | GroupState::Stopped(_));
            hold(Invariant::RestartAgrees, tampered || !broken, || {
                format!("node {node}, partition {number}: {state:?}")
            })?;
        }
        Ok(())
    }
}
