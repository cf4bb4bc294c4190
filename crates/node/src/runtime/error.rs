//! Errors that stop a partition or prevent it from opening.

use crate::api::Retirement;
use crate::replication::MembershipError;
use highwater_base::codec::DecodeError;
use highwater_consensus::RecoveryError;
use highwater_store::{CheckpointError, LookupError, OpenError};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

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
    #[error(transparent)]
    InvalidLog(#[from] RecoveryError),
    #[error(transparent)]
    Retired(Retirement),
    #[error(transparent)]
    WriteCheckpoint(Box<CheckpointError>),
    #[error("its checkpoint is corrupt: the metadata is not of entry {applied}")]
    MetadataMismatch { applied: u64 },
    #[error("its checkpoint is missing")]
    MissingCheckpoint,
    #[error("its first WAL record is missing, and it has no checkpoint")]
    MissingFirstRecord,
    #[error("it has neither a checkpoint nor a first WAL record: its files are missing, or the WAL is another node's")]
    MissingFiles,
    #[error("its WAL record at position {position} is corrupt: {source}")]
    CorruptFrame { position: u64, source: DecodeError },
    #[error("its WAL has a record of kind {0}, which needs a newer version of Highwater")]
    UnknownFrame(u8),
    #[error("the file wal/state was missing or corrupt at a start, so WAL records may be missing")]
    WalStateLost,
    #[error("the end of its WAL is lost: segment {segment}, byte {offset}")]
    WalEndLost { segment: u64, offset: u64 },
    #[error("its WAL is corrupt: segment {segment}, byte {offset}")]
    CorruptWal { segment: u64, offset: u64 },
    #[error("its checkpoint ends at position {checkpointed}, but its WAL begins at {released}")]
    WalGap { checkpointed: u64, released: u64 },
    /// One such error fails every partition, so they share it.
    #[error("cannot read the WAL: {0}")]
    ReadWal(Arc<highwater_wal::ReadError>),
    #[error("cannot read {}: {error}", path.display())]
    ReadDirectory { path: PathBuf, error: io::Error },
    #[error("cannot write its directory: {0}")]
    WriteDirectory(io::Error),
    #[error("its files belong to node {0}")]
    OtherNode(u64),
    #[error("it contains the data of account {0}")]
    OtherAccount(u64),
    #[error("it belongs to a cluster, but the file `member` is missing. See docs/operations/lost-node.md")]
    MemberFileMissing,
    #[error("it is from before a restore of the PDS")]
    OlderLineage,
}

/// A partition's status keeps the reason for a failure as text.
impl From<PartitionError> for String {
    fn from(error: PartitionError) -> Self {
        error.to_string()
    }
}
