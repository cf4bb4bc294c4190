//! Counts each account's requests in progress on this node.

use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Counters by account name. Only the operator creates accounts, so no entry needs to be evicted.
#[derive(Debug, Default)]
pub(super) struct OpenRequests(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

/// One request, counted until this is dropped.
#[derive(Debug)]
pub(super) struct OpenRequest(Arc<AtomicU64>);

impl OpenRequests {
    /// Counts a request, unless the account already has `limit`.
    pub fn open(&self, account: &str, limit: u64) -> Option<OpenRequest> {
        let count = self.counter(account);
        let below_limit = |open| (open < limit).then_some(open + 1);
        count.try_update(Ordering::Relaxed, Ordering::Relaxed, below_limit).ok()?;
        Some(OpenRequest(count))
    }

    pub fn count(&self, account: &str) -> u64 {
        self.counter(account).load(Ordering::Relaxed)
    }

    fn counter(&self, account: &str) -> Arc<AtomicU64> {
        let mut counts = self.0.locked();
        match counts.get(account) {
            Some(count) => Arc::clone(count),
            None => Arc::clone(counts.entry(account.to_owned()).or_default()),
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
