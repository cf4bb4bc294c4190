//! Typed requests to one stream.
//!
//! An incarnation ID identifies one history of a stream, and changes when the stream is recreated or the server is
//! restored. A claim is a producer's first write in a new epoch, which fences the previous epoch.

use crate::classify::{Answer, Outcome, WriteKind, Written, classify, read};
use crate::error_body::ERROR_BODY_BYTES_MAX;
use crate::exchange::{Client, Reply, Request};
pub use crate::head::Expiry;
use crate::head::{Head, Identity, head, identity};
use crate::headers::Headers;
use crate::message::Failure;
use crate::token::TokenId;
use crate::url::StreamUrl;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset, limits};
use std::sync::Arc;
use ureq::http::Method;

/// The producer key that makes a write idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The producer ID.
    pub id: String,
    /// Its epoch.
    pub epoch: u64,
    /// The write's sequence number within the epoch. 0 claims the epoch.
    pub seq: u64,
}

/// An append, a claim or a close.
#[derive(Debug, Clone)]
pub struct Append<'a> {
    /// The data. A keyed write also sends its digest.
    pub body: &'a [u8],
    /// The stream's content type.
    pub content_type: &'a str,
    /// The expected incarnation.
    pub incarnation: Option<Incarnation>,
    /// The producer's key.
    pub key: Option<Key>,
    /// Whether it closes the stream.
    pub close: bool,
}

/// The settings of a new stream.
#[derive(Debug, Clone)]
pub struct Create<'a> {
    /// Its content type.
    pub content_type: &'a str,
    /// Its expiry, if any.
    pub expiry: Option<Expiry>,
    /// Whether to create it closed.
    pub close: bool,
    /// Its first bytes.
    pub body: Option<&'a [u8]>,
}

/// Where a read starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum From {
    /// At the first retained byte.
    Start,
    /// At the tail.
    Now,
    /// At this offset.
    At(Offset),
}

/// A read of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read {
    /// Where it starts.
    pub from: From,
    /// The size limit of the response. Do not set it for JSON streams, whose messages are returned whole.
    pub bytes_max: Option<u64>,
    /// Whether to confirm leadership first, so that the read sees every acknowledged write.
    pub leader: bool,
    /// The expected incarnation.
    pub incarnation: Option<Incarnation>,
    /// How long to wait at the tail for new data (a long poll). Cannot be combined with `leader`.
    pub wait_ms: Option<u64>,
}

/// A chunk of a stream, as returned by one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    /// The data, which is empty at the tail. For a JSON stream, an array of messages.
    pub body: Bytes,
    /// The content type, or empty if there is no data.
    pub content_type: String,
    /// The offset after the data.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Whether the read reached the tail.
    pub up_to_date: bool,
    /// Whether the read reached the end of a closed stream.
    pub closed: bool,
}

/// The result of a HEAD request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadAnswer {
    /// The server's identity, if it sent a complete one.
    pub identity: Option<Identity>,
    /// The stream's state.
    pub answer: Answer<Head>,
}

/// A handle to one stream.
///
/// ```no_run
/// use highwater_client::{Client, From, Options, Outcome, Read, Stream, StreamUrl};
/// use std::sync::Arc;
///
/// let client = Arc::new(Client::new(Options::from_environment())?);
/// let stream = Stream::new(client, StreamUrl::parse("http://127.0.0.1:4437/v1/stream/demo")?);
/// let (_, answer) = stream.read(&Read { from: From::Start, bytes_max: None, leader: true, incarnation: None, wait_ms: None });
/// if let Outcome::Done(response) = answer.outcome {
///     println!("{} bytes, then {}", response.body.len(), response.next);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Stream {
    client: Arc<Client>,
    url: StreamUrl,
    owner_epoch: Option<u64>,
}

impl Stream {
    /// Creates a handle without contacting the server.
    #[must_use]
    pub fn new(client: Arc<Client>, url: StreamUrl) -> Self {
        Self { client, url, owner_epoch: None }
    }

