//! One queue: its stored state, its in-memory indexes, and the rules for when a message is deliverable.
//!
//! The states of its messages are in chunks (see `chunk`), each as a *plain* bit, a due time or a full `Detail`. A
//! *move* transfers a queue between spools, which are sets of queues that share a replicated log.

use crate::chunk::{Chunk, Chunks};
use crate::dedup::{DedupKey, DroppedIds, Pages, RetiredSource};
use crate::delivery::{DeliveryIndex, Hold};
use crate::details::Detail;
use crate::format::{since_2, since_4, since_6};
use crate::garbage::Garbage;
use crate::hashing::{Hash, hash, hash_words};
use crate::message::{Sequence, State};
use crate::outages::Outages;
use crate::packed_set::PackedSet;
use crate::rate::RateLimiter;
use crate::schedule::Schedule;
use crate::settings::Settings;
use crate::task::Attempt;
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// What a checkpoint stores of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub name: String,
    pub settings: Settings,
    pub created: u64,
    pub messages: u64,
    pub bytes: u64,
    pub sent: u64,
    pub acked: u64,
    /// The chunk that takes the next message.
    pub open: Option<u64>,
    /// The task that is moving it.
    pub moving: Option<u64>,
    #[serde(with = "since_2")]
    pub modified: u64,
    #[serde(with = "since_2")]
    pub expired: u64,
    #[serde(with = "since_2")]
    pub paused: bool,
    /// Retention counts from here at the earliest.
    #[serde(with = "since_2")]
    pub resumed_at: u64,
    #[serde(with = "since_2")]
    pub tags: BTreeMap<String, String>,
    #[serde(with = "since_2")]
    pub schedules: BTreeMap<String, Schedule>,
    /// The highest stored sequence of each source that is not retired.
    #[serde(with = "since_2")]
    pub watermarks: BTreeMap<String, Watermark>,
    /// Set if a move brought it here.
    #[serde(with = "since_2")]
    pub arrival: Option<Arrival>,
    /// The IDs that moves gave its messages in this spool, in order. Callers still see the original ones.
    #[serde(with = "since_2")]
    pub shifted_ids: Vec<ShiftedIds>,
    /// When to look for idle sources next.
    #[serde(with = "since_4")]
    pub retire_at: u64,
    #[serde(with = "since_4")]
    pub outages: Outages,
    /// When a limit last withheld ready messages from a receiver. Their retention counts from here at the earliest.
    #[serde(with = "since_6")]
    pub withheld_at: u64,
    #[serde(with = "since_6")]
    pub undelivered: Undelivered,
}

/// The messages that expired, since the last day on which none did. Before version 8, only those without a delivery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undelivered {
    count: u64,
    /// Log time of the latest expiry.
    pub last_at: u64,
}

impl Undelivered {
    const SHOWN_MS: u64 = 86_400_000;

    pub fn count(self, now: u64) -> u64 {
        if now < self.last_at + Self::SHOWN_MS { self.count } else { 0 }
    }

