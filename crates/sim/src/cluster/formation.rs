//! A cluster simulation scenario in which machines form a cluster from a list of peers. They start in any order, crash
//! at every step and lose their links. Later they come back with empty disks.

use super::faults::{end_faults, heal};
use super::honesty::FOREVER_MS;
use super::readiness::unready;
use super::recovery::NoClients;
use super::world::{Cluster, DATA, Event, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::formation::{Declaration, Presence, Refusal, Responses, Stage, Step};
use highwater_cluster::{Change, Node};
use highwater_disk::SimDisk;
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::data_dir::forming;
use highwater_node::data_dir::member::{Invitation, Member};
use highwater_node::formation::{self, Admission};
use highwater_node::shard::{Answer, Input, Proposal};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const STEP_MS: u64 = 20;
const CALL_TIMEOUT_MS: u64 = 3_000;
const SETTLE_SECONDS_MAX: u64 = 120;

pub(super) fn declared_cluster(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.has_handshakes = true;
    let mut site = Site::default();
    let first_size = if cluster.chance(50) { 3 } else { cluster.size };
    site.add_machines(cluster, first_size);
    if cluster.chance(30) {
        cluster.note("single node adopted", 1);
        cluster.run_for(1_500, workload)?;
        cluster.crash(1, true, FOREVER_MS);
        site.machines[cluster.random.below(3) as usize].disk = cluster.disks[&1].clone();
        site.may_serve = true;
    }
    cluster.disks.clear();
    site.settle_after_faults(cluster, &mut NoClients)?;
    if first_size < cluster.size {
        cluster.trace.count("list grew");
        site.add_machines(cluster, cluster.size);
        site.settle_after_faults(cluster, workload)?;
    }
    heal(cluster, workload)?;
    workload.begin(cluster)?;
    heal(cluster, workload)?;

    let node = 1 + cluster.random.below(cluster.size as u64);
    site.unmount(cluster, node);
    site.settle_after_faults(cluster, workload)?;
    heal(cluster, workload)?;

    unmount_majority(&mut site, cluster, workload)?;
    heal(cluster, workload)?;
    workload.finish(cluster)
}

/// Two of a group's three voters start without their disks. They must wait, so that the disks can be mounted again.
fn unmount_majority(site: &mut Site, cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let voters = cluster.up[&1].threadless.core().placement(0).voters;
    let unmounted = Vec::from_iter(voters[..2].iter().map(|node| site.unmount(cluster, *node)));
    site.run(cluster, workload, 10_000)?;
    for (index, disk) in unmounted {
        let machine = &mut site.machines[index];
        hold(Invariant::EmptyNodeDisplacesNothing, machine.node.is_none(), || format!("machine {index} was admitted"))?;
        machine.disk = disk;
        machine.activity = Activity::Off { until: 0 };
    }
    cluster.trace.count("empty node waited");
    site.settle(cluster, workload)
}

/// The steps of `highwater serve`, between any two of which other machines run.
enum Activity {
    Off {
        until: u64,
    },
    Querying(Stage, Responses),
    Creating,
    /// It has opened its directory as a single node.
    Opening,
    Requesting {
        sponsor: usize,
    },
    /// It waits for the result of a change that `sponsor` has proposed.
    Proposed {
        sponsor: u64,
        change: Change,
        token: u64,
        until: u64,
    },
    Storing(Box<Admission>),
    Member,
}

struct Machine {
    declaration: Declaration,
    disk: SimDisk,
    activity: Activity,
    /// Its ID in the simulated cluster, once it has opened its directory.
    node: Option<u64>,
}

#[derive(Default)]
struct Site {
    machines: Vec<Machine>,
    cut_links: BTreeSet<(usize, usize)>,
    has_faults: bool,
    cluster_ids: BTreeSet<String>,
    /// The cluster has had three members, or began with data.
    may_serve: bool,
    /// The results of topology changes, by token.
    results: BTreeMap<u64, u64>,
}

/// Takes the results of topology changes, and passes the rest to the workload.
struct Tap<'a>(&'a mut dyn Workload, &'a mut BTreeMap<u64, u64>);

impl Workload for Tap<'_> {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        self.0.act(cluster)
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        if let Answer::Topology(Ok(Ok(result))) = &answer {
            self.1.insert(token, *result);
        }
        self.0.response(cluster, node, token, answer)
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        self.0.finish(cluster)
    }
}

