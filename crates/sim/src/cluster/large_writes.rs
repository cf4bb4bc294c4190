//! A cluster simulation scenario with large appends on slow links, beside the small writes of another workload.

use super::faults::{grow_cluster, heal};
use super::honesty::FOREVER_MS;
use super::uplink::LinkOptions;
use super::world::{CONTROL_GROUP, Cluster, Event, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::{Incarnation, Millis};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_queue::api::Manage;
use highwater_queue::{Batch, Content, Message, Request, Settings};
use highwater_stream::{Create, Operation};

/// Three of these exceed what a leader has in flight to one follower.
const WRITE_BYTES: u64 = 4 << 20;
const WRITES: u64 = 3;

const TIMEOUT_MS: u64 = 60_000;

pub(super) fn slow_links(cluster: &mut Cluster, workload: &mut dyn Workload, version: u16) -> Checked {
    cluster.size = 3;
    cluster.config.wal_segment_bytes = 2 * WRITE_BYTES;
    cluster.config.wal_bytes_max = 32 * WRITE_BYTES;
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    // 20 to 40 Mbit/s.
    let bytes_per_ms = cluster.between(2_500..5_000);
    cluster.links = LinkOptions { bytes_per_ms, delay_ms: Some(cluster.between(1..41)), version };
    // Leaderships first move to their preferred nodes.
    cluster.run_between(10_000..12_000, workload)?;
    heal(cluster, workload)?;

    let group = cluster.between(0..STREAM_GROUPS.into()) as u32;
    let (leader, followers) = cluster.replicas(group);
    let sent_before = cluster.sent_bytes;
    let paths = (0..).map(|number| format!("large/{number}")).filter(|path| group_of(path, STREAM_GROUPS).0 == group);
    let mut token = 0;
    for path in paths.take(WRITES as usize) {
        let body = vec![7; WRITE_BYTES as usize].into();
        let create = Create::plain("application/octet-stream", Incarnation::issue(&mut cluster.random), body);
        let proposal = Proposal::new(Millis(0), path, Operation::Create(create));
        token = cluster.request(leader, |token| Input::request(token, proposal));
        cluster.run_between(0..300, workload)?;
    }
    if cluster.chance(50) {
        cluster.run_between(0..2_000, workload)?;
        cluster.note("follower restarted during a large write", followers[0]);
        let (is_power_cut, down_ms) = (cluster.chance(50), cluster.between(1..1_000));
        cluster.crash(followers[0], is_power_cut, down_ms);
    }
    let answer = cluster.await_answer(token, TIMEOUT_MS, workload)?;
    let is_written = matches!(&answer, Some(Answer::Write(Ok(written))) if written.result.is_ok());
    hold(Invariant::Heals, is_written, || format!("a large write got {answer:?}"))?;

    cluster.run_for(2 * WRITES * WRITE_BYTES / bytes_per_ms, workload)?;
    let stored = Vec::from_iter(cluster.up.values().map(|process| process.threadless.core().stored_bytes("large")));
    hold(Invariant::ReplicasAgree, stored == [WRITES * WRITE_BYTES; 3], || format!("the nodes hold {stored:?}"))?;
    // Each follower needs the data once, and one that restarted may get it twice.
    let sent = cluster.sent_bytes - sent_before;
    hold(Invariant::Heals, sent < (3 * WRITES + 1) * WRITE_BYTES, || format!("the nodes sent {sent} bytes"))?;
    heal(cluster, workload)?;
    if cluster.leader(spool_partition(1)).is_some() {
        send_large_messages(cluster, workload)?;
    }
    restart_with_lagging_node(cluster, workload)?;
    workload.finish(cluster)
}

/// A node catches up on large entries of every group, and copying one takes longer than an election timeout.
pub(super) fn starved_catch_up(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    const MISSED: u64 = 8;
    cluster.size = 3;
    cluster.config.wal_segment_bytes = 2 * WRITE_BYTES;
    cluster.config.wal_bytes_max = 64 * WRITE_BYTES;
    grow_cluster(cluster, workload)?;
    let lagging = cluster.shuffled_nodes()[0];
    cluster.crash(lagging, true, FOREVER_MS);
    cluster.run_for(5_000, workload)?;
    for number in 0..MISSED {
        let (path, body) = (format!("large/{number}"), vec![7; WRITE_BYTES as usize].into());
        let group = group_of(&path, STREAM_GROUPS).0;
        let create = Create::plain("application/octet-stream", Incarnation::issue(&mut cluster.random), body);
        let proposal = Proposal::new(Millis(0), path, Operation::Create(create));
        let is_written = |_: &_, answer| matches!(answer, Answer::Write(Ok(_))).then_some(());
        cluster.call(workload, group, |token| Input::request(token, proposal.clone()), is_written)?;
    }
    cluster.run_for(6_000, workload)?;

    let terms = |cluster: &Cluster| -> u64 {
        let term = |group| cluster.up.values().map(|node| node.threadless.core().partition_status(group).term).max();
        (0..=CONTROL_GROUP).filter_map(term).sum()
    };
    let (sent_before, terms_before) = (cluster.sent_bytes, terms(cluster));
    cluster.step_bytes_per_ms = WRITE_BYTES as usize / cluster.between(2_000..2_500) as usize;
    cluster.schedule.after(1, Event::Start(lagging));
    heal(cluster, workload)?;
    for _ in 0..60 {
        if cluster.up[&lagging].threadless.core().stored_bytes("large") == MISSED * WRITE_BYTES {
            let (sent, elections) = (cluster.sent_bytes - sent_before, terms(cluster) - terms_before);
            cluster.trace.count("starved node caught up");
            // Each group may hand its leadership back to the node.
            let is_repeated = sent > (MISSED + 2) * WRITE_BYTES || elections > 2 * u64::from(CONTROL_GROUP + 1);
            return hold(Invariant::Heals, !is_repeated, || {
                format!("{sent} bytes were sent, through {elections} elections")
            });
        }
        cluster.run_for(1_000, workload)?;
    }
    Err(Invariant::Heals.violation(format!("node {lagging} has not caught up")))
}

/// Sends to a second queue in the spool that the workload uses most.
fn send_large_messages(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let input = |token, request| Input::request(token, request::Queue { spool: 1, queue: "large".to_owned(), request });
    let is_done = |answer: &Answer| matches!(answer, Answer::Queue(Ok(located)) if located.answer.result.is_ok());
    let create = Request::Manage(Manage::Put { settings: Settings::default(), unlisted: false });
    cluster.call(
        workload,
        spool_partition(1),
        |token| input(token, create.clone()),
        |_, answer| is_done(&answer).then_some(()),
    )?;
    let content = Content { body: vec![7; 200_000].into(), ..Content::default() };
    let batch = Batch::new(vec![Message { content, ..Message::default() }; 5]).expect("valid messages");
    let (primary, _) = cluster.replicas(spool_partition(1));
    let tokens = [(); 6].map(|()| cluster.request(primary, |token| input(token, Request::Send(batch.clone()))));
    let answer = cluster.await_answer(tokens[5], TIMEOUT_MS, workload)?;
    hold(Invariant::Heals, answer.as_ref().is_some_and(is_done), || format!("a large send got {answer:?}"))?;
    heal(cluster, workload)
}

/// After a restart of all nodes, one that missed a few checkpoints gets only the entries that it lacks.
fn restart_with_lagging_node(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let snapshots = |cluster: &Cluster| cluster.trace.coverage().get("snapshot fetched").copied();
    let (snapshots_before, nodes) = (snapshots(cluster), cluster.shuffled_nodes());
    cluster.cut_power(nodes[0], 12_000..13_000);
    cluster.run_for(10_000, workload)?;
    for node in &nodes[1..] {
        cluster.cut_power(*node, 1..1_000);
    }
    heal(cluster, workload)?;
    hold(Invariant::Heals, snapshots(cluster) == snapshots_before, || format!("node {} was rebuilt", nodes[0]))
}
