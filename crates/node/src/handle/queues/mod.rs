//! Queue and spool operations for the front ends. A spool is a replicated log that stores queues.
//! An account's name is empty for callers without one.
//!
//! The control group lists each queue's spool; the spool holds everything else. A queue is written to its spool before it
//! is listed, so an interrupted creation leaves nothing visible, and repeating it finishes it.

mod diverged;
mod moves;
mod request;
mod reserve;
mod spools;
mod stats;
mod tasks;

pub use crate::api::queue::QueueAnswer;
pub use diverged::DivergedCopy;
pub use highwater_cluster::spool::{ACTIVE_SPOOLS_MAX, REPLICAS_MAX};
pub use spools::{CopyState, CopyStatus, DEFAULT_SPOOL, SpoolStatus};

use crate::api::usage::LimitReached;
use crate::api::{Durability, Unavailable};
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use highwater_cluster::PartitionId;
use highwater_cluster::version::V4;
use highwater_cluster::{Rejection, SpoolChange};
use highwater_queue::api::Manage;
use highwater_queue::{Error, Request, Response, Settings, check_name};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a request is repeated while its queue changes spools, unless the routes change first.
const SWITCH_POLL: Duration = Duration::from_millis(50);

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

impl Handle {
    /// Whether every node supports peer protocol 4, which added account limits and version 2 of the queue format.
    #[must_use]
    pub fn supports_protocol_v4(&self) -> bool {
        self.routes().topology.supports(V4)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn queues_are_upgraded(&self) -> bool {
        self.supports_protocol_v4()
    }

    /// The number of the spool that holds a queue.
    /// # Errors
    /// `QueueNotFound`; `Control` instead on a node whose list may be outdated.
    pub fn spool_of(&self, account: &str, queue: &str) -> Result<u32, QueueError> {
        match self.shared.routes.borrow().topology.spools.of_queue(account, queue) {
            Some(spool) => Ok(spool),
            None if self.ready() => Err(Error::QueueNotFound.into()),
            None => {
                Err(QueueError::Control(Unavailable::NoLeader { group: self.number_of(PartitionId::Control) }.into()))
            }
        }
    }

    /// As [`Self::spool_request`], with one error type.
    /// # Errors
    /// `Queue` or `Spool`.
    pub async fn in_spool(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
        wait: Duration,
    ) -> Result<Served, QueueError> {
        let QueueAnswer { result, durability, epoch } = self.spool_request(spool, queue, request, wait).await?;
        Ok(Served { response: result?, durability, spool, epoch })
    }

    /// Runs a request on an existing queue. A write waits up to `wait` for its confirmations.
    /// # Errors
    /// [`QueueError`].
    pub async fn queue(
        &self,
        account: &str,
        queue: &str,
        request: &Request,
        wait: Duration,
    ) -> Result<Served, QueueError> {
        request.check()?;
        let began = Instant::now();
        let _reservations = if account.is_empty() {
            Vec::new()
        } else {
            Box::pin(self.reserve_for(account, self.spool_of(account, queue)?, queue, request)).await?
        };
        loop {
            let spool = self.spool_of(account, queue)?;
            let QueueAnswer { result, durability, epoch } =
                self.spool_request_since(began, spool, queue, request, wait).await?;
            match result {
                // The queue has just moved to another spool.
                Err(Error::QueueNotFound) if self.spool_of(account, queue)? != spool => {}
                Err(Error::Switching) if began.elapsed() < wait => {
                    let mut routes = self.shared.routes.subscribe();
                    let moved =
                        routes.wait_for(|routes| routes.topology.spools.of_queue(account, queue) != Some(spool));
                    drop(timeout(SWITCH_POLL, moved).await);
                }
                result => return Ok(Served { response: result?, durability, spool, epoch }),
            }
        }
    }

    async fn bind(&self, account: &str, queue: &str, from: Option<u32>, to: Option<u32>) -> Result<u32, ClusterError> {
        self.change_spool(SpoolChange::Bind { account: account.to_owned(), queue: queue.to_owned(), from, to }).await
    }

    /// Creates a queue in a spool, or finds it there with these settings.
    /// # Errors
    /// [`QueueError`].
    pub async fn put_queue(
        &self,
        account: &str,
        queue: &str,
        spool: &str,
        settings: Settings,
        wait: Duration,
    ) -> Result<Served, QueueError> {
        check_name("queue", queue).and(settings.check())?;
        let spool = self.active_spool(account, spool).await?;
        let listed = self.routes().topology.spools.of_queue(account, queue);
        if listed.is_some_and(|listed| listed != spool) {
            return Err(Error::QueueExists.into());
        }
        let bind =
            SpoolChange::Bind { account: account.to_owned(), queue: queue.to_owned(), from: None, to: Some(spool) };
        self.check_account_limit(&bind)?;
        let put = Request::Manage(Manage::Put { settings, unlisted: listed.is_none() });
        let mut served = self.in_spool(spool, queue, &put, wait).await?;
        if let (None, Response::Queue(_, created)) = (listed, &mut served.response) {
            match self.bind(account, queue, None, Some(spool)).await {
                Ok(_) => *created = true,
                Err(ClusterError::Rejected(rejection)) => {
                    if *created {
                        drop(self.in_spool(spool, queue, &Request::Manage(Manage::Delete), wait).await);
                    }
                    return Err(if matches!(rejection, Rejection::QueueElsewhere(_)) {
                        Error::QueueExists.into()
                    } else {
                        rejection.into()
                    });
                }
                Err(unavailable) => return Err(unavailable.into()),
            }
        }
        Ok(served)
    }

    /// Deletes a queue with its messages.
    /// # Errors
    /// [`QueueError`]. Repeating an interrupted deletion finishes it.
    pub async fn delete_queue(&self, account: &str, queue: &str, wait: Duration) -> Result<Served, QueueError> {
        let spool = self.spool_of(account, queue)?;
        let QueueAnswer { result, durability, epoch } =
            self.spool_request(spool, queue, &Request::Manage(Manage::Delete), wait).await?;
        if result != Err(Error::QueueNotFound) {
            result?;
        }
        match self.bind(account, queue, Some(spool), None).await {
            // The messages are gone, so the response must not say that nothing happened.
            Err(ClusterError::Unavailable(_)) => Err(Unavailable::OutcomeUnknown { leadership_lost: false }.into()),
            other => Ok(other.map(|_| Served { response: Response::Done, durability, spool, epoch })?),
        }
    }
}
