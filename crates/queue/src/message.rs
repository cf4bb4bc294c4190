//! Messages as they are sent and stored.

use crate::error::{Error, ItemError, check_range, check_text, invalid};
use crate::limits::{
    ATTRIBUTES_MAX, BATCH_MAX, LABEL_CHARS_MAX, MESSAGE_BYTES_MAX, PRIORITY_MAX, RETENTION_SECONDS_MAX,
};
use bytes::Bytes;
use highwater_base::{Millis, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What is stored of a message, and never changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The wall clock of the node that took it.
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
}

/// A message to send.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    /// What is stored.
    pub content: Content,
    /// Its delay, in place of the queue's.
    pub delay_ms: Option<u64>,
    /// Seconds after which it is dropped, counted from when it is due.
    pub ttl_seconds: Option<u64>,
}

/// The first half of a BLAKE3 hash.
pub(crate) type Hash = [u8; 16];

fn hash(bytes: &[u8]) -> Hash {
    blake3::hash(bytes).as_bytes().as_chunks().0[0]
}

/// What the machine needs to know of one message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub length: u32,
    /// Hashes of the dedup key and of the body.
    pub dedup: Option<(Hash, Hash)>,
    pub delay_ms: Option<u64>,
    pub ttl_seconds: Option<u64>,
    pub priority: u8,
    pub group: Option<String>,
}

/// Messages that are stored together or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub(crate) items: Vec<Item>,
    /// The encoded contents, one after another.
    #[serde(with = "wire::bytes")]
    pub(crate) payload: Bytes,
}

impl Message {
    fn check(&self) -> Result<(), Error> {
        let Content { priority, key, group, attributes, .. } = &self.content;
        check_range("priority", u64::from(*priority), 0..=PRIORITY_MAX.into())?;
        check_range("delaySeconds", self.delay_ms.map(|ms| ms.div_ceil(1_000)), 0..=RETENTION_SECONDS_MAX)?;
        check_range("ttlSeconds", self.ttl_seconds, 1..=RETENTION_SECONDS_MAX)?;
        check_text("key", key.as_ref(), 1..=LABEL_CHARS_MAX)?;
        check_text("group", group.as_ref(), 1..=LABEL_CHARS_MAX)?;
        if attributes.len() > ATTRIBUTES_MAX
            || attributes.keys().any(|name| !(1..=LABEL_CHARS_MAX).contains(&name.chars().count()))
        {
            return Err(invalid(
                "attributes",
                format!("must have at most {ATTRIBUTES_MAX} names, of 1 to {LABEL_CHARS_MAX} characters"),
            ));
        }
        Ok(())
    }
}

impl Batch {
    /// Checks and encodes messages.
    /// # Errors
    /// `Invalid` for their number, `Item`, or `TooLarge`.
    pub fn new(messages: Vec<Message>) -> Result<Self, Error> {
        if !(1..=BATCH_MAX).contains(&messages.len()) {
            return Err(invalid("messages", format!("must have 1 to {BATCH_MAX} entries")));
        }
        let size = |content: &Content| {
            content.attributes.iter().fold(content.body.len(), |sum, (name, value)| sum + name.len() + value.len())
        };
        let bytes: usize = messages.iter().map(|message| size(&message.content)).sum();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        let (mut items, mut payload) =
            (Vec::with_capacity(messages.len()), Vec::with_capacity(bytes + 16 * messages.len()));
        for (index, message) in messages.into_iter().enumerate() {
            if let Err(Error::Invalid { field, problem }) = message.check() {
                return Err(Error::Item(index, ItemError::Invalid(field, problem)));
            }
            let (Message { content, delay_ms, ttl_seconds }, start) = (message, payload.len());
            payload.extend_from_slice(&wire::encode(&[], &content));
            let (length, dedup) =
                ((payload.len() - start) as u32, content.key.map(|key| (hash(key.as_bytes()), hash(&content.body))));
            items.push(Item { length, dedup, delay_ms, ttl_seconds, priority: content.priority, group: content.group });
        }
        Ok(Self { items, payload: payload.into() })
    }

    /// The bytes that it stores.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.payload.len() as u64
    }
}
