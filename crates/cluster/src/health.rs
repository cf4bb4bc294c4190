//! Whether a node can do its work, as it judges itself from its disk and its links.

use crate::peers::Peers;
use crate::report::ReplicaId;
use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How long a link must stay broken before it counts. Nodes notice a start or a crash at slightly different moments.
const LINK_FAULT_MS: u64 = 3_000;

/// How long after a stall or a broken link leaderships stay away, so that a recurring fault does not make them flap.
const RECOVERY_MS: u64 = 30_000;

/// Why a node gives up its leaderships.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Impairment {
    /// A WAL sync has not returned for seconds.
    DiskStalled,
    /// The disk or the WAL is full, or so nearly full that sends are rejected.
    DiskFull,
    /// It cannot exchange messages with a majority of the control group.
    Isolated,
    /// It cannot exchange messages with a node that others reach.
    BrokenLink,
}

impl fmt::Display for Impairment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::DiskStalled => "has a stalled disk",
            Self::DiskFull => "has a full or nearly full disk or WAL",
            Self::Isolated => "cannot exchange messages with a majority",
            Self::BrokenLink => "cannot exchange messages with a node that others reach",
        })
    }
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its system clock.
    pub system_time: Millis,
    /// The cluster's time, once it knows it.
    pub time: Option<Millis>,
    /// What keeps it from working.
    pub impairment: Option<Impairment>,
    /// Its WAL stores nothing, because the disk hangs or is full.
    pub stalled: bool,
    /// It was impaired a short while ago.
    pub recovering: bool,
    /// It is shutting down.
    pub leaving: bool,
    /// The other nodes that it hears.
    pub hears: Vec<u64>,
    /// Those of them that also hear it.
    pub linked: Vec<u64>,
    /// How many spool copies its limit on open files allows, if that is too low for all.
    pub spools_max: Option<u32>,
}

impl Health {
    /// Whether it can take no part in a handover, so that others must take its work from it.
    #[must_use]
    pub fn is_unable(&self) -> bool {
        self.stalled || self.impairment == Some(Impairment::Isolated)
    }

    pub(crate) fn fitness(&self) -> Fitness {
        match self.impairment {
            _ if self.leaving || self.is_unable() => Fitness::Unable,
            Some(Impairment::BrokenLink) => Fitness::PartlyConnected,
            Some(_) => Fitness::ShortOfSpace,
            None if self.recovering => Fitness::Recovering,
            None => Fitness::Fit,
        }
    }
}

/// How well a node can lead, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fitness {
    /// Nothing is wrong.
    Fit,
    /// It was impaired a short while ago.
    Recovering,
    /// Requests to some nodes would not reach it.
    PartlyConnected,
    /// It would serve reads and reject writes.
    ShortOfSpace,
    /// It would serve nothing.
    Unable,
}

/// What a node observes of itself.
pub struct Symptoms<'a> {
    /// The node.
    pub node: u64,
    /// All nodes.
    pub peers: &'a Peers,
    /// The voters of the control group, if it has a replica of that.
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
        let linked = Vec::from_iter(hears.iter().copied().filter(|other| peers.hears(*other, node)));
        let fault = link_fault(symptoms, &linked);
        if fault != self.link_fault.map(|(known, _)| known) {
            self.link_fault = fault.map(|fault| (fault, now));
        }
        let lasting = self.link_fault.filter(|(_, since)| now >= since + LINK_FAULT_MS).map(|(fault, _)| fault);
        let impairment = match lasting {
            _ if stalled && !disk_full => Some(Impairment::DiskStalled),
            Some(Impairment::Isolated) => lasting,
            _ if disk_full => Some(Impairment::DiskFull),
            _ => lasting,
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
        let (broken, isolated) = (Some(Impairment::BrokenLink), Some(Impairment::Isolated));
        assert_eq!(after(4_000, &[]), [None; 3]);
        assert_eq!(after(2_000, &[(1, 2)]), [None; 3]);
        assert_eq!(after(4_000, &[(1, 2)]), [broken, broken, None]);
        assert_eq!(after(4_000, &[(1, 2), (1, 3)]), [isolated, None, None]);
        assert_eq!(after(4_000, &[(2, 1), (3, 1)]), [isolated, None, None]);
    }

    #[test]
    fn a_node_is_not_preferred_for_a_while_after_a_stall() {
        let (mut monitor, peers) = (Monitor::default(), &Peers::default());
        let mut fitness = |now, stalled| {
            monitor.assess(&Symptoms { node: 1, peers, control_voters: &[], stalled, disk_full: false, now }).fitness()
        };
        assert_eq!(fitness(1_000, true), Fitness::Unable);
        assert_eq!(fitness(RECOVERY_MS, false), Fitness::Recovering);
        assert_eq!(fitness(RECOVERY_MS + 1_000, false), Fitness::Fit);
    }
}
