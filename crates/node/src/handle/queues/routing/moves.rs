//! Starts a move of a queue to another spool, and runs the steps that its [`Mover`] chooses.
//!
//! The source's primary runs the move. Every step can be repeated, so a new primary can continue it, even while the
//! old one still tries to.

use super::manage::{assign, home_in};
use super::{Environment, QueueName, current, follow, in_spool};
use crate::handle::queues::{QueueError, Served};
use highwater_base::planted::{self, Bug};
use highwater_cluster::Topology;
use highwater_cluster::spool::QueueHome;
use highwater_cluster::version::{V4, V7};
use highwater_queue::api::{Caller, Manage, Ownership, Task, TaskKind, TaskState};
use highwater_queue::transfer::{Listing, Mover, Step};
use highwater_queue::{Error, Request, Response};

/// Begins to move a queue to the active spool `to`. The response is its task.
/// # Errors
/// [`QueueError`].
pub async fn start_move(
    env: &impl Environment,
    queue: QueueName<'_>,
    to: u32,
    linked: bool,
    caller: Caller,
) -> Result<Served, QueueError> {
    let topology = current(env).await?;
    let start = if linked || topology.supports(V4) {
        Manage::Start(TaskKind::LiveMove { to, linked }, caller)
    } else {
        Manage::Start(TaskKind::Move(to), Caller::default())
    };
    follow(env, topology, queue, &Request::Manage(start), Some(to)).await
}

/// One live move.
struct Move<'a, E> {
    env: &'a E,
    account: &'a str,
    from: u32,
    to: u32,
    queues: Vec<String>,
}

/// Runs the steps of a live move from the spool `from`, until none is left or one fails.
/// # Errors
/// That of the step. The move is then tried again.
pub async fn run_live_move(env: &impl Environment, from: u32, task: Task) -> Result<(), QueueError> {
    let account = env.topology().spools.by_number.get(&from).map(|spool| spool.account.clone());
    let (Some(account), Some(to)) = (account, task.target_spool()) else { return Ok(()) };
    let live_move = Move { env, account: &account, from, to, queues: task.details.queues.clone() };
    let mut mover = Mover::new(from, task);
    let result = live_move.run(&mut mover).await;
    if let Err(error) = &result {
        // If this fails too, the source unfreezes the queues after a while.
        drop(env.request(from, "", &mover.give_up(error.to_string())).await);
    }
    result
}

impl<E: Environment> Move<'_, E> {
    async fn run(&self, mover: &mut Mover) -> Result<(), QueueError> {
        loop {
            let needs_current = mover.needs_current_listing() && !planted::active(Bug::MoveByStaleListing);
            let topology = if needs_current { current(self.env).await? } else { self.env.topology() };
            let listing = self.listing(&topology);
            mover.check_listing(&listing)?;
            let result = match mover.step(&listing) {
                None => return Ok(()),
                Some(Step::Source(request)) => self.request(self.from, &request).await,
                Some(Step::Target(request)) => self.request(self.to, &request).await,
                Some(Step::Bind(name)) => {
                    let is_first = listing.at_source.len() == self.queues.len();
                    self.bind(&topology, &name, is_first, &mover.confirmation()).await?;
                    Ok(Response::Done)
                }
                Some(_) => Err(Error::UpgradeNeeded.into()),
            };
            match result {
                Ok(response) => mover.advance(Ok(response))?,
                Err(QueueError::Queue(rejection)) => mover.advance(Err(rejection))?,
                Err(_) if mover.may_repeat() => {}
                Err(no_response) => return Err(no_response),
            }
        }
    }

    async fn request(&self, spool: u32, request: &Request) -> Result<Response, QueueError> {
        Ok(in_spool(self.env, spool, "", request).await?.response)
    }

    fn listing(&self, topology: &Topology) -> Listing {
        let spools = &topology.spools;
        // A spool that this node has not heard of yet was not deleted.
        let target_exists = self.to > spools.last_number || spools.by_number.contains_key(&self.to);
        let at_source = self.queues.iter().filter(|queue| spools.of_queue(self.account, queue) == Some(self.from));
        Listing { target_exists, at_source: at_source.cloned().collect() }
    }

    /// Lists a queue in the target spool. `is_first` says that no other queue of the move is listed there.
    async fn bind(&self, topology: &Topology, name: &str, is_first: bool, confirm: &Request) -> Result<(), QueueError> {
        let queue = QueueName { account: self.account, name };
        // If another primary has finished the move, the entry may belong to a queue that has come back since.
        let task = self.request(self.from, confirm).await?;
        if !matches!(task, Response::Task(task) if task.state == TaskState::Switching) {
            return Err(Error::Conflict("the move has ended".to_owned()).into());
        }
        if topology.supports(V7) {
            let target = match home_in(self.env, self.to, name, Ownership::Find).await {
                // The target has lost the queue, and it is too late to abort.
                Err(QueueError::Queue(Error::QueueNotFound)) if !is_first => QueueHome { spool: self.to, number: 0 },
                found => found?,
            };
            if !assign(self.env, queue, queue.home(topology), Some(target)).await? {
                return Err(Error::Switching.into());
            }
        } else {
            self.env.change(queue.bind(Some(self.from), Some(self.to))).await?;
        }
        tracing::info!(event = "queue_moved", account = self.account, queue = name, "a queue moved to another spool");
        Ok(())
    }
}
