//! The Merkle search tree (MST), which maps record paths to CIDs under one root hash.
//!
//! A key's hash determines its layer, so the same records give the same tree in any insertion order. A [`Tree`] is
//! persistent: it shares unchanged nodes with its predecessors and loads nodes on demand.
//!
//! Source: atproto repository specification, "MST Structure".

mod cover;
mod diff;
mod edit;
mod invert;
mod node;
mod records;
mod tree;
mod walk;

pub use diff::Difference;
pub use invert::{InvertError, invert};
pub use node::NodeError;
pub use records::{Order, Records};
pub use tree::{Proof, Tree};
pub use walk::{Step, Walk};

use crate::cid::Cid;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use thiserror::Error;

/// The length limit of a key, which is `collection/record-key`.
pub const KEY_BYTES_MAX: usize = 1024;

/// The limit on keys per node.
///
/// A random key ends its node with probability 1/4, so a node of 100 keys has probability below 10^-12. A larger node
/// comes from deliberately chosen keys, and slows every later read and write. Depth needs no limit, because no key is
/// above layer 128.
pub const ENTRIES_MAX: usize = 1024;

/// A source of blocks.
pub trait Blocks {
    /// Returns a block, or `None` if it is unavailable. It may need to be fetched first.
    fn block(&self, cid: &Cid) -> Option<Bytes>;

    /// Returns a block's size, or `None` if it is unavailable.
    fn block_bytes(&self, cid: &Cid) -> Option<usize> {
        self.block(cid).map(|block| block.len())
    }
}

impl Blocks for BTreeMap<Cid, Bytes> {
    fn block(&self, cid: &Cid) -> Option<Bytes> {
        self.get(cid).cloned()
    }
}

/// Why a tree could not be traversed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TreeError {
    /// A block is missing.
    #[error("block {0} is missing")]
    Missing(Cid),
    /// A block is not a valid node for its position.
    #[error("block {0} is not a valid repository tree node: {1}")]
    Node(Cid, NodeError),
}

/// A key's layer: the number of leading zero bit pairs in its hash. Layer 0 is the bottom.
#[must_use]
pub fn layer_of(key: &str) -> u32 {
    let digest: [u8; 32] = Sha256::digest(key.as_bytes()).into();
    let zero_bytes = digest.iter().take_while(|byte| **byte == 0).count();
    let rest = digest.get(zero_bytes).map_or(0, |byte| byte.leading_zeros() / 2);
    zero_bytes as u32 * 4 + rest
}

/// Whether `text` is a valid key of the form `collection/record-key`.
#[must_use]
pub fn is_key(text: &str) -> bool {
    text.len() <= KEY_BYTES_MAX
        && text
            .split_once('/')
            .is_some_and(|(kind, key)| crate::syntax::is_nsid(kind) && crate::syntax::is_record_key(key))
}

#[cfg(test)]
mod tests;
