//! Blocking requests to a database's stream, with retries. They are used to bind (attach a database file to a stream),
//! restore and verify.

use super::errors::StreamError;
use super::retry::{Next, Retries};
use super::setup;
use crate::formats::batch::{CONTENT_TYPE, Opening, opening};
use crate::formats::meta::Meta;
use crate::local::bind::BoundStream;
use crate::local::engine::Engine;
use crate::remote::replicator::nodes::ConnectOptions;
use crate::sys::guard::lock;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_client::backend::{State, Transport};
use highwater_client::code::Code;
use highwater_client::snapshot::Snapshots;
use highwater_client::{
    Answer, Cause, From, Head, Identity, Outcome, PROTOCOL, Read, ReadResponse, Rejection, Stream, StreamUrl,
};
use highwater_disk::SystemRandom;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const RETRY_AFTER_MS_MAX: u64 = 60_000;

/// A client for one remote stream, with its retry limits.
#[derive(Clone)]
pub(crate) struct RemoteStream {
    pub(crate) stream: Stream,
    /// The time after which no further attempt is made.
    deadline: Option<Instant>,
    /// The database whose epoch snapshot requests state.
    owner: Option<Arc<Engine>>,
    /// The end of the last `Retry-After`. All users of the client share it.
    retry_at: Arc<Mutex<Instant>>,
}

/// A stream's metadata, and the identity of the server.
pub(crate) struct StreamInfo {
    pub(crate) identity: Identity,
    pub(crate) head: Head,
}

/// The state that this process has read a moment ago, if it ends where `meta` does. Any other must be read again: it may
/// be older than `meta`, which another process may have written since.
pub(crate) fn recent_state_at(stream: &Stream, meta: &Meta) -> Option<State> {
    stream
        .recent_state()
        .filter(|State { head, .. }| head.incarnation == meta.binding.incarnation && head.next == meta.stream_end)
}

impl RemoteStream {
    pub(crate) fn new(url: &str, client: ConnectOptions) -> Result<Self, StreamError> {
        let url = StreamUrl::parse(url)?;
        let stream = Stream::new(Arc::new(client.connect()?), url);
        Ok(Self { stream, deadline: None, owner: None, retry_at: Arc::new(Mutex::new(Instant::now())) })
    }

    /// The same stream, over the connections of `other`.
    pub(crate) fn through(&self, other: &Self) -> Self {
        Self { stream: Stream::new(other.stream.client().clone(), self.stream.url().clone()), ..other.clone() }
    }

    /// How much longer the server wants to be left alone. A caller that does its own retries must wait for this.
    pub(crate) fn requested_pause(&self) -> Duration {
        lock(&self.retry_at).saturating_duration_since(Instant::now())
    }

    /// Makes [`Self::snapshot_request`] state this database's epoch.
    pub(crate) fn owned_by(self, engine: Arc<Engine>) -> Self {
        Self { owner: Some(engine), ..self }
    }

    /// Sends a snapshot or retention request, with retries. The epoch is read each time, because the owner may claim
    /// again during a long snapshot.
    pub(crate) fn snapshot_request<T>(
        &self,
        incarnation: Incarnation,
        attempt: impl Fn(Snapshots<'_>) -> Answer<T>,
    ) -> Result<T, StreamError> {
        self.request(|| match &self.owner {
            Some(engine) => {
                let stream = self.stream.with_owner_epoch(engine.progress().epoch);
                attempt(Snapshots::new(&stream, incarnation))
            }
            None => attempt(Snapshots::new(&self.stream, incarnation)),
        })
    }

    /// Sets the deadline for retries.
    pub(crate) fn until(self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self }
    }

    pub(crate) fn transport(&self) -> Transport {
        self.stream.transport()
    }

    pub(crate) fn url(&self) -> String {
        self.stream.url().to_string()
    }

    /// The server's time, if a response has reported it.
    pub(crate) fn server_time(&self) -> Option<Millis> {
        self.stream.client().server_time()
    }

    /// Fetches the stream's metadata. Returns `None` only if the 404 comes from a Highwater server.
    pub(crate) fn find(&self) -> Result<Option<StreamInfo>, StreamError> {
        let (identity, head) = self.identify()?;
        Ok(head.map(|head| StreamInfo { identity, head }))
    }

