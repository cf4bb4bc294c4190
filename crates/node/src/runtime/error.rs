//! Errors that stop a partition or prevent it from opening.

use crate::replication::MembershipError;
use highwater_base::codec::DecodeError;
use highwater_store::{LookupError, OpenError};

/// Why a partition cannot load its state or apply an entry. Messages are shown after the partition's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PartitionError {
    #[error("cannot open its store: {0}")]
    OpenStore(#[from] OpenError),
    #[error("{0}")]
    Load(String),
    #[error("its checkpoint is corrupt: {0}")]
    CorruptCheckpoint(DecodeError),
    #[error("cannot read its index: {0}")]
    ReadIndex(#[from] LookupError),
    #[error("its index holds a corrupt record: {0}")]
    CorruptIndexRecord(DecodeError),
    #[error("committed entry {index} is not in the WAL")]
    MissingEntry { index: u64 },
    #[error("entry {index} is not a valid command: {source}")]
    InvalidCommand { index: u64, source: DecodeError },
    #[error("entry {index} is not a valid record: {source}")]
    InvalidRecord { index: u64, source: DecodeError },
    #[error("entry {index} cannot be applied: {reason}")]
    Inconsistent { index: u64, reason: String },
    #[error(transparent)]
    InvalidMembership(#[from] MembershipError),
}

/// A partition's status keeps the reason for a failure as text.
impl From<PartitionError> for String {
    fn from(error: PartitionError) -> Self {
        error.to_string()
    }
}
