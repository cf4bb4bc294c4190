//! Applies writes to a tree and builds the signed commit with its CAR file.

use crate::car;
use crate::cid::{Cid, Codec};
use crate::commit::Commit;
use crate::key::SigningKey;
use crate::mst::{Blocks, ENTRIES_MAX, Tree, TreeError, is_key};
use crate::syntax::Did;
use crate::tid::Tid;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use thiserror::Error;

/// The record size limit.
pub const RECORD_BYTES_MAX: usize = 1_000_000;
/// The limit on operations per commit.
pub const OPERATIONS_MAX: usize = 200;
/// The size limit of a commit's CAR file.
pub const COMMIT_BLOCKS_BYTES_MAX: usize = 2_000_000;
/// The size limit of a commit block: a 2,048-byte DID and about 200 bytes for the rest.
const COMMIT_BLOCK_BYTES_MAX: usize = 2_304;

/// A change to one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Create a record with this encoding.
    Create(Bytes),
    /// Replace the record.
    Update(Bytes),
    /// Delete the record.
    Delete,
}

/// One write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The path, `collection/record-key`.
    pub path: String,
    /// The change.
    pub change: Change,
}

/// One operation of a commit, as sent on the firehose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The key.
    pub path: String,
    /// The new record's CID.
    pub cid: Option<Cid>,
    /// The previous record's CID.
    pub previous: Option<Cid>,
}

/// Why writes were rejected. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WriteError {
    /// A path is invalid.
    #[error("{0:?} is not a valid record path")]
    Key(String),
    /// Two writes have the same path, so they could not be inverted in any order.
    #[error("the commit writes {0} twice")]
    Twice(String),
    /// A create found an existing record.
    #[error("a record already exists at {0}")]
    Exists(String),
    /// An update or delete found no record.
    #[error("there is no record at {0}")]
    Absent(String),
    /// A record exceeds [`RECORD_BYTES_MAX`].
    #[error("the record at {path} has {bytes} bytes, more than {RECORD_BYTES_MAX}")]
    RecordTooLarge {
        /// The key.
        path: String,
        /// Its size.
        bytes: usize,
    },
    /// More than [`OPERATIONS_MAX`] writes, or none.
    #[error("a commit must have 1 to {OPERATIONS_MAX} writes, not {0}")]
    Count(usize),
    /// The commit's CAR file would exceed [`COMMIT_BLOCKS_BYTES_MAX`].
    #[error("the commit would have {bytes} bytes of blocks, more than {COMMIT_BLOCKS_BYTES_MAX}; write less at once")]
    CommitTooLarge {
        /// Its size.
        bytes: usize,
    },
    /// Too many keys would share one tree node.
    #[error("more than {ENTRIES_MAX} keys would share one repository tree node; use other record keys")]
    Crowded,
    /// A block is missing or invalid.
    #[error(transparent)]
    Tree(#[from] TreeError),
}

/// Validated writes that have been applied to a copy of the tree but not signed.
#[derive(Debug, Clone)]
pub struct Unsigned {
    /// The tree after the writes, with the CIDs of all nodes computed.
    pub tree: Tree,
    /// The operations, in order.
    pub operations: Vec<Operation>,
    /// The new nodes and records, without duplicates. A record may already exist under another key.
    pub made: Vec<(Cid, Bytes)>,
    /// The additional nodes needed to invert the operations.
    proof: BTreeMap<Cid, Bytes>,
    data: Cid,
}

/// A signed commit with its blocks and the resulting tree.
#[derive(Debug, Clone)]
pub struct Prepared {
    /// The commit.
    pub commit: Commit,
    /// Its CID.
    pub cid: Cid,
    /// Its block.
    pub block: Bytes,
    /// The CAR file for the firehose: the commit, the new nodes and records, then the nodes needed for inversion.
    pub archive: Bytes,
    /// The range of `archive` that holds exactly the commit and the new blocks. Storing it stores the commit, and
    /// [`car::Sections`] reads it.
    pub stored: Range<usize>,
    /// The tree after it.
    pub tree: Tree,
    /// Its operations.
    pub operations: Vec<Operation>,
    /// The new blocks, without duplicates and without the commit block.
    pub made: Vec<(Cid, Bytes)>,
}

