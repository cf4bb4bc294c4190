//! Divides a limited resource fairly among clients.
//!
//! A client may not hold more than remains free. One client alone gets half, two get about a third each, and a new
//! client gets something as long as anything is free. The number of clients need not be known.
//!
//! Source: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches" (1998), with a factor of one.

use std::collections::BTreeMap;

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The client has reached its fair share.
    Own,
    /// The resource is exhausted.
    All,
}

/// A limited resource and the amount that each client holds.
#[derive(Debug)]
pub struct Shares<K> {
    all_max: usize,
    taken: usize,
    held: BTreeMap<K, usize>,
}

impl<K: Ord + Copy> Shares<K> {
    /// Creates a pool of `all_max` units.
    #[must_use]
    pub fn new(all_max: usize) -> Self {
        Self { all_max, taken: 0, held: BTreeMap::new() }
    }

    /// The amount held by all clients.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// The amount held by one client.
    #[must_use]
    pub fn held(&self, client: &K) -> usize {
        self.held.get(client).copied().unwrap_or_default()
    }

    /// Acquires `amount` more for a client.
    /// # Errors
    /// [`Full`]. Nothing is acquired.
    pub fn take(&mut self, client: K, amount: usize) -> Result<(), Full> {
        let (left, own) = (self.all_max.saturating_sub(self.taken), self.held(&client));
        if own.saturating_add(amount) > left {
            return Err(if own == 0 { Full::All } else { Full::Own });
        }
        self.taken += amount;
        *self.held.entry(client).or_default() += amount;
        Ok(())
    }

    /// Releases up to `amount`.
    pub fn release(&mut self, client: &K, amount: usize) {
        let Some(held) = self.held.get_mut(client) else { return };
        let amount = amount.min(*held);
        *held -= amount;
        self.taken -= amount;
        if *held == 0 {
            self.held.remove(client);
        }
    }

    /// Transfers up to `amount` from one client to another.
    pub fn transfer(&mut self, from: &K, to: K, amount: usize) {
        let before = self.taken;
        self.release(from, amount);
        let amount = before - self.taken;
        self.taken = before;
        *self.held.entry(to).or_default() += amount;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(shares: &mut Shares<u8>, client: u8) -> (usize, Full) {
        let mut got = 0;
        loop {
            match shares.take(client, 1) {
                Ok(()) => got += 1,
                Err(full) => return (got, full),
            }
        }
    }

    #[test]
    fn first_client_gets_half_and_later_clients_get_some() {
        let mut shares = Shares::new(32);
        let got: Vec<_> = (0..6).map(|client| fill(&mut shares, client)).collect();
        assert_eq!(got.iter().map(|(got, _)| *got).collect::<Vec<_>>(), [16, 8, 4, 2, 1, 1]);
        assert!(got.iter().all(|(_, full)| *full == Full::Own), "{got:?}");
        assert_eq!(shares.take(9, 1), Err(Full::All));
        assert_eq!(shares.take(0, 1), Err(Full::Own));
        shares.release(&0, 16);
        assert_eq!((shares.taken(), shares.held(&0)), (16, 0));
        assert_eq!(fill(&mut shares, 9).0, 8);
    }

    #[test]
    fn failed_take_changes_nothing_and_last_unit_is_available() {
        let mut shares = Shares::new(1);
        assert_eq!(shares.take('a', 2), Err(Full::All));
        assert_eq!(shares.take('a', 1), Ok(()));
        assert_eq!((shares.take('a', 1), shares.take('b', 1)), (Err(Full::Own), Err(Full::All)));
        shares.transfer(&'a', 'b', 1);
        assert_eq!((shares.taken(), shares.held(&'a'), shares.held(&'b')), (1, 0, 1));
        shares.release(&'b', 7);
        assert_eq!((shares.taken(), shares.held.len()), (0, 0), "a client cannot release more than it holds");
    }
}
