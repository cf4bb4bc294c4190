//! Claims a catalog's stream, appends cuts, and stores chunks.

use super::compression::compress;
use super::reader::Store;
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Claim, Cut, WriterId};
use crate::files::entry::{Chunk, Hash, hash};
use crate::files::format::{Frame, Manifest, PART_BYTES, encode_cut};
use highwater_base::planted::{Bug, active};
use highwater_base::{Digest, Lock as _, Offset};
use highwater_client::backend::answer;
use highwater_client::code::{Code, Coded as _};
use highwater_client::snapshot::{ChunkId, Snapshots};
use highwater_client::{Answer, Append, Key, Outcome, ProducerRejection, Rejection, Written};
use highwater_sqlite::batch::{CONTENT_TYPE, PRODUCER_ID};
use highwater_sqlite::capture::{CatalogStream, Condition, Deadline, Options};
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

/// A claim is rejected if another start, or an interrupted one, has taken its epoch.
const CLAIMS_MAX: usize = 8;
/// While the program runs, a failure is reported after this time.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const FOREVER: Duration = Duration::MAX;
/// A server's error code for a chunk beyond its limit.
pub(crate) const CHUNK_LIMIT_CODE: &str = "STAGED_PARTS_LIMIT";

/// Keeps chunks from being collected before the catalog names them.
#[derive(Default)]
pub(crate) struct Lease {
    ids: Mutex<Vec<ChunkId>>,
    /// The size of those that were put.
    pub bytes: AtomicU64,
    /// The size of all whose upload has begun.
    pub begun_bytes: AtomicU64,
}

/// What other threads see of a writer that waits out failures.
#[derive(Default)]
pub(crate) struct Activity {
    /// Why its requests fail.
    pub trouble: Mutex<Option<Error>>,
    /// Rises with each chunk and append.
    pub progress: AtomicU64,
    /// Counts the chunks and appends that the store has accepted.
    pub writes: AtomicU64,
    /// Ends the retries.
    pub is_abandoned: AtomicBool,
}

struct Position {
    seq: u64,
    end: u64,
}

pub(crate) struct Writer {
    pub store: Store,
    id: WriterId,
    epoch: AtomicU64,
    /// Held during an append or a claim.
    position: Mutex<Position>,
    /// Invariant 11: a publication drops every chunk that it does not list, so none is stored or reused meanwhile.
    publication: RwLock<()>,
    /// A publication has failed, and may still take effect until a claim fences it.
    is_in_doubt: AtomicBool,
    /// The chunks that need no upload.
    pub stored: Mutex<HashSet<ChunkId>>,
    /// The IDs of the compressed and the lost chunks, by the hash of their contents.
    ids: Mutex<HashMap<Hash, ChunkId>>,
    /// These are listed, but cannot be read. The next publication drops them, so that no later run relies on them.
    pub corrupt: Mutex<HashSet<ChunkId>>,
    /// The stream is full, and the room that it gains is for a collection's images.
    pub is_room_reserved: AtomicBool,
    leases: Mutex<Vec<Weak<Lease>>>,
    /// Without it, a request fails after the options' timeout.
    activity: Option<Arc<Activity>>,
}

/// Whether no retry can succeed.
pub(crate) fn is_final(error: &Error) -> bool {
    matches!(error.kind(), Code::Fenced | Code::Recreated | Code::NotFound)
}

/// Whether a server has refused a chunk, because the stream has as many as it may.
pub(crate) fn is_full(error: &Error) -> bool {
    error.kind() == Code::FilesBehind
}

fn full() -> Error {
    let text = "the server holds as many chunks of files as it allows, so changes wait until older versions expire. To \
        go on sooner, start with a shorter --retention. Use --exclude for files that change all the time, such as caches";
    Error::Capture(Condition::coded(Code::FilesBehind, text))
}

impl Writer {
    /// Fences every other writer. With `after`, it fails unless the stream still ends there, under `last`.
    pub fn claim(store: Store, id: WriterId, last: Claim, after: Option<u64>) -> Result<Self> {
        let store = Store { skips_damage: false, ..store };
        let mut epoch = last.epoch + 1;
        for _ in 0..CLAIMS_MAX {
            match append(&store, epoch, None, &Frame::Claim(Claim { epoch, writer: id }).encode())? {
                Ok(range) if after.is_none_or(|end| end == range.start) => {
                    return Ok(Self {
                        store,
                        id,
                        epoch: epoch.into(),
                        position: Mutex::new(Position { seq: 1, end: range.end }),
                        publication: RwLock::default(),
                        is_in_doubt: AtomicBool::new(false),
                        stored: Mutex::default(),
                        ids: Mutex::default(),
                        corrupt: Mutex::default(),
                        is_room_reserved: AtomicBool::new(false),
                        leases: Mutex::default(),
                        activity: None,
                    });
                }
                Err(
                    ProducerRejection::StaleEpoch { epoch: taken }
                    | ProducerRejection::KeyConflict { epoch: taken }
                    | ProducerRejection::Expired { epoch: taken }
                    | ProducerRejection::EpochClosed { epoch: taken, .. },
                ) if after.is_none() => epoch = epoch.max(taken) + 1,
                _ => break,
            }
        }
        Err(Error::TakenOver)
    }

