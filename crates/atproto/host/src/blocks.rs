//! Looks up an account's repository blocks by CID.
//!
//! Each account has one append-only object in the store, which holds its blocks as CAR sections (length, CID, bytes).
//! An in-memory index of their offsets is built on first use and extended as the object grows.

use crate::error::ReadError;
use crate::index::{BlockLocation, Index};
use crate::read_cache::ReadCache;
use crate::shared::{Shared, StoreReadError, row_object};
use crate::slot::{PendingState, Slot, lock};
use bytes::Bytes;
use highwater_pds::Account;
use highwater_pds::account::Extent;
use highwater_repo::cid::CID_BYTES;
use highwater_repo::mst::TreeError;
use highwater_repo::{Blocks, Cid, Tid, Tree};
use std::cell::RefCell;

/// Bytes read at a time when building the block index.
const SCAN_BYTES: u64 = 4 << 20;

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

    fn location(&self, cid: &Cid) -> Option<BlockLocation> {
        lock(&self.slot.index).as_ref().and_then(|index| index.get(cid))
    }

    /// As [`Index::known_below`].
    pub fn known_below(&self, rev: Tid) -> Option<u64> {
        lock(&self.slot.index).as_ref().and_then(|index| index.known_below(rev))
    }

    /// Whether the block is stored before `offset`.
    pub fn is_stored_below(&self, cid: &Cid, offset: u64) -> bool {
        self.location(cid).is_some_and(|location| location.offset < offset)
    }

    fn fetch(&self, cid: &Cid, location: BlockLocation) -> Result<Bytes, StoreReadError> {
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

/// Indexes the blocks that were appended to an account's object since the last call.
fn catch_up(shared: &Shared, slot: &Slot, extent: Extent) -> Result<(), ReadError> {
    let mut index = lock(&slot.index);
    let index = index.get_or_insert_with(|| Index::new(extent.front));
    index.release(extent.front);
    while index.end < extent.end {
        // The read starts at a section boundary. A partial section at its end is read again.
        let want = SCAN_BYTES.min(extent.end - index.end);
        let bytes = shared.read(row_object(slot.id), index.end..index.end + want);
        let bytes = match bytes {
            Ok(bytes) => bytes,
            // Compaction or erasure released this range concurrently. The account row already reflects that.
            Err(StoreReadError::Released) => return Ok(()),
            Err(fault) => return Err(fault.into()),
        };
        let complete_len = complete_sections_len(&bytes);
        if complete_len == 0 {
            return Err(ReadError::Damaged(format!("no block at offset {} of account {}", index.end, slot.id.0)));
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
