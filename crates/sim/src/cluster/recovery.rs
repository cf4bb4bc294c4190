//! Cluster simulation scenarios of disasters (a lost majority, an unnoticed disk rollback) in which acknowledged writes
//! survive on one node only. Those writes must be served again or kept for export.

use super::faults::{change_topology, grow_cluster, heal, provision};
use super::streams::read;
use super::world::{Cluster, DATA, Event, STREAM_GROUPS, Workload, config, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{GroupId, Incarnation, Millis, Random as _};
use highwater_cluster::{Change, SpoolChange};
use highwater_disk::{Disk, OpenMode, SimDisk, create_directory_durably};
use highwater_node::api::route::group_of;
use highwater_node::disaster_recovery::Plan;
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_queue::api::Manage;
use highwater_queue::{Batch, Content, Message, Request, Response, Settings};
use highwater_stream::{Append, Create, Operation};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) const PATH: &str = "b/a";
pub(super) const CONTENT_TYPE: &str = "application/octet-stream";
pub(super) const SPOOL: u32 = 1;

/// Longer than any run.
const FOREVER_MS: u64 = 3_600_000;

/// No background clients: each scenario makes its own writes.
#[derive(Default)]
pub(super) struct NoClients;

impl Workload for NoClients {
    fn act(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }

    fn response(&mut self, _: &mut Cluster, _: u64, _: u64, _: Answer) -> Checked {
        Ok(())
    }

    fn finish(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }
}

pub(super) fn stream(cluster: &mut Cluster, operation: &Operation) -> Checked {
    let write = |token| Input::request(token, Proposal::new(Millis(0), PATH.to_owned(), operation.clone()));
    let accept = |_: &_, answer| matches!(answer, Answer::Write(Ok(written)) if written.result.is_ok()).then_some(());
    cluster.call(&mut NoClients, group_of(PATH, STREAM_GROUPS).0, write, accept)
}

pub(super) fn queue(cluster: &mut Cluster, request: &Request) -> Checked<Response> {
    let input =
        |token| Input::request(token, request::Queue { spool: SPOOL, queue: "q".to_owned(), request: request.clone() });
    cluster.call(&mut NoClients, spool_partition(SPOOL), input, |threadless, answer| match answer {
        Answer::Queue(Ok(located)) => threadless.fetch_messages(located).ok()?.result.ok(),
        _ => None,
    })
}

/// Three nodes with one stream and one queue.
pub(super) fn set_up(cluster: &mut Cluster) -> Checked {
    cluster.size = 3;
    grow_cluster(cluster, &mut NoClients)?;
    let create = SpoolChange::Create { account: String::new(), name: "s".to_owned(), replicas: 3, sync: 1 };
    change_topology(cluster, &mut NoClients, &Change::Spool(create))?;
    change_topology(cluster, &mut NoClients, &Change::Spool(SpoolChange::Activate(SPOOL, Vec::new())))?;
    queue(cluster, &Request::Manage(Manage::Put { settings: Settings::default(), unlisted: false }))?;
    let incarnation = Incarnation::issue(&mut cluster.random);
    stream(cluster, &Operation::Create(Create::plain(CONTENT_TYPE, incarnation, Bytes::new())))?;
    heal(cluster, &mut NoClients)
}

/// Writes records to the stream and the queue, and returns them.
pub(super) fn write(cluster: &mut Cluster, name: &str, count: u64) -> Checked<Vec<Bytes>> {
    let records = Vec::from_iter((0..count).map(|number| Bytes::from(format!("<{name} {number}>"))));
    for record in &records {
        stream(cluster, &Operation::Append(Append::plain(CONTENT_TYPE, record.clone())))?;
        let message = Message { content: Content { body: record.clone(), ..Content::default() }, ..Message::default() };
        queue(cluster, &Request::Send(Batch::new(vec![message]).expect("a valid message")))?;
    }
    Ok(records)
}

