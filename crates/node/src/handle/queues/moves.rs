//! Starts moves of queues between spools (replicated logs that store queues), and finishes those of format version 1.
//! A *live move*, which copies the queue while it is in use, runs in [`routing`].

use super::environment::Operation;
use super::routing::{self, QueueName};
use super::{QueueError, Served};
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use highwater_queue::api::{Caller, Manage, Task};
use highwater_queue::{Request, Response};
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
        self.find_queue(account, queue).await?;
        let to = self.active_spool(account, to).await?;
        routing::start_move(&Operation::begin(self, wait), QueueName { account, name: queue }, to, linked, caller).await
    }

    async fn move_step(&self, spool: u32, queue: &str, request: Request) -> Result<Response, QueueError> {
        Ok(self.in_spool(spool, queue, &request, STEP_WAIT).await?.response)
    }

    /// Finishes a move of format version 1, whose queue is now empty.
    pub(super) async fn switch_empty_queue(&self, from: u32, to: u32, task: Task) -> Result<(), QueueError> {
        let queue = &task.queue;
        let topology = self.current_topology().await.map_err(ClusterError::from)?;
        let Some(source) = topology.spools.by_number.get(&from) else { return Ok(()) };
        let listed = QueueName { account: &source.account, name: queue };
        if listed.spool(&topology) == Some(from) {
            if !topology.spools.by_number.contains_key(&to) {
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
            self.change_spool(listed.bind(Some(from), Some(to))).await?;
        }
        self.move_step(from, queue, Request::Manage(Manage::FinishMove(task.id))).await?;
        Ok(())
    }
}
