//! Handlers that receive messages and settle their leases. A lease reserves a message for one worker for a limited
//! time. To settle it is to ack, nack, snooze, release, extend or dead-letter it.

use super::call::Call;
use super::input::Empty;
use super::messages::render_message;
use super::problem::{Kind, Problem, Retry};
use super::reply::{Reply, no_content, reply};
use crate::core::date;
use highwater_api::messages::{Extended, Message, SettleResult, Settled};
use highwater_base::Millis;
use highwater_queue::api::{self, Settle};
use highwater_queue::{Error, Request, Response};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Receive {
    /// Default 1.
    #[cfg_attr(test, schema(minimum = 1, maximum = 100))]
    max: Option<usize>,
    #[cfg_attr(test, schema(minimum = 0, maximum = 20))]
    wait_seconds: Option<u64>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 43200))]
    lease_seconds: Option<u64>,
    /// Repeating it returns the same leases, which recovers a lost response.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    receive_id: Option<String>,
    #[serde(default, deserialize_with = "super::input::batch")]
    #[cfg_attr(test, schema(schema_with = groups))]
    groups: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Received {
    messages: Vec<Message>,
    /// Present and true if there are no messages because a delivery limit withholds the ready ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, schema(required = false))]
    withheld: bool,
    /// The IDs of the messages that may crash a worker, because their leases keep expiring. Absent if there are none.
    #[serde(rename = "runAlone", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    run_alone: Vec<String>,
    /// For how long to run the first of those alone. Present if `receiveId` names the worker.
    #[serde(rename = "aloneSeconds", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    alone_seconds: Option<u64>,
}

