//! One queue: its stored state, the indexes derived from the chunks, and the primary's leases.

use crate::api::{DedupKey, State};
use crate::chunk::{Chunks, Detail};
use crate::limits::PRIORITY_MAX;
use crate::message::Hash;
use crate::settings::Settings;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// What a checkpoint stores of a queue.
#[derive(Debug, Default, Serialize, Deserialize)]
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Until this monotonic time.
    Until(u64),
    /// It ran out or was released, and the message can be delivered again.
    Lapsed,
    /// It ran out on the last attempt, and the record of that is not applied.
    Exhausted,
    /// A settle is in the log; whether it is an ack.
    Settling(bool),
}

/// The latest delivery of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    /// Its number; 0 once its token is void.
    pub delivery: u64,
    pub attempts: u64,
    pub hold: Hold,
}

/// What is delivered next. Rebuilt when a copy becomes the primary.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// Plain messages from here on were not delivered yet, and are not in `ready`.
    pub cursor: u64,
    pub ready: BTreeSet<(Reverse<u8>, u64)>,
    pub delayed: BTreeSet<(u64, u64)>,
    pub leases: BTreeMap<u64, Lease>,
    /// Leases that hide their message.
    pub leased: usize,
    pub deadlines: BTreeSet<(u64, u64)>,
    /// Groups of an ordered queue that have a leased message.
    pub busy: BTreeSet<Box<str>>,
    /// Attempts that are not yet in the log, by message.
    pub unlogged: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub stored: Stored,
    /// The chunks that have plain messages.
    pub chunks: BTreeSet<u64>,
    /// The messages with a detail: by ID, by the start of their retention, and by the end of their time to live.
    pub detailed: BTreeSet<u64>,
    pub by_since: BTreeSet<(u64, u64)>,
    pub by_expiry: BTreeSet<(u64, u64)>,
    /// Those of them that can be redriven.
    pub failed: BTreeSet<u64>,
    pub dead: u64,
    pub groups: BTreeSet<(Box<str>, u64)>,
    /// Dedup keys in the order of their sends, by store object, and where each key's latest entry is.
    pub key_pages: BTreeMap<u64, Vec<DedupKey>>,
    pub keys: BTreeMap<Hash, (u64, usize)>,
    pub schedule: Schedule,
}

fn toggle<T: Ord>(set: &mut BTreeSet<T>, value: Option<T>, present: bool) {
    value.map(|value| if present { set.insert(value) } else { set.remove(&value) });
}

