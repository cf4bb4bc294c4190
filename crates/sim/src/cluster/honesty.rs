//! Compares each node's status with what its clients experience, and its predictions with what a loss then costs.
//!
//! A *probe* is a write to one partition through one node, which forwards it to the leader that it knows.

use super::faults::{change_topology, grow_cluster, heal, isolate, pick_victim};
use super::impairments::{Affected, inject};
use super::world::{CONTROL_GROUP, Cluster, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Random as _};
use highwater_cluster::{Change, SpoolChange};
use highwater_node::api::route::group_of;
use highwater_node::api::{Loss, LossEffect, Problem, Severity};
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_queue::api::Manage;
use highwater_queue::{Batch, Message, Request, Response, Settings};
use highwater_stream::{Create, Operation};
use std::collections::BTreeMap;

/// How long requests may fail, or succeed, before status must agree.
pub(super) const DELAY_MS: u64 = 15_000;
const PROBE_INTERVAL_MS: u64 = 1_000;
const EPISODES: u32 = 3;
pub(super) const FOREVER_MS: u64 = 1 << 40;

/// The `numReplicas` and `numSync` of spools 1 to 4. Spool 5 is never used.
const SPOOLS: [(usize, usize); 4] = [(3, 1), (1, 0), (2, 1), (3, 0)];

/// A node, and a partition.
type Route = (u64, u32);

#[derive(Default)]
pub(super) struct Probes {
    is_running: bool,
    next_round_at: u64,
    /// The route of each request, and when it was sent.
    pending: BTreeMap<u64, (Route, u64)>,
    /// When the latest probe that succeeded was sent.
    succeeded_at: BTreeMap<Route, u64>,
    /// Acknowledged sends, by partition.
    acknowledged: BTreeMap<u32, u64>,
}

fn partitions() -> impl Iterator<Item = u32> {
    0..=spool_partition(SPOOLS.len() as u32)
}

/// A partition's name in problems and losses.
fn scope_of(partition: u32) -> String {
    match partition {
        0..STREAM_GROUPS => "streams".to_owned(),
        CONTROL_GROUP => "control".to_owned(),
        _ => format!("spool s{} of account a", partition - CONTROL_GROUP),
    }
}

fn queue_input(token: u64, partition: u32, request: Request) -> Input<u64> {
    Input::request(token, request::Queue { spool: partition - CONTROL_GROUP, queue: "q".to_owned(), request })
}

fn probe(token: u64, partition: u32, incarnation: Incarnation) -> Input<u64> {
    let proposal = match partition {
        0..STREAM_GROUPS => {
            let path =
                (0..).map(|number| format!("a/{number}")).find(|path| group_of(path, STREAM_GROUPS).0 == partition);
            let create = Create::plain("text/plain", incarnation, Bytes::new());
            Proposal::new(Millis(0), path.expect("some path is in every group"), Operation::Create(create))
        }
        CONTROL_GROUP => Proposal::topology(&Change::SetReplaceAfter(None)),
        _ => {
            let mut message = Message::default();
            message.content.body = Bytes::from_static(b"probe");
            return queue_input(token, partition, Request::Send(Batch::new(vec![message]).expect("a valid message")));
        }
    };
    Input::request(token, proposal)
}

impl Workload for Probes {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        if !self.is_running || cluster.now() < self.next_round_at {
            return Ok(());
        }
        self.next_round_at = cluster.now() + PROBE_INTERVAL_MS;
        for node in Vec::from_iter(cluster.up.keys().copied()) {
            for partition in partitions() {
                let leader = cluster.up[&node].threadless.core().routes().leaders.get(&partition).copied();
                let is_linked = |leader: &u64| {
                    !cluster.blocked_links.contains(&(node, *leader))
                        && !cluster.blocked_links.contains(&(*leader, node))
                        || *leader == node
                };
                if let Some(leader) = leader.filter(is_linked) {
                    let incarnation = Incarnation::issue(&mut cluster.random);
                    let token = cluster.request(leader, |token| probe(token, partition, incarnation));
                    self.pending.insert(token, ((node, partition), cluster.now()));
                }
            }
        }
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let Some((route, sent_at)) = self.pending.remove(&token) else { return Ok(()) };
        let has_succeeded = match answer {
            Answer::Write(written) => written.is_ok(),
            Answer::Topology(changed) => changed.is_ok(),
            Answer::Queue(Ok(located)) => cluster.up.get(&node).is_some_and(|process| {
                process.threadless.fetch_messages(located).is_ok_and(|answer| answer.result.is_ok())
            }),
            _ => false,
        };
        if has_succeeded {
            let latest = self.succeeded_at.entry(route).or_default();
            *latest = sent_at.max(*latest);
            *self.acknowledged.entry(route.1).or_default() += 1;
        }
        Ok(())
    }

    fn finish(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }
}

