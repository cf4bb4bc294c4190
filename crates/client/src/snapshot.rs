//! Requests for a stream's snapshot and retention.
//!
//! A snapshot is the stream's state at an offset, which lets the data before that offset be deleted. It is uploaded as
//! one body, as staged parts, or as content-addressed chunks with a manifest that lists them.

use crate::backend::{self, Owner, State};
use crate::classify::{Answer, WriteKind, Written, classify, read};
use crate::error_body::ERROR_BODY_BYTES_MAX;
use crate::head::{Head, head};
use crate::headers::canonical_decimal;
use crate::message::{Reply, Request};
pub use crate::requests::ChunkId;
use crate::stream::Stream;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset, limits};
use std::ops::Range;
use ureq::http::Method;

/// The content type of snapshots published here. It is part of their digest.
pub const CONTENT_TYPE: &str = "application/octet-stream";

/// A stream's head with its snapshot fields.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotHead {
    /// The stream's state.
    pub head: Head,
    /// The offset of the latest snapshot.
    pub offset: Option<Offset>,
    /// The size limit of a snapshot sent in parts. `None` if the server takes no parts.
    pub bytes_max: Option<u64>,
    /// The digest of the latest snapshot.
    pub digest: Option<Digest>,
    /// Whether the server stores chunks and manifests. It says so only for a database's stream.
    pub takes_chunks: bool,
    /// The URL path of the stream that a database's stream is a fork of.
    pub forked_from: Option<String>,
    /// When the stream's latest outage ended, in Unix milliseconds. Only a database's owner is told.
    pub outage_end_ms: Option<u64>,
    /// The length of that outage.
    pub outage_ms: Option<u64>,
}

impl SnapshotHead {
    #[doc(hidden)]
    #[must_use]
    pub fn of_bucket(State { head, snapshot }: State) -> Self {
        let (offset, digest) = snapshot.unzip();
        let (bytes_max, forked_from, outage_end_ms, outage_ms) = (None, None, None, None);
        Self { head, offset, bytes_max, digest, takes_chunks: true, forked_from, outage_end_ms, outage_ms }
    }
}

/// What a snapshot is published from.
#[derive(Debug, Clone, Copy)]
pub enum Content<'a> {
    /// The snapshot itself.
    Body(&'a [u8]),
    /// IDs from [`Snapshots::stage`], in order.
    Parts(&'a [String]),
}

/// Snapshot requests to one incarnation of a stream. Each is safe to repeat.
#[derive(Debug, Clone, Copy)]
pub struct Snapshots<'a> {
    stream: &'a Stream,
    incarnation: Incarnation,
}

impl Snapshots<'_> {
    /// The stored chunks, or at least those among `ids`, whether or not a manifest lists them.
    #[doc(hidden)]
    #[must_use]
    pub fn find_chunks(&self, ids: &[ChunkId]) -> Answer<Vec<ChunkId>> {
        self.stream.in_bucket(|bucket| bucket.find_chunks(self.incarnation, ids)).unwrap_or_else(|| self.chunk_ids())
    }

    /// Deletes the chunks that a publication has left. A server leaves none.
    #[doc(hidden)]
    #[must_use]
    pub fn sweep_chunks(&self) -> Answer<()> {
        let swept = self.stream.in_bucket(|bucket| bucket.sweep_chunks(self.incarnation));
        swept.unwrap_or_else(|| backend::answer(crate::Outcome::Done(()), String::new()))
    }
}

impl<'a> Snapshots<'a> {
    /// Requests fail with 412 once the stream has another incarnation.
    #[must_use]
    pub fn new(stream: &'a Stream, incarnation: Incarnation) -> Self {
        Self { stream, incarnation }
    }

