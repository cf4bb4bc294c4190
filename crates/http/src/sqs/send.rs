//! `SendMessage` and `SendMessageBatch`.

use super::error::SqsError;
use super::identifiers::{ACCOUNT_NUMBER, is_fifo, message_id, sequence_number};
use super::message::{TRACE_HEADER, TRACE_HEADER_BYTES_MAX, attributes_digest, body_digest, string_value};
use super::request::Entries;
use crate::queues::{self, Call, Kind};
use axum::http::HeaderName;
use highwater_queue::{Content, Message};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");

/// Sets the time and the sender.
fn stamp(call: &Call<'_>, message: &mut Message) {
    message.content.sent_at = call.node.wall();
    if let Some(sqs) = &mut message.content.sqs {
        sqs.sender_id = Some(call.authority.key_id().map_or_else(|| ACCOUNT_NUMBER.to_owned(), |id| id.to_string()));
    }
}

/// A message without an `AWSTraceHeader` takes that of its request. The response has no digest of that one.
fn with_request_trace(call: &Call<'_>, mut message: Message) -> Message {
    if let Some(trace) = call.head.headers.get(TRACE_ID).and_then(|value| value.to_str().ok())
        && (1..=TRACE_HEADER_BYTES_MAX).contains(&trace.len())
        && let Some(sqs) = &mut message.content.sqs
    {
        sqs.trace_header.get_or_insert_with(|| trace.to_owned());
    }
    message
}

/// The result for one sent message. Absent attributes get no digest, because some SDKs reject one.
fn output(queue: &str, id: u64, content: &Content) -> Value {
    let mut output = json!({
        "MessageId": message_id(id, content.key.as_deref(), content.sent_at),
        "MD5OfMessageBody": body_digest(&content.body),
    });
    if is_fifo(queue) {
        output["SequenceNumber"] = sequence_number(id).into();
    }
    let Some(sqs) = &content.sqs else { return output };
    if !sqs.attributes.is_empty() {
        output["MD5OfMessageAttributes"] = attributes_digest(&sqs.attributes).into();
    }
    if let Some(header) = &sqs.trace_header {
        let attributes = BTreeMap::from([(TRACE_HEADER.to_owned(), string_value(header.clone()))]);
        output["MD5OfMessageSystemAttributes"] = attributes_digest(&attributes).into();
    }
    output
}

pub(super) async fn send(call: &mut Call<'_>, mut message: Message) -> Result<Value, SqsError> {
    stamp(call, &mut message);
    let content = message.content.clone();
    let message = with_request_trace(call, message);
    let sent = queues::store(call, vec![message]).await?;
    let &(id, _) = sent.first().ok_or_else(SqsError::unexpected)?;
    Ok(output(call.name, id, &content))
}

pub(super) async fn send_batch(call: &mut Call<'_>, entries: Entries<Message>) -> Result<Value, SqsError> {
    let mut failed = Vec::new();
    let mut valid = Vec::new();
    for (entry_id, message) in entries {
        match message {
            Ok(mut message) => {
                stamp(call, &mut message);
                valid.push((entry_id, message));
            }
            Err(error) => failed.push(error.entry(&entry_id)),
        }
    }
    // The queue stores all of a batch or none, so an entry above its size limit is taken out and the rest sent again.
    let sent = loop {
        if valid.is_empty() {
            call.node.find_queue(call.account, call.name).await?;
            break Vec::new();
        }
        let messages = valid.iter().map(|(_, message)| with_request_trace(call, message.clone())).collect();
        let problem = match queues::store(call, messages).await {
            Ok(sent) => break sent,
            Err(problem) => problem,
        };
        let too_large = problem.index.filter(|index| problem.kind == Kind::MessageTooLarge && *index < valid.len());
        let Some(index) = too_large else { return Err(problem.into()) };
        let (entry_id, _) = valid.remove(index);
        failed.push(SqsError::from(problem).entry(&entry_id));
    };
    let mut successful = Vec::new();
    for ((entry_id, message), (id, _)) in valid.into_iter().zip(sent) {
        let mut entry = output(call.name, id, &message.content);
        entry["Id"] = entry_id.into();
        successful.push(entry);
    }
    Ok(json!({ "Successful": successful, "Failed": failed }))
}