    pub fn add(&mut self, now: u64) {
        *self = Self { count: self.count(now) + 1, last_at: now };
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermark {
    pub sequence: Sequence,
    /// Log time of the source's last stored message.
    #[serde(with = "since_4")]
    pub used_at: u64,
}

/// A range of message IDs, each `offset` above the ID that its message was sent with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShiftedIds {
    pub ids: Range<u64>,
    pub offset: u64,
}

/// How far the target of a move has got with a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub attempt: Attempt,
    pub phase: ArrivalPhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ArrivalPhase {
    /// The page with this number comes next.
    Copying(u64),
    Complete,
    Active,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub stored: Stored,
    /// The chunks that have plain messages, and those that have messages with only a delay.
    pub plain_chunks: BTreeSet<u64>,
    pub delayed_chunks: BTreeSet<u64>,
    /// The messages that are stored as a full `Detail`.
    pub detailed: PackedSet<1>,
    /// The dead letters among `detailed`, which can be redriven.
    pub failed: PackedSet<1>,
    pub dead: u64,
    /// In an ordered queue: the messages of each group that are not dead.
    members: IdsByHash,
    /// The pending messages of each unique key.
    pub unique: IdsByHash,
    /// Those among them that wait for an earlier one.
    pub follow_ups: PackedSet<1>,
    /// The first ID of which this primary knows every delivery.
    pub deliveries_known_from: u64,
    /// As `Stored::withheld_at`, which the primary logs only from time to time.
    pub unlogged_withheld_at: u64,
    pub keys: Pages<DedupKey>,
    pub dropped: Pages<DroppedIds>,
    pub retired: Pages<RetiredSource>,
    pub delivery: DeliveryIndex,
    pub rate_limiter: RateLimiter,
    /// Set while a receiver may be waiting for the delivery rate.
    pub is_throttled: bool,
    /// The monotonic time until which workers can retake their messages. Nothing is delivered or expires meanwhile.
    pub retakes_until: Option<u64>,
    /// The latest delivery for which each message was retaken in that period.
    pub retaken: BTreeMap<u64, Claim>,
    /// The log time and the size of the last send, if a limit rejected it.
    pub rejected_send: Option<(u64, u64)>,
}

/// Message IDs by the hash of a name.
#[derive(Debug, Default)]
pub(crate) struct IdsByHash(PackedSet<3>);

impl IdsByHash {
    fn row(name: &Hash, id: u64) -> [u64; 3] {
        let [low, high] = hash_words(name);
        [low, high, id]
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn insert(&mut self, name: &Hash, id: u64) {
        self.0.insert(Self::row(name, id));
    }

    pub fn remove(&mut self, name: &Hash, id: u64) {
        self.0.remove(Self::row(name, id));
    }

    pub fn ids_from(&self, name: &Hash, from: u64) -> impl Iterator<Item = u64> + use<'_> {
        let first = Self::row(name, from);
        self.0.iter_from(first).take_while(move |row| row[..2] == first[..2]).map(|[.., id]| id)
    }
}

/// The first message from `from` on that `next` finds in these chunks.
fn next_in(keys: &BTreeSet<u64>, chunks: &Chunks, from: u64, next: fn(&Chunk, usize) -> Option<usize>) -> Option<u64> {
    let first_key = keys.range(..=from).next_back().copied().unwrap_or(0);
    keys.range(first_key..).find_map(|key| {
        let from_index = from.saturating_sub(*key).min(1 << 20) as usize;
        Some(key + next(&chunks.by_key[key], from_index)? as u64)
    })
}

impl Queue {
    pub fn new(stored: Stored) -> Self {
        let delivery = DeliveryIndex { ordered: stored.settings.ordered, ..DeliveryIndex::default() };
        Self { stored, delivery, ..Self::default() }
    }

    pub fn discard(self, garbage: &mut Garbage) {
        self.detailed.discard(garbage);
        self.failed.discard(garbage);
        self.members.0.discard(garbage);
        self.unique.0.discard(garbage);
        self.follow_ups.discard(garbage);
        self.keys.discard(garbage);
        self.dropped.discard(garbage);
        self.retired.discard(garbage);
        self.delivery.discard(garbage);
    }

    /// Whether it is the copy of a queue that still lives in another spool.
    pub fn is_arriving(&self) -> bool {
        self.stored.arrival.is_some_and(|arrival| arrival.phase != ArrivalPhase::Active)
    }

    /// The ID that callers know a message by.
    pub fn public_id(&self, id: u64) -> u64 {
        let ranges = &self.stored.shifted_ids;
        let first_not_below = ranges.partition_point(|shifted| shifted.ids.end <= id);
        let shifted = ranges.get(first_not_below).filter(|shifted| shifted.ids.contains(&id));
        id - shifted.map_or(0, |shifted| shifted.offset)
    }

    /// The IDs in this spool that a public ID may stand for.
    pub fn local_ids(&self, public_id: u64) -> impl Iterator<Item = u64> {
        let offsets = self.stored.shifted_ids.iter().map(|shifted| shifted.offset).chain([0]);
        let ids = offsets.filter_map(move |offset| public_id.checked_add(offset));
        ids.filter(move |id| self.public_id(*id) == public_id)
    }

