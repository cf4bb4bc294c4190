//! Looks up an account's repository blocks by CID.
//!
//! Each account has one append-only object in the store, which holds its blocks as CAR sections (length, CID, bytes).
//! The index of their offsets is loaded on first use and extended as the object grows.

use crate::error::ReadError;
use crate::index::{BlockLocation, Index, short_hash};
use crate::index_file::{IndexError, IndexFile, Table};
use crate::read_cache::ReadCache;
use crate::shared::{Shared, StoreReadError, row_object};
use crate::slot::{PendingState, Slot, lock};
use bytes::Bytes;
use highwater_pds::account::Extent;
use highwater_pds::{Account, AccountId};
use highwater_repo::cid::CID_BYTES;
use highwater_repo::mst::TreeError;
use highwater_repo::{Blocks, Cid, Commit, Tid, Tree};
use std::cell::RefCell;
use std::io;
use std::sync::Arc;

/// Bytes read at a time when building the block index.
const SCAN_BYTES: u64 = 4 << 20;
/// An account with fewer bytes of blocks has no index file, because scanning them is cheap.
pub(crate) const INDEXED_BYTES_MIN: u64 = 256 << 10;
/// The bytes at the end of an index file's range whose checksum it records.
const END_BYTES: u64 = 1 << 10;

/// An account's stored blocks, and optionally those of its pending transactions.
pub(crate) struct AccountBlocks<'a> {
    shared: &'a Shared,
    slot: &'a Slot,
    pending: Option<&'a PendingState>,
    windows: Option<&'a RefCell<ReadCache>>,
    fault: RefCell<Option<ReadError>>,
}

impl<'a> AccountBlocks<'a> {
    /// Opens the blocks, first extending the index to cover `extent`.
    pub fn open(shared: &'a Shared, slot: &'a Slot, extent: Extent) -> Result<Self, ReadError> {
        catch_up(shared, slot, extent)?;
        Ok(Self { shared, slot, pending: None, windows: None, fault: RefCell::default() })
    }

    /// Includes the blocks of pending transactions.
    pub fn with(self, pending: &'a PendingState) -> Self {
        Self { pending: Some(pending), ..self }
    }

    /// Reads through a cache, for callers that visit most blocks.
    pub fn through(self, windows: &'a RefCell<ReadCache>) -> Self {
        Self { windows: Some(windows), ..self }
    }

    /// Converts a tree error, reporting the underlying read failure if there was one.
    pub fn explain(&self, error: TreeError) -> ReadError {
        self.fault.borrow_mut().take().unwrap_or(ReadError::Tree(error))
    }

    /// Reads a block.
    pub fn get(&self, cid: &Cid) -> Result<Bytes, ReadError> {
        match self.block(cid) {
            Some(block) => Ok(block),
            None => Err(self.fault.borrow_mut().take().unwrap_or(ReadError::NoBlock(*cid))),
        }
    }

    fn extent(&self) -> Extent {
        self.shared.state().accounts.get(&self.slot.id).map(|account| account.blocks).unwrap_or_default()
    }

    /// The index file in use.
    pub fn index_file(&self) -> Option<Arc<IndexFile>> {
        lock(&self.slot.index).as_ref().and_then(Index::file)
    }

    /// Runs a query with the index file, or without if that is unusable.
    pub fn query<T>(&self, mut query: impl FnMut(Option<&IndexFile>) -> Result<T, IndexError>) -> Result<T, ReadError> {
        loop {
            let file = self.index_file();
            match (query(file.as_deref()), file) {
                (Ok(found), _) => return Ok(found),
                // The indexer has replaced the file meanwhile.
                (Err(_), Some(file)) if !self.index_file().is_some_and(|now| Arc::ptr_eq(&now, &file)) => {}
                (Err(IndexError::File(error)), Some(_)) => self.discard_file(&mut lock(&self.slot.index), &error)?,
                (Err(IndexError::File(error)), None) => return Err(ReadError::Damaged(error.to_string())),
                (Err(IndexError::Tree(error)), _) => return Err(self.explain(error)),
                (Err(IndexError::Read(error)), _) => return Err(error),
            }
        }
    }

