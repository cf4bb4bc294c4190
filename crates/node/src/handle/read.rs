//! Stream reads. The shard (the node's event loop) locates the bytes, and the caller's task fetches them from disk.

use super::Handle;
use super::forward::{Request, Retry};
use crate::api::StorageFault;
use crate::api::json;
use crate::api::{ReadAnswer, ReadRequest, Unavailable};
use crate::read_budget::ClientId;
use crate::shard::{ReadLocated, request};
use bytes::BytesMut;
use highwater_base::{GroupId, Offset, limits};
use highwater_store::{ReadError, ReadPlan};
use highwater_stream::{ReadFrom, StreamRejection};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::SemaphorePermit;

/// Reads up to this size run on the calling task; larger ones go to the blocking pool.
///
/// Reading this much from the page cache is faster than switching threads.
pub(crate) const FETCH_INLINE_BYTES_MAX: u64 = 16 << 10;

/// How long a read waits for an object store permit.
const COLD_READ_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Limit on retries of a read whose bytes were relocated. Each retry means that a checkpoint finished between locating
/// and fetching.
pub(crate) const RELOCATIONS_MAX: u32 = 16;

impl Handle {
    /// Reads bytes, waiting at the tail if the request asks for it. A JSON read ends at a message boundary.
    /// # Errors
    /// `NoLeader`, `LiveReadsExhausted`, or the error of a stopped group.
    pub async fn read(&self, request: ReadRequest) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        self.read_begun(request, u64::MAX, ClientId::UNMETERED).await
    }

    /// As [`Self::read`], but fetches only about the first `bytes` of a large response. The other fields describe the
    /// whole range from `start` to `next`; the caller reads the rest with further calls.
    ///
    /// Two cases are fetched in full: JSON streams, whose end depends on their bytes, and streams with known
    /// corruption, so that the error can still be reported. The memory is charged to `client`.
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_begun(
        &self,
        request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        let path = request.path.clone();
        match self.read_chunk(request, bytes, client).await? {
            Ok(chunk) if json::is_json(&chunk.content_type) => self.complete_messages(path, chunk, client).await,
            other => Ok(other),
        }
    }

    /// The end of the JSON message that a read would start in, if it is within the read's length.
    pub async fn next_json_boundary(&self, request: ReadRequest, client: ClientId) -> Option<Offset> {
        let chunk = self.read_chunk(request, u64::MAX, client).await.ok()?.ok()?;
        Some(Offset(chunk.start.0 + json::first_bytes(&chunk.body)? as u64))
    }

    /// Truncates a response after its last complete message, or reads the rest of its only message.
    async fn complete_messages(
        &self,
        path: String,
        mut chunk: ReadAnswer,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        if !chunk.boundary {
            return Ok(Err(StreamRejection::NotJsonBoundary));
        }
        if json::cut(&mut chunk) {
            return Ok(Ok(chunk));
        }
        let mut message = BytesMut::from(chunk.body);
        loop {
            let request = ReadRequest {
                path: path.clone(),
                incarnation: Some(chunk.incarnation),
                from: ReadFrom::At(chunk.next),
                length_max: limits::READ_BYTES_MAX,
                leader: false,
                wait_ms: None,
            };
            let more = match self.read_chunk(request, u64::MAX, client).await? {
                Ok(more) => more,
                Err(rejection) => return Ok(Err(rejection)),
            };
            let taken = json::first_bytes(&more.body).unwrap_or(more.body.len());
            message.extend_from_slice(&more.body[..taken]);
            chunk.next = Offset(more.start.0 + taken as u64);
            if message.last() == Some(&json::BOUNDARY) {
                let last = more.next == chunk.next;
                chunk.up_to_date = last && more.up_to_date;
                chunk.closed = last && more.closed;
                chunk.body = message.freeze();
                return Ok(Ok(chunk));
            }
            if taken == 0 || message.len() as u64 > json::MESSAGE_BYTES_MAX {
                return Err(Unavailable::Internal(format!("the message at offset {} has no end", chunk.start.0)));
            }
        }
    }

    async fn read_chunk(
        &self,
        request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        for _ in 0..RELOCATIONS_MAX {
            match self.read_uninherited(request.clone(), bytes, client).await? {
                Err(StreamRejection::Inherited(found)) => {
                    // If bytes are missing, the fork was probably deleted or trimmed meanwhile; the next attempt says so.
                    if let Some(answer) = Box::pin(self.read_inherited(&request, *found, bytes, client)).await? {
                        return Ok(Ok(answer));
                    }
                }
                other => return Ok(other),
            }
        }
        let path = request.path;
        Err(Unavailable::StoredBytesDamaged(format!(
            "the source of the fork {path} is missing; see docs/streams/forks.md"
        )))
    }

    async fn read_uninherited(
        &self,
        mut request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        if self.forwarding().is_none() {
            return self.read_here(request, bytes, client).await;
        }
        if request.from == ReadFrom::Now && request.wait_ms.is_some() {
            // Fix the offset first: a wait that moves to a new leader must not skip what was appended meanwhile.
            match self.read_routed(ReadRequest { wait_ms: None, ..request.clone() }, bytes, client).await? {
                Ok(tail) => {
                    request.from = ReadFrom::At(tail.start);
                    request.incarnation = Some(tail.incarnation);
                }
                rejected => return Ok(rejected),
            }
        }
        self.read_routed(request, bytes, client).await
    }

    async fn read_routed(
        &self,
        request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        let clock = &self.shared.clock;
        let wait_ms = request.wait_ms.map(|wait_ms| wait_ms.min(limits::LONG_POLL_MS_MAX));
        let until = wait_ms.map(|wait_ms| clock.monotonic() + wait_ms);
        let forwarded = AtomicBool::new(false);
        let attempt = |remote| {
            forwarded.store(remote, Ordering::Relaxed);
            ReadRequest { wait_ms: until.map(|until| until.saturating_sub(clock.monotonic())), ..request.clone() }
        };
        let retry = Retry {
            timeout: Retry::READ.timeout + std::time::Duration::from_millis(wait_ms.unwrap_or(0)),
            ..Retry::READ
        };
        let local = || self.read_here(attempt(false), bytes, client);
        match self.routed(self.group(&request.path), retry, || Request::Read(attempt(true), bytes), local).await? {
            Ok(answer) if forwarded.load(Ordering::Relaxed) => {
                let reservation = self
                    .shared
                    .read_budget
                    .wait(answer.body.len() as u64, client)
                    .await
                    .ok_or(Unavailable::ReadBytesExhausted)?;
                Ok(Ok(ReadAnswer { body: reservation.around(answer.body), ..answer }))
            }
            other => Ok(other),
        }
    }

    pub(crate) async fn read_here(
        &self,
        mut request: ReadRequest,
        bytes: u64,
        client: ClientId,
    ) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
        for _ in 0..RELOCATIONS_MAX {
            let mut located = match self.call(request::Read { request: request.clone() }).await? {
                Ok(located) => located,
                Err(rejection) => return Ok(Err(rejection)),
            };
            if let Some(plan) = located.plan.as_mut().filter(|plan| plan.length() > bytes)
                && !json::is_json(&located.content_type)
                && !self.shared.storage.is_corrupt(&request.path)
            {
                plan.cut(bytes);
            }
            // A retry locates the same range and does not wait again.
            if request.wait_ms.take().is_some() {
                request.incarnation = Some(located.incarnation);
            }
            request.from = ReadFrom::At(located.start);
            let group = located.group.0;
            let start = located.start.0;
            let next = located.next.0;
            let object = located.plan.as_ref().map(highwater_store::ReadPlan::object);
            let memory = located.plan.as_ref().map_or(0, highwater_store::ReadPlan::memory);
            let permit = self.cold_read_permit(located.plan.as_ref(), located.group).await?;
            let reservation =
                self.shared.read_budget.wait(memory, client).await.ok_or(Unavailable::ReadBytesExhausted)?;
            match self.fetch(located, permit.is_some()).await {
                Ok(answer) => return Ok(Ok(ReadAnswer { body: reservation.around(answer.body), ..answer })),
                Err(ReadError::Moved) => {}
                Err(ReadError::Damaged { path, position, fault }) => {
                    let why = format!("{}, byte {position}: {fault}", path.display());
                    self.shared.storage.note_in(
                        object,
                        StorageFault {
                            group,
                            file: path.display().to_string(),
                            position,
                            what: fault.to_string(),
                            stream: Some(request.path),
                            snapshot: false,
                            from: Some(start),
                            to: Some(next),
                        },
                    );
                    return Err(Unavailable::StoredBytesDamaged(why));
                }
                Err(ReadError::LogDamaged(why)) => {
                    self.record_log_corruption(group, &why, request.path, false, start..next);
                    return Err(Unavailable::StoredBytesDamaged(why));
                }
                Err(error) => return Err(self.read_failed(&error)),
            }
        }
        Err(Unavailable::Internal("the data was relocated during every read attempt; try again".to_owned()))
    }

    /// Records WAL corruption that a read found. The group's next checkpoint will hit it too.
    pub(crate) fn record_log_corruption(
        &self,
        group: u32,
        why: &str,
        stream: String,
        snapshot: bool,
        bytes: Range<u64>,
    ) {
        self.shared.storage.note(StorageFault {
            group,
            file: self.shared.data.join("wal").display().to_string(),
            position: 0,
            what: why.to_owned(),
            stream: Some(stream),
            snapshot,
            from: Some(bytes.start),
            to: Some(bytes.end),
        });
    }

    async fn fetch(&self, located: ReadLocated, reads_object_store: bool) -> Result<ReadAnswer, ReadError> {
        let reader = self.shared.reader(located.group);
        let short = located.plan.as_ref().is_none_or(|plan| plan.length() <= FETCH_INLINE_BYTES_MAX);
        if short && !reads_object_store {
            return located.fetch(reader.as_deref());
        }
        let fetched = tokio::task::spawn_blocking(move || located.fetch(reader.as_deref())).await;
        fetched.unwrap_or_else(|error| Err(ReadError::Log(error.to_string())))
    }

    /// Takes a permit if this read needs the object store. Such reads can be slow, and must not starve local reads of
    /// memory or threads.
    pub(crate) async fn cold_read_permit(
        &self,
        plan: Option<&ReadPlan>,
        group: GroupId,
    ) -> Result<Option<SemaphorePermit<'_>>, Unavailable> {
        let shared = &self.shared;
        let reader = shared.cold.as_ref().and_then(|_| shared.reader(group));
        let reads_object_store = plan.zip(reader).is_some_and(|(plan, reader)| reader.reads_object_store(plan));
        if !reads_object_store {
            return Ok(None);
        }
        match tokio::time::timeout(COLD_READ_TIMEOUT, shared.cold_reads.acquire()).await {
            Ok(Ok(permit)) => Ok(Some(permit)),
            Ok(Err(_)) | Err(_) => {
                if let Some(cold) = &shared.cold {
                    cold.read_failed("the object store is too slow for the reads that wait", shared.clock.monotonic());
                }
                Err(Unavailable::ColdReadsExhausted)
            }
        }
    }

    /// Maps a read error to the caller's error.
    pub(crate) fn read_failed(&self, error: &ReadError) -> Unavailable {
        match error {
            ReadError::Unreachable { object, why } => {
                tracing::debug!(object, why, "a read of the object store failed");
                if let Some(cold) = &self.shared.cold {
                    cold.read_failed(&format!("{object}: {why}"), self.shared.clock.monotonic());
                }
                Unavailable::ColdStoreUnreachable
            }
            other => Unavailable::Internal(other.to_string()),
        }
    }
}
