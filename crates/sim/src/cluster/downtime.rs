//! Cluster simulation scenarios in which an outage, or a majority of wrong clocks, passes a stream's expiry.

use super::faults::heal;
use super::recovery::{CONTENT_TYPE, NoClients, PATH, contains, queue, set_up, stream, write};
use super::streams::read;
use super::world::{Cluster, EPOCH, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, Violation, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Random as _};
use highwater_node::api::route::group_of;
use highwater_node::shard::Answer;
use highwater_queue::api::{Description, Manage};
use highwater_queue::{Request, Response, Setting};
use highwater_stream::{Create, Expiry, Operation};

/// The queue's retention, and the life of the stream.
const LIFE_MS: u64 = 60_000;

const DAY_MS: i64 = 86_400_000;

pub(super) fn long_outage(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    queue(cluster, &Request::Manage(Manage::Patch(vec![Setting::RetentionSeconds(LIFE_MS / 1_000)])))?;
    recreate(cluster, LIFE_MS)?;
    let records = write(cluster, "before", 2)?;

    cluster.run_between(0..2_000, &mut NoClients)?;
    let outage_ms = LIFE_MS + cluster.random.below(LIFE_MS);
    stop_serving(cluster, outage_ms);
    cluster.run_for(outage_ms, &mut NoClients)?;
    heal(cluster, &mut NoClients)?;
    cluster.run_for(10_000, &mut NoClients)?;
    let Description { ready, overdue, .. } = describe(cluster)?;
    hold(Invariant::DowntimeDeletesNothing, (ready, overdue) == (2, 2), || {
        format!("of two messages, {ready} are ready and {overdue} overdue")
    })?;
    let kept = read_stream(cluster)?;
    hold(Invariant::DowntimeDeletesNothing, records.iter().all(|record| contains(&kept, record)), || {
        format!("the stream holds {kept:?}")
    })?;

    cluster.run_for(LIFE_MS, &mut NoClients)?;
    let expired = describe(cluster)?.expired;
    hold(Invariant::TimeIsKept, expired == 2, || format!("{expired} of two messages expired after the outage"))
}

/// Two clocks of three are days ahead for a while. Streams from before and after must outlive that.
pub(super) fn corrected_clocks(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    let survives = |cluster: &mut Cluster, records: &[Bytes]| {
        let kept = read_stream(cluster)?;
        hold(Invariant::TimeIsKept, records.iter().all(|record| contains(&kept, record)), || {
            format!("a stream that expires tomorrow holds {kept:?}")
        })
    };
    let mut records = recreate_for_a_day(cluster)?;
    let right = 1 + cluster.random.below(3);
    let jump_ms = cluster.between(2..30) as i64 * DAY_MS;
    cluster.run_between(0..2_000, &mut NoClients)?;
    for error_ms in [jump_ms, -jump_ms] {
        for (_, process) in cluster.up.iter_mut().filter(|(node, _)| **node != right) {
            process.threadless.jump_clock(error_ms);
        }
        cluster.run_between(30_000..35_000, &mut NoClients)?;
        let tomorrow = EPOCH.plus(cluster.now() + DAY_MS.unsigned_abs());
        let follows = cluster.up.values().all(|process| (process.threadless.time() > tomorrow) == (error_ms > 0));
        hold(Invariant::TimeIsKept, follows, || format!("the time did not follow a majority's jump of {error_ms} ms"))?;
        survives(cluster, &records)?;
        records.extend(write(cluster, &format!("at {error_ms}"), 1).map_err(expired_early)?);
    }
    let records = recreate_for_a_day(cluster)?;
    cluster.run_for(2_000, &mut NoClients)?;
    survives(cluster, &records)?;
    // A time that stayed ahead would treat this expiry as part of an outage.
    recreate(cluster, 3_000)?;
    cluster.run_for(10_000, &mut NoClients)?;
    let is_kept = write(cluster, "late", 1).is_ok();
    hold(Invariant::TimeIsKept, !is_kept, || "an expired stream takes appends".to_owned())
}

fn recreate_for_a_day(cluster: &mut Cluster) -> Checked<Vec<Bytes>> {
    let written = recreate(cluster, DAY_MS.unsigned_abs()).and_then(|()| write(cluster, "new", 1));
    written.map_err(expired_early)
}

/// Only the clocks are wrong in this scenario, so they are why a write keeps failing.
fn expired_early(why: Violation) -> Violation {
    Invariant::TimeIsKept.violation(format!("a stream that expires tomorrow is unusable: {why}"))
}

fn recreate(cluster: &mut Cluster, life_ms: u64) -> Checked {
    stream(cluster, &Operation::Delete { incarnation: None })?;
    let expiry = Some(Expiry::At(EPOCH.plus(cluster.now() + life_ms)));
    let create = Create::plain(CONTENT_TYPE, Incarnation::issue(&mut cluster.random), Bytes::new());
    stream(cluster, &Operation::Create(Create { expiry, ..create }))
}

pub(super) fn stop_serving(cluster: &mut Cluster, outage_ms: u64) {
    let nodes = cluster.shuffled_nodes();
    match cluster.random.below(3) {
        0 => nodes.iter().for_each(|node| cluster.crash(*node, true, outage_ms)),
        1 => {
            cluster.note("majority down", 0);
            nodes[1..].iter().for_each(|node| cluster.crash(*node, false, outage_ms));
        }
        _ => {
            cluster.note("all paused", 0);
            let until = cluster.now() + outage_ms;
            cluster.up.values_mut().for_each(|process| process.paused_until = until);
        }
    }
}

pub(super) fn describe(cluster: &mut Cluster) -> Checked<Description> {
    match queue(cluster, &Request::Describe)? {
        Response::Queue(description, _) => Ok(*description),
        other => Err(Invariant::Heals.violation(format!("a description was answered with {other:?}"))),
    }
}

/// Empty if the stream has expired.
fn read_stream(cluster: &mut Cluster) -> Checked<Bytes> {
    let whole = |token| read(token, PATH, 0, true);
    cluster.call(&mut NoClients, group_of(PATH, STREAM_GROUPS).0, whole, |threadless, answer| match answer {
        Answer::Read(Ok(Ok(located))) => Some(threadless.fetch(located).ok()?.body),
        Answer::Read(Ok(Err(_))) => Some(Bytes::new()),
        _ => None,
    })
}