/// The bytes of the stream and of the queue's messages.
fn read_contents(cluster: &mut Cluster) -> Checked<[Vec<u8>; 2]> {
    let whole = |token| read(token, PATH, 0, true);
    let stream =
        cluster.call(&mut NoClients, group_of(PATH, STREAM_GROUPS).0, whole, |threadless, answer| match answer {
            Answer::Read(Ok(Ok(located))) => threadless.fetch(located).ok(),
            _ => None,
        })?;
    let mut bodies = Vec::new();
    if let Response::Messages(messages, _) = queue(cluster, &Request::Browse { state: None, from: 0, limit: 100 })? {
        messages.iter().for_each(|message| bodies.extend_from_slice(&message.content.body));
    }
    Ok([stream.body.to_vec(), bodies])
}

pub(super) fn contains(bytes: &[u8], record: &[u8]) -> bool {
    bytes.windows(record.len()).any(|window| window == record)
}

fn check_served(cluster: &mut Cluster, records: &[Bytes]) -> Checked {
    let served = read_contents(cluster)?;
    let missing = records.iter().find(|record| !served.iter().all(|bytes| contains(bytes, record)));
    hold(Invariant::AcknowledgedIsThere, missing.is_none(), || format!("{missing:?} is missing"))
}

/// Moves a node's copy of the stream into a data file, and flips a bit of `record` there.
fn corrupt(cluster: &mut Cluster, node: u64, record: &[u8]) -> Checked {
    let group = group_of(PATH, STREAM_GROUPS).0;
    cluster.request(node, |token| Input::request(token, request::Export { group: GroupId(group) }));
    cluster.run_for(500, &mut NoClients)?;
    let (disk, prefix) = (cluster.disks[&node].clone(), format!("{DATA}/store/g{group}"));
    for (path, bytes) in disk.files().into_iter().filter(|(path, _)| path.to_string_lossy().starts_with(&prefix)) {
        if let Some(at) = bytes.windows(record.len()).position(|window| window == record) {
            disk.flip_bit(&path, at as u64).expect("the file exists");
            cluster.note("bad block", node);
        }
    }
    Ok(())
}

/// Copies a stopped node's data directory to another disk.
fn mount(from: &SimDisk, to: &SimDisk, at: &Path) -> std::io::Result<()> {
    for (path, bytes) in from.files() {
        let path = at.join(path.strip_prefix(DATA).expect("a file of the data directory"));
        create_directory_durably(to, path.parent().expect("a directory"))?;
        to.open(&path, OpenMode::CreateNew)?.write_at(&bytes, 0)?;
    }
    Ok(())
}

fn draw_nodes(cluster: &mut Cluster) -> [u64; 3] {
    cluster.shuffled_nodes().try_into().expect("three nodes")
}

/// A rebuild from a leader with a bad block, and then a recovery from two survivors of which one lags.
pub(super) fn lost_majority(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    let count = cluster.between(1..6);
    let mut records = write(cluster, "early", count)?;
    let damaged = cluster.pick(records.clone()).expect("there are records");
    if cluster.chance(50) {
        let (leader, followers) = cluster.replicas(group_of(PATH, STREAM_GROUPS).0);
        corrupt(cluster, leader, &damaged)?;
        cluster.crash(followers[0], true, 1);
        provision(cluster, followers[0]);
        heal(cluster, &mut NoClients)?;
        check_served(cluster, &records)?;
    }
    cluster.run_between(500..1_500, &mut NoClients)?;
    let [own, other, _] = draw_nodes(cluster);
    if cluster.chance(30) {
        corrupt(cluster, own, &damaged)?;
    } else {
        cluster.crash(own, true, FOREVER_MS);
        let count = cluster.between(1..9);
        records.extend(write(cluster, "late", count)?);
    }
    (1..=3).for_each(|node| cluster.crash(node, true, FOREVER_MS));

    let (disk, mounted) = (cluster.disks[&own].clone(), PathBuf::from("/mnt"));
    mount(&cluster.disks[&other], &disk, &mounted).expect("a healthy disk");
    let failed = |error: String| Invariant::RestartAgrees.violation(format!("the recovery failed: {error}"));
    let plan = Plan::new(&config(), &[mounted], &(Arc::new(disk) as Arc<dyn Disk>), &mut cluster.random);
    let plan = plan.map_err(|error| failed(error.to_string()))?;
    plan.execute(&mut cluster.random, &mut |_, _| {}).map_err(|error| failed(error.to_string()))?;
    cluster.note("recovered", own);
    cluster.disks.retain(|node, _| *node == own);
    // The recovered node begins a new history, in which terms repeat.
    cluster.tampered.insert(own);
    cluster.schedule.after(1, Event::Start(own));
    change_topology(cluster, &mut NoClients, &Change::AcceptSingleCopy)?;
    records.extend(write(cluster, "alone", 1)?);
    // No control replica has ever listed the queue.
    let listed = cluster.up[&own].threadless.core().routes().topology.spools.of_queue("", "q");
    hold(Invariant::AcknowledgedIsThere, listed == Some(SPOOL), || format!("the queue is listed in {listed:?}"))?;
    check_served(cluster, &records)
}

