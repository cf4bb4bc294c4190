//! How a node assesses its own health from its disk and its links.

use crate::health::{Health, Impairment};
use crate::peers::Peers;
use crate::report::ReplicaId;

/// How long a link must stay broken before it counts. Nodes notice a start or a crash at slightly different moments.
const LINK_FAULT_MS: u64 = 3_000;

/// How long after a stall or a broken link leaderships stay away, so that a recurring fault does not make them flap.
const RECOVERY_MS: u64 = 30_000;

/// What a node observes of itself.
pub struct Symptoms<'a> {
    /// The node.
    pub node: u64,
    /// All nodes.
    pub peers: &'a Peers,
    /// The voters of the control group, as far as it knows them.
    pub control_voters: &'a [ReplicaId],
    /// Its WAL has stored nothing for seconds.
    pub stalled: bool,
    /// It rejects writes for lack of space, or is about to.
    pub disk_full: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

/// Turns symptoms into a node's [`Health`].
#[derive(Debug, Default)]
pub struct Monitor {
    link_fault: Option<(Impairment, u64)>,
    recovered_at: u64,
}

impl Monitor {
    /// The node's health, apart from its clocks, `leaving` and `spools_max`.
    pub fn assess(&mut self, symptoms: &Symptoms<'_>) -> Health {
        let Symptoms { node, peers, stalled, disk_full, now, .. } = *symptoms;
        let hears = Vec::from_iter(peers.up().map(|(other, _)| other).filter(|other| *other != node));
        let linked = Vec::from_iter(hears.iter().copied().filter(|other| peers.receives_from(*other, node)));
        let fault = link_fault(symptoms, &linked);
        if fault != self.link_fault.map(|(known, _)| known) {
            self.link_fault = fault.map(|fault| (fault, now));
        }
        let persistent_fault =
            self.link_fault.filter(|(_, since)| now >= since + LINK_FAULT_MS).map(|(fault, _)| fault);
        let impairment = match persistent_fault {
            _ if stalled && !disk_full => Some(Impairment::DiskStalled),
            Some(Impairment::Isolated) => persistent_fault,
            _ if disk_full => Some(Impairment::DiskFull),
            _ => persistent_fault,
        };
        // Not after isolation, which every node sees while a cluster starts.
        if matches!(impairment, Some(Impairment::DiskStalled | Impairment::BrokenLink)) {
            self.recovered_at = now + RECOVERY_MS;
        }
        Health { impairment, stalled, recovering: now < self.recovered_at, hears, linked, ..Health::default() }
    }
}

fn link_fault(symptoms: &Symptoms<'_>, linked: &[u64]) -> Option<Impairment> {
    let Symptoms { node, peers, control_voters, .. } = *symptoms;
    let reaches = |other: u64| other == node || linked.contains(&other);
    let votes = control_voters.iter().filter(|voter| reaches(voter.node())).count();
    if !control_voters.is_empty() && votes <= control_voters.len() / 2 {
        return Some(Impairment::Isolated);
    }
    // Both ends of a broken link give up their leaderships, so that a request to either reaches the leader.
    let mut indirect = linked.iter().filter_map(|other| peers.health(*other)).flat_map(|health| &health.linked);
    let broken = indirect.any(|other| !reaches(*other) && !peers.health(*other).is_some_and(Health::is_unable));
    broken.then_some(Impairment::BrokenLink)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Fitness;
    use crate::report::NodeReport;

    /// The health of three nodes that exchange reports for a while. Nothing arrives over the `cuts`.
    fn after(milliseconds: u64, cuts: &[(u64, u64)]) -> [Option<Impairment>; 3] {
        let control_voters = &[1, 2, 3].map(ReplicaId);
        let mut nodes = [1, 2, 3].map(|node| (node, Peers::default(), Monitor::default(), Health::default()));
        for now in (0..=milliseconds).step_by(100) {
            let reports = nodes.each_ref().map(|(node, .., health)| (*node, health.clone()));
            for (node, peers, monitor, health) in &mut nodes {
                for (from, sent) in reports.iter().filter(|(from, _)| !cuts.contains(&(*from, *node))) {
                    let mut report = NodeReport::default();
                    report.v3.health = Some(sent.clone());
                    peers.admit(*from, 1, Some(report), now);
                }
                let symptoms = Symptoms { node: *node, peers, control_voters, stalled: false, disk_full: false, now };
                *health = monitor.assess(&symptoms);
            }
        }
        nodes.map(|(.., health)| health.impairment)
    }

    #[test]
    fn a_broken_link_impairs_its_ends_and_an_isolated_node_only_itself() {
        let broken = Some(Impairment::BrokenLink);
        let isolated = Some(Impairment::Isolated);
        assert_eq!(after(4_000, &[]), [None; 3]);
        assert_eq!(after(2_000, &[(1, 2)]), [None; 3]);
        assert_eq!(after(4_000, &[(1, 2)]), [broken, broken, None]);
        assert_eq!(after(4_000, &[(1, 2), (1, 3)]), [isolated, None, None]);
        assert_eq!(after(4_000, &[(2, 1), (3, 1)]), [isolated, None, None]);
    }

    #[test]
    fn a_node_is_not_preferred_for_a_while_after_a_stall() {
        let mut monitor = Monitor::default();
        let peers = &Peers::default();
        let mut fitness = |now, stalled| {
            monitor.assess(&Symptoms { node: 1, peers, control_voters: &[], stalled, disk_full: false, now }).fitness()
        };
        assert_eq!(fitness(1_000, true), Fitness::Unable);
        assert_eq!(fitness(RECOVERY_MS, false), Fitness::Recovering);
        assert_eq!(fitness(RECOVERY_MS + 1_000, false), Fitness::Fit);
    }
}
