//! Replaces a deactivated account's repository with one from a CAR file.
//!
//! Blocks are logged as they arrive, in any order, and nothing refers to them yet. At the end the whole tree is read
//! back and checked, and one transaction moves the head and the blob references. Compaction releases the blocks of an
//! import that never finished.

use crate::blocks::AccountBlocks;
use crate::change::commit_blocks;
use crate::error::{CommitError, ReadError, Refused};
use crate::host::Host;
use crate::indexer;
use crate::read_cache::ReadCache;
use crate::slot::Slot;
use crate::transaction::{Built, Submission, Transaction, run_transaction};
use highwater_pds::restore::REV_AHEAD_MICROS_MAX;
use highwater_pds::{Account, Caller, Draft, Fact, Head, Part, blob, identity};
use highwater_repo::commit::{self, Fresh};
use highwater_repo::key::PublicKey;
use highwater_repo::mst::{Step, TreeError, Walk};
use highwater_repo::syntax::is_record_key;
use highwater_repo::{Cid, Commit, Tid, Tree, Value, car, data};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The size limit of a CAR file, and of the records that its tree lists: about five million posts.
pub const IMPORT_BYTES_MAX: u64 = 2 << 30;
/// The limit on blocks. Each takes 16 bytes of the account's index in memory.
const BLOCKS_MAX: u64 = 8_000_000;
/// The limit on blob references, which the last transaction holds at up to 150 bytes each.
const REFERENCES_MAX: usize = 100_000;
/// Bytes per transaction, small enough not to delay other writes.
const CHUNK_BYTES: usize = 512 << 10;
/// How long to wait for a compaction, or for a checkpoint to make space in the WAL.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSES_MAX: usize = 300;

/// An import in progress. Dropping it leaves the repository unchanged.
pub struct Import {
    host: Host,
    caller: Caller,
    slot: Arc<Slot>,
    /// The head when the import began.
    base: Head,
    purpose: Purpose,
    /// The revision of the commit block that precedes the imported blocks.
    marker: Tid,
    revisions: Revisions,
    reader: car::Reader,
    commit: Option<Commit>,
    chunk: Vec<u8>,
    bytes: u64,
    blocks: u64,
}

/// The revisions that a replaced server stored beside a repository.
#[derive(Debug, Clone, Default)]
pub struct Revisions {
    /// A commit below this one is signed again above it, because consumers ignore a revision that falls.
    pub floor: Option<Tid>,
    /// The revision that last wrote each record with blobs, by path.
    pub records: BTreeMap<String, Tid>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The account moves here, and gets a new signing key.
    Move,
    /// The account keeps its key, and relays already have its commit.
    Takeover,
}

fn invalid(what: impl std::fmt::Display) -> Refused {
    Refused::Invalid(format!("cannot import the repository, and nothing was changed: {what}"))
}

/// The head of an account that may import.
fn importable(row: &Account, purpose: Purpose) -> Result<Head, Refused> {
    let head = row.head.filter(|_| match purpose {
        Purpose::Move => row.standing.deactivated && row.is_plc(),
        Purpose::Takeover => row.standing.until_first_write,
    });
    head.ok_or_else(|| invalid("only a deactivated did:plc account can import"))
}

/// Signs a commit with a revision just above `rev`. Later revisions on the account's old server stay above it, so that
/// server can serve a diff from there.
fn sign_after(open_transaction: &Transaction<'_>, rev: Tid, data: Cid) -> Result<Fresh, Refused> {
    let signer = open_transaction.signer(open_transaction.key()?);
    let rev = Tid::after(Some(rev).max(signer.rev_min), 0, signer.clock_id);
    Ok(commit::fresh(open_transaction.row().did.clone(), rev, data, signer.key))
}

impl Host {
    /// Starts an import. This and the calls of [`Import`] block.
    /// # Errors
    /// The account is active, or another import of it is running.
    pub fn begin_import(&self, caller: Caller) -> Result<Import, Refused> {
        self.begin_import_for(caller, Purpose::Move)
    }

    pub(crate) fn begin_import_for(&self, caller: Caller, purpose: Purpose) -> Result<Import, Refused> {
        let preparing = run_transaction(&self.shared, &caller, Refused::NoAccount, |open_transaction| {
            let base = importable(open_transaction.row(), purpose)?;
            let marker = sign_after(open_transaction, base.rev, base.data)?;
            Ok(Built::nothing(open_transaction, (base, marker)))
        });
        let (base, marker) = self.wait(preparing)?;
        // A compaction would release the imported blocks, because the head does not refer to them yet.
        let slot = self.shared.slots.get(caller.account);
        let mut pauses = 0;
        while slot.compacting.swap(true, Ordering::AcqRel) {
            pauses += 1;
            if pauses > PAUSES_MAX {
                return Err(CommitError::Busy.into());
            }
            self.shared.storage.sleep(PAUSE);
        }
        // This keeps the block index in memory.
        slot.exports.fetch_add(1, Ordering::AcqRel);
        Ok(Import {
            host: self.clone(),
            caller,
            slot,
            base,
            purpose,
            marker: marker.commit.rev,
            revisions: Revisions::default(),
            reader: car::Reader::new(),
            commit: None,
            // An incremental export sends what is stored after the next commit block, so a commit block must precede
            // the imported blocks.
            chunk: marker.archive[marker.stored].to_vec(),
            bytes: 0,
            blocks: 0,
        })
    }
}

