//! A cluster simulation scenario with large appends on slow links, beside the small writes of another workload.

use super::faults::{grow_cluster, heal};
use super::links::LinkOptions;
use super::world::{Cluster, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::{Incarnation, Millis};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal};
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
    workload.finish(cluster)
}
