//! The requests with which `highwater restore --queue` copies what an ordinary send or create cannot express.

use super::call::Call;
use super::input::{self, Empty};
use super::manage::render_queue;
use super::messages::{decode_body, encode_body, render_message, store_batch};
use super::problem::{Problem, Retry};
use super::reply::{Reply, no_content, reply};
use crate::core::date;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use highwater_api::messages::{Encoding, Origin, SentBatch};
use highwater_api::queues::Queue;
use highwater_base::Millis;
use highwater_control::Scope;
use highwater_queue::api::{Delivery, Description, Failure, Manage};
use highwater_queue::limits::RETENTION_SECONDS_MAX;
use highwater_queue::message::{self, SqsContent, TypedValue};
use highwater_queue::settings::SqsSettings;
use highwater_queue::{Batch, Content, Failures, Message, Request, Setting};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The limit on a trace header and on a sender's ID, which the size of a message does not count.
const SQS_TEXT_BYTES_MAX: usize = 1_024;

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SqsValue {
    data_type: String,
    /// In base64, whatever the type.
    value: String,
}

/// What a message that was sent through SQS has in addition.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SqsFields {
    #[serde(default, deserialize_with = "input::attributes")]
    attributes: BTreeMap<String, SqsValue>,
    trace_header: Option<String>,
    sender_id: Option<String>,
}

/// A stored message, without its ID, keys and time to live.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RestoredMessage {
    /// Its position in the source. A message at or below an earlier one is a duplicate.
    position: u64,
    body: String,
    encoding: Option<Encoding>,
    #[serde(default, deserialize_with = "input::attributes")]
    attributes: BTreeMap<String, String>,
    group: Option<String>,
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 9))]
    priority: u8,
    #[cfg_attr(test, schema(format = DateTime))]
    sent_at: String,
    /// Without it, the message is due at once.
    #[cfg_attr(test, schema(format = DateTime))]
    not_before: Option<String>,
    /// Stored for receivers. It detects no duplicates.
    origin: Option<Origin>,
    sqs: Option<SqsFields>,
    /// Its failed deliveries so far.
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 4294967295u64))]
    attempts: u64,
    #[cfg_attr(test, schema(max_length = 256))]
    reason: Option<String>,
    /// For a dead letter: the queue in which it failed, which the key must cover.
    source_queue: Option<String>,
    /// Its attempts there.
    #[cfg_attr(test, schema(maximum = 4294967295u64))]
    source_attempts: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct RestoredBatch {
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    source: String,
    #[serde(deserialize_with = "input::batch")]
    #[cfg_attr(test, schema(max_items = 100))]
    messages: Vec<RestoredMessage>,
}

/// The settings that only SQS requests use, and tags to add.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct SqsQueue {
    /// `VisibilityTimeout` is 0. False leaves the lease as it is.
    zero_lease: bool,
    #[cfg_attr(test, schema(maximum = 20))]
    wait_seconds: u64,
    #[cfg_attr(test, schema(minimum = 1024, maximum = 1048576))]
    max_message_bytes: Option<u64>,
    content_based_dedup: bool,
    dedup_per_group: bool,
    throughput_per_group: bool,
    allows_all_redrives: bool,
    key_reuse_seconds: Option<u64>,
    tags: BTreeMap<String, String>,
}

impl SqsFields {
    fn new(sqs: &SqsContent) -> Self {
        let encode =
            |typed: &TypedValue| SqsValue { data_type: typed.data_type.clone(), value: STANDARD.encode(&typed.value) };
        let attributes: BTreeMap<_, _> =
            sqs.attributes.iter().map(|(name, typed)| (name.clone(), encode(typed))).collect();
        Self { attributes, trace_header: sqs.trace_header.clone(), sender_id: sqs.sender_id.clone() }
    }

    fn decode(self) -> Result<Box<SqsContent>, Problem> {
        let Self { attributes: given, trace_header, sender_id } = self;
        if trace_header.iter().chain(&sender_id).any(|text| text.len() > SQS_TEXT_BYTES_MAX) {
            return Err(Problem::invalid("sqs", "has a traceHeader or senderId of more than 1,024 bytes"));
        }
        let mut attributes = BTreeMap::new();
        for (name, SqsValue { data_type, value }) in given {
            let value =
                STANDARD.decode(value).map_err(|_| Problem::invalid("sqs", "has a value that is not base64"))?;
            attributes.insert(name, TypedValue { data_type, value: value.into() });
        }
        Ok(Box::new(SqsContent { attributes, trace_header, sender_id, key_from_body: false }))
    }
}

impl RestoredMessage {
    /// The message at `position` in its source.
    #[must_use]
    pub fn new(position: u64, content: Content, due: Option<Millis>, failures: Failures) -> Self {
        let Failures { attempts, reason, source } = failures;
        let (body, encoding) = encode_body(&content);
        // Every field is named, so that a new one cannot be forgotten.
        let Content { sent_at, priority, group, attributes, origin, sqs, body: _, binary: _, key: _, unique_key: _ } =
            content;
        Self {
            position,
            body,
            encoding: Some(encoding),
            attributes,
            group,
            priority,
            sent_at: date::render(sent_at),
            not_before: due.map(date::render),
            origin: origin.map(|origin| Origin { source: origin.source, sequence: origin.sequence.into() }),
            sqs: sqs.as_deref().map(SqsFields::new),
            attempts,
            reason,
            source_attempts: source.as_ref().and_then(|source| source.attempts),
            source_queue: source.map(|source| source.queue),
        }
    }