    /// As [`Self::find`], but takes what this process has read a moment ago. The caller has nothing of the stream yet.
    pub(crate) fn find_recent(&self) -> Result<Option<StreamInfo>, StreamError> {
        self.recent().map_or_else(|| self.find(), |found| Ok(Some(found)))
    }

    /// The metadata that this process has read a moment ago. Sends no request.
    pub(crate) fn recent(&self) -> Option<StreamInfo> {
        let recent = self.stream.recent_state()?.into_answer();
        Some(StreamInfo { identity: recent.identity?, head: recent.answer.done()? })
    }

    /// As [`Self::find`], with the server's identity even if it has no such stream.
    pub(crate) fn identify(&self) -> Result<(Identity, Option<Head>), StreamError> {
        let mut identity = None;
        let mut anonymous_success = None;
        let answer = self.with_retries(|| {
            let (_, answer) = self.stream.head();
            identity = answer.identity;
            let is_anonymous = identity.is_none() && matches!(answer.answer.cause(), None | Some(Cause::Unrecognized));
            anonymous_success = is_anonymous.then(|| answer.answer.describe());
            answer.answer
        });
        // Also if the deadline has ended the retries.
        if let Some(found) = anonymous_success {
            return Err(StreamError::NoServerIdentity { url: self.url(), found });
        }
        let answer = answer?;
        if !matches!(answer.cause(), None | Some(Cause::NotFound)) {
            return Err(self.rejection(&answer));
        }
        let Some(identity) = identity else {
            return Err(StreamError::NoServerIdentity { url: self.url(), found: answer.describe() });
        };
        if identity.protocol != PROTOCOL {
            let found = identity.protocol;
            return Err(StreamError::ProtocolMismatch { url: self.url(), found, expected: PROTOCOL });
        }
        Ok((identity, answer.done()))
    }

