//! The results of requests about queues and spools.

use crate::api::usage::LimitReached;
use crate::api::{Durability, Unavailable};
use crate::handle::cluster::ClusterError;
use highwater_cluster::Rejection;
use highwater_queue::{Error, Response};

/// Why a request about a queue or a spool failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The queue rejected it.
    #[error(transparent)]
    Queue(#[from] Error),
    /// The spool did not respond. Only `OutcomeUnknown` leaves open whether it took effect.
    #[error(transparent)]
    Spool(#[from] Unavailable),
    /// The control group rejected it or did not respond.
    #[error(transparent)]
    Control(#[from] ClusterError),
    /// The account's plan allows this many replicas.
    #[error("numReplicas is above the limit of the account's plan, which is {0}")]
    PlanLimit(usize),
}

impl From<Rejection> for QueueError {
    fn from(rejection: Rejection) -> Self {
        Self::Control(rejection.into())
    }
}

impl From<LimitReached> for QueueError {
    fn from(reached: LimitReached) -> Self {
        Rejection::Limit(reached.0).into()
    }
}

/// A successful response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    /// The response.
    pub response: Response,
    /// For a logged write: how many replicas held it.
    pub durability: Option<Durability>,
    /// The spool's number.
    pub spool: u32,
    /// Its epoch.
    pub epoch: u64,
}
