//! Streams whole repositories as CAR files.
//!
//! Identical concurrent exports share their work: the first reader to need a chunk produces it for the others. A shared
//! export counts against the quota of its oldest remaining reader, so a client cannot avoid its quota by joining an
//! export and reading slowly.

use crate::blocks::{AccountBlocks, tree};
use crate::error::ReadError;
use crate::export_registry::Key;
use crate::host::Host;
use crate::read_cache::ReadCache;
use crate::shared::Shared;
use crate::slot::{Slot, lock};
use bytes::Bytes;
use highwater_pds::{AccountId, Head};
use highwater_repo::export::Export as ExportCursor;
use highwater_repo::{Cid, Tid};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// The minimum size of every chunk but the last.
const CHUNK_BYTES: usize = 256 << 10;
/// An export request.
#[derive(Debug, Clone, Copy)]
pub struct ExportRequest {
    /// Export only blocks newer than this revision. If the revision is unknown, everything is exported.
    pub since: Option<Tid>,
    /// The client whose export quota is charged.
    pub whose: IpAddr,
}

impl Default for ExportRequest {
    fn default() -> Self {
        Self { since: None, whose: Ipv4Addr::UNSPECIFIED.into() }
    }
}

/// The state shared by identical exports.
struct SharedExport {
    shared: Arc<Shared>,
    slot: Arc<Slot>,
    head: Head,
    buffer: Mutex<ExportBuffer>,
}

struct ExportBuffer {
    cursor: ExportCursor,
    /// Readers already have the blocks below this offset.
    known_below: u64,
    /// The client whose quota is charged.
    client: IpAddr,
    windows: RefCell<ReadCache>,
    /// Buffered chunks, starting with number `first`.
    chunks: VecDeque<Chunk>,
    first: usize,
    kept_bytes: usize,
    kept_bytes_max: usize,
    complete: bool,
    readers: BTreeMap<u64, ExportReader>,
    next_reader: u64,
}

struct Chunk {
    bytes: Bytes,
    /// The position from which the chunk can be regenerated.
    before: ExportCursor,
}

/// One reader of a shared export.
struct ExportReader {
    client: IpAddr,
    /// The chunk that it needs next.
    next: usize,
    /// The reader's own position, used once that chunk has left the buffer.
    resume_cursor: Option<ExportCursor>,
}

/// A repository export in progress. Each call to [`Export::chunk`] may read from disk.
pub struct Export {
    common: Arc<SharedExport>,
    reader: u64,
    next: usize,
}

impl std::fmt::Debug for SharedExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Common").field("head", &self.head).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Export {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Export").field("common", &self.common).field("next", &self.next).finish_non_exhaustive()
    }
}

/// Starts exporting the account's latest commit, or joins an identical export that still has its first chunk.
pub(crate) fn begin(host: &Host, id: AccountId, request: ExportRequest) -> Result<Export, ReadError> {
    let shared = &host.shared;
    let slot = shared.slots.get(id);
    let key = (id, host.served(id)?.0.commit, request.since);
    if let Some(export) = acquire_or_join(shared, &key, request.whose)? {
        return Ok(export);
    }
    // This prevents compaction from releasing the commit's blocks.
    slot.exports.fetch_add(1, Ordering::AcqRel);
    let (head, buffer) = match open(host, &slot, request) {
        Ok(opened) => opened,
        Err(error) => {
            slot.exports.fetch_sub(1, Ordering::AcqRel);
            release(shared, request.whose);
            return Err(error);
        }
    };
    let common = Arc::new(SharedExport { shared: Arc::clone(shared), slot, head, buffer: Mutex::new(buffer) });
    lock(&shared.exports.running)
        .exports
        .insert((id, head.commit, request.since), Arc::<SharedExport>::downgrade(&common));
    Ok(Export { common, reader: 0, next: 0 })
}

/// Waits for an identical export to join, or for a permit. Returns `None` after taking a permit.
fn acquire_or_join(shared: &Shared, key: &Key, client: IpAddr) -> Result<Option<Export>, ReadError> {
    let exports = &shared.exports;
    let until = Instant::now() + Duration::from_millis(shared.options.export_wait_ms_max);
    let mut running = lock(&exports.running);
    loop {
        if let Some(common) = running.exports.get(key).and_then(Weak::upgrade) {
            // Unlock first: dropping the last reference to `common` takes this lock.
            drop(running);
            if let Some(export) = common.downcast().ok().and_then(|common| join(common, client)) {
                return Ok(Some(export));
            }
            running = lock(&exports.running);
        }
        if running.permits.take(client, 1).is_ok() {
            running.exports.retain(|_, export| export.strong_count() > 0);
            return Ok(None);
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ReadError::Busy);
        }
        running = exports.freed.wait_timeout(running, left).unwrap_or_else(PoisonError::into_inner).0;
    }
}

fn open(host: &Host, slot: &Arc<Slot>, request: ExportRequest) -> Result<(Head, ExportBuffer), ReadError> {
    let shared = &host.shared;
    let (head, row) = host.served(slot.id)?;
    let blocks = AccountBlocks::open(shared, slot, row.blocks)?;
    let commit = blocks.get(&head.commit)?;
    let tree = tree(shared, slot, &row)?;
    let buffer = ExportBuffer {
        cursor: ExportCursor::new(&head.commit, &commit, &tree),
        known_below: request.since.and_then(|since| blocks.known_below(since)).unwrap_or_default(),
        client: request.whose,
        windows: RefCell::new(ReadCache::new(row.blocks.front..row.blocks.end)),
        chunks: VecDeque::new(),
        first: 0,
        kept_bytes: 0,
        kept_bytes_max: shared.options.export_kept_bytes_max,
        complete: false,
        readers: BTreeMap::from([(0, ExportReader { client: request.whose, next: 0, resume_cursor: None })]),
        next_reader: 1,
    };
    Ok((head, buffer))
}

