//! Writes the index files of large accounts in the background, each from its predecessor and the blocks stored since.

use crate::blocks::{AccountBlocks, INDEXED_BYTES_MIN, end_checksum, load_index_file, tree};
use crate::contents::{Contents, differences, read_backlink};
use crate::error::ReadError;
use crate::index::Index;
use crate::index_file::{self, Coverage, Entry, IndexError, IndexFile, Table};
use crate::layout::Paths;
use crate::shared::{NOT_SERVING, Shared};
use crate::slot::{Slot, lock};
use highwater_disk::{Disk, OpenMode};
use highwater_node::pds::Link;
use highwater_pds::account::Extent;
use highwater_pds::{Account, AccountId, Head};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The interval between passes over the accounts.
pub(crate) const PASS_MS: u64 = 2_000;
/// How long a shutdown goes on indexing. The next start does the rest.
pub(crate) const SHUTDOWN_MS: u64 = 3_000;
/// How long a file that is due waits for the account's writes to pause.
const BUSY_MS_MAX: u64 = 30_000;
const RETRY_MS: u64 = 60_000;
/// A file is rewritten whole, so that of a very large account waits for this fraction of new data.
const GROWTH_DIVISOR: u64 = 512;
/// A cache must not take the space that writes need.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// What the last pass saw of each large account.
#[derive(Debug, Default)]
pub(crate) struct Indexer(BTreeMap<AccountId, Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// The range that needs no indexing, if known.
    indexed: Option<Range<u64>>,
    seen_end: u64,
    due_since_ms: Option<u64>,
    retry_at_ms: u64,
}

fn is_outdated(indexed: &Range<u64>, extent: Extent) -> bool {
    let growth_max = INDEXED_BYTES_MIN.max((extent.end - extent.front) / GROWTH_DIVISOR);
    indexed.start != extent.front || extent.end >= indexed.end + growth_max
}

impl Progress {
    /// Records the account's size, and returns whether to index it now.
    fn observe(&mut self, extent: Extent, now_ms: u64, is_last_pass: bool) -> bool {
        let is_idle = self.seen_end == extent.end;
        self.seen_end = extent.end;
        if now_ms < self.retry_at_ms || self.indexed.as_ref().is_some_and(|indexed| !is_outdated(indexed, extent)) {
            return false;
        }
        let due_since_ms = *self.due_since_ms.get_or_insert(now_ms);
        is_idle || is_last_pass || now_ms >= due_since_ms + BUSY_MS_MAX
    }
}

fn must_stop(shared: &Shared) -> bool {
    shared.clock.monotonic() > shared.indexing_deadline_ms.load(Ordering::Relaxed) || shared.queue.end_error().is_some()
}

impl Indexer {
    /// Updates the files that are due, the largest account's first.
    pub fn pass(&mut self, shared: &Shared) {
        for id in std::mem::take(&mut *lock(&shared.lost_indexes)) {
            self.0.entry(id).or_default().indexed = None;
        }
        let was_large = |row: &Account| (row.blocks.end >= INDEXED_BYTES_MIN).then_some((row.id, row.blocks));
        let mut accounts = Vec::from_iter(shared.state().accounts.values().filter_map(was_large));
        accounts.sort_unstable_by_key(|(_, extent)| std::cmp::Reverse(extent.end - extent.front));
        for (id, extent) in accounts {
            if must_stop(shared) {
                return;
            }
            let now_ms = shared.clock.monotonic();
            let progress = self.0.entry(id).or_default();
            let is_due = progress.observe(extent, now_ms, shared.queue.is_closing());
            if !is_due {
                continue;
            }
            let slot = shared.slots.get(id);
            let is_importing = slot.compacting.swap(true, Ordering::AcqRel);
            if is_importing {
                continue;
            }
            let stored = load_index_file(shared, id, extent).and_then(|file| Index::with_file(file).ok());
            let stored = stored.map(|index| extent.front..index.end);
            progress.indexed = stored.filter(|range| !is_outdated(range, extent)).or_else(|| update(shared, &slot));
            slot.compacting.store(false, Ordering::Release);
            progress.due_since_ms = None;
            if progress.indexed.is_none() {
                progress.retry_at_ms = now_ms + RETRY_MS;
            }
        }
    }
}

/// On a follower, removes the files that it wrote as a leader for accounts that have been erased since.
pub(crate) fn remove_erased(link: &Link, disk: &dyn Disk, paths: &Paths) {
    let was_indexed = |row: &Account| (row.standing.erased && row.blocks.end >= INDEXED_BYTES_MIN).then_some(row.id);
    let erased =
        link.inspect(|replica| Vec::from_iter(replica.machine.state.accounts.values().filter_map(was_indexed)));
    for id in erased.unwrap_or_default() {
        // Usually it is gone already.
        drop(disk.remove(&paths.index(id)));
    }
}

/// As [`update_to`], for the account's latest state.
pub(crate) fn update(shared: &Shared, slot: &Slot) -> Option<Range<u64>> {
    let row = shared.state().accounts.get(&slot.id).cloned()?;
    update_to(shared, slot, &row)
}

