//! Queue and spool operations for the front ends. A spool is a replicated log that stores queues.
//! An account's name is empty for callers without one.
//!
//! The control group lists each queue's spool; the spool holds everything else. [`routing`] keeps the two in agreement.

mod diverged;
mod environment;
mod forward;
mod health;
mod moves;
mod outcome;
mod request;
mod reserve;
pub mod routing;
mod spools;
mod stats;
mod tasks;

pub use crate::api::queue::QueueAnswer;
pub(crate) use diverged::CheckpointOnly;
pub use diverged::DivergedCopy;
pub use highwater_cluster::spool::{ACTIVE_SPOOLS_MAX, REPLICAS_MAX};
pub use outcome::{QueueError, Served};
pub use spools::{CopyState, CopyStatus, DEFAULT_SPOOL, SpoolStatus};

use crate::api::Unavailable;
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use environment::Operation;
use highwater_cluster::PartitionId;
use highwater_cluster::version::V4;
use highwater_queue::{Error, Request, Settings, check_name};
use routing::QueueName;
use std::time::Duration;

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

    /// The number of the spool that holds a queue, in this node's copy of the directory. See also [`Self::find_queue`].
    /// # Errors
    /// `QueueNotFound`; `Control` instead on a node whose list may be outdated.
    pub fn spool_of(&self, account: &str, queue: &str) -> Result<u32, QueueError> {
        match self.shared.routes.borrow().topology.spools.of_queue(account, queue) {
            Some(spool) => Ok(spool),
            None if self.ready() || self.shared.partitions_behind() > 0 => Err(Error::QueueNotFound.into()),
            None => {
                Err(QueueError::Control(Unavailable::NoLeader { group: self.number_of(PartitionId::Control) }.into()))
            }
        }
    }

    /// As [`Self::spool_of`], but consults the control group before it reports a queue as missing.
    /// # Errors
    /// `QueueNotFound`, or `Control` if this node cannot catch up.
    pub async fn find_queue(&self, account: &str, queue: &str) -> Result<u32, QueueError> {
        if let Ok(spool) = self.spool_of(account, queue) {
            return Ok(spool);
        }
        let topology = Box::pin(self.current_topology()).await.map_err(ClusterError::from)?;
        Ok(topology.spools.of_queue(account, queue).ok_or(Error::QueueNotFound)?)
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
        let operation = Operation::begin(self, wait);
        let _reservations =
            if account.is_empty() { Vec::new() } else { Box::pin(self.reserve_for(account, queue, request)).await? };
        routing::run(&operation, QueueName { account, name: queue }, request).await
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
        self.active_spool(account, spool).await?;
        routing::create(&Operation::begin(self, wait), QueueName { account, name: queue }, spool, settings).await
    }

    /// Deletes a queue with its messages.
    /// # Errors
    /// [`QueueError`]. Repeating an interrupted deletion finishes it.
    pub async fn delete_queue(&self, account: &str, queue: &str, wait: Duration) -> Result<Served, QueueError> {
        routing::delete(&Operation::begin(self, wait), QueueName { account, name: queue }).await
    }
}
