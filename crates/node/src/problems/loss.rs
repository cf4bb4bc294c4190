//! Predicts what the permanent loss of some nodes would cost, for the data of all accounts.

use super::cluster::{ADD_WITNESS, Service, services, spool_name};
use crate::api::cluster::{ClusterStatus, PartitionStatus, ReplicaStatus, SpoolSummary};
use crate::api::{Impairment, Loss, LossEffect};

/// Further losses are left out, the least serious first.
const LOSSES_MAX: usize = 20;

/// What would happen if these nodes and their disks were lost now. Empty if nothing would.
#[must_use]
pub fn losses(status: &ClusterStatus, lost: &[u64]) -> Vec<Loss> {
    let survivors = Survivors { status, lost };
    let mut losses = Vec::from_iter(services(status).iter().filter_map(|service| survivors.of_groups(service)));
    losses.extend(status.spools.iter().filter_map(|spool| survivors.of_spool(spool)));
    losses.sort_by_key(|loss| loss.effect as u8);
    losses.truncate(LOSSES_MAX);
    losses
}

struct Survivors<'a> {
    status: &'a ClusterStatus,
    lost: &'a [u64],
}

impl Survivors<'_> {
    fn count_lost(&self, nodes: &[u64]) -> usize {
        nodes.iter().filter(|node| self.lost.contains(node)).count()
    }

    /// How many of `nodes` would be left with an intact replica, whether they are up or not.
    fn count_intact(&self, nodes: &[u64], replicas: &[ReplicaStatus]) -> usize {
        let is_corrupt = |node: u64| replicas.iter().any(|replica| replica.node == node && replica.corrupt);
        nodes.iter().filter(|node| !self.lost.contains(node) && !is_corrupt(**node)).count()
    }

    /// How many of `nodes` would be left to confirm writes.
    fn count_working(&self, nodes: &[u64], replicas: &[ReplicaStatus]) -> usize {
        let works = |id: u64| {
            let impairment = self.status.nodes.iter().find(|node| node.id == id).and_then(|node| node.impairment);
            replicas.iter().any(|replica| replica.node == id && replica.up)
                && !matches!(impairment, Some(Impairment::DiskStalled | Impairment::Isolated))
        };
        nodes.iter().filter(|node| !self.lost.contains(node) && works(**node)).count()
    }

    fn lacks_majority(&self, group: &PartitionStatus) -> bool {
        2 * self.count_working(&group.voters, &group.replicas) <= group.voters.len()
    }

    /// The worst that would happen to any group of a service.
    fn of_groups(&self, service: &Service<'_>) -> Option<Loss> {
        let affected = service.groups.iter().filter(|group| self.count_lost(&group.voters) > 0);
        let effects = affected.filter_map(|group| {
            let majority = group.voters.len() / 2 + 1;
            if self.count_intact(&group.voters, &group.replicas) == 0 {
                Some((LossEffect::DataLost, "this is the only copy."))
            } else if self.count_lost(&group.voters) >= majority {
                Some((LossEffect::RecentWritesLost, "no majority would be left, and the latest writes can be lost."))
            } else if self.lacks_majority(group) {
                Some((LossEffect::Unavailable, "no majority would be left."))
            } else {
                None
            }
        });
        let (effect, text) = effects.min_by_key(|(effect, _)| *effect as u8)?;
        let message = format!("{}: {text}", service.title);
        Some(Loss { effect, scope: service.scope.to_owned(), stops_writes: true, message })
    }

    fn of_spool(&self, spool: &SpoolSummary) -> Option<Loss> {
        let SpoolSummary { copies, replicas, num_sync: sync, .. } = spool;
        let lost = self.count_lost(copies);
        // The primary of a replicated spool serves under a lease from the control group, wherever its copies are.
        let control = &self.status.control;
        let lacks_lease = copies.len() > 1 && self.count_lost(&control.voters) > 0 && self.lacks_majority(control);
        if lost == 0 && !lacks_lease {
            return None;
        }
        let working = self.count_working(copies, replicas);
        let needs_election = lost > 0 && spool.primary.is_none_or(|primary| self.lost.contains(&primary));
        // A spool without synchronous copies elects whichever copy is left.
        let voters_needed = if *sync == 0 { 1 } else { copies.len().saturating_sub(*sync) };
        let lacks_primary = needs_election && working < voters_needed;
        let stops_writes = lacks_lease || lacks_primary || working <= *sync;
        let (effect, text) = if self.count_intact(copies, replicas) == 0 {
            (LossEffect::DataLost, "this is its only copy.")
        } else if needs_election && lost > *sync {
            (LossEffect::RecentWritesLost, "the latest writes can be lost.")
        } else if lacks_primary {
            (LossEffect::Unavailable, "nothing lost, but too few copies to elect a primary.")
        } else if lacks_lease {
            (LossEffect::Unavailable, "nothing lost.")
        } else if stops_writes {
            (LossEffect::WritesWait, "nothing lost, but writes would wait.")
        } else {
            return None;
        };
        let scope = spool_name(spool);
        let mut message = format!("{}: {text}", scope.replacen("spool", "Spool", 1));
        if lacks_lease {
            message += " Sends and receives would fail, because the control group would have no majority.";
        }
        if lacks_lease && self.status.needs_witness() {
            message += &format!(" Add a witness with `{ADD_WITNESS}`.");
        }
        Some(Loss { effect, scope, stops_writes, message })
    }
}
