//! A cluster simulation scenario that rotates the secret with which nodes authenticate each other. Rotations overlap,
//! lose power, are abandoned, and coincide with the replacement of a node.
//!
//! The members take production's steps on their simulated disks. The simulated network has no TLS, so the run checks what a
//! handshake would: that each member accepts the secret of every other.

use super::faults::{grow_cluster, heal, pick_victim, provision_with_secrets};
use super::world::{Cluster, DATA, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_node::data_dir::member::Member;
use highwater_node::data_dir::rotation::{self, RotationStep};
use std::collections::VecDeque;
use std::path::Path;

type Secret = [u8; 32];

/// The calls that a `cluster rotate-secret` has yet to make, each to one node.
type Rotation = VecDeque<(u64, RotationStep)>;

const ROUNDS: u8 = 12;

pub(super) fn rotate_secrets(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for round in 1..=ROUNDS {
        let mut rotations = vec![begin(cluster, [round; 32])];
        if cluster.chance(30) {
            cluster.trace.count("two rotations at a time");
            rotations.push(begin(cluster, [ROUNDS + round; 32]));
        }
        while !rotations.is_empty() {
            let index = cluster.random.below(rotations.len() as u64) as usize;
            let loses_power = cluster.chance(10);
            let goes_on =
                rotations[index].pop_front().is_some_and(|(node, step)| apply_step(cluster, node, step, loses_power));
            if !goes_on {
                rotations.remove(index);
            }
            check_connected(cluster)?;
            cluster.run_between(1..40, workload)?;
        }
        if cluster.chance(25) {
            heal(cluster, workload)?;
            replace(cluster);
            check_connected(cluster)?;
        }
    }

    let last = [u8::MAX; 32];
    for (node, step) in begin(cluster, last) {
        let taken = apply_step(cluster, node, step, false);
        hold(Invariant::Heals, taken, || format!("node {node} rejected an undisturbed rotation"))?;
    }
    for node in cluster.disks.keys() {
        let is_exclusive = secrets(cluster, *node) == (last, Vec::new());
        hold(Invariant::RevokedStaysRevoked, is_exclusive, || format!("node {node} accepts an old secret"))?;
    }
    heal(cluster, workload)?;
    workload.finish(cluster)
}

fn begin(cluster: &Cluster, secret: Secret) -> Rotation {
    let calls = |step| cluster.disks.keys().map(move |node| (*node, step));
    RotationStep::all(secret).into_iter().flat_map(calls).collect()
}

fn member(cluster: &Cluster, node: u64) -> Member {
    Member::read(&cluster.disks[&node], Path::new(DATA)).expect("an intact file").expect("a member")
}

/// The secret that a node presents, and the others that it accepts.
fn secrets(cluster: &Cluster, node: u64) -> (Secret, Vec<Secret>) {
    let accepted = rotation::load(&cluster.disks[&node], Path::new(DATA)).expect("an intact file");
    (member(cluster, node).secret, accepted)
}

/// Returns whether the node confirmed the step.
fn apply_step(cluster: &mut Cluster, node: u64, step: RotationStep, loses_power: bool) -> bool {
    let disk = cluster.disks[&node].clone();
    let mut member = member(cluster, node);
    if loses_power {
        disk.stop_at(disk.operations() + cluster.random.below(12));
    }
    let result = step.take(&disk, Path::new(DATA), &mut member);
    if loses_power {
        cluster.trace.count("power cut in a rotation");
        cluster.cut_power(node, 1..200);
    }
    result.is_ok()
}

/// Replaces a node, through another that gives it its secrets.
fn replace(cluster: &mut Cluster) {
    let node = pick_victim(cluster);
    let others = Vec::from_iter(cluster.disks.keys().copied().filter(|other| *other != node));
    let sponsor = cluster.pick(others).expect("a cluster has several nodes");
    let (secret, accepted) = secrets(cluster, sponsor);
    if !accepted.is_empty() {
        cluster.trace.count("replaced in an unfinished rotation");
    }
    cluster.crash(node, true, 1);
    provision_with_secrets(cluster, node, secret, accepted);
}

fn check_connected(cluster: &Cluster) -> Checked {
    let all = Vec::from_iter(cluster.disks.keys().map(|node| (*node, secrets(cluster, *node))));
    for (node, (own, accepted)) in &all {
        for (other, (presented, _)) in &all {
            let accepts = presented == own || accepted.contains(presented);
            hold(Invariant::Heals, accepts, || format!("node {node} rejects the secret of node {other}"))?;
        }
    }
    Ok(())
}
