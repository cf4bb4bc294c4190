//! The state that subscription requests and deliveries share, and their permission checks.

use super::health::{Health, Problem};
use super::log::Log;
use crate::auth::Authority;
use crate::context::Context;
use crate::core::metrics::{Labels, family};
use crate::core::network::Network;
use crate::core::outbound::Outbound;
use crate::error::Error;
use highwater_base::Lock as _;
use highwater_control::{Resource, Scope};
use highwater_node::Handle;
use highwater_stream::subscription::{Owner, Rejection, Subscription, Target};
use highwater_stream::tail::Position;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use tokio::sync::{Mutex, Notify};

pub(crate) struct Subscriptions {
    pub(super) context: Context<Handle>,
    pub(super) log: Log,
    /// For each group: a registry revision, and the position up to which this node has reported its changes.
    pub(super) observed: Vec<Mutex<(u64, Position)>>,
    /// Wakes the dispatcher early.
    pub(super) changed: Notify,
    /// Unacknowledged bytes that this node moved cursors past.
    pub(super) skipped_bytes: AtomicU64,
    health: std::sync::Mutex<Health>,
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
            skipped_bytes: AtomicU64::new(0),
            health: Default::default(),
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

    pub(super) fn problem(&self, subscription: &Subscription) -> Option<Problem> {
        Problem::of(subscription, self.check_owner(subscription))
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.locked()
    }

    /// Updates what the status, the metrics and the accounts' usage show. `logs` also logs changes in health, and is
    /// set only on the node that leads the subscription log.
    pub(super) fn refresh_status(&self, logs: bool) {
        let (mut health, mut usage) = (Health::default(), BTreeMap::new());
        for (id, subscription) in self.log.replica().registry.subscriptions() {
            health.0.insert(id.clone(), self.problem(subscription));
            if let Some(account) = &subscription.owner.account {
                *usage.entry((account.clone(), Resource::Subscriptions)).or_default() += 1;
                *usage.entry((account.clone(), Resource::SubscriptionLinks)).or_default() +=
                    subscription.cursors().len() as u64;
            }
        }
        if logs {
            health.log_changes(&self.health());
        }
        *self.health() = health;
        self.context.guard.set_subscription_usage(usage);
    }

    pub(crate) fn status(&self) -> Value {
        self.health().status()
    }

    pub(crate) fn render_metrics(&self, out: &mut String) {
        self.health().render(out);
        if !self.health().0.is_empty() {
            let help = "Bytes that a retention policy dropped before a subscription acknowledged them.";
            let samples = [(Labels::default(), self.skipped_bytes.load(Ordering::Relaxed))];
            family(out, "highwater_subscription_skipped_bytes", "counter", help, samples);
        }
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
