//! A cluster simulation scenario in which one, two or all volumes are cloned and started beside the originals.
//!
//! Machines have addresses here. Each packet goes to the machine that production's roster dials and accepts.

use super::faults::{grow_cluster, heal, node_info, pick_victim};
use super::process::Local;
use super::world::{CONTROL_GROUP, Cluster, DATA, EPOCH, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Random as _};
use highwater_disk::{Disk, SimDisk};
use highwater_node::api::route::group_of;
use highwater_node::data_dir::member::{self, Member};
use highwater_node::data_dir::restore_marker;
use highwater_node::shard::{Answer, Input, Packet, Proposal};
use highwater_node::threadless::ThreadlessNode;
use highwater_stream::{Create, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

const STEP_MS: u64 = 20;
const TICK_MS: u64 = 100;

/// Only the copies write to it.
const BUCKET: &str = "staging";

/// Long enough for a move, with or without a majority.
const OUTAGE_MS: u64 = 12_000;

/// What the operator has told the copies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addresses {
    /// Nothing. They reach the originals, and nothing reaches them.
    Unchanged,
    /// Each knows its own new address, and the originals' for the others.
    OwnOnly,
    /// They know each other's addresses, and the originals' for the rest.
    EachOther,
    /// They have a list of peers with no original in it.
    Separate,
}

struct ClonedMachine {
    disk: SimDisk,
    listed: BTreeSet<String>,
    running: Option<ThreadlessNode<u64>>,
}

/// A node ID, and whether this is its copy.
type Machine = (u64, bool);

struct Site {
    clones: BTreeMap<u64, ClonedMachine>,
    /// The originals' list of peers.
    listed: BTreeSet<String>,
    listeners: BTreeMap<String, Machine>,
}

fn original_address(node: u64) -> String {
    node_info(node).peer_address
}

fn copy_address(node: u64) -> String {
    format!("copy{node}:4439")
}

pub(super) fn cloned_volumes(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    let nodes = Vec::from_iter(cluster.disks.keys().copied());
    let kinds = [Addresses::Unchanged, Addresses::OwnOnly, Addresses::EachOther, Addresses::Separate];
    let addresses = kinds[cluster.random.below(4) as usize];
    let is_declared = addresses == Addresses::Separate || cluster.chance(50);
    cluster.trace.count(if is_declared { "declared cluster cloned" } else { "joined cluster cloned" });
    let mut site = Site {
        clones: BTreeMap::new(),
        listed: nodes.iter().filter(|_| is_declared).map(|node| original_address(*node)).collect(),
        listeners: nodes.iter().map(|node| (original_address(*node), (*node, false))).collect(),
    };
    cluster.unrouted = Some(Vec::new());
    site.run(cluster, workload, 2_000)?;
    site.clone_volumes(cluster, addresses);

    // A copy that first appears during an outage of its original, with a new address, is a member that has moved.
    if matches!(addresses, Addresses::Unchanged | Addresses::Separate) && cluster.chance(50) {
        let node = *site.clones.keys().next().expect("a clone");
        cluster.note("copy started during an outage", node);
        cluster.crash(node, true, 4_000);
    }
    site.start_clones(cluster)?;
    site.run(cluster, workload, OUTAGE_MS)?;
    if addresses != Addresses::Separate {
        site.check_conflict_is_named(cluster)?;
    }
    site.restart_originals(cluster, workload)?;

    cluster.unrouted = None;
    heal(cluster, workload)?;
    for (node, process) in &cluster.up {
        let bytes = process.threadless.core().stored_bytes(BUCKET);
        hold(Invariant::CopyStaysApart, bytes == 0, || format!("node {node} holds {bytes} bytes of the copies"))?;
    }
    workload.finish(cluster)
}