fn data() -> &'static Path {
    Path::new(DATA)
}

fn propose(cluster: &mut Cluster, sponsor: u64, change: Change) -> Activity {
    let token = cluster.request(sponsor, |token| Input::request(token, Proposal::topology(&change)));
    Activity::Proposed { sponsor, change, token, until: cluster.now() + CALL_TIMEOUT_MS }
}

impl Site {
    /// The machines that already run keep their shorter list.
    fn add_machines(&mut self, cluster: &mut Cluster, size: usize) {
        let address = |index| format!("machine{index}:4439");
        for index in self.machines.len()..size {
            self.machines.push(Machine {
                declaration: Declaration {
                    own: address(index),
                    peers: (0..size).map(address).collect(),
                    cluster_id: None,
                },
                disk: SimDisk::new(cluster.random.next_u64()),
                activity: Activity::Off { until: cluster.now() + cluster.random.below(3_000) },
                node: None,
            });
        }
    }

    /// Restarts a node's machine with an empty disk and the current list. Returns the machine and its old disk.
    fn unmount(&mut self, cluster: &mut Cluster, node: u64) -> (usize, SimDisk) {
        let index = self.machines.iter().position(|machine| machine.node == Some(node)).expect("a running node");
        self.machines[index].activity = self.power_off(cluster, index);
        self.machines[index].declaration.peers =
            self.machines.iter().map(|other| other.declaration.own.clone()).collect();
        (index, std::mem::replace(&mut self.machines[index].disk, SimDisk::new(cluster.random.next_u64())))
    }

    fn power_off(&mut self, cluster: &mut Cluster, index: usize) -> Activity {
        let machine = &mut self.machines[index];
        if let Some(node) = machine.node.take() {
            cluster.crash(node, true, FOREVER_MS);
            cluster.disks.remove(&node);
        } else {
            machine.disk.power_loss();
            machine.disk.clear_faults();
        }
        Activity::Off { until: cluster.now() + cluster.random.below(1_000) }
    }

    fn settle_after_faults(&mut self, cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
        self.has_faults = true;
        self.run(cluster, workload, 15_000)?;
        self.has_faults = false;
        self.cut_links.clear();
        end_faults(cluster);
        self.settle(cluster, workload)
    }

    fn settle(&mut self, cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
        for _ in 0..SETTLE_SECONDS_MAX {
            self.run(cluster, workload, 1_000)?;
            if self.machines.iter().all(Machine::serves) && unready(cluster).is_empty() {
                return Ok(());
            }
        }
        let stages = Vec::from_iter(self.machines.iter().map(|machine| (machine.node, machine.stage(cluster))));
        Err(Invariant::Heals.violation(format!("{stages:?}, unready: {:?}", unready(cluster))))
    }

    fn run(&mut self, cluster: &mut Cluster, workload: &mut dyn Workload, milliseconds: u64) -> Checked {
        let end = cluster.now() + milliseconds;
        while cluster.now() < end {
            let [index, other] = [(); 2].map(|()| cluster.random.below(self.machines.len() as u64) as usize);
            match cluster.random.below(100) {
                0 if self.has_faults => self.machines[index].activity = self.power_off(cluster, index),
                1 if self.has_faults => _ = self.cut_links.insert((index, other)),
                2 => self.cut_links.clear(),
                _ => self.machines[index].activity = self.step(cluster, index),
            }
            let nodes = |(from, to): &(usize, usize)| self.machines[*from].node.zip(self.machines[*to].node);
            cluster.blocked_links = self.cut_links.iter().filter_map(nodes).collect();
            cluster.run_for(STEP_MS, &mut Tap(workload, &mut self.results))?;
            self.check()?;
        }
        Ok(())
    }