    /// Finds the latest snapshot.
    #[must_use]
    pub fn head(self) -> Answer<SnapshotHead> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.head(Some(self.incarnation))) {
            return answer.map(SnapshotHead::of_bucket);
        }
        self.parsed(&self.request(Method::HEAD, "", None), |Reply { headers, .. }| {
            Some(SnapshotHead {
                head: head(headers)?,
                offset: headers.offset("stream-snapshot-offset").ok()?,
                bytes_max: headers.parsed("ursula-max-snapshot-bytes", canonical_decimal).ok()?,
                digest: headers.parsed("stream-snapshot-digest", Digest::parse).ok().flatten(),
                takes_chunks: headers.has("highwater-max-chunks"),
                forked_from: headers.text("stream-forked-from").ok()?.map(str::to_owned),
                outage_end_ms: headers.parsed("highwater-outage-end", canonical_decimal).ok()?,
                outage_ms: headers.parsed("highwater-outage-ms", canonical_decimal).ok()?,
            })
        })
    }

    /// The content type and the length of the snapshot at an offset.
    #[must_use]
    pub fn describe(self, offset: Offset) -> Answer<(String, u64)> {
        self.parsed(&self.request(Method::HEAD, &format!("/snapshot/{offset}"), None), |Reply { headers, .. }| {
            let bytes = headers.parsed("content-length", canonical_decimal).ok()??;
            Some((headers.text("content-type").ok()??.to_owned(), bytes))
        })
    }

    /// Reads a non-empty range. The response is 404 once a later snapshot exists.
    #[must_use]
    pub fn read(self, offset: Offset, range: Range<u64>) -> Answer<Bytes> {
        let mut request = self.request(Method::GET, &format!("/snapshot/{offset}"), None);
        request.headers.push(("range", format!("bytes={}-{}", range.start, range.end - 1)));
        request.answer_bytes_max += range.end - range.start;
        self.parsed(&request, |reply| (reply.status == 206 && !reply.body.is_empty()).then(|| reply.body.clone()))
    }

    /// Uploads a part and returns its ID.
    #[must_use]
    pub fn stage(self, offset: Offset, part: &[u8]) -> Answer<String> {
        let request = self.request(Method::POST, &format!("/snapshot/{offset}/parts"), Some(part));
        self.parsed(&request, |reply| Some(reply.headers.text("stream-snapshot-part").ok()??.to_owned()))
    }

    /// Deletes parts and chunks that no snapshot has used.
    #[must_use]
    pub fn discard_parts(self) -> Answer<Written> {
        self.write(WriteKind::PartsDiscard, &self.request(Method::DELETE, "/snapshot/parts", None))
    }

    /// Replaces the stream's snapshot.
    #[must_use]
    pub fn publish(self, offset: Offset, digest: Digest, content: Content<'_>) -> Answer<Written> {
        self.publish_as(CONTENT_TYPE, offset, digest, content)
    }

    /// As [`Self::publish`], for a snapshot of any content type. The digest covers that.
    #[must_use]
    pub fn publish_as(
        self,
        content_type: &str,
        offset: Offset,
        digest: Digest,
        content: Content<'_>,
    ) -> Answer<Written> {
        let list;
        let mut request = self.request(Method::PUT, &format!("/snapshot/{offset}"), None);
        request.headers.push(("content-type", content_type.to_owned()));
        request.headers.push(("stream-snapshot-digest", digest.to_string()));
        request.body = Some(match content {
            Content::Body(body) => body,
            Content::Parts(parts) => {
                request.headers.push(("stream-snapshot-parts", parts.len().to_string()));
                list = parts.join("\n") + "\n";
                list.as_bytes()
            }
        });
        self.write(WriteKind::SnapshotPublish, &request)
    }

    /// Lists the chunks that the stream stores itself.
    #[must_use]
    pub fn chunk_ids(self) -> Answer<Vec<ChunkId>> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.chunk_ids(self.incarnation)) {
            return answer;
        }
        self.download(Method::GET, "/snapshot/chunks").map(|body| body.as_chunks().0.to_vec())
    }

    /// Reads a chunk of the stream, or one that it inherited as a fork.
    #[must_use]
    pub fn chunk(self, id: ChunkId) -> Answer<Bytes> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.chunk(self.incarnation, id)) {
            return answer;
        }
        self.download(Method::GET, &chunk_path(id))
    }

    /// Has the server read a chunk and compare it with its ID.
    #[must_use]
    pub fn check_chunk(self, id: ChunkId) -> Answer<()> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.chunk(self.incarnation, id)) {
            return answer.map(drop);
        }
        self.download(Method::HEAD, &chunk_path(id)).map(drop)
    }

    /// Stores a chunk. It is deleted when the next manifest is published, unless that lists it.
    #[must_use]
    pub fn put_chunk(self, id: ChunkId, bytes: &[u8]) -> Answer<()> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.put_chunk(self.owner(), id, bytes)) {
            return answer;
        }
        let request = self.request(Method::PUT, &chunk_path(id), Some(bytes));
        self.parsed(&request, |reply| reply.headers.has("stream-snapshot-part").then_some(()))
    }

    /// Reads the latest manifest, or the start of any other snapshot, with its digest.
    #[must_use]
    pub fn manifest(self) -> Answer<(Digest, Bytes)> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.manifest(self.incarnation)) {
            return answer;
        }
        let mut request = self.request(Method::GET, "/snapshot/manifest", None);
        request.answer_bytes_max = limits::REQUEST_BYTES_MAX;
        self.parsed(&request, |reply| {
            Some((reply.headers.parsed("stream-snapshot-digest", Digest::parse).ok()??, reply.body.clone()))
        })
    }

    /// Replaces the snapshot that has the digest `replaces` with a manifest, which needs these of the stream's chunks.
    #[must_use]
    pub fn publish_manifest(
        self,
        offset: Offset,
        replaces: Option<Digest>,
        chunks: &[ChunkId],
        manifest: &[u8],
    ) -> Answer<Written> {
        if let Some(answer) =
            self.stream.in_bucket(|bucket| bucket.publish_manifest(self.owner(), offset, replaces, chunks, manifest))
        {
            return answer;
        }
        let replaces = replaces.map(|digest| format!("&replaces={digest}")).unwrap_or_default();
        let path = format!("/snapshot/manifest?offset={}&chunks={}{replaces}", offset.0, chunks.len());
        let body = [chunks.as_flattened(), manifest].concat();
        self.write(WriteKind::SnapshotPublish, &self.request(Method::PUT, &path, Some(&body)))
    }

    /// Deletes the stream's bytes below `offset`, which must not be past the snapshot.
    #[must_use]
    pub fn retain(self, offset: Offset) -> Answer<Written> {
        if let Some(answer) = self.stream.in_bucket(|bucket| bucket.retain(self.owner(), offset)) {
            return answer;
        }
        self.write(WriteKind::Retention, &self.request(Method::PUT, &format!("/retention/{offset}"), Some(&[])))
    }

    fn owner(self) -> Owner {
        Owner { incarnation: self.incarnation, epoch: self.stream.owner_epoch }
    }

    fn download(self, method: Method, path: &str) -> Answer<Bytes> {
        let mut request = self.request(method, path, None);
        request.answer_bytes_max = limits::REQUEST_BYTES_MAX;
        self.parsed(&request, |reply| (reply.status == 200).then(|| reply.body.clone()))
    }

    fn request<'b>(self, method: Method, path: &str, body: Option<&'b [u8]>) -> Request<'b> {
        let mut headers = vec![("stream-incarnation", self.incarnation.to_string())];
        headers.extend(self.stream.owner_header());
        headers.extend(body.map(|_| ("content-type", CONTENT_TYPE.to_owned())));
        let url = format!("{}{path}", self.stream.url());
        Request { method, url, headers, body, answer_bytes_max: ERROR_BODY_BYTES_MAX as u64 }
    }

    fn parsed<T>(self, request: &Request<'_>, parse: impl FnOnce(&Reply) -> Option<T>) -> Answer<T> {
        self.send(request, |reply| read(reply.status, &reply.headers, &reply.body, |_| parse(&reply)))
    }

    fn write(self, kind: WriteKind, request: &Request<'_>) -> Answer<Written> {
        self.send(request, |reply| classify(kind, reply.status, &reply.headers, &reply.body))
    }

    fn send<T>(self, request: &Request<'_>, parse: impl FnOnce(Reply) -> Answer<T>) -> Answer<T> {
        if !self.stream.transport().has_server {
            return backend::needs_server();
        }
        self.stream.client().attempt(request).1.map_or_else(Answer::failed, parse)
    }
}

fn chunk_path(id: ChunkId) -> String {
    format!("/snapshot/chunks?id={:032x}", u128::from_be_bytes(id))
}
