//! Gives the client's requests to the protocol, and returns its results.

use crate::error::{Error, Result};
use crate::format::{Root, State as RootState};
use crate::protocol::{Appended, End, Log, Manifest};
use crate::staged::stage;
use crate::stream::Stream;
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Lock as _, Millis, Offset, limits};
use highwater_client::backend::{self, Backend, Failure, Owner, Staged, State};
use highwater_client::snapshot::ChunkId;
use highwater_client::{
    Answer, Append, Cause, Create, From as ReadFrom, Head, Key, Outcome, ProducerRejection, Read, ReadResponse,
    Receipt, Written,
};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A bucket cannot wait for new data, so a long poll pauses this long instead.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One client's handle on a stream.
#[derive(Clone)]
pub(crate) struct Handle {
    /// Or why it cannot be opened, which is then the answer to every request.
    pub stream: Result<Arc<Stream>>,
    pub timeout: Duration,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&self.stream.as_ref().map(|stream| &stream.url)).finish()
    }
}

impl Handle {
    fn query<T>(
        &self,
        incarnation: Option<Incarnation>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>,
    ) -> Result<T> {
        self.stream.clone()?.run(self.timeout, incarnation, operation)
    }

    fn write<T>(
        &self,
        incarnation: Option<Incarnation>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>,
    ) -> Result<T> {
        let stream = self.stream.clone()?;
        stream.require_conditions(self.timeout)?;
        stream.recent.locked().record_write(Instant::now());
        let result = self.query(incarnation, operation);
        stream.recent.locked().record_write(Instant::now());
        result
    }

