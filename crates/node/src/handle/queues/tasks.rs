//! The background work of a spool's primary that needs other partitions: moves, and what keys and plans forbid.

use super::moves::STEP_WAIT;
use crate::handle::Handle;
use highwater_queue::Request;
use highwater_queue::api::{Manage, Task, TaskKind, TaskState};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;

const INTERVAL: Duration = Duration::from_millis(250);

/// The pause before a failed move is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A spool whose primary this node is.
struct LedSpool {
    number: u32,
    tasks: Vec<Task>,
    schedules_held: bool,
}

impl Handle {
    /// Runs the moves out of the spools whose primary this node is, cancels the tasks of revoked keys, and holds the
    /// schedules of accounts that are out of storage, until the node stops. A server spawns it once.
    pub async fn run_moves(self) {
        let mut running: BTreeMap<(u32, u64), JoinHandle<()>> = BTreeMap::new();
        while let Some(spools) = self.led_spools().await {
            running.retain(|_, worker| !worker.is_finished());
            for spool in spools {
                let is_full = self.is_out_of_storage(spool.number);
                if is_full != spool.schedules_held {
                    self.request_in_background(spool.number, Request::HoldSchedules(is_full));
                }
                for task in spool.tasks {
                    if task.state == TaskState::Running && self.key_has_ended(&task) {
                        let reason = "the key that started it was revoked or has expired".to_owned();
                        self.request_in_background(spool.number, Request::Manage(Manage::Fail(task.id, reason)));
                    } else if task.target_spool().is_some() {
                        let id = (spool.number, task.id);
                        running.entry(id).or_insert_with(|| tokio::spawn(self.clone().run_move(spool.number, task)));
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
        for worker in running.into_values() {
            worker.abort();
        }
    }

    /// `None` once the node has stopped.
    async fn led_spools(&self) -> Option<Vec<LedSpool>> {
        let spools = self.ask(|core| {
            let led = core.spools().filter(|(.., is_primary)| *is_primary);
            let describe = led.map(|(number, machine, _)| LedSpool {
                number,
                tasks: machine.tasks().filter(|task| task.has_work_left()).cloned().collect(),
                schedules_held: machine.schedules_held(),
            });
            describe.collect()
        });
        spools.await.ok()
    }

    /// A request that fails is made again in the next round.
    fn request_in_background(&self, spool: u32, request: Request) {
        let handle = self.clone();
        tokio::spawn(async move { drop(handle.in_spool(spool, "", &request, STEP_WAIT).await) });
    }

    fn is_out_of_storage(&self, spool: u32) -> bool {
        let routes = self.routes();
        let Some(account) = routes.topology.spools.by_number.get(&spool).map(|spool| &spool.account) else {
            return false;
        };
        let Some(view) = self.shared.control.borrow().clone() else { return false };
        let limit = view.account(account).and_then(|account| view.plan_of(account)?.limits.storage_bytes_max);
        limit.is_some_and(|limit| self.queue_bytes(account) >= limit)
    }

    /// A key that this node does not know yet has not ended.
    fn key_has_ended(&self, task: &Task) -> bool {
        let Some(view) = self.shared.control.borrow().clone() else { return false };
        let id = task.details.caller.key.as_deref().and_then(highwater_control::KeyId::parse);
        let Some(key) = id.and_then(|id| view.key(id)) else { return false };
        let account = key.account.as_deref().and_then(|name| view.account(name));
        !key.is_active(self.wall()) || account.is_some_and(|account| account.revoked.is_some())
    }

    async fn run_move(self, spool: u32, task: Task) {
        let queue = task.queue.clone();
        let result = match task.kind {
            TaskKind::LiveMove { to, .. } => self.run_live_move(spool, to, task).await,
            TaskKind::Move(to) if task.state == TaskState::Switching => self.switch_empty_queue(spool, to, task).await,
            _ => Ok(()),
        };
        if let Err(error) = result {
            tracing::warn!(event = "queue_move_failed", queue, %error, "cannot move a queue yet; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