    /// The stream's metadata. Creates the stream if it is missing.
    pub(crate) fn find_or_create(&self) -> Result<StreamInfo, StreamError> {
        match self.find() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(StreamError::NotFound { url }) => {
                let found = "410: it was deleted, and its path is reserved until its branches are too".to_owned();
                return Err(StreamError::refused(Code::NotFound, url, found));
            }
            Err(error) => return Err(error),
        }
        let answer = self.with_retries(|| self.stream.create(CONTENT_TYPE, None, false).1)?;
        if !matches!(answer.outcome, Outcome::Done(_)) {
            return Err(self.rejection(&answer));
        }
        self.find_recent()?.ok_or_else(|| StreamError::NotFound { url: self.url() })
    }

    /// Whether the stream holds a database. Fails if it holds anything else.
    pub(crate) fn holds_database(&self, head: &Head) -> Result<bool, StreamError> {
        if !head.content_type.is_empty() && head.content_type != CONTENT_TYPE {
            let found = format!("a stream of the content type {}", head.content_type);
            return Err(StreamError::Foreign { url: self.url(), found });
        }
        if head.retained > Offset(0) {
            // Retention removed the header, so the format can only be checked from the snapshot.
            return Ok(true);
        }
        if head.next == Offset(0) {
            return Ok(false);
        }
        // No other application appends to a stream in a bucket, where the check would take up to three requests.
        if !self.transport().has_server {
            return Ok(true);
        }
        let chunk = match self.read_unless_corrupt(Offset(0), 4 << 10, head.incarnation, 1) {
            Err(StreamError::Retained { .. }) => return Ok(true),
            // A snapshot may not need the start of the stream.
            Ok(None) => return Ok(true),
            Ok(Some(chunk)) => chunk,
            Err(error) => return Err(error),
        };
        match opening(&chunk.body) {
            Opening::Ours(_) => Ok(true),
            Opening::Empty => Ok(false),
            Opening::Foreign(fault) => {
                let found = format!("data that is not a Highwater database ({fault})");
                Err(StreamError::Foreign { url: self.url(), found })
            }
        }
    }

    /// Reads from the leader, starting at offset `at`.
    pub(crate) fn read(
        &self,
        at: Offset,
        bytes_max: u64,
        incarnation: Incarnation,
    ) -> Result<ReadResponse, StreamError> {
        let chunk = self.request(|| self.read_once(at, bytes_max, incarnation))?;
        self.check_incarnation(chunk, incarnation)
    }

    /// As [`Self::read`], but `None` once the server has reported corrupt bytes `reports_max` times.
    pub(crate) fn read_unless_corrupt(
        &self,
        at: Offset,
        bytes_max: u64,
        incarnation: Incarnation,
        reports_max: u32,
    ) -> Result<Option<ReadResponse>, StreamError> {
        let chunk = self.request_unless_corrupt(reports_max, || self.read_once(at, bytes_max, incarnation))?;
        chunk.map(|chunk| self.check_incarnation(chunk, incarnation)).transpose()
    }

    fn read_once(&self, at: Offset, bytes_max: u64, incarnation: Incarnation) -> Answer<ReadResponse> {
        let request = Read {
            from: From::At(at),
            bytes_max: Some(bytes_max),
            leader: true,
            incarnation: Some(incarnation),
            wait_ms: None,
        };
        self.stream.read(&request).1
    }

    fn check_incarnation(&self, chunk: ReadResponse, incarnation: Incarnation) -> Result<ReadResponse, StreamError> {
        if chunk.incarnation == incarnation { Ok(chunk) } else { Err(StreamError::Replaced { url: self.url() }) }
    }

    /// As [`Self::request`], but `None` once the server has reported corrupt bytes `reports_max` times.
    pub(crate) fn request_unless_corrupt<T>(
        &self,
        reports_max: u32,
        attempt: impl Fn() -> Answer<T>,
    ) -> Result<Option<T>, StreamError> {
        let reports_max = if self.transport().has_replicas { reports_max } else { 1 };
        let mut reports = 0;
        self.request(|| {
            let mut answer = attempt().map(Some);
            reports += u32::from(answer.cause() == Some(Cause::Damaged));
            if reports == reports_max {
                answer.outcome = Outcome::Done(None);
            }
            answer
        })
    }

    /// Sends a request that is safe to repeat, with retries.
    pub(crate) fn request<T>(&self, attempt: impl FnMut() -> Answer<T>) -> Result<T, StreamError> {
        let answer = self.with_retries(attempt)?;
        let cause = answer.cause();
        match answer.outcome {
            Outcome::Done(done) => Ok(done),
            _ if cause == Some(Cause::Replaced) => Err(StreamError::Replaced { url: self.url() }),
            Outcome::Refused(Rejection { next: Some(next), .. }) if cause == Some(Cause::Gone) => {
                Err(StreamError::Retained { url: self.url(), retained: next.0 })
            }
            _ => Err(self.rejection(&answer)),
        }
    }

    /// Builds the record that ties a database file to this stream.
    pub(crate) fn bound(&self, found: &StreamInfo, end: Offset) -> BoundStream {
        BoundStream {
            url: self.url(),
            incarnation: found.head.incarnation,
            cluster_id: found.identity.cluster_id.clone(),
            protocol: found.identity.protocol,
            end,
        }
    }

    /// Retries an idempotent request while its error is temporary.
    pub(crate) fn with_retries<T>(&self, mut attempt: impl FnMut() -> Answer<T>) -> Result<Answer<T>, StreamError> {
        let mut retries = Retries::new(self.transport(), self.deadline);
        loop {
            let answer = attempt();
            if answer.cause() == Some(Cause::NoResponse)
                && let Some((code, found)) = setup::mistake(self.stream.client())
            {
                return Err(StreamError::refused(code, self.url(), found));
            }
            let next = retries.after(&answer, Instant::now(), &mut SystemRandom);
            if next != Next::Return
                && let Some(requested_ms @ 1..) = answer.retry_after_ms
            {
                *lock(&self.retry_at) = Instant::now() + Duration::from_millis(requested_ms.min(RETRY_AFTER_MS_MAX));
            }
            match next {
                Next::Return => return Ok(answer),
                Next::GiveUp => return Err(self.rejection(&answer)),
                Next::RepeatAfter(pause) => thread::sleep(pause),
            }
        }
    }

    pub(crate) fn rejection<T>(&self, answer: &Answer<T>) -> StreamError {
        match answer.cause().map_or(Code::Rejected, Cause::code) {
            Code::NotFound => StreamError::NotFound { url: self.url() },
            Code::Unreachable => StreamError::Unreachable { url: self.url(), found: answer.describe() },
            code => StreamError::refused(code, self.url(), answer.describe()),
        }
    }
}
