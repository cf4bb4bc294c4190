//! The client for queues and for the spools that store them.
//!
//! A received message is leased, and the caller settles the lease, for example with an ack. Unlike a stream request, a
//! queue request is retried for as long as that is safe.

mod batcher;
mod error;

pub use error::{Problem, QueueError};

use crate::exchange::{Client, Request};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use batcher::Batcher;
use highwater_api::messages::{self as api, Encoding, Received, SentBatch, Settled};
use highwater_api::queues::Queue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
pub use ureq::http::Method;

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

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
}

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Its ID.
    pub id: String,
    /// Whether its key had been sent before.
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

/// Whether a request may be repeated after an unknown outcome.
enum RetryPolicy<'a> {
    Never,
    Always,
    /// Within this queue's dedup window.
    Keyed(&'a str),
}

/// The queues of a server or, with [`Client::with_nodes`], of a cluster.
///
/// Threads that send or ack at the same time, through this or its clones, share requests. Each call has its own result.
#[derive(Debug, Clone)]
pub struct Queues {
    client: Arc<Client>,
    url: String,
    sends: Arc<Batcher<Sent>>,
    acks: Arc<Batcher<bool>>,
    /// The account that an admin key acts for.
    pub account: Option<String>,
    /// No retry starts later than this. Ten seconds by default.
    pub retry_for: Duration,
}

