//! Waits for a background task on the server, and reports its outcome. A task is a redrive of dead letters, or a
//! queue's move to another spool.

use super::print;
use crate::response;
use anyhow::{Result, bail, ensure};
use highwater_api::queues::{Task, TaskKind, TaskState};
use highwater_client::queue::{QueueError, Queues, segment};
use serde_json::Value;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A task outlives a failover or a restart, so its progress is asked for this long before the command gives up.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

pub fn follow(queues: &Queues, mut raw: Value, json: bool) -> Result<()> {
    let mut task: Task = response::parse(&raw)?;
    let id = segment(&task.id);
    eprintln!("The task continues if you interrupt this command. To cancel it: highwater queue task {id} --cancel");
    let mut reported = Instant::now();
    let mut last_response = Instant::now();
    while task.state != TaskState::Done {
        if task.state == TaskState::Cancelled {
            bail!("the task was cancelled{}", reason(&task, ": "));
        }
        std::thread::sleep(POLL);
        match queues.get(&format!("/v1/tasks/{id}")) {
            Ok(latest) => {
                task = response::parse(&latest)?;
                raw = latest;
                last_response = Instant::now();
            }
            Err(error) if is_outage(&error) && last_response.elapsed() < OUTAGE_MAX => {}
            Err(error) => return Err(error.into()),
        }
        if reported.elapsed() >= PROGRESS_INTERVAL {
            let verb = if task.kind == TaskKind::Move { "copied" } else { "redriven" };
            eprintln!("{} of {} messages {verb}{}", task.moved, task.total, reason(&task, "; "));
            reported = Instant::now();
        }
    }
    print::fields(&raw, json)?;
    let skipped = task.skipped;
    ensure!(skipped == 0, "{skipped} dead letters were not redriven: {}", task.reason.as_deref().unwrap_or_default());
    Ok(())
}

/// The task's reason after a separator, or nothing.
fn reason(task: &Task, separator: &str) -> String {
    task.reason.as_deref().map(|reason| format!("{separator}{reason}")).unwrap_or_default()
}

fn is_outage(error: &QueueError) -> bool {
    match error {
        QueueError::Rejected(problem) => problem.status == 503,
        QueueError::NotSent(_) | QueueError::Unconfirmed(_) => true,
    }
}
