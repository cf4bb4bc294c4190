//! Typed requests to one stream.
//!
//! An incarnation ID identifies one history of a stream, and changes when the stream is recreated or the server is
//! restored. A claim is a producer's first write in a new epoch, which fences the previous epoch.

use crate::backend::{self, Backend, Remote, Transport};
use crate::classify::{Answer, Outcome, WriteKind, Written, classify, read};
use crate::error_body::ERROR_BODY_BYTES_MAX;
use crate::exchange::{Client, Reply, Request};
pub use crate::head::Expiry;
use crate::head::{head, identity};
use crate::headers::Headers;
use crate::message::Failure;
pub use crate::requests::{Append, Create, From, HeadAnswer, Key, Read, ReadResponse};
use crate::token::TokenId;
use crate::url::StreamUrl;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset, limits};
use std::sync::Arc;
use ureq::http::Method;

/// Requests to one stream, with every detail of their responses. [`crate::DurableStream`] is simpler.
#[derive(Debug, Clone)]
pub struct Stream {
    client: Arc<Client>,
    url: StreamUrl,
    pub(crate) owner_epoch: Option<u64>,
    /// Serves the requests instead of a server, if the URL is a bucket's.
    backend: Option<Arc<dyn Backend>>,
    transport: Transport,
}

impl Stream {
    /// Creates a handle without contacting the server.
    #[must_use]
    pub fn new(client: Arc<Client>, url: StreamUrl) -> Self {
        let remote = Remote::of(url.as_str());
        let backend = remote.backend(url.as_str(), client.timeout());
        Self { client, transport: remote.transport, url, owner_epoch: None, backend }
    }

    /// A handle whose requests go to `backend`. The URL then only names the stream.
    #[doc(hidden)]
    #[must_use]
    pub fn with_backend(self, backend: Arc<dyn Backend>, transport: Transport) -> Self {
        Self { backend: Some(backend), transport, ..self }
    }

    /// `None` if the stream is on a server.
    #[doc(hidden)]
    #[must_use]
    pub fn backend(&self) -> Option<&Arc<dyn Backend>> {
        self.backend.as_ref()
    }

    /// See [`Backend::recent_state`]. `None` on a server.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_state(&self) -> Option<backend::State> {
        self.in_bucket(|bucket| bucket.recent_state()).flatten()
    }

    /// The rules for its requests.
    #[doc(hidden)]
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.transport
    }

    /// `None` if the stream is on a server.
    pub(crate) fn in_bucket<T>(&self, request: impl FnOnce(&dyn Backend) -> T) -> Option<T> {
        let backend = self.backend.as_deref()?;
        let answer = request(backend);
        if let Some(time) = backend.time() {
            self.client.record_time(time);
        }
        Some(answer)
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
        if let Some(answer) = self.in_bucket(|bucket| bucket.create(create)) {
            return (TokenId::default(), answer);
        }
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

    /// Like [`Self::append`], for an owner, which knows where the stream ends. A bucket needs that; a server does not.
    #[doc(hidden)]
    #[must_use]
    pub fn append_at(&self, append: &Append<'_>, end: Offset) -> (TokenId, Answer<Written>) {
        match self.in_bucket(|bucket| bucket.append(append, Some(end))) {
            Some(answer) => (TokenId::default(), answer),
            None => self.append(append),
        }
    }

    /// Like [`Self::append`]. The server rejects it unless `stream_seq` sorts after that of every earlier append.
    #[must_use]
    pub fn append_in_order(&self, append: &Append<'_>, stream_seq: Option<&str>) -> (TokenId, Answer<Written>) {
        // A bucket needs no `stream_seq` to keep a late attempt out, because each attempt names its offset.
        if let Some(answer) = self.in_bucket(|bucket| bucket.append(append, None)) {
            return (TokenId::default(), answer);
        }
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
        if let Some(answer) = self.in_bucket(|bucket| bucket.delete(incarnation)) {
            return (TokenId::default(), answer);
        }
        let headers = incarnation.map(|id| ("stream-incarnation", id.to_string())).into_iter().collect();
        self.write(WriteKind::Delete, Method::DELETE, headers, None)
    }

    /// Fetches the stream's state.
    #[must_use]
    pub fn head(&self) -> (TokenId, HeadAnswer) {
        if let Some(answer) = self.in_bucket(|bucket| bucket.head(None).map(|state| state.head)) {
            return (TokenId::default(), HeadAnswer { identity: Some(backend::identity()), answer });
        }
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
        if let Some(answer) = self.in_bucket(|bucket| bucket.read(request)) {
            return (TokenId::default(), answer);
        }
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
