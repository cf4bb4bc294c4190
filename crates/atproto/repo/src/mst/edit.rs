//! Inserts and removes keys in the Merkle search tree.

use super::node::{Leaf, Node};
use super::tree::{Subtree, Tree};
use super::{Blocks, TreeError, layer_of};
use crate::cid::Cid;

type Child = Option<Subtree>;

/// The context of one insertion or removal.
struct Edit<'a> {
    key: &'a str,
    layer: u32,
    blocks: &'a dyn Blocks,
}

impl Tree {
    /// Sets a key's value and returns the previous one.
    /// # Errors
    /// A block is missing or invalid. The tree is unchanged.
    pub fn put(&mut self, key: &str, value: Cid, blocks: &dyn Blocks) -> Result<Option<Cid>, TreeError> {
        let edit = Edit { key, layer: layer_of(key), blocks };
        let root = self.root.load(self.layer, blocks);
        let empty = matches!(&root, Ok(node) if node.is_empty());
        let (node, layer, before) = if empty {
            (Node { left: None, leaves: vec![Leaf::new(key, value, None)] }, edit.layer, None)
        } else if edit.layer <= self.layer {
            let (node, before) = edit.put(Some(&self.root), self.layer, value)?;
            (node, self.layer, before)
        } else {
            let (left, right) = edit.split(Some(&self.root), self.layer)?;
            let (left, right) = (self.raise_to_layer(left, edit.layer - 1), self.raise_to_layer(right, edit.layer - 1));
            (Node { left, leaves: vec![Leaf::new(key, value, right)] }, edit.layer, None)
        };
        if before != Some(value) {
            self.layer = layer;
            self.root = Subtree::edited(node).expect("it has a key");
        }
        Ok(before)
    }

    /// Removes a key and returns its value.
    /// # Errors
    /// A block is missing or invalid. The tree is unchanged.
    pub fn remove(&mut self, key: &str, blocks: &dyn Blocks) -> Result<Option<Cid>, TreeError> {
        let edit = Edit { key, layer: layer_of(key), blocks };
        if edit.layer > self.layer || self.root.load(self.layer, blocks)?.is_empty() {
            return Ok(None);
        }
        let Some((mut root, value)) = edit.remove(Some(&self.root), self.layer)? else { return Ok(None) };
        let mut layer = self.layer;
        // Replace a root without keys by its child.
        while let Some(subtree) = &root {
            let node = subtree.load(layer, blocks)?;
            if !node.leaves.is_empty() {
                break;
            }
            root = node.left.clone();
            layer -= 1;
        }
        *self = root.map_or_else(Self::default, |root| Self { root, layer });
        Ok(Some(value))
    }

    /// Wraps part of the root in empty nodes up to `layer`, because links may not skip a layer.
    fn raise_to_layer(&self, part: Child, layer: u32) -> Child {
        (self.layer..layer).fold(part, |part, _| Subtree::edited(Node { left: part, leaves: Vec::new() }))
    }
}

impl Edit<'_> {
    fn load(&self, subtree: Option<&Subtree>, layer: u32) -> Result<Node, TreeError> {
        subtree.map_or_else(|| Ok(Node::default()), |subtree| Ok((*subtree.load(layer, self.blocks)?).clone()))
    }

    fn put(&self, subtree: Option<&Subtree>, layer: u32, value: Cid) -> Result<(Node, Option<Cid>), TreeError> {
        let mut node = self.load(subtree, layer)?;
        let before = match node.search(self.key) {
            Ok(at) => Some(std::mem::replace(&mut node.leaves[at].value, value)),
            Err(at) if layer == self.layer => {
                let (left, right) = self.split(node.gap(at), layer.saturating_sub(1))?;
                node.set_gap(at, left);
                node.leaves.insert(at, Leaf::new(self.key, value, right));
                None
            }
            Err(at) => {
                let (child, before) = self.put(node.gap(at), layer - 1, value)?;
                node.set_gap(at, Subtree::edited(child));
                before
            }
        };
        Ok((node, before))
    }

    /// Returns the subtree without the key, and the key's value, or `None` if the key is absent.
    fn remove(&self, subtree: Option<&Subtree>, layer: u32) -> Result<Option<(Child, Cid)>, TreeError> {
        let Some(subtree) = subtree else { return Ok(None) };
        let mut node = self.load(Some(subtree), layer)?;
        let value = match node.search(self.key) {
            Ok(at) => {
                let joined = self.join(node.gap(at), node.gap(at + 1), layer.saturating_sub(1))?;
                node.set_gap(at, joined);
                node.leaves.remove(at).value
            }
            Err(_) if layer == self.layer => return Ok(None),
            Err(at) => {
                let Some((child, value)) = self.remove(node.gap(at), layer - 1)? else { return Ok(None) };
                node.set_gap(at, child);
                value
            }
        };
        Ok(Some((Subtree::edited(node), value)))
    }

    /// Splits a subtree into the parts before and after the key.
    fn split(&self, subtree: Option<&Subtree>, layer: u32) -> Result<(Child, Child), TreeError> {
        let Some(subtree) = subtree else { return Ok((None, None)) };
        let mut lower = self.load(Some(subtree), layer)?;
        let at = lower.search(self.key).unwrap_or_else(|at| at);
        let (left, right) = self.split(lower.gap(at), layer.saturating_sub(1))?;
        // A subtree that is entirely on one side is unchanged and keeps its CID.
        match (at, left.is_none(), right.is_none()) {
            (0, true, _) => return Ok((None, Some(subtree.clone()))),
            (at, _, true) if at == lower.leaves.len() => return Ok((Some(subtree.clone()), None)),
            _ => {}
        }
        let upper = Node { left: right, leaves: lower.leaves.split_off(at) };
        lower.set_gap(at, left);
        Ok((Subtree::edited(lower), Subtree::edited(upper)))
    }

    /// Merges two adjacent subtrees.
    fn join(&self, left: Option<&Subtree>, right: Option<&Subtree>, layer: u32) -> Result<Child, TreeError> {
        let (Some(left), Some(right)) = (left, right) else { return Ok(left.or(right).cloned()) };
        let (mut node, mut other) = (self.load(Some(left), layer)?, self.load(Some(right), layer)?);
        let end = node.leaves.len();
        let middle = self.join(node.gap(end), other.left.as_ref(), layer.saturating_sub(1))?;
        node.set_gap(end, middle);
        node.leaves.append(&mut other.leaves);
        Ok(Subtree::edited(node))
    }
}
