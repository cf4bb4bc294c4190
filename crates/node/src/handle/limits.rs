//! Enforces the plans' limits on resources that are spread over many groups or spools.

use crate::api::usage::{Count, LimitReached, LimitReservation, Meter};
use crate::handle::Handle;
use crate::handle::forward::Request;
use highwater_cluster::version::V4;
use highwater_control::Resource;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

/// The age at which a count is renewed, without pausing requests. It bounds how late other nodes' requests are seen.
const COUNT_AGE_MS: u64 = 250;

/// The least time between two counts, so that an account at its limit cannot keep a node counting.
const COUNT_SPACING_MS: u64 = 25;

/// A count this old says too little about other nodes, so a request waits for a new one.
const COUNT_AGE_MS_MAX: u64 = 5_000;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

impl Handle {
    /// Whether every node can apply the records that carry an account's limits.
    #[must_use]
    pub fn supports_account_limits(&self) -> bool {
        self.supports_protocol_v4()
    }

    /// An account's limit; `None` if it is unlimited or there is no such account.
    #[must_use]
    pub fn limit(&self, account: &str, resource: Resource) -> Option<u64> {
        self.shared.control.borrow().as_ref()?.limit(account, resource)
    }

    /// Reserves `amount` of a resource, such as streams or messages, against an account's limit. Recounts the usage
    /// before it rejects a request.
    /// # Errors
    /// [`LimitReached`].
    pub async fn reserve(
        &self,
        account: &str,
        resource: Resource,
        amount: u64,
    ) -> Result<LimitReservation, LimitReached> {
        let Some(limit) = self.limit(account, resource).filter(|_| amount > 0) else {
            return Ok(LimitReservation::default());
        };
        let meter = self.shared.usage.meters.get(account, resource);
        let (arrived, counted_at) = (meter.now(), meter.tally().counted_at);
        let age = counted_at.map_or(u64::MAX, |at| arrived.saturating_sub(at));
        if age < COUNT_AGE_MS_MAX
            && let Some(reservation) = meter.admit(amount, limit)
        {
            if age >= COUNT_AGE_MS
                && let Ok(counting) = Arc::clone(&meter.counting).try_lock_owned()
            {
                let handle = self.clone();
                tokio::spawn(async move {
                    handle.renew_count(&meter).await;
                    drop(counting);
                });
            }
            return Ok(reservation);
        }
        let _counting = meter.counting.lock().await;
        let counted_at = meter.tally().counted_at;
        if counted_at.is_none_or(|at| at <= arrived) {
            Box::pin(self.renew_count(&meter)).await;
        }
        meter.admit(amount, limit).ok_or_else(|| LimitReached(resource.limit_message(account, limit)))
    }

    /// The caller holds the meter's `counting`.
    async fn renew_count(&self, meter: &Meter) {
        let last = meter.tally().counted_at;
        if let Some(last) = last {
            sleep_until(meter.epoch + Duration::from_millis(last + COUNT_SPACING_MS)).await;
        }
        let counting = meter.tally().begin_count(meter.now());
        let Count { used, complete } = self.count(&meter.account, meter.resource).await;
        meter.tally().finish_count(counting, used, complete);
    }

    /// Counts an account's use of a resource across the cluster.
    pub async fn count(&self, account: &str, resource: Resource) -> Count {
        match resource {
            Resource::Streams => self.count_streams(account).await,
            _ => self.count_in_queues(account).await[resource],
        }
    }

    async fn count_streams(&self, account: &str) -> Count {
        let view = self.shared.control.borrow().clone();
        let buckets = view.as_ref().and_then(|view| view.account(account)).map(|account| account.buckets.clone());
        let (buckets, mut calls) = (buckets.unwrap_or_default(), JoinSet::new());
        for group in 0..self.groups() {
            let (handle, buckets) = (self.clone(), buckets.clone());
            calls.spawn(async move { timeout(CALL_TIMEOUT, handle.count_streams_in(group, buckets)).await.ok()? });
        }
        let counts = calls.join_all().await;
        Count { used: counts.iter().flatten().sum(), complete: counts.iter().all(Option::is_some) }
    }

    /// Prefers the leader, because a follower may not yet have applied a stream whose creation was acknowledged.
    async fn count_streams_in(&self, group: u32, buckets: Vec<String>) -> Option<u64> {
        let leader = self.routes().leaders.get(&group).copied().filter(|node| *node != self.identity().node_id);
        if let Some((network, leader)) = self.forwarding().zip(leader)
            && network.transport.version(leader) >= Some(V4)
        {
            return network.call(leader, &Request::StreamCount(group, buckets)).await.ok()?.ok()?;
        }
        self.query_core(move |core| core.streams_in(group, &buckets)).await.ok()?
    }
}