    /// A handle whose appends and snapshot requests state the epoch under which the caller owns the stream's database.
    /// The server rejects snapshot and retention requests of any other epoch.
    #[must_use]
    pub fn with_owner_epoch(&self, epoch: u64) -> Self {
        Self { owner_epoch: Some(epoch), ..self.clone() }
    }

    pub(crate) fn owner_header(&self) -> Option<(&'static str, String)> {
        self.owner_epoch.map(|epoch| ("highwater-owner-epoch", epoch.to_string()))
    }

    /// The stream's address.
    #[must_use]
    pub fn url(&self) -> &StreamUrl {
        &self.url
    }

    /// The underlying client.
    #[must_use]
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Creates the stream, or confirms that it exists with the same settings. Returns its incarnation ID.
    #[must_use]
    pub fn create(&self, content_type: &str, body: Option<&[u8]>, close: bool) -> (TokenId, Answer<Written>) {
        self.create_with(&Create { content_type, expiry: None, close, body })
    }

    /// Like [`Self::create`], with all settings.
    #[must_use]
    pub fn create_with(&self, create: &Create<'_>) -> (TokenId, Answer<Written>) {
        let mut headers = vec![("content-type", create.content_type.to_owned())];
        headers.extend(create.expiry.as_ref().map(Expiry::header));
        if create.close {
            headers.push(("stream-closed", "true".to_owned()));
        }
        // An empty body, unlike none, makes the client send `Content-Length`.
        self.write(WriteKind::Create, Method::PUT, headers, Some(create.body.unwrap_or_default()))
    }

    /// Creates this stream as a fork of the one at the URL path `source`, such as `/v1/stream/app/events`.
    ///
    /// `at` is an offset and a count of bytes or JSON messages after it. The defaults are the source's end and expiry.
    #[must_use]
    pub fn fork_from(
        &self,
        source: &str,
        at: Option<(Offset, u64)>,
        expiry: Option<&Expiry>,
    ) -> (TokenId, Answer<Written>) {
        let mut headers = vec![("stream-forked-from", source.to_owned())];
        if let Some((offset, count)) = at {
            headers.extend([("stream-fork-offset", offset.to_string()), ("stream-fork-sub-offset", count.to_string())]);
        }
        headers.extend(expiry.map(Expiry::header));
        self.write(WriteKind::Create, Method::PUT, headers, Some(&[]))
    }

    /// Appends, claims or closes. A keyed write returns a receipt, and any other the stream's new end.
    #[must_use]
    pub fn append(&self, append: &Append<'_>) -> (TokenId, Answer<Written>) {
        self.append_in_order(append, None)
    }

    /// Like [`Self::append`]. The server rejects it unless `stream_seq` sorts after that of every earlier append.
    #[must_use]
    pub fn append_in_order(&self, append: &Append<'_>, stream_seq: Option<&str>) -> (TokenId, Answer<Written>) {
        let mut headers = vec![("content-type", append.content_type.to_owned())];
        headers.extend(self.owner_header());
        headers.extend(stream_seq.map(|seq| ("stream-seq", seq.to_owned())));
        headers.extend(append.incarnation.map(|id| ("stream-incarnation", id.to_string())));
        if append.close {
            headers.push(("stream-closed", "true".to_owned()));
        }
        let kind = match &append.key {
            None => WriteKind::Keyless,
            Some(key) => {
                headers.push(("producer-id", key.id.clone()));
                headers.push(("producer-epoch", key.epoch.to_string()));
                headers.push(("producer-seq", key.seq.to_string()));
                headers.push(("producer-digest", Digest::of(append.body).to_string()));
                WriteKind::Keyed
            }
        };
        self.write(kind, Method::POST, headers, Some(append.body))
    }

    /// Deletes the stream. With `incarnation`, only if it matches.
    #[must_use]
    pub fn delete(&self, incarnation: Option<Incarnation>) -> (TokenId, Answer<Written>) {
        let headers = incarnation.map(|id| ("stream-incarnation", id.to_string())).into_iter().collect();
        self.write(WriteKind::Delete, Method::DELETE, headers, None)
    }

