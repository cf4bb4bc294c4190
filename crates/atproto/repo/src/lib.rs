//! AT Protocol repositories: records in a Merkle search tree whose root the account signs.
//!
//! # Purpose
//! Defines the exact encoding of records, trees and commits, applies writes, and verifies a commit from its own blocks.
//! The caller stores blocks, orders commits and publishes them.
//!
//! # Modules
//! - [`cid`], [`data`]: content identifiers; the data model in CBOR and JSON
//! - [`mst`]: the tree, with edits, range scans, proofs, inversion and traversal
//! - [`mod@write`]: turns writes into a signed commit, and enforces all size limits
//! - [`commit`], [`key`]: commits and signing keys
//! - [`car`], [`export`]: CAR files and repository exports
//! - [`tid`], [`syntax`]: revisions and identifier syntax
//! - [`record`], [`lexicon`]: validation of records, without and with a schema
//!
//! # Invariants
//! The same records give the same tree in any insertion order. Only the canonical encoding is accepted. A tree edit is
//! atomic. All sizes are checked before a commit is signed. A commit's blocks suffice to invert it.
//!
//! # Must not depend on
//! Any workspace crate other than `base`; clocks, entropy or files. Other implementations of the protocol are used only
//! in tests.

pub mod car;
pub mod cid;
pub mod commit;
pub mod data;
pub mod export;
pub mod key;
pub mod lexicon;
pub mod mst;
pub mod record;
pub mod syntax;
pub mod tid;
pub mod write;

pub use cid::{Cid, Codec};
pub use commit::Commit;
pub use data::Value;
pub use mst::{Blocks, Tree};
pub use tid::Tid;
