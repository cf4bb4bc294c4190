//! Collects queue statistics from many spools at once, for status reports and account limits.

use super::SpoolStatus;
use crate::api::usage::{Count, SpoolTotals};
use crate::api::{GroupStatus, Unavailable};
use crate::handle::Handle;
use highwater_base::Lock as _;
use highwater_cluster::PartitionId;
use highwater_control::{PerResource, Resource};
use highwater_queue::api::Description;
use highwater_queue::{Request, Response};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(1);
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

impl Handle {
    /// The spools of all accounts that have replicas, by number.
    /// # Errors
    /// After a shutdown.
    pub async fn active_spools(&self) -> Result<BTreeMap<u32, SpoolStatus>, Unavailable> {
        self.query_core(move |core| {
            let active = core.routes().topology.spools.active();
            let partition = |spool| core.number_of(PartitionId::Spool(spool));
            active.map(|(number, spool)| (number, core.spool_status(partition(number), spool.clone()))).collect()
        })
        .await
    }

    /// The spool copies on this node, with their use of its disk.
    /// # Errors
    /// After a shutdown.
    pub async fn spool_copies(&self) -> Result<Vec<GroupStatus>, Unavailable> {
        self.query_core(|core| core.spool_copy_statuses()).await
    }

    /// How many spools this node has yet to load after its start.
    #[must_use]
    pub fn spools_loading(&self) -> u32 {
        self.shared.spools_loading()
    }

    /// The bytes in an account's queues a moment ago; 0 unless its plan limits storage.
    #[must_use]
    pub fn queue_bytes(&self, account: &str) -> u64 {
        let counts = self.shared.usage.queue_bytes.read().unwrap_or_else(PoisonError::into_inner);
        counts.get(account).map_or(0, |spools| spools.values().sum())
    }

    /// Keeps [`Self::queue_bytes`] current until the node stops. A server spawns it once.
    pub async fn count_queue_bytes(self) {
        while self.query_core(|_| ()).await.is_ok() {
            self.pause_for_quotas(COUNT_INTERVAL).await;
            let (Some(view), routes) = (self.shared.control.borrow().clone(), self.routes()) else { continue };
            let limit = |account: &str| view.plan_of(view.account(account)?)?.limits.storage_bytes_max;
            let limited = BTreeMap::from_iter(
                routes.topology.spools.active().filter(|(_, spool)| limit(&spool.account).is_some()),
            );
            let totals = self.spool_totals(limited.keys().copied().collect()).await;
            let mut counts = self.shared.usage.queue_bytes.write().unwrap_or_else(PoisonError::into_inner);
            let before = std::mem::take(&mut *counts);
            for (number, spool) in limited {
                let now = totals.get(&number).map(|totals| totals.bytes);
                // While a spool has no primary, its last count is used.
                let bytes = now.or_else(|| before.get(&spool.account)?.get(&number).copied());
                counts.entry(spool.account.clone()).or_default().insert(number, bytes.unwrap_or(0));
            }
        }
    }

    /// Counts what an account's queues hold.
    pub async fn count_in_queues(&self, account: &str) -> PerResource<Count> {
        let listed = self.routes().topology.spools.queues.get(account).map(|queues| queues.values().copied().collect());
        let spools: BTreeSet<u32> = listed.unwrap_or_default();
        let totals = self.spool_totals(spools.clone()).await;
        let sum = |of: fn(&SpoolTotals) -> u64| Count {
            used: totals.values().map(of).sum(),
            complete: totals.len() == spools.len(),
        };
        let mut counts = PerResource::default();
        counts[Resource::Messages] = sum(|spool| spool.messages);
        counts[Resource::DedupKeys] = sum(|spool| spool.dedup_keys);
        counts[Resource::Schedules] = sum(|spool| spool.schedules);
        counts[Resource::OutboxSources] = sum(|spool| spool.sources);
        counts
    }

    /// The [revision](highwater_queue::Machine::revision) of each spool copy on this node, and whether it is the primary.
    /// # Errors
    /// After a shutdown.
    pub async fn spool_revisions(&self) -> Result<BTreeMap<u32, (u64, bool)>, Unavailable> {
        self.query_core(|core| {
            core.spools().map(|(spool, machine, is_primary)| (spool, (machine.revision(), is_primary))).collect()
        })
        .await
    }

    /// As [`Self::describe_queues`], added up. A spool that this node leads is counted again only after a change.
    pub(super) async fn spool_totals(&self, mut spools: BTreeSet<u32>) -> BTreeMap<u32, SpoolTotals> {
        let mut found = BTreeMap::new();
        if spools.is_empty() {
            return found;
        }
        let revisions =
            tokio::time::timeout(TIMEOUT, self.spool_revisions()).await.ok().and_then(Result::ok).unwrap_or_default();
        let cache = &self.shared.usage.spool_totals;
        cache.locked().retain(|spool, _| revisions.contains_key(spool));
        found.extend(spools.iter().filter_map(|spool| {
            let (revision, totals) = *cache.locked().get(spool)?;
            (revisions.get(spool) == Some(&(revision, true))).then_some((*spool, totals))
        }));
        spools.retain(|spool| !found.contains_key(spool));
        for (spool, queues) in self.describe_queues(spools).await {
            let sum = |of: fn(&Description) -> u64| queues.values().map(of).sum();
            let totals = SpoolTotals {
                messages: sum(|queue| queue.ready + queue.delayed + queue.leased + queue.dead),
                bytes: sum(|queue| queue.bytes),
                dedup_keys: sum(|queue| queue.dedup_keys),
                schedules: sum(|queue| queue.schedules),
                sources: sum(|queue| queue.sources),
            };
            found.insert(spool, totals);
            if let Some(&(revision, true)) = revisions.get(&spool) {
                cache.locked().insert(spool, (revision, totals));
            }
        }
        found
    }

    /// Whether a spool's primary responds, and has messages in any queue.
    pub(crate) async fn holds_messages(&self, spool: u32) -> bool {
        let described = self.describe_queues([spool].into()).await;
        let mut queues = described.values().flat_map(BTreeMap::values);
        queues.any(|queue| queue.ready + queue.delayed + queue.leased + queue.dead > 0)
    }

    /// The queues of these spools, by spool and name. Leaves out a spool whose primary is missing or silent.
    pub async fn describe_queues(&self, spools: BTreeSet<u32>) -> BTreeMap<u32, BTreeMap<String, Description>> {
        let (routes, mut calls) = (self.routes(), JoinSet::new());
        let has_primary = |spool: &u32| routes.leaders.contains_key(&self.number_of(PartitionId::Spool(*spool)));
        for spool in spools.into_iter().filter(has_primary) {
            let handle = self.clone();
            calls.spawn(async move {
                let served = tokio::time::timeout(TIMEOUT, handle.in_spool(spool, "", &Request::List, TIMEOUT)).await;
                let Response::Queues(queues) = served.ok()?.ok()?.response else { return None };
                Some((spool, queues.into_iter().map(|queue| (queue.name.clone(), queue)).collect::<BTreeMap<_, _>>()))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }
}
