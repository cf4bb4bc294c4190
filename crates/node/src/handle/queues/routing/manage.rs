//! Creates and deletes queues.
//!
//! A queue is created only after the directory lists it, and is removed from the directory only after its spool has
//! deleted it. An interruption can therefore leave an entry without a queue, which the next creation or deletion
//! clears, but no queue without an entry.

use super::{Environment, QueueName, current, in_spool};
use crate::api::Unavailable;
use crate::api::queue::QueueAnswer;
use crate::handle::cluster::ClusterError;
use crate::handle::queues::{QueueError, Served};
use highwater_base::planted::{self, Bug};
use highwater_cluster::spool::QueueHome;
use highwater_cluster::version::V7;
use highwater_cluster::{Rejection, Topology};
use highwater_queue::api::{Manage, Ownership};
use highwater_queue::{Error, Request, Response, Settings};
use std::sync::Arc;

/// How often an operation starts again because of concurrent ones, before it asks its caller to retry.
const RESTARTS_MAX: usize = 8;

pub(super) fn ownership(request: Ownership) -> Request {
    Request::Manage(Manage::Ownership(request))
}

/// Runs a request whose response is a queue's number.
pub(super) async fn home_in(
    env: &impl Environment,
    spool: u32,
    name: &str,
    request: Ownership,
) -> Result<QueueHome, QueueError> {
    match in_spool(env, spool, name, &ownership(request)).await?.response {
        Response::Count(number) => Ok(QueueHome { spool, number }),
        other => Err(Unavailable::Internal(format!("unexpected response of a spool: {other:?}")).into()),
    }
}

