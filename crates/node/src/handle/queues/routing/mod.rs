//! Decides which spool gets a queue request, on a node whose copy of the directory may be outdated
//! (`docs/internals/queues.md`). The *directory* is the control group's list of queues and their spools.
//!
//! A spool has a queue only while it owns it, so a request may follow any route. Only a miss needs a current directory.
//! All I/O goes through an [`Environment`], which the production node and the simulator both implement.

mod manage;
mod moves;
mod recovery;

pub use manage::{create, delete};
pub use moves::{run_live_move, start_move};
pub use recovery::recover_unlisted;

use super::{QueueError, Served};
use crate::api::Unavailable;
use crate::api::queue::QueueAnswer;
use crate::handle::cluster::ClusterError;
use highwater_base::planted::{self, Bug};
use highwater_cluster::spool::QueueHome;
use highwater_cluster::version::V7;
use highwater_cluster::{SpoolChange, Topology};
use highwater_queue::api::Ownership;
use highwater_queue::{Error, Request};
use std::sync::Arc;

/// What one operation can see and do from its node.
pub trait Environment: Sync {
    /// The node's copy of the topology, which may be outdated.
    fn topology(&self) -> Arc<Topology>;

    /// The topology, once the node has every change that was committed before this call.
    fn current_topology(&self) -> impl Future<Output = Result<Arc<Topology>, Unavailable>> + Send;

    /// Runs a request on a spool's primary.
    fn request(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
    ) -> impl Future<Output = Result<QueueAnswer, Unavailable>> + Send;

    /// Commits a change in the control group.
    fn change(&self, change: SpoolChange) -> impl Future<Output = Result<u32, ClusterError>> + Send;

    /// Waits briefly for a queue to leave a spool. Returns false at once if the operation is out of time.
    fn wait_for_switch(&self, queue: QueueName<'_>, spool: u32) -> impl Future<Output = bool> + Send;
}

/// The name of a queue in the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueName<'a> {
    /// Its account; empty for callers without one.
    pub account: &'a str,
    /// Its name within the account.
    pub name: &'a str,
}

impl QueueName<'_> {
    pub(super) fn spool(self, topology: &Topology) -> Option<u32> {
        topology.spools.of_queue(self.account, self.name)
    }

    fn home(self, topology: &Topology) -> Option<QueueHome> {
        topology.spools.home_of(self.account, self.name)
    }

    fn assign(self, from: Option<QueueHome>, to: Option<QueueHome>) -> SpoolChange {
        SpoolChange::Assign { account: self.account.to_owned(), queue: self.name.to_owned(), from, to }
    }

    /// The change that a cluster uses before peer protocol 7.
    pub(super) fn bind(self, from: Option<u32>, to: Option<u32>) -> SpoolChange {
        SpoolChange::Bind { account: self.account.to_owned(), queue: self.name.to_owned(), from, to }
    }
}

async fn current(env: &impl Environment) -> Result<Arc<Topology>, QueueError> {
    env.current_topology().await.map_err(|why| QueueError::Control(why.into()))
}

async fn in_spool(env: &impl Environment, spool: u32, queue: &str, request: &Request) -> Result<Served, QueueError> {
    let QueueAnswer { result, durability, epoch } = env.request(spool, queue, request).await?;
    Ok(Served { response: result?, durability, spool, epoch })
}

/// Runs a request on an existing queue, in whichever spool holds it.
/// # Errors
/// `QueueNotFound` only if the queue did not exist at some time during the call.
pub async fn run(env: &impl Environment, queue: QueueName<'_>, request: &Request) -> Result<Served, QueueError> {
    follow(env, env.topology(), queue, request, None).await
}

/// As [`run`], starting with the route in `topology`. Fails if the queue is in the spool `move_target`.
async fn follow(
    env: &impl Environment,
    mut topology: Arc<Topology>,
    queue: QueueName<'_>,
    request: &Request,
    move_target: Option<u32>,
) -> Result<Served, QueueError> {
    loop {
        if let Some(spool) = queue.spool(&topology) {
            if move_target == Some(spool) {
                return Err(Error::Conflict("the queue is already in this spool".to_owned()).into());
            }
            let QueueAnswer { result, durability, epoch } = env.request(spool, queue.name, request).await?;
            match result {
                Err(Error::QueueNotFound) => {}
                Err(Error::Switching) => {
                    if !env.wait_for_switch(queue, spool).await {
                        return Err(Error::Switching.into());
                    }
                    topology = env.topology();
                    continue;
                }
                result => return Ok(Served { response: result?, durability, spool, epoch }),
            }
        }
        let missed = queue.home(&topology);
        topology = if planted::active(Bug::TrustStaleRoute) { env.topology() } else { current(env).await? };
        match queue.home(&topology) {
            None => return Err(Error::QueueNotFound.into()),
            Some(home) if Some(home) == missed => {
                Box::pin(confirm_present(env, &topology, queue, home.spool)).await?;
                if !env.wait_for_switch(queue, home.spool).await {
                    return Err(Error::Switching.into());
                }
            }
            Some(_) => {}
        }
    }
}

/// Checks a miss in the listed spool. Either a creation or a deletion is unfinished, or the miss came from a replaced
/// primary, which responds until its node lease ends but cannot log this request.
async fn confirm_present(
    env: &impl Environment,
    topology: &Topology,
    queue: QueueName<'_>,
    spool: u32,
) -> Result<(), Error> {
    if !topology.supports(V7) {
        return Err(Error::QueueNotFound);
    }
    match env.request(spool, queue.name, &manage::ownership(Ownership::Find)).await.map(|answer| answer.result) {
        Ok(Ok(_) | Err(Error::Switching)) => Ok(()),
        // The queue may have moved since the directory was read.
        Ok(Err(Error::QueueNotFound)) => match env.current_topology().await {
            Ok(now) if queue.home(&now) == queue.home(topology) => Err(Error::QueueNotFound),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Switching),
        },
        // The caller's own request had no effect, so it can be repeated.
        Ok(Err(_)) | Err(_) => Err(Error::Switching),
    }
}
