//! A cluster simulation scenario in which an outage is longer than a queue's retention and passes a stream's expiry.

use super::faults::heal;
use super::recovery::{CONTENT_TYPE, NoClients, PATH, contains, queue, set_up, stream, write};
use super::streams::read;
use super::world::{Cluster, EPOCH, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Random as _};
use highwater_node::api::route::group_of;
use highwater_node::shard::Answer;
use highwater_queue::api::{Description, Manage};
use highwater_queue::{Request, Response, Setting};
use highwater_stream::{Create, Expiry, Operation};

/// The queue's retention, and the life of the stream.
const LIFE_MS: u64 = 60_000;

pub(super) fn long_outage(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    queue(cluster, &Request::Manage(Manage::Patch(vec![Setting::RetentionSeconds(LIFE_MS / 1_000)])))?;
    stream(cluster, &Operation::Delete { incarnation: None })?;
    let expiry = Some(Expiry::At(EPOCH.plus(cluster.now() + LIFE_MS)));
    let create = Create::plain(CONTENT_TYPE, Incarnation::issue(&mut cluster.random), Bytes::new());
    stream(cluster, &Operation::Create(Create { expiry, ..create }))?;
    let records = write(cluster, "before", 2)?;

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

fn stop_serving(cluster: &mut Cluster, outage_ms: u64) {
    let nodes = Vec::from_iter(cluster.up.keys().copied());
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

fn describe(cluster: &mut Cluster) -> Checked<Description> {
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
