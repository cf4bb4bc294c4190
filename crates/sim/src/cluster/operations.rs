//! Operator commands and other changes. After each, the power fails and only a majority starts again.

use super::faults::{episode, grow, heal, provision, victim};
use super::world::{Cluster, GROUPS, Workload};
use crate::invariants::{Checked, Invariant};
use highwater_base::Random as _;
use std::collections::BTreeSet;

/// Changes in one run.
const CHANGES: u32 = 3;

/// How long the nodes of an outage stay down. The others must serve before they return.
const OUTAGE_MS: u64 = 12_000;

pub(super) fn phases(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow(cluster, workload)?;
    workload.begin(cluster)?;
    for _ in 0..CHANGES {
        match cluster.random.below(2) {
            0 => episode(cluster, workload)?,
            _ => replace(cluster, workload)?,
        }
        restart_majority(cluster, workload)?;
    }
    workload.finish(cluster)
}

fn replace(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let node = victim(cluster);
    cluster.note("replaced", node);
    cluster.crash(node, true, 1);
    provision(cluster, node);
    heal(cluster, workload)
}

fn restart_majority(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let mut down = BTreeSet::new();
    while down.len() < (cluster.size - 1) / 2 {
        down.insert(victim(cluster));
    }
    let expected = partitions_that_survive(cluster, &down);
    cluster.note("majority restarted", 0);
    for node in Vec::from_iter(cluster.disks.keys().copied()) {
        cluster.crash(node, true, if down.contains(&node) { OUTAGE_MS } else { 10 });
    }
    await_leaders(cluster, workload, &expected, &down)?;
    heal(cluster, workload)
}

/// The partitions of a healthy cluster that must have a leader without the nodes in `down`.
fn partitions_that_survive(cluster: &Cluster, down: &BTreeSet<u64>) -> Vec<u32> {
    let core = cluster.up.values().next().expect("a healthy cluster").solo.core();
    let left = |number| core.placement(number).voters.iter().filter(|node| !down.contains(node)).count();
    let has_majority = |number: &u32| left(*number) > core.placement(*number).voters.len() / 2;
    let mut numbers = Vec::from_iter((0..=GROUPS).filter(has_majority));
    for (number, spool) in core.routes().topology.spools.active() {
        if has_majority(&GROUPS) && left(GROUPS + number) >= spool.seals_needed() {
            numbers.push(GROUPS + number);
        }
    }
    numbers
}

fn await_leaders(
    cluster: &mut Cluster,
    workload: &mut dyn Workload,
    partitions: &[u32],
    down: &BTreeSet<u64>,
) -> Checked {
    let end = cluster.now() + OUTAGE_MS - 500;
    loop {
        cluster.run_for(200, workload)?;
        let led = |number: &&u32| {
            let mut views = cluster.up.values().map(|process| process.solo.core().routes().leaders.get(number));
            views.all(|leader| leader.is_some_and(|node| !down.contains(node)))
        };
        match partitions.iter().find(|number| !led(number)) {
            None => return Ok(()),
            Some(number) if cluster.now() >= end => {
                return Err(
                    Invariant::MajorityServes.broken(format!("partition {number} has no leader without {down:?}"))
                );
            }
            Some(_) => {}
        }
    }
}
