//! Sending, browsing and deleting messages.

use super::call::Call;
use super::input::{self, Empty};
use super::problem::{Problem, Retry};
use super::reply::{Reply, no_content, reply};
use crate::auth;
use crate::core::{date, headers};
use crate::error::Code;
use axum::http::HeaderName;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use highwater_api::messages::{
    Encoding, Message, MessagePage, MessageState, Origin, Sent, SentBatch, UNDONE_HEADER, UNDONE_RANGES_MAX,
    UNIQUE_KEY_ATTRIBUTE,
};
use highwater_base::Millis;
use highwater_queue::api::{Delivery, Manage, State};
use highwater_queue::limits::{BATCH_MAX, LABEL_CHARS_MAX, RETENTION_SECONDS_MAX};
use highwater_queue::message::TypedValue;
use highwater_queue::{Batch, Content, Error, Request, Response, UndoneCommits};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
static UNDONE: HeaderName = HeaderName::from_static(UNDONE_HEADER);

/// Decodes a message body into a `Content` whose other fields are defaults.
pub(super) fn decode_body(body: String, encoding: Option<Encoding>) -> Result<Content, Problem> {
    let binary = encoding == Some(Encoding::Base64);
    let mut body = body.into_bytes();
    if binary {
        // The base64 command wraps its lines.
        body.retain(|byte| !byte.is_ascii_whitespace());
        let decoded = STANDARD.decode(&body).or_else(|_| STANDARD_NO_PAD.decode(&body));
        body = decoded.map_err(|_| Problem::invalid("body", "is not valid base64"))?;
    }
    Ok(Content { binary, body: body.into(), ..Content::default() })
}

pub(super) fn encode_body(content: &Content) -> (String, Encoding) {
    match str::from_utf8(&content.body) {
        Ok(text) if !content.binary => (text.to_owned(), Encoding::Text),
        _ => (STANDARD.encode(&content.body), Encoding::Base64),
    }
}

/// A message's body as text. A binary body is encoded in base64.
pub(crate) fn body_text(content: &Content) -> String {
    encode_body(content).0
}

