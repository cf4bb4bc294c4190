//! Limits firehose connections, in total and per address.

use crate::limits::network;
use crate::options::StreamOptions;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
    addresses: HashMap<IpAddr, Vec<(u64, Arc<Notify>)>>,
}

/// Why no permit is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The address is at its limit.
    Address,
    /// All permits are taken, and no address holds two more than this one.
    All,
}

/// A connection permit, released on drop.
#[derive(Debug)]
pub struct Permit {
    permits: Permits,
    address: IpAddr,
    number: u64,
    lost: Arc<Notify>,
}

impl Permits {
    pub(crate) fn new(options: &StreamOptions) -> Self {
        Self(Arc::new(Shared {
            all_max: options.subscribers_max,
            address_max: options.subscribers_per_address_max,
            taken: Mutex::default(),
            empty: Notify::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.0.taken.lock().unwrap_or_else(PoisonError::into_inner)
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
        let address = network(address);
        let mut taken = self.lock();
        let own = taken.addresses.get(&address).map_or(0, Vec::len);
        if own >= self.0.address_max {
            return Err(Full::Address);
        }
        if taken.all >= self.0.all_max {
            let largest =
                taken.addresses.values_mut().max_by_key(|held| held.len()).filter(|held| held.len() >= own + 2);
            let (_, lost) = largest.and_then(Vec::pop).ok_or(Full::All)?;
            lost.notify_one();
        } else {
            taken.all += 1;
        }
        taken.next += 1;
        let (number, lost) = (taken.next, Arc::new(Notify::new()));
        taken.addresses.entry(address).or_default().push((number, Arc::clone(&lost)));
        drop(taken);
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
        self.lost.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.permits.lock();
        let Taken { all, addresses, .. } = &mut *taken;
        let Some(held) = addresses.get_mut(&self.address) else { return };
        // A revoked permit is no longer in the list. It counts for its new holder.
        if let Some(at) = held.iter().position(|(number, _)| *number == self.number) {
            held.remove(at);
            *all -= 1;
        }
        if held.is_empty() {
            addresses.remove(&self.address);
        }
        if *all == 0 {
            self.permits.0.empty.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    fn permits(subscribers_max: usize, subscribers_per_address_max: usize) -> Permits {
        Permits::new(&StreamOptions { subscribers_max, subscribers_per_address_max, ..StreamOptions::default() })
    }

    #[tokio::test]
    async fn only_the_largest_holder_is_evicted() {
        let permits = permits(4, 3);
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