    fn check(&mut self) -> Checked {
        hold(Invariant::OneCluster, self.cluster_ids.len() <= 1, || format!("{:?}", self.cluster_ids))?;
        if self.may_serve {
            return Ok(());
        }
        let is_member = |machine: &&Machine| matches!(Member::read(&machine.disk, data()), Ok(Some(_)));
        self.may_serve = self.machines.iter().filter(is_member).count() >= 3;
        let is_early = !self.may_serve && self.machines.iter().any(Machine::serves);
        hold(Invariant::OneCluster, !is_early, || "a node serves before three have joined".to_owned())
    }

    fn find(&self, from: usize, address: &str) -> Option<usize> {
        let to = self.machines.iter().position(|machine| machine.declaration.own == address)?;
        (!self.cut_links.contains(&(from, to)) && !self.cut_links.contains(&(to, from))).then_some(to)
    }

    fn step(&mut self, cluster: &mut Cluster, index: usize) -> Activity {
        let Machine { declaration, disk, activity, node } = &mut self.machines[index];
        let (declaration, disk, node) = (declaration.clone(), disk.clone(), *node);
        match std::mem::replace(activity, Activity::Member) {
            Activity::Off { until } if cluster.now() < until => Activity::Off { until },
            Activity::Off { .. } => self.begin_round(cluster, index),
            Activity::Querying(stage, responses) => self.query_or_decide(cluster, index, stage, responses),
            Activity::Creating => self.write(cluster, index, "creation interrupted", |cluster| {
                formation::create(&cluster.config, &disk, &mut cluster.random).is_ok()
            }),
            Activity::Opening if !unready(cluster).is_empty() => Activity::Opening,
            Activity::Opening => {
                let node = Node { peer_address: declaration.own, ..Node::default() };
                propose(cluster, 1, Change::Init { id: 1, node, groups: STREAM_GROUPS })
            }
            Activity::Requesting { sponsor } => {
                let running = self.machines[sponsor].node.and_then(|node| Some((node, cluster.up.get(&node)?)));
                let Some((sponsor, process)) = running else { return self.begin_round(cluster, index) };
                match process.threadless.core().sponsor().admit(&declaration.own, &declaration.peers) {
                    Ok(change) => return propose(cluster, sponsor, change),
                    Err(Refusal::WouldLose(..)) => cluster.trace.count("replacement would lose data"),
                    Err(_) => {}
                }
                self.begin_round(cluster, index)
            }
            Activity::Proposed { sponsor, change, token, until } => match self.results.remove(&token) {
                Some(_) if self.has_faults && cluster.chance(25) => {
                    cluster.trace.count("admission lost");
                    self.power_off(cluster, index)
                }
                Some(result) if cluster.up.contains_key(&sponsor) => {
                    self.machines[index].admitted(cluster, sponsor, &change, result)
                }
                None if cluster.now() < until => Activity::Proposed { sponsor, change, token, until },
                _ => self.power_off(cluster, index),
            },
            Activity::Storing(admission) => {
                self.write(cluster, index, "join interrupted", |_| admission.store(&disk, data(), "", false).is_ok())
            }
            Activity::Member => {
                let core = node.and_then(|node| cluster.up.get(&node)).map(|process| process.threadless.core());
                if !self.machines[index].serves()
                    && core.is_some_and(|core| core.sponsor().has_replicas(declaration.peers.len()))
                {
                    forming::set(&disk, data(), false).expect("a healthy disk");
                }
                Activity::Member
            }
        }
    }

    fn query_or_decide(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
        stage: Stage,
        mut responses: Responses,
    ) -> Activity {
        let declaration = &self.machines[index].declaration;
        if let Some(peer) = cluster.pick(declaration.others().filter(|peer| !responses.contains_key(*peer)).collect()) {
            let other = self.find(index, peer).map(|other| &self.machines[other]);
            let presence = |other: &Machine| {
                Some(Presence { stage: other.stage(cluster)?, declaration: other.declaration.clone() })
            };
            responses.insert(peer.clone(), other.and_then(presence).ok_or_else(String::new));
            return Activity::Querying(stage, responses);
        }
        match declaration.next_step(stage == Stage::Single, &responses) {
            Ok(Step::Create) => Activity::Creating,
            Ok(Step::Init) => {
                self.open(cluster, index);
                Activity::Opening
            }
            Ok(Step::Join(peer)) => match self.find(index, &peer) {
                Some(sponsor) => Activity::Requesting { sponsor },
                None => self.begin_round(cluster, index),
            },
            Err(_) => self.begin_round(cluster, index),
        }
    }