impl Site {
    fn clone_volumes(&mut self, cluster: &mut Cluster, addresses: Addresses) {
        let nodes = cluster.shuffled_nodes();
        let (count, what) = [(1, "one volume cloned"), (2, "two volumes cloned"), (nodes.len(), "all volumes cloned")]
            [cluster.random.below(3) as usize];
        // Copies of all volumes that know each other are separate.
        let cloned = &nodes[..count.min(nodes.len() - usize::from(addresses == Addresses::EachOther))];
        cluster.note(if cloned.len() == count { what } else { "most volumes cloned" }, cloned[0]);
        let (is_marked, data) = (cluster.chance(30), Path::new(DATA));
        for &node in cloned {
            let disk = cluster.disks[&node].fork(cluster.random.next_u64());
            disk.power_loss();
            // A server keeps this file current, and a simulated node does not.
            let mut stored = Member::read(&disk, data).expect("an intact file").expect("a member");
            stored.addresses = nodes.iter().map(|other| (*other, original_address(*other))).collect();
            stored.write(&disk, data).expect("a healthy disk");
            if is_marked {
                cluster.trace.count("copy marked as restored");
                restore_marker::mark(&disk, data, &mut cluster.random).expect("a stopped member");
            } else {
                restore_marker::moved(&disk, data).expect("a stopped member");
            }
            let address_of = |other: u64| match addresses {
                Addresses::OwnOnly if other == node => copy_address(other),
                Addresses::EachOther if cloned.contains(&other) => copy_address(other),
                Addresses::Separate => copy_address(other),
                _ => original_address(other),
            };
            // A declared node finds the others by its list, and a joined one is told with `set-address --peer`.
            let told = nodes.iter().filter(|_| self.listed.is_empty()).map(|other| (*other, address_of(*other)));
            member::set_addresses(&disk, data, &address_of(node), "", &Vec::from_iter(told)).expect("a stopped member");
            let listed = nodes.iter().filter(|_| !self.listed.is_empty()).map(|other| address_of(*other)).collect();
            self.listeners.entry(address_of(node)).or_insert((node, true));
            self.clones.insert(node, ClonedMachine { disk, listed, running: None });
        }
    }

    /// Starts the copies, after a power cut for those that run.
    fn start_clones(&mut self, cluster: &mut Cluster) -> Checked {
        for (node, clone) in &mut self.clones {
            clone.disk.stop_at(clone.disk.operations());
            clone.running = None;
            clone.disk.power_loss();
            clone.disk.clear_faults();
            let (disk, wall) = (Arc::new(clone.disk.clone()) as Arc<dyn Disk>, EPOCH.plus(cluster.now()));
            let opened = ThreadlessNode::open_at(&cluster.config, &disk, &mut cluster.random, wall);
            let failed = |error| Invariant::RestartAgrees.violation(format!("the copy of node {node}: {error}"));
            clone.running.insert(opened.map_err(failed)?).declare(clone.listed.clone());
        }
        Ok(())
    }

    /// The original of a copy is down for long, and then all nodes lose what they knew about the copies.
    fn restart_originals(&mut self, cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
        let node = cluster.pick(self.clones.keys().copied().collect()).expect("a clone");
        let power = cluster.chance(50);
        cluster.crash(node, power, OUTAGE_MS);
        self.run(cluster, workload, OUTAGE_MS + 3_000)?;
        let late = pick_victim(cluster);
        for other in cluster.shuffled_nodes() {
            cluster.crash(other, true, if other == node || other == late { OUTAGE_MS } else { 100 });
        }
        self.start_clones(cluster)?;
        self.run(cluster, workload, OUTAGE_MS + 5_000)?;
        for (node, process) in &cluster.up {
            let up = &process.threadless.core().routes().up;
            hold(Invariant::Heals, up.len() == cluster.size, || {
                format!("beside the copies, node {node} hears {up:?}")
            })?;
        }
        Ok(())
    }

    fn check_conflict_is_named(&self, cluster: &Cluster) -> Checked {
        let says = |node: &ThreadlessNode<u64>, words: &str| {
            node.cluster_status().problems.iter().flatten().any(|problem| problem.message.contains(words))
        };
        for (node, clone) in &self.clones {
            let is_told = clone.running.as_ref().is_some_and(|copy| says(copy, "this node is a copy"));
            let words = format!("a copy of node {node} connects");
            let is_seen = cluster.up.values().any(|process| says(&process.threadless, &words));
            hold(Invariant::CopyStaysApart, is_told && is_seen, || {
                format!("the copy of node {node} knows: {is_told}; the original cluster knows: {is_seen}")
            })?;
        }
        Ok(())
    }

