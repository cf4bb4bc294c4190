//! Creating, listing, changing and deleting queues.

use super::call::Call;
use super::input::{self, Empty};
use super::problem::{Kind, Problem};
use super::reply::{Reply, no_content, reply};
use crate::auth;
use highwater_api::queues::{LimitUse, ListedQueue, Purged, Queue, QueuePage, RetryDelay, Stats, UnavailableQueue};
use highwater_node::handle::queues::DEFAULT_SPOOL;
use highwater_queue::api::{Description, Manage};
use highwater_queue::{Error, Rate, Request, Response, Setting, Settings, retake};
use serde::{Deserialize, Serialize};
use serde_json::json;

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

/// Null clears `deadLetter`, `retryDelay`, and the limits on size and on deliveries.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct QueueSettings {
    /// Changed only by a move.
    spool: Option<String>,
    /// Deliver each group in order, one message at a time. Immutable.
    ordered: Option<bool>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 43200))]
    lease_seconds: Option<u64>,
    #[cfg_attr(test, schema(minimum = 60, maximum = 1209600))]
    retention_seconds: Option<u64>,
    #[cfg_attr(test, schema(minimum = 0, maximum = 1209600))]
    delay_seconds: Option<u64>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 1000000))]
    max_attempts: Option<u64>,
    #[cfg_attr(test, schema(minimum = 0, maximum = 86400))]
    dedup_window_seconds: Option<u64>,
    /// A queue in the same spool.
    #[serde(default, deserialize_with = "input::present")]
    dead_letter: Option<Option<String>>,
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<RetryDelay>))]
    retry_delay: Option<Option<RetryDelay>>,
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64))]
    max_messages: Option<Option<u64>>,
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64))]
    max_bytes: Option<Option<u64>>,
    /// No more messages are leased at once.
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1, maximum = 120000))]
    max_in_flight: Option<Option<u64>>,
    /// No more messages of one group are leased at once.
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1, maximum = 120000))]
    max_in_flight_per_group: Option<Option<u64>>,
    /// The rate of deliveries to all receivers together. It may be a fraction.
    #[serde(default, deserialize_with = "input::present")]
    #[cfg_attr(test, schema(value_type = Option<f64>, minimum = 0.00001, maximum = 1000000))]
    max_deliveries_per_second: Option<Option<f64>>,
    /// An expired message becomes a dead letter instead of being deleted.
    dead_letter_expired: Option<bool>,
    /// The last primary keeps delivering while it cannot reach a majority, and may then repeat an acked message.
    receive_without_majority: Option<bool>,
    /// For this long after a change of primary, nothing is delivered, and workers can retake their running messages.
    #[cfg_attr(test, schema(minimum = 0, maximum = 300))]
    retake_seconds: Option<u64>,
}

/// A queue with the setting that listings leave out.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct QueueDetails {
    #[serde(flatten)]
    queue: Queue,
    /// Absent if it is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    retake_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct List {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    cursor: String,
    #[cfg_attr(test, schema(nullable = false, minimum = 1, maximum = 1000))]
    limit: Option<usize>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Purge {
    #[serde(default)]
    clear_dedup: bool,
}

impl QueueSettings {
    /// These settings, and those of `base` where none is given.
    fn over(&self, base: &Settings, call: &Call<'_>) -> Result<Settings, Problem> {
        let mut settings = Settings { ordered: self.ordered.unwrap_or(base.ordered), ..base.clone() };
        for change in self.changes(call)? {
            settings.set(change);
        }
        Ok(settings)
    }

    fn retake_change(&self, call: &Call<'_>) -> Result<Option<Request>, Problem> {
        if self.retake_seconds.is_some() && !call.node.supports_retakes() {
            return Err(Error::UpgradeNeeded.into());
        }
        Ok(self.retake_seconds.map(retake::set_seconds).transpose()?)
    }

    fn changes(&self, call: &Call<'_>) -> Result<Vec<Setting>, Problem> {
        self.dead_letter.iter().flatten().try_for_each(|name| call.require_name(name))?;
        let changes = [
            self.lease_seconds.map(Setting::LeaseSeconds),
            self.retention_seconds.map(Setting::RetentionSeconds),
            self.delay_seconds.map(Setting::DelaySeconds),
            self.max_attempts.map(Setting::MaxAttempts),
            self.dedup_window_seconds.map(Setting::DedupWindowSeconds),
            self.dead_letter.clone().map(Setting::DeadLetter),
            self.retry_delay
                .as_ref()
                .map(|delay| Setting::RetryDelay(delay.as_ref().map(|delay| (delay.min, delay.max)))),
            self.max_messages.map(Setting::MaxMessages),
            self.max_bytes.map(Setting::MaxBytes),
            self.max_in_flight.map(Setting::MaxInFlight),
            self.max_in_flight_per_group.map(Setting::MaxInFlightPerGroup),
            self.max_deliveries_per_second.map(|rate| Setting::MaxDeliveriesPerSecond(rate.map(Rate::new))),
            self.dead_letter_expired.map(Setting::DeadLetterExpired),
            self.receive_without_majority.map(Setting::ReceiveWithoutMajority),
        ];
        Ok(changes.into_iter().flatten().collect())
    }
}