    /// A write that only the stream's owner may make.
    fn as_owner<T>(&self, owner: Owner, operation: impl AsyncFnOnce(&Log<'_>, u64) -> Result<T>) -> Answer<T> {
        let epoch = owner.epoch.unwrap_or_default();
        match self.write(Some(owner.incarnation), async |log| operation(log, epoch).await) {
            Err(error @ Error::Fenced(_)) => Failure::new(Cause::NotOwner, error).into_answer(),
            result => answer(result),
        }
    }

    fn create_stream(&self, content_type: &str) -> Result<Incarnation> {
        let stream = self.stream.clone()?;
        // Each append to a record begins with this. If the stream was deleted a moment ago, that append fails.
        if let Some((root, _)) = stream.recent_head().filter(|(root, _)| root.content_type == content_type) {
            return Ok(root.incarnation);
        }
        let created = self.write(None, async |log| log.create(content_type).await)?;
        let incarnation = created.root.incarnation;
        if created.is_new {
            stream.recent.locked().record(Instant::now(), created.root, 0);
        }
        Ok(incarnation)
    }

    fn append_unowned(&self, append: &Append<'_>, expected: Option<Offset>) -> Result<u64> {
        let end = self.write(append.incarnation, async |log| match expected {
            Some(end) => log.append_unowned_at(Some(end.0), append.body).await,
            None => log.append_unowned(append.body).await,
        })?;
        // No owner packs such a stream. After a failure, the next append does.
        drop(self.stream.clone()?.tidy(0, self.timeout));
        Ok(end)
    }

    fn append_keyed(&self, append: &Append<'_>, key: &Key, end: Option<Offset>) -> Answer<Written> {
        let Key { epoch, seq, .. } = *key;
        // Only a batch that is not sent can be rejected for certain, which lets its owner make a smaller one.
        if let Some(bytes_max) = self.body_bytes_max().filter(|bytes_max| append.body.len() as u64 > *bytes_max) {
            return too_large(bytes_max);
        }
        let result = match end {
            _ if seq == 0 => self.write(append.incarnation, async |log| log.claim(epoch, append.body).await),
            Some(end) => self.write(append.incarnation, async |log| log.append(epoch, end.0, append.body).await),
            None => return backend::needs_server(),
        };
        receipt(key, append.body, result)
    }
}

fn too_large(bytes_max: u64) -> Answer<Written> {
    let mut response = Failure::new(Cause::TooLarge, "a proxy limits the size of requests").into_answer();
    if let Outcome::Refused(rejection) = &mut response.outcome {
        rejection.request_bytes_max = Some(bytes_max);
    }
    response
}

fn receipt(key: &Key, body: &[u8], result: Result<Appended>) -> Answer<Written> {
    let Key { epoch, seq, .. } = *key;
    if let Err(error @ Error::Fenced(current)) = &result {
        let producer = if *current == epoch {
            ProducerRejection::KeyConflict { epoch }
        } else {
            ProducerRejection::StaleEpoch { epoch: *current }
        };
        let mut failure = Failure::new(Cause::Forbidden, error);
        failure.producer = Some(producer);
        return failure.into_answer();
    }
    answer(result).map(|appended| {
        Written::Receipt(Receipt {
            epoch,
            seq,
            closed: None,
            range: Some((Offset(appended.start), Offset(appended.start + body.len() as u64))),
            incarnation: appended.incarnation,
            repeat: appended.is_repeat,
            closes_stream: false,
        })
    })
}

fn answer<T>(result: Result<T>) -> Answer<T> {
    let error = match result {
        Ok(value) => return backend::answer(Outcome::Done(value), String::new()),
        Err(error) => error,
    };
    let mut failure = Failure::new(error.kind(), &error);
    if let Error::Retained(offset) | Error::BeyondEnd(offset) = error {
        failure.next = Some(Offset(offset));
    }
    failure.into_answer()
}

fn state(root: Root, end: u64) -> State {
    let snapshot = root.snapshot.as_ref().map(|snapshot| Offset(snapshot.offset)).zip(root.snapshot_digest());
    let head = Head {
        incarnation: root.incarnation,
        next: Offset(end),
        retained: Offset(root.retained),
        closed: root.state == RootState::Closed,
        content_type: root.content_type,
        previous: None,
        expiry: None,
        request_bytes_max: None,
    };
    State { head, snapshot }
}

async fn read(log: &Log<'_>, request: &Read) -> Result<ReadResponse> {
    let at = match request.from {
        ReadFrom::At(offset) => offset.0,
        ReadFrom::Start => log.head().await?.0.retained,
        ReadFrom::Now => {
            let (root, end) = log.head().await?;
            return Ok(response(root, end, Vec::new(), true));
        }
    };
    let bytes_max = request.bytes_max.unwrap_or(limits::READ_BYTES_MAX);
    let mut piece = log.read(at, bytes_max).await?;
    // The last line of a stream without an owner is found with one read, which must not stop at the end of a pack.
    while piece.root.epoch == 0 && !piece.is_at_end && (piece.bytes.len() as u64) < bytes_max {
        let done = piece.bytes.len() as u64;
        let next = log.read(at + done, bytes_max - done).await?;
        piece.bytes.extend(next.bytes);
        piece.is_at_end = next.is_at_end;
    }
    Ok(response(piece.root, at, piece.bytes, piece.is_at_end))
}

fn response(root: Root, at: u64, bytes: Vec<u8>, is_at_end: bool) -> ReadResponse {
    ReadResponse {
        next: Offset(at + bytes.len() as u64),
        body: bytes.into(),
        incarnation: root.incarnation,
        up_to_date: is_at_end,
        closed: is_at_end && root.state == RootState::Closed,
        content_type: root.content_type,
    }
}

impl Backend for Handle {
    fn head(&self, incarnation: Option<Incarnation>) -> Answer<State> {
        let began = Instant::now();
        let head = self.query(incarnation, async |log| log.head().await);
        if let (Ok(stream), Ok((root, end))) = (&self.stream, &head) {
            stream.recent.locked().record(began, root.clone(), *end);
        }
        answer(head).map(|(root, end)| state(root, end))
    }

    fn recent_state(&self) -> Option<State> {
        self.stream.as_ref().ok()?.recent_head().map(|(root, end)| state(root, end))
    }

    fn append_ending_at(&self, end: Offset) -> Option<Offset> {
        self.stream.as_ref().ok()?.slot_ending_at(end.0).map(Offset)
    }

    fn claim_of(&self, epoch: u64) -> Option<String> {
        self.stream.as_ref().ok()?.claim_of(epoch).filter(|claim| !claim.is_empty())
    }

    fn body_bytes_max(&self) -> Option<u64> {
        self.stream.as_ref().ok()?.connection.body_bytes_max()
    }

    fn upload_progress(&self) -> u64 {
        self.stream.as_ref().map_or(0, |stream| stream.connection.store.upload_progress())
    }

    fn can_stage(&self) -> bool {
        self.stream.as_ref().is_ok_and(|stream| stream.connection.store.is_remote())
    }

    fn stage(&self, incarnation: Incarnation, key: Key, end: Offset, body: Bytes) -> Option<Box<dyn Staged>> {
        let handle = self.clone();
        stage(move |turn| {
            let result = handle
                .write(Some(incarnation), async |log| log.append_after(Some(turn), key.epoch, end.0, &body).await);
            receipt(&key, &body, result)
        })
    }

