//! Copies each account's subscription limits from its plan into the replicated subscription log, so that every node
//! applies the same limits when it replays the log.

use super::state::Subscriptions;
use crate::error::Error;
use highwater_control::Resource;
use highwater_stream::subscription::{Command, Limits};
use std::collections::{BTreeMap, BTreeSet};

impl Subscriptions {
    /// Appends changed limits to the log, for `account` and for every account with a subscription.
    pub(super) async fn update_limits(&self, account: Option<&str>) -> Result<(), Error> {
        if !self.context.service.supports_account_limits() {
            return Ok(());
        }
        let (view, mut changed) = (self.context.guard.view()?, BTreeMap::new());
        {
            let registry = &self.log.replica().registry;
            let owners = registry.subscriptions().values().filter_map(|found| found.owner.account.as_deref());
            for account in BTreeSet::from_iter(owners.chain(account)) {
                let limit = |resource| view.limit(account, resource).unwrap_or(Resource::UNLIMITED);
                let limits =
                    Limits { subscriptions: limit(Resource::Subscriptions), links: limit(Resource::SubscriptionLinks) };
                if registry.limits().and_then(|logged| logged.get(account)) != Some(&limits) {
                    changed.insert(account.to_owned(), limits);
                }
            }
            if changed.is_empty() && registry.limits().is_some() {
                return Ok(());
            }
        }
        self.log.propose(Command::Configure(changed)).await.map(drop)
    }
}
