//! The leases of one queue, and the indexes that say what is delivered or expires next.
//!
//! A lease hides a received message from other receivers. Only the primary has leases. Every replica
//! keeps the indexes current, so that it can take over without reading its backlog.

use crate::crashes::{Blame, WorkerId};
use crate::details::Detail;
use crate::garbage::Garbage;
use crate::packed_set::PackedSet;
use crate::ready::Ready;
use crate::tenant::Tenant;
use crate::timers::Timers;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

/// Whether a message is withheld from receivers, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Leased until this monotonic time.
    Until(u64),
    /// Not withheld: the lease expired or was released.
    Lapsed,
    /// The lease expired on the last attempt, and the log record of that is not applied yet.
    Exhausted,
    /// An ack is in the log.
    Acking,
    /// A nack or a dead-lettering is in the log.
    Failing,
    /// Its expiry is in the log. No receiver has it.
    Expiring,
}

impl Hold {
    pub fn counts_as_leased(self) -> bool {
        !matches!(self, Self::Lapsed | Self::Expiring)
    }
}

/// The latest delivery of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    /// The delivery's number; 0 if it has no valid token.
    pub delivery: u64,
    pub attempts: u64,
    pub hold: Hold,
    /// Log time of the message's first delivery.
    pub first_received_at: Option<NonZeroU64>,
    /// Monotonic time of this delivery.
    pub delivered_at: u64,
    /// Like `attempts`, but releases count too.
    pub deliveries: u32,
    /// Whether an ack is rejected once the lease has run out, as in an SQS FIFO queue.
    pub strict: bool,
    pub blame: Blame,
}

impl Lease {
    /// For a message that is held without having been delivered.
    pub const NONE: Self = Self {
        delivery: 0,
        attempts: 0,
        hold: Hold::Lapsed,
        first_received_at: None,
        delivered_at: 0,
        deliveries: 0,
        strict: false,
        blame: Blame::NONE,
    };
}

/// A time and a message ID.
type IdsByTime = PackedSet<2>;

#[derive(Debug, Default)]
pub(crate) struct DeliveryIndex {
    /// The queue's setting.
    pub ordered: bool,
    /// Set while leases of an earlier epoch are left. Nothing is delivered until they are dropped.
    pub has_stale_leases: bool,
    /// Plain messages (those without options) from this ID on were not delivered yet, and are in no other index.
    pub cursor: u64,
    /// Deliverable messages: in the order of delivery, and by the start of their retention.
    pub ready: Ready,
    pub ready_by_age: IdsByTime,
    /// Due messages that wait for an earlier one of their ordered group or unique key, by the time they became due.
    pub blocked: IdsByTime,
    /// Dead messages, by the start of their retention.
    pub dead_by_age: IdsByTime,
    /// Deliverable and blocked messages, by the end of their time to live.
    pub by_ttl: IdsByTime,
    /// Messages stored as a `Detail` that are not due yet, by their due time.
    pub delayed: IdsByTime,
    pub delayed_chunks: DelayedChunks,
    pub leases: BTreeMap<u64, Lease>,
    /// Monotonic time at which a lease last began or was extended.
    pub renewed_at: u64,
    /// The number of leases for which `Hold::counts_as_leased` is true.
    pub leased: usize,
    /// The unexpired leases, by their monotonic end. Their messages are *in flight*.
    pub deadlines: BTreeSet<(u64, u64)>,
    /// Those of them whose receive named its worker, except for the ones that are known to share a crash.
    pub by_worker: BTreeSet<(WorkerId, u64)>,
    /// How many messages of each ordered group are leased.
    pub leased_by_group: BTreeMap<Box<str>, usize>,
    /// Attempts that are not yet in the log, by message.
    pub unlogged_attempts: BTreeMap<u64, u64>,
}

impl DeliveryIndex {
    pub fn hold(&self, id: u64) -> Hold {
        self.leases.get(&id).map_or(Hold::Lapsed, |lease| lease.hold)
    }

    /// How often a message was handed to a receiver. A lower bound, since releases are not logged.
    pub fn deliveries(&self, id: u64, detail: &Detail) -> u64 {
        self.leases.get(&id).map_or(0, |lease| lease.attempts.max(lease.deliveries.into())).max(detail.attempts)
    }

    pub fn tenant(&self, detail: &Detail) -> Tenant {
        detail.group.as_deref().filter(|_| !self.ordered).map_or(Tenant::UNGROUPED, Tenant::named)
    }

