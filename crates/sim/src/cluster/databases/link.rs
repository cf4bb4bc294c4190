//! The link between an application's machine and the cluster: 2 Mbit/s, with outages and lost or late messages.

use crate::cluster::process::Local;
use crate::cluster::world::Cluster;
use crate::wire;
use highwater_api::copies::Update;
use highwater_client::{Answer as Response, HeadAnswer, ReadResponse, WriteKind, Written};
use highwater_node::Unavailable;
use highwater_node::shard::request::Request;
use highwater_node::shard::{Answer, Input};
use std::collections::BTreeMap;

pub(super) const CLUSTER_ID: &str = "simulated";
const BYTES_PER_MS: u64 = 250;
const TIMEOUT_MS: u64 = 2_000;
/// Small, so that large commits span several batches.
const REQUEST_BYTES_MAX: u64 = 8 << 10;

/// The tasks of one database. Each has one request in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Replicator,
    Follower,
    Watcher,
    Relay,
}

/// A response, as the client decodes it.
pub(super) enum Reply {
    Written(Response<Written>),
    Head(HeadAnswer),
    Read(Response<ReadResponse>),
    Copies(Update),
    Sent(Vec<(u64, bool)>),
    /// The queue is missing or full.
    Rejected,
    None,
}

impl Reply {
    pub fn decode(cluster: &Cluster, node: u64, answer: Answer) -> Self {
        let node = &cluster.up[&node].threadless;
        match answer {
            Answer::Write(answer) => Self::Written(wire::written(WriteKind::Keyed, &answer)),
            Answer::Head(answer) => Self::Head(wire::head(CLUSTER_ID, REQUEST_BYTES_MAX, answer)),
            Answer::Read(located) => Self::Read(wire::read_response(located.and_then(|located| match located {
                Ok(located) => node.fetch(located).map(Ok).map_err(|_| Unavailable::GroupRestarting),
                Err(rejection) => Ok(Err(rejection)),
            }))),
            Answer::Copies(Ok(update)) => Self::Copies(update),
            Answer::Queue(Ok(located)) => match located.answer.result {
                Ok(highwater_queue::Response::Sent(sent)) => Self::Sent(sent),
                _ => Self::Rejected,
            },
            _ => Self::None,
        }
    }
}

/// What happens to requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Up,
    Refused,
    /// They time out without arriving.
    Silent,
    /// They are applied, and then time out.
    LosesResponses,
    /// Only the queues can be reached.
    QueuesOnly,
}

struct Call {
    token: u64,
    ends_at: u64,
    reply: Reply,
}

#[derive(Default)]
pub(super) struct Link {
    pub state: State,
    /// The share of requests that arrive after their timeout, and of responses that are lost.
    pub fault_percent: u64,
    calls: BTreeMap<Task, Call>,
    busy_until: u64,
}

impl Link {
    /// Sends a request with a body of `bytes` to the leader of `partition`. Returns its token if it will arrive.
    pub fn send(
        &mut self,
        cluster: &mut Cluster,
        task: Task,
        (partition, request): (u32, Request),
        bytes: usize,
    ) -> Option<u64> {
        let token = cluster.next_token();
        let node =
            cluster.leader(partition).filter(|node| self.state != State::Refused && cluster.up.contains_key(node));
        let timeout_ms = if node.is_some() { TIMEOUT_MS } else { 100 };
        self.calls.insert(task, Call { token, ends_at: cluster.now() + timeout_ms, reply: Reply::None });
        let is_cut = self.state == State::Silent || (self.state == State::QueuesOnly && task != Task::Relay);
        let node = node.filter(|_| !is_cut)?;
        let mut delay_ms = self.transfer(cluster.now(), bytes) - cluster.now();
        if self.is_faulty(cluster, task) {
            cluster.trace.count("a request arrived late");
            delay_ms += cluster.between(TIMEOUT_MS..10 * TIMEOUT_MS);
        }
        cluster.schedule_local(delay_ms, node, Local::Input(Box::new(Input::request(token, request))));
        Some(token)
    }

    /// The relay sends the fewest requests, so more of them fail.
    fn is_faulty(&self, cluster: &mut Cluster, task: Task) -> bool {
        cluster.chance(self.fault_percent * if task == Task::Relay { 3 } else { 1 })
    }

    /// Returns when these bytes have crossed the link.
    fn transfer(&mut self, now: u64, bytes: usize) -> u64 {
        self.busy_until = self.busy_until.max(now) + bytes as u64 / BYTES_PER_MS;
        self.busy_until
    }

    pub fn task_of(&self, token: u64) -> Option<Task> {
        self.calls.iter().find(|(_, call)| call.token == token).map(|(task, _)| *task)
    }

    pub fn receive(&mut self, cluster: &mut Cluster, task: Task, reply: Reply) {
        if !matches!(self.state, State::Up | State::QueuesOnly) || self.is_faulty(cluster, task) {
            return;
        }
        let bytes =
            if let Reply::Read(read) = &reply { read.clone().done().map_or(0, |read| read.body.len()) } else { 0 };
        let ends_at = self.transfer(cluster.now(), bytes);
        self.calls.insert(task, Call { token: 0, ends_at, reply });
    }

    pub fn is_waiting(&self, task: Task) -> bool {
        self.calls.contains_key(&task)
    }

    /// The result of the task's request, once it has one.
    pub fn take(&mut self, task: Task, now: u64) -> Option<Reply> {
        self.calls.get(&task).filter(|call| call.ends_at <= now)?;
        self.calls.remove(&task).map(|call| call.reply)
    }

    pub fn abandon(&mut self, task: Task) {
        self.calls.remove(&task);
    }
}