    /// Replaces an index whose file is unusable by scanning the blocks, and has the file rebuilt.
    fn discard_file(&self, index: &mut Option<Index>, error: &io::Error) -> Result<(), ReadError> {
        let id = self.slot.id;
        tracing::warn!(event = "index_discarded", account = id.0, %error, "an account's index file is unusable and will be rebuilt; no data was lost");
        // A file that stays is discarded again at its next use.
        drop(self.shared.disk.remove(&self.shared.paths.index(id)));
        lock(&self.shared.lost_indexes).insert(id);
        let extent = self.extent();
        scan(self.shared, id, index.insert(Index::new(extent.front)), extent)
    }

    fn look_up<T>(&self, find: impl Fn(&mut Index) -> io::Result<Option<T>>) -> Option<T> {
        let mut index = lock(&self.slot.index);
        let error = match find(index.as_mut()?) {
            Ok(found) => return found,
            Err(error) => error,
        };
        if let Err(fault) = self.discard_file(&mut index, &error) {
            self.fault.borrow_mut().get_or_insert(fault);
            return None;
        }
        find(index.as_mut()?).ok()?
    }

    fn location(&self, cid: &Cid) -> Option<BlockLocation> {
        self.look_up(|index| index.get(cid))
    }

    /// As [`Index::known_below`].
    pub fn known_below(&self, rev: Tid) -> Option<u64> {
        self.look_up(|index| index.known_below(rev))
    }

    /// The commits of [`Index::commits_from`] with their offsets, for as long as they can be read.
    pub fn commits_from(&self, rev: Tid) -> impl Iterator<Item = (Commit, u64)> {
        let front = self.extent().front;
        let entries = self.look_up(|index| index.commits_from(rev).map(Some)).unwrap_or_default();
        entries.into_iter().map_while(move |(_, packed)| {
            let location = Some(BlockLocation::unpack(packed)).filter(|location| location.offset >= front)?;
            let section = self.shared.read_unverified(row_object(self.slot.id), location.range())?;
            let cid = Cid::from_bytes(section.get(..CID_BYTES)?).ok()?;
            let block = Some(section.slice(CID_BYTES..)).filter(|block| cid.names(block))?;
            Some((Commit::decode(block).ok()?, location.offset))
        })
    }

    /// Whether the block is stored before `offset`.
    pub fn is_stored_below(&self, cid: &Cid, offset: u64) -> bool {
        self.location(cid).is_some_and(|location| location.offset < offset)
    }

    fn fetch(&self, cid: &Cid, location: BlockLocation) -> Result<Bytes, StoreReadError> {
        if self.windows.is_none()
            && let Some(block) = read_alone(self.shared, self.slot.id, cid, location)
        {
            return Ok(block);
        }
        let object = row_object(self.slot.id);
        let range = location.range();
        let section = match self.windows {
            None => self.shared.read(object, range)?,
            Some(windows) => windows.borrow_mut().read(self.shared, object, range)?,
        };
        // The index holds only a short hash, so compare the full CID.
        let (name, block) = (section.slice(..CID_BYTES), section.slice(CID_BYTES..));
        if name[..] != cid.to_bytes() {
            return Err(StoreReadError::Released);
        }
        if !cid.names(&block) {
            return Err(StoreReadError::Corrupt(format!("block {cid} does not match its CID")));
        }
        Ok(block)
    }
}

impl Blocks for AccountBlocks<'_> {
    fn block(&self, cid: &Cid) -> Option<Bytes> {
        if let Some(block) = self.pending.and_then(|pending| pending.block(cid)) {
            return Some(block);
        }
        // Retry once, because compaction may have moved the block.
        for _ in 0..2 {
            match self.location(cid).map(|location| self.fetch(cid, location)) {
                None => break,
                Some(Ok(block)) => return Some(block),
                Some(Err(StoreReadError::Released)) => {}
                Some(Err(fault)) => {
                    self.fault.borrow_mut().get_or_insert(fault.into());
                    return None;
                }
            }
            let extent = self.shared.state().accounts.get(&self.slot.id).map(|account| account.blocks);
            if let Some(Err(error)) = extent.map(|extent| catch_up(self.shared, self.slot, extent)) {
                self.fault.borrow_mut().get_or_insert(error);
                return None;
            }
        }
        None
    }

    fn block_bytes(&self, cid: &Cid) -> Option<usize> {
        self.location(cid).map(|location| location.length as usize)
    }
}