pub(super) fn render_queue(spool: String, queue: Description) -> Queue {
    let limits = queue.limits().map(|one| LimitUse {
        name: one.name.to_owned(),
        used: one.used,
        limit: one.limit,
        reached: one.reached,
    });
    let stats = Stats {
        ready: queue.ready,
        blocked: queue.blocked,
        delayed: queue.delayed,
        leased: queue.leased,
        dead: queue.dead,
        bytes: queue.bytes,
        oldest_ready_seconds: queue.oldest_ready_seconds,
        sent: queue.sent,
        acked: queue.acked,
        expired: queue.expired,
        overdue: queue.overdue,
        waiting_writes: queue.waiting_writes,
        limits: limits.collect(),
    };
    let settings = queue.settings;
    Queue {
        name: queue.name,
        spool,
        ordered: settings.ordered,
        lease_seconds: settings.lease_seconds,
        retention_seconds: settings.retention_seconds,
        delay_seconds: settings.delay_seconds,
        max_attempts: settings.max_attempts,
        dedup_window_seconds: settings.dedup_window_seconds,
        dead_letter: settings.dead_letter,
        retry_delay: settings.retry_delay.map(|(min, max)| RetryDelay { min, max }),
        max_messages: settings.max_messages,
        max_bytes: settings.max_bytes,
        max_in_flight: settings.delivery.max_in_flight,
        max_in_flight_per_group: settings.delivery.max_in_flight_per_group,
        max_deliveries_per_second: settings.delivery.max_deliveries_per_second.map(Rate::per_second),
        dead_letter_expired: settings.dead_letter_expired,
        receive_without_majority: settings.receive_without_majority,
        paused: queue.paused,
        stats,
    }
}

async fn describe(call: &mut Call<'_>, request: Request) -> Result<Queue, Problem> {
    let (spool, Response::Queue(queue, _)) = call.run_in_spool(request).await? else {
        return Err(Problem::unexpected());
    };
    Ok(render_queue(call.spool_name(spool), *queue))
}

/// Reads `retakeSeconds`, or makes this change to it.
async fn with_retake_seconds(
    call: &mut Call<'_>,
    queue: Queue,
    change: Option<Request>,
) -> Result<QueueDetails, Problem> {
    if !call.node.supports_retakes() {
        return Ok(QueueDetails { queue, retake_seconds: None });
    }
    let durability = call.durability.take();
    let Response::Tags(tags) = call.run(change.unwrap_or(Request::Tags)).await? else {
        return Err(Problem::unexpected());
    };
    // A read has none, and must not hide that of the write before it.
    call.durability = call.durability.take().or(durability);
    Ok(QueueDetails { queue, retake_seconds: Some(retake::seconds(&tags)).filter(|seconds| *seconds > 0) })
}

pub(super) async fn create_queue(call: &mut Call<'_>, given: QueueSettings) -> Reply<QueueDetails> {
    let retake_change = given.retake_change(call)?;
    let spool = given.spool.clone().unwrap_or_else(|| DEFAULT_SPOOL.to_owned());
    call.require_spool(&spool)?;
    let settings = given.over(&Settings::default(), call)?;
    // A stale key may have been revoked, so it must not reach the write.
    let served = if call.authority.is_stale {
        Err(auth::unavailable().into())
    } else {
        call.node.put_queue(call.account, call.name, &spool, settings, call.wait()).await.map_err(Problem::from)
    };
    let (status, queue) = match served {
        // A worker creates its queue at each start, which must work wherever the queue can be read.
        Err(problem) if problem.kind == Kind::QueueExists || problem.is_outage() => {
            (200, accept_existing(call, &given, problem).await?)
        }
        served => {
            let (_, Response::Queue(queue, created)) = call.served(served?) else { return Err(Problem::unexpected()) };
            (if created { 201 } else { 200 }, render_queue(spool, *queue))
        }
    };
    let Some(requested) = given.retake_seconds.filter(|_| status == 200) else {
        return reply(status, with_retake_seconds(call, queue, retake_change).await?);
    };
    // Released versions overwrite this one setting, so rejecting a conflict would fail starts that work.
    let existing = with_retake_seconds(call, queue, None).await?;
    let previous = existing.retake_seconds.unwrap_or(0);
    if previous == requested {
        return reply(status, existing);
    }
    let changed = with_retake_seconds(call, existing.queue, retake_change).await?;
    tracing::warn!(
        event = "queue_setting_overwritten",
        queue = call.name,
        previous,
        requested,
        "a request to create an existing queue changed its retakeSeconds"
    );
    reply(status, changed)
}

