//! What the routing workload's clients were promised. A message's body is its number.

use crate::cluster::world::Cluster;
use crate::invariants::{Checked, Invariant, hold};
use highwater_cluster::lease::{DRIFT_MS, LEASE_MS};
use highwater_queue::api::Delivery;
use highwater_queue::schedule::TICK_ATTRIBUTE;
use std::collections::{BTreeMap, BTreeSet};

/// How long a request without a certain outcome may still take effect: late, and then at a paused node.
const UNCERTAIN_MS: u64 = 15_000;

/// Whether a message of `jobs` is sent with a time to live.
pub(super) fn has_ttl(number: u64) -> bool {
    number.is_multiple_of(4)
}

/// `None` for the message of a schedule.
fn number_of(message: &Delivery) -> Option<u64> {
    std::str::from_utf8(&message.content.body).ok()?.parse().ok()
}

/// The messages of the queue that always exists.
#[derive(Default)]
pub(super) struct Jobs {
    acknowledged: BTreeSet<u64>,
    /// Those that a consumer has received and asked to delete.
    consumed: BTreeSet<u64>,
    /// The ID of each message that was seen, by its number or its schedule's tick.
    ids: BTreeMap<String, u64>,
}

impl Jobs {
    pub fn sent(&mut self, number: u64) {
        self.acknowledged.insert(number);
    }

    pub fn ack_requested(&mut self, message: &Delivery) {
        self.consumed.extend(number_of(message));
    }

    /// Checks that no send and no tick is stored twice, whatever moves and redrives did.
    pub fn observe(&mut self, cluster: &mut Cluster, message: &Delivery) -> Checked {
        let tick = message.content.attributes.get(TICK_ATTRIBUTE).cloned();
        if tick.is_some() {
            cluster.trace.count("scheduled message");
        }
        if message.failure.is_some() {
            cluster.trace.count("dead letter");
        }
        let name = tick.unwrap_or_else(|| format!("{:?}", number_of(message)));
        let first = *self.ids.entry(name.clone()).or_insert(message.id);
        hold(Invariant::RepeatHasTheReceipt, first == message.id, || format!("{name}: IDs {first} and {}", message.id))
    }

    /// Checks that each acknowledged send was consumed, is `left` in the queue or its dead-letter queue, or is among
    /// those that they count as `expired`.
    pub fn check_end(&mut self, cluster: &mut Cluster, left: &[Delivery], expired: u64) -> Checked {
        left.iter().try_for_each(|message| self.observe(cluster, message))?;
        let left = BTreeSet::from_iter(left.iter().filter_map(number_of));
        let missing =
            Vec::from_iter(self.acknowledged.difference(&self.consumed).filter(|number| !left.contains(number)));
        let all_expired = missing.len() as u64 <= expired && missing.iter().all(|number| has_ttl(**number));
        hold(Invariant::AcknowledgedIsThere, all_expired, || format!("{expired} expired, and {missing:?} are gone"))
    }
}

/// The queue that clients delete and purge. Both are *removals*, which void what was promised before or during them.
#[derive(Default)]
pub(super) struct Temp {
    removals_begun: u64,
    removals_running: u64,
    uncertain_until: u64,
    exists: bool,
    /// When each send was acknowledged, by its number.
    acknowledged: BTreeMap<u64, u64>,
}

/// What was known when an action began.
pub(super) struct TempStart {
    /// `None` if a removal could still take effect.
    removals_begun: Option<u64>,
    exists: bool,
    acknowledged: BTreeSet<u64>,
}

impl Temp {
    pub fn start(&self, now: u64) -> TempStart {
        let is_quiet = self.removals_running == 0 && now >= self.uncertain_until;
        let removals_begun = is_quiet.then_some(self.removals_begun);
        // A replaced primary serves reads until its node lease ends, without the sends that its successor has taken.
        let visible = self.acknowledged.iter().filter(|(_, at)| **at + LEASE_MS + DRIFT_MS <= now);
        TempStart { removals_begun, exists: self.exists, acknowledged: visible.map(|(number, _)| *number).collect() }
    }

    fn is_undisturbed(&self, start: &TempStart) -> bool {
        start.removals_begun == Some(self.removals_begun)
    }

    pub fn begin_removal(&mut self, deletes_queue: bool) {
        self.removals_begun += 1;
        self.removals_running += 1;
        self.exists &= !deletes_queue;
        self.acknowledged.clear();
    }

    pub fn end_removal(&mut self, is_certain: bool, now: u64) {
        self.removals_running -= 1;
        if !is_certain {
            self.uncertain_until = now + UNCERTAIN_MS;
        }
    }

    pub fn exists(&self) -> bool {
        self.exists
    }

    pub fn existed_since(&self, start: &TempStart) -> bool {
        start.exists && self.is_undisturbed(start)
    }

    pub fn created(&mut self, start: &TempStart) {
        self.exists |= self.is_undisturbed(start);
    }

    pub fn sent(&mut self, start: &TempStart, number: u64, now: u64) {
        if self.is_undisturbed(start) {
            self.exists = true;
            self.acknowledged.insert(number, now);
        }
    }

    /// Checks a browse that returned the whole queue.
    pub fn check_contents(&self, start: &TempStart, messages: &[Delivery]) -> Checked {
        let found = BTreeSet::from_iter(messages.iter().filter_map(number_of));
        let missing = Vec::from_iter(start.acknowledged.difference(&found));
        hold(Invariant::AcknowledgedIsThere, missing.is_empty() || !self.is_undisturbed(start), || {
            format!("temp lacks {missing:?}")
        })
    }
}
