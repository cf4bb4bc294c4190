//! What accounts use on other nodes, so that a plan's limits hold for the whole cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, RwLock};

/// What an account has used of its rate limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// Requests.
    pub requests: u64,
    /// Bytes of request bodies.
    pub bytes: u64,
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
}
