//! Covering proofs: the tree nodes that a consumer needs to invert (undo) a change without the rest of the tree.

use super::tree::{Subtree, Tree};
use super::{Blocks, TreeError};
use crate::cid::Cid;
use bytes::Bytes;
use std::collections::BTreeMap;

impl Tree {
    /// Adds to `proof` the paths to a key and to both its neighbours. The tree must be sealed.
    ///
    /// Removing a key joins its neighbours' subtrees along their facing edges, and inserting one splits the nodes on
    /// its path. Both touch exactly these nodes.
    /// # Errors
    /// A block is missing or invalid.
    pub fn cover(&self, key: &str, blocks: &dyn Blocks, proof: &mut BTreeMap<Cid, Bytes>) -> Result<(), TreeError> {
        cover(&self.root, self.layer, key, blocks, proof)
    }
}

fn cover(
    subtree: &Subtree,
    layer: u32,
    key: &str,
    blocks: &dyn Blocks,
    proof: &mut BTreeMap<Cid, Bytes>,
) -> Result<(), TreeError> {
    let node = subtree.load(layer, blocks)?;
    proof.entry(subtree.name()).or_insert_with(|| node.encode(Subtree::name).into());
    let (before, after) = match node.search(key) {
        Ok(at) => (node.gap(at), node.gap(at + 1)),
        Err(at) => (node.gap(at), None),
    };
    for child in before.into_iter().chain(after) {
        cover(child, layer - 1, key, blocks, proof)?;
    }
    Ok(())
}
