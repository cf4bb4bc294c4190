//! Messages as they are sent and stored.

use crate::error::{Error, ItemError, check_count, check_range, check_text, invalid};
use crate::format::{Version, since_2, since_5, since_6, with_version_1};
use crate::hashing::{Hash, hash};
use crate::limits::{
    ATTRIBUTES_MAX, BATCH_MAX, LABEL_CHARS_MAX, MESSAGE_BYTES_MAX, PRIORITY_MAX, RETENTION_SECONDS_MAX,
};
use crate::merging::{CommitTag, Merging, UndoneCommits};
use crate::restored::Failures;
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::{Millis, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What is stored of a message, and never changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The wall-clock time at the node that accepted it.
    pub sent_at: Millis,
    /// Whether the body is arbitrary bytes rather than text.
    pub binary: bool,
    /// Higher priorities are delivered first.
    pub priority: u8,
    /// Its dedup key.
    pub key: Option<String>,
    /// Its group.
    pub group: Option<String>,
    /// Its attributes.
    pub attributes: BTreeMap<String, String>,
    /// Its body.
    #[serde(with = "wire::bytes")]
    pub body: Bytes,
    /// Its position in an outbox.
    #[serde(with = "since_2")]
    pub origin: Option<Box<Origin>>,
    /// Present if it was sent through the SQS endpoint.
    #[serde(with = "since_2")]
    pub sqs: Option<Box<SqsContent>>,
    /// Its queue merges it into a pending message with the same key, or lets it wait for that message.
    #[serde(with = "since_5")]
    pub unique_key: Option<String>,
}

/// A position in a source: for an outbox, the commit and the row.
pub type Sequence = (u64, u64);

/// Where a message comes from. A queue stores a message only if its sequence is above all earlier ones of its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The sender.
    pub source: String,
    /// The position there.
    pub sequence: Sequence,
}

/// What an SQS message has in addition. The SQS endpoint checks its syntax.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqsContent {
    /// `MessageAttributes`.
    pub attributes: BTreeMap<String, TypedValue>,
    /// `AWSTraceHeader`.
    pub trace_header: Option<String>,
    /// `SenderId`.
    pub sender_id: Option<String>,
    /// The dedup key is a hash of the body, which the queue must allow.
    pub key_from_body: bool,
}

/// The value of an SQS message attribute.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypedValue {
    /// `String`, `Number` or `Binary`, with an optional `.label`.
    pub data_type: String,
    /// UTF-8, unless the type is `Binary`.
    #[serde(with = "wire::bytes")]
    pub value: Bytes,
}

/// The state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It can be received, or waits for an earlier one of its group.
    Ready,
    /// It is not due yet.
    Delayed,
    /// A receiver has it.
    Leased,
    /// It failed, and its queue has no dead-letter queue.
    Dead,
}

/// A message to send.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    /// What is stored.
    pub content: Content,
    /// Its delay, in place of the queue's.
    pub delay_ms: Option<u64>,
    /// Seconds after which it expires, counted from when it is due.
    pub ttl_seconds: Option<u64>,
}

/// The metadata of one message in a send, as the state machine needs it. The content is in the batch's payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub length: u32,
    /// Hashes of the dedup key and of the body.
    pub dedup: Option<(Hash, Hash)>,
    pub delay_ms: Option<u64>,
    pub ttl_seconds: Option<u64>,
    pub priority: u8,
    pub group: Option<String>,
    #[serde(with = "since_2")]
    pub origin: Option<Box<Origin>>,
    #[serde(with = "since_2")]
    pub sqs: Option<SqsItem>,
    #[serde(with = "since_5")]
    pub unique_key: Option<Hash>,
    #[serde(with = "since_6")]
    pub merging: Option<Box<Merging>>,
}

impl Item {
    pub fn commit(&self) -> CommitTag {
        self.origin.as_ref().map_or(CommitTag::DIRECT, |origin| CommitTag::new(&origin.source, origin.sequence.0))
    }
}

/// What the SQS settings of a queue are checked against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SqsItem {
    pub size: u32,
    pub key_from_body: bool,
}

/// Messages that are stored together or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub(crate) items: Vec<Item>,
    /// The encoded contents, one after another.
    #[serde(with = "wire::bytes")]
    pub(crate) payload: Bytes,
    /// For messages from a backup: one for each, or none.
    #[serde(with = "since_6")]
    pub(crate) failures: Vec<Failures>,
}

impl Content {
    /// Bytes of the body and the attributes, as the size limits count them.
    #[must_use]
    pub fn size(&self) -> usize {
        let mut size = self.body.len();
        for (name, value) in &self.attributes {
            size += name.len() + value.len();
        }
        for (name, typed) in self.sqs.iter().flat_map(|sqs| &sqs.attributes) {
            size += name.len() + typed.data_type.len() + typed.value.len();
        }
        size
    }

    /// The stored form. It has no version number: the fields of later versions come last, and only if one is set.
    fn encode_into(&self, payload: &mut Vec<u8>) {
        let version = if self.unique_key.is_some() {
            Version::Five
        } else if self.origin.is_none() && self.sqs.is_none() {
            Version::One
        } else {
            Version::Two
        };
        version.scope(|| wire::encode_into(payload, self));
    }

    /// Reads the stored form.
    /// # Errors
    /// What is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut content, rest): (Self, _) = with_version_1(|| wire::decode_prefix(bytes))?;
        if !rest.is_empty() {
            let ((origin, sqs), rest) = wire::decode_prefix(rest)?;
            content.origin = origin;
            content.sqs = sqs;
            if !rest.is_empty() {
                content.unique_key = wire::decode(rest)?;
            }
        }
        Ok(content)
    }
}