    /// Fetches the stream's state.
    #[must_use]
    pub fn head(&self) -> (TokenId, HeadAnswer) {
        let (token, reply) = self.exchange(Method::HEAD, String::new(), Vec::new(), None, ERROR_BODY_BYTES_MAX as u64);
        let answer = match reply {
            Err(cause) => HeadAnswer { identity: None, answer: Answer::failed(cause) },
            Ok(Reply { status, headers, body }) => HeadAnswer {
                identity: identity(&headers),
                answer: read(status, &headers, &body, |status| (status == 200).then(|| head(&headers)).flatten()),
            },
        };
        (token, answer)
    }

    /// Reads a range, or waits at the tail. An empty result means that there was no new data.
    #[must_use]
    pub fn read(&self, request: &Read) -> (TokenId, Answer<ReadResponse>) {
        let query = query(request);
        let headers: Vec<_> =
            request.incarnation.map(|id| ("stream-incarnation", id.to_string())).into_iter().collect();
        // A response larger than requested is invalid. Without a limit, the largest valid one is a single JSON message
        // in its array.
        let most = request.bytes_max.unwrap_or(limits::REQUEST_BYTES_MAX + 2).max(ERROR_BODY_BYTES_MAX as u64);
        let (token, reply) = self.exchange(Method::GET, query, headers, None, most);
        let answer = match reply {
            Err(cause) => Answer::failed(cause),
            Ok(Reply { status, headers, body }) => {
                read(status, &headers, &body, |status| read_response(status, &headers, body.clone()))
            }
        };
        (token, answer)
    }

    fn write(
        &self,
        kind: WriteKind,
        method: Method,
        headers: Vec<(&'static str, String)>,
        body: Option<&[u8]>,
    ) -> (TokenId, Answer<Written>) {
        let (token, reply) = self.exchange(method, String::new(), headers, body, ERROR_BODY_BYTES_MAX as u64);
        let answer = match reply {
            Err(cause) => Answer::failed(cause),
            Ok(Reply { status, headers, body }) => classify(kind, status, &headers, &body),
        };
        (token, answer)
    }

    fn exchange(
        &self,
        method: Method,
        query: String,
        headers: Vec<(&'static str, String)>,
        body: Option<&[u8]>,
        answer_bytes_max: u64,
    ) -> (TokenId, Result<Reply, Failure>) {
        let url = format!("{}{query}", self.url);
        self.client.attempt(&Request { method, url, headers, body, answer_bytes_max })
    }
}

fn query(request: &Read) -> String {
    let mut query = match request.from {
        From::Start => "?offset=-1".to_owned(),
        From::Now => "?offset=now".to_owned(),
        From::At(offset) => format!("?offset={offset}"),
    };
    if let Some(bytes_max) = request.bytes_max {
        query.push_str(&format!("&max_bytes={bytes_max}"));
    }
    if request.leader {
        query.push_str("&consistency=leader");
    }
    if let Some(wait_ms) = request.wait_ms {
        query.push_str(&format!("&live=long-poll&timeout_ms={wait_ms}"));
    }
    query
}

/// Parses a read response. Returns `None` if the required headers are missing.
fn read_response(status: u16, headers: &Headers, body: Bytes) -> Option<ReadResponse> {
    if !matches!(status, 200 | 204) || (status == 204 && !body.is_empty()) {
        return None;
    }
    Some(ReadResponse {
        content_type: headers.text("content-type").ok()?.unwrap_or_default().to_owned(),
        next: headers.offset("stream-next-offset").ok()??,
        incarnation: headers.incarnation("stream-incarnation").ok()??,
        up_to_date: headers.flag("stream-up-to-date").ok()? || status == 204,
        closed: headers.flag("stream-closed").ok()?,
        body,
    })
}

impl<T> Answer<T> {
    /// The success value, if any.
    #[must_use]
    pub fn done(self) -> Option<T> {
        match self.outcome {
            Outcome::Done(done) => Some(done),
            _ => None,
        }
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `ReadResponse`"]
pub use self::ReadResponse as Piece;