    /// The group within which a message keeps its order.
    pub fn ordered_group<'a>(&self, detail: &'a Detail) -> Option<&'a str> {
        self.stored.settings.ordered.then(|| detail.group.as_deref().unwrap_or_default())
    }

    /// The messages of an ordered group, from this ID on.
    pub fn members(&self, group: &str, from: u64) -> impl Iterator<Item = u64> + use<'_> {
        self.members.ids_from(&hash(group.as_bytes()), from)
    }

    /// Returns the message that has become a follow-up. A move may add the messages of a key in any order.
    pub fn add_unique(&mut self, key: &Hash, id: u64) -> Option<u64> {
        let holder = self.unique.ids_from(key, 0).next();
        self.unique.insert(key, id);
        let follow_up = holder?.max(id);
        self.follow_ups.insert([follow_up]);
        Some(follow_up)
    }

    /// Returns the follow-up that has become the holder.
    pub fn remove_unique(&mut self, key: &Hash, id: u64) -> Option<u64> {
        self.unique.remove(key, id);
        if self.follow_ups.remove([id]) {
            return None;
        }
        let holder = self.unique.ids_from(key, 0).next()?;
        self.follow_ups.remove([holder]);
        Some(holder)
    }

    pub fn last_withheld_at(&self) -> u64 {
        self.stored.withheld_at.max(self.unlogged_withheld_at)
    }

    pub fn index_detail(&mut self, id: u64, detail: &Detail) {
        self.detailed.insert([id]);
        if detail.failed_in.is_some() {
            self.failed.insert([id]);
        }
        if detail.is_dead() {
            self.dead += 1;
        } else if let Some(group) = self.ordered_group(detail) {
            self.members.insert(&hash(group.as_bytes()), id);
        }
    }

    pub fn unindex_detail(&mut self, id: u64, detail: &Detail) {
        self.detailed.remove([id]);
        self.failed.remove([id]);
        if detail.is_dead() {
            self.dead -= 1;
        } else if let Some(group) = self.ordered_group(detail) {
            self.members.remove(&hash(group.as_bytes()), id);
        }
    }

    pub fn next_plain(&self, chunks: &Chunks, from: u64) -> Option<u64> {
        next_in(&self.plain_chunks, chunks, from, Chunk::next_plain)
    }

    /// The next message that is stored with only a delay, whether that has passed or not.
    pub fn next_delayed(&self, chunks: &Chunks, from: u64) -> Option<u64> {
        next_in(&self.delayed_chunks, chunks, from, |chunk, from| chunk.delayed(from).next().map(|(index, _)| index))
    }

    /// The chunks that hold its messages.
    pub fn chunk_keys(&self, chunks: &Chunks) -> BTreeSet<u64> {
        let mut keys = &self.plain_chunks | &self.delayed_chunks;
        let mut from = 0;
        while let Some(id) = self.detailed.ids_from(from).next() {
            let (key, chunk, _) = chunks.find(id).expect("a chunk outlives its messages");
            keys.insert(key);
            from = key + chunk.len() as u64;
        }
        keys
    }

    pub fn state(&self, id: u64, detail: &Detail, now: u64) -> State {
        if detail.is_dead() {
            State::Dead
        } else if self.delivery.hold(id).counts_as_leased() {
            State::Leased
        } else if detail.not_before > now {
            State::Delayed
        } else {
            State::Ready
        }
    }

    /// Whether a message waits for another of its group, or with its unique key.
    pub fn is_blocked(&self, id: u64, detail: &Detail) -> bool {
        if self.follow_ups.contains([id]) {
            return true;
        }
        let Some(group) = self.ordered_group(detail) else { return false };
        if self.members(group, 0).next() != Some(id) {
            return true;
        }
        // A first message that has come back does not wait for the later ones that were received with it.
        self.delivery.leased_by_group.contains_key(group) && self.delivery.deliveries(id, detail) == 0
    }

    /// Puts a message into the delivery indexes of its state. A withheld message (see `Hold`) is in none, so it cannot
    /// expire.
    pub fn reindex(&mut self, id: u64, detail: &Detail, now: u64) {
        self.delivery.remove(id, detail);
        self.index(id, detail, now);
    }

    /// As [`Self::reindex`], for a message that is in no delivery index.
    pub fn index(&mut self, id: u64, detail: &Detail, now: u64) {
        if self.delivery.hold(id) != Hold::Lapsed {
            return;
        }
        if detail.is_dead() {
            self.delivery.dead_by_age.insert([detail.retained_from(), id]);
            return;
        }
        if detail.not_before > now {
            self.delivery.delayed.insert([detail.not_before, id]);
            return;
        }
        if let Some(end) = detail.ttl_end() {
            self.delivery.by_ttl.insert([end, id]);
        }
        if self.is_blocked(id, detail) {
            self.delivery.blocked.insert([detail.since, id]);
        } else {
            self.delivery.add_ready(id, detail);
        }
    }

    /// Indexes a message that is stored with only a delay.
    pub fn index_delayed(&mut self, chunk: u64, id: u64, detail: &Detail, now: u64) {
        let due = detail.not_before;
        let timers = &mut self.delivery.delayed_chunks;
        if timers.is_waiting(chunk, due) {
            timers.waiting += 1;
        } else if due > now {
            timers.next_due.set(chunk, Some(due));
            timers.waiting += 1;
        } else {
            self.reindex(id, detail, now);
        }
    }

    /// Indexes again the first message, from this ID on, of the ordered group that `detail` belongs to.
    pub fn reindex_member(&mut self, chunks: &Chunks, detail: &Detail, from: u64, now: u64) {
        let Some(group) = self.ordered_group(detail) else { return };
        let Some(id) = self.members(group, from).next() else { return };
        let detail = chunks.detail(id).expect("a group's members exist");
        self.reindex(id, &detail, now);
    }

    /// Whether the queue has reached its `maxInFlight`.
    pub fn is_saturated(&self) -> bool {
        self.stored.settings.delivery.max_in_flight.is_some_and(|limit| self.delivery.deadlines.len() as u64 >= limit)
    }

    /// Whether a message's group has reached `maxInFlightPerGroup`.
    pub fn is_group_saturated(&self, detail: &Detail) -> bool {
        let (Some(limit), Some(group)) = (self.stored.settings.delivery.max_in_flight_per_group, &detail.group) else {
            return false;
        };
        if self.stored.settings.ordered {
            return self.delivery.leased_by_group.get(group).is_some_and(|leased| *leased as u64 >= limit);
        }
        self.delivery.ready.shares.in_flight(Tenant::named(group)) >= limit
    }

    /// The monotonic time from which its rate allows the next delivery.
    pub fn rate_allows_from(&self) -> u64 {
        self.stored.settings.delivery.max_deliveries_per_second.map_or(0, |rate| self.rate_limiter.allows_from(rate))
    }

    /// Chooses the next message of these groups, or of any if there are none. See `Ready::choose`.
    pub fn choose(&mut self, plain: Option<u64>, groups: &[String], monotonic: u64) -> Option<u64> {
        let group_limit = self.stored.settings.delivery.max_in_flight_per_group.unwrap_or(u64::MAX);
        if groups.is_empty() {
            self.delivery.ready.choose(plain, group_limit, monotonic)
        } else if self.stored.settings.ordered {
            let heads = Vec::from_iter(groups.iter().filter_map(|group| self.members(group, 0).next()));
            self.delivery.ready.choose_among(&heads)
        } else {
            self.delivery.ready.choose_in(groups, group_limit, monotonic)
        }
    }

    /// Whether one of these groups, or any if there are none, has a message that only a limit could withhold.
    pub fn has_deliverable(&self, chunks: &Chunks, groups: &[String]) -> bool {
        let index = &self.delivery;
        if groups.is_empty() {
            !index.ready_by_age.is_empty() || self.next_plain(chunks, index.cursor).is_some()
        } else if self.stored.settings.ordered {
            let mut heads = groups.iter().filter_map(|group| self.members(group, 0).next());
            heads.any(|id| index.ready.contains(id, Tenant::UNGROUPED))
        } else {
            groups.iter().any(|group| index.ready.first_messages(Tenant::named(group)).next().is_some())
        }
    }

    /// Deliveries of a message so far, including those that are not yet logged.
    pub fn attempts(&self, id: u64, detail: &Detail) -> u64 {
        self.delivery.leases.get(&id).map_or(0, |lease| lease.attempts).max(detail.attempts)
    }

    fn in_window(&self, at: u64, now: u64) -> bool {
        now < at + self.stored.settings.dedup_window_seconds * 1_000
    }

    /// The earlier send with this key, if it is within the dedup window.
    pub fn recent_key(&self, key: &Hash, now: u64) -> Option<&DedupKey> {
        self.keys.get(key).filter(|key| self.in_window(key.at, now))
    }

    /// The highest stored sequence of a source, retired or not.
    pub fn watermark(&self, source: &str) -> Option<Sequence> {
        match self.stored.watermarks.get(source) {
            Some(watermark) => Some(watermark.sequence),
            None => self.retired.get(&hash(source.as_bytes())).map(|retired| retired.sequence),
        }
    }

    /// The oldest page of keys, if all of them have left the window.
    pub fn expired_key_page(&self, now: u64) -> Option<u64> {
        let (object, keys) = self.keys.pages.first_key_value()?;
        keys.iter().rev().all(|key| !self.in_window(key.at, now)).then_some(*object)
    }

    /// The oldest page of dropped messages, if all of their keys have left the window.
    pub fn expired_dropped_page(&self, now: u64) -> Option<u64> {
        let (object, blocks) = self.dropped.pages.first_key_value()?;
        blocks.iter().rev().all(|block| !self.in_window(block.at, now)).then_some(*object)
    }

    /// The bits of a block of [`DroppedIds`].
    pub fn dropped_bits(&self, block: u64) -> u64 {
        self.dropped.get(&DroppedIds::key_of(block)).map_or(0, |dropped| dropped.bits)
    }
}

/// What a token says of its delivery. A later primary cannot verify it. Later deliveries compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub epoch: u64,
    pub delivery: u64,
    pub attempt: u64,
}