/// Writes the account's file, or removes it if the account needs none. Returns the indexed range, or `None` after a
/// failure. The caller must have set `slot.compacting`, so that no block moves meanwhile.
pub(crate) fn update_to(shared: &Shared, slot: &Slot, row: &Account) -> Option<Range<u64>> {
    let range = row.blocks.front..row.blocks.end;
    let Some(head) = row.head.filter(|_| range.end - range.start >= INDEXED_BYTES_MIN) else {
        if range.start > 0 {
            if let Some(index) = lock(&slot.index).as_mut() {
                index.release(range.start);
                index.forget_released_file();
            }
            // Usually there is no file.
            drop(shared.disk.remove(&shared.paths.index(row.id)));
        }
        return Some(range);
    };
    let loaded = lock(&slot.index).as_ref().and_then(Index::file);
    let previous = loaded.or_else(|| load_index_file(shared, row.id, row.blocks));
    let built = match build(shared, row, head, previous) {
        Err(IndexError::File(_) | IndexError::Tree(_)) => build(shared, row, head, None),
        built => built,
    };
    match built.and_then(|bytes| Ok(install(shared, slot, &bytes)?)) {
        Ok(()) => Some(range),
        Err(IndexError::Read(ReadError::Unavailable(_))) => None,
        Err(error) => {
            tracing::warn!(event = "index_not_written", account = row.id.0, %error, "cannot write an account's index file; its requests are slower until a retry succeeds");
            None
        }
    }
}

fn build(shared: &Shared, row: &Account, head: Head, previous: Option<Arc<IndexFile>>) -> Result<Vec<u8>, IndexError> {
    // A private slot, so that requests neither wait for this index nor extend it beyond `row`.
    let slot = Slot::new(row.id);
    *lock(&slot.index) = Some(previous.map_or(Ok(Index::new(row.blocks.front)), Index::with_file)?);
    let blocks = AccountBlocks::open(shared, &slot, row.blocks)?;
    let previous = blocks.index_file();
    let previous = previous.as_deref();
    let stored = |table| previous.map_or(Ok(Vec::new()), |file| file.read_all(table));

    let mut contents = Contents::new(previous);
    let mut added = Vec::new();
    let mut removed = BTreeSet::new();
    differences(previous, &tree(shared, &slot, row)?, &blocks, |difference| {
        if must_stop(shared) {
            return Err(ReadError::Unavailable(NOT_SERVING).into());
        }
        contents.apply(difference);
        let backlink = read_backlink(difference, &blocks)?;
        if difference.is_added {
            added.extend(backlink);
        } else {
            removed.extend(backlink);
        }
        Ok(())
    })?;
    let mut backlinks = stored(Table::Backlinks)?;
    backlinks.retain(|entry| !removed.contains(entry));
    backlinks.extend(added);
    backlinks.sort();
    let references = add_counts(stored(Table::References)?, contents.changes);

    let range = row.blocks.front..row.blocks.end;
    let changed = || ReadError::Unavailable("the account's blocks were released");
    let index = lock(&slot.index).take().filter(|index| index.end == range.end).ok_or_else(changed)?;
    let (locations, commits) = index.into_tables()?;
    let end_checksum = end_checksum(shared, row.id, range.end).ok_or_else(changed)?;
    let coverage = Coverage { range, end_checksum, commit: head.commit, root: head.data, records: contents.records };
    Ok(index_file::encode(&coverage, [locations, commits, references, backlinks]))
}

fn add_counts(mut counts: Vec<Entry>, mut changes: BTreeMap<u64, i64>) -> Vec<Entry> {
    for (hash, count) in &mut counts {
        *count = count.saturating_add_signed(changes.remove(hash).unwrap_or(0));
    }
    counts.extend(changes.into_iter().map(|(hash, change)| (hash, u64::try_from(change).unwrap_or(0))));
    counts.retain(|(_, count)| *count > 0);
    counts.sort();
    counts
}

fn install(shared: &Shared, slot: &Slot, bytes: &[u8]) -> io::Result<()> {
    let path = shared.paths.index(slot.id);
    let temporary = path.with_extension("new");
    if let Err(error) = write(shared, &temporary, bytes) {
        drop(shared.disk.remove(&temporary));
        return Err(error);
    }
    // Under the lock, so that no lookup takes the new file for a corrupt old one.
    let mut index = lock(&slot.index);
    shared.disk.rename(&temporary, &path)?;
    match index.as_mut() {
        Some(index) => index.adopt(Arc::new(IndexFile::open(&shared.disk, path)?)),
        None => Ok(()),
    }
}

/// Does not sync, which would delay the WAL's syncs. A file that a power loss tears fails its checksums.
fn write(shared: &Shared, path: &Path, bytes: &[u8]) -> io::Result<()> {
    if shared.disk.free_bytes(&shared.paths.directory)? < FREE_BYTES_MIN + bytes.len() as u64 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    shared.disk.create_directory(&shared.paths.indexes())?;
    let file = shared.disk.open(path, OpenMode::Create)?;
    file.set_length(0)?;
    file.write_at(bytes, 0)
}
