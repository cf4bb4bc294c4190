//! The cluster simulation's routing workload: clients use queues through any node while the queues are moved, created
//! and deleted, and while nodes lag behind the control group.
//!
//! `jobs` and its dead-letter queue always exist, and have a schedule, redrives and messages that expire. `temp` is
//! deleted, purged and created again. `old` starts with a second, unlisted queue, as earlier releases could leave.

mod ledger;

use super::faults::change_topology;
use super::routed_calls::{Call, CallingNode, Progress};
use super::world::{Cluster, Workload, spool_partition};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::{Change, SpoolChange};
use highwater_node::handle::queues::routing::{self, QueueName};
use highwater_node::handle::queues::{QueueError, Served};
use highwater_node::shard::{Answer, Input, request};
use highwater_queue::api::{Caller, Delivery, Manage, Receive, Settle, Task, TaskKind, TaskState};
use highwater_queue::limits::BATCH_MAX;
use highwater_queue::schedule::Definition;
use highwater_queue::{Batch, Content, Error, Message, Request, Response, Settings};
use ledger::{Jobs, Temp};
use std::collections::BTreeMap;

const JOBS: &str = "jobs";
const DEAD: &str = "dead";
const TEMP: &str = "temp";
const OLD: &str = "old";

/// Each spool's `numReplicas` and `numSync`. The last needs no node lease, so it also serves on a node that lags.
const SPOOLS: [(usize, usize); 3] = [(3, 1), (3, 1), (1, 0)];
pub(super) const UNLEASED_SPOOL: u32 = 3;

const UNLISTED_MESSAGES: usize = 3;

