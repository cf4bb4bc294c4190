//! The values that the queue client takes and returns.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_api::messages::{FOLLOW_UP_ATTRIBUTE, UNIQUE_KEY_ATTRIBUTE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A message body in its wire encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "encoding", content = "body", rename_all = "lowercase")]
pub enum Body {
    /// UTF-8 text.
    Text(String),
    /// Any bytes, encoded.
    Base64(String),
}

impl Body {
    /// Text if the bytes are UTF-8.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        String::from_utf8(bytes.into()).map_or_else(|error| Self::binary(error.as_bytes()), Self::Text)
    }

    /// Base64, whatever the bytes are.
    #[must_use]
    pub fn binary(bytes: &[u8]) -> Self {
        Self::Base64(STANDARD.encode(bytes))
    }

    /// The bytes; `None` if the base64 is malformed.
    #[must_use]
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.clone().into_bytes()),
            Self::Base64(text) => STANDARD.decode(text).ok(),
        }
    }
}

/// A message to send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NewMessage {
    /// Its body.
    #[serde(flatten)]
    pub body: Body,
    /// Its dedup key. Without one, an unconfirmed send is never repeated.
    pub key: Option<String>,
    /// Its group.
    pub group: Option<String>,
    /// 0 to 9, higher first.
    pub priority: u8,
    /// Its delay, in place of the queue's.
    pub delay_seconds: Option<u64>,
    /// It is dropped this long after it is due.
    pub ttl_seconds: Option<u64>,
    /// Its attributes.
    pub attributes: BTreeMap<String, String>,
}

impl NewMessage {
    /// A message with only a body.
    pub fn new(body: impl Into<Vec<u8>>) -> Self {
        Self {
            body: Body::new(body),
            key: None,
            group: None,
            priority: 0,
            delay_seconds: None,
            ttl_seconds: None,
            attributes: BTreeMap::new(),
        }
    }

    /// Makes it a duplicate of any message with the same unique key that is ready, delayed or leased.
    ///
    /// The key is kept in `attributes`, as `highwater.unique_key`, which is how an outbox stores it.
    #[must_use]
    pub fn with_unique_key(mut self, key: impl Into<String>) -> Self {
        self.attributes.insert(UNIQUE_KEY_ATTRIBUTE.to_owned(), key.into());
        self
    }

    /// With a unique key: if the message that holds the key may have been delivered, this one is kept and waits for it.
    #[must_use]
    pub fn with_follow_up(mut self) -> Self {
        self.attributes.insert(FOLLOW_UP_ATTRIBUTE.to_owned(), String::new());
        self
    }

    pub(super) fn encode(&self) -> String {
        let key = self.attributes.get(UNIQUE_KEY_ATTRIBUTE);
        let is_follow_up = self.attributes.contains_key(FOLLOW_UP_ATTRIBUTE);
        if key.is_none() && !is_follow_up {
            return serde_json::to_string(self).expect("its keys are strings");
        }
        // An earlier server would ignore the attribute, and rejects the field.
        let mut message = serde_json::json!(self);
        message["uniqueKey"] = key.cloned().into();
        if is_follow_up && let Some(attributes) = message["attributes"].as_object_mut() {
            attributes.remove(FOLLOW_UP_ATTRIBUTE);
            message["followUp"] = true.into();
        }
        message.to_string()
    }
}

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Its ID.
    pub id: String,
    /// Whether its key had been sent before, or a pending message has its unique key.
    pub duplicate: bool,
}

/// What to receive. The default is one message, without waiting.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Receive {
    /// How many at most.
    pub max: Option<usize>,
    /// How long to wait for the first. A long wait takes several requests.
    pub wait_seconds: u64,
    /// The lease, in place of the queue's.
    pub lease_seconds: Option<u64>,
    /// Only these groups, unless empty.
    pub groups: Vec<String>,
}

/// The result of a receive.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Polled {
    /// The leased messages.
    pub messages: Vec<Message>,
    /// Whether there are none because a delivery limit withholds the ready ones. Servers of 0.3.0 never say so.
    pub is_withheld: bool,
    /// The IDs of the messages that may crash a worker, and so should run with no other beside them.
    pub run_alone: Vec<String>,
    /// How long to wait for the other jobs before the first of those starts, and then to take no other. The server sets
    /// it for a [worker](super::Queues::for_worker).
    pub alone_seconds: Option<u64>,
}

/// A leased message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    /// Its ID.
    pub id: String,
    /// Its body.
    #[serde(flatten)]
    pub body: Body,
    /// Its attributes.
    pub attributes: BTreeMap<String, String>,
    /// Its dedup key.
    pub key: Option<String>,
    /// Its group.
    pub group: Option<String>,
    /// A lower bound on its deliveries, including this one.
    pub attempts: u64,
    /// When it was sent, in RFC 3339.
    pub sent_at: String,
    /// The token that settles it.
    pub lease: String,
    /// When the lease ends, in RFC 3339.
    pub lease_expires_at: String,
}

/// What to do with a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "op", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Settle {
    /// Delete the message.
    Ack,
    /// Count a failed attempt.
    Nack {
        /// In place of the queue's retry delay.
        delay_seconds: Option<u64>,
        /// Shown with the message.
        reason: Option<String>,
    },
    /// Return it without counting an attempt.
    Release,
    /// Keep it longer.
    Extend {
        /// Counted from now.
        lease_seconds: u64,
    },
    /// Give up on it.
    DeadLetter {
        /// Shown with the message.
        reason: Option<String>,
    },
}