    fn failures(&self, call: &Call<'_>) -> Result<Failures, Problem> {
        // A redrive with another key would send the message there.
        if self.source_queue.as_ref().is_some_and(|queue| !call.covers(queue)) {
            return Err(Problem::invalid("sourceQueue", "must be a queue that the key covers"));
        }
        let source = self.source_queue.clone().map(|queue| Failure { queue, attempts: self.source_attempts });
        let failures = Failures { attempts: self.attempts, reason: self.reason.clone(), source };
        failures.check()?;
        Ok(failures)
    }

    fn decode(self, now: Millis) -> Result<(u64, Message), Problem> {
        let time = |field, text: &str| {
            date::parse_time(text).ok_or_else(|| Problem::invalid(field, "must be an RFC 3339 time"))
        };
        let due = self.not_before.map(|text| time("notBefore", &text)).transpose()?;
        // The backup's clock may have been ahead of this one.
        let delay_ms = due.map_or(0, |due| due.since(now).min(RETENTION_SECONDS_MAX * 1_000));
        let origin = self
            .origin
            .map(|Origin { source, sequence }| Box::new(message::Origin { source, sequence: sequence.into() }));
        let content = Content {
            sent_at: time("sentAt", &self.sent_at)?,
            priority: self.priority,
            group: self.group,
            attributes: self.attributes,
            origin,
            sqs: self.sqs.map(SqsFields::decode).transpose()?,
            ..decode_body(self.body, self.encoding)?
        };
        Ok((self.position, Message { content, delay_ms: Some(delay_ms), ttl_seconds: None }))
    }
}

impl SqsQueue {
    /// Those of a stored queue.
    #[must_use]
    pub fn new(settings: &SqsSettings, tags: BTreeMap<String, String>) -> Self {
        // Every field is named, so that a new one cannot be forgotten.
        let SqsSettings {
            zero_lease,
            wait_seconds,
            message_bytes_max,
            content_based_dedup,
            dedup_per_group,
            throughput_per_group,
            allows_all_redrives,
            key_reuse_seconds,
        } = *settings;
        Self {
            zero_lease,
            wait_seconds,
            max_message_bytes: message_bytes_max,
            content_based_dedup,
            dedup_per_group,
            throughput_per_group,
            allows_all_redrives,
            key_reuse_seconds,
            tags,
        }
    }
}

/// A stored queue as `GET /v1/queues/{queue}` shows it.
#[must_use]
pub fn show_queue(spool: String, description: Description) -> Queue {
    render_queue(spool, description)
}

/// A stored message as a browse at the time `now` shows it, and its `sqs` fields if it has any.
#[must_use]
pub fn show_message(message: Delivery, now: Millis) -> Value {
    let sqs = message.content.sqs.as_deref().map(SqsFields::new);
    let mut shown = json!(render_message(message, now));
    if let Some(sqs) = sqs {
        shown["sqs"] = json!(sqs);
    }
    shown
}

pub(super) async fn restore_messages(call: &mut Call<'_>, batch: RestoredBatch) -> Reply<SentBatch> {
    call.require(&[Scope::Send])?;
    let now = call.node.wall();
    let mut messages = Vec::with_capacity(batch.messages.len());
    let mut failures = Vec::with_capacity(batch.messages.len());
    for (index, message) in batch.messages.into_iter().enumerate() {
        failures.push(message.failures(call).map_err(|problem| problem.item(index).of_send(true))?);
        messages.push(message.decode(now).map_err(|problem| problem.item(index).of_send(true))?);
    }
    // An empty batch tells a client that it may use this endpoint.
    let sent = if messages.is_empty() {
        call.node.find_queue(call.account, call.name).await?;
        Vec::new()
    } else {
        let mut batch = Batch::restored(&batch.source, messages).map_err(|error| Problem::from(error).of_send(true))?;
        batch.set_failures(failures);
        store_batch(call, batch, Retry::SameKey).await.map_err(|problem| problem.of_send(true))?
    };
    let (ids, duplicates) = sent.into_iter().map(|(id, duplicate)| (id.to_string(), duplicate)).unzip();
    reply(201, SentBatch { ids, duplicates, offsite_lag_ms: None })
}

pub(super) async fn put_sqs_settings(call: &mut Call<'_>, given: SqsQueue) -> Reply<Empty> {
    let tags = Request::Manage(Manage::Tag(given.tags.into_iter().map(|(name, value)| (name, Some(value))).collect()));
    tags.check()?;
    let mut changes = vec![
        Setting::WaitSeconds(given.wait_seconds),
        Setting::MessageBytesMax(given.max_message_bytes),
        Setting::ContentBasedDedup(given.content_based_dedup),
        Setting::DedupPerGroup(given.dedup_per_group),
        Setting::ThroughputPerGroup(given.throughput_per_group),
        Setting::AllowsAllRedrives(given.allows_all_redrives),
        Setting::KeyReuseSeconds(given.key_reuse_seconds),
    ];
    changes.extend(given.zero_lease.then_some(Setting::ZeroLease));
    call.run(Request::Manage(Manage::Patch(changes))).await?;
    call.run(tags).await?;
    no_content()
}
