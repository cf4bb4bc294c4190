//! Connection limits, in total and per address.

use crate::core::network::Network;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The connection permits of one kind of listener.
#[derive(Debug, Clone)]
pub(crate) struct Permits {
    all: Arc<Semaphore>,
    address_counts: Arc<AddressCounts>,
}

#[derive(Debug)]
struct AddressCounts {
    max: usize,
    held: Mutex<HashMap<IpAddr, usize>>,
}

/// A connection permit, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    _total_permit: OwnedSemaphorePermit,
    address_slot: Option<(Arc<AddressCounts>, IpAddr)>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some((address_counts, address)) = self.address_slot.take() else { return };
        let mut held = address_counts.held.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = held.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                held.remove(&address);
            }
        }
    }
}

impl Permits {
    /// Creates `all` permits, of which one address may hold `per_address`.
    pub(crate) fn new(all: usize, per_address: usize) -> Self {
        let address_counts = AddressCounts { max: per_address, held: Mutex::default() };
        Self { all: Arc::new(Semaphore::new(all)), address_counts: Arc::new(address_counts) }
    }

    /// Acquires a permit for `peer`, unless the total or the address is at its limit.
    ///
    /// Addresses in `exempt`, such as proxies, have no per-address limit.
    pub(crate) fn take(&self, peer: IpAddr, exempt: &[Network]) -> Option<Permit> {
        let total_permit = self.all.clone().try_acquire_owned().ok()?;
        if exempt.iter().any(|network| network.contains(peer)) {
            return Some(Permit { _total_permit: total_permit, address_slot: None });
        }
        let address = address_bucket(peer);
        let mut held = self.address_counts.held.lock().unwrap_or_else(PoisonError::into_inner);
        let count = held.entry(address).or_default();
        if *count >= self.address_counts.max {
            return None;
        }
        *count += 1;
        Some(Permit { _total_permit: total_permit, address_slot: Some((self.address_counts.clone(), address)) })
    }
}

/// The unit of per-address limits. For IPv6 it is the /64, which one customer controls.
pub(crate) fn address_bucket(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_address_limit_is_enforced_and_released() {
        let permits = Permits::new(10, 2);
        let take = |text: &str, exempt: &[Network]| permits.take(text.parse().expect("an address"), exempt);
        let first = take("192.0.2.1", &[]);
        let second = take("::ffff:192.0.2.1", &[]);
        assert!(first.is_some() && second.is_some());
        assert!(take("192.0.2.1", &[]).is_none(), "a third connection should exceed the limit");
        assert!(
            take("192.0.2.1", &["192.0.2.0/24".parse().expect("a network")]).is_some(),
            "an exempt address should have no limit"
        );
        assert!(take("192.0.2.2", &[]).is_some(), "another address");
        drop(first);
        assert!(take("192.0.2.1", &[]).is_some(), "the permit was released");
        let of_a_network = [take("2001:db8::1", &[]), take("2001:db8::2", &[])];
        assert!(of_a_network.iter().all(Option::is_some));
        assert!(take("2001:db8::3", &[]).is_none(), "addresses in one IPv6 network should share a limit");
        assert!(take("2001:db8:0:1::1", &[]).is_some());
        drop(of_a_network);
        drop(second);
        assert!(
            permits.address_counts.held.lock().expect("whole").is_empty(),
            "no state remains for clients that left"
        );
    }
}