    /// From now on it waits out every failure that can end.
    pub fn persisting(mut self, options: &Options, activity: Arc<Activity>) -> Result<Self> {
        self.store.remote =
            CatalogStream::new(self.store.url(), &Options { timeout: REPORT_DELAY, ..options.clone() })?;
        Ok(Self { activity: Some(activity), ..self })
    }

    pub fn current_claim(&self) -> Claim {
        Claim { epoch: self.epoch.load(SeqCst), writer: self.id }
    }

    pub fn end(&self) -> u64 {
        self.position.locked().end
    }

    pub fn is_taken_over(&self) -> Result<bool> {
        let position = self.position.locked();
        let head = self.store.remote.head()?;
        Ok(head.is_none_or(|it| it.incarnation != self.store.incarnation || it.closed || it.next.0 != position.end))
    }

    /// Repeats `attempt` until it succeeds or cannot, if the writer is [persisting](Self::persisting).
    pub fn persist<T>(&self, attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let result = self.outlast_failures(FOREVER, attempt);
        self.count_progress();
        result
    }

    fn count_progress(&self) {
        if let Some(activity) = &self.activity {
            activity.progress.fetch_add(1, SeqCst);
        }
    }

    fn outlast_failures<T>(&self, timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let Some(activity) = &self.activity else { return attempt() };
        let may_pass = |error: &Error| !is_final(error) && !activity.is_abandoned.load(SeqCst);
        let operation = || match attempt() {
            Err(error) if may_pass(&error) && !error.is_outage() && self.has_moved() => Err(Error::TakenOver),
            result => result,
        };
        let mut has_failed = false;
        let result = Deadline::after(timeout).repeat(operation, may_pass, |error| {
            has_failed = true;
            *activity.trouble.locked() = Some(error);
        });
        if has_failed {
            *activity.trouble.locked() = None;
        }
        result
    }

    /// `db move` leaves the old stream closed.
    fn has_moved(&self) -> bool {
        self.store.remote.head().is_ok_and(|head| head.is_some_and(|it| it.closed))
    }

    /// Begins the next epoch, unless another writer has.
    fn claim_again(&self, position: &mut Position) -> Result<()> {
        let claim =
            self.persist(|| Self::claim(self.store.clone(), self.id, self.current_claim(), Some(position.end)))?;
        assert!(claim.current_claim().epoch > self.epoch.load(SeqCst), "only a higher epoch fences late requests");
        *position = Position { seq: 1, end: claim.end() };
        self.epoch.store(claim.current_claim().epoch, SeqCst);
        Ok(())
    }

    pub fn append(&self, cuts: &[Cut]) -> Result<()> {
        self.append_within(cuts, FOREVER)
    }

    /// For a start, which must not wait out a long outage.
    pub fn append_within(&self, cuts: &[Cut], timeout: Duration) -> Result<()> {
        self.append_frames(cuts.iter().flat_map(encode_cut), timeout, || self.count_progress())
    }

    /// Appends a cut that stores nothing new. It is no progress, so a response or a stop that is stuck still times out.
    pub fn repeat_marks(&self, cut: &Cut) -> Result<()> {
        self.append_frames(encode_cut(cut), FOREVER, || {})
    }

    fn append_frames(
        &self,
        frames: impl Iterator<Item = Vec<u8>>,
        timeout: Duration,
        on_append: impl Fn(),
    ) -> Result<()> {
        let mut position = self.position.locked();
        let mut frames = frames.peekable();
        while let Some(mut body) = frames.next() {
            while let Some(frame) = frames.next_if(|frame| body.len() + frame.len() <= PART_BYTES) {
                body.extend(frame);
            }
            let send = |at: &Position| {
                self.outlast_failures(timeout, || append(&self.store, self.epoch.load(SeqCst), Some(at), &body))
            };
            let mut appended = send(&position)?;
            if matches!(appended, Err(ProducerRejection::Expired { .. })) {
                self.claim_again(&mut position)?;
                appended = send(&position)?;
            }
            match appended {
                Ok(range) if range.start == position.end => {
                    *position = Position { seq: position.seq + 1, end: range.end };
                    self.count_write();
                    on_append();
                }
                _ => return Err(Error::TakenOver),
            }
        }
        Ok(())
    }

