//! Traverses a Merkle search tree in the order of a CAR export.

use super::tree::{Subtree, Tree};
use super::{Blocks, NodeError, TreeError};
use crate::cid::Cid;
use bytes::Bytes;
use std::sync::Arc;

/// The next item of a traversal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A node, before its contents.
    Node(Cid, Bytes),
    /// A record, in key order.
    Record(Arc<str>, Cid),
}

/// An item on the traversal stack.
#[derive(Clone)]
enum Pending {
    Subtree(Subtree, u32),
    /// A key, its value and the CID of its node.
    Record(Arc<str>, Cid, Cid),
}

/// A pre-order traversal of a sealed tree, with records in key order. A reader that gets blocks in this order needs to
/// keep only one path.
///
/// It verifies each node's layer and the order of keys across the whole tree.
#[derive(Clone)]
pub struct Walk {
    pending: Vec<Pending>,
    last: Option<Arc<str>>,
}

impl Walk {
    /// Starts at the root.
    #[must_use]
    pub fn new(tree: &Tree) -> Self {
        Self { pending: vec![Pending::Subtree(tree.root.clone(), tree.layer)], last: None }
    }

    /// Returns the next item, or `None` at the end.
    /// # Errors
    /// A block is missing or invalid. The call can be retried.
    pub fn next(&mut self, blocks: &dyn Blocks) -> Result<Option<Step>, TreeError> {
        match self.pending.last() {
            None => Ok(None),
            Some(Pending::Record(key, value, node)) => {
                let (key, value) = (Arc::clone(key), *value);
                self.in_order(&key, *node)?;
                self.pending.pop();
                self.last = Some(Arc::clone(&key));
                Ok(Some(Step::Record(key, value)))
            }
            Some(Pending::Subtree(subtree, layer)) => {
                let (subtree, layer) = (subtree.clone(), *layer);
                let (node, block) = subtree.load_block(layer, blocks)?;
                let (name, below) = (subtree.name(), layer.saturating_sub(1));
                self.pending.pop();
                for leaf in node.leaves.iter().rev() {
                    self.pending.extend(leaf.right.clone().map(|right| Pending::Subtree(right, below)));
                    self.pending.push(Pending::Record(Arc::clone(&leaf.key), leaf.value, name));
                }
                self.pending.extend(node.left.clone().map(|left| Pending::Subtree(left, below)));
                Ok(Some(Step::Node(name, block)))
            }
        }
    }

    /// Skips the next subtrees, without loading them, for as long as they are `known`.
    pub fn skip(&mut self, known: impl Fn(&Cid) -> bool) {
        while let Some(Pending::Subtree(subtree, _)) = self.pending.last()
            && known(&subtree.name())
        {
            self.pending.pop();
        }
    }

    /// The size of the traversal stack, which is all that the walk keeps in memory.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    fn in_order(&self, key: &str, node: Cid) -> Result<(), TreeError> {
        match &self.last {
            Some(last) if **last >= *key => Err(TreeError::Node(node, NodeError::Order)),
            _ => Ok(()),
        }
    }
}