    pub fn add_ready(&mut self, id: u64, detail: &Detail) {
        // A snoozed message has no attempt to show that it came back.
        let returns = self.deliveries(id, detail).max((detail.not_before > detail.since).into());
        self.ready_by_age.insert([detail.retained_from(), id]);
        self.ready.insert(id, self.tenant(detail), detail.priority, self.ordered, returns);
    }

    pub fn remove_ready(&mut self, id: u64, detail: &Detail) {
        if self.ready_by_age.remove([detail.retained_from(), id]) {
            self.ready.remove(id, self.tenant(detail));
        }
    }

    /// Removes a message from every index but the leases.
    pub fn remove(&mut self, id: u64, detail: &Detail) {
        self.remove_ready(id, detail);
        self.blocked.remove([detail.since, id]);
        self.dead_by_age.remove([detail.retained_from(), id]);
        self.delayed.remove([detail.not_before, id]);
        if let Some(end) = detail.ttl_end() {
            self.by_ttl.remove([end, id]);
        }
    }

    pub fn discard(self, garbage: &mut Garbage) {
        self.ready.discard(garbage);
        for index in [self.ready_by_age, self.blocked, self.dead_by_age, self.by_ttl, self.delayed] {
            index.discard(garbage);
        }
        garbage.add(self.leases);
        garbage.add(self.by_worker);
    }

    /// Notes that a message's lease has expired, on the other leases of its worker, which may end a little later.
    /// Returns whether there are any.
    pub fn share_crash(&mut self, id: u64) -> bool {
        let Some(worker) = self.leases[&id].blame.worker else { return false };
        let held = self.by_worker.range((worker, 0)..=(worker, u64::MAX)).map(|(_, other)| *other);
        let others = Vec::from_iter(held.filter(|other| *other != id));
        for other in &others {
            // Each is visited once, however many leases the worker held.
            self.by_worker.remove(&(worker, *other));
            self.leases.get_mut(other).expect("an indexed lease exists").blame.has_shared_crash = true;
        }
        !others.is_empty()
    }

    /// Replaces a message's lease, and returns the old one.
    pub fn set_lease(&mut self, id: u64, detail: &Detail, lease: Option<Lease>) -> Option<Lease> {
        let group = self.ordered.then(|| detail.group.as_deref().unwrap_or_default());
        let old = match lease {
            Some(lease) => self.leases.insert(id, lease),
            None => self.leases.remove(&id),
        };
        let old_hold = old.map_or(Hold::Lapsed, |lease| lease.hold);
        let new_hold = lease.map_or(Hold::Lapsed, |lease| lease.hold);
        if let Hold::Until(end) = old_hold {
            self.deadlines.remove(&(end, id));
        }
        if let Hold::Until(end) = new_hold {
            self.deadlines.insert((end, id));
        }
        if let Some(worker) = old.and_then(|lease| lease.blame.worker) {
            self.by_worker.remove(&(worker, id));
        }
        if let Some(Lease {
            hold: Hold::Until(_),
            blame: Blame { worker: Some(worker), has_shared_crash: false, .. },
            ..
        }) = lease
        {
            self.by_worker.insert((worker, id));
        }
        match (old_hold, new_hold) {
            (Hold::Until(_), Hold::Until(_)) => {}
            (Hold::Until(_), _) => self.ready.add_in_flight(self.tenant(detail), -1),
            (_, Hold::Until(_)) => self.ready.add_in_flight(self.tenant(detail), 1),
            _ => {}
        }
        match (old_hold.counts_as_leased(), new_hold.counts_as_leased()) {
            (false, true) => self.count_lease(group),
            (true, false) => self.uncount_lease(group),
            _ => {}
        }
        old
    }

    fn count_lease(&mut self, group: Option<&str>) {
        self.leased += 1;
        if let Some(group) = group {
            *self.leased_by_group.entry(group.into()).or_default() += 1;
        }
    }

    fn uncount_lease(&mut self, group: Option<&str>) {
        self.leased -= 1;
        let Some(group) = group else { return };
        let count = self.leased_by_group.get_mut(group).expect("every lease is counted in its group");
        *count -= 1;
        if *count == 0 {
            self.leased_by_group.remove(group);
        }
    }
}

/// The timers of messages that only have a delay: one for each chunk, so that millions of them take little memory.
#[derive(Debug, Default)]
pub(crate) struct DelayedChunks {
    /// For each chunk, the earliest due time of a waiting message. Messages that were due earlier are indexed as ready.
    pub next_due: Timers,
    /// How many messages wait.
    pub waiting: u64,
}

impl DelayedChunks {
    pub fn is_waiting(&self, chunk: u64, due: u64) -> bool {
        self.next_due.get(chunk).is_some_and(|next| next <= due)
    }
}
