//! Runs the production routing of queue requests on a simulated node.
//!
//! A *call* is one operation of a client or a background task: a future that the simulation polls. What it asks of its
//! [`Environment`] is forwarded to the leader that its node knows, over links that may be cut or slow.

use super::process::Local;
use super::world::{CONTROL_GROUP, Cluster, spool_partition};
use highwater_base::Random as _;
use highwater_cluster::{Change, SpoolChange, Topology};
use highwater_node::Unavailable;
use highwater_node::handle::cluster::ClusterError;
use highwater_node::handle::queues::QueueAnswer;
use highwater_node::handle::queues::routing::{Environment, QueueName};
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_queue::Request;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// How long a step waits for a leader or a response, and a call for a queue that is changing spools.
const TIMEOUT_MS: u64 = 4_000;

/// The longest that a request is held up between a node and the leader. Its caller may have given up by then.
const LATE_MS_MAX: u64 = 6_000;

const RETRY_MS: u64 = 50;

#[derive(Debug)]
enum Step {
    Spool {
        spool: u32,
        queue: String,
        request: Request,
    },
    Change(SpoolChange),
    ControlIndex,
    /// Waits until the call's node has applied this control entry.
    Applied(u64),
    Pause,
}

enum Reply {
    Spool(QueueAnswer),
    Control(Result<u64, highwater_cluster::Rejection>),
    Done,
}

#[derive(Default)]
struct Mailbox {
    topology: Arc<Topology>,
    elapsed_ms: u64,
    step: Option<Step>,
    reply: Option<Result<Reply, Unavailable>>,
}

/// A call's view of its node.
#[derive(Clone, Default)]
pub(super) struct CallingNode(Arc<Mutex<Mailbox>>);

impl CallingNode {
    fn mailbox(&self) -> MutexGuard<'_, Mailbox> {
        self.0.lock().expect("the simulation has one thread")
    }

    async fn perform(&self, step: Step) -> Result<Reply, Unavailable> {
        self.mailbox().step = Some(step);
        poll_fn(|_| self.mailbox().reply.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn control(&self, step: Step) -> Result<Result<u64, highwater_cluster::Rejection>, Unavailable> {
        let Reply::Control(result) = self.perform(step).await? else { unreachable!("a reply of another kind") };
        Ok(result)
    }
}

impl Environment for CallingNode {
    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.mailbox().topology)
    }

    async fn current_topology(&self) -> Result<Arc<Topology>, Unavailable> {
        let index = self.control(Step::ControlIndex).await?.expect("a query is not rejected");
        self.perform(Step::Applied(index)).await?;
        Ok(self.topology())
    }

    async fn request(&self, spool: u32, queue: &str, request: &Request) -> Result<QueueAnswer, Unavailable> {
        let step = Step::Spool { spool, queue: queue.to_owned(), request: request.clone() };
        let Reply::Spool(answer) = self.perform(step).await? else { unreachable!("a reply of another kind") };
        Ok(answer)
    }

    async fn change(&self, change: SpoolChange) -> Result<u32, ClusterError> {
        Ok(self.control(Step::Change(change)).await?? as u32)
    }

    async fn wait_for_switch(&self, _: QueueName<'_>, _: u32) -> bool {
        let has_time = self.mailbox().elapsed_ms < TIMEOUT_MS;
        has_time && self.perform(Step::Pause).await.is_ok()
    }
}

/// The step that a call waits for.
struct Waiting {
    step: Step,
    deadline: u64,
    /// The request's token, once it is sent.
    token: Option<u64>,
    send_at: u64,
}

/// One running operation with the result `T`.
pub(super) struct Call<T> {
    pub node: u64,
    process: u64,
    began: u64,
    env: CallingNode,
    future: Pin<Box<dyn Future<Output = T>>>,
    waiting: Option<Waiting>,
}

/// How far a call is.
pub(super) enum Progress<T> {
    Running,
    Done(T),
    /// Its node has crashed.
    Lost,
}

