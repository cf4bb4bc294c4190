//! Lets a bucket hold a stream instead of a server.
//!
//! Only the executable links an S3 client. It installs [`Buckets`] at its start, and from then on their URLs
//! are stream URLs. A [`Backend`] answers as a server would, so its callers need not tell the two apart.

#![allow(missing_docs, reason = "the items are those of `Stream` and `Snapshots`, under the same names")]

use crate::HeadAnswer;
use crate::cause::Cause;
use crate::classify::{Answer, BUCKET_CODE, Outcome, Rejection, Written};
use crate::head::{Head, Identity, PROTOCOL};
use crate::producer::ProducerRejection;
pub use crate::remote::{Remote, buckets_for, install, installed, is_bucket};
use crate::requests::{Append, ChunkId, Create, Key, Read, ReadResponse};
pub use crate::rules::{Pacing, Transport};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

/// A process's access to buckets.
pub trait Buckets: Send + Sync {
    /// Sends no request. `timeout` is the timeout without progress.
    fn open(&self, url: &str, timeout: Duration) -> std::sync::Arc<dyn Backend>;
    /// Whether this process has found that a restore would stop at a missing or corrupt object. It makes no request.
    fn needs_repair(&self, url: &str) -> bool;
    /// Looks for lost objects now, unless this process has just done so and has not written since.
    fn audit_once(&self, _url: &str) {}
    /// The least time between two appends to a stream while a caller waits for them.
    fn interval(&self) -> Duration;
    /// Whether that interval is only an average over each minute.
    fn allows_bursts(&self) -> bool {
        false
    }
    /// The file of the key that encrypts the objects.
    fn key_file(&self) -> Option<&Path>;
    /// The requests of the last minute, and how many of them were PUT or LIST, which cost the most.
    fn recent_requests(&self) -> (u64, u64);
    /// Lets the crate that has installed these buckets reach its own type.
    fn as_any(&self) -> Option<&dyn std::any::Any> {
        None
    }
}

/// A stream's state, and the offset and digest of its snapshot.
#[derive(Debug, Clone)]
pub struct State {
    pub head: Head,
    pub snapshot: Option<(Offset, Digest)>,
}

/// Who asks to change a stream's snapshot or retention.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub incarnation: Incarnation,
    pub epoch: Option<u64>,
}

impl State {
    /// What a request for the stream's head would have returned.
    #[must_use]
    pub fn into_answer(self) -> HeadAnswer {
        HeadAnswer { identity: Some(identity()), answer: answer(Outcome::Done(self.head), String::new()) }
    }
}

/// An append whose bytes are on their way, but which has no effect until it is released. Dropping it cancels it.
pub trait Staged: Send {
    /// The append before it must have been confirmed.
    fn release(&mut self);
    /// Releases it, and waits for the result.
    fn finish(self: Box<Self>) -> Answer<Written>;
}

