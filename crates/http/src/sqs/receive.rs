//! The SQS actions that receive messages, delete them and change their visibility. A visibility timeout maps to a queue
//! lease, and a delete or a visibility change "settles" that lease.

use super::error::{ErrorCode, SqsError};
use super::identifiers::{ACCOUNT_NUMBER, ReceiptHandle, is_fifo, message_id, queue_arn, queue_tag, sequence_number};
use super::message::{TRACE_HEADER, attributes_digest, body_digest, string_value};
use super::request::{Entries, Receive, Settlement};
use super::xml;
use crate::core::paths::is_sqs_query;
use crate::queues::{self, Call, Kind};
use axum::response::Response;
use highwater_node::handle::queues::{QueueError, Served};
use highwater_queue::api::{self, Delivery, Settle, State};
use highwater_queue::limits::WAIT_SECONDS_MAX;
use highwater_queue::message::TypedValue;
use highwater_queue::{Content, Error, Request, Response as Outcome};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause before a receive is repeated within its wait.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The `MessageGroupId` of a message that a schedule or a native client sent to a FIFO queue without a group. Such
/// messages form one group, and SQS clients rely on the attribute.
const UNGROUPED: &str = "highwater.ungrouped";

/// How often a delete follows a message that is dead-lettered or redriven in the meantime.
const DELETE_ATTEMPTS: usize = 3;

async fn lease(call: &mut Call<'_>, requested: &Receive, wait_seconds: Option<u64>) -> Result<Vec<Delivery>, SqsError> {
    let receive = api::Receive {
        max: requested.max,
        wait_seconds: wait_seconds.unwrap_or(WAIT_SECONDS_MAX),
        lease_seconds: requested.visibility_seconds,
        receive_id: requested.attempt_id.clone(),
        groups: Vec::new(),
        sqs: true,
        default_wait: wait_seconds.is_none(),
    };
    match call.run(Request::Receive(receive)).await? {
        Outcome::Messages(found, _) => Ok(found),
        _ => Err(SqsError::unexpected()),
    }
}

/// Repeats a receive that meets temporary trouble, so that a long poll delivers as soon as a failover ends.
async fn lease_until_deadline(call: &mut Call<'_>, requested: &Receive) -> Result<Vec<Delivery>, SqsError> {
    let deadline = Instant::now() + requested.wait_after_error();
    let mut result = lease(call, requested, requested.wait_seconds).await;
    while result.as_ref().is_err_and(SqsError::is_temporary) && Instant::now() + RETRY_PAUSE < deadline {
        sleep(RETRY_PAUSE).await;
        let seconds_left = (deadline.saturating_duration_since(Instant::now()) + RETRY_PAUSE).as_secs();
        match timeout_at(deadline + 2 * RETRY_PAUSE, lease(call, requested, Some(seconds_left))).await {
            Ok(next) => result = next,
            Err(_) => break,
        }
    }
    result
}

pub(super) async fn receive(call: &mut Call<'_>, requested: &Receive, region: &str) -> Result<Response, SqsError> {
    let mut found = lease_until_deadline(call, requested).await?;
    if is_sqs_query(&call.head.headers) {
        for delivery in &mut found {
            xml::adapt(&mut delivery.content);
        }
    }
    // Omit `Messages` if there are none, because some clients mistake an empty list for a message.
    let mut output = json!({});
    if !found.is_empty() {
        let tag = call.node.supports_queue_format_4().then(|| queue_tag(call.name));
        output["Messages"] = found.iter().map(|delivery| render(delivery, requested, call.name, tag, region)).collect();
    }
    Ok(queues::deliver(call, queues::releases(&found), output).await?.into_response())
}

fn system_attributes(delivery: &Delivery, queue: &str, region: &str) -> BTreeMap<&'static str, String> {
    let content = &delivery.content;
    let sqs = content.sqs.as_deref();
    let sender = sqs.and_then(|sqs| sqs.sender_id.as_deref()).unwrap_or(ACCOUNT_NUMBER);
    let fifo = is_fifo(queue);
    let key = content.key.clone().or_else(|| fifo.then(|| message_id(delivery.id, None, content.sent_at)));
    // The count goes on in a dead-letter queue.
    let earlier_attempts = delivery.failure.as_ref().and_then(|failure| failure.attempts).unwrap_or(0);
    let attributes = [
        ("SenderId", Some(sender.to_owned())),
        ("SentTimestamp", Some(content.sent_at.0.to_string())),
        ("ApproximateReceiveCount", Some((earlier_attempts + delivery.attempts).to_string())),
        ("ApproximateFirstReceiveTimestamp", delivery.first_received_at.map(|at| at.to_string())),
        ("MessageGroupId", content.group.clone().or_else(|| fifo.then(|| UNGROUPED.to_owned()))),
        ("MessageDeduplicationId", key),
        ("SequenceNumber", fifo.then(|| sequence_number(delivery.id))),
        ("DeadLetterQueueSourceArn", delivery.failure.as_ref().map(|failure| queue_arn(region, &failure.queue))),
        (TRACE_HEADER, sqs.and_then(|sqs| sqs.trace_header.clone())),
    ];
    attributes.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Whether an entry of `MessageAttributeNames` selects an attribute.