/// Applies writes to a copy of a sealed tree (one whose nodes all have CIDs). All limits are checked here, before
/// signing.
/// # Errors
/// [`WriteError`].
pub fn apply_all(tree: &Tree, writes: &[Write], blocks: &dyn Blocks) -> Result<Unsigned, WriteError> {
    if !(1..=OPERATIONS_MAX).contains(&writes.len()) {
        return Err(WriteError::Count(writes.len()));
    }
    let (mut tree, mut operations, mut made) = (tree.clone(), Vec::with_capacity(writes.len()), Vec::new());
    let mut seen = BTreeSet::new();
    for write in writes {
        if !seen.insert(write.path.as_str()) {
            return Err(WriteError::Twice(write.path.clone()));
        }
        operations.push(apply(&mut tree, write, blocks, &mut made)?);
    }
    if tree.is_crowded() {
        return Err(WriteError::Crowded);
    }
    let (data, nodes) = tree.seal();
    // Inversion needs the new nodes too, and their blocks are already encoded.
    let mut proof: BTreeMap<Cid, Bytes> = nodes.iter().cloned().collect();
    for operation in &operations {
        tree.cover(&operation.path, blocks, &mut proof)?;
    }
    made.extend(nodes);
    // Send a record only once even if two keys refer to it.
    let mut seen = BTreeSet::new();
    made.retain(|(cid, _)| seen.insert(*cid));
    proof.retain(|cid, _| !seen.contains(cid));
    let unsigned = Unsigned { tree, operations, made, proof, data };
    let bytes = unsigned.archive_bytes_max();
    if bytes > COMMIT_BLOCKS_BYTES_MAX { Err(WriteError::CommitTooLarge { bytes }) } else { Ok(unsigned) }
}

/// Applies one write.
fn apply(
    tree: &mut Tree,
    write: &Write,
    blocks: &dyn Blocks,
    made: &mut Vec<(Cid, Bytes)>,
) -> Result<Operation, WriteError> {
    let path = &write.path;
    if !is_key(path) {
        return Err(WriteError::Key(path.clone()));
    }
    let record = match &write.change {
        Change::Create(record) | Change::Update(record) => Some(record),
        Change::Delete => None,
    };
    if let Some(bytes) = record.map(Bytes::len).filter(|bytes| *bytes > RECORD_BYTES_MAX) {
        return Err(WriteError::RecordTooLarge { path: path.clone(), bytes });
    }
    let cid = record.map(|record| Cid::of(Codec::DagCbor, record));
    let previous = match cid {
        Some(cid) => tree.put(path, cid, blocks)?,
        None => tree.remove(path, blocks)?,
    };
    match (&write.change, previous) {
        (Change::Create(_), Some(_)) => return Err(WriteError::Exists(path.clone())),
        (Change::Update(_) | Change::Delete, None) => return Err(WriteError::Absent(path.clone())),
        _ => {}
    }
    if let (Some(cid), Some(record)) = (cid, record) {
        made.push((cid, record.clone()));
    }
    Ok(Operation { path: path.clone(), cid, previous })
}

impl Unsigned {
    /// The root of the tree after the writes.
    #[must_use]
    pub fn data(&self) -> Cid {
        self.data
    }

    fn archive_bytes_max(&self) -> usize {
        let blocks = self.made.iter().map(|(_, block)| block).chain(self.proof.values());
        let sections: usize = blocks.map(|block| car::section_bytes(block.len())).sum();
        car::header(&self.data).len() + car::section_bytes(COMMIT_BLOCK_BYTES_MAX) + sections
    }

    /// Signs the commit.
    #[must_use]
    pub fn commit(self, did: Did, rev: Tid, key: &SigningKey) -> Prepared {
        let Self { tree, operations, made, proof, data } = self;
        let commit = Commit::sign(did, rev, data, key);
        let (cid, block) = commit.block();
        let mut archive = car::header(&cid);
        let start = archive.len();
        car::put_block(&mut archive, &cid, &block);
        for (cid, block) in &made {
            car::put_block(&mut archive, cid, block);
        }
        let stored = start..archive.len();
        for (cid, block) in &proof {
            car::put_block(&mut archive, cid, block);
        }
        Prepared { commit, cid, block, archive: archive.into(), stored, tree, operations, made }
    }
}

#[doc(hidden)]
pub use self::{Unsigned as Staged, apply_all as stage};
