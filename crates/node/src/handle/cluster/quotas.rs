//! Background tasks that exchange accounts' rate-limit and storage usage between nodes ([`crate::api::usage`]). Nothing
//! is sent while no plan sets a limit.

use crate::handle::Handle;
use crate::handle::forward::Request;
use crate::network::Network;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RATES_INTERVAL: Duration = Duration::from_millis(200);
const STORED_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Buckets per call, and the pause after it: the leader's shard counts them between writes.
const PAGE_BUCKETS: usize = 2_000;
const PAGE_PAUSE: Duration = Duration::from_millis(20);

/// The pause while there is no account, which ends when one is created.
const NO_ACCOUNTS_PAUSE: Duration = Duration::from_secs(5);

impl Handle {
    /// Waits between two rounds of work that only accounts need.
    pub(crate) async fn pause_for_quotas(&self, interval: Duration) {
        let mut views = self.control_view();
        let has_account = views.wait_for(|view| view.as_ref().is_some_and(|view| view.accounts().next().is_some()));
        let is_needed = timeout(NO_ACCOUNTS_PAUSE, has_account).await.is_ok();
        if is_needed {
            sleep(interval).await;
        }
    }
}

/// Reports to the other nodes what was spent here. A lost message only lets an account spend that amount twice.
pub(super) async fn share_rates(handle: Arc<Handle>, network: Arc<Network>) {
    let take = || handle.shared.usage.limiter.get().map(|limiter| limiter.take_spent()).unwrap_or_default();
    // Discard what was spent before `cluster init`: it no longer counts against any rate limit.
    take();
    loop {
        handle.pause_for_quotas(RATES_INTERVAL).await;
        let spent = take();
        let routes = handle.routes();
        for node in routes.up.iter().copied().filter(|node| !spent.is_empty() && *node != handle.identity().node_id) {
            let network = Arc::clone(&network);
            let request = Request::Spent(spent.clone());
            tokio::spawn(timeout(CALL_TIMEOUT, async move { network.call::<()>(node, &request).await }));
        }
    }
}

/// Polls bucket sizes from the leaders of groups that have no replica here. While a leader is unreachable, its last
/// count is used.
pub(super) async fn count_stored(handle: Arc<Handle>, network: Arc<Network>) {
    let counts = || handle.shared.usage.stored_elsewhere.write().unwrap_or_else(PoisonError::into_inner);
    let groups = handle.groups();
    loop {
        handle.pause_for_quotas(STORED_INTERVAL).await;
        let absent =
            handle.query_core(move |core| Vec::from_iter((0..groups).filter(|id| core.stored_in(*id, &[]).is_none())));
        let Ok(absent) = absent.await else { return };
        counts().retain(|group, _| absent.contains(group));
        let Some(view) = handle.shared.control.borrow().clone().filter(|_| !absent.is_empty()) else { continue };
        let limited = view
            .accounts()
            .filter(|account| view.plan_of(account).is_some_and(|plan| plan.limits.storage_bytes_max.is_some()));
        let buckets = Vec::from_iter(limited.flat_map(|account| account.buckets.iter().cloned()));
        for group in absent {
            if let Some(counted) = count_group(&handle, &network, group, &buckets).await {
                counts().insert(group, counted);
            }
        }
    }
}

async fn count_group(
    handle: &Handle,
    network: &Network,
    group: u32,
    buckets: &[String],
) -> Option<BTreeMap<String, u64>> {
    let leader = *handle.routes().leaders.get(&group)?;
    let mut counted = BTreeMap::new();
    for page in buckets.chunks(PAGE_BUCKETS) {
        let request = Request::StoredBytes(group, page.to_vec());
        let Ok(Ok(Ok(Some::<Vec<u64>>(bytes)))) = timeout(CALL_TIMEOUT, network.call(leader, &request)).await else {
            return None;
        };
        counted.extend(page.iter().cloned().zip(bytes).filter(|(_, bytes)| *bytes > 0));
        sleep(PAGE_PAUSE).await;
    }
    Some(counted)
}
