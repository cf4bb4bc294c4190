//! A cluster simulation scenario in which a stream's retention policy meets faults and a long outage.

use super::downtime::stop_serving;
use super::fault_round::random_fault_round;
use super::faults::heal;
use super::recovery::{NoClients, PATH, set_up, stream, write};
use super::world::{Cluster, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_node::api::route::group_of;
use highwater_node::api::{ReadAnswer, ReadRequest};
use highwater_node::shard::{Answer, Input, request};
use highwater_stream::retention::Policy;
use highwater_stream::{Operation, ReadFrom};

const AGE_MS: u64 = 60_000;
/// More than the size of one record.
const RECORD_BYTES: u64 = 16;

pub(super) fn policies(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    limit_size(cluster)?;
    limit_age(cluster)
}

fn limit_size(cluster: &mut Cluster) -> Checked {
    let max_bytes = cluster.between(50..150);
    set_policy(cluster, Policy { max_bytes: Some(max_bytes), max_age_s: None })?;
    for name in ["first", "second"] {
        let last = write(cluster, name, 20)?.remove(19);
        random_fault_round(cluster, &mut NoClients)?;
        heal(cluster, &mut NoClients)?;
        let kept = read_all(cluster)?.body;
        let fits = (max_bytes..max_bytes + RECORD_BYTES).contains(&(kept.len() as u64));
        hold(Invariant::AcknowledgedIsThere, fits && kept.starts_with(b"<") && kept.ends_with(&last), || {
            format!("a limit of {max_bytes} bytes kept {kept:?}")
        })?;
    }
    Ok(())
}

fn limit_age(cluster: &mut Cluster) -> Checked {
    set_policy(cluster, Policy { max_age_s: Some(AGE_MS / 1_000), max_bytes: None })?;
    let before = read_all(cluster)?.body;
    cluster.run_between(0..10_000, &mut NoClients)?;
    let outage_ms = cluster.between(AGE_MS..2 * AGE_MS);
    stop_serving(cluster, outage_ms);
    cluster.run_for(outage_ms, &mut NoClients)?;
    heal(cluster, &mut NoClients)?;
    cluster.run_for(AGE_MS / 2, &mut NoClients)?;
    let kept = read_all(cluster)?.body;
    hold(Invariant::DowntimeDeletesNothing, kept == before, || format!("an outage left {kept:?} of {before:?}"))?;

    let recent = write(cluster, "recent", 1)?.remove(0);
    cluster.run_for(AGE_MS * 3 / 4, &mut NoClients)?;
    let kept = read_all(cluster)?.body;
    hold(Invariant::TimeIsKept, kept.starts_with(&recent), || format!("an age limit kept {kept:?}"))
}

fn set_policy(cluster: &mut Cluster, policy: Policy) -> Checked {
    let incarnation = read_all(cluster)?.incarnation;
    stream(cluster, &Operation::SetRetention { incarnation, policy, boundaries: Vec::new() })
}

fn read_all(cluster: &mut Cluster) -> Checked<ReadAnswer> {
    let request = ReadRequest {
        path: PATH.to_owned(),
        incarnation: None,
        from: ReadFrom::Start,
        length_max: u64::MAX,
        leader: true,
        wait_ms: None,
    };
    let input = |token| Input::request(token, request::Read { request: request.clone() });
    cluster.call(&mut NoClients, group_of(PATH, STREAM_GROUPS).0, input, |threadless, answer| match answer {
        Answer::Read(Ok(Ok(located))) => threadless.fetch(located).ok(),
        _ => None,
    })
}
