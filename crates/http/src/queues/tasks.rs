//! The endpoints of background tasks: redriving dead letters, and moving a queue to another spool (a replicated set of
//! queues). A task's ID is its spool's number and its number there.

use super::call::Call;
use super::input::{self, Empty};
use super::problem::Problem;
use super::reply::{Reply, reply};
use highwater_api::queues::{Task, TaskKind, TaskState, Tasks};
use highwater_queue::api::{self, Manage};
use highwater_queue::task::TaskDetails;
use highwater_queue::{Error, Request, Response};
use serde::Deserialize;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Redrive {
    /// A queue in the same spool. By default each message returns to the queue in which it failed.
    to: Option<String>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 9007199254740992u64))]
    max: Option<u64>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 1000000))]
    rate_per_second: Option<u64>,
    /// Only these messages. By default all dead letters.
    #[serde(default, deserialize_with = "some_ids")]
    #[cfg_attr(test, schema(min_items = 1, max_items = 100))]
    ids: Option<Vec<String>>,
}

fn some_ids<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    input::batch(from).map(Some)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Move {
    spool: String,
    /// Also move its dead-letter queue, and every other queue that dead-letter settings link to it.
    #[serde(default)]
    linked: bool,
}

fn task(call: &Call<'_>, status: u16, (spool, response): (u32, Response)) -> Reply<Task> {
    let Response::Task(task) = response else { return Err(Problem::unexpected()) };
    if !call.covers(&task.queue) {
        return Err(Error::TaskNotFound.into());
    }
    reply(status, describe(call, spool, *task))
}

fn describe(call: &Call<'_>, spool: u32, task: api::Task) -> Task {
    let (kind, to) = match task.kind {
        api::TaskKind::Redrive { ref to, .. } => (TaskKind::Redrive, to.clone()),
        api::TaskKind::Move(to) | api::TaskKind::LiveMove { to, .. } => (TaskKind::Move, Some(call.spool_name(to))),
    };
    let state = match task.state {
        api::TaskState::Running => TaskState::Running,
        api::TaskState::Switching => TaskState::Switching,
        api::TaskState::Done => TaskState::Done,
        api::TaskState::Cancelled => TaskState::Cancelled,
    };
    let id = format!("{spool}-{}", task.id);
    let api::Task { queue, moved, details: TaskDetails { total, skipped, reason, .. }, .. } = task;
    Task { id, kind, queue, state, to, moved, total, skipped, reason }
}

pub(super) async fn list_tasks(call: &mut Call<'_>, _: Empty) -> Reply<Tasks> {
    let (spool, Response::Tasks(all)) = call.run_in_spool(Request::Tasks).await? else {
        return Err(Problem::unexpected());
    };
    let covered = all.into_iter().filter(|task| call.covers(&task.queue));
    reply(200, Tasks { tasks: covered.map(|task| describe(call, spool, task)).collect() })
}

pub(super) async fn redrive(
    call: &mut Call<'_>,
    Redrive { to, max, rate_per_second: rate, ids }: Redrive,
) -> Reply<Task> {
    to.iter().try_for_each(|to| call.require_name(to))?;
    if ids.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::invalid("ids", "must not be empty; leave it out to redrive all dead letters"));
    }
    let ids = ids
        .iter()
        .flatten()
        .map(|id| id.trim().parse().map_err(|_| Error::MessageNotFound))
        .collect::<Result<_, _>>()?;
    let mut caller = call.caller();
    // During a rolling upgrade a task cannot record its key. A redrive that needs the key's prefixes is then rejected.
    let needs_prefixes = to.is_none() && !caller.prefixes.is_empty();
    if !needs_prefixes && !call.node.supports_protocol_v4() {
        caller = api::Caller::default();
    }
    let start = Manage::Start(api::TaskKind::Redrive { to, max, rate, ids }, caller);
    let started = call.run_in_spool(Request::Manage(start)).await?;
    task(call, 202, started)
}

pub(super) async fn move_queue(call: &mut Call<'_>, Move { spool, linked }: Move) -> Reply<Task> {
    call.require_spool(&spool)?;
    let served = call.node.start_move(call.account, call.name, &spool, linked, call.caller(), call.wait()).await?;
    let started = call.served(served);
    task(call, 202, started)
}

async fn by_id(call: &mut Call<'_>, request: fn(u64) -> Request) -> Reply<Task> {
    let parsed = call.name.split_once('-').and_then(|(spool, id)| spool.parse().ok().zip(id.parse().ok()));
    let (number, id) = parsed.ok_or(Error::TaskNotFound)?;
    if call.node.routes().topology.spools.by_number.get(&number).is_none_or(|spool| spool.epoch == 0) {
        call.catch_up().await?;
    }
    let routes = call.node.routes();
    let spool = routes.topology.spools.by_number.get(&number);
    spool.filter(|spool| spool.account == call.account && spool.epoch > 0).ok_or(Error::TaskNotFound)?;
    let served = call.node.in_spool(number, "", &request(id), call.wait()).await?;
    let found = call.served(served);
    task(call, 200, found)
}

pub(super) async fn get_task(call: &mut Call<'_>, _: Empty) -> Reply<Task> {
    by_id(call, Request::Task).await
}

pub(super) async fn cancel_task(call: &mut Call<'_>, _: Empty) -> Reply<Task> {
    // Reading it checks that the key covers its queue.
    by_id(call, Request::Task).await?;
    by_id(call, |id| Request::Manage(Manage::Cancel(id))).await
}