impl Probes {
    fn has_succeeded_within(&self, route: Route, milliseconds: u64, now: u64) -> bool {
        self.succeeded_at.get(&route).is_some_and(|at| at + milliseconds >= now)
    }

    fn call(&mut self, cluster: &mut Cluster, partition: u32, request: &Request) -> Checked<Response> {
        let input = |token| queue_input(token, partition, request.clone());
        cluster.call(self, partition, input, |threadless, answer| match answer {
            Answer::Queue(Ok(located)) => threadless.fetch_messages(located).ok()?.result.ok(),
            _ => None,
        })
    }
}

pub(super) fn compare_status_with_clients(cluster: &mut Cluster, probes: &mut Probes) -> Checked {
    set_up(cluster, probes)?;
    for _ in 0..EPISODES {
        let running_before = BTreeMap::from_iter(cluster.up.iter().map(|(node, process)| (*node, process.id)));
        let victim = pick_victim(cluster);
        match cluster.draw_kind("outage", 4) {
            0 => cluster.cut_power(victim, DELAY_MS + 3_500..DELAY_MS + 7_000),
            1 => isolate(cluster, victim),
            _ => {}
        }
        for _ in 0..cluster.random.below(3) {
            inject(cluster, &mut Affected::default());
        }
        cluster.run_between(DELAY_MS + 2_000..DELAY_MS + 3_000, probes)?;
        for (node, process) in &cluster.up {
            if running_before.get(node) == Some(&process.id) {
                check_failures_are_named(cluster, probes, *node)?;
            }
        }
        let is_failing = |partition| !probes.has_succeeded_within((1, partition), DELAY_MS, cluster.now());
        if partitions().any(is_failing) {
            cluster.trace.count("requests failed for 15 s");
        }
        cluster.impairments.stalled.clear();
        heal(cluster, probes)?;
        cluster.run_for(DELAY_MS, probes)?;
        check_nothing_is_named(cluster, probes)?;
    }
    check_prediction(cluster, probes)
}

fn set_up(cluster: &mut Cluster, probes: &mut Probes) -> Checked {
    grow_cluster(cluster, probes)?;
    if cluster.size == 5 && cluster.chance(50) {
        cluster.trace.count("five replicas");
        change_topology(cluster, probes, &Change::SetReplicas(5))?;
    }
    for (spool, (replicas, sync)) in (1..).zip(SPOOLS.into_iter().chain([(3, 1)])) {
        let create = SpoolChange::Create { account: "a".to_owned(), name: format!("s{spool}"), replicas, sync };
        change_topology(cluster, probes, &Change::Spool(create))?;
        if spool as usize <= SPOOLS.len() {
            change_topology(cluster, probes, &Change::Spool(SpoolChange::Activate(spool, Vec::new())))?;
            let put = Request::Manage(Manage::Put { settings: Settings::default(), unlisted: false });
            probes.call(cluster, spool_partition(spool), &put)?;
        }
    }
    probes.is_running = true;
    heal(cluster, probes)
}

pub(super) fn problems(cluster: &Cluster, node: u64) -> Vec<Problem> {
    cluster.up[&node].threadless.cluster_status().problems.unwrap_or_default()
}

/// Requests that keep failing must show as an outage, and copies that stay out of reach as a problem of their partition.
fn check_failures_are_named(cluster: &Cluster, probes: &Probes, node: u64) -> Checked {
    let problems = problems(cluster, node);
    let names = |scope: &str, severity: Severity| {
        let covers = |problem: &Problem| [scope, "cluster", &format!("node {node}")].contains(&problem.scope.as_str());
        problems.iter().any(|problem| covers(problem) && problem.severity <= severity)
    };
    for partition in partitions() {
        let scope = scope_of(partition);
        let is_failing = !probes.has_succeeded_within((node, partition), DELAY_MS, cluster.now());
        hold(Invariant::StatusIsHonest, !is_failing || names(&scope, Severity::Outage), || {
            format!("writes to partition {partition} fail through node {node}, which lists {problems:#?}")
        })?;
        let placed = cluster.up[&node].threadless.core().placement(partition).voters;
        let lacks_copy = placed.iter().any(|holder| !cluster.up.contains_key(holder));
        hold(Invariant::StatusIsHonest, !lacks_copy || names(&scope, Severity::Degraded), || {
            format!("partition {partition} lacks a copy, and node {node} lists {problems:#?}")
        })?;
    }
    Ok(())
}

