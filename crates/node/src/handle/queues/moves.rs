//! Moves a queue to another spool once it is empty. Every step can be repeated by the next primary.

use super::{QueueError, Served};
use crate::handle::Handle;
use highwater_queue::api::{Manage, Task, TaskKind, TaskState};
use highwater_queue::{Error, Request, Response};
use std::time::Duration;

/// How long each step waits for its confirmations before the move is tried again.
const STEP_WAIT: Duration = Duration::from_secs(5);

impl Handle {
    /// Begins to move a queue. The response is its task.
    /// # Errors
    /// [`QueueError`].
    pub async fn move_queue(&self, account: &str, queue: &str, to: &str, wait: Duration) -> Result<Served, QueueError> {
        let (from, to) = (self.spool_of(account, queue)?, self.active_spool(account, to).await?);
        if from == to {
            return Err(Error::Conflict("the queue is already in this spool".to_owned()).into());
        }
        self.in_spool(from, queue, &Request::Manage(Manage::Start(TaskKind::Move(to))), wait).await
    }

    /// Finishes the moves out of the spools whose primary this node is, until the node stops. A server spawns it once.
    pub async fn run_moves(self) {
        loop {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let due = self.ask(|core| {
                let led = core.spools().filter(|(.., primary)| *primary);
                let tasks = led.flat_map(|(spool, machine, _)| machine.tasks().map(move |task| (spool, task)));
                Vec::from_iter(
                    tasks
                        .filter(|(_, task)| task.state == TaskState::Switching)
                        .map(|(spool, task)| (spool, task.clone())),
                )
            });
            let Ok(due) = due.await else { return };
            for (spool, task) in due {
                if let Err(error) = self.switch(spool, &task).await {
                    tracing::warn!(event = "queue_move_failed", queue = task.queue, %error, "cannot finish moving a queue; retrying");
                }
            }
        }
    }

    async fn switch(&self, from: u32, task: &Task) -> Result<(), QueueError> {
        let (routes, queue) = (self.routes(), task.queue.as_str());
        let spools = &routes.topology.spools;
        let (TaskKind::Move(to), Some(source)) = (task.kind.clone(), spools.by_number.get(&from)) else {
            return Ok(());
        };
        let call = |spool, request| async move {
            self.in_spool(spool, queue, &request, STEP_WAIT).await.map(|served| served.response)
        };
        if spools.of_queue(&source.account, queue) == Some(from) {
            if to <= spools.last_number && !spools.by_number.contains_key(&to) {
                return call(from, Request::Manage(Manage::AbortMove(task.id))).await.map(drop);
            }
            if let Response::Queue(described, _) = call(from, Request::Describe).await? {
                call(to, Request::Manage(Manage::Put { settings: described.settings, unlisted: true })).await?;
            }
            let mut cursor = Some(0);
            while let Some(page) = cursor
                && let Response::Keys(keys, next) = call(from, Request::ExportKeys(page)).await?
            {
                call(to, Request::Manage(Manage::ImportKeys(keys))).await?;
                cursor = next;
            }
            self.bind(&source.account, queue, Some(from), Some(to)).await?;
        }
        call(from, Request::Manage(Manage::FinishMove(task.id))).await.map(drop)
    }
}
