//! The handle of a Merkle search tree, and its lazily loaded subtrees.
//!
//! An edited node has no CID until the tree is *sealed*, which encodes and hashes all edited nodes. A key's hash
//! determines its *layer*, the height of its node above the bottom of the tree.

use super::node::{Leaf, Node};
use super::{Blocks, ENTRIES_MAX, NodeError, TreeError, layer_of};
use crate::cid::{Cid, Codec};
use bytes::Bytes;
use std::sync::Arc;

/// A subtree: its CID, its loaded node, or both. An edited subtree has no CID until it is sealed.
#[derive(Debug, Clone)]
pub(super) struct Subtree {
    name: Option<Cid>,
    node: Option<Arc<Node>>,
}

impl Subtree {
    /// A subtree that is not loaded.
    pub fn stored(name: Cid) -> Self {
        Self { name: Some(name), node: None }
    }

    /// A newly edited subtree, or `None` for an empty node.
    pub fn edited(node: Node) -> Option<Self> {
        (!node.is_empty()).then(|| Self { name: None, node: Some(Arc::new(node)) })
    }

    /// Loads the node, which must belong to `layer`.
    pub fn load(&self, layer: u32, blocks: &dyn Blocks) -> Result<Arc<Node>, TreeError> {
        match (&self.node, self.name) {
            (Some(node), _) => Ok(Arc::clone(node)),
            (None, Some(name)) => Ok(fetch(name, layer, blocks)?.0),
            (None, None) => unreachable!("a subtree is named or in memory"),
        }
    }

    /// Loads the node and its block. The subtree must be sealed.
    pub fn load_block(&self, layer: u32, blocks: &dyn Blocks) -> Result<(Arc<Node>, Bytes), TreeError> {
        match &self.node {
            Some(node) => Ok((Arc::clone(node), node.encode(Self::name).into())),
            None => fetch(self.name(), layer, blocks),
        }
    }

    /// The CID of a sealed subtree.
    pub fn name(&self) -> Cid {
        self.name.expect("children are sealed before their parent")
    }

    fn is_crowded(&self) -> bool {
        let Some(node) = self.node.as_ref().filter(|_| self.name.is_none()) else { return false };
        node.leaves.len() > ENTRIES_MAX || node.children().any(Self::is_crowded)
    }

    /// Computes the CIDs of edited nodes, children first, and collects their blocks.
    fn seal(&mut self, new_blocks: &mut Vec<(Cid, Bytes)>) -> Cid {
        if let Some(name) = self.name {
            return name;
        }
        let node = Arc::make_mut(self.node.as_mut().expect("a node without a CID is loaded"));
        for child in node.left.iter_mut().chain(node.leaves.iter_mut().filter_map(|leaf| leaf.right.as_mut())) {
            child.seal(new_blocks);
        }
        let block = Bytes::from(node.encode(Subtree::name));
        let name = Cid::of(Codec::DagCbor, &block);
        new_blocks.push((name, block));
        self.name = Some(name);
        name
    }

    /// Whether any sealed nodes are loaded below the top `layers`.
    fn has_loaded_below(&self, layers: u32) -> bool {
        let Some(node) = self.node.as_ref().filter(|node| self.name.is_some() && !node.is_empty()) else {
            return false;
        };
        layers == 0 || node.children().any(|child| child.has_loaded_below(layers - 1))
    }

    /// Unloads sealed nodes below the top `layers`. A subtree without any is not touched, because it may be shared.
    fn unload_below(&mut self, layers: u32) {
        if !self.has_loaded_below(layers) {
            return;
        }
        if layers == 0 {
            self.node = None;
        } else if let Some(node) = &mut self.node {
            let node = Arc::make_mut(node);
            for child in node.left.iter_mut().chain(node.leaves.iter_mut().filter_map(|leaf| leaf.right.as_mut())) {
                child.unload_below(layers - 1);
            }
        }
    }
}

/// Loads a node without checking its layer.
fn fetch_any_layer(name: Cid, blocks: &dyn Blocks) -> Result<(Node, Bytes), TreeError> {
    if name.codec() != Codec::DagCbor {
        return Err(TreeError::Missing(name));
    }
    let block = blocks.block(&name).ok_or(TreeError::Missing(name))?;
    let node = Node::decode(block.clone()).map_err(|error| TreeError::Node(name, error))?;
    Ok((node, block))
}

