//! Finds the databases whose owner keeps changing, from the claims that their leader applies.

use highwater_base::Millis;
use std::collections::{BTreeMap, VecDeque};

/// A failover and the return from it are two takeovers, and so is a deploy of two machines.
const CONTESTED_TAKEOVERS: usize = 6;
const WINDOW_MS: u64 = 300_000;
/// Databases of one group with a recent claim that are tracked. This limits the memory to about a megabyte.
const DATABASES_MAX: usize = 4_096;

/// The recent claims, by stream path.
#[derive(Debug, Default)]
pub(crate) struct Takeovers(BTreeMap<String, Owner>);

#[derive(Debug)]
struct Owner {
    epoch: u64,
    /// The ID of its commit log.
    lineage: [u8; 16],
    claimed_at: Millis,
    /// The times of the database's last takeovers.
    takeovers: VecDeque<Millis>,
}

impl Takeovers {
    pub(crate) fn record_claim(&mut self, path: String, epoch: u64, lineage: [u8; 16], now: Millis) {
        if self.0.len() >= DATABASES_MAX && !self.0.contains_key(&path) {
            return;
        }
        let owner = self.0.entry(path).or_insert(Owner { epoch, lineage, claimed_at: now, takeovers: VecDeque::new() });
        if epoch <= owner.epoch {
            return;
        }
        if lineage != owner.lineage {
            owner.takeovers.push_front(now);
            owner.takeovers.truncate(CONTESTED_TAKEOVERS);
        }
        owner.epoch = epoch;
        owner.lineage = lineage;
        owner.claimed_at = now;
    }

    /// The next claim of this commit log does not count.
    pub(crate) fn expect_owner(&mut self, path: &str, lineage: [u8; 16]) {
        if let Some(owner) = self.0.get_mut(path) {
            owner.lineage = lineage;
        }
    }

    pub(crate) fn has_claim(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    pub(crate) fn forget_old(&mut self, now: Millis) {
        self.0.retain(|_, owner| now.since(owner.claimed_at) < WINDOW_MS);
    }

    /// The paths with too many recent takeovers.
    pub(crate) fn contested(&self, now: Millis) -> Vec<String> {
        let is_recent = |at: &Millis| now.since(*at) < WINDOW_MS;
        let is_contested = |owner: &Owner| owner.takeovers.get(CONTESTED_TAKEOVERS - 1).is_some_and(is_recent);
        self.0.iter().filter(|(_, owner)| is_contested(owner)).map(|(path, _)| path.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_changes_of_owner_count() {
        let mut takeovers = Takeovers::default();
        for epoch in 1..=7 {
            assert!(takeovers.contested(Millis(epoch)).is_empty());
            takeovers.record_claim("restarts".into(), epoch, [0; 16], Millis(epoch));
            takeovers.record_claim("alternates".into(), epoch, [epoch as u8 % 2; 16], Millis(epoch));
            takeovers.record_claim("skips epochs".into(), 2 * epoch, [0; 16], Millis(epoch));
        }
        assert_eq!(takeovers.contested(Millis(8)), ["alternates"]);
        assert!(takeovers.contested(Millis(WINDOW_MS + 2)).is_empty());
    }
}