/// The existing queue, unless it differs in a setting that is `given`. An operator may have tuned or moved it, which must
/// not fail the application's next start. `rejected` is why it was not created, and is returned if it cannot be read.
async fn accept_existing(call: &mut Call<'_>, given: &QueueSettings, rejected: Problem) -> Result<Queue, Problem> {
    let (number, found) = match call.run_in_spool(Request::Describe).await {
        Ok((number, Response::Queue(found, _))) => (number, *found),
        Err(problem) if problem.kind.status() == 503 => return Err(problem),
        _ => return Err(rejected),
    };
    let spool = call.spool_name(number);
    let requested = Description { settings: given.over(&found.settings, call)?, ..found.clone() };
    let requested = json!(render_queue(given.spool.clone().unwrap_or_else(|| spool.clone()), requested));
    let existing = render_queue(spool, found);
    let mut conflicts = String::new();
    for (name, value) in json!(existing).as_object().into_iter().flatten() {
        if name != "stats" && requested[name] != *value {
            conflicts += &format!("; its {name} is {value}, not {}", requested[name]);
        }
    }
    if conflicts.is_empty() {
        return Ok(existing);
    }
    let mut exists = if rejected.is_outage() { Error::QueueExists.into() } else { rejected };
    exists.detail += &conflicts;
    Err(exists)
}

pub(super) async fn get_queue(call: &mut Call<'_>, _: Empty) -> Reply<QueueDetails> {
    let queue = describe(call, Request::Describe).await?;
    reply(200, with_retake_seconds(call, queue, None).await?)
}

pub(super) async fn stats(call: &mut Call<'_>, _: Empty) -> Reply<Stats> {
    reply(200, describe(call, Request::Describe).await?.stats)
}

pub(super) async fn update_queue(call: &mut Call<'_>, given: QueueSettings) -> Reply<QueueDetails> {
    let retake_change = given.retake_change(call)?;
    let current = describe(call, Request::Describe).await?;
    if given.spool.as_ref().is_some_and(|spool| *spool != current.spool) {
        return Err(Problem::field(Kind::Immutable, "spool", "cannot be patched; move the queue instead"));
    }
    if given.ordered == Some(!current.ordered) {
        return Err(Problem::field(Kind::Immutable, "ordered", "is fixed when a queue is created"));
    }
    // This would send messages to the dead-letter queue.
    if given.dead_letter_expired == Some(true) && given.dead_letter.is_none() {
        current.dead_letter.iter().try_for_each(|name| call.require_name(name))?;
    }
    let request = Request::Manage(Manage::Patch(given.changes(call)?));
    let queue = describe(call, request).await?;
    reply(200, with_retake_seconds(call, queue, retake_change).await?)
}

pub(super) async fn pause(call: &mut Call<'_>, _: Empty) -> Reply<Queue> {
    reply(200, describe(call, Request::Manage(Manage::SetPaused(true))).await?)
}

pub(super) async fn resume(call: &mut Call<'_>, _: Empty) -> Reply<Queue> {
    reply(200, describe(call, Request::Manage(Manage::SetPaused(false))).await?)
}

pub(super) async fn delete_queue(call: &mut Call<'_>, _: Empty) -> Reply<Empty> {
    call.delete_queue().await?;
    no_content()
}

pub(super) async fn purge(call: &mut Call<'_>, Purge { clear_dedup }: Purge) -> Reply<Purged> {
    match call.run(Request::Manage(Manage::Purge { clear_dedup })).await? {
        Response::Purged(purged, up_to) => reply(200, Purged { purged, up_to }),
        _ => Err(Problem::unexpected()),
    }
}

pub(super) async fn list_queues(call: &mut Call<'_>, List { prefix, cursor, limit }: List) -> Reply<QueuePage> {
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(Problem::invalid("limit", &format!("must be between 1 and {PAGE_MAX}")));
    }
    let all = call.listed_queues().await?;
    let (page, cursor) = {
        let mut wanted =
            all.iter().filter(|(name, _)| **name >= cursor && name.starts_with(&prefix) && call.covers(name));
        (Vec::from_iter(wanted.by_ref().take(limit)), wanted.next().map(|(name, _)| name.clone()))
    };
    let spools = page.iter().map(|(_, spool)| **spool).collect();
    let mut described = call.node.describe_queues(spools).await;
    let queues = Vec::from_iter(page.into_iter().map(|(name, number)| {
        let spool = call.spool_name(*number);
        match described.get_mut(number).and_then(|queues| queues.remove(name)) {
            Some(mut queue) => {
                call.redact_description(&mut queue);
                ListedQueue::Available(Box::new(render_queue(spool, queue)))
            }
            None => ListedQueue::Unavailable(UnavailableQueue { name: name.clone(), spool }),
        }
    }));
    call.large_reply(QueuePage { queues, cursor }).await
}
