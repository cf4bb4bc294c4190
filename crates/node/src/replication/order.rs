//! Asserts what both protocols promise to their partition: a replica's positions never go back.
//!
//! A restart, a snapshot, a restore and a recovery can all lower them. Each of those opens a new replica.

use highwater_consensus::{RaftStatus, Ready};

/// The highest positions of one open replica.
pub(super) struct Order {
    term: u64,
    commit: u64,
    /// The last entry that was handed out to be applied.
    delivered: u64,
    applied: u64,
    batch: u64,
}

impl Order {
    pub fn new(status: RaftStatus) -> Self {
        Self { term: status.term, commit: status.commit, delivered: status.applied, applied: status.applied, batch: 0 }
    }

    /// The number of the latest batch, or 0.
    pub fn batch(&self) -> u64 {
        self.batch
    }

    /// The highest commit position that a [`Ready`] was based on.
    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// `status` is the replica's after it has returned `ready`.
    pub fn ready(&mut self, ready: &Ready, status: RaftStatus) {
        assert!(status.term >= self.term, "a term or epoch must never decrease");
        assert!(status.commit >= self.commit, "the commit position must never decrease");
        self.term = status.term;
        self.commit = status.commit;
        if let Some(batch) = &ready.batch {
            assert!(batch.number > self.batch, "batch numbers must increase, because they release messages");
            let keeps_delivered = batch.entries.first().is_none_or(|first| first.index > self.delivered);
            assert!(keeps_delivered, "a batch never replaces an entry that may have been applied");
            self.batch = batch.number;
        }
        if let Some((first, last)) = ready.committed.first().zip(ready.committed.last()) {
            assert_eq!(first.index, self.delivered + 1, "entries are handed out in order, each once");
            assert!(last.index <= self.commit, "only committed entries are handed out");
            self.delivered = last.index;
        }
    }

    /// Call it before releasing the messages that wait for the batch. The shard's own batches have the number 0.
    pub fn persisted(&self, batch: u64) {
        assert!(batch <= self.batch, "only a batch that this replica submitted releases its messages");
    }

    /// Call it before releasing the entries up to `index` from memory.
    pub fn applied(&mut self, index: u64) {
        assert!(index > self.applied, "the applied position must increase");
        assert!(index <= self.delivered, "only entries that were handed out are applied");
        self.applied = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_consensus::{Batch, Entry, EntryKind, Role};

    fn status(term: u64, commit: u64) -> RaftStatus {
        RaftStatus { role: Role::Follower, leader: None, term, commit, applied: 4, last: 9 }
    }

    fn entry(index: u64) -> Vec<Entry> {
        vec![Entry { index, term: 2, kind: EntryKind::Noop, record: bytes::Bytes::new() }]
    }

    fn stores(number: u64, index: u64) -> Ready {
        Ready { batch: Some(Batch { number, hard_state: None, entries: entry(index) }), ..Ready::default() }
    }

    fn delivers(index: u64) -> Ready {
        Ready { committed: entry(index), ..Ready::default() }
    }

    /// Whether a replica in term 2, which has stored entry 9 in batch 1 and delivered entry 5, may do this next.
    fn allows(next: fn(&mut Order)) -> bool {
        let mut order = Order::new(status(2, 4));
        order.ready(&stores(1, 9), status(2, 4));
        order.ready(&delivers(5), status(2, 5));
        std::panic::catch_unwind(move || next(&mut order)).is_ok()
    }

    #[test]
    fn only_the_uncommitted_tail_goes_back() {
        assert!(allows(|order| order.ready(&stores(2, 6), status(3, 5))));
        assert!(allows(|order| order.ready(&delivers(6), status(2, 6))));
        assert!(allows(|order| order.persisted(0)));
        assert!(allows(|order| order.applied(5)));

        assert!(!allows(|order| order.ready(&Ready::default(), status(1, 5))));
        assert!(!allows(|order| order.ready(&Ready::default(), status(2, 4))));
        assert!(!allows(|order| order.ready(&stores(1, 6), status(2, 5))));
        assert!(!allows(|order| order.ready(&stores(2, 5), status(2, 5))));
        assert!(!allows(|order| order.ready(&delivers(5), status(2, 6))));
        assert!(!allows(|order| order.ready(&delivers(6), status(2, 5))));
        assert!(!allows(|order| order.persisted(2)));
        assert!(!allows(|order| order.applied(4)));
        assert!(!allows(|order| order.applied(6)));
    }
}