/// What a client or a node does.
#[derive(Debug, Clone)]
enum Action {
    Create {
        queue: &'static str,
        spool: u32,
    },
    Delete(&'static str),
    Move {
        queue: &'static str,
        to: u32,
    },
    Send {
        queue: &'static str,
        number: u64,
    },
    Request(&'static str, Request),
    /// The background work of a spool's primary.
    RunMove {
        spool: u32,
        task: Box<Task>,
    },
    Recover {
        spool: u32,
        queues: Vec<highwater_queue::api::StoredQueue>,
    },
}

struct Running {
    action: Action,
    /// What was known of `temp` when it began.
    temp: ledger::TempStart,
    call: Call<Result<Response, QueueError>>,
}

/// The routing workload.
#[derive(Default)]
pub struct Routing {
    running: Vec<Running>,
    clients_run: bool,
    sends: u64,
    jobs: Jobs,
    temp: Temp,
    /// The leases that clients hold, each with its queue and message.
    leases: Vec<(&'static str, Delivery)>,
    redrives: Vec<u64>,
    /// The result of the action that [`Self::complete`] waits for.
    last_result: Option<Result<Response, QueueError>>,
}

fn spool_name(spool: u32) -> String {
    format!("s{spool}")
}

fn settings(queue: &str) -> Settings {
    let dead_letter = (queue == JOBS).then(|| DEAD.to_owned());
    Settings { lease_seconds: 2, max_attempts: 2, dead_letter, ..Settings::default() }
}

fn send(number: u64, ttl_seconds: Option<u64>) -> Request {
    let content = Content { body: number.to_string().into(), ..Content::default() };
    let message = Message { content, ttl_seconds, ..Message::default() };
    Request::Send(Batch::new(vec![message]).expect("a valid message"))
}

impl Action {
    fn queue(&self) -> Option<&'static str> {
        match self {
            Self::Create { queue, .. } | Self::Move { queue, .. } | Self::Send { queue, .. } => Some(queue),
            Self::Delete(queue) | Self::Request(queue, _) => Some(queue),
            Self::RunMove { .. } | Self::Recover { .. } => None,
        }
    }

    fn removes_messages(&self) -> bool {
        matches!(self, Self::Delete(_) | Self::Request(_, Request::Manage(Manage::Purge { .. })))
    }

    async fn run(self, node: CallingNode) -> Result<Response, QueueError> {
        let queue = QueueName { account: "", name: self.queue().unwrap_or_default() };
        let Served { response, .. } = match self {
            Self::Create { spool, .. } => {
                routing::create(&node, queue, &spool_name(spool), settings(queue.name)).await?
            }
            Self::Delete(_) => routing::delete(&node, queue).await?,
            Self::Move { to, .. } => routing::start_move(&node, queue, to, true, Caller::default()).await?,
            Self::Send { number, .. } => {
                let ttl_seconds = (queue.name == JOBS && ledger::has_ttl(number)).then_some(1);
                routing::run(&node, queue, &send(number, ttl_seconds)).await?
            }
            Self::Request(_, request) => routing::run(&node, queue, &request).await?,
            Self::RunMove { spool, task } => {
                return routing::run_live_move(&node, spool, *task).await.map(|()| Response::Done);
            }
            Self::Recover { spool, queues } => {
                return routing::recover_unlisted(&node, spool, &queues).await.map(|()| Response::Done);
            }
        };
        Ok(response)
    }
}

impl Routing {
    fn start(&mut self, cluster: &mut Cluster, node: u64, action: Action) {
        if action.removes_messages() {
            self.temp.begin_removal(matches!(action, Action::Delete(_)));
        }
        let call = Call::new(cluster, node, |env| action.clone().run(env));
        self.running.push(Running { action, temp: self.temp.start(cluster.now()), call });
    }

    /// Chooses a client's next action, as seen from this node.
    fn choose(&mut self, cluster: &mut Cluster, node: u64) -> Option<Action> {
        let queue = if cluster.chance(65) { JOBS } else { TEMP };
        let any_spool = 1 + cluster.random.below(SPOOLS.len() as u64) as u32;
        let holder = if cluster.chance(70) { JOBS } else { DEAD };
        // Moves are what makes a lagging node's directory wrong.
        if cluster.impairments.misses_control.is_some() && cluster.chance(10) {
            return Some(Action::Move { queue, to: any_spool });
        }
        Some(match cluster.random.below(100) {
            0..30 => {
                self.sends += 1;
                Action::Send { queue, number: self.sends }
            }
            30..42 => Action::Request(holder, Request::Receive(Receive { max: 3, ..Receive::default() })),
            42..68 => {
                let (queue, message) = self.leases.pop()?;
                let nack = Settle::Nack { delay_seconds: None, reason: None };
                let how = cluster.pick(vec![Settle::Ack, Settle::Ack, nack, Settle::DeadLetter(None)])?;
                if how == Settle::Ack {
                    self.jobs.ack_requested(&message);
                }
                Action::Request(queue, Request::Settle(vec![(message.lease?.0, how)]))
            }
            // An application declares its queue at every start, in the spool where it last saw it.
            68..78 => {
                let listed = cluster.up[&node].threadless.core().routes().topology.spools.of_queue("", queue);
                Action::Create { queue, spool: listed.unwrap_or(any_spool) }
            }
            78..82 => Action::Move { queue, to: any_spool },
            // The native redrive, and SQS's move task with a destination and a rate.
            82..84 => {
                let to = cluster.chance(50).then(|| JOBS.to_owned());
                let rate = to.as_ref().map(|_| 2);
                let redrive = TaskKind::Redrive { to, max: None, rate, ids: Vec::new() };
                Action::Request(DEAD, Request::Manage(Manage::Start(redrive, Caller::default())))
            }
            84..86 => Action::Request(DEAD, Request::Tasks),
            86 => Action::Request(DEAD, Request::Manage(Manage::Cancel(self.redrives.pop()?))),
            87..92 => Action::Request(TEMP, Request::Browse { state: None, from: 0, limit: BATCH_MAX }),
            92 if cluster.chance(40) => Action::Delete(TEMP),
            93 if cluster.chance(15) => Action::Request(TEMP, Request::Manage(Manage::Purge { clear_dedup: false })),
            _ => Action::Request(queue, Request::Describe),
        })
    }

    /// Starts what a node does by itself for the spools whose primary it is.
    fn start_background_work(&mut self, cluster: &mut Cluster, node: u64) {
        let recovers = cluster.chance(5);
        let mut actions = Vec::new();
        for (spool, machine, _) in cluster.up[&node].threadless.core().spools().filter(|(.., is_primary)| *is_primary) {
            let moves = machine.tasks().filter(|task| task.has_work_left() && task.target_spool().is_some());
            actions.extend(moves.map(|task| Action::RunMove { spool, task: Box::new(task.clone()) }));
            if recovers {
                actions.push(Action::Recover { spool, queues: machine.nonempty_queues().collect() });
            }
        }
        for action in actions {
            let is_same = |other: &Running| match (&action, &other.action) {
                (Action::RunMove { spool, task }, Action::RunMove { spool: its_spool, task: its_task }) => {
                    other.call.node == node && spool == its_spool && task.id == its_task.id
                }
                _ => false,
            };
            if !self.running.iter().any(is_same) {
                self.start(cluster, node, action);
            }
        }
    }

    fn advance_calls(&mut self, cluster: &mut Cluster) -> Checked {
        for mut running in std::mem::take(&mut self.running) {
            match running.call.advance(cluster) {
                Progress::Running => self.running.push(running),
                Progress::Done(result) => self.check_result(cluster, running, Some(result))?,
                Progress::Lost => self.check_result(cluster, running, None)?,
            }
        }
        Ok(())
    }

    fn check_result(
        &mut self,
        cluster: &mut Cluster,
        Running { action, temp, call }: Running,
        result: Option<Result<Response, QueueError>>,
    ) -> Checked {
        let Some(queue) = action.queue() else { return Ok(()) };
        let now = cluster.now();
        cluster.trace.note(
            now,
            format_args!("node {}: {:.120} gives {:.120}", call.node, format!("{action:?}"), format!("{result:?}")),
        );
        if action.removes_messages() {
            let is_certain = matches!(result, Some(Ok(_) | Err(QueueError::Queue(_))));
            self.temp.end_removal(is_certain, now);
        }
        self.last_result.clone_from(&result);
        let response = match result {
            Some(Ok(response)) => response,
            Some(Err(QueueError::Queue(Error::QueueNotFound))) => {
                cluster.trace.count("queue not found");
                let exists = queue != TEMP || self.temp.existed_since(&temp);
                return hold(Invariant::QueueIsFound, !exists, || format!("node {}: {action:?}", call.node));
            }
            Some(Err(QueueError::Control(_))) => {
                cluster.trace.count("lagging node asked for a retry");
                return Ok(());
            }
            _ => return Ok(()),
        };
        match (action, response) {
            (Action::Send { queue: JOBS, number }, _) => self.jobs.sent(number),
            (Action::Send { number, .. }, _) => self.temp.sent(&temp, number, now),
            (Action::Create { queue: TEMP, .. }, _) => self.temp.created(&temp),
            (Action::Delete(_), _) => cluster.trace.count("queue deleted"),
            (Action::Request(TEMP, Request::Browse { from: 0, .. }), Response::Messages(messages, None)) => {
                self.temp.check_contents(&temp, &messages)?;
            }
            (Action::Request(_, Request::Receive(_)), Response::Messages(messages, _)) => {
                for message in messages {
                    self.jobs.observe(cluster, &message)?;
                    self.leases.push((queue, message));
                }
            }
            (_, Response::Tasks(tasks)) => self.note_tasks(cluster, &tasks),
            (_, Response::Queue(queue, _)) if queue.expired > 0 => cluster.trace.count("message expired"),
            _ => {}
        }
        Ok(())
    }

    fn note_tasks(&mut self, cluster: &mut Cluster, tasks: &[Task]) {
        self.redrives.clear();
        for task in tasks {
            match (&task.kind, task.state) {
                (TaskKind::LiveMove { .. }, TaskState::Done) => cluster.trace.count("queue moved away and back"),
                (TaskKind::Redrive { .. }, TaskState::Running) => self.redrives.push(task.id),
                (TaskKind::Redrive { to: None, .. }, _) if task.moved > 0 => cluster.trace.count("redriven"),
                (TaskKind::Redrive { .. }, _) if task.moved > 0 => cluster.trace.count("move task ran"),
                _ => {}
            }
        }
    }

    /// Repeats an action on a healthy cluster without other clients, until it succeeds.
    fn complete(&mut self, cluster: &mut Cluster, action: &Action) -> Checked<Response> {
        for _ in 0..20 {
            let node = cluster.pick(cluster.up.keys().copied().collect()).expect("a healthy cluster");
            self.start(cluster, node, action.clone());
            while self.running.iter().any(|running| running.action.queue().is_some()) {
                cluster.run_for(20, self)?;
            }
            match self.last_result.take() {
                Some(Ok(response)) => return Ok(response),
                _ => cluster.run_for(200, self)?,
            }
        }
        Err(Invariant::Heals.violation(format!("{action:?} keeps failing")))
    }

    fn browse(&mut self, cluster: &mut Cluster, queue: &'static str) -> Checked<Vec<Delivery>> {
        let mut messages = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor
            && let Response::Messages(page, next) =
                self.read(cluster, queue, Request::Browse { state: None, from, limit: BATCH_MAX })?
        {
            messages.extend(page);
            cursor = next;
        }
        Ok(messages)
    }

    fn read(&mut self, cluster: &mut Cluster, queue: &'static str, request: Request) -> Checked<Response> {
        self.complete(cluster, &Action::Request(queue, request))
    }

    /// Bypasses the routing, as a lagging node of an earlier release did.
    fn write_to_spool(&mut self, cluster: &mut Cluster, spool: u32, request: &Request) -> Checked {
        let input =
            |token| Input::request(token, request::Queue { spool, queue: OLD.to_owned(), request: request.clone() });
        cluster
            .call(self, spool_partition(spool), input, |_, answer| matches!(answer, Answer::Queue(Ok(_))).then_some(()))
    }

    fn has_unfinished_work(&self, cluster: &Cluster) -> bool {
        let mut spools = cluster.up.values().flat_map(|process| process.threadless.core().spools());
        self.running.iter().any(|running| running.action.queue().is_some())
            || spools.any(|(_, machine, _)| {
                machine.tasks().any(|task| task.has_work_left() && task.target_spool().is_some())
            })
    }

    /// Checks that the directory lists every queue that has messages, and that only `old` had a second one.
    fn check_directory(&mut self, cluster: &mut Cluster) -> Checked {
        let mut recovered = BTreeMap::new();
        for process in cluster.up.values() {
            let core = process.threadless.core();
            for (spool, machine, _) in core.spools() {
                for queue in machine.nonempty_queues() {
                    let listed = core.routes().topology.spools.of_queue("", &queue.name);
                    hold(Invariant::OneQueuePerName, listed == Some(spool), || format!("{queue:?} in spool {spool}"))?;
                    if ![JOBS, DEAD, TEMP, OLD].contains(&queue.name.as_str()) {
                        recovered.insert(queue.name, spool);
                    }
                }
            }
        }
        let only_old = recovered.len() == 1 && recovered.keys().all(|name| name.starts_with("old-recovered-2-"));
        hold(Invariant::OneQueuePerName, only_old, || format!("recovered: {recovered:?}"))?;
        let name = recovered.into_keys().next().expect("checked above");
        let describe =
            |token| Input::request(token, request::Queue { spool: 2, queue: name.clone(), request: Request::Describe });
        let ready = cluster.call(self, spool_partition(2), describe, |_, answer| match answer {
            Answer::Queue(Ok(located)) => match located.answer.result {
                Ok(Response::Queue(queue, _)) => Some(queue.ready),
                _ => None,
            },
            _ => None,
        })?;
        hold(Invariant::AcknowledgedIsThere, ready >= UNLISTED_MESSAGES as u64, || format!("{name} holds {ready}"))
    }
}

impl Workload for Routing {
    fn begin(&mut self, cluster: &mut Cluster) -> Checked {
        for (spool, (replicas, sync)) in (1..).zip(SPOOLS) {
            let create = SpoolChange::Create { account: String::new(), name: spool_name(spool), replicas, sync };
            change_topology(cluster, self, &Change::Spool(create))?;
            change_topology(cluster, self, &Change::Spool(SpoolChange::Activate(spool, Vec::new())))?;
        }
        for queue in [DEAD, JOBS, OLD] {
            self.complete(cluster, &Action::Create { queue, spool: 1 })?;
        }
        let every_second =
            Definition { cron: "* * * * * *".to_owned(), time_zone: "UTC".to_owned(), ..Definition::default() };
        self.read(cluster, JOBS, Request::PutSchedule("tick".to_owned(), Box::new(every_second)))?;
        self.write_to_spool(cluster, 2, &Request::Manage(Manage::Put { settings: settings(OLD), unlisted: false }))?;
        let unlisted = Batch::new(vec![Message::default(); UNLISTED_MESSAGES]).expect("valid messages");
        self.write_to_spool(cluster, 2, &Request::Send(unlisted))?;
        self.clients_run = true;
        Ok(())
    }

    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        let mut nodes = cluster.shuffled(Vec::from_iter(cluster.up.keys().copied()));
        if cluster.chance(40) {
            // The node with the oldest directory.
            nodes.sort_by_key(|node| cluster.up[node].threadless.core().routes().control_applied);
        }
        let Some(&node) = nodes.first() else { return Ok(()) };
        if self.clients_run
            && let Some(action) = self.choose(cluster, node)
        {
            self.start(cluster, node, action);
        }
        self.start_background_work(cluster, node);
        self.advance_calls(cluster)
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let Some(running) = self.running.iter_mut().find(|running| running.call.waits_for(token)) else {
            return Ok(());
        };
        running.call.respond(cluster, node, answer);
        self.advance_calls(cluster)
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.clients_run = false;
        // Long enough for every late request to arrive.
        let mut quiet_seconds = 0;
        for _ in 0..120 {
            cluster.run_for(1_000, self)?;
            quiet_seconds = if self.has_unfinished_work(cluster) { 0 } else { quiet_seconds + 1 };
            if quiet_seconds == 7 {
                break;
            }
        }
        hold(Invariant::Heals, quiet_seconds == 7, || "a move does not end".to_owned())?;
        self.read(cluster, DEAD, Request::Tasks)?;
        for task in std::mem::take(&mut self.redrives) {
            self.read(cluster, DEAD, Request::Manage(Manage::Cancel(task)))?;
        }
        let mut expired = 0;
        let mut left = Vec::new();
        // A lease that ends can still send a message from the first queue to the second.
        for queue in [JOBS, DEAD] {
            left.extend(self.browse(cluster, queue)?);
            if let Response::Queue(described, _) = self.read(cluster, queue, Request::Describe)? {
                expired += described.expired;
            }
        }
        self.jobs.check_end(cluster, &left, expired)?;
        if self.temp.exists() {
            let start = self.temp.start(cluster.now());
            let messages = self.browse(cluster, TEMP)?;
            self.temp.check_contents(&start, &messages)?;
        }
        self.check_directory(cluster)
    }
}
