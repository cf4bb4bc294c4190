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
    of_addresses: Arc<OfAddresses>,
}

#[derive(Debug)]
struct OfAddresses {
    max: usize,
    held: Mutex<HashMap<IpAddr, usize>>,
}

/// A connection permit, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    _one_of_all: OwnedSemaphorePermit,
    of_address: Option<(Arc<OfAddresses>, IpAddr)>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some((of_addresses, address)) = self.of_address.take() else { return };
        let mut held = of_addresses.held.lock().unwrap_or_else(PoisonError::into_inner);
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
        let of_addresses = OfAddresses { max: per_address, held: Mutex::default() };
        Self { all: Arc::new(Semaphore::new(all)), of_addresses: Arc::new(of_addresses) }
    }

    /// Acquires a permit for `peer`, unless the total or the address is at its limit.
    ///
    /// Addresses in `spared`, such as proxies, have no per-address limit.
    pub(crate) fn take(&self, peer: IpAddr, spared: &[Network]) -> Option<Permit> {
        let one_of_all = self.all.clone().try_acquire_owned().ok()?;
        if spared.iter().any(|network| network.contains(peer)) {
            return Some(Permit { _one_of_all: one_of_all, of_address: None });
        }
        let address = site(peer);
        let mut held = self.of_addresses.held.lock().unwrap_or_else(PoisonError::into_inner);
        let count = held.entry(address).or_default();
        if *count >= self.of_addresses.max {
            return None;
        }
        *count += 1;
        Some(Permit { _one_of_all: one_of_all, of_address: Some((self.of_addresses.clone(), address)) })
    }
}

/// The unit of per-address limits. For IPv6 it is the /64, which one customer controls.
pub(crate) fn site(address: IpAddr) -> IpAddr {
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
        let take = |text: &str, spared: &[Network]| permits.take(text.parse().expect("an address"), spared);
        let first = take("192.0.2.1", &[]);
        let second = take("::ffff:192.0.2.1", &[]);
        assert!(first.is_some() && second.is_some());
        assert!(take("192.0.2.1", &[]).is_none(), "the third");
        assert!(take("192.0.2.1", &["192.0.2.0/24".parse().expect("a network")]).is_some(), "a spared one");
        assert!(take("192.0.2.2", &[]).is_some(), "another address");
        drop(first);
        assert!(take("192.0.2.1", &[]).is_some(), "the permit was released");
        let of_a_network = [take("2001:db8::1", &[]), take("2001:db8::2", &[])];
        assert!(of_a_network.iter().all(Option::is_some));
        assert!(take("2001:db8::3", &[]).is_none(), "addresses of one IPv6 network are one household's");
        assert!(take("2001:db8:0:1::1", &[]).is_some());
        drop(of_a_network);
        drop(second);
        assert!(permits.of_addresses.held.lock().expect("whole").is_empty(), "no state remains for clients that left");
    }
}
