//! Repository compaction: rewrites an account's live blocks so that dead ones can be released.
//!
//! A compaction is a series of ordinary transactions that copy the latest commit's blocks in export order. The last one
//! releases everything stored before the compaction began. Concurrent writes are stored after that point.

use crate::blocks::{AccountBlocks, tree};
use crate::error::{CommitError, ReadError};
use crate::indexer;
use crate::pending::{Pending, pending};
use crate::queue::QueuedTransaction;
use crate::read_cache::ReadCache;
use crate::shared::Shared;
use crate::slot::{Slot, lock};
use crate::transaction::current_row;
use highwater_pds::{Account, AccountId, Draft, Part};
use highwater_repo::mst::{Step, TreeError, Walk};
use highwater_repo::{Blocks as _, car};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Bytes per transaction, small enough not to delay other writes.
const CHUNK_BYTES: usize = 1 << 20;

/// Polling interval while waiting for WAL space.
const PAUSE: Duration = Duration::from_millis(10);

/// Why a compaction was abandoned. Blocks already copied stay duplicated until the next attempt.
enum CompactionError {
    Read(ReadError),
    Commit(CommitError),
    /// The account was erased or compacted concurrently, or the PDS moved to another node.
    Changed,
}

impl From<ReadError> for CompactionError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Unavailable(_) => Self::Changed,
            error => Self::Read(error),
        }
    }
}

/// Marks an account as being compacted until the last transaction completes.
struct CompactionGuard(Arc<Slot>);

impl Drop for CompactionGuard {
    fn drop(&mut self) {
        self.0.compacting.store(false, Ordering::Release);
    }
}

/// Compacts the account if it still needs it and no export is running.
pub(crate) fn compact(shared: &Arc<Shared>, id: AccountId, may_wait: bool) {
    let slot = shared.slots.get(id);
    if slot.compacting.swap(true, Ordering::AcqRel) {
        return;
    }
    let claim = CompactionGuard(Arc::clone(&slot));
    // An export that starts later is safe: its blocks are either copied or newer.
    let row = shared.state().accounts.get(&id).cloned();
    let due = |row: &Account| {
        needs_compaction(&row.blocks)
            && row.blocks.end >= slot.compaction_retry_bytes.load(Ordering::Relaxed)
            && slot.exports.load(Ordering::Acquire) == 0
    };
    let Some(row) = row.filter(due) else { return };
    // A failed attempt makes the next one costlier, so wait until the object has doubled before retrying.
    let beyond = row.blocks.end + (row.blocks.end - row.blocks.front);
    slot.compaction_retry_bytes.store(beyond, Ordering::Relaxed);
    match copy(shared, &slot, &row, (claim, may_wait)) {
        Ok(()) => lock(&shared.stats).compactions += 1,
        Err(CompactionError::Changed) => {}
        Err(CompactionError::Commit(why)) => {
            tracing::info!(event = "compaction_put_off", account = id.0, %why, "repository compaction did not complete; no data was lost");
        }
        Err(CompactionError::Read(error)) => {
            tracing::error!(event = "compaction_failed", account = id.0, %error, "repository compaction did not complete; no data was lost");
        }
    }
}

type Waiting = Pending<Result<(), CommitError>>;

/// One compaction attempt.
struct Compaction<'a> {
    shared: &'a Arc<Shared>,
    slot: &'a Arc<Slot>,
    row: &'a Account,
    /// Rejects the remaining transactions if one fails. Otherwise the last would release blocks that were not copied.
    chain: Arc<AtomicBool>,
}