    pub fn lease(&self) -> Arc<Lease> {
        let lease = Arc::default();
        let mut leases = self.leases.locked();
        leases.retain(|lease| lease.strong_count() > 0);
        leases.push(Arc::downgrade(&lease));
        lease
    }

    /// Returns whether the chunk is stored. It then stays for as long as the lease.
    pub fn keep(&self, lease: &Lease, id: ChunkId) -> bool {
        let _no_publication = self.publication.read().unwrap_or_else(PoisonError::into_inner);
        lease.ids.locked().push(id);
        self.stored.locked().contains(&id)
    }

    /// Notes that the chunks of this catalog need no upload.
    pub fn rely_on(&self, catalog: &Catalog) {
        self.stored.locked().extend(catalog.chunk_ids());
        self.ids.locked().extend(catalog.chunks().filter(|it| it.is_compressed()).map(|it| (it.hash, it.id)));
    }

    /// Has these chunks uploaded again. An uncompressed one stays so, because earlier states name it by its ID.
    pub fn note_lost(&self, lost: &HashSet<ChunkId>) {
        self.stored.locked().retain(|id| !lost.contains(id));
        self.ids.locked().extend(lost.iter().map(|id| (*id, *id)));
    }

    /// The chunk that has these contents. A collection may drop it unless it is [kept](Self::keep).
    pub fn find(&self, hash: Hash) -> Option<ChunkId> {
        let id = self.ids.locked().get(&hash).copied().unwrap_or(hash);
        self.stored.locked().contains(&id).then_some(id)
    }

    /// Stores a part of a file, whose hash is `contents`. It becomes one chunk, unless a proxy limits their size.
    pub fn put_contents(&self, lease: &Lease, contents: Hash, bytes: &[u8]) -> Result<Vec<Chunk>> {
        let was_uncompressed = self.ids.locked().get(&contents) == Some(&contents);
        let compressed = if was_uncompressed { None } else { compress(bytes) };
        let id = compressed.as_deref().map_or(contents, hash);
        let body = compressed.as_deref().unwrap_or(bytes);
        let is_stored = self.keep(lease, id);
        // A failed attempt may be what shows the limit.
        let exceeded =
            self.persist(|| match self.store.remote.stream().backend().and_then(|it| it.body_bytes_max()) {
                _ if is_stored => Ok(None),
                _ if self.is_room_reserved.load(SeqCst) => Err(full()),
                Some(bytes_max) if body.len() as u64 > bytes_max => Ok(Some(bytes_max)),
                _ => self.put_once(id, body).map(|()| None),
            })?;
        if let Some(bytes_max) = exceeded {
            let mut chunks = Vec::new();
            for part in bytes.chunks(bytes_max as usize) {
                chunks.extend(self.put_contents(lease, hash(part), part)?);
            }
            return Ok(chunks);
        }
        if id != contents {
            self.ids.locked().insert(contents, id);
        }
        Ok(vec![Chunk { id, hash: contents, bytes: bytes.len() as u32 }])
    }

    /// Stores bytes as they are. `id` is their hash. It fails if the stream [is full](is_full), because its caller may be
    /// the collection that would make room.
    pub fn put(&self, lease: &Lease, id: ChunkId, bytes: &[u8]) -> Result<()> {
        let is_stored = self.keep(lease, id);
        let attempt = || if is_stored { Ok(()) } else { self.put_once(id, bytes) };
        self.outlast_failures(FOREVER, || match attempt() {
            Err(error) if is_full(&error) => Ok(Err(error)),
            result => result.map(Ok),
        })??;
        // A repair repeats this for as long as the stream is full, and a stop must still time out.
        if !self.is_room_reserved.load(SeqCst) {
            self.count_progress();
        }
        Ok(())
    }

    fn put_once(&self, id: ChunkId, bytes: &[u8]) -> Result<()> {
        let _no_publication = self.publication.read().unwrap_or_else(PoisonError::into_inner);
        self.resolve_doubt()?;
        let has_room = self.as_owner(|snapshots| match snapshots.put_chunk(id, bytes) {
            refused if refused.code == CHUNK_LIMIT_CODE => answer(Outcome::Done(false), String::new()),
            put => put.map(|()| true),
        })?;
        if !has_room {
            return Err(full());
        }
        self.corrupt.locked().remove(&id);
        self.stored.locked().insert(id);
        self.count_write();
        Ok(())
    }

