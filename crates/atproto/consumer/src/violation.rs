//! The ways in which a PDS can violate the firehose and sync protocols, as reported by the follower.

use crate::frame::{FrameError, Position};
use highwater_repo::car::CarError;
use highwater_repo::commit::CommitError;
use highwater_repo::data::DataError;
use highwater_repo::mst::{InvertError, TreeError};
use highwater_repo::record::RecordError;
use highwater_repo::syntax::Did;
use highwater_repo::{Cid, Tid};
use thiserror::Error;

/// A violation in a message, a stream or a repository, with its evidence.
///
/// Source: atproto sync specification, "Firehose Validation Best Practices"; atproto event stream specification.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Violation {
    /// The message is malformed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A message arrived after an error frame.
    #[error("{0} arrived after a terminal error frame")]
    AfterError(&'static str),
    /// A sequence number is not above the previous one or the requested cursor.
    #[error("sequence number {told} is not greater than {last}")]
    Sequence {
        /// The number before it.
        last: u64,
        /// Its number.
        told: u64,
    },
    /// A revision from the future.
    #[error("its rev {rev} is {ahead_ms} ms ahead of the clock")]
    Future {
        /// The revision.
        rev: Tid,
        /// How far ahead it is.
        ahead_ms: u64,
    },
    /// A commit of an account that is not active.
    #[error("repository event for an account that is {0}")]
    Inactive(Position),
    /// The blocks are not a valid CAR file.
    #[error("invalid blocks: {0}")]
    Archive(#[from] CarError),
    /// The CAR root is not the commit.
    #[error("the CAR root is {found}, not the commit {told}")]
    Root {
        /// The value in the message.
        told: Cid,
        /// The first root.
        found: Cid,
    },
    /// The commit's block is not among the blocks.
    #[error("the block of commit {0} is missing")]
    CommitMissing(Cid),
    /// A `#sync` has blocks other than the commit.
    #[error("a #sync must contain only the commit block, but has {0} blocks")]
    SyncBlocks(usize),
    /// The commit block is invalid.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The commit belongs to another account.
    #[error("the commit belongs to another account, {signed}")]
    Account {
        /// The commit's DID.
        signed: Did,
    },
    /// The commit has another revision than the message.
    #[error("the commit's rev is {signed}, but the event says {told}")]
    Rev {
        /// The revision in the message.
        told: Tid,
        /// The revision in the signed commit.
        signed: Tid,
    },
    /// The commit's `prev` is not null.
    #[error("the commit's prev is {0}, but must be null")]
    Previous(Cid),
    /// The account's key did not sign the commit, or its signature has a high s.
    #[error("the commit has no valid low-S signature by the account's key")]
    Signature,
    /// A record that was created or updated is not among the blocks.
    #[error("the record {cid} at {path} is missing among the blocks")]
    RecordMissing {
        /// The key.
        path: String,
        /// The record.
        cid: Cid,
    },
    /// A record is not valid in the data model.
    #[error("the record at {path}: {error}")]
    RecordData {
        /// The key.
        path: String,
        /// What is wrong.
        error: DataError,
    },
    /// A record is not valid for its collection.
    #[error("the record at {path}: {error}")]
    Record {
        /// The key.
        path: String,
        /// What is wrong.
        error: RecordError,
    },
    /// A deleted or replaced record is among the blocks.
    #[error("the record {cid}, which is no longer at {path}, is among the blocks")]
    RecordGone {
        /// The key.
        path: String,
        /// The record.
        cid: Cid,
    },
    /// The operations cannot be inverted from the blocks.
    #[error("the operations cannot be inverted: {0}")]
    Inversion(#[from] InvertError),
    /// Inverting the operations does not give the tree in `prevData`.
    #[error("inverting the operations gives {found}, expected {told}")]
    Undone {
        /// The message's `prevData`, or the empty tree if it has none.
        told: Cid,
        /// The result of the inversion.
        found: Cid,
    },
    /// `since` is not the previous revision.
    #[error("since is {}, but the last rev was {}", or_null(told.as_ref()), or_null(held.as_ref()))]
    Since {
        /// The last revision.
        held: Option<Tid>,
        /// The value in the message.
        told: Option<Tid>,
    },
    /// `prevData` is not the previous tree.
    #[error("prevData is {}, but the previous tree root was {held}", or_null(told.as_ref()))]
    PreviousData {
        /// The root of the tree.
        held: Cid,
        /// The value in the message.
        told: Option<Cid>,
    },
    /// A fetched repository's tree is incomplete or invalid.
    #[error("invalid repository: {0}")]
    Tree(#[from] TreeError),
    /// A fetched repository is older than its announced revision.
    #[error("the fetched repository is at {found}, but the firehose announced {told}")]
    Stale {
        /// The announced revision.
        told: Tid,
        /// The fetched revision.
        found: Tid,
    },
}

/// Formats a value, or `null`.
fn or_null(value: Option<&impl ToString>) -> String {
    value.map_or_else(|| "null".to_owned(), ToString::to_string)
}
