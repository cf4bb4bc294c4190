//! The client for queues and for the spools that store them.
//!
//! A received message is leased, and the caller settles the lease, for example with an ack. Unlike a stream request, a
//! queue request is retried for as long as that is safe.

mod batcher;
mod error;
mod messages;

pub use error::{Problem, QueueError};
pub use messages::{Body, Message, NewMessage, Polled, Receive, Sent, Settle};

use crate::exchange::{Client, Request};
use crate::retry_after::retry_after_ms;
use crate::transport::{deadline_is_within, with_deadline};
use batcher::Batcher;
use error::Failed;
use highwater_api::messages::{self as api, Encoding, Received, SentBatch, Settled};
use highwater_api::queues::Queue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
pub use ureq::http::Method;

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The time in which the transport's probe finds that a node hangs: a second of silence, and the probe's own timeout.
const HANG_DETECTION: Duration = Duration::from_secs(3);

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
    /// What its receive IDs begin with.
    receive_id_prefix: String,
    /// How long a settle waits for its first node, if a worker's leases are too short to wait for a probe.
    settle_timeout: Option<Duration>,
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

fn random_id() -> u64 {
    RandomState::new().hash_one(std::process::id())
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
            receive_id_prefix: String::new(),
            settle_timeout: None,
            account: None,
            retry_for: Duration::from_secs(10),
        }
    }

    /// A clone whose receives, and those of its own clones, tell the server that their jobs run in one process. A crash
    /// of that process is then not blamed on a job that did not run alone. Its settles leave a hung node in time for
    /// leases of `lease_seconds`.
    #[must_use]
    pub fn for_worker(&self, lease_seconds: u64) -> Self {
        let timeout = Duration::from_secs(lease_seconds) / 3;
        let can_fail_over = !self.client.failover.nodes.as_slice().is_empty();
        let settle_timeout = (can_fail_over && timeout < HANG_DETECTION).then_some(timeout);
        Self { receive_id_prefix: format!("highwater-worker/{}/", random_id()), settle_timeout, ..self.clone() }
    }

    /// The underlying client.
    #[must_use]
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Creates a queue with the default settings, or confirms that it exists with any.
    /// # Errors
    /// [`QueueError`].
    pub fn create(&self, queue: &str) -> Result<(), QueueError> {
        self.request(Method::PUT, &path(queue, ""), &json!({})).map(drop)
    }

    /// Changes settings, which have their names in the HTTP API, such as `{"maxInFlight": 10}`.
    /// # Errors
    /// [`QueueError`].
    pub fn update(&self, queue: &str, settings: &Value) -> Result<(), QueueError> {
        self.request(Method::PATCH, &path(queue, ""), settings).map(drop)
    }

    /// Sends up to 100 messages atomically.
    /// # Errors
    /// After `Unconfirmed`, sending again can create duplicates.
    pub fn send(&self, queue: &str, messages: &[NewMessage]) -> Result<Vec<Sent>, QueueError> {
        let repeat =
            if messages.iter().all(|one| one.key.is_some()) { RetryPolicy::Keyed(queue) } else { RetryPolicy::Never };
        let target = path(queue, "/messages/batch");
        let items = Vec::from_iter(messages.iter().map(NewMessage::encode));
        let post = |items: &str| {
            let body = format!(r#"{{"messages":[{items}]}}"#);
            let SentBatch { ids, duplicates, .. } = decode(&self.post(&target, body.as_bytes())?)?;
            Ok(ids.into_iter().zip(duplicates).map(|(id, duplicate)| Sent { id, duplicate }).collect())
        };
        self.retry(&repeat, || self.sends.submit(&self.url_of(&target), &items, post))
    }

    /// Leases messages. Empty if none came in time.
    /// # Errors
    /// [`QueueError`].
    pub fn receive(&self, queue: &str, receive: &Receive) -> Result<Vec<Message>, QueueError> {
        Ok(self.poll(queue, receive)?.messages)
    }

    /// As [`Self::receive`], and says whether a delivery limit withholds ready messages.
    /// # Errors
    /// [`QueueError`].
    pub fn poll(&self, queue: &str, receive: &Receive) -> Result<Polled, QueueError> {
        let (mut body, mut left) = (json!(receive), receive.wait_seconds);
        body["receiveId"] = format!("{}{}", self.receive_id_prefix, random_id()).into();
        loop {
            let wait = left.min(self.wait_seconds()).min(20);
            (body["waitSeconds"], left) = (wait.into(), left - wait);
            let post = || self.post(&path(queue, "/receive"), body.to_string().as_bytes());
            let received = self.retry(&RetryPolicy::Always, post)?;
            let Received { messages } = decode(&received)?;
            if left == 0 || !messages.is_empty() {
                let messages = messages.into_iter().map(leased).collect::<Result<_, _>>()?;
                let run_alone = received.get("runAlone").map(decode).transpose()?.unwrap_or_default();
                let alone_seconds = received["aloneSeconds"].as_u64();
                return Ok(Polled { messages, is_withheld: received["withheld"] == true, run_alone, alone_seconds });
            }
        }
    }

    /// Settles up to 100 leases. `false` means that the lease had ended, so its message may be delivered again.
    /// # Errors
    /// [`QueueError`].
    pub fn settle(&self, queue: &str, leases: &[impl AsRef<str>], how: &Settle) -> Result<Vec<bool>, QueueError> {
        self.settle_as(queue, leases, json!(how), *how == Settle::Ack)
    }

    /// As [`Self::settle`]: delivers the messages again after a delay, without counting an attempt.
    /// # Errors
    /// [`QueueError`].
    pub fn snooze(&self, queue: &str, leases: &[impl AsRef<str>], delay_seconds: u64) -> Result<Vec<bool>, QueueError> {
        self.settle_as(queue, leases, json!({"op": "snooze", "delaySeconds": delay_seconds}), false)
    }

    /// Gets a new lease for a running message whose `lease` ended with its primary. `None` if the queue's `retakeSeconds`
    /// have passed, or another worker has the message.
    /// # Errors
    /// [`QueueError`].
    pub fn retake(
        &self,
        queue: &str,
        message: &Message,
        lease: &str,
        lease_seconds: u64,
    ) -> Result<Option<String>, QueueError> {
        let body = json!({"id": message.id, "sentAt": message.sent_at, "lease": lease, "leaseSeconds": lease_seconds});
        match self.retry(&RetryPolicy::Always, || self.post(&path(queue, "/retake"), body.to_string().as_bytes())) {
            Err(QueueError::Rejected(problem)) if problem.status == 410 => Ok(None),
            response => decode(&response?["lease"]).map(Some),
        }
    }

    fn settle_as(
        &self,
        queue: &str,
        leases: &[impl AsRef<str>],
        mut operation: Value,
        is_ack: bool,
    ) -> Result<Vec<bool>, QueueError> {
        let target = path(queue, "/settle");
        let mut items = Vec::new();
        for lease in leases {
            operation["lease"] = lease.as_ref().into();
            items.push(operation.to_string());
        }
        let post = |items: &str| {
            let body = format!(r#"{{"operations":[{items}]}}"#);
            let Settled { results } = decode(&self.post(&target, body.as_bytes())?)?;
            Ok(results.iter().map(|result| result.status == 204).collect())
        };
        // An extension must not wait behind an ack that waits for replicas.
        let attempt = || {
            if is_ack { self.acks.submit(&self.url_of(&target), &items, post) } else { post(&items.join(",")) }
        };
        // Retries get the whole timeout, in case every node is slow.
        let first_timeout = Cell::new(self.settle_timeout.filter(|timeout| !deadline_is_within(*timeout)));
        self.retry(&RetryPolicy::Always, || match first_timeout.take() {
            Some(timeout) => with_deadline(Instant::now() + timeout, attempt),
            None => attempt(),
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
        self.retry(&repeat, || self.attempt(&method, path, encoded.as_deref().map(str::as_bytes), None))
    }

    /// How long the server may wait before it responds: half of the connection's timeout, and at least a second.
    fn wait_seconds(&self) -> u64 {
        (self.client.timeout().as_secs() / 2).max(1)
    }

    fn retry<T>(&self, repeat: &RetryPolicy<'_>, attempt: impl Fn() -> Result<T, Failed>) -> Result<T, QueueError> {
        let (begun, mut unconfirmed) = (Instant::now(), None);
        let may_repeat = |pause: Duration| match repeat {
            RetryPolicy::Never => false,
            RetryPolicy::Always => true,
            RetryPolicy::Keyed(queue) => {
                let queue = self.get(&path(queue, "")).and_then(|queue| decode::<Queue>(&queue));
                let window = queue.ok().map(|queue| queue.dedup_window_seconds);
                window > Some((begun.elapsed() + pause).as_secs() + self.wait_seconds() + 1)
            }
        };
        loop {
            let Failed { error, retry_after } = match attempt() {
                Ok(value) => return Ok(value),
                Err(failed) => failed,
            };
            if matches!(error, QueueError::Unconfirmed(_)) {
                unconfirmed = Some(error.clone());
            }
            let pause = retry_after.max(RETRY_PAUSE);
            let may_pass = error.is_transient() && self.client.mistake().is_none();
            let is_late = begun.elapsed() + pause > self.retry_for || deadline_is_within(pause);
            if !may_pass || is_late || unconfirmed.is_some() && !may_repeat(pause) {
                // A later rejection says nothing about an earlier attempt.
                return Err(unconfirmed.unwrap_or(error));
            }
            std::thread::sleep(pause);
        }
    }

    /// Posts a body that is already encoded as JSON. It is never retried.
    /// # Errors
    /// [`QueueError`].
    pub fn post_once(&self, path: &str, body: &[u8]) -> Result<Value, QueueError> {
        self.post_once_with(path, body, None)
    }

    /// As [`Self::post_once`], with the name and the value of a further header.
    /// # Errors
    /// [`QueueError`].
    pub fn post_once_with(
        &self,
        path: &str,
        body: &[u8],
        header: Option<(&'static str, String)>,
    ) -> Result<Value, QueueError> {
        self.attempt(&Method::POST, path, Some(body), header).map_err(|failed| failed.error)
    }

    fn post(&self, path: &str, body: &[u8]) -> Result<Value, Failed> {
        self.attempt(&Method::POST, path, Some(body), None)
    }

    fn url_of(&self, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        let account = self.account.as_ref().map(|name| format!("{separator}account={}", segment(name)));
        format!("{}{target}{}", self.url, account.unwrap_or_default())
    }

    fn attempt(
        &self,
        method: &Method,
        target: &str,
        body: Option<&[u8]>,
        header: Option<(&'static str, String)>,
    ) -> Result<Value, Failed> {
        let mut request = Request {
            method: method.clone(),
            url: self.url_of(target),
            headers: vec![
                ("content-type", "application/json".to_owned()),
                ("prefer", format!("wait={}", self.wait_seconds())),
            ],
            body,
            answer_bytes_max: RESPONSE_BYTES_MAX,
        };
        request.headers.extend(header);
        let reply = self.client.attempt(&request).1.map_err(|failure| {
            let message = format!("{}: {failure}", self.url);
            if failure.is_sent { QueueError::Unconfirmed(message) } else { QueueError::NotSent(message) }
        })?;
        let (status, value) = (reply.status, serde_json::from_slice::<Value>(&reply.body).unwrap_or_default());
        if status == 204 || (200..300).contains(&status) && value.is_object() {
            return Ok(value);
        }
        let foreign = || format!("status {status} is not from Highwater's queue API; check the URL");
        let error = match (status, Problem::deserialize(&value)) {
            (400..500 | 503 | 507, Ok(problem)) => QueueError::Rejected(problem),
            (_, Ok(problem)) => QueueError::Unconfirmed(format!("{}: {}", problem.code, problem.detail)),
            (400..500, Err(_)) if status != 408 => {
                QueueError::Rejected(Problem { status, code: "unknown".to_owned(), detail: foreign() })
            }
            // A proxy's 503 proves nothing.
            (_, Err(_)) => QueueError::Unconfirmed(foreign()),
        };
        // Another node may be available at once, but a rate limit holds on all of them.
        let must_wait = status == 429 || self.client.failover.nodes.as_slice().is_empty();
        let retry_after_ms = retry_after_ms(&reply.headers).filter(|_| must_wait).unwrap_or(0);
        Err(Failed { error, retry_after: Duration::from_millis(retry_after_ms) })
    }
}