    fn run(&mut self, cluster: &mut Cluster, workload: &mut dyn Workload, milliseconds: u64) -> Checked {
        let end = cluster.now() + milliseconds;
        while cluster.now() < end {
            let began = cluster.now();
            cluster.run_for(STEP_MS, workload)?;
            self.review_originals(cluster);
            let sent = cluster.unrouted.replace(Vec::new()).unwrap_or_default();
            let mut packets = Vec::from_iter(sent.into_iter().map(|(from, to, packet)| ((from, false), to, packet)));
            self.step_clones(cluster, began, &mut packets);
            for (from, to, packet) in packets {
                self.deliver(cluster, from, to, packet)?;
            }
        }
        Ok(())
    }

    fn review_originals(&mut self, cluster: &mut Cluster) {
        let mut moves = Vec::new();
        for process in cluster.up.values_mut() {
            process.threadless.declare(self.listed.clone());
            moves.extend(process.threadless.review_roster());
        }
        for change in moves {
            if let Some(leader) = cluster.leader(CONTROL_GROUP) {
                cluster.request(leader, |token| Input::request(token, Proposal::topology(&change)));
            }
        }
    }

    /// Runs the copies, whose clients create a stream whenever they can.
    fn step_clones(&mut self, cluster: &mut Cluster, since: u64, packets: &mut Vec<(Machine, u64, Packet)>) {
        for (node, clone) in &mut self.clones {
            let Some(copy) = &mut clone.running else { continue };
            copy.advance(cluster.now() - since);
            if cluster.now() / TICK_MS > since / TICK_MS {
                copy.turn([Input::Tick]);
                copy.make_spare();
                copy.checkpoint();
            }
            let path = format!("{BUCKET}/{since}");
            let leader = copy.core().routes().leaders.get(&group_of(&path, STREAM_GROUPS).0);
            if leader == Some(node) && cluster.chance(2) {
                let create = Create::plain("text/plain", Incarnation::issue(&mut cluster.random), Bytes::from("x"));
                copy.turn([Input::request(0, Proposal::new(Millis(0), path, Operation::Create(create)))]);
            }
            for change in copy.review_roster() {
                copy.turn([Input::request(0, Proposal::topology(&change))]);
            }
            copy.sync();
            if copy.answers().iter().any(|(_, answer)| matches!(answer, Answer::Write(Ok(_)))) {
                cluster.trace.count("copy acknowledged a write");
            }
            packets.extend(copy.packets().into_iter().map(|(to, packet)| ((*node, true), to, packet)));
        }
    }

    fn deliver(&mut self, cluster: &mut Cluster, from: Machine, to: u64, packet: Packet) -> Checked {
        let Some((_, is_copy)) = self.connect(cluster, from, to) else { return Ok(()) };
        hold(Invariant::CopyStaysApart, is_copy == from.1, || {
            format!("a copy and an original exchange packets: {from:?} reaches node {to}")
        })?;
        if !is_copy {
            let input = Input::Peer(from.0, packet);
            cluster.schedule_local(0, to, Local::Input(Box::new(input)));
        } else if let Some(copy) = self.clones.get_mut(&to).and_then(|clone| clone.running.as_mut()) {
            copy.turn([Input::Peer(from.0, packet)]);
        }
        Ok(())
    }

    /// The machine that takes a connection for node `to`.
    fn connect(&mut self, cluster: &mut Cluster, from: Machine, to: u64) -> Option<Machine> {
        let originals = cluster.up.iter_mut().map(|(node, process)| ((*node, false), &mut process.threadless));
        let copies = self.clones.iter_mut().filter_map(|(node, clone)| Some(((*node, true), clone.running.as_mut()?)));
        let mut machines = BTreeMap::from_iter(originals.chain(copies));
        let caller = machines.remove(&from)?;
        caller.candidates(to).into_iter().find_map(|address| {
            let machine = *self.listeners.get(&address).filter(|(node, _)| *node == to)?;
            caller.dial(&address, machines.get_mut(&machine)?).then_some(machine)
        })
    }
}
