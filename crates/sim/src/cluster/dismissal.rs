//! A cluster simulation scenario in which a machine wakes up after it was replaced, or drained while it was down.

use super::faults::{change_topology, grow_cluster, heal, isolate, join, pick_victim, provision};
use super::honesty::{DELAY_MS, FOREVER_MS, problems};
use super::world::{Cluster, DATA, Event, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::{Change, Node};
use highwater_disk::SimDisk;
use highwater_node::data_dir::member::Member;
use std::path::Path;

const NEW_ADDRESS: &str = "replacement:4439";

pub(super) fn old_machines_wake_up(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.has_handshakes = true;
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    cluster.run_between(0..1_000, workload)?;
    let node = pick_victim(cluster);
    cluster.crash(node, true, FOREVER_MS);
    if cluster.chance(70) {
        replace(cluster, workload, node)?;
    } else {
        drain(cluster, workload, node)?;
    }
    heal(cluster, workload)?;
    workload.finish(cluster)
}

fn replace(cluster: &mut Cluster, workload: &mut dyn Workload, node: u64) -> Checked {
    let old = cluster.disks[&node].clone();
    let has_lagging_member = cluster.size == 5 && cluster.chance(70);
    if has_lagging_member {
        cluster.trace.count("a member missed the replacement");
        let lagging = cluster.pick(cluster.up.keys().copied().collect()).expect("four nodes run");
        isolate(cluster, lagging);
        cluster.blocked_links.retain(|(from, to)| ![*from, *to].contains(&node));
    }
    let info = Node { peer_address: NEW_ADDRESS.to_owned(), ..Node::default() };
    let generation = change_topology(cluster, workload, &Change::Supersede(node, info))?;
    provision(cluster, node);
    let new = cluster.disks[&node].clone();
    let mut member = Member::read(&new, Path::new(DATA)).expect("an intact file").expect("a member");
    member.generation = generation;
    member.addresses.insert(node, NEW_ADDRESS.to_owned());
    member.write(&new, Path::new(DATA)).expect("a healthy disk");
    let running_ms = cluster.random.below(5_000);
    cluster.run_for(running_ms, workload)?;
    cluster.crash(node, true, FOREVER_MS);

    cluster.note("replaced machine woke up", node);
    wake_up(cluster, workload, node, old)?;
    for (other, process) in &cluster.up {
        let address = &process.threadless.core().routes().topology.nodes[&node].peer_address;
        hold(Invariant::DismissedStaysOut, address == NEW_ADDRESS, || {
            format!("node {other} lists node {node} at {address}")
        })?;
    }
    cluster.disks.insert(node, new);
    cluster.schedule.after(1, Event::Start(node));
    Ok(())
}

fn drain(cluster: &mut Cluster, workload: &mut dyn Workload, node: u64) -> Checked {
    let old = cluster.disks[&node].clone();
    join(cluster, workload)?;
    change_topology(cluster, workload, &Change::Drain { id: node, force: true })?;
    heal(cluster, workload)?;
    cluster.note("drained machine woke up", node);
    wake_up(cluster, workload, node, old)
}

/// Runs the old machine for a while, and checks that both sides know that it is out.
fn wake_up(cluster: &mut Cluster, workload: &mut dyn Workload, node: u64, old: SimDisk) -> Checked {
    cluster.disks.insert(node, old);
    cluster.tampered.insert(node);
    cluster.schedule.after(1, Event::Start(node));
    cluster.run_between(2_000..7_000, workload)?;
    cluster.blocked_links.clear();
    cluster.run_for(DELAY_MS, workload)?;
    for (other, process) in &cluster.up {
        let listed = problems(cluster, *other);
        let is_dismissed = listed.iter().any(|problem| problem.code == "node_dismissed");
        hold(Invariant::DismissedStaysOut, is_dismissed == (*other == node), || {
            format!("node {node} is out, and node {other} lists {listed:#?}")
        })?;
        let is_accepted = *other != node && process.threadless.core().peers().is_up(node);
        hold(Invariant::DismissedStaysOut, !is_accepted, || format!("node {other} counts node {node} as up"))?;
    }
    cluster.crash(node, true, FOREVER_MS);
    Ok(())
}