fn release(shared: &Shared, client: IpAddr) {
    lock(&shared.exports.running).permits.release(&client, 1);
    shared.exports.freed.notify_all();
}

fn join(common: Arc<SharedExport>, client: IpAddr) -> Option<Export> {
    let mut buffer = lock(&common.buffer);
    if buffer.first > 0 {
        return None;
    }
    let reader = buffer.next_reader;
    buffer.next_reader += 1;
    buffer.readers.insert(reader, ExportReader { client, next: 0, resume_cursor: None });
    drop(buffer);
    Some(Export { common, reader, next: 0 })
}

impl Export {
    /// The commit being exported.
    #[must_use]
    pub fn head(&self) -> Head {
        self.common.head
    }

    /// Returns the next chunk of the CAR file, or `None` at its end.
    /// # Errors
    /// Stored data cannot be read. The file is incomplete.
    pub fn chunk(&mut self) -> Result<Option<Bytes>, ReadError> {
        let mut buffer = lock(&self.common.buffer);
        let chunk = match self.next.checked_sub(buffer.first) {
            None => buffer.regenerate(&self.common, self.reader)?,
            Some(at) if at == buffer.chunks.len() => buffer.produce(&self.common)?,
            Some(at) => buffer.chunks.get(at).map(|chunk| chunk.bytes.clone()),
        };
        if chunk.is_some() {
            self.next += 1;
            buffer.advance_reader(self.reader, self.next);
        }
        Ok(chunk)
    }
}

impl ExportBuffer {
    /// Produces the next new chunk, or `None` at the end.
    fn produce(&mut self, common: &SharedExport) -> Result<Option<Bytes>, ReadError> {
        if self.complete {
            return Ok(None);
        }
        let before = self.cursor.clone();
        let mut cursor = before.clone();
        let (bytes, more) = self.fill(common, &mut cursor)?;
        self.cursor = cursor;
        self.complete = !more;
        if bytes.is_empty() {
            return Ok(None);
        }
        self.kept_bytes += bytes.len();
        self.chunks.push_back(Chunk { bytes: bytes.clone(), before });
        Ok(Some(bytes))
    }

    /// Regenerates an evicted chunk for a lagging reader.
    fn regenerate(&mut self, common: &SharedExport, reader: u64) -> Result<Option<Bytes>, ReadError> {
        let resume_cursor = self.readers.get_mut(&reader).and_then(|reader| reader.resume_cursor.take());
        let mut cursor =
            resume_cursor.ok_or_else(|| ReadError::Damaged("a repository export lost a reader's position".into()))?;
        let (bytes, _) = self.fill(common, &mut cursor)?;
        if let Some(reader) = self.readers.get_mut(&reader) {
            reader.resume_cursor = Some(cursor);
        }
        Ok(Some(bytes))
    }

    /// Produces the chunk at `cursor`, and returns whether more may follow.
    fn fill(&mut self, common: &SharedExport, cursor: &mut ExportCursor) -> Result<(Bytes, bool), ReadError> {
        let extent = common.shared.state().accounts.get(&common.slot.id).map(|account| account.blocks);
        let blocks = AccountBlocks::open(&common.shared, &common.slot, extent.unwrap_or_default())?;
        let blocks = blocks.through(&self.windows);
        let known = |cid: &Cid| self.known_below > 0 && blocks.is_stored_below(cid, self.known_below);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + (64 << 10));
        let more = cursor.fill_unknown(&mut chunk, CHUNK_BYTES, &blocks, known);
        let more = more.map_err(|error| blocks.explain(error))?;
        Ok((chunk.into(), more))
    }

    /// Records a reader's position and evicts the oldest chunks above the buffer limit. Eviction does not wait for slow
    /// readers, because one stalled reader would pin the whole export in memory or block the others.
    fn advance_reader(&mut self, reader: u64, next: usize) {
        if let Some(reader) = self.readers.get_mut(&reader) {
            reader.next = next;
        }
        while self.kept_bytes > self.kept_bytes_max {
            let Some(chunk) = self.chunks.pop_front() else { break };
            for reader in self.readers.values_mut().filter(|reader| reader.next == self.first) {
                reader.resume_cursor = Some(chunk.before.clone());
            }
            self.kept_bytes -= chunk.bytes.len();
            self.first += 1;
        }
        // Readers that have caught up use the shared buffer again.
        let first = self.first;
        self.readers.values_mut().filter(|reader| reader.next >= first).for_each(|reader| reader.resume_cursor = None);
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        let mut buffer = lock(&self.common.buffer);
        buffer.readers.remove(&self.reader);
        let (before, now) = (buffer.client, buffer.readers.values().next().map(|reader| reader.client));
        if let Some(now) = now.filter(|now| *now != before) {
            buffer.client = now;
            let exports = &self.common.shared.exports;
            lock(&exports.running).permits.transfer(&before, now, 1);
            exports.freed.notify_all();
        }
    }
}

impl Drop for SharedExport {
    fn drop(&mut self) {
        self.slot.exports.fetch_sub(1, Ordering::AcqRel);
        let client = self.buffer.get_mut().unwrap_or_else(PoisonError::into_inner).client;
        release(&self.shared, client);
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ExportRequest as Wanted;