fn selects(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix(".*") {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == "All" || pattern == "*" || pattern == name,
    }
}

/// The message attributes that match `patterns`. Those of a message sent through the native queue API have the type
/// `String`.
fn message_attributes(content: &Content, patterns: &[String]) -> BTreeMap<String, TypedValue> {
    let mut attributes = content.sqs.as_ref().map(|sqs| sqs.attributes.clone()).unwrap_or_default();
    for (name, value) in &content.attributes {
        attributes.insert(name.clone(), string_value(value.clone()));
    }
    attributes.retain(|name, _| patterns.iter().any(|pattern| selects(pattern, name)));
    attributes
}

/// Renders one received message. Empty maps and their digests are left out, because some SDKs reject them.
fn render(delivery: &Delivery, requested: &Receive, queue: &str, queue_tag: Option<u32>, region: &str) -> Value {
    let content = &delivery.content;
    let body = queues::body_text(content);
    let token = delivery.lease.as_ref().map(|(token, _)| token.clone()).unwrap_or_default();
    let handle = ReceiptHandle { token, id: delivery.id, sent_at: content.sent_at, queue_tag };
    let mut message = json!({
        "MessageId": message_id(delivery.id, content.key.as_deref(), content.sent_at),
        "ReceiptHandle": handle.to_string(),
        "MD5OfBody": body_digest(body.as_bytes()),
    });
    message["Body"] = body.into();
    if !requested.system_attribute_names.is_empty() {
        for (name, value) in system_attributes(delivery, queue, region) {
            if requested.system_attribute_names.iter().any(|wanted| wanted == "All" || wanted == name) {
                message["Attributes"][name] = value.into();
            }
        }
    }
    let attributes = message_attributes(content, &requested.attribute_names);
    if !attributes.is_empty() {
        message["MD5OfMessageAttributes"] = attributes_digest(&attributes).into();
    }
    for (name, typed) in &attributes {
        let field = if typed.data_type.starts_with("Binary") { "BinaryValue" } else { "StringValue" };
        message["MessageAttributes"][name] =
            json!({ "DataType": typed.data_type, field: queues::attribute_text(typed) });
    }
    message
}

fn expired_handle() -> SqsError {
    SqsError::invalid(
        "the receipt handle has expired: its visibility timeout ended, the message was received again, moved or \
        deleted, or the primary changed",
    )
}

/// A message that a receipt handle names.
struct Found {
    queue: String,
    message: Delivery,
    epoch: u64,
}

/// Runs a request on a queue that holds a message of the caller's queue.
async fn run_on(call: &Call<'_>, queue: &str, request: Request) -> Result<Served, QueueError> {
    call.node.queue(call.account, queue, &request, call.wait()).await
}

/// The queue that holds a handle's message, and its ID there. `None` if it is gone.
async fn locate(call: &mut Call<'_>, handle: &ReceiptHandle) -> Result<Option<(String, u64)>, SqsError> {
    if !call.node.supports_queue_format_4() {
        return locate_by_peeking(call, handle).await;
    }
    match call.run(Request::Locate(handle.id)).await {
        Ok(Outcome::Location { queue, id }) => Ok(Some((queue, id))),
        Ok(_) => Err(SqsError::unexpected()),
        Err(problem) if problem.kind == Kind::MessageNotFound => Ok(None),
        Err(problem) => Err(problem.into()),
    }
}

/// During a rolling upgrade, only the queue and its dead-letter queue can be searched.
async fn locate_by_peeking(call: &Call<'_>, handle: &ReceiptHandle) -> Result<Option<(String, u64)>, SqsError> {
    let served = run_on(call, call.name, Request::Describe).await?;
    let Outcome::Queue(described, _) = served.response else { return Err(SqsError::unexpected()) };
    for queue in [described.name].into_iter().chain(described.settings.dead_letter) {
        if let Some(found) = peek(call, queue, handle.id).await? {
            return Ok(Some((found.queue, handle.id)));
        }
    }
    Ok(None)
}