    fn create(&self, create: &Create<'_>) -> Answer<Written> {
        if create.close || create.expiry.is_some() || create.body.is_some_and(|body| !body.is_empty()) {
            return backend::needs_server();
        }
        answer(self.create_stream(create.content_type)).map(Written::Incarnation)
    }

    fn append(&self, append: &Append<'_>, end: Option<Offset>) -> Answer<Written> {
        let next = match (&append.key, append.close, append.body) {
            (_, true, []) => self.write(append.incarnation, async |log| log.close().await),
            (Some(key), false, [_, ..]) => return self.append_keyed(append, key, end),
            (None, false, [_, ..]) => self.append_unowned(append, end),
            _ => return backend::needs_server(),
        };
        answer(next).map(|next| Written::Appended { next: Offset(next), closed: append.close })
    }

    fn read(&self, request: &Read) -> Answer<ReadResponse> {
        let operation = async |log: &Log<'_>| read(log, request).await;
        let result = match &self.stream {
            // A reader probes single bytes for the end of damage that has been reported already.
            Ok(stream) if request.bytes_max == Some(1) => {
                stream.run_quietly(self.timeout, request.incarnation, operation)
            }
            _ => self.query(request.incarnation, operation),
        };
        if let (Some(wait_ms), Ok(response)) = (request.wait_ms, &result)
            && response.body.is_empty()
        {
            std::thread::sleep(POLL_INTERVAL.min(Duration::from_millis(wait_ms)));
        }
        answer(result)
    }

    fn delete(&self, incarnation: Option<Incarnation>) -> Answer<Written> {
        // Asking first spares a missing stream the probe, which would leave directories behind.
        let deleted = self.query(None, async |log| log.has_root().await).and_then(|has_root| {
            if has_root { self.write(incarnation, async |log| log.delete().await) } else { Err(Error::NotFound) }
        });
        if let (Ok(stream), Ok(()) | Err(Error::NotFound)) = (&self.stream, &deleted) {
            stream.connection.forget_probe(&stream.prefix, self.timeout);
        }
        answer(deleted).map(|()| Written::Holds)
    }

    fn chunk_ids(&self, incarnation: Incarnation) -> Answer<Vec<ChunkId>> {
        answer(self.query(Some(incarnation), async |log| log.chunk_ids().await))
    }

    fn chunk(&self, incarnation: Incarnation, id: ChunkId) -> Answer<Bytes> {
        answer(self.query(Some(incarnation), async |log| log.chunk(id).await)).map(Bytes::from)
    }

    fn find_chunks(&self, incarnation: Incarnation, ids: &[ChunkId]) -> Answer<Vec<ChunkId>> {
        answer(self.query(Some(incarnation), async |log| log.find_chunks(ids).await))
    }

    fn sweep_chunks(&self, incarnation: Incarnation) -> Answer<()> {
        answer(self.write(Some(incarnation), async |log| log.sweep_chunks().await))
    }

    fn put_chunk(&self, owner: Owner, id: ChunkId, bytes: &[u8]) -> Answer<()> {
        self.as_owner(owner, async |log, epoch| log.put_chunk(epoch, id, bytes).await)
    }

    fn manifest(&self, incarnation: Incarnation) -> Answer<(Digest, Bytes)> {
        answer(self.query(Some(incarnation), async |log| log.manifest().await))
    }

    fn publish_manifest(
        &self,
        owner: Owner,
        offset: Offset,
        replaces: Option<Digest>,
        chunks: &[ChunkId],
        bytes: &[u8],
    ) -> Answer<Written> {
        let manifest = Manifest { offset: offset.0, replaces, chunks, bytes };
        self.as_owner(owner, async |log, epoch| log.publish(epoch, &manifest).await).map(|()| Written::Holds)
    }

    fn retain(&self, owner: Owner, offset: Offset) -> Answer<Written> {
        self.as_owner(owner, async |log, epoch| log.retain(epoch, offset.0).await).map(|()| Written::Holds)
    }

    fn record_end(&self, owner: Owner, end: Offset) -> Answer<()> {
        self.as_owner(owner, async |log, epoch| log.record_end(End { epoch, offset: end.0 }).await)
    }

    fn needs_repair(&self) -> bool {
        self.stream.as_ref().is_ok_and(|stream| stream.needs_repair())
    }

    fn damage_end(&self) -> Option<Offset> {
        self.stream.as_ref().ok()?.damage_end().map(Offset)
    }

    fn recent_requests(&self) -> (u64, u64) {
        self.stream.as_ref().map_or((0, 0), |stream| stream.connection.meter.recent())
    }

    fn time(&self) -> Option<Millis> {
        self.stream.as_ref().ok()?.connection.store.time()
    }
}