    fn begin_round(&mut self, cluster: &mut Cluster, index: usize) -> Activity {
        let stage = formation::stored_stage(&self.machines[index].disk, data()).expect("a usable directory");
        if !matches!(stage, Stage::Member { .. }) {
            return Activity::Querying(stage, Responses::new());
        }
        self.open(cluster, index);
        Activity::Member
    }

    fn open(&mut self, cluster: &mut Cluster, index: usize) {
        let machine = &mut self.machines[index];
        let file = ClusterFile::read(&machine.disk, data()).expect("an intact file").expect("a data directory");
        self.cluster_ids.insert(file.cluster_id);
        machine.node = Some(file.node.0);
        cluster.disks.insert(file.node.0, machine.disk.clone());
        cluster.schedule.after(1, Event::Start(file.node.0));
    }

    /// Writes to a machine's directory, where the power may fail at any disk operation.
    fn write(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
        event: &'static str,
        write: impl FnOnce(&mut Cluster) -> bool,
    ) -> Activity {
        let disk = self.machines[index].disk.clone();
        if self.has_faults && cluster.chance(50) {
            disk.stop_at(disk.operations() + cluster.random.below(30));
            if !write(cluster) {
                cluster.trace.count(event);
            }
            return self.power_off(cluster, index);
        }
        assert!(write(cluster), "a healthy disk failed after: {event}");
        self.begin_round(cluster, index)
    }
}

impl Machine {
    /// Its response to a query.
    fn stage(&self, cluster: &Cluster) -> Option<Stage> {
        match &self.activity {
            Activity::Off { .. } | Activity::Opening | Activity::Proposed { change: Change::Init { .. }, .. } => None,
            Activity::Querying(stage, _) => Some(stage.clone()),
            Activity::Creating => Some(Stage::Empty),
            Activity::Requesting { .. } | Activity::Proposed { .. } | Activity::Storing(_) => Some(Stage::Joining),
            Activity::Member => {
                let node = &cluster.up.get(&self.node?)?.threadless;
                Some(Stage::Member { cluster_id: node.cluster_id().to_owned(), leads: node.core().sponsor().leads() })
            }
        }
    }

    fn serves(&self) -> bool {
        matches!(self.activity, Activity::Member) && !forming::is_set(&self.disk, data()).expect("a healthy disk")
    }

    /// Acts on the result of the change that makes it a member.
    fn admitted(&self, cluster: &mut Cluster, sponsor: u64, change: &Change, result: u64) -> Activity {
        let (node, generation) = if let Change::Supersede(id, _) = change { (*id, result) } else { (result, 0) };
        let threadless = &cluster.up[&sponsor].threadless;
        let members = threadless.core().routes().topology.members().map(|(id, node)| (id, node.peer_address.clone()));
        let addresses = members.chain([(node, self.declaration.own.clone())]).collect();
        let member = Member { secret: [0; 32], listen: String::new(), addresses, pds_node: 1, generation };
        let cluster_id = threadless.cluster_id().to_owned();
        if matches!(change, Change::Init { .. }) {
            member.write(&self.disk, data()).expect("a healthy disk");
            cluster.request(node, |_| Input::Member(member.addresses));
            return Activity::Member;
        }
        cluster.note(if generation > 0 { "predecessor fenced" } else { "joined" }, node);
        let invitation = Invitation { cluster_id, node, groups: STREAM_GROUPS, member, accepted_secrets: Vec::new() };
        let is_forming = forming::is_set(&cluster.disks[&sponsor], data()).expect("a healthy disk");
        Activity::Storing(Box::new(Admission::new(invitation, is_forming)))
    }
}
