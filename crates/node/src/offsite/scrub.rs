//! Decides which packs are read back, to find corruption in the bucket while the server still has the data.

use super::manifest::PackId;
use super::retention::{DAY_MS, HOUR_MS};
use std::collections::BTreeSet;

/// Providers charge for downloads.
const BYTES_PER_HOUR: u64 = 32 << 20;
/// What a request counts as at least.
const REQUEST_BYTES_MIN: u64 = 512 << 10;

/// Goes round the packs in use, some in each pass.
pub(super) struct Scrub {
    /// The rest of this pass, the next one last.
    packs: Vec<PackId>,
    last_read: PackId,
    bytes_left: u64,
    began_at: u64,
}

impl Scrub {
    /// `random` chooses the start, so that a server which restarts often does not always read the same packs.
    pub fn new(random: u32, now: u64) -> Self {
        Self { packs: Vec::new(), last_read: (u128::from(random) << 96).to_be_bytes(), bytes_left: 0, began_at: now }
    }

    pub fn begin(&mut self, in_use: &BTreeSet<PackId>, now: u64) {
        self.packs = in_use.iter().rev().copied().collect();
        let unread = self.packs.partition_point(|pack| *pack > self.last_read);
        self.packs.rotate_left(unread);
        self.bytes_left = BYTES_PER_HOUR * (now - self.began_at).min(DAY_MS) / HOUR_MS;
        self.began_at = now;
    }

    pub fn next_pack(&self) -> Option<PackId> {
        self.packs.last().copied().filter(|_| self.bytes_left > 0)
    }

    /// The next pack was read.
    pub fn advance(&mut self, bytes: u64) {
        self.last_read = self.packs.pop().unwrap_or(self.last_read);
        self.bytes_left = self.bytes_left.saturating_sub(bytes.max(REQUEST_BYTES_MIN));
    }

    /// Ends the pass. The next one skips the pack that failed, which may never be readable.
    pub fn fail(&mut self) {
        self.advance(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_keep_to_the_rate_and_reach_every_pack() {
        let in_use = BTreeSet::from_iter((1..=5).map(|number| [number; 16]));
        let mut scrub = Scrub::new(0x0300_0000, 0);
        let passes = [1, 2, 3, 100].map(|hour| {
            scrub.begin(&in_use, hour * HOUR_MS);
            let mut read = Vec::new();
            while let Some(pack) = scrub.next_pack() {
                read.push(pack[0]);
                scrub.advance(BYTES_PER_HOUR / 2);
            }
            read
        });
        assert_eq!(passes, [vec![3, 4], vec![5, 1], vec![2, 3], vec![4, 5, 1, 2, 3]]);
    }
}