impl Message {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let content = &self.content;
        check_range("priority", u64::from(content.priority), 0..=PRIORITY_MAX.into())?;
        check_range("delaySeconds", self.delay_ms.map(|ms| ms.div_ceil(1_000)), 0..=RETENTION_SECONDS_MAX)?;
        check_range("ttlSeconds", self.ttl_seconds, 1..=RETENTION_SECONDS_MAX)?;
        check_text("key", content.key.as_ref(), 1..=LABEL_CHARS_MAX)?;
        check_text("uniqueKey", content.unique_key.as_ref(), 1..=LABEL_CHARS_MAX)?;
        check_text("group", content.group.as_ref(), 1..=LABEL_CHARS_MAX)?;
        check_text("source", content.origin.as_ref().map(|origin| &origin.source), 1..=LABEL_CHARS_MAX)?;
        let is_label = |name: &String| (1..=LABEL_CHARS_MAX).contains(&name.chars().count());
        if content.attributes.len() > ATTRIBUTES_MAX || !content.attributes.keys().all(is_label) {
            let problem = format!("must have at most {ATTRIBUTES_MAX} names, of 1 to {LABEL_CHARS_MAX} characters");
            return Err(invalid("attributes", problem));
        }
        Ok(())
    }

    /// Appends the content to `payload`.
    pub(crate) fn encode(self, payload: &mut Vec<u8>) -> Item {
        let Self { content, delay_ms, ttl_seconds } = self;
        let start = payload.len();
        content.encode_into(payload);
        let dedup = content.key.as_ref().map(|key| (hash(key.as_bytes()), hash(&content.body)));
        let sqs =
            content.sqs.as_ref().map(|sqs| SqsItem { size: content.size() as u32, key_from_body: sqs.key_from_body });
        let unique_key = content.unique_key.as_ref().map(|key| hash(key.as_bytes()));
        let length = (payload.len() - start) as u32;
        let Content { priority, group, origin, .. } = content;
        Item { length, dedup, delay_ms, ttl_seconds, priority, group, origin, sqs, unique_key, merging: None }
    }
}

impl Batch {
    /// Encodes messages that a queue has accepted before, each with its position in `source`. The queue detects
    /// repeats by those positions, so the contents keep their own origins.
    /// # Errors
    /// As [`Self::new`].
    pub fn restored(source: &str, messages: Vec<(u64, Message)>) -> Result<Self, Error> {
        let source = source.to_owned();
        check_text("source", Some(&source), 1..=LABEL_CHARS_MAX)?;
        // A queue would take a message that is out of order for a repeat, and drop it.
        if !messages.is_sorted_by(|(one, _), (next, _)| one < next) {
            return Err(invalid("position", "must rise from one message to the next"));
        }
        let (positions, messages): (Vec<_>, _) = messages.into_iter().unzip();
        let mut batch = Self::new(messages)?;
        for (item, position) in batch.items.iter_mut().zip(positions) {
            item.origin = Some(Box::new(Origin { source: source.clone(), sequence: (position, 0) }));
            // The queue's SQS limits may have changed since it accepted the message.
            item.sqs = None;
        }
        Ok(batch)
    }

    /// Keeps the message at this index as a follow-up if the holder of its unique key may have been delivered. A
    /// message with an origin needs no such request.
    pub fn request_follow_up(&mut self, index: usize) {
        if let Some(item) = self.items.get_mut(index).filter(|item| item.unique_key.is_some()) {
            item.merging.get_or_insert_default();
        }
    }

    /// Keeps the messages that have an origin from counting as duplicates of the jobs of these commits.
    pub fn set_undone(&mut self, undone: &[UndoneCommits]) {
        for item in &mut self.items {
            if item.origin.is_some() && (item.unique_key.is_some() || item.dedup.is_some()) {
                item.merging.get_or_insert_default().undone = undone.to_vec();
            }
        }
    }

    /// The encoded contents. The batch's record ends with them.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Checks and encodes messages.
    /// # Errors
    /// `Invalid` for their number, `Item`, or `TooLarge`.
    pub fn new(messages: Vec<Message>) -> Result<Self, Error> {
        check_count("messages", messages.len(), 1..=BATCH_MAX)?;
        let bytes: usize = messages.iter().map(|message| message.content.size()).sum();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        let mut items = Vec::with_capacity(messages.len());
        let mut payload = Vec::with_capacity(bytes + 16 * messages.len());
        for (index, message) in messages.into_iter().enumerate() {
            if let Err(Error::Invalid { field, problem }) = message.check() {
                return Err(Error::Item(index, ItemError::Invalid(field, problem)));
            }
            items.push(message.encode(&mut payload));
        }
        Ok(Self { items, payload: payload.into(), failures: Vec::new() })
    }

    /// The bytes that it stores.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.payload.len() as u64
    }

    /// How many messages it has.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.items.len() as u64
    }

    /// The distinct sources of its messages.
    #[must_use]
    pub fn sources(&self) -> Vec<String> {
        let mut sources =
            Vec::from_iter(self.items.iter().filter_map(|item| Some(item.origin.as_ref()?.source.clone())));
        sources.sort();
        sources.dedup();
        sources
    }

    /// How many of its messages have a dedup key.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.items.iter().filter(|item| item.dedup.is_some()).count() as u64
    }
}
