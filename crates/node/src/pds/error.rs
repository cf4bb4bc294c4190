//! The errors of the PDS partition's interfaces.

use crate::api::Unavailable;
use highwater_base::codec::DecodeError;
use highwater_cluster::Rejection;
use std::io;
use thiserror::Error;

/// Why an operation on a running node's PDS partition failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LinkError {
    /// No replica of the PDS is known to lead.
    #[error("the PDS has no leader")]
    NoLeader,
    /// The operation needs a cluster, and this is a single node.
    #[error("this is not a cluster")]
    NotACluster,
    /// The node cannot serve the request.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// A request that may have been forwarded to another node failed.
    #[error(transparent)]
    Call(io::Error),
    /// The control group rejected a topology change.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The WAL could not record a clean shutdown.
    #[error("{0}")]
    Shutdown(String),
}

/// Why a stopped PDS cannot be loaded. Messages are shown after the directory's name.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The directory cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The directory has no store.
    #[error("it has no store")]
    NoStore,
    /// The store does not open.
    #[error(transparent)]
    Store(#[from] highwater_store::OpenError),
    /// The checkpoint's metadata does not decode.
    #[error("its checkpoint is corrupt: {0}")]
    Checkpoint(DecodeError),
    /// The store belongs to another kind of partition.
    #[error("it is not a PDS")]
    NotAPds,
    /// The state does not load, the WAL does not apply to it, or the new checkpoint failed.
    #[error("{0}")]
    Recovery(String),
}

impl LoadError {
    pub(super) fn recovery(reason: impl Into<String>) -> Self {
        Self::Recovery(reason.into())
    }
}
