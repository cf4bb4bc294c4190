//! Background work for the spools whose primary is this node: runs queue moves and compactions, cancels the tasks of
//! revoked keys, and pauses (*holds*) the schedules of accounts that may not send.
//!
//! It runs outside the queue service because it needs other spools or the control group.

use super::QueueError;
use super::environment::Operation;
use super::moves::STEP_WAIT;
use super::routing;
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use highwater_cluster::version::{V7, V8, V10};
use highwater_control::{KeyId, Resource};
use highwater_queue::api::{Manage, Task, TaskKind, TaskState};
use highwater_queue::{Request, Response};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;

const INTERVAL: Duration = Duration::from_millis(250);

/// The pause before a failed move is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The pause between two searches for queues that the cluster does not list.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// The pause between two steps of a compaction, which limits it to about 10 MB a second.
const COMPACTION_PAUSE: Duration = Duration::from_millis(50);

/// A spool whose primary this node is.
struct LedSpool {
    number: u32,
    tasks: Vec<Task>,
    has_schedules: bool,
    schedules_held: bool,
    is_compaction_due: bool,
}

/// What runs in the background for a spool.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Schedules,
    Compaction,
    Move(u64),
}

impl Handle {
    /// Whether every node knows the requests that version 4 of the queue format added.
    #[must_use]
    pub fn supports_queue_format_4(&self) -> bool {
        self.routes().topology.supports(V7)
    }

    /// The same for version 5.
    #[must_use]
    pub fn supports_queue_format_5(&self) -> bool {
        self.routes().topology.supports(V8)
    }

    /// The same for retakes.
    #[must_use]
    pub fn supports_retakes(&self) -> bool {
        self.routes().topology.supports(V10)
    }

    /// Runs the moves out of the spools whose primary this node is, cancels the tasks of revoked keys, and holds the
    /// schedules of accounts that are revoked or at a limit, until the node stops. A server spawns it once.
    pub async fn run_moves(self) {
        tokio::spawn(self.clone().recover_unlisted_queues());
        let mut running: BTreeMap<(u32, Job), JoinHandle<()>> = BTreeMap::new();
        while let Some(spools) = self.led_spools().await {
            running.retain(|_, worker| !worker.is_finished());
            for spool in spools {
                if spool.has_schedules {
                    let update = self.clone().update_schedule_hold(spool.number, spool.schedules_held);
                    running.entry((spool.number, Job::Schedules)).or_insert_with(|| tokio::spawn(update));
                }
                if spool.is_compaction_due {
                    let compact = self.clone().compact_spool(spool.number);
                    running.entry((spool.number, Job::Compaction)).or_insert_with(|| tokio::spawn(compact));
                }
                for task in spool.tasks {
                    if task.state == TaskState::Running && self.is_key_inactive(&task) {
                        let reason = "the key that started it was revoked or has expired".to_owned();
                        self.request_in_background(spool.number, Request::Manage(Manage::Fail(task.id, reason)));
                    } else if task.target_spool().is_some() {
                        let id = (spool.number, Job::Move(task.id));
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

    async fn recover_unlisted_queues(self) {
        let mut searched = None;
        loop {
            tokio::time::sleep(RECOVERY_INTERVAL).await;
            // A search reads every queue. It finds nothing new until a spool or the directory changes.
            let control_applied = self.routes().control_applied;
            let Ok(revisions) = self.spool_revisions().await else { return };
            let state = (control_applied, revisions);
            if searched.as_ref() == Some(&state) {
                continue;
            }
            searched = Some(state);
            let spools = self.query_core(|core| {
                let led = core.spools().filter(|(.., is_primary)| *is_primary);
                Vec::from_iter(led.map(|(spool, machine, _)| (spool, Vec::from_iter(machine.nonempty_queues()))))
            });
            let Ok(spools) = spools.await else { return };
            for (spool, queues) in spools {
                let result = routing::recover_unlisted(&Operation::begin(&self, STEP_WAIT), spool, &queues).await;
                if result.is_err() {
                    searched = None;
                }
                // After any other error the queue was deleted or moved meanwhile, or the next search tries again.
                if let Err(QueueError::Control(ClusterError::Rejected(rejection))) = result {
                    tracing::warn!(event = "queue_unlisted", spool, %rejection, "cannot list a queue with messages");
                }
            }
        }
    }

    /// `None` once the node has stopped.
    async fn led_spools(&self) -> Option<Vec<LedSpool>> {
        let spools = self.query_core(|core| {
            let led = core.spools().filter(|(.., is_primary)| *is_primary);
            let describe = led.map(|(number, machine, _)| LedSpool {
                number,
                tasks: machine.tasks().filter(|task| task.has_work_left()).cloned().collect(),
                has_schedules: machine.has_schedules(),
                schedules_held: machine.schedules_held(),
                is_compaction_due: machine.is_compaction_due(),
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

    /// After a failure, the spool plans the same chunks again later.
    async fn compact_spool(self, spool: u32) {
        while let Ok(planned) = self.in_spool(spool, "", &Request::PlanCompaction, STEP_WAIT).await
            && let Response::Compaction(compaction) = planned.response
        {
            if !compaction.is_empty()
                && self.in_spool(spool, "", &Request::Compact(compaction), STEP_WAIT).await.is_err()
            {
                return;
            }
            tokio::time::sleep(COMPACTION_PAUSE).await;
        }
    }

    async fn update_schedule_hold(self, spool: u32, held: bool) {
        let Some(account) = self.routes().topology.spools.by_number.get(&spool).map(|spool| spool.account.clone())
        else {
            return;
        };
        let must_hold = !self.may_send(&account).await;
        if must_hold != held {
            // If this fails, the next round tries again.
            drop(self.in_spool(spool, "", &Request::HoldSchedules(must_hold), STEP_WAIT).await);
        }
    }

    /// Whether an account could send a message itself.
    async fn may_send(&self, name: &str) -> bool {
        let view = self.shared.control.borrow().clone();
        let Some((view, account)) = view.as_ref().and_then(|view| Some((view, view.account(name)?))) else {
            return true;
        };
        let storage_limit = view.plan_of(account).and_then(|plan| plan.limits.storage_bytes_max);
        if account.revoked.is_some() || storage_limit.is_some_and(|limit| self.queue_bytes(name) >= limit) {
            return false;
        }
        let Some(limit) = self.limit(name, Resource::Messages) else { return true };
        self.count(name, Resource::Messages).await.used < limit
    }

    /// Whether the key that started a task has expired or was revoked, or its account was. False for a key that this
    /// node does not know yet.
    fn is_key_inactive(&self, task: &Task) -> bool {
        let Some(view) = self.shared.control.borrow().clone() else { return false };
        let id = task.details.caller.key.as_deref().and_then(KeyId::parse);
        let Some(key) = id.and_then(|id| view.key(id)) else { return false };
        let account = key.account.as_deref().and_then(|name| view.account(name));
        !key.is_active(self.wall()) || account.is_some_and(|account| account.revoked.is_some())
    }

    async fn run_move(self, spool: u32, task: Task) {
        let queue = task.queue.clone();
        let result = match task.kind {
            TaskKind::LiveMove { .. } => routing::run_live_move(&Operation::begin(&self, STEP_WAIT), spool, task).await,
            TaskKind::Move(to) if task.state == TaskState::Switching => self.switch_empty_queue(spool, to, task).await,
            _ => Ok(()),
        };
        if let Err(error) = result {
            tracing::warn!(event = "queue_move_failed", queue, %error, "cannot move a queue yet; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