/// Percent-encodes a path segment or a query value.
#[must_use]
pub fn segment(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The path of a queue, followed by `rest`.
#[must_use]
pub fn path(queue: &str, rest: &str) -> String {
    format!("/v1/queues/{}{rest}", segment(queue))
}

fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, QueueError> {
    T::deserialize(value).map_err(|error| QueueError::Unconfirmed(format!("unexpected response: {error}")))
}

fn leased(message: api::Message) -> Result<Message, QueueError> {
    let api::Message { id, body, attributes, key, group, attempts, sent_at, .. } = message;
    let Some((lease, lease_expires_at)) = message.lease.zip(message.lease_expires_at) else {
        return Err(QueueError::Unconfirmed("unexpected response: a message has no lease".to_owned()));
    };
    let body = match message.encoding {
        Encoding::Text => Body::Text(body),
        Encoding::Base64 => Body::Base64(body),
    };
    Ok(Message { id, body, attributes, key, group, attempts, sent_at, lease, lease_expires_at })
}

impl Queues {
    /// `url` is a server's, such as `http://127.0.0.1:4437`.
    pub fn new(client: impl Into<Arc<Client>>, url: &str) -> Self {
        Self {
            client: client.into(),
            url: url.trim_end_matches('/').to_owned(),
            sends: Arc::default(),
            acks: Arc::default(),
            account: None,
            retry_for: Duration::from_secs(10),
        }
    }

    /// The underlying client.
    #[must_use]
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Creates a queue with the default settings, or confirms that it exists.
    /// # Errors
    /// [`QueueError`].
    pub fn create(&self, queue: &str) -> Result<(), QueueError> {
        self.request(Method::PUT, &path(queue, ""), &json!({})).map(drop)
    }

    /// Sends up to 100 messages atomically.
    /// # Errors
    /// After `Unconfirmed`, sending again can create duplicates.
    pub fn send(&self, queue: &str, messages: &[NewMessage]) -> Result<Vec<Sent>, QueueError> {
        let repeat =
            if messages.iter().all(|one| one.key.is_some()) { RetryPolicy::Keyed(queue) } else { RetryPolicy::Never };
        let target = path(queue, "/messages/batch");
        let items =
            Vec::from_iter(messages.iter().map(|one| serde_json::to_string(one).expect("its keys are strings")));
        let post = |items: &str| {
            let body = format!(r#"{{"messages":[{items}]}}"#);
            let SentBatch { ids, duplicates, .. } = decode(&self.post_once(&target, body.as_bytes())?)?;
            Ok(ids.into_iter().zip(duplicates).map(|(id, duplicate)| Sent { id, duplicate }).collect())
        };
        self.retry(&repeat, || self.sends.submit(&self.url_of(&target), &items, post))
    }

    /// Leases messages. Empty if none came in time.
    /// # Errors
    /// [`QueueError`].
    pub fn receive(&self, queue: &str, receive: &Receive) -> Result<Vec<Message>, QueueError> {
        let (mut body, mut left) = (json!(receive), receive.wait_seconds);
        body["receiveId"] = RandomState::new().hash_one(std::process::id()).to_string().into();
        loop {
            let wait = left.min(self.wait_seconds()).min(20);
            (body["waitSeconds"], left) = (wait.into(), left - wait);
            let post = || self.post_once(&path(queue, "/receive"), body.to_string().as_bytes());
            let received = self.retry(&RetryPolicy::Always, post)?;
            let Received { messages } = decode(&received)?;
            if left == 0 || !messages.is_empty() {
                return messages.into_iter().map(leased).collect();
            }
        }
    }

    /// Settles up to 100 leases. `false` means that the lease had ended, so its message may be delivered again.
    /// # Errors
    /// [`QueueError`].
    pub fn settle(&self, queue: &str, leases: &[impl AsRef<str>], how: &Settle) -> Result<Vec<bool>, QueueError> {
        let target = path(queue, "/settle");
        let mut operation = json!(how);
        let mut items = Vec::new();
        for lease in leases {
            operation["lease"] = lease.as_ref().into();
            items.push(operation.to_string());
        }
        let post = |items: &str| {
            let body = format!(r#"{{"operations":[{items}]}}"#);
            let Settled { results } = decode(&self.post_once(&target, body.as_bytes())?)?;
            Ok(results.iter().map(|result| result.status == 204).collect())
        };
        self.retry(&RetryPolicy::Always, || match how {
            Settle::Ack => self.acks.submit(&self.url_of(&target), &items, post),
            // An extension must not wait behind an ack that waits for replicas.
            _ => post(&items.join(",")),
        })
    }

    /// Reads any resource of the queue API.
    /// # Errors
    /// [`QueueError`].
    pub fn get(&self, path: &str) -> Result<Value, QueueError> {
        self.request(Method::GET, path, &Value::Null)
    }

    /// Any other request of the queue API; null stands for no body. Only GET and PUT are repeated if unconfirmed.
    /// # Errors
    /// [`QueueError`].
    pub fn request(&self, method: Method, path: &str, body: &Value) -> Result<Value, QueueError> {
        let repeat = if matches!(method, Method::GET | Method::PUT) { RetryPolicy::Always } else { RetryPolicy::Never };
        let encoded = (!body.is_null()).then(|| body.to_string());
        self.retry(&repeat, || self.attempt(&method, path, encoded.as_deref().map(str::as_bytes)))
    }

    /// How long the server may wait before it responds: half of the connection's timeout, and at least a second.
    fn wait_seconds(&self) -> u64 {
        (self.client.timeout().as_secs() / 2).max(1)
    }

    fn retry<T>(&self, repeat: &RetryPolicy<'_>, attempt: impl Fn() -> Result<T, QueueError>) -> Result<T, QueueError> {
        let (begun, mut unconfirmed) = (Instant::now(), None);
        let may_repeat = || match repeat {
            RetryPolicy::Never => false,
            RetryPolicy::Always => true,
            RetryPolicy::Keyed(queue) => {
                let queue = self.get(&path(queue, "")).and_then(|queue| decode::<Queue>(&queue));
                let window = queue.ok().map(|queue| queue.dedup_window_seconds);
                window > Some(begun.elapsed().as_secs() + self.wait_seconds() + 1)
            }
        };
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error @ QueueError::Unconfirmed(_)) => unconfirmed.insert(error).clone(),
                Err(error) => error,
            };
            let may_pass = error.is_transient() && self.client.mistake().is_none();
            if !may_pass || begun.elapsed() >= self.retry_for || unconfirmed.is_some() && !may_repeat() {
                // A later rejection says nothing about an earlier attempt.
                return Err(unconfirmed.unwrap_or(error));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Posts a body that is already encoded as JSON. It is never retried.
    /// # Errors
    /// [`QueueError`].
    pub fn post_once(&self, path: &str, body: &[u8]) -> Result<Value, QueueError> {
        self.attempt(&Method::POST, path, Some(body))
    }

    fn url_of(&self, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        let account = self.account.as_ref().map(|name| format!("{separator}account={}", segment(name)));
        format!("{}{target}{}", self.url, account.unwrap_or_default())
    }

    fn attempt(&self, method: &Method, target: &str, body: Option<&[u8]>) -> Result<Value, QueueError> {
        let request = Request {
            method: method.clone(),
            url: self.url_of(target),
            headers: vec![
                ("content-type", "application/json".to_owned()),
                ("prefer", format!("wait={}", self.wait_seconds())),
            ],
            body,
            answer_bytes_max: RESPONSE_BYTES_MAX,
        };
        let reply = self.client.attempt(&request).1.map_err(|failure| {
            let message = format!("{}: {failure}", self.url);
            if failure.is_sent { QueueError::Unconfirmed(message) } else { QueueError::NotSent(message) }
        })?;
        let (status, value) = (reply.status, serde_json::from_slice::<Value>(&reply.body).unwrap_or_default());
        if status == 204 || (200..300).contains(&status) && value.is_object() {
            return Ok(value);
        }
        let foreign = || format!("status {status} is not from Highwater's queue API; check the URL");
        Err(match (status, Problem::deserialize(&value)) {
            (400..500 | 503 | 507, Ok(problem)) => QueueError::Rejected(problem),
            (_, Ok(problem)) => QueueError::Unconfirmed(format!("{}: {}", problem.code, problem.detail)),
            (400..500, Err(_)) if status != 408 => {
                QueueError::Rejected(Problem { status, code: "unknown".to_owned(), detail: foreign() })
            }
            // A proxy's 503 proves nothing.
            (_, Err(_)) => QueueError::Unconfirmed(foreign()),
        })
    }
}