/// Reads a block without its neighbors. Its CID verifies it, in place of the store's checksum over all of them.
fn read_alone(shared: &Shared, id: AccountId, cid: &Cid, location: BlockLocation) -> Option<Bytes> {
    let section = shared.read_unverified(row_object(id), location.range())?;
    section.starts_with(&cid.to_bytes()).then(|| section.slice(CID_BYTES..)).filter(|block| cid.names(block))
}

/// The checksum of an account's last bytes before `end`. A bad read only makes an index file look outdated.
pub(crate) fn end_checksum(shared: &Shared, id: AccountId, end: u64) -> Option<u32> {
    let bytes = shared.read_unverified(row_object(id), end.checked_sub(END_BYTES)?..end)?;
    Some(crc32c::crc32c(&bytes))
}

/// Opens the account's index file, if it describes the start of `extent`.
pub(crate) fn load_index_file(shared: &Shared, id: AccountId, extent: Extent) -> Option<Arc<IndexFile>> {
    // The verification of a stopped PDS trusts no cache.
    if extent.end - extent.front < INDEXED_BYTES_MIN || shared.storage.link().is_none() {
        return None;
    }
    let file = IndexFile::open(&shared.disk, shared.paths.index(id)).ok()?;
    let covered = &file.coverage;
    if covered.range.start != extent.front || covered.range.end > extent.end {
        return None;
    }
    // After a restore, the same offsets may hold another history.
    let location = BlockLocation::unpack(file.get(Table::Blocks, short_hash(&covered.commit)).ok()?.pop()?);
    read_alone(shared, id, &covered.commit, location)?;
    (end_checksum(shared, id, covered.range.end)? == covered.end_checksum).then(|| Arc::new(file))
}

fn load_index(shared: &Shared, id: AccountId, extent: Extent) -> Index {
    let stored = load_index_file(shared, id, extent).and_then(|file| Index::with_file(file).ok());
    if stored.is_none() && extent.end - extent.front >= INDEXED_BYTES_MIN {
        lock(&shared.lost_indexes).insert(id);
    }
    stored.unwrap_or_else(|| Index::new(extent.front))
}

/// Indexes the blocks that were appended to an account's object since the last call.
fn catch_up(shared: &Shared, slot: &Slot, extent: Extent) -> Result<(), ReadError> {
    let mut index = lock(&slot.index);
    scan(shared, slot.id, index.get_or_insert_with(|| load_index(shared, slot.id, extent)), extent)
}

fn scan(shared: &Shared, id: AccountId, index: &mut Index, extent: Extent) -> Result<(), ReadError> {
    index.release(extent.front);
    while index.end < extent.end {
        // The read starts at a section boundary. A partial section at its end is read again.
        let want = SCAN_BYTES.min(extent.end - index.end);
        let bytes = shared.read(row_object(id), index.end..index.end + want);
        let bytes = match bytes {
            Ok(bytes) => bytes,
            // Compaction or erasure released this range concurrently. The account row already reflects that.
            Err(StoreReadError::Released) => return Ok(()),
            Err(fault) => return Err(fault.into()),
        };
        let complete_len = complete_sections_len(&bytes);
        if complete_len == 0 {
            return Err(ReadError::Damaged(format!("no block at offset {} of account {}", index.end, id.0)));
        }
        index.add(&bytes[..complete_len]).map_err(|error| ReadError::Damaged(error.to_string()))?;
    }
    Ok(())
}

/// The total length of the complete CAR sections at the start of `bytes`.
fn complete_sections_len(bytes: &[u8]) -> usize {
    let sections = highwater_repo::car::Sections::new(bytes);
    sections.map_while(Result::ok).last().map_or(0, |(_, range)| range.end)
}

/// The tree of the account's latest durable commit.
pub(crate) fn tree(shared: &Shared, slot: &Slot, account: &Account) -> Result<Tree, ReadError> {
    let Some(head) = account.head else { return Ok(Tree::new()) };
    if let Some(tree) = lock(&slot.tree).as_ref().filter(|tree| tree.name() == Some(head.data)) {
        return Ok(tree.clone());
    }
    let blocks = AccountBlocks::open(shared, slot, account.blocks)?;
    let tree = Tree::open(head.data, &blocks).map_err(|error| blocks.explain(error))?;
    // This may overwrite a newer cached tree. That is harmless, because lookups check the root CID.
    *lock(&slot.tree) = Some(tree.clone());
    Ok(tree)
}
