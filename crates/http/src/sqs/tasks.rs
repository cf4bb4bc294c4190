//! SQS's message move tasks: start, cancel and list. They run as redrives, the background tasks that make dead letters
//! deliverable again.

use super::error::{ErrorCode, SqsError};
use super::identifiers::queue_arn;
use super::request::TaskOperation;
use crate::queues::Call;
use highwater_queue::api::{Manage, Task, TaskKind, TaskState};
use highwater_queue::{Request, Response};
use serde_json::{Value, json};

pub(super) async fn run(call: &mut Call<'_>, operation: TaskOperation, region: &str) -> Result<Value, SqsError> {
    let tasks = redrives(call).await?;
    let running = Vec::from_iter(tasks.iter().filter(|task| task.state == TaskState::Running));
    match operation {
        TaskOperation::Start { to, rate } => {
            if let Some(to) = &to {
                call.require_name(to)?;
                call.node.find_queue(call.account, to).await.map_err(|error| as_resource(error.into()))?;
            }
            let start = if call.node.supports_queue_format_4() {
                Manage::StartMessageMove { to, rate, caller: call.caller() }
            } else if running.is_empty() {
                Manage::Start(TaskKind::Redrive { to, max: None, rate, ids: Vec::new() }, call.caller())
            } else {
                return Err(SqsError::invalid("the queue already has a running message move task"));
            };
            let task = change(call, start).await?;
            Ok(json!({ "TaskHandle": task_handle(&task) }))
        }
        TaskOperation::Cancel { handle } => {
            let not_running = || SqsError::new(ErrorCode::ResourceNotFoundException, "no running task has this handle");
            let id = running.iter().find(|task| task_handle(task) == handle).ok_or_else(not_running)?.id;
            let task = change(call, Manage::Cancel(id)).await?;
            // It may have finished in the meantime.
            if task.state != TaskState::Cancelled {
                return Err(not_running());
            }
            Ok(json!({ "ApproximateNumberOfMessagesMoved": task.moved }))
        }
        TaskOperation::List { limit } => {
            let results = Vec::from_iter(tasks.iter().rev().take(limit).map(|task| render(task, region)));
            Ok(json!({ "Results": results }))
        }
    }
}

/// These actions have their own code for a missing queue.
fn as_resource(mut error: SqsError) -> SqsError {
    if error.code == ErrorCode::QueueDoesNotExist {
        error.code = ErrorCode::ResourceNotFoundException;
    }
    error
}

/// The queue's redrives, oldest first.
async fn redrives(call: &mut Call<'_>) -> Result<Vec<Task>, SqsError> {
    let response = call.run(Request::Tasks).await.map_err(|problem| as_resource(problem.into()))?;
    let Response::Tasks(mut tasks) = response else { return Err(SqsError::unexpected()) };
    tasks.retain(|task| matches!(task.kind, TaskKind::Redrive { .. }));
    Ok(tasks)
}

async fn change(call: &mut Call<'_>, change: Manage) -> Result<Box<Task>, SqsError> {
    match call.run(Request::Manage(change)).await? {
        Response::Task(task) => Ok(task),
        _ => Err(SqsError::unexpected()),
    }
}

/// A task's `TaskHandle`. It begins with the queue's name, because a cancel request has no other way to name the queue.
fn task_handle(task: &Task) -> String {
    format!("{}:{}:{}", task.queue, task.id, task.details.started_at)
}

fn render(task: &Task, region: &str) -> Value {
    let status = match task.state {
        TaskState::Running | TaskState::Switching => "RUNNING",
        TaskState::Done if task.details.skipped > 0 => "FAILED",
        TaskState::Done => "COMPLETED",
        TaskState::Cancelled => "CANCELLED",
    };
    let mut output = json!({
        "Status": status,
        "SourceArn": queue_arn(region, &task.queue),
        "ApproximateNumberOfMessagesMoved": task.moved,
        "ApproximateNumberOfMessagesToMove": task.details.total,
        "StartedTimestamp": task.details.started_at,
    });
    if task.state == TaskState::Running {
        output["TaskHandle"] = task_handle(task).into();
    }
    if let Some(reason) = task.details.reason.as_ref().filter(|_| status != "COMPLETED") {
        output["FailureReason"] = reason.as_str().into();
    }
    if let TaskKind::Redrive { to: Some(to), .. } = &task.kind {
        output["DestinationArn"] = queue_arn(region, to).into();
    }
    if let TaskKind::Redrive { rate: Some(rate), .. } = task.kind {
        output["MaxNumberOfMessagesPerSecond"] = rate.into();
    }
    output
}
