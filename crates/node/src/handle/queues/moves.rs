//! Moves a queue from one spool (a replicated log that stores queues) to another.
//!
//! The source's primary runs the move. Every step can be repeated, so a new primary can continue it. A *live move*
//! copies the queue while it is in use. To *bind* a queue is to record its spool in the control group.

use super::{QueueError, Served};
use crate::handle::Handle;
use highwater_queue::api::{Caller, Manage, Task, TaskKind};
use highwater_queue::transfer::{Listing, Mover, Step};
use highwater_queue::{Error, Request, Response};
use std::time::Duration;

/// How long each step waits for its confirmations before the move is tried again.
pub(super) const STEP_WAIT: Duration = Duration::from_secs(5);

impl Handle {
    /// Begins to move a queue. The response is its task.
    /// # Errors
    /// [`QueueError`].
    pub async fn move_queue(&self, account: &str, queue: &str, to: &str, wait: Duration) -> Result<Served, QueueError> {
        self.start_move(account, queue, to, false, Caller::default(), wait).await
    }

    /// The same for a caller with a key. With `linked`, the queues that dead-letter settings link to it move too.
    /// # Errors
    /// [`QueueError`].
    pub async fn start_move(
        &self,
        account: &str,
        queue: &str,
        to: &str,
        linked: bool,
        caller: Caller,
        wait: Duration,
    ) -> Result<Served, QueueError> {
        let from = self.spool_of(account, queue)?;
        let to = self.active_spool(account, to).await?;
        if from == to {
            return Err(Error::Conflict("the queue is already in this spool".to_owned()).into());
        }
        let start = if linked || self.supports_protocol_v4() {
            Manage::Start(TaskKind::LiveMove { to, linked }, caller)
        } else {
            Manage::Start(TaskKind::Move(to), Caller::default())
        };
        self.in_spool(from, queue, &Request::Manage(start), wait).await
    }

    async fn move_step(&self, spool: u32, queue: &str, request: Request) -> Result<Response, QueueError> {
        Ok(self.in_spool(spool, queue, &request, STEP_WAIT).await?.response)
    }

    /// Where the cluster lists a move's queues, and the account that owns them. `None` if the source is unknown here.
    fn listing(&self, from: u32, to: u32, queues: &[String]) -> Option<(String, Listing)> {
        let routes = self.routes();
        let spools = &routes.topology.spools;
        let account = &spools.by_number.get(&from)?.account;
        // A spool that this node has not heard of yet was not deleted.
        let target_exists = to > spools.last_number || spools.by_number.contains_key(&to);
        let at_source = queues.iter().filter(|queue| spools.of_queue(account, queue) == Some(from)).cloned().collect();
        Some((account.clone(), Listing { target_exists, at_source }))
    }

    /// Runs the steps of a live move until none is left or one fails.
    pub(super) async fn run_live_move(&self, from: u32, to: u32, task: Task) -> Result<(), QueueError> {
        let queues = task.details.queues.clone();
        let mut mover = Mover::new(from, task);
        while let Some((account, listing)) = self.listing(from, to, &queues)
            && let Some(step) = mover.step(&listing)
        {
            let result = match step {
                Step::Source(request) => self.move_step(from, "", request).await,
                Step::Target(request) => self.move_step(to, "", request).await,
                Step::Bind(queue) => {
                    let bound = self.bind(&account, &queue, Some(from), Some(to)).await;
                    if bound.is_ok() {
                        tracing::info!(event = "queue_moved", account, queue, "a queue moved to another spool");
                    }
                    bound.map(|_| Response::Done).map_err(QueueError::from)
                }
                _ => Err(Error::UpgradeNeeded.into()),
            };
            let advanced = match result {
                Ok(response) => mover.advance(Ok(response)).map_err(QueueError::from),
                Err(QueueError::Queue(rejection)) => mover.advance(Err(rejection)).map_err(QueueError::from),
                Err(no_response) => Err(no_response),
            };
            if let Err(error) = advanced {
                // If this fails too, the source unfreezes the queues after a while.
                drop(self.move_step(from, "", mover.give_up(error.to_string())).await);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Finishes a move of format version 1, whose queue is now empty.
    pub(super) async fn switch_empty_queue(&self, from: u32, to: u32, task: Task) -> Result<(), QueueError> {
        let queue = &task.queue;
        let Some((account, listing)) = self.listing(from, to, std::slice::from_ref(queue)) else { return Ok(()) };
        if !listing.at_source.is_empty() {
            if !listing.target_exists {
                self.move_step(from, queue, Request::Manage(Manage::AbortMove(task.id))).await?;
                return Ok(());
            }
            if let Response::Queue(described, _) = self.move_step(from, queue, Request::Describe).await? {
                let put = Manage::Put { settings: described.settings, unlisted: true };
                self.move_step(to, queue, Request::Manage(put)).await?;
            }
            let mut cursor = Some(0);
            while let Some(page) = cursor
                && let Response::Keys(keys, next) = self.move_step(from, queue, Request::ExportKeys(page)).await?
            {
                self.move_step(to, queue, Request::Manage(Manage::ImportKeys(keys))).await?;
                cursor = next;
            }
            self.bind(&account, queue, Some(from), Some(to)).await?;
        }
        self.move_step(from, queue, Request::Manage(Manage::FinishMove(task.id))).await?;
        Ok(())
    }
}