    fn count_write(&self) {
        if let Some(activity) = &self.activity {
            activity.writes.fetch_add(1, SeqCst);
        }
    }

    fn resolve_doubt(&self) -> Result<()> {
        if self.is_in_doubt.load(SeqCst) {
            let mut position = self.position.locked();
            // Another thread may have done so meanwhile.
            if self.is_in_doubt.load(SeqCst) {
                self.claim_again(&mut position)?;
                self.is_in_doubt.store(false, SeqCst);
            }
        }
        Ok(())
    }

    fn as_owner<T>(&self, request: impl Fn(Snapshots<'_>) -> Answer<T>) -> Result<T> {
        let Store { remote, incarnation, .. } = &self.store;
        let attempt =
            || request(Snapshots::new(&remote.stream().with_owner_epoch(self.epoch.load(SeqCst)), *incarnation));
        remote.request(attempt)?.ok_or_else(|| self.store.damaged("a write has met lost objects"))
    }

    /// Replaces the manifest, and drops every chunk but those of leases and those that `needed` returns.
    pub fn publish(
        &self,
        manifest: &Manifest,
        replaces: Option<Digest>,
        needed: impl FnOnce() -> Result<HashSet<ChunkId>>,
    ) -> Result<()> {
        assert!(manifest.oldest.offset <= manifest.latest.offset, "retention keeps every cut after the latest image");
        let publication = self.publication.write().unwrap_or_else(PoisonError::into_inner);
        self.resolve_doubt()?;
        // Before `needed` reads the last cuts: a lease ends only after the append that names its chunks.
        let leases = Vec::from_iter(self.leases.locked().iter().filter_map(Weak::upgrade));
        let mut kept = needed()?;
        if !active(Bug::FilesCollectUploads) {
            for lease in &leases {
                kept.extend(lease.ids.locked().iter());
            }
        }
        self.ids.locked().retain(|_, id| kept.contains(id));
        let mut stored = self.stored.locked();
        stored.retain(|id| kept.contains(id) || active(Bug::FilesReuseCollected));
        let mut chunks = Vec::from_iter(stored.intersection(&kept).copied());
        drop(stored);
        chunks.sort_unstable();
        let (offset, bytes) = (Offset(manifest.latest.offset), Frame::Manifest(manifest.clone()).encode());
        self.is_in_doubt.store(true, SeqCst);
        self.as_owner(|snapshots| snapshots.publish_manifest(offset, replaces, &chunks, &bytes))?;
        self.is_in_doubt.store(false, SeqCst);
        self.corrupt.locked().clear();
        drop(publication);

        // Without this copy, the loss of one object would cost every file that is older than the window.
        self.append_frames(std::iter::once(bytes), FOREVER, || {})?;
        self.as_owner(|snapshots| snapshots.retain(Offset(manifest.oldest.offset)))?;
        Ok(())
    }
}

/// Without a position, it is a claim. Returns where it landed, or how the stream's owner has changed.
fn append(
    store: &Store,
    epoch: u64,
    at: Option<&Position>,
    body: &[u8],
) -> Result<std::result::Result<Range<u64>, ProducerRejection>> {
    let key = Some(Key { id: PRODUCER_ID.to_owned(), epoch, seq: at.map_or(0, |at| at.seq) });
    let append = Append { body, content_type: CONTENT_TYPE, incarnation: Some(store.incarnation), key, close: false };
    let stream = store.remote.stream();
    let written = store.remote.request(|| {
        let (_, answer) = match at {
            Some(at) => stream.append_at(&append, Offset(at.end)),
            // Invariant 12: once the epoch is stated, a server lets no other client discard the chunks.
            None => stream.with_owner_epoch(epoch).append(&append),
        };
        let mut answer = answer.map(Ok);
        if let Outcome::Refused(Rejection { producer: Some(rejection), .. }) = answer.outcome {
            answer.outcome = Outcome::Done(Err(rejection));
        }
        answer
    })?;
    match written {
        Some(Ok(Written::Receipt(receipt))) if receipt.epoch == epoch => {
            receipt.range.map(|(start, end)| Ok(start.0..end.0)).ok_or(Error::TakenOver)
        }
        Some(Err(rejection)) => Ok(Err(rejection)),
        _ => Err(store.damaged("an append got no receipt")),
    }
}
