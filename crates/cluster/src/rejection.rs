//! Why a change to the cluster metadata was rejected.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Why a change was rejected. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Rejection {
    /// There is no cluster.
    #[error("this server is a single node. Run `highwater cluster init` first")]
    NotInitialized,
    /// There is no such node.
    #[error("node {0} is not a member of this cluster. See `highwater cluster status`")]
    UnknownNode(u64),
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// A spool asks for more replicas than there are data nodes.
    #[error("numReplicas is {wanted}, but only {nodes} nodes hold data. Join more nodes or ask for fewer replicas")]
    NotEnoughNodes {
        /// The requested number of replicas.
        wanted: usize,
        /// Data nodes.
        nodes: usize,
    },
    /// There is no such spool.
    #[error("the spool does not exist")]
    SpoolNotFound,
    /// The account already has a spool of that name. Holds that spool's number.
    #[error("a spool with this name already exists")]
    SpoolExists(u32),
    /// The spool holds queues.
    #[error("the spool still holds queues. Delete or move them first")]
    SpoolNotEmpty,
    /// The queue is not in the spool that the change expected. Holds its current spool, if any.
    #[error("the queue was created, moved or deleted meanwhile")]
    QueueElsewhere(Option<u32>),
    /// A limit of the cluster is reached.
    #[error("{0}")]
    Limit(String),
}