impl Queue {
    /// The group within which a message keeps its order.
    fn order<'a>(&self, detail: &'a Detail) -> Option<&'a str> {
        self.stored.settings.ordered.then(|| detail.group.as_deref().unwrap_or_default())
    }

    pub fn members(&self, group: &str) -> impl Iterator<Item = u64> + use<'_> {
        self.groups.range((group.into(), 0)..=(group.into(), u64::MAX)).map(|(_, id)| *id)
    }

    /// Adds a message with a detail to the indexes, or removes it.
    pub fn index(&mut self, id: u64, detail: &Detail, present: bool) {
        let group = self.order(detail).or(detail.group.as_deref()).filter(|_| !detail.is_dead());
        toggle(&mut self.groups, group.map(|group| (group.into(), id)), present);
        toggle(&mut self.detailed, Some(id), present);
        toggle(&mut self.by_since, Some((detail.since, id)), present);
        toggle(&mut self.by_expiry, detail.expires.map(|at| (at, id)), present);
        toggle(&mut self.failed, detail.failed_in.and(Some(id)), present);
        self.dead = self.dead.saturating_add_signed(i64::from(detail.is_dead()) * if present { 1 } else { -1 });
    }

    pub fn next_plain(&self, chunks: &Chunks, from: u64) -> Option<u64> {
        let first = self.chunks.range(..=from).next_back().copied().unwrap_or(0);
        let within =
            |key: &u64| Some(key + chunks.0[key].next_plain(from.saturating_sub(*key).min(1 << 20) as usize)? as u64);
        self.chunks.range(first..).find_map(within)
    }

    pub fn state(&self, id: u64, detail: &Detail, now: u64) -> State {
        match self.schedule.leases.get(&id) {
            _ if detail.is_dead() => State::Dead,
            Some(lease) if lease.hold != Hold::Lapsed => State::Leased,
            _ if detail.not_before > now => State::Delayed,
            _ => State::Ready,
        }
    }

    /// Whether a message waits for another of its group.
    pub fn is_blocked(&self, id: u64, detail: &Detail) -> bool {
        self.order(detail)
            .is_some_and(|group| self.schedule.busy.contains(group) || self.members(group).next() != Some(id))
    }

    /// Schedules a message according to its state.
    pub fn enqueue(&mut self, id: u64, detail: &Detail, now: u64) {
        self.dequeue(id, detail);
        match self.state(id, detail, now) {
            State::Delayed => self.schedule.delayed.insert((detail.not_before, id)),
            State::Ready if !self.is_blocked(id, detail) => self.schedule.ready.insert((Reverse(detail.priority), id)),
            _ => false,
        };
    }

    pub fn dequeue(&mut self, id: u64, detail: &Detail) {
        self.schedule.ready.remove(&(Reverse(detail.priority), id));
        self.schedule.delayed.remove(&(detail.not_before, id));
    }

    /// Schedules the first message of the group that `detail` belongs to.
    pub fn advance_group(&mut self, chunks: &Chunks, detail: &Detail, now: u64) {
        if let Some(head) = self.order(detail).and_then(|group| self.members(group).next())
            && let Some(detail) = chunks.detail(head)
        {
            self.enqueue(head, &detail, now);
        }
    }

    /// Replaces a message's lease, and returns the old one.
    pub fn set_lease(&mut self, id: u64, detail: &Detail, lease: Option<Lease>) -> Option<Lease> {
        let (group, schedule) = (self.order(detail), &mut self.schedule);
        let old = schedule.leases.remove(&id);
        schedule.leases.extend(lease.map(|lease| (id, lease)));
        for (lease, present) in [(old, false), (lease, true)] {
            let Some(hold) = lease.map(|lease| lease.hold).filter(|hold| *hold != Hold::Lapsed) else { continue };
            toggle(&mut schedule.deadlines, if let Hold::Until(end) = hold { Some((end, id)) } else { None }, present);
            toggle(&mut schedule.busy, group.map(Box::from), present);
            schedule.leased = if present { schedule.leased + 1 } else { schedule.leased - 1 };
        }
        old
    }

    /// The first deliverable message of each priority, and the first plain one.
    pub fn fronts(&self, chunks: &Chunks) -> impl Iterator<Item = u64> {
        let first = |priority| self.schedule.ready.range((Reverse(priority), 0)..).next().map(|(_, id)| *id);
        (0..=PRIORITY_MAX).filter_map(first).chain(self.next_plain(chunks, self.schedule.cursor))
    }

    /// A message whose retention or time to live has ended.
    pub fn next_expired(&self, chunks: &Chunks, now: u64) -> Option<u64> {
        // A plain message's time is up to a second early.
        let over = |since: u64| since + self.stored.settings.retention_seconds * 1_000 + 1_000 <= now;
        let plain = self.next_plain(chunks, 0).filter(|id| chunks.detail(*id).is_some_and(|detail| over(detail.since)));
        let detailed = self
            .by_since
            .first()
            .filter(|(since, _)| over(*since))
            .or(self.by_expiry.first().filter(|(at, _)| *at <= now));
        plain.or(detailed.map(|(_, id)| *id))
    }

    fn in_window(&self, key: &DedupKey, now: u64) -> bool {
        now < key.at + self.stored.settings.dedup_window_seconds * 1_000
    }

    pub fn key(&self, key: &Hash, now: u64) -> Option<&DedupKey> {
        self.keys.get(key).map(|(page, at)| &self.key_pages[page][*at]).filter(|key| self.in_window(key, now))
    }

    /// The oldest page of keys, if all of them have left the window.
    pub fn expired_page(&self, now: u64) -> Option<u64> {
        let (object, keys) = self.key_pages.first_key_value()?;
        keys.iter().rev().all(|key| !self.in_window(key, now)).then_some(*object)
    }
}
