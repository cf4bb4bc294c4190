//! Builds the requests of a database, each with its partition, and creates what they refer to.

use super::ledger::{Job, Ledger};
use super::link::CLUSTER_ID;
use crate::cluster::faults::{change_topology, heal};
use crate::cluster::recovery::NoClients;
use crate::cluster::world::{Cluster, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::Checked;
use bytes::Bytes;
use highwater_api::copies::Exchange;
use highwater_base::{Digest, GroupId, Incarnation, Millis, Offset};
use highwater_cluster::{Change, SpoolChange};
use highwater_node::ReadRequest;
use highwater_node::api::route::group_of;
use highwater_node::shard::request::{self, Request};
use highwater_node::shard::{Answer, Input, Proposal};
use highwater_queue::api::Manage;
use highwater_queue::message::Origin;
use highwater_queue::{Batch, Content, Message, Request as QueueRequest, Settings, limits};
use highwater_sqlite::batch::{CONTENT_TYPE, PRODUCER_ID};
use highwater_sqlite::bind::BoundStream;
use highwater_sqlite::outbox::{machine, message};
use highwater_stream::{Append, Create, Operation, ProducerKey, ReadFrom};

// The extension does not link the queue crate, so it repeats these limits.
const _: () = assert!(
    message::MESSAGE_BYTES_MAX == limits::MESSAGE_BYTES_MAX
        && message::ATTRIBUTES_MAX == limits::ATTRIBUTES_MAX
        && message::LABEL_CHARS_MAX == limits::LABEL_CHARS_MAX
        && message::NAME_BYTES_MAX == limits::NAME_BYTES_MAX
        && message::PRIORITY_MAX == limits::PRIORITY_MAX as i64
        && message::SECONDS_MAX == limits::RETENTION_SECONDS_MAX as i64
        && machine::BATCH_ROWS_MAX == limits::BATCH_MAX
);

const SPOOL: u32 = 1;
/// `late` is missing at first. `small` holds fewer messages than a batch may have.
pub(super) const QUEUES: [&str; 3] = ["large", "late", "small"];
const SMALL_MESSAGES_MAX: u64 = 4;

type Routed = (u32, Request);

fn group(stream: &BoundStream) -> u32 {
    group_of(&stream.url, STREAM_GROUPS).0
}

pub(super) fn head(stream: &BoundStream) -> Routed {
    (group(stream), request::Head { path: stream.url.clone(), at: Millis(0) }.into())
}

pub(super) fn read(stream: &BoundStream, at: Offset, length_max: u64) -> Routed {
    read_from(stream, ReadFrom::At(at), length_max)
}

pub(super) fn stream_end(stream: &BoundStream) -> Routed {
    read_from(stream, ReadFrom::Now, 1)
}

fn read_from(stream: &BoundStream, from: ReadFrom, length_max: u64) -> Routed {
    let request = ReadRequest {
        path: stream.url.clone(),
        incarnation: Some(stream.incarnation),
        from,
        length_max,
        leader: true,
        wait_ms: None,
    };
    (group(stream), request::Read { request }.into())
}

pub(super) fn write(stream: &BoundStream, operation: Operation) -> Routed {
    (group(stream), Proposal::new(Millis(0), stream.url.clone(), operation).into())
}

pub(super) fn append(stream: &BoundStream, epoch: u64, seq: u64, body: Vec<u8>) -> Routed {
    let producer = Some(ProducerKey { id: PRODUCER_ID.to_owned(), epoch, seq, digest: Some(Digest::of(&body)) });
    let append = Append { incarnation: Some(stream.incarnation), producer, ..Append::plain(CONTENT_TYPE, body.into()) };
    write(stream, Operation::Append(append).under((seq == 0).then_some(epoch)))
}

pub(super) fn copies(stream: &BoundStream, exchange: Exchange) -> Routed {
    (group(stream), request::Copies { group: GroupId(group(stream)), exchange }.into())
}

fn queue(name: &str, request: QueueRequest) -> Routed {
    (spool_partition(SPOOL), request::Queue { spool: SPOOL, queue: name.to_owned(), request }.into())
}

pub(super) fn send(jobs: &[Job]) -> Routed {
    let message = |(row, _): &Job| {
        let origin = Origin { source: row.stamp.source.clone(), sequence: (row.stamp.commit, row.id as u64) };
        Message { content: Content { origin: Some(Box::new(origin)), ..Content::default() }, ..Message::default() }
    };
    queue(
        &jobs[0].0.queue,
        QueueRequest::Send(Batch::new(jobs.iter().map(message).collect()).expect("the relay keeps to the limits")),
    )
}

pub(super) fn put_queue(name: &str, max_messages: Option<u64>) -> Routed {
    queue(
        name,
        QueueRequest::Manage(Manage::Put {
            settings: Settings { max_messages, ..Settings::default() },
            unlisted: false,
        }),
    )
}

pub(super) fn purge(name: &str) -> Routed {
    queue(name, QueueRequest::Manage(Manage::Purge { clear_dedup: true }))
}

/// Sends an operator's request once, and ignores the response.
pub(super) fn post(cluster: &mut Cluster, (partition, request): Routed) {
    if let Some(node) = cluster.leader(partition) {
        cluster.request(node, |token| Input::request(token, request));
    }
}

/// Repeats an operator's request until it is applied.
pub(super) fn call(cluster: &mut Cluster, workload: &mut dyn Workload, request: impl Fn() -> Routed) -> Checked {
    cluster.call(
        workload,
        request().0,
        |token| Input::request(token, request().1),
        |_, answer| matches!(answer, Answer::Write(Ok(_)) | Answer::Queue(Ok(_))).then_some(()),
    )
}

/// Limits the links between the nodes to 20 Mbit/s, and creates the queues.
pub(super) fn set_up(cluster: &mut Cluster) -> Checked {
    cluster.links.bytes_per_ms = 2_500;
    let create = SpoolChange::Create { account: String::new(), name: "s".to_owned(), replicas: 3, sync: 1 };
    change_topology(cluster, &mut NoClients, &Change::Spool(create))?;
    change_topology(cluster, &mut NoClients, &Change::Spool(SpoolChange::Activate(SPOOL, Vec::new())))?;
    call(cluster, &mut NoClients, || put_queue("large", None))?;
    call(cluster, &mut NoClients, || put_queue("small", Some(SMALL_MESSAGES_MAX)))?;
    heal(cluster, &mut NoClients)
}

pub(super) fn create_database(cluster: &mut Cluster, path: String) -> Checked<Ledger> {
    let incarnation = Incarnation::issue(&mut cluster.random);
    let stream = BoundStream {
        url: path,
        incarnation,
        cluster_id: CLUSTER_ID.to_owned(),
        protocol: highwater_client::PROTOCOL,
        end: Offset(0),
    };
    call(cluster, &mut NoClients, || {
        write(&stream, Operation::Create(Create::plain(CONTENT_TYPE, incarnation, Bytes::new())))
    })?;
    Ok(Ledger::new(stream))
}