/// Loads a node and checks that it is valid at `layer`.
fn fetch(name: Cid, layer: u32, blocks: &dyn Blocks) -> Result<(Arc<Node>, Bytes), TreeError> {
    let (node, block) = fetch_any_layer(name, blocks)?;
    node.check(layer).map_err(|error| TreeError::Node(name, error))?;
    Ok((Arc::new(node), block))
}

/// A proof of a key's presence or absence, verifiable against the root CID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// The key's value.
    pub value: Option<Cid>,
    /// The nodes on the path to the key's position, root first.
    pub nodes: Vec<(Cid, Bytes)>,
}

/// A map from record paths to CIDs. Clones are cheap and share unchanged nodes.
///
/// An operation that fails on a missing or invalid block changes nothing, so the caller can fetch the block and retry.
#[derive(Debug, Clone)]
pub struct Tree {
    pub(super) root: Subtree,
    /// The root's layer.
    pub(super) layer: u32,
}

impl Default for Tree {
    fn default() -> Self {
        Self { root: Subtree { name: None, node: Some(Arc::default()) }, layer: 0 }
    }
}

impl Tree {
    /// Creates an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the tree with this root.
    /// # Errors
    /// The root is missing or invalid. A root without keys may not have a child.
    pub fn open(root: Cid, blocks: &dyn Blocks) -> Result<Self, TreeError> {
        let (node, _) = fetch_any_layer(root, blocks)?;
        let layer = node.leaves.first().map_or(0, |leaf| layer_of(&leaf.key));
        if !node.is_empty() {
            let checked = if node.leaves.is_empty() { Err(NodeError::Layer) } else { node.check(layer) };
            checked.map_err(|error| TreeError::Node(root, error))?;
        }
        Ok(Self { root: Subtree { name: Some(root), node: Some(Arc::new(node)) }, layer })
    }

    /// Looks up a key.
    /// # Errors
    /// A block is missing or invalid.
    pub fn get(&self, key: &str, blocks: &dyn Blocks) -> Result<Option<Cid>, TreeError> {
        let wanted = layer_of(key);
        let (mut subtree, mut layer) = (self.root.clone(), self.layer);
        while layer >= wanted {
            let node = subtree.load(layer, blocks)?;
            match node.search(key) {
                Ok(at) => return Ok(Some(node.leaves[at].value)),
                Err(_) if layer == wanted => return Ok(None),
                Err(at) => match node.gap(at) {
                    Some(child) => (subtree, layer) = (child.clone(), layer - 1),
                    None => return Ok(None),
                },
            }
        }
        Ok(None)
    }

    /// Builds a proof of a key's presence or absence. The tree must be sealed.
    /// # Errors
    /// A block is missing or invalid.
    pub fn prove(&self, key: &str, blocks: &dyn Blocks) -> Result<Proof, TreeError> {
        let (mut subtree, mut layer) = (self.root.clone(), self.layer);
        let mut proof = Proof { value: None, nodes: Vec::new() };
        loop {
            let (node, block) = subtree.load_block(layer, blocks)?;
            proof.nodes.push((subtree.name(), block));
            let at = match node.search(key) {
                Ok(at) => return Ok(Proof { value: Some(node.leaves[at].value), ..proof }),
                Err(at) => at,
            };
            // Continue below the key's own layer, because not every verifier knows that it cannot be there.
            let Some(child) = node.gap(at) else { return Ok(proof) };
            subtree = child.clone();
            layer = layer.saturating_sub(1);
        }
    }

    /// Whether a node that was edited since the last seal holds more than [`ENTRIES_MAX`] keys.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.root.is_crowded()
    }

    /// Computes the CIDs of all nodes edited since the last call. Returns the root CID and the new blocks, children
    /// first.
    pub fn seal(&mut self) -> (Cid, Vec<(Cid, Bytes)>) {
        let mut new_blocks = Vec::new();
        let name = self.root.seal(&mut new_blocks);
        (name, new_blocks)
    }

    /// The root CID, or `None` if the tree has unsealed edits.
    #[must_use]
    pub fn name(&self) -> Option<Cid> {
        self.root.name
    }

    /// Unloads sealed nodes below the top `layers`.
    pub fn keep_layers(&mut self, layers: u32) {
        self.root.unload_below(layers);
    }
}

impl Leaf {
    pub fn new(key: &str, value: Cid, right: Option<Subtree>) -> Self {
        Self { key: Arc::from(key), value, right }
    }
}