/// The value of an SQS attribute. A binary one is in base64.
pub(crate) fn attribute_text(typed: &TypedValue) -> String {
    if typed.data_type.starts_with("Binary") {
        return STANDARD.encode(&typed.value);
    }
    String::from_utf8_lossy(&typed.value).into_owned()
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NewMessage {
    body: String,
    encoding: Option<Encoding>,
    /// Identifies the message within the queue's dedup window.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    key: Option<String>,
    /// While a message with this key is ready, delayed or leased, another with it is a duplicate.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    unique_key: Option<String>,
    /// With `uniqueKey`: if that message may have been delivered, this one is kept and waits for it.
    #[serde(default)]
    follow_up: bool,
    #[cfg_attr(test, schema(minimum = 0, maximum = 1209600))]
    delay_seconds: Option<u64>,
    /// In place of `delaySeconds`; at most 14 days ahead.
    #[cfg_attr(test, schema(format = DateTime))]
    not_before: Option<String>,
    /// Higher priorities are delivered first.
    #[cfg_attr(test, schema(minimum = 0, maximum = 9))]
    priority: Option<u64>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    group: Option<String>,
    /// At most 16.
    #[serde(default, deserialize_with = "input::attributes")]
    attributes: BTreeMap<String, String>,
    /// The message expires this long after it, or its retry, is due.
    #[cfg_attr(test, schema(minimum = 1, maximum = 1209600))]
    ttl_seconds: Option<u64>,
    origin: Option<Origin>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NewBatch {
    #[serde(deserialize_with = "input::batch")]
    #[cfg_attr(test, schema(min_items = 1, max_items = 100))]
    messages: Vec<NewMessage>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Browse {
    #[cfg_attr(test, schema(nullable = false))]
    state: Option<MessageState>,
    #[cfg_attr(test, schema(nullable = false, value_type = Option<String>, pattern = "^[0-9]{1,19}$"))]
    cursor: Option<u64>,
    #[cfg_attr(test, schema(nullable = false, minimum = 1, maximum = 100))]
    limit: Option<usize>,
}

/// An outbox does not check an attribute's length, and a rejection would block all of its later rows.
fn as_valid_key(key: String) -> String {
    if (1..=LABEL_CHARS_MAX).contains(&key.chars().count()) { key } else { STANDARD.encode(Sha256::digest(key)) }
}

impl NewMessage {
    fn decode(mut self, now: Millis) -> Result<highwater_queue::Message, Problem> {
        let delay_ms =
            match (self.delay_seconds, self.not_before) {
                (seconds, None) => seconds.map(|seconds| seconds.saturating_mul(1_000)),
                (None, Some(time)) => {
                    let delay_ms_max = RETENTION_SECONDS_MAX * 1_000;
                    let mut delay = date::parse_time(&time).map(|due| due.since(now));
                    if self.origin.is_some() {
                        // A database's outbox checked the time by its own clock. Clamp it, because a rejection would
                        // block all of the outbox's later rows.
                        delay = delay.map(|ms| ms.min(delay_ms_max));
                    }
                    let delay = delay.filter(|ms| *ms <= delay_ms_max);
                    Some(delay.ok_or_else(|| {
                        Problem::invalid("notBefore", "must be an RFC 3339 time at most 14 days ahead")
                    })?)
                }
                _ => return Err(Problem::invalid("notBefore", "cannot be combined with delaySeconds")),
            };
        let from_attribute = self.attributes.remove(UNIQUE_KEY_ATTRIBUTE).map(as_valid_key);
        if self.follow_up && self.unique_key.is_none() && from_attribute.is_none() {
            return Err(Problem::invalid("followUp", "needs a uniqueKey"));
        }
        let content = Content {
            sent_at: now,
            priority: self.priority.unwrap_or(0).try_into().unwrap_or(u8::MAX),
            key: self.key,
            unique_key: self.unique_key.or(from_attribute),
            group: self.group,
            attributes: self.attributes,
            origin: self.origin.map(|Origin { source, sequence }| {
                Box::new(highwater_queue::message::Origin { source, sequence: sequence.into() })
            }),
            ..decode_body(self.body, self.encoding)?
        };
        Ok(highwater_queue::Message { content, delay_ms, ttl_seconds: self.ttl_seconds })
    }
}

pub(super) fn render_message(delivery: Delivery, now: Millis) -> Message {
    let Delivery { id, state, attempts, reason, lease, content, failure, due_in_ms, .. } = delivery;
    let (body, encoding) = encode_body(&content);
    let (lease, lease_expires_at) = lease.map(|(token, ms)| (token, date::render(Millis(now.0 + ms)))).unzip();
    let state = match state {
        State::Ready => MessageState::Ready,
        State::Delayed => MessageState::Delayed,
        State::Leased => MessageState::Leased,
        State::Dead => MessageState::Dead,
    };
    let Content { mut attributes, key, unique_key, group, priority, sent_at, sqs, origin, .. } = content;
    for (name, typed) in sqs.iter().flat_map(|sqs| &sqs.attributes) {
        attributes.insert(name.clone(), attribute_text(typed));
    }
    Message {
        id: id.to_string(),
        sequence: id,
        body,
        encoding,
        attributes,
        key,
        unique_key,
        group,
        priority,
        attempts,
        state,
        reason,
        source_attempts: failure.as_ref().and_then(|failure| failure.attempts),
        source_queue: failure.map(|failure| failure.queue),
        origin: origin.map(|origin| Origin { source: origin.source, sequence: origin.sequence.into() }),
        sent_at: date::render(sent_at),
        due_at: due_in_ms.map(|ms| date::render(Millis(now.0 + ms))),
        lease,
        lease_expires_at,
    }
}

pub(crate) async fn store(
    call: &mut Call<'_>,
    messages: Vec<highwater_queue::Message>,
) -> Result<Vec<(u64, bool)>, Problem> {
    store_with(call, messages, &[], &[]).await
}

/// `follow_ups` are the indexes of the messages that ask to be kept as a follow-up.
async fn store_with(
    call: &mut Call<'_>,
    messages: Vec<highwater_queue::Message>,
    follow_ups: &[usize],
    undone: &[UndoneCommits],
) -> Result<Vec<(u64, bool)>, Problem> {
    // A queue without a dedup window stores no keyed message, so repeating one never duplicates it.
    let is_repeatable = |content: &Content| content.key.is_some() || content.origin.is_some();
    let retry =
        if messages.iter().all(|message| is_repeatable(&message.content)) { Retry::SameKey } else { Retry::Never };
    let mut batch = Batch::new(messages)?;
    for index in follow_ups {
        batch.request_follow_up(*index);
    }
    if !undone.is_empty() {
        batch.set_undone(undone);
    }
    store_batch(call, batch, retry).await
}

/// Reads the ranges of [`UNDONE_HEADER`].
fn parse_undone(header: &str) -> Result<Vec<UndoneCommits>, Problem> {
    let parse = |range: &str| {
        let (source, commits) = range.trim().rsplit_once(':')?;
        let (first, last) = commits.split_once('-')?;
        Some(UndoneCommits::new(source, first.parse().ok()?..=last.parse().ok()?))
    };
    let ranges: Option<Vec<_>> = header.split(',').map(parse).collect();
    ranges.filter(|ranges| ranges.len() <= UNDONE_RANGES_MAX).ok_or_else(|| {
        let problem = format!("must be 1 to {UNDONE_RANGES_MAX} ranges SOURCE:FIRST-LAST, separated by commas");
        Problem::invalid("Highwater-Undone", &problem)
    })
}

/// Parses a value of the header `Highwater-Undone`, and discards the result. For its fuzz target.
pub fn parse_undone_header(header: &str) {
    drop(parse_undone(header));
}

pub(super) async fn store_batch(call: &mut Call<'_>, batch: Batch, retry: Retry) -> Result<Vec<(u64, bool)>, Problem> {
    if let Some(account) = call.authority.view.account(call.account) {
        auth::check_storage(call.node, &call.authority.view, account, batch.bytes())
            .inspect_err(|_| call.node.note_send_over_quota(call.account, batch.bytes()))?;
    }
    match call.run(Request::Send(batch)).await.map_err(|problem| problem.retry(retry))? {
        Response::Sent(sent) => Ok(sent),
        _ => Err(Problem::unexpected()),
    }
}

pub(super) async fn send(call: &mut Call<'_>, mut message: NewMessage) -> Reply<Sent> {
    if let Some(key) = headers::single(&call.head.headers, &IDEMPOTENCY_KEY, Code::InvalidHeader)? {
        let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
        if message.key.get_or_insert_with(|| key.to_owned()) != key {
            return Err(Problem::invalid("key", "differs from the Idempotency-Key header"));
        }
    }
    let now = call.node.wall();
    let follow_ups: &[usize] = if message.follow_up { &[0] } else { &[] };
    let sent = store_with(call, vec![message.decode(now)?], follow_ups, &[]).await;
    let sent = sent.map_err(|problem| problem.of_send(false))?;
    let &(id, duplicate) = sent.first().ok_or_else(Problem::unexpected)?;
    let sent_at = (!duplicate).then(|| date::render(now));
    reply(if duplicate { 200 } else { 201 }, Sent { id: id.to_string(), sequence: id, sent_at, duplicate })
}

pub(super) async fn send_batch(call: &mut Call<'_>, batch: NewBatch) -> Reply<SentBatch> {
    if call.head.headers.contains_key(&IDEMPOTENCY_KEY) {
        return Err(Problem::invalid("Idempotency-Key", "does not apply to a batch; give each message a key"));
    }
    let now = call.node.wall();
    let is_from_outbox = batch.messages.iter().any(|message| message.origin.is_some());
    let offsite_lag_ms = if is_from_outbox { call.node.offsite_lag_ms_max() } else { None };
    let mut messages = Vec::with_capacity(batch.messages.len());
    let undone = headers::single(&call.head.headers, &UNDONE, Code::InvalidHeader)?;
    let undone = undone.map(parse_undone).transpose()?.unwrap_or_default();
    let mut follow_ups = Vec::new();
    for (index, message) in batch.messages.into_iter().enumerate() {
        follow_ups.extend(message.follow_up.then_some(index));
        messages.push(message.decode(now).map_err(|problem| problem.item(index).of_send(true))?);
    }
    let sent = store_with(call, messages, &follow_ups, &undone).await.map_err(|problem| problem.of_send(true))?;
    let (ids, duplicates) = sent.into_iter().map(|(id, duplicate)| (id.to_string(), duplicate)).unzip();
    reply(201, SentBatch { ids, duplicates, offsite_lag_ms })
}

async fn page(call: &mut Call<'_>, request: Request) -> Result<MessagePage, Problem> {
    let Response::Messages(found, cursor) = call.run(request).await? else { return Err(Problem::unexpected()) };
    let messages = found.into_iter().map(|delivery| render_message(delivery, call.node.wall())).collect();
    Ok(MessagePage { messages, cursor: cursor.map(|id| id.to_string()) })
}

pub(super) async fn browse(call: &mut Call<'_>, Browse { state, cursor, limit }: Browse) -> Reply<MessagePage> {
    let state = state.map(|state| match state {
        MessageState::Ready => State::Ready,
        MessageState::Delayed => State::Delayed,
        MessageState::Leased => State::Leased,
        MessageState::Dead => State::Dead,
    });
    let page =
        page(call, Request::Browse { state, from: cursor.unwrap_or(0), limit: limit.unwrap_or(BATCH_MAX) }).await?;
    call.large_reply(page).await
}

pub(super) async fn peek(call: &mut Call<'_>, _: Empty) -> Reply<Message> {
    let id = call.item.parse().map_err(|_| Error::MessageNotFound)?;
    let message = page(call, Request::Peek(id)).await?.messages.pop().ok_or(Error::MessageNotFound)?;
    call.large_reply(message).await
}

pub(super) async fn delete_message(call: &mut Call<'_>, _: Empty) -> Reply<Empty> {
    let id = call.item.parse().map_err(|_| Error::MessageNotFound)?;
    call.run(Request::Manage(Manage::DeleteMessage(id))).await?;
    no_content()
}
