//! CAR exports of a whole repository or of one record's proof.

use crate::car;
use crate::cid::Cid;
use crate::mst::{Blocks, Step, Tree, TreeError, Walk};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Streams a repository as a CAR file: the commit, then the tree in pre-order with records in key order. Both the
/// writer and a reader need to keep only one tree path in memory.
///
/// Source: atproto repository specification, "CAR File Serialization".
#[derive(Clone)]
pub struct Export {
    /// The header and the commit, until they are emitted.
    beginning: Option<Vec<u8>>,
    walk: Walk,
    /// A record whose block has not been emitted yet.
    record: Option<Cid>,
}

impl Export {
    /// Starts an export of a commit and its tree, which must be sealed (every node has its CID).
    #[must_use]
    pub fn new(commit: &Cid, block: &Bytes, tree: &Tree) -> Self {
        Self { beginning: Some(car::archive(commit, [(commit, block)])), walk: Walk::new(tree), record: None }
    }

    /// Appends whole sections until `out` has `bytes_min` bytes or the export ends. Returns whether more may follow.
    /// # Errors
    /// A block is missing or invalid. The output so far is valid, and the call can be retried.
    pub fn fill(&mut self, out: &mut Vec<u8>, bytes_min: usize, blocks: &dyn Blocks) -> Result<bool, TreeError> {
        self.fill_unknown(out, bytes_min, blocks, |_| false)
    }

    /// Like [`Self::fill`], but omits blocks that the reader already has. A `known` node implies its whole subtree.
    /// This implements `since` in `com.atproto.sync.getRepo`.
    /// # Errors
    /// As [`Self::fill`].
    pub fn fill_unknown(
        &mut self,
        out: &mut Vec<u8>,
        bytes_min: usize,
        blocks: &dyn Blocks,
        known: impl Fn(&Cid) -> bool,
    ) -> Result<bool, TreeError> {
        if let Some(beginning) = self.beginning.take() {
            out.extend(beginning);
        }
        while out.len() < bytes_min {
            if let Some(cid) = self.record {
                car::put_block(out, &cid, &blocks.block(&cid).ok_or(TreeError::Missing(cid))?);
                self.record = None;
            }
            self.walk.skip(&known);
            match self.walk.next(blocks)? {
                Some(Step::Node(cid, block)) => car::put_block(out, &cid, &block),
                Some(Step::Record(_, cid)) => self.record = Some(cid).filter(|cid| !known(cid)),
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Builds the CAR file for `com.atproto.sync.getRecord`, which proves a record's presence or absence. It holds the
/// commit, the path to the key and the record.
/// # Errors
/// A block is missing or invalid.
pub fn record(commit: &Cid, block: &Bytes, tree: &Tree, key: &str, blocks: &dyn Blocks) -> Result<Vec<u8>, TreeError> {
    let proof = tree.prove(key, blocks)?;
    let mut out = car::archive(commit, [(commit, block)]);
    for (cid, block) in &proof.nodes {
        car::put_block(&mut out, cid, block);
    }
    if let Some(cid) = proof.value {
        car::put_block(&mut out, &cid, &blocks.block(&cid).ok_or(TreeError::Missing(cid))?);
    }
    Ok(out)
}

/// Returns the CID and size of every node and record reachable from the tree.
/// # Errors
/// A block is missing or invalid.
pub fn reachable(tree: &Tree, blocks: &dyn Blocks) -> Result<BTreeMap<Cid, usize>, TreeError> {
    let (mut walk, mut found) = (Walk::new(tree), BTreeMap::new());
    while let Some(step) = walk.next(blocks)? {
        match step {
            Step::Node(cid, block) => found.insert(cid, block.len()),
            Step::Record(_, cid) => {
                let bytes = blocks.block_bytes(&cid).ok_or(TreeError::Missing(cid))?;
                found.insert(cid, bytes)
            }
        };
    }
    Ok(found)
}