#[cfg(test)]
fn groups() -> utoipa::openapi::ArrayBuilder {
    use highwater_queue::limits::{BATCH_MAX, LABEL_CHARS_MAX};
    use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Type};
    let group = ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).max_length(Some(LABEL_CHARS_MAX));
    ArrayBuilder::new().items(group).max_items(Some(BATCH_MAX)).description(Some("Only messages of these groups."))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Lease {
    lease: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Nack {
    lease: String,
    #[cfg_attr(test, schema(minimum = 0, maximum = 1209600))]
    delay_seconds: Option<u64>,
    #[cfg_attr(test, schema(max_length = 256))]
    reason: Option<String>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Snooze {
    lease: String,
    #[cfg_attr(test, schema(minimum = 1, maximum = 1209600))]
    delay_seconds: u64,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DeadLetter {
    lease: String,
    #[cfg_attr(test, schema(max_length = 256))]
    reason: Option<String>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Extend {
    lease: String,
    /// Counted from now.
    #[cfg_attr(test, schema(minimum = 1, maximum = 43200))]
    lease_seconds: u64,
}

/// Has the fields of the message as it was received.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Retake {
    id: String,
    sent_at: String,
    /// The lease that has ended.
    lease: String,
    #[cfg_attr(test, schema(minimum = 1, maximum = 43200))]
    lease_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
enum Op {
    Ack,
    Nack,
    Release,
    Extend,
    DeadLetter,
    Snooze,
}

/// Takes the fields of the endpoint that `op` names.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Operation {
    lease: String,
    op: Op,
    #[cfg_attr(test, schema(minimum = 0, maximum = 1209600))]
    delay_seconds: Option<u64>,
    #[cfg_attr(test, schema(max_length = 256))]
    reason: Option<String>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 43200))]
    lease_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Operations {
    #[serde(deserialize_with = "super::input::batch")]
    #[cfg_attr(test, schema(min_items = 1, max_items = 100))]
    operations: Vec<Operation>,
}

pub(super) async fn receive(call: &mut Call<'_>, requested: Receive) -> Reply<Received> {
    let Receive { max, wait_seconds, lease_seconds, receive_id, groups } = requested;
    let max = max.unwrap_or(1);
    let wait_seconds = wait_seconds.unwrap_or(0);
    let request =
        Request::Receive(api::Receive { max, wait_seconds, lease_seconds, receive_id, groups, ..Default::default() });
    let Response::Messages(found, number) = call.run(request).await? else { return Err(Problem::unexpected()) };
    let (withheld, alone_seconds) = if found.is_empty() { (number.is_some(), None) } else { (false, number) };
    let releases = releases(&found);
    let run_alone = api::Delivery::to_run_alone(&found, alone_seconds).iter().map(|one| one.id.to_string()).collect();
    let now = call.node.wall();
    let messages = found.into_iter().map(|one| render_message(one, now)).collect();
    deliver(call, releases, Received { messages, withheld, run_alone, alone_seconds }).await
}

pub(crate) fn releases(found: &[api::Delivery]) -> Vec<(String, Settle)> {
    found.iter().filter_map(|one| Some((one.lease.clone()?.0, Settle::Release))).collect()
}

/// The response to a receive. If there is no memory for it, its leases are released.
pub(crate) async fn deliver<T: Serialize>(call: &mut Call<'_>, releases: Vec<(String, Settle)>, value: T) -> Reply<T> {
    let reply = call.large_reply(value).await;
    if reply.is_err() {
        // If this fails too, the leases expire.
        drop(run(call, releases).await);
    }
    reply
}

async fn run(call: &mut Call<'_>, operations: Vec<(String, Settle)>) -> Result<Vec<bool>, Problem> {
    match call.run(Request::Settle(operations)).await.map_err(|problem| problem.retry(Retry::SameLease))? {
        Response::Settled(results) => Ok(results),
        _ => Err(Problem::unexpected()),
    }
}

async fn one(call: &mut Call<'_>, lease: String, how: Settle) -> Reply<Empty> {
    if run(call, vec![(lease, how)]).await? == [true] { no_content() } else { Err(Error::StaleToken.into()) }
}

pub(super) async fn ack(call: &mut Call<'_>, Lease { lease }: Lease) -> Reply<Empty> {
    one(call, lease, Settle::Ack).await
}

pub(super) async fn release(call: &mut Call<'_>, Lease { lease }: Lease) -> Reply<Empty> {
    one(call, lease, Settle::Release).await
}

pub(super) async fn nack(call: &mut Call<'_>, Nack { lease, delay_seconds, reason }: Nack) -> Reply<Empty> {
    one(call, lease, Settle::Nack { delay_seconds, reason }).await
}

pub(super) async fn snooze(call: &mut Call<'_>, Snooze { lease, delay_seconds }: Snooze) -> Reply<Empty> {
    one(call, lease, Settle::Snooze(delay_seconds)).await
}

pub(super) async fn dead_letter(call: &mut Call<'_>, DeadLetter { lease, reason }: DeadLetter) -> Reply<Empty> {
    one(call, lease, Settle::DeadLetter(reason)).await
}

pub(super) async fn extend(call: &mut Call<'_>, Extend { lease, lease_seconds }: Extend) -> Reply<Extended> {
    let now = call.node.wall();
    one(call, lease.clone(), Settle::Extend(lease_seconds)).await?;
    reply(200, Extended { lease, lease_expires_at: date::render(Millis(now.0 + lease_seconds * 1_000)) })
}

pub(super) async fn retake(call: &mut Call<'_>, given: Retake) -> Reply<Extended> {
    let (Ok(id), true) = (given.id.parse(), call.node.supports_retakes()) else { return Err(Error::StaleToken.into()) };
    let now = call.node.wall();
    let request = highwater_queue::retake::request(id, &given.lease, given.lease_seconds);
    let Response::Messages(mut found, _) = call.run(request).await? else { return Err(Problem::unexpected()) };
    let message = found.pop().ok_or(Error::StaleToken)?;
    let (lease, remaining_ms) = message.lease.ok_or_else(Problem::unexpected)?;
    // After lost writes the ID can be another message's, which the worker's ack would delete.
    if date::render(message.content.sent_at) != given.sent_at {
        run(call, vec![(lease, Settle::Release)]).await?;
        return Err(Error::StaleToken.into());
    }
    reply(200, Extended { lease, lease_expires_at: date::render(Millis(now.0 + remaining_ms)) })
}

impl Operation {
    fn decode(mut self) -> Result<(String, Settle), Problem> {
        let missing = || Problem::invalid("leaseSeconds", "is required for extend");
        let how = match self.op {
            Op::Ack => Settle::Ack,
            Op::Release => Settle::Release,
            Op::Nack => Settle::Nack { delay_seconds: self.delay_seconds.take(), reason: self.reason.take() },
            Op::DeadLetter => Settle::DeadLetter(self.reason.take()),
            Op::Snooze => {
                let missing = || Problem::invalid("delaySeconds", "is required for snooze");
                Settle::Snooze(self.delay_seconds.take().ok_or_else(missing)?)
            }
            Op::Extend => Settle::Extend(self.lease_seconds.take().ok_or_else(missing)?),
        };
        let unused = self.reason.and(Some("reason")).or(self.delay_seconds.and(Some("delaySeconds")));
        match unused.or(self.lease_seconds.and(Some("leaseSeconds"))) {
            Some(field) => Err(Problem::invalid(field, "does not apply to this op")),
            None => Ok((self.lease, how)),
        }
    }
}

pub(super) async fn settle(call: &mut Call<'_>, Operations { operations }: Operations) -> Reply<Settled> {
    let decode = |(index, one): (usize, Operation)| one.decode().map_err(|problem| problem.within("operations", index));
    let operations = operations.into_iter().enumerate().map(decode).collect::<Result<_, _>>()?;
    let result =
        |done: bool| SettleResult { status: if done { 204 } else { 410 }, code: (!done).then_some(Kind::StaleToken) };
    reply(200, Settled { results: run(call, operations).await?.into_iter().map(result).collect() })
}