impl Import {
    /// Keeps the revisions of the replaced server.
    pub fn inherit_revisions(&mut self, revisions: Revisions) {
        self.revisions = revisions;
    }

    /// Takes the next bytes of the CAR file.
    /// # Errors
    /// The file is invalid, too large or of another DID.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Refused> {
        self.bytes += bytes.len() as u64;
        self.reader.push(bytes);
        while let Some((cid, block)) = self.reader.block().map_err(invalid)? {
            self.blocks += 1;
            if self.bytes > IMPORT_BYTES_MAX || self.blocks > BLOCKS_MAX {
                return Err(invalid(format!("it exceeds {IMPORT_BYTES_MAX} bytes or {BLOCKS_MAX} blocks")));
            }
            if self.reader.roots().and_then(<[Cid]>::first) == Some(&cid) {
                self.commit = Some(self.check_commit(Commit::decode(block).map_err(invalid)?)?);
                continue;
            }
            car::put_block(&mut self.chunk, &cid, &block);
            if self.chunk.len() >= CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn row(&self) -> Result<Account, Refused> {
        self.host.state(|state| state.accounts.get(&self.caller.account).cloned()).ok_or(Refused::NoAccount)
    }

    fn check_commit(&self, commit: Commit) -> Result<Commit, Refused> {
        if commit.did != self.row()?.did {
            return Err(invalid(format!("it belongs to {}", commit.did)));
        }
        // In a takeover, relays may already have that revision.
        if self.purpose == Purpose::Move && commit.rev.micros() > self.host.now().0 + REV_AHEAD_MICROS_MAX {
            return Err(invalid(format!("its revision {} is in the future", commit.rev)));
        }
        Ok(commit)
    }

    fn flush(&mut self) -> Result<(), Refused> {
        let sections = std::mem::take(&mut self.chunk).into();
        let part = Part::Copied { account: self.caller.account, sections, front: None };
        let store = || {
            run_transaction(&self.host.shared, &self.caller, Refused::NoAccount, |open_transaction| {
                importable(open_transaction.row(), self.purpose)?;
                let draft = Draft::new(open_transaction.at).part(part.clone());
                Ok(Built { draft, submission: Submission::default(), output: () })
            })
        };
        for _ in 0..PAUSES_MAX {
            match self.host.wait(store()) {
                Err(Refused::Unsettled(CommitError::Full | CommitError::Busy)) => self.host.shared.storage.sleep(PAUSE),
                stored => return stored,
            }
        }
        self.host.wait(store())
    }

    /// Checks the tree and makes it the account's repository.
    /// # Errors
    /// A block is missing or invalid, or the account has changed since the import began.
    pub fn finish(mut self) -> Result<(), Refused> {
        std::mem::take(&mut self.reader).finish().map_err(invalid)?;
        let commit = self.commit.take().ok_or_else(|| invalid("the CAR file lacks its root commit"))?;
        if !self.chunk.is_empty() {
            self.flush()?;
        }
        let (tree, references) = self.verify(commit.data)?;
        while references.len() > REFERENCES_MAX && self.store_some_references(&references, commit.rev)? {}
        let id = self.caller.account;
        let switching = run_transaction(&self.host.shared, &self.caller, Refused::NoAccount, |open_transaction| {
            if importable(open_transaction.row(), self.purpose)?.commit != self.base.commit {
                return Err(invalid("the account changed meanwhile; try again"));
            }
            open_transaction.backlinks().clear();
            let (rev, head) = self.new_head(open_transaction, &commit)?;
            let changes = self.blob_changes(open_transaction, &references, rev)?;
            let draft = Draft::new(open_transaction.at).part(head);
            let draft = changes.into_iter().map(|change| Fact::Blob(id, change)).fold(draft, Draft::fact);
            let submission = Submission { tree: Some(tree), blocks: commit_blocks(&draft), ..Submission::default() };
            Ok(Built { draft, submission, output: () })
        });
        self.host.wait(switching)?;
        indexer::update(&self.host.shared, &self.slot);
        Ok(())
    }

    fn blob_changes(
        &self,
        open_transaction: &Transaction<'_>,
        references: &BTreeSet<(Cid, String)>,
        rev: Tid,
    ) -> Result<Vec<blob::Change>, Refused> {
        let mut changes = open_transaction.blobs().imported(references, rev).map_err(invalid)?;
        for change in &mut changes {
            if let blob::Change::Referenced(_, path, added) = change {
                *added = self.revisions.records.get(path).copied().unwrap_or(rev);
            }
        }
        Ok(changes)
    }

    /// Only for an account that is still hidden. Returns whether more references are missing.
    fn store_some_references(&self, references: &BTreeSet<(Cid, String)>, rev: Tid) -> Result<bool, Refused> {
        let id = self.caller.account;
        let storing = run_transaction(&self.host.shared, &self.caller, Refused::NoAccount, |open_transaction| {
            let mut changes = self.blob_changes(open_transaction, references, rev)?;
            if changes.len() <= REFERENCES_MAX {
                return Ok(Built::nothing(open_transaction, false));
            }
            changes.truncate(REFERENCES_MAX);
            changes.pop_if(|change| matches!(change, blob::Change::Awaited(_)));
            let facts = changes.into_iter().map(|change| Fact::Blob(id, change));
            let draft = facts.fold(Draft::new(open_transaction.at), Draft::fact);
            Ok(Built { draft, submission: Submission::default(), output: true })
        });
        self.host.wait(storing)
    }

    /// A takeover keeps the commit if the account's key signed it and no revision falls. Otherwise the same tree is
    /// signed again.
    fn new_head(&self, open_transaction: &Transaction<'_>, commit: &Commit) -> Result<(Tid, Part), Refused> {
        let row = open_transaction.row();
        let floor = self.revisions.floor.unwrap_or(Tid::MIN);
        let is_kept = self.purpose == Purpose::Takeover
            && commit.rev >= floor
            && commit.rev > self.marker
            && PublicKey::parse(&row.key.public).is_ok_and(|key| commit.verify(&key).is_ok());
        if !is_kept {
            let fresh = sign_after(open_transaction, commit.rev.max(self.marker).max(floor), commit.data)?;
            return Ok((fresh.commit.rev, identity::unannounced(row, &fresh)));
        }
        let (cid, block) = commit.block();
        let mut sections = Vec::new();
        car::put_block(&mut sections, &cid, &block);
        let head = Head { commit: cid, rev: commit.rev, data: commit.data, sent: true };
        Ok((commit.rev, Part::Alone { account: row.id, head, sections: sections.into() }))
    }

    /// Reads every node and record of the tree from storage, and collects the blob references.
    fn verify(&self, root: Cid) -> Result<(Tree, BTreeSet<(Cid, String)>), Refused> {
        let extent = self.row()?.blocks;
        let windows = RefCell::new(ReadCache::new(extent.front..extent.end));
        let blocks = AccountBlocks::open(&self.host.shared, &self.slot, extent)?.through(&windows);
        let unreadable = |error: ReadError| match error {
            ReadError::Tree(_) | ReadError::NoBlock(_) => invalid(error),
            other => other.into(),
        };
        let broken = |error: TreeError| unreadable(blocks.explain(error));
        // An older node could not serve a record that is outside the data model.
        let decode = if self.host.supports_v8() { data::decode_lenient } else { data::decode };
        let tree = Tree::open(root, &blocks).map_err(broken)?;
        let (mut walk, mut references, mut bytes) = (Walk::new(&tree), BTreeSet::new(), 0);
        while let Some(step) = walk.next(&blocks).map_err(broken)? {
            let Step::Record(path, cid) = step else { continue };
            let block = blocks.get(&cid).map_err(unreadable)?;
            bytes += block.len() as u64;
            let record = decode(block).map_err(|error| invalid(format!("the record {path}: {error}")))?;
            // The syntax of collection names was once looser, so only the record key is checked.
            let has_key = path.split_once('/').is_some_and(|(_, rkey)| is_record_key(rkey));
            if !has_key || !matches!(record, Value::Map(_)) {
                return Err(invalid(format!("{path} is not a record")));
            }
            references.extend(blob::referenced(&record).into_iter().map(|blob| (blob, path.to_string())));
            if (references.len() > REFERENCES_MAX && self.purpose == Purpose::Move) || bytes > IMPORT_BYTES_MAX {
                return Err(invalid(format!(
                    "it exceeds {REFERENCES_MAX} blob references or {IMPORT_BYTES_MAX} bytes"
                )));
            }
        }
        Ok((tree, references))
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        self.slot.exports.fetch_sub(1, Ordering::AcqRel);
        self.slot.compacting.store(false, Ordering::Release);
    }
}