fn copy(
    shared: &Arc<Shared>,
    slot: &Arc<Slot>,
    row: &Account,
    (claim, may_wait): (CompactionGuard, bool),
) -> Result<(), CompactionError> {
    let Some(head) = row.head.filter(|_| !row.standing.erased) else { return Ok(()) };
    let copying = Compaction { shared, slot, row, chain: Arc::default() };
    let front = row.blocks.end;
    // Queries start from the index file's tree, so that must be the tree whose blocks are kept.
    if AccountBlocks::open(shared, slot, row.blocks)?.index_file().is_some() {
        indexer::update_to(shared, slot, row);
    }
    let tree = tree(shared, slot, row)?;
    let windows = RefCell::new(ReadCache::new(row.blocks.front..row.blocks.end));
    let blocks = AccountBlocks::open(shared, slot, row.blocks)?.through(&windows);
    let chunk_bytes = CHUNK_BYTES.min(shared.options.log.segment_bytes as usize / 4);
    let (mut chunk, mut seen) = (Vec::with_capacity(chunk_bytes), BTreeSet::new());
    car::put_block(&mut chunk, &head.commit, &blocks.get(&head.commit)?);
    let mut walk = Walk::new(&tree);
    while let Some(step) = walk.next(&blocks).map_err(|error| blocks.explain(error))? {
        match step {
            Step::Node(cid, block) => car::put_block(&mut chunk, &cid, &block),
            // Several keys may refer to the same record.
            Step::Record(_, cid) if seen.insert(cid) => match blocks.block(&cid) {
                Some(block) => car::put_block(&mut chunk, &cid, &block),
                None => return Err(blocks.explain(TreeError::Missing(cid)).into()),
            },
            Step::Record(..) => {}
        }
        if chunk.len() >= chunk_bytes {
            let waiting = copying.submit(std::mem::take(&mut chunk), None)?;
            if may_wait {
                waiting.wait().map_err(CompactionError::Commit)?;
                wait_for_log(shared);
            }
        }
    }
    let waiting = copying.submit(chunk, Some((front, claim)))?;
    if may_wait { waiting.wait().map_err(CompactionError::Commit) } else { Ok(()) }
}

/// Waits until a checkpoint has shortened the WAL, so that compaction does not starve writes.
fn wait_for_log(shared: &Shared) {
    while shared.is_wal_long.load(Ordering::Acquire) && shared.queue.ended().is_none() {
        std::thread::sleep(PAUSE);
    }
}

impl Compaction<'_> {
    fn submit(&self, sections: Vec<u8>, last: Option<(u64, CompactionGuard)>) -> Result<Waiting, CompactionError> {
        let Self { shared, slot, row, .. } = self;
        let (sender, waiting) = pending(|| Err(CommitError::Stopped("the PDS writer has stopped".into())));
        {
            // Hold the account lock so that an erasure is ordered either before this check or after this transaction.
            let transaction_state = lock(&slot.transaction_state);
            let now = current_row(shared, slot, &transaction_state);
            if !now.is_some_and(|now| !now.standing.erased && now.blocks.front == row.blocks.front) {
                return Err(CompactionError::Changed);
            }
            let (front, claim) = last.map_or((None, None), |(front, claim)| (Some(front), Some(claim)));
            let part = Part::Copied { account: row.id, sections: sections.into(), front };
            let draft = Draft::new(shared.now()).part(part);
            let slot = Arc::clone(slot);
            let done = Box::new(move |result: Result<(), CommitError>| {
                if claim.is_some() && result.is_ok() {
                    slot.compaction_retry_bytes.store(0, Ordering::Relaxed);
                }
                drop(claim);
                sender.send(result);
            });
            let chain = Some(Arc::clone(&self.chain));
            let transaction =
                QueuedTransaction { slot: None, chain, draft, fallback: None, urgent: false, tree: None, done };
            shared.queue.push(transaction).map_err(CompactionError::Commit)?;
        }
        Ok(waiting)
    }
}

/// Compaction is due when an account's blocks exceed twice their last compacted size by this much.
const COMPACTION_SLACK_BYTES: u64 = 1 << 20;

pub(crate) fn needs_compaction(blocks: &highwater_pds::account::Extent) -> bool {
    blocks.end - blocks.front > 2 * blocks.compacted_bytes + COMPACTION_SLACK_BYTES
}
