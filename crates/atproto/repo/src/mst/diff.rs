//! Compares two Merkle search trees, reading only the nodes that they do not share.

use super::tree::{Subtree, Tree};
use super::{Blocks, TreeError};
use crate::cid::Cid;
use std::collections::{BTreeMap, BTreeSet};

/// A node or record that only one of two trees has. An updated record is both removed and added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference<'a> {
    /// Whether it is in the newer tree.
    pub is_added: bool,
    /// The record's key, or `None` for a node.
    pub key: Option<&'a str>,
    /// Its CID.
    pub cid: Cid,
}

impl Tree {
    /// Visits every difference from `old` to this tree, in no particular order. Both must be sealed. Without `old`,
    /// everything is added.
    /// # Errors
    /// A block is missing or invalid, or `visit` failed.
    pub fn diff<E: From<TreeError>>(
        &self,
        old: Option<&Self>,
        blocks: &dyn Blocks,
        mut visit: impl FnMut(Difference<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let named = |subtree: &Subtree| (subtree.name(), subtree.clone());
        let mut old_nodes = BTreeMap::new();
        let mut new_nodes = Vec::new();
        // A node or key has the same layer in every tree, so each layer is compared by itself.
        for layer in (0..=self.layer.max(old.map_or(0, |old| old.layer))).rev() {
            old_nodes.extend(old.filter(|old| old.layer == layer).map(|old| named(&old.root)));
            if self.layer == layer {
                new_nodes.push(self.root.clone());
            }
            new_nodes.retain(|subtree| old_nodes.remove(&subtree.name()).is_none());
            let mut old_records = BTreeSet::new();
            for (cid, subtree) in std::mem::take(&mut old_nodes) {
                visit(Difference { is_added: false, key: None, cid })?;
                let node = subtree.load(layer, blocks)?;
                old_nodes.extend(node.children().map(named));
                old_records.extend(node.leaves.iter().map(|leaf| (leaf.key.clone(), leaf.value)));
            }
            for subtree in std::mem::take(&mut new_nodes) {
                visit(Difference { is_added: true, key: None, cid: subtree.name() })?;
                let node = subtree.load(layer, blocks)?;
                new_nodes.extend(node.children().cloned());
                for leaf in &node.leaves {
                    let is_shared = old_records.remove(&(leaf.key.clone(), leaf.value));
                    if !is_shared {
                        visit(Difference { is_added: true, key: Some(&leaf.key), cid: leaf.value })?;
                    }
                }
            }
            for (key, cid) in old_records {
                visit(Difference { is_added: false, key: Some(&key), cid })?;
            }
        }
        Ok(())
    }
}
