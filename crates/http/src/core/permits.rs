//! Limits connections, in total and per address. Listeners and the firehose each have a pool.

use crate::core::network::Network;
use highwater_base::Lock as _;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

/// The pool of connection permits.
#[derive(Debug, Clone)]
pub struct Permits(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    all_max: usize,
    address_max: usize,
    taken: Mutex<Taken>,
    /// Notified when the last permit is released.
    empty: Notify,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    next: u64,
    /// The permits of each address, oldest first.
    addresses: HashMap<IpAddr, Vec<Held>>,
}

#[derive(Debug)]
struct Held {
    number: u64,
    /// Set if the permit can be revoked.
    lost: Option<Arc<Notify>>,
}

/// Why no permit is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The address is at its limit.
    Address,
    /// All permits are taken, and none can be revoked.
    All,
}

/// A connection permit, released on drop.
#[derive(Debug)]
pub struct Permit {
    permits: Permits,
    /// `None` for an address without a limit of its own.
    address: Option<IpAddr>,
    number: u64,
    lost: Option<Arc<Notify>>,
}

impl Permits {
    /// Creates `all_max` permits, of which one address may hold `address_max`.
    #[must_use]
    pub fn new(all_max: usize, address_max: usize) -> Self {
        Self(Arc::new(Shared { all_max, address_max, taken: Mutex::default(), empty: Notify::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.0.taken.locked()
    }

    /// The number of permits in use.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.lock().all
    }

    /// Acquires a permit. If none is free, revokes the newest permit of the address that holds the most. That address
    /// must hold at least two more than this one, or two addresses would evict each other forever.
    /// # Errors
    /// [`Full`].
    pub fn take(&self, address: IpAddr) -> Result<Permit, Full> {
        self.acquire(Some(address_bucket(address)), Some(Arc::default()))
    }

    /// Acquires a permit that is never revoked. Addresses in `exempt`, such as proxies, have no limit of their own.
    pub(crate) fn admit(&self, peer: IpAddr, exempt: &[Network]) -> Option<Permit> {
        let is_limited = !exempt.iter().any(|network| network.contains(peer));
        self.acquire(is_limited.then(|| address_bucket(peer)), None).ok()
    }

    /// Only a caller whose permit can be revoked may revoke another.
    fn acquire(&self, address: Option<IpAddr>, lost: Option<Arc<Notify>>) -> Result<Permit, Full> {
        let mut taken = self.lock();
        let own = address.and_then(|address| taken.addresses.get(&address)).map_or(0, Vec::len);
        if address.is_some() && own >= self.0.address_max {
            return Err(Full::Address);
        }
        if taken.all < self.0.all_max {
            taken.all += 1;
        } else if lost.is_some() {
            let largest = taken.addresses.values_mut().max_by_key(|held| held.len());
            let largest = largest.filter(|held| held.len() >= own + 2).ok_or(Full::All)?;
            let newest = largest.pop_if(|held| held.lost.is_some());
            newest.and_then(|held| held.lost).ok_or(Full::All)?.notify_one();
        } else {
            return Err(Full::All);
        }
        taken.next += 1;
        let number = taken.next;
        if let Some(address) = address {
            taken.addresses.entry(address).or_default().push(Held { number, lost: lost.clone() });
        }
        Ok(Permit { permits: self.clone(), address, number, lost })
    }

    /// Waits until all permits are released.
    pub async fn wait_empty(&self) {
        loop {
            let empty = self.0.empty.notified();
            tokio::pin!(empty);
            empty.as_mut().enable();
            if self.taken() == 0 {
                return;
            }
            empty.await;
        }
    }
}

impl Permit {
    /// Waits until this permit is revoked.
    pub async fn lost(&self) {
        match &self.lost {
            Some(lost) => lost.notified().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.permits.lock();
        let Taken { all, addresses, .. } = &mut *taken;
        if let Some(address) = &self.address {
            // A revoked permit is no longer in the list. It counts for its new holder.
            let Some(held) = addresses.get_mut(address) else { return };
            let Ok(at) = held.binary_search_by_key(&self.number, |held| held.number) else { return };
            held.remove(at);
            if held.is_empty() {
                addresses.remove(address);
            }
        }
        *all -= 1;
        if *all == 0 {
            self.permits.0.empty.notify_waiters();
        }
    }
}

/// The unit of per-address limits. For IPv6 it is the /64, which one customer controls.
#[must_use]
pub fn address_bucket(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn per_address_limit_is_enforced_and_released() {
        let permits = Permits::new(10, 2);
        let take = |text: &str, exempt: &[Network]| permits.admit(text.parse().expect("an address"), exempt);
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
        assert!(permits.lock().addresses.is_empty(), "no state remains for clients that left");
    }

    #[test]
    fn listener_at_its_limit_evicts_no_connection() {
        let permits = Permits::new(3, 3);
        let exempt = ["192.0.2.9/32".parse().expect("a network")];
        let held = [1, 1, 9].map(|last| permits.admit(address(last), &exempt).expect("a permit"));
        assert!(permits.admit(address(2), &exempt).is_none() && permits.admit(address(9), &exempt).is_none());
        drop(held);
        assert_eq!(permits.taken(), 0);
    }

    #[tokio::test]
    async fn only_the_largest_holder_is_evicted() {
        let permits = Permits::new(4, 3);
        let greedy: Vec<Permit> = (0..3).map(|_| permits.take(address(1)).expect("a permit")).collect();
        assert_eq!(permits.take(address(1)).expect_err("a fourth"), Full::Address);
        let other = permits.take(address(2)).expect("the last permit");
        let third = permits.take(address(3)).expect("the largest holder's newest permit");
        greedy[2].lost().await;
        let fourth = permits.take(address(4)).expect("the largest holder should lose another permit");
        greedy[1].lost().await;
        assert_eq!(permits.taken(), 4);
        assert_eq!(permits.take(address(5)).expect_err("one each"), Full::All);
        drop(greedy);
        assert_eq!(permits.taken(), 3, "an evicted permit is not released twice");
        drop((other, third, fourth));
        assert_eq!(permits.taken(), 0);
        permits.wait_empty().await;
        assert!(permits.lock().addresses.is_empty());
    }
}