impl<T> Call<T> {
    /// `node` must be up.
    pub fn new<F: Future<Output = T> + 'static>(
        cluster: &Cluster,
        node: u64,
        run: impl FnOnce(CallingNode) -> F,
    ) -> Self {
        let env = CallingNode::default();
        let future = Box::pin(run(env.clone()));
        Self { node, process: cluster.up[&node].id, began: cluster.now(), env, future, waiting: None }
    }

    pub fn waits_for(&self, token: u64) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.token == Some(token))
    }

    /// Takes the response of the node `from`.
    pub fn respond(&mut self, cluster: &Cluster, from: u64, answer: Answer) {
        if cluster.blocked_links.contains(&(from, self.node)) {
            return;
        }
        let reply = match answer {
            Answer::Queue(located) => located.and_then(|located| {
                let fetched = cluster.up[&from].threadless.fetch_messages(located);
                fetched.map(Reply::Spool).map_err(|error| Unavailable::Internal(error.to_string()))
            }),
            Answer::Topology(result) => result.map(Reply::Control),
            other => unreachable!("{other:?} is not about queues"),
        };
        if let (Err(Unavailable::NoLeader { .. }), Some(waiting)) = (&reply, &mut self.waiting) {
            waiting.token = None;
            waiting.send_at = cluster.now() + RETRY_MS;
            return;
        }
        self.waiting = None;
        self.env.mailbox().reply = Some(reply);
    }

    /// Runs the call until it has to wait.
    pub fn advance(&mut self, cluster: &mut Cluster) -> Progress<T> {
        let now = cluster.now();
        loop {
            let Some(process) = cluster.up.get(&self.node).filter(|process| process.id == self.process) else {
                return Progress::Lost;
            };
            if process.paused_until > now {
                return Progress::Running;
            }
            self.env.mailbox().topology = Arc::clone(&process.threadless.core().routes().topology);
            self.env.mailbox().elapsed_ms = now - self.began;
            if let Some(waiting) = &mut self.waiting {
                let Some(reply) = waiting.advance(cluster, self.node) else { return Progress::Running };
                self.env.mailbox().reply = Some(reply);
            }
            if let Poll::Ready(result) = self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return Progress::Done(result);
            }
            let step = self.env.mailbox().step.take().expect("a call waits only for its environment");
            let send_at = if matches!(step, Step::Pause) { now + RETRY_MS } else { now };
            self.waiting = Some(Waiting { step, deadline: now + TIMEOUT_MS, token: None, send_at });
        }
    }
}

impl Waiting {
    /// Sends the request if it is due. Returns the step's result if that needs no response.
    fn advance(&mut self, cluster: &mut Cluster, node: u64) -> Option<Result<Reply, Unavailable>> {
        let now = cluster.now();
        let routes = Arc::clone(cluster.up[&node].threadless.core().routes());
        let partition = match self.step {
            Step::Pause => return (now >= self.send_at).then_some(Ok(Reply::Done)),
            Step::Applied(index) if routes.control_applied >= index => return Some(Ok(Reply::Done)),
            Step::Spool { spool, .. } => spool_partition(spool),
            _ => CONTROL_GROUP,
        };
        if now >= self.deadline {
            let unknown = Unavailable::OutcomeUnknown { leadership_lost: true };
            return Some(Err(if self.token.is_some() { unknown } else { Unavailable::NoLeader { group: partition } }));
        }
        if self.token.is_some() || now < self.send_at {
            return None;
        }
        let leader = *routes.leaders.get(&partition).filter(|to| !cluster.blocked_links.contains(&(node, **to)))?;
        let token = cluster.next_token();
        let input = match &self.step {
            Step::Spool { spool, queue, request } => {
                Input::request(token, request::Queue { spool: *spool, queue: queue.clone(), request: request.clone() })
            }
            Step::Change(change) => Input::request(token, Proposal::topology(&Change::Spool(change.clone()))),
            Step::ControlIndex => Input::request(token, request::ControlIndex {}),
            Step::Applied(_) | Step::Pause => return None,
        };
        let delay_ms = if cluster.chance(2) { cluster.random.below(LATE_MS_MAX) } else { 1 };
        cluster.schedule_local(delay_ms, leader, Local::Input(Box::new(input)));
        self.token = Some(token);
        None
    }
}
