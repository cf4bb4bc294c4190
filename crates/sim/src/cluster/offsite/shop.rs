//! The workload: appends orders to streams, and sends a job for each one that is acknowledged, as an outbox does.

use super::extras::Extras;
use crate::cluster::faults::{change_topology, grow_cluster, heal};
use crate::cluster::recovery::{CONTENT_TYPE, NoClients, queue};
use crate::cluster::streams::read;
use crate::cluster::world::{Cluster, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::Checked;
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Random as _};
use highwater_cluster::{Change, SpoolChange};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal};
use highwater_queue::api::Manage;
use highwater_queue::{Batch, Content, Message, Request, Response, Settings};
use highwater_stream::{Append, Create, Operation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PATHS: [&str; 4] = ["b/a", "b/b", "b/c", "b/d"];
const SPOOL: u32 = 1;
/// Every record is this and its number, repeated.
pub(super) const MARK: &[u8; 8] = b"<secret>";
const RECORD_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// In this stream group.
    Order(u32, u64),
    Job(u64),
}

#[derive(Default)]
pub(super) struct Shop {
    pub is_open: bool,
    pub extras: Option<Extras>,
    pub acknowledged: BTreeSet<Item>,
    pending: BTreeMap<u64, Item>,
    /// The request of the uploader that is in flight, and its response.
    pub awaited: Option<(u64, Option<Answer>)>,
}

fn record(number: u64) -> Bytes {
    [*MARK, number.to_le_bytes()].concat().repeat(RECORD_BYTES / 16).into()
}

fn number_of(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.last_chunk()?)).filter(|number| record(*number) == bytes)
}

pub(super) fn write(token: u64, path: &str, operation: Operation) -> Input<u64> {
    Input::Write { token, proposal: Proposal::new(Millis(0), path.to_owned(), operation) }
}

/// Grows the cluster to its size, and creates the streams and the queue.
pub(super) fn set_up(cluster: &mut Cluster) -> Checked {
    if cluster.size > 1 {
        grow_cluster(cluster, &mut NoClients)?;
    }
    let create = SpoolChange::Create {
        account: String::new(),
        name: "s".to_owned(),
        replicas: cluster.size,
        sync: cluster.size / 2,
    };
    change_topology(cluster, &mut NoClients, &Change::Spool(create))?;
    let nodes = cluster.disks.keys().copied().collect();
    change_topology(cluster, &mut NoClients, &Change::Spool(SpoolChange::Activate(SPOOL, nodes)))?;
    queue(cluster, &Request::Manage(Manage::Put { settings: Settings::default(), unlisted: false }))?;
    for path in PATHS {
        let create = Create::plain(CONTENT_TYPE, Incarnation::issue(&mut cluster.random), Bytes::new());
        let input = |token| write(token, path, Operation::Create(create.clone()));
        let accept = |_: &_, answer| matches!(answer, Answer::Write(Ok(_))).then_some(());
        cluster.call(&mut NoClients, group_of(path, STREAM_GROUPS).0, input, accept)?;
    }
    heal(cluster, &mut NoClients)
}

/// Reads every order and job of a restored server. A stream with lost bytes yields none.
pub(super) fn contents(cluster: &mut Cluster) -> Checked<BTreeSet<Item>> {
    let mut items = BTreeSet::new();
    for path in PATHS {
        let group = group_of(path, STREAM_GROUPS).0;
        let whole = cluster.call(
            &mut NoClients,
            group,
            |token| read(token, path, 0, true),
            |threadless, answer| match answer {
                Answer::Read(Ok(Ok(located))) => {
                    Some(threadless.fetch(located).map(|read| read.body).unwrap_or_default())
                }
                _ => None,
            },
        )?;
        items.extend(whole.chunks(RECORD_BYTES).filter_map(number_of).map(|number| Item::Order(group, number)));
    }
    items.extend(jobs(cluster)?);
    Ok(items)
}

pub(super) fn jobs(cluster: &mut Cluster) -> Checked<BTreeSet<Item>> {
    let mut items = BTreeSet::new();
    change_topology(cluster, &mut NoClients, &Change::AcceptSingleCopy)?;
    let mut from = 0;
    while let Response::Messages(messages, _) = queue(cluster, &Request::Browse { state: None, from, limit: 100 })?
        && let Some(last) = messages.last()
    {
        from = last.id + 1;
        items.extend(messages.iter().filter_map(|message| number_of(&message.content.body)).map(Item::Job));
    }
    Ok(items)
}

impl Shop {
    pub fn send_job(&mut self, cluster: &mut Cluster, number: u64) {
        let Some(primary) = cluster.leader(spool_partition(SPOOL)) else { return };
        let message = Message { content: Content { body: record(number), ..Content::default() }, ..Message::default() };
        let request = Request::Send(Batch::new(vec![message]).expect("a valid message"));
        let send = |token| Input::Queue { token, spool: SPOOL, queue: "q".to_owned(), request };
        self.pending.insert(cluster.request(primary, send), Item::Job(number));
    }
}

impl Workload for Shop {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        let path = PATHS[cluster.random.below(4) as usize];
        let group = group_of(path, STREAM_GROUPS).0;
        if let Some(node) = cluster.leader(group).filter(|_| self.is_open && cluster.chance(40)) {
            let number = cluster.random.next_u64();
            let append = Operation::Append(Append::plain(CONTENT_TYPE, record(number)));
            self.pending.insert(cluster.request(node, |token| write(token, path, append)), Item::Order(group, number));
        }
        let Some(extras) = self.extras.as_mut().filter(|_| self.is_open) else { return Ok(()) };
        if cluster.chance(20) {
            extras.begin_fork(cluster, path);
        }
        extras.pds.act(cluster)
    }

    fn poll(&mut self, cluster: &mut Cluster) -> Checked {
        self.extras.as_mut().map_or(Ok(()), |extras| extras.pds.poll(cluster))
    }

    fn is_served(&self) -> bool {
        self.extras.as_ref().is_none_or(|extras| extras.pds.is_served())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        if let Some((_, response)) = self.awaited.as_mut().filter(|(awaited, _)| *awaited == token) {
            *response = Some(answer);
            return Ok(());
        }
        if let Some(extras) = &mut self.extras {
            extras.continue_fork(cluster, token, &answer);
        }
        let is_acknowledged = match answer {
            Answer::Write(Ok(written)) => written.result.is_ok(),
            Answer::Queue(Ok(located)) => {
                cluster.up[&node].threadless.fetch_messages(located).is_ok_and(|sent| sent.result.is_ok())
            }
            _ => false,
        };
        let Some(item) = self.pending.remove(&token).filter(|_| is_acknowledged) else { return Ok(()) };
        self.acknowledged.insert(item);
        if let Item::Order(_, number) = item {
            self.send_job(cluster, number);
        }
        Ok(())
    }

    fn finish(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }
}
