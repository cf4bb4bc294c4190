//! The state that subscription requests and deliveries share, and their permission checks.

use super::log::Log;
use crate::auth::Authority;
use crate::context::Context;
use crate::core::network::Network;
use crate::core::outbound::Outbound;
use crate::error::Error;
use highwater_control::Scope;
use highwater_node::Handle;
use highwater_stream::subscription::{Owner, Rejection, Subscription, Target};
use highwater_stream::tail::Position;
use std::fmt;
use std::sync::Arc;
use tokio::sync::{Mutex, Notify};

pub(crate) struct Subscriptions {
    pub(super) context: Context<Handle>,
    pub(super) log: Log,
    /// For each group: a registry revision, and the position up to which this node has reported its changes.
    pub(super) observed: Vec<Mutex<(u64, Position)>>,
    /// Wakes the dispatcher early.
    pub(super) changed: Notify,
    outbound: Outbound,
    /// Also reaches loopback. For open mode, where every client is on this machine anyway.
    outbound_local: Outbound,
}

impl fmt::Debug for Subscriptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriptions").finish_non_exhaustive()
    }
}

impl Subscriptions {
    pub(crate) fn new(context: &Context<Handle>, outbound: Outbound) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            log: Log::new(context.service.clone()),
            observed: (0..context.service.groups()).map(|_| Mutex::default()).collect(),
            changed: Notify::new(),
            outbound_local: outbound.allowing(&Network::LOOPBACK),
            outbound,
        })
    }

    pub(super) fn outbound(&self, owner: &Owner) -> &Outbound {
        if owner.key.is_none() { &self.outbound_local } else { &self.outbound }
    }

    pub(super) fn with<R>(&self, id: &str, read: impl FnOnce(&Subscription) -> Result<R, Error>) -> Result<R, Error> {
        read(self.log.replica().registry.subscriptions().get(id).ok_or(Rejection::NotFound)?)
    }

    pub(super) fn keys(&self) -> Vec<[u8; 32]> {
        self.log.replica().registry.keys(self.context.service.wall()).collect()
    }

    /// Checks that the owner could still create this subscription, so that revoking a key stops its subscriptions.
    pub(super) fn check_owner(&self, subscription: &Subscription) -> Result<(), Error> {
        let authority = self.context.guard.resume(subscription.owner.key.as_deref(), self.context.service.wall())?;
        permit_configuring(&authority, subscription.roots(), &subscription.settings.target)
    }
}

pub(super) fn permit_configuring<'a>(
    authority: &Authority,
    roots: impl Iterator<Item = &'a str>,
    target: &Target,
) -> Result<(), Error> {
    for root in roots {
        authority.permit(&[Scope::Read], root)?.permit(&[Scope::Create], root)?;
    }
    match target {
        Target::WakeStream(path) => authority.permit(&[Scope::Append], path).map(drop),
        Target::Webhook(_) => Ok(()),
    }
}