/// Without faults, status may name only a clock that is still wrong.
fn check_nothing_is_named(cluster: &Cluster, probes: &Probes) -> Checked {
    for node in cluster.up.keys() {
        let failing =
            partitions().find(|partition| !probes.has_succeeded_within((*node, *partition), 3_000, cluster.now()));
        hold(Invariant::Heals, failing.is_none(), || format!("writes to {failing:?} fail through node {node}"))?;
        let is_true = |problem: &Problem| match problem.code.as_str() {
            "clock_skewed" => cluster
                .up
                .keys()
                .any(|other| problem.scope == format!("node {other}") && cluster.impairments.clock_error(*other) != 0),
            _ => problem.severity == Severity::Notice,
        };
        let problems = problems(cluster, *node);
        hold(Invariant::StatusIsHonest, problems.iter().all(is_true), || {
            format!("everything works, and node {node} lists {problems:#?}")
        })?;
    }
    Ok(())
}

/// Destroys nodes one by one while the control group has a majority, and compares each loss with its prediction.
fn check_prediction(cluster: &mut Cluster, probes: &mut Probes) -> Checked {
    let mut stopped = Vec::new();
    while !stopped.contains(&CONTROL_GROUP) {
        let victim = cluster.pick(cluster.up.keys().copied().collect()).expect("a node runs");
        let observer = cluster.pick(cluster.up.keys().copied().filter(|node| *node != victim).collect());
        let observer = observer.expect("a majority runs");
        let status = cluster.up[&observer].threadless.cluster_status();
        let predicted = status.nodes.into_iter().find(|node| node.id == victim).map(|node| node.if_lost);
        let predicted = predicted.unwrap_or_default();
        cluster.crash(victim, true, FOREVER_MS);
        cluster.note("destroyed", victim);
        cluster.run_for(2 * DELAY_MS, probes)?;
        let is_stopped = |partition: &u32| !probes.has_succeeded_within((observer, *partition), 5_000, cluster.now());
        let newly_stopped = Vec::from_iter(partitions().filter(is_stopped).filter(|known| !stopped.contains(known)));
        for partition in partitions().filter(|partition| !stopped.contains(partition)) {
            let loss = predicted.iter().find(|loss| loss.scope == scope_of(partition));
            let has_stopped = partitions().any(|other| {
                scope_of(other) == scope_of(partition) && (newly_stopped.contains(&other) || stopped.contains(&other))
            });
            check_loss(cluster, probes, partition, loss, (has_stopped, newly_stopped.contains(&partition)))?;
        }
        stopped.extend(newly_stopped);
    }
    Ok(())
}

/// `service_stopped` covers all stream groups, which share one prediction.
fn check_loss(
    cluster: &mut Cluster,
    probes: &mut Probes,
    partition: u32,
    loss: Option<&Loss>,
    (service_stopped, stopped): (bool, bool),
) -> Checked {
    let stops_writes = loss.is_some_and(|loss| loss.stops_writes);
    hold(Invariant::LossIsPredicted, if stops_writes { service_stopped } else { !stopped }, || {
        format!("partition {partition} has stopped: {stopped}; the prediction was {loss:?}")
    })?;
    if partition <= CONTROL_GROUP {
        return Ok(());
    }
    let has_copy =
        cluster.up.iter().any(|(node, process)| process.threadless.core().peers().replica(*node, partition).is_some());
    let effect = loss.map(|loss| loss.effect);
    hold(Invariant::LossIsPredicted, has_copy != (effect == Some(LossEffect::DataLost)), || {
        format!("partition {partition} has a copy left: {has_copy}; the prediction was {loss:?}")
    })?;
    if !has_copy {
        cluster.trace.count("only copy destroyed");
    }
    let (_, sync) = SPOOLS[(partition - spool_partition(1)) as usize];
    // An asynchronous spool may have lost writes in an earlier episode.
    if !stopped && sync > 0 && effect != Some(LossEffect::RecentWritesLost) {
        let acknowledged = probes.acknowledged.get(&partition).copied().unwrap_or(0);
        let described = probes.call(cluster, partition, &Request::Describe)?;
        let is_whole = matches!(&described, Response::Queue(queue, _) if queue.sent >= acknowledged);
        hold(Invariant::LossIsPredicted, is_whole, || {
            format!("{acknowledged} sends were acknowledged: {described:?}")
        })?;
    }
    Ok(())
}
