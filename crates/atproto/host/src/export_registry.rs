//! Tracks the repository exports in progress, to limit their number and to let identical ones share their work.

use crate::fair_share::Shares;
use highwater_pds::AccountId;
use highwater_repo::{Cid, Tid};
use std::any::Any;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Condvar, Mutex, Weak};

/// The running exports and their permits.
#[derive(Debug)]
pub(crate) struct Exports {
    pub running: Mutex<Running>,
    pub freed: Condvar,
}

/// Identifies identical exports: account, commit and `since` revision.
pub(crate) type Key = (AccountId, Cid, Option<Tid>);

#[derive(Debug)]
pub(crate) struct Running {
    pub permits: Shares<IpAddr>,
    /// Opaque, because an export refers to the shared state that contains this registry.
    pub exports: BTreeMap<Key, Weak<dyn Any + Send + Sync>>,
}

impl Exports {
    pub fn new(exports_max: usize) -> Self {
        let running = Running { permits: Shares::new(exports_max.max(1)), exports: BTreeMap::new() };
        Self { running: Mutex::new(running), freed: Condvar::new() }
    }
}