async fn peek(call: &Call<'_>, queue: String, id: u64) -> Result<Option<Found>, SqsError> {
    match run_on(call, &queue, Request::Peek(id)).await {
        Ok(Served { response: Outcome::Messages(mut found, _), epoch, .. }) => {
            Ok(found.pop().map(|message| Found { queue, message, epoch }))
        }
        Ok(_) => Err(SqsError::unexpected()),
        Err(QueueError::Queue(Error::MessageNotFound)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Deletes a message whose lease has ended. One that is gone counts as deleted.
///
/// SQS dead-letters a message only at the next receive, so a late delete still removes it. Here it follows the message
/// into the other queue, unless a consumer of that queue has received it.
async fn delete_by_id(call: &mut Call<'_>, handle: &ReceiptHandle) -> Result<(), SqsError> {
    let fifo = is_fifo(call.name);
    for _ in 0..DELETE_ATTEMPTS {
        let Some((queue, id)) = locate(call, handle).await? else { return Ok(()) };
        let Some(Found { queue, message, epoch }) = peek(call, queue, id).await? else { continue };
        if message.content.sent_at != handle.sent_at {
            return Ok(());
        }
        let was_received = message.attempts > 0 || message.state == State::Leased;
        if queue != call.name && (fifo || was_received || !call.covers(&queue)) {
            return Err(expired_handle());
        }
        match run_on(call, &queue, Request::AckById { epoch, id }).await {
            Ok(served) if served.response == Outcome::Settled(vec![true]) => return Ok(()),
            Ok(_) if fifo => return Err(expired_handle()),
            Ok(_) | Err(QueueError::Queue(Error::StaleToken)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(expired_handle())
}

/// A settlement in a form that every node knows, also during a rolling upgrade.
fn for_cluster(call: &Call<'_>, how: &Settle) -> Settle {
    match *how {
        Settle::SetVisibility(seconds) if !call.node.supports_queue_format_4() => {
            if seconds == 0 {
                Settle::Lapse
            } else {
                Settle::Extend(seconds)
            }
        }
        _ => how.clone(),
    }
}

/// The result of each settlement. Trouble on the server's side fails them all, so that the SDK retries.
async fn settle_all(call: &mut Call<'_>, settlements: &[Settlement]) -> Result<Vec<Result<(), SqsError>>, SqsError> {
    if settlements.is_empty() {
        call.node.find_queue(call.account, call.name).await?;
        return Ok(Vec::new());
    }
    let operations = settlements.iter().map(|(handle, how)| (handle.token.clone(), for_cluster(call, how))).collect();
    let Outcome::Settled(settled) = call.run(Request::Settle(operations)).await? else {
        return Err(SqsError::unexpected());
    };
    let mut results = Vec::with_capacity(settled.len());
    for ((handle, how), was_current) in settlements.iter().zip(settled) {
        let result = match how {
            _ if was_current => Ok(()),
            Settle::Ack => Box::pin(delete_by_id(call, handle)).await,
            _ => Err(expired_handle()),
        };
        match result {
            Err(error) if error.code != ErrorCode::InvalidParameterValue => return Err(error),
            result => results.push(result),
        }
    }
    Ok(results)
}

pub(super) async fn settle(call: &mut Call<'_>, settlement: Result<Settlement, SqsError>) -> Result<Value, SqsError> {
    call.node.find_queue(call.account, call.name).await?;
    for result in settle_all(call, &[settlement?]).await? {
        result?;
    }
    Ok(json!({}))
}

pub(super) async fn settle_batch(call: &mut Call<'_>, entries: Entries<Settlement>) -> Result<Value, SqsError> {
    let mut failed = Vec::new();
    let mut entry_ids = Vec::new();
    let mut settlements = Vec::new();
    for (entry_id, settlement) in entries {
        match settlement {
            Ok(settlement) => {
                entry_ids.push(entry_id);
                settlements.push(settlement);
            }
            Err(error) => failed.push(error.entry(&entry_id)),
        }
    }
    let results = settle_all(call, &settlements).await?;
    let mut successful = Vec::new();
    for (entry_id, result) in entry_ids.iter().zip(results) {
        match result {
            Ok(()) => successful.push(json!({ "Id": entry_id })),
            Err(error) => failed.push(error.entry(entry_id)),
        }
    }
    Ok(json!({ "Successful": successful, "Failed": failed }))
}
