//! Tracks the addresses of firehose subscribers for the status page.

use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

/// Addresses by subscription ID.
#[derive(Debug, Clone, Default)]
pub struct SubscriberAddresses(Arc<Mutex<BTreeMap<u64, IpAddr>>>);

/// Removes the subscriber's address when dropped.
#[derive(Debug)]
pub struct AddressGuard {
    subscriber_addresses: SubscriberAddresses,
    id: u64,
}

impl SubscriberAddresses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, IpAddr>> {
        self.0.locked()
    }

    /// Registers a subscriber.
    #[must_use]
    pub fn add(&self, id: u64, address: IpAddr) -> AddressGuard {
        self.lock().insert(id, address);
        AddressGuard { subscriber_addresses: self.clone(), id }
    }

    /// The address of a connected subscriber.
    #[must_use]
    pub fn address(&self, id: u64) -> Option<IpAddr> {
        self.lock().get(&id).copied()
    }
}

impl Drop for AddressGuard {
    fn drop(&mut self) {
        self.subscriber_addresses.lock().remove(&self.id);
    }
}