/// Two nodes acknowledge writes. One is rolled back and forms a majority with the third, and the other returns later.
pub(super) fn unnoticed_rollback(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    set_up(cluster)?;
    let [holder, victim, lagging] = draw_nodes(cluster);
    cluster.run_between(0..1_000, &mut NoClients)?;
    cluster.crash(lagging, true, FOREVER_MS);
    let early = write(cluster, "early", 1)?;
    cluster.run_between(0..1_000, &mut NoClients)?;
    let old = cluster.disks[&victim].fork(cluster.random.next_u64());
    // No later write carries the commit index of a single one to the disk.
    let lost_count = if cluster.chance(50) { 1 } else { cluster.between(2..7) };
    if lost_count == 1 {
        cluster.trace.count("only the last write lost");
    }
    let lost = write(cluster, "lost", lost_count)?;
    let create = |name: String| SpoolChange::Create { account: String::new(), name, replicas: 1, sync: 0 };
    for number in (0..lost_count).rev() {
        change_topology(cluster, &mut NoClients, &Change::Spool(create(format!("lost-spool-{number}"))))?;
    }
    // An idle replica stores its commit index within a second.
    cluster.run_between(1_000..2_000, &mut NoClients)?;
    cluster.crash(holder, true, FOREVER_MS);
    cluster.crash(victim, true, FOREVER_MS);
    old.power_loss();
    cluster.disks.insert(victim, old);
    cluster.note("rolled back unnoticed", victim);
    cluster.tampered.extend(1..=3);
    cluster.forget_votes(victim);
    cluster.forget_terms();
    // Wait for the packets in flight: one from the holder would reveal the rollback to the victim.
    cluster.run_between(1_000..5_000, &mut NoClients)?;
    for node in [victim, lagging] {
        cluster.schedule.after(cluster.random.below(1_000), Event::Start(node));
    }
    // Fewer or more entries than were lost.
    let count = 1 + cluster.random.below(8);
    let later = write(cluster, "later", count)?;
    cluster.schedule.after(cluster.random.below(2_000), Event::Start(holder));
    let healed = heal(cluster, &mut NoClients);

    let files = cluster.disks[&holder].files();
    let kept = |owner: &str, record: &[u8]| {
        let prefix = format!("{DATA}/divergent/{owner}-");
        files.iter().any(|(path, bytes)| path.to_string_lossy().starts_with(&prefix) && contains(bytes, record))
    };
    let group = format!("g{}", group_of(PATH, STREAM_GROUPS).0);
    let expected = lost.iter().flat_map(|record| [(&*group, &record[..]), ("s1", &record[..])]);
    let missing = expected.chain([("control", &b"lost-spool-0"[..])]).find(|(owner, record)| !kept(owner, record));
    hold(Invariant::LostWritesAreKept, missing.is_none(), || {
        format!("{:?} is gone", missing.map(|(owner, record)| (owner, String::from_utf8_lossy(record))))
    })?;
    healed?;
    check_served(cluster, &[early, later].concat())
}
