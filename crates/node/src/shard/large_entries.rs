//! Keeps a node that is short of processor time from repeating its work on large entries.
//!
//! Copying one can stall a node for longer than the election timeout, and each election wastes the entries in flight.
//! So timeouts are longer while such entries move, and a lagging node gets one at a time from each leader's node.

use std::collections::BTreeMap;

/// For how many ticks a large entry counts as moving, and a silent follower keeps its turn.
const LINGER_TICKS: u64 = 50;

/// Meanwhile one of this many ticks counts towards the election timeout.
const SLOWDOWN: u64 = 5;

#[derive(Default)]
pub(super) struct LargeEntries {
    moving_until: u64,
    /// By node: the partition that is sending it one, and the tick at which that turn ends.
    turns: BTreeMap<u64, (u32, u64)>,
}

impl LargeEntries {
    pub fn note_moving(&mut self, ticks: u64) {
        self.moving_until = ticks + LINGER_TICKS;
    }

    pub fn delays_timeouts(&self, ticks: u64) -> bool {
        ticks < self.moving_until && !ticks.is_multiple_of(SLOWDOWN)
    }

    /// Whether another partition is sending a large entry to this node.
    pub fn is_taken(&self, node: u64, partition: u32, ticks: u64) -> bool {
        self.turns.get(&node).is_some_and(|(other, until)| *other != partition && ticks < *until)
    }

    /// Notes whether a partition is sending one to a node, after a message from there.
    pub fn update(&mut self, node: u64, partition: u32, is_sending: bool, ticks: u64) {
        if is_sending {
            self.note_moving(ticks);
        }
        if self.is_taken(node, partition, ticks) {
            return;
        }
        if is_sending {
            self.turns.insert(node, (partition, ticks + LINGER_TICKS));
        } else {
            self.turns.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_with_its_transfer_or_when_the_follower_is_silent() {
        let mut large = LargeEntries::default();
        large.update(2, 0, true, 0);
        large.update(2, 1, false, 1);
        assert!(large.is_taken(2, 1, 1) && !large.is_taken(2, 0, 1) && !large.is_taken(3, 1, 1));
        assert!(!large.is_taken(2, 1, LINGER_TICKS));
        large.update(2, 0, false, 2);
        assert!(!large.is_taken(2, 1, 2));
    }
}