/// Changes a directory entry. Returns false if it is no longer `from`.
pub(super) async fn assign(
    env: &impl Environment,
    queue: QueueName<'_>,
    from: Option<QueueHome>,
    to: Option<QueueHome>,
) -> Result<bool, ClusterError> {
    match env.change(queue.assign(from, to)).await {
        Ok(_) => Ok(true),
        Err(ClusterError::Rejected(Rejection::QueueElsewhere(_))) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The topology with which a creation or a deletion begins. Before peer protocol 7 a spool cannot check its route.
async fn first_topology(env: &impl Environment) -> Result<Arc<Topology>, QueueError> {
    let topology = env.topology();
    if topology.supports(V7) { Ok(topology) } else { current(env).await }
}

fn spool_named(topology: &Topology, account: &str, name: &str) -> Option<u32> {
    topology.spools.of_account(account).find(|(_, spool)| spool.name == name).map(|(number, _)| number)
}

/// Creates a queue in the active spool with this name, or finds it there with these settings.
/// # Errors
/// [`QueueError`]. Repeating an interrupted creation finishes it.
pub async fn create(
    env: &impl Environment,
    queue: QueueName<'_>,
    spool_name: &str,
    settings: Settings,
) -> Result<Served, QueueError> {
    let mut topology = first_topology(env).await?;
    if !topology.supports(V7) || planted::active(Bug::CreateByStaleRoute) {
        let spool = spool_named(&topology, queue.account, spool_name).ok_or(Rejection::SpoolNotFound)?;
        return create_before_v7(env, queue, queue.spool(&topology), spool, settings).await;
    }
    for _ in 0..RESTARTS_MAX {
        let wanted = spool_named(&topology, queue.account, spool_name);
        let tried = queue.home(&topology).filter(|home| Some(home.spool) == wanted);
        if let Some(home) = tried {
            match create_listed(env, queue, home, &settings).await {
                Err(QueueError::Queue(Error::QueueNotFound)) => {}
                result => return result,
            }
        }

        topology = current(env).await?;
        let spool = spool_named(&topology, queue.account, spool_name).ok_or(Rejection::SpoolNotFound)?;
        let listed = queue.home(&topology);
        match listed {
            Some(home) if home.spool != spool => return Err(Error::QueueExists.into()),
            Some(_) if listed != tried => continue,
            Some(_) => drop(assign(env, queue, listed, None).await?),
            None => {}
        }

        let home = home_in(env, spool, queue.name, Ownership::Reserve(settings.clone())).await?;
        if assign(env, queue, None, Some(home)).await? {
            match create_listed(env, queue, home, &settings).await {
                // A concurrent request deleted the queue, or its dead-letter queue. The next round clears the entry.
                Err(QueueError::Queue(error)) if error != Error::QueueExists => {}
                result => return result,
            }
        }
        topology = current(env).await?;
    }
    Err(Error::Switching.into())
}

/// `QueueNotFound` means that the spool does not have the listed queue, and never will.
async fn create_listed(
    env: &impl Environment,
    queue: QueueName<'_>,
    home: QueueHome,
    settings: &Settings,
) -> Result<Served, QueueError> {
    let request = ownership(Ownership::Create { number: home.number, settings: settings.clone() });
    loop {
        let result = in_spool(env, home.spool, queue.name, &request).await;
        if result != Err(Error::Switching.into()) || !env.wait_for_switch(queue, home.spool).await {
            return result;
        }
    }
}

/// Writes the queue to its spool, and then lists it.
async fn create_before_v7(
    env: &impl Environment,
    queue: QueueName<'_>,
    listed: Option<u32>,
    spool: u32,
    settings: Settings,
) -> Result<Served, QueueError> {
    if listed.is_some_and(|listed| listed != spool) {
        return Err(Error::QueueExists.into());
    }
    let put = Request::Manage(Manage::Put { settings, unlisted: listed.is_none() });
    let mut served = in_spool(env, spool, queue.name, &put).await?;
    let (None, Response::Queue(_, created)) = (listed, &mut served.response) else { return Ok(served) };
    let rejection = match env.change(queue.bind(None, Some(spool))).await {
        Ok(_) => {
            *created = true;
            return Ok(served);
        }
        Err(ClusterError::Rejected(rejection)) => rejection,
        Err(unavailable) => return Err(unavailable.into()),
    };
    if *created {
        drop(in_spool(env, spool, queue.name, &Request::Manage(Manage::Delete)).await);
    }
    Err(if matches!(rejection, Rejection::QueueElsewhere(_)) { Error::QueueExists.into() } else { rejection.into() })
}

/// Deletes a queue with its messages.
/// # Errors
/// [`QueueError`]. Repeating an interrupted deletion finishes it.
pub async fn delete(env: &impl Environment, queue: QueueName<'_>) -> Result<Served, QueueError> {
    let mut topology = first_topology(env).await?;
    loop {
        let Some(home) = queue.home(&topology) else {
            topology = current(env).await?;
            queue.home(&topology).ok_or(Error::QueueNotFound)?;
            continue;
        };
        let (request, unlist) = if topology.supports(V7) {
            (ownership(Ownership::Delete { number: home.number }), queue.assign(Some(home), None))
        } else {
            (Request::Manage(Manage::Delete), queue.bind(Some(home.spool), None))
        };
        let QueueAnswer { result, durability, epoch } = env.request(home.spool, queue.name, &request).await?;
        match result {
            Ok(_) => {}
            Err(Error::QueueNotFound) => {
                topology = current(env).await?;
                if queue.home(&topology) != Some(home) {
                    continue;
                }
            }
            Err(Error::Switching) => {
                if !env.wait_for_switch(queue, home.spool).await {
                    return Err(Error::Switching.into());
                }
                topology = env.topology();
                continue;
            }
            Err(error) => return Err(error.into()),
        }
        return match env.change(unlist).await {
            // In the second case a concurrent request has cleared the entry.
            Ok(_) | Err(ClusterError::Rejected(Rejection::QueueElsewhere(_))) => {
                Ok(Served { response: Response::Done, durability, spool: home.spool, epoch })
            }
            // The messages are gone, so the response must not say that nothing happened.
            Err(ClusterError::Unavailable(_)) => Err(Unavailable::OutcomeUnknown { leadership_lost: false }.into()),
            Err(rejected) => Err(rejected.into()),
        };
    }
}
