//! The SQS actions that receive messages, delete them and change their visibility. A visibility timeout maps to a queue
//! lease, and a delete or a visibility change "settles" that lease.

use super::error::{ErrorCode, SqsError};
use super::identifiers::{ACCOUNT_NUMBER, ReceiptHandle, is_fifo, message_id, queue_arn, sequence_number};
use super::message::{TRACE_HEADER, attributes_digest, body_digest, string_value};
use super::request::{Entries, Receive, Settlement};
use crate::queues::{self, Call, Kind};
use axum::response::Response;
use highwater_queue::api::{self, Delivery, Settle};
use highwater_queue::limits::WAIT_SECONDS_MAX;
use highwater_queue::message::TypedValue;
use highwater_queue::{Content, Request, Response as Outcome};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause before a receive is repeated within its wait.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
    let found = lease_until_deadline(call, requested).await?;
    // Omit `Messages` if there are none, because some clients mistake an empty list for a message.
    let mut output = json!({});
    if !found.is_empty() {
        output["Messages"] = found.iter().map(|delivery| render(delivery, requested, call.name, region)).collect();
    }
    Ok(queues::deliver(call, queues::releases(&found), output).await?.into_response())
}

fn system_attributes(delivery: &Delivery, queue: &str, region: &str) -> BTreeMap<&'static str, String> {
    let content = &delivery.content;
    let sqs = content.sqs.as_deref();
    let sender = sqs.and_then(|sqs| sqs.sender_id.as_deref()).unwrap_or(ACCOUNT_NUMBER);
    let attributes = [
        ("SenderId", Some(sender.to_owned())),
        ("SentTimestamp", Some(content.sent_at.0.to_string())),
        ("ApproximateReceiveCount", Some(delivery.attempts.to_string())),
        ("ApproximateFirstReceiveTimestamp", delivery.first_received_at.map(|at| at.to_string())),
        ("MessageGroupId", content.group.clone()),
        ("MessageDeduplicationId", content.key.clone()),
        ("SequenceNumber", is_fifo(queue).then(|| sequence_number(delivery.id))),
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
fn render(delivery: &Delivery, requested: &Receive, queue: &str, region: &str) -> Value {
    let content = &delivery.content;
    let body = queues::body_text(content);
    let token = delivery.lease.as_ref().map(|(token, _)| token.clone()).unwrap_or_default();
    let handle = ReceiptHandle { token, id: delivery.id, sent_at: content.sent_at };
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
        "the receipt handle has expired: the message was received again or deleted, or the primary changed",
    )
}

/// Deletes a message whose lease has ended. One that is gone counts as deleted.
async fn delete_by_id(call: &mut Call<'_>, handle: &ReceiptHandle) -> Result<(), SqsError> {
    let found = match call.run(Request::Peek(handle.id)).await {
        Ok(Outcome::Messages(found, _)) => found,
        Ok(_) => return Err(SqsError::unexpected()),
        Err(problem) if problem.kind == Kind::MessageNotFound => return Ok(()),
        Err(problem) => return Err(problem.into()),
    };
    if !found.iter().any(|message| message.content.sent_at == handle.sent_at) {
        return Ok(());
    }
    let epoch = call.epoch.ok_or_else(SqsError::unexpected)?;
    match call.run(Request::AckById { epoch, id: handle.id }).await {
        Ok(Outcome::Settled(results)) if results == [true] => Ok(()),
        Ok(_) => Err(expired_handle()),
        Err(problem) if problem.kind == Kind::StaleToken => {
            Err(SqsError::new(ErrorCode::ServiceUnavailable, "the primary changed; try again"))
        }
        Err(problem) => Err(problem.into()),
    }
}

/// The result of each settlement. Trouble on the server's side fails them all, so that the SDK retries.
async fn settle_all(call: &mut Call<'_>, settlements: &[Settlement]) -> Result<Vec<Result<(), SqsError>>, SqsError> {
    if settlements.is_empty() {
        call.node.find_queue(call.account, call.name).await?;
        return Ok(Vec::new());
    }
    let operations = settlements.iter().map(|(handle, how)| (handle.token.clone(), how.clone())).collect();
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
