//! Inverts a commit's operations using only its own blocks. This lets a consumer verify that the operation list is
//! complete.

use super::{Blocks, Tree, TreeError};
use crate::cid::Cid;
use crate::write::Operation;
use thiserror::Error;

/// Why operations could not be inverted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InvertError {
    /// A required node is missing or invalid.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// The tree does not match an operation's result.
    #[error("the record at {path} does not match the operation's result")]
    Contradiction {
        /// The key.
        path: String,
    },
}

/// Computes the tree root before the operations from the root after them. The commit's own blocks suffice, and the
/// order of operations does not matter.
///
/// Source: atproto sync specification, "Operation inversion".
/// # Errors
/// A node is missing, or an operation does not match the tree.
pub fn invert(after: Cid, operations: &[Operation], blocks: &dyn Blocks) -> Result<Cid, InvertError> {
    let mut tree = Tree::open(after, blocks)?;
    for operation in operations {
        let path = operation.path.as_str();
        let was = match operation.previous {
            Some(previous) => tree.put(path, previous, blocks)?,
            None => tree.remove(path, blocks)?,
        };
        if was != operation.cid {
            return Err(InvertError::Contradiction { path: path.to_owned() });
        }
    }
    Ok(tree.seal().0)
}