/// One stream in a bucket. The methods are those of `Stream` and `Snapshots`.
pub trait Backend: Debug + Send + Sync {
    fn head(&self, incarnation: Option<Incarnation>) -> Answer<State>;
    fn create(&self, create: &Create<'_>) -> Answer<Written>;
    /// `end` is where the stream ends. Only a claim and an append without a key can do without it.
    fn append(&self, append: &Append<'_>, end: Option<Offset>) -> Answer<Written>;
    /// The largest append or chunk to send, once a proxy has rejected one as too large.
    fn body_bytes_max(&self) -> Option<u64> {
        None
    }
    /// Rises while the bytes of a large upload to this bucket are being sent.
    fn upload_progress(&self) -> u64 {
        0
    }
    /// Whether [`Self::stage`] is worth a call.
    fn can_stage(&self) -> bool {
        false
    }
    /// Begins to upload an owner's batch that will land at `end`.
    fn stage(&self, _incarnation: Incarnation, _key: Key, _end: Offset, _body: Bytes) -> Option<Box<dyn Staged>> {
        None
    }
    /// The result of a [`Self::head`] a moment ago, unless this process has since written to the stream or seen it change.
    /// It makes no request. Another process may have written meanwhile, so it never proves ownership.
    fn recent_state(&self) -> Option<State> {
        None
    }
    /// Where the append that ends at `end` begins, if a listing has shown that. It makes no request.
    fn append_ending_at(&self, _end: Offset) -> Option<Offset> {
        None
    }
    /// What identifies the claim of `epoch`, if that was the last one at the last request. It makes no request.
    fn claim_of(&self, _epoch: u64) -> Option<String> {
        None
    }
    fn read(&self, read: &Read) -> Answer<ReadResponse>;
    fn delete(&self, incarnation: Option<Incarnation>) -> Answer<Written>;
    fn chunk_ids(&self, incarnation: Incarnation) -> Answer<Vec<ChunkId>>;
    fn chunk(&self, incarnation: Incarnation, id: ChunkId) -> Answer<Bytes>;
    fn put_chunk(&self, owner: Owner, id: ChunkId, bytes: &[u8]) -> Answer<()>;
    fn manifest(&self, incarnation: Incarnation) -> Answer<(Digest, Bytes)>;
    fn publish_manifest(
        &self,
        owner: Owner,
        offset: Offset,
        replaces: Option<Digest>,
        chunks: &[ChunkId],
        manifest: &[u8],
    ) -> Answer<Written>;
    fn retain(&self, owner: Owner, offset: Offset) -> Answer<Written>;
    /// The stored chunks, or at least those among `ids`, whether or not a manifest lists them. After this call, a
    /// publication may leave its deletions to [`Self::sweep_chunks`].
    fn find_chunks(&self, incarnation: Incarnation, _ids: &[ChunkId]) -> Answer<Vec<ChunkId>> {
        self.chunk_ids(incarnation)
    }
    fn sweep_chunks(&self, _incarnation: Incarnation) -> Answer<()> {
        answer(Outcome::Done(()), String::new())
    }
    /// Records the end of a write that was confirmed to `owner`, so that the loss of anything before it shows.
    fn record_end(&self, _owner: Owner, _end: Offset) -> Answer<()> {
        needs_server()
    }
    /// The bucket's clock, if a response has shown it.
    fn time(&self) -> Option<Millis>;
    /// As [`Buckets::needs_repair`].
    fn needs_repair(&self) -> bool {
        false
    }
    /// As [`Buckets::recent_requests`].
    fn recent_requests(&self) -> (u64, u64) {
        (0, 0)
    }
    /// The end of the last range that this process has found to be lost. A batch begins there.
    fn damage_end(&self) -> Option<Offset> {
        None
    }
}

/// All buckets have one identity. The incarnation ID tells their streams apart.
pub(crate) fn identity() -> Identity {
    Identity { protocol: PROTOCOL, cluster_id: "bucket".to_owned() }
}

/// A request that a bucket has not served.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Failure {
    pub cause: Cause,
    pub message: String,
    /// The first retained offset for [`Cause::Gone`], and the stream's end for [`Cause::BeyondEnd`].
    pub next: Option<Offset>,
    /// How another writer has fenced an append.
    pub producer: Option<ProducerRejection>,
}

impl Failure {
    #[must_use]
    pub fn new(cause: Cause, message: impl ToString) -> Self {
        Self { cause, message: message.to_string(), next: None, producer: None }
    }

    #[must_use]
    pub fn into_answer<T>(self) -> Answer<T> {
        let Self { cause, message, next, producer } = self;
        let (code, status) = cause.bucket_fields();
        let outcome = match cause {
            // A write that fails like this may have taken effect.
            Cause::Unavailable | Cause::Damaged => Outcome::Unknown,
            _ => Outcome::Refused(Rejection { next, producer, ..rejection(status) }),
        };
        Answer { outcome, status, code: code.to_owned(), message, retry_after_ms: None }
    }
}

/// A definite rejection, with the status that a server would give. [`Failure`] needs no status.
#[must_use]
pub fn rejection(status: u16) -> Rejection {
    let code = BUCKET_CODE.to_owned();
    Rejection { status, code, producer: None, incarnation: None, next: None, request_bytes_max: None }
}

/// An answer that is described by `message` alone, since its status never was an HTTP response's.
#[must_use]
pub fn answer<T>(outcome: Outcome<T>, message: String) -> Answer<T> {
    let (status, code) = match &outcome {
        Outcome::Done(_) => (200, BUCKET_CODE),
        Outcome::Refused(rejection) => (rejection.status, rejection.code.as_str()),
        Outcome::Redirected | Outcome::Unknown => (503, BUCKET_CODE),
    };
    Answer { status, code: code.to_owned(), outcome, message, retry_after_ms: None }
}

/// The answer to a request that no bucket serves.
#[must_use]
pub fn needs_server<T>() -> Answer<T> {
    Failure::new(Cause::Invalid, "this needs a Highwater server, not a bucket").into_answer()
}
