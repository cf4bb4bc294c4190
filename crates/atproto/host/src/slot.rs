//! Each account's in-memory state, its *slot*: pending transactions, the cached tree and the block index.
//!
//! A transaction builds on those queued before it, without waiting for them to be durable. It is *settled* once it is
//! committed or rejected. A rejection starts a new *generation*, and the account's transactions that are still pending
//! from the old one are rejected too.

use crate::backlinks::Backlinks;
use crate::index::Index;
use crate::key_cache::KeyCache;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_pds::{Account, AccountId, blob};
use highwater_repo::{Cid, Tree};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Tree layers cached from the root down: about 85 nodes of four keys, or half of an account's 100 KB budget.
pub(crate) const TREE_LAYERS: u32 = 4;

/// The state protected by an account's transaction lock.
#[derive(Debug, Default)]
pub(crate) struct TransactionState {
    /// The generation that `pending` belongs to.
    pub generation: u64,
    pub pending: Option<PendingState>,
}

#[derive(Debug)]
pub(crate) struct PendingState {
    pub row: Account,
    /// Loaded on demand.
    pub tree: Option<Tree>,
    /// The blocks of pending transactions, by transaction number.
    pub blocks: VecDeque<(u64, BTreeMap<Cid, Bytes>)>,
    /// The blob changes of pending transactions, by transaction number.
    pub blobs: VecDeque<(u64, Vec<blob::Change>)>,
}

impl PendingState {
    /// Looks up a block of a pending transaction.
    pub fn block(&self, cid: &Cid) -> Option<Bytes> {
        self.blocks.iter().rev().find_map(|(_, blocks)| blocks.get(cid).cloned())
    }

    /// The total size of the pending blocks.
    fn bytes(&self) -> u64 {
        let blocks = self.blocks.iter().flat_map(|(_, blocks)| blocks.values());
        blocks.map(|block| block.len() as u64).sum()
    }

    /// Drops the data of transactions up to number `settled`.
    pub fn settle(&mut self, settled: u64) {
        while self.blocks.front().is_some_and(|(transaction, _)| *transaction <= settled) {
            self.blocks.pop_front();
        }
        while self.blobs.front().is_some_and(|(transaction, _)| *transaction <= settled) {
            self.blobs.pop_front();
        }
    }
}

/// An account's in-memory state.
#[derive(Debug)]
pub(crate) struct Slot {
    pub id: AccountId,
    /// Held while a transaction is built and queued.
    pub transaction_state: Mutex<TransactionState>,
    /// The number of transactions queued so far. Changed only while holding `transaction_state`.
    pub queued: AtomicU64,
    /// The number of transactions committed or rejected so far.
    pub settled: AtomicU64,
    /// Incremented after a rejection. Pending transactions of older generations depend on the rejected one.
    pub generation: AtomicU64,
    /// The writer's view of `generation`. It is published once earlier transactions have been applied.
    pub writer_generation: AtomicU64,
    /// The cached tree of the latest durable commit.
    pub tree: Mutex<Option<Tree>>,
    pub index: Mutex<Option<Index>>,
    pub key: KeyCache,
    /// Used only under the lock of `transaction_state`. It includes pending transactions.
    pub backlinks: Mutex<Backlinks>,
    /// The number of running exports. They prevent compaction.
    pub exports: AtomicUsize,
    /// Whether a compaction, an import or the indexer is working on the account.
    pub compacting: AtomicBool,
    /// After a failed compaction, the object size at which to retry.
    pub compaction_retry_bytes: AtomicU64,
    /// The number of urgent transactions being retried.
    pub retrying: AtomicUsize,
    /// A logical timestamp for LRU eviction.
    pub used: AtomicU64,
}

/// Locks a mutex and ignores poisoning. The protected data is reloaded or revalidated on each use.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

