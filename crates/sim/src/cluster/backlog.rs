//! A cluster simulation scenario with a backlog so large that any step which visits every message is noticed.

use super::downtime::describe;
use super::faults::{change_topology, heal};
use super::recovery::{NoClients, SPOOL, queue, set_up};
use super::world::{Cluster, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_cluster::{Change, SpoolChange};
use highwater_queue::api::{Delivery, Manage, Receive, Settle};
use highwater_queue::{Batch, Content, Message, Request, Response, Setting};

const MESSAGES: u64 = 150_000;
/// Less than one unit of work for each message.
const STEP_MS_MAX: usize = 140;

pub(super) fn large_backlog(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    cluster.config.wal_segment_bytes = 1 << 20;
    cluster.config.wal_bytes_max = 16 << 20;
    cluster.config.checkpoint_bytes = 1 << 20;
    set_up(cluster)?;
    cluster.checks_state = false;
    for phase in [fill, hand_over, lose_primary, compact, empty] {
        phase(cluster)?;
        let longest = cluster.longest_step_ms;
        hold(Invariant::StepsAreShort, longest <= STEP_MS_MAX, || format!("a step took {longest} ms"))?;
    }
    cluster.checks_state = true;
    cluster.run_for(2_000, &mut NoClients)?;
    let copies = cluster.up.values().flat_map(|process| process.threadless.core().spools());
    let states = Vec::from_iter(copies.map(|(_, machine, _)| machine.fingerprint()));
    hold(Invariant::ReplicasAgree, states.iter().all(|state| *state == states[0]), || format!("{states:?}"))
}

fn fill(cluster: &mut Cluster) -> Checked {
    let groups = if cluster.chance(50) { 1_000 } else { MESSAGES };
    cluster.note("backlog with groups", groups);
    let message = |number: u64| {
        // Only the messages that are received later are large enough to be worth a compaction.
        let body = number.to_le_bytes().repeat(if number < 3_000 { 32 } else { 1 }).into();
        let content = Content { group: Some((number % groups).to_string()), body, ..Content::default() };
        Message { content, ..Message::default() }
    };
    for first in (0..MESSAGES).step_by(100) {
        let batch = Batch::new((first..first + 100).map(message).collect()).expect("valid messages");
        queue(cluster, &Request::Send(batch))?;
    }
    check_ready(cluster, MESSAGES)
}

fn check_ready(cluster: &mut Cluster, expected: u64) -> Checked {
    let ready = describe(cluster)?.ready;
    hold(Invariant::AcknowledgedIsThere, ready == expected, || format!("{ready} messages are ready, not {expected}"))
}

fn epoch(cluster: &Cluster) -> u64 {
    let topologies = cluster.up.values().map(|process| &process.threadless.core().routes().topology);
    topologies.map(|topology| topology.spools.by_number[&SPOOL].epoch).max().unwrap_or(0)
}

fn hand_over(cluster: &mut Cluster) -> Checked {
    let (_, followers) = cluster.replicas(spool_partition(SPOOL));
    let before = epoch(cluster);
    cluster.note("backlog handed over", followers[0]);
    change_topology(cluster, &mut NoClients, &Change::Spool(SpoolChange::HandOver(SPOOL, followers[0])))?;
    cluster.run_for(5_000, &mut NoClients)?;
    let elections = epoch(cluster) - before;
    hold(Invariant::StepsAreShort, elections == 1, || format!("a handover took {elections} elections"))?;
    check_ready(cluster, MESSAGES)
}

fn lose_primary(cluster: &mut Cluster) -> Checked {
    let (primary, _) = cluster.replicas(spool_partition(SPOOL));
    cluster.crash(primary, true, 3_000);
    heal(cluster, &mut NoClients)
}

fn messages(cluster: &mut Cluster, request: &Request) -> Checked<Vec<Delivery>> {
    match queue(cluster, request)? {
        Response::Messages(messages, _) => Ok(messages),
        other => Err(Invariant::Heals.violation(format!("{request:?} gave {other:?}"))),
    }
}

/// Leaves one message in a hundred, and checks that another primary finds those after a compaction.
fn compact(cluster: &mut Cluster) -> Checked {
    let mut survivors = Vec::new();
    for _ in 0..30 {
        let received = messages(cluster, &Request::Receive(Receive { max: 100, ..Receive::default() }))?;
        let leases = received.iter().filter_map(|message| message.lease.clone());
        let mut operations = Vec::from_iter(leases.map(|(token, _)| (token, Settle::Ack)));
        operations[0].1 = Settle::Snooze(30);
        queue(cluster, &Request::Settle(operations))?;
        survivors.push(received[0].clone());
    }
    for _ in 0..10 {
        cluster.run_for(1_000, &mut NoClients)?;
        if let Response::Compaction(compaction) = queue(cluster, &Request::PlanCompaction)? {
            queue(cluster, &Request::Compact(compaction))?;
            cluster.trace.count("backlog compacted");
        }
    }
    lose_primary(cluster)?;
    for survivor in survivors {
        let found = messages(cluster, &Request::Peek(survivor.id))?;
        hold(Invariant::AcknowledgedIsThere, found[0].content == survivor.content, || format!("{found:?}"))?;
    }
    Ok(())
}

fn empty(cluster: &mut Cluster) -> Checked {
    if cluster.chance(50) {
        cluster.note("backlog purged", 0);
        queue(cluster, &Request::Manage(Manage::Purge { clear_dedup: false }))?;
    } else {
        cluster.run_for(60_000, &mut NoClients)?;
        cluster.note("backlog expired", 0);
        queue(cluster, &Request::Manage(Manage::Patch(vec![Setting::RetentionSeconds(60)])))?;
    }
    cluster.run_between(0..200, &mut NoClients)?;
    lose_primary(cluster)?;
    cluster.run_for(60_000, &mut NoClients)?;
    check_ready(cluster, 0)
}
