//! Tracks each account's usage across nodes, so that its plan's limits apply to the whole cluster.

use super::tally::UsageEstimate;
use highwater_base::Lock as _;
use highwater_control::Resource;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};
use tokio::time::Instant;

/// What an account has used of its rate limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// Requests.
    pub requests: u64,
    /// Bytes of request bodies.
    pub bytes: u64,
}

impl std::ops::AddAssign for Spent {
    fn add_assign(&mut self, more: Self) {
        self.requests = self.requests.saturating_add(more.requests);
        self.bytes = self.bytes.saturating_add(more.bytes);
    }
}

/// A front end's rate limiter.
pub trait RateLimiter: Send + Sync {
    /// What each account has spent on this node since the last call.
    fn take_spent(&self) -> Vec<(String, Spent)>;

    /// Counts what an account has spent on another node.
    fn charge(&self, account: &str, spent: Spent);
}

#[derive(Default)]
pub(crate) struct Usage {
    pub limiter: OnceLock<Arc<dyn RateLimiter>>,
    /// For each group without a replica on this node, the bytes of each bucket that has a quota.
    pub stored_elsewhere: RwLock<BTreeMap<u32, BTreeMap<String, u64>>>,
    /// The message bytes in each spool of each account that has a quota.
    pub queue_bytes: RwLock<BTreeMap<String, BTreeMap<u32, u64>>>,
    /// The time and the size of each account's last send that this node rejected for its storage quota.
    pub rejected_sends: Mutex<BTreeMap<String, (Instant, u64)>>,
    /// The last totals of each spool whose primary is this node, with its revision before they were counted.
    pub spool_totals: Mutex<BTreeMap<u32, (u64, SpoolTotals)>>,
    pub meters: Meters,
}

/// What the queues of a spool hold together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SpoolTotals {
    pub messages: u64,
    pub bytes: u64,
    pub dedup_keys: u64,
    pub schedules: u64,
    pub sources: u64,
}

/// An account's use of a resource, counted over groups or spools.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// The sum over the groups or spools that responded.
    pub used: u64,
    /// Whether all of them responded.
    pub complete: bool,
}

/// The account would exceed a limit of its plan. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LimitReached(pub String);

/// An amount reserved against an account's limit. Keep it until the request that creates the resources has ended.
#[derive(Debug, Default)]
#[must_use]
pub struct LimitReservation(Option<(Arc<Meter>, u64)>);

impl Drop for LimitReservation {
    fn drop(&mut self) {
        if let Some((meter, amount)) = &self.0 {
            meter.tally().end(*amount);
        }
    }
}

/// One meter per account and resource. Only the operator creates accounts, so no entry needs to be evicted.
#[derive(Default)]
pub(crate) struct Meters(Mutex<BTreeMap<(String, Resource), Arc<Meter>>>);

#[derive(Debug)]
pub(crate) struct Meter {
    pub account: String,
    pub resource: Resource,
    pub epoch: Instant,
    tally: Mutex<UsageEstimate>,
    pub counting: Arc<tokio::sync::Mutex<()>>,
}

impl Meter {
    pub fn tally(&self) -> MutexGuard<'_, UsageEstimate> {
        self.tally.locked()
    }

    pub fn now(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }

    pub fn admit(self: &Arc<Self>, amount: u64, limit: u64) -> Option<LimitReservation> {
        let admitted = self.tally().admit(amount, limit);
        admitted.then(|| LimitReservation(Some((Arc::clone(self), amount))))
    }
}

impl Meters {
    pub fn get(&self, account: &str, resource: Resource) -> Arc<Meter> {
        let mut meters = self.0.locked();
        let meter = meters.entry((account.to_owned(), resource)).or_insert_with(|| {
            let (account, epoch) = (account.to_owned(), Instant::now());
            Arc::new(Meter { account, resource, epoch, tally: Mutex::default(), counting: Arc::default() })
        });
        Arc::clone(meter)
    }
}