impl Slot {
    pub fn new(id: AccountId) -> Self {
        Self {
            id,
            transaction_state: Mutex::default(),
            queued: AtomicU64::new(0),
            settled: AtomicU64::new(0),
            generation: AtomicU64::new(0),
            writer_generation: AtomicU64::new(0),
            tree: Mutex::default(),
            index: Mutex::default(),
            key: KeyCache::default(),
            backlinks: Mutex::default(),
            exports: AtomicUsize::new(0),
            compacting: AtomicBool::new(false),
            compaction_retry_bytes: AtomicU64::new(0),
            retrying: AtomicUsize::new(0),
            used: AtomicU64::new(0),
        }
    }

    /// Whether an urgent transaction is being retried.
    pub fn is_retrying(&self) -> bool {
        self.retrying.load(Ordering::Acquire) > 0
    }

    /// Whether every queued transaction has completed.
    pub fn is_settled(&self) -> bool {
        // Load `settled` first. While the caller holds `transaction_state`, nothing new can be queued.
        self.settled.load(Ordering::Acquire) == self.queued.load(Ordering::Acquire)
    }
}

/// While this exists, the account accepts only urgent transactions: restrictions such as locking or erasing it.
#[derive(Debug)]
pub(crate) struct RetryGuard(Arc<Slot>);

impl RetryGuard {
    pub fn of(slot: &Arc<Slot>) -> Self {
        slot.retrying.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(slot))
    }
}

impl Drop for RetryGuard {
    fn drop(&mut self) {
        self.0.retrying.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The in-memory state of all accounts.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    slots: Mutex<BTreeMap<AccountId, Arc<Slot>>>,
    uses: AtomicU64,
}

/// The approximate maximum size of a tree of [`TREE_LAYERS`] layers.
const TREE_BYTES: u64 = 50_000;

impl Slots {
    pub fn get(&self, id: AccountId) -> Arc<Slot> {
        let mut slots = lock(&self.slots);
        let slot = slots.entry(id).or_insert_with(|| Arc::new(Slot::new(id)));
        slot.used.store(self.uses.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        Arc::clone(slot)
    }

    /// Adds newly written blocks to the account's index, if it is loaded, up to date and not locked. Otherwise the next
    /// reader catches up.
    pub fn note_blocks(&self, id: AccountId, offset: u64, sections: &[u8]) {
        let slot = lock(&self.slots).get(&id).cloned();
        let Some(mut index) = slot.as_ref().and_then(|slot| slot.index.try_lock().ok()) else { return };
        if let Some(known) = index.as_mut().filter(|index| index.end == offset)
            && known.add(sections).is_err()
        {
            *index = None;
        }
    }

    /// Drops pending data that is now durable, then evicts the least recently used accounts down to `bytes_max`.
    /// Returns the memory still in use.
    pub fn trim(&self, bytes_max: u64) -> u64 {
        let mut slots: Vec<Arc<Slot>> = lock(&self.slots).values().cloned().collect();
        slots.sort_unstable_by_key(|slot| std::cmp::Reverse(slot.used.load(Ordering::Relaxed)));
        let mut total = 0;
        for slot in slots {
            // Skip accounts that are in use.
            let (Ok(mut transaction_state), Ok(mut index), Ok(mut tree)) =
                (slot.transaction_state.try_lock(), slot.index.try_lock(), slot.tree.try_lock())
            else {
                continue;
            };
            let settled = slot.settled.load(Ordering::Acquire);
            let pending_bytes = transaction_state.pending.as_mut().map_or(0, |pending| {
                pending.settle(settled);
                pending.bytes()
            });
            let trees = u64::from(tree.is_some()) + u64::from(transaction_state.pending.is_some());
            let mut backlinks = lock(&slot.backlinks);
            let bytes = index.as_ref().map_or(0, Index::bytes) + trees * TREE_BYTES + pending_bytes + backlinks.bytes();
            if total + bytes > bytes_max && slot.is_settled() && slot.exports.load(Ordering::Relaxed) == 0 {
                *index = None;
                *tree = None;
                backlinks.clear();
                transaction_state.pending = None;
            } else {
                total += bytes;
            }
        }
        total
    }
}
