//! Chunks: consecutive messages of one queue, stored together as one store object, and their in-memory states.
//!
//! A chunk is deleted once all its messages are gone, so an old message keeps about 64 KiB on disk beside its own
//! bytes. To save memory, a message's state has one of three forms (`Slot`): *plain* (one bit), *delayed* (a due time),
//! or a full `Detail`. A `Detail` that has only a group is packed in memory.

use crate::format::since_2;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

/// The most messages in one chunk.
pub(crate) const MESSAGES_MAX: usize = 1_024;

/// The full state of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Detail {
    /// The queue it is in now. Dead-lettering moves no bytes.
    pub queue: u64,
    /// The queue in which it failed, while it can be redriven; 0 if that queue is not in this spool.
    pub failed_in: Option<u64>,
    /// When it was first due, or was dead-lettered or redriven.
    pub since: u64,
    /// When it, or its retry, is due.
    pub not_before: u64,
    /// `since` plus its time to live.
    pub expires: Option<u64>,
    pub priority: u8,
    pub group: Option<Box<str>>,
    pub attempts: u64,
    pub reason: Option<Box<str>>,
    /// When it became the first of its ordered group, if it had to wait for that.
    #[serde(with = "since_2")]
    pub unblocked_at: u64,
    #[serde(with = "since_2")]
    pub failure: Option<Box<Failure>>,
}

/// The queue in which a dead letter failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the queue, which outlasts its deletion and a move.
    pub queue: String,
    /// Its attempts there; unknown for a dead letter of format version 1.
    pub attempts: Option<u64>,
}

impl Detail {
    pub fn is_dead(&self) -> bool {
        self.failed_in == Some(self.queue)
    }

    /// When its retention began: the time that it spent unable to be delivered does not count.
    pub fn retained_from(&self) -> u64 {
        self.since.max(self.not_before).max(self.unblocked_at)
    }

    /// The end of its time to live, which counts again from a retry.
    pub fn ttl_end(&self) -> Option<u64> {
        Some(self.expires? + self.not_before.saturating_sub(self.since))
    }
}

/// How many of a chunk's latest group names are searched before a name is stored again.
const GROUPS_SEARCHED: usize = 32;

/// The details of a chunk's messages, by index. It is encoded as a map, however it holds them in memory.
#[derive(Debug, Clone, Default)]
struct Details {
    full: BTreeMap<u16, Box<Detail>>,
    packed: Option<Box<Packed>>,
}

/// Details that have only a group and a due time, in eight bytes each, so that a tenant's backlog takes little memory.
#[derive(Debug, Clone, Default)]
struct Packed {
    queue: u64,
    first_due: u64,
    groups: Vec<Box<str>>,
    /// By index.
    entries: Vec<Option<PackedEntry>>,
    count: usize,
}

#[derive(Debug, Clone, Copy)]
struct PackedEntry {
    group: u16,
    after_first_due: u32,
}

impl Packed {
    fn get(&self, index: usize) -> Option<Detail> {
        let entry = (*self.entries.get(index)?)?;
        let due = self.first_due + u64::from(entry.after_first_due);
        let group = Some(self.groups[usize::from(entry.group)].clone());
        Some(Detail { queue: self.queue, since: due, not_before: due, group, ..Detail::default() })
    }

    /// Returns whether the message fits.
    fn insert(&mut self, index: usize, queue: u64, due: u64, group: &str) -> bool {
        let Some(after_first_due) = due.checked_sub(self.first_due).and_then(|after| u32::try_from(after).ok()) else {
            return false;
        };
        if queue != self.queue || self.groups.len() >= MESSAGES_MAX {
            return false;
        }
        let known = self.groups.iter().enumerate().rev().take(GROUPS_SEARCHED).find(|(_, name)| ***name == *group);
        let position = known.map_or(self.groups.len(), |(position, _)| position);
        if position == self.groups.len() {
            self.groups.push(group.into());
        }
        if self.entries.len() <= index {
            self.entries.resize(index + 1, None);
        }
        self.entries[index] = Some(PackedEntry { group: position as u16, after_first_due });
        self.count += 1;
        true
    }
}

impl Details {
    fn is_empty(&self) -> bool {
        self.full.is_empty() && self.packed.is_none()
    }

    fn get(&self, index: usize) -> Option<Detail> {
        match self.full.get(&(index as u16)) {
            Some(detail) => Some(Detail::clone(detail)),
            None => self.packed.as_ref()?.get(index),
        }
    }

    /// The index must have no detail.
    fn insert(&mut self, index: usize, mut detail: Detail) {
        let Detail { queue, since, .. } = detail;
        let group = detail.group.take();
        if let Some(group) = &group
            && detail == (Detail { queue, since, not_before: since, ..Detail::default() })
        {
            let first = || Box::new(Packed { queue, first_due: since, ..Packed::default() });
            if self.packed.get_or_insert_with(first).insert(index, queue, since, group) {
                return;
            }
        }
        self.full.insert(index as u16, Box::new(Detail { group, ..detail }));
    }

    fn remove(&mut self, index: usize) {
        self.full.remove(&(index as u16));
        let Some(packed) = &mut self.packed else { return };
        if packed.entries.get_mut(index).and_then(Option::take).is_some() {
            packed.count -= 1;
        }
        if packed.count == 0 {
            self.packed = None;
        }
    }

    /// In the order of their indexes.
    fn iter(&self) -> impl Iterator<Item = (usize, Cow<'_, Detail>)> {
        let mut full =
            self.full.iter().map(|(index, detail)| (usize::from(*index), Cow::Borrowed(&**detail))).peekable();
        let unpacked = self.packed.iter().flat_map(|packed| {
            (0..packed.entries.len()).filter_map(|index| Some((index, Cow::Owned(packed.get(index)?))))
        });
        let mut unpacked = unpacked.peekable();
        std::iter::from_fn(move || match (full.peek(), unpacked.peek()) {
            (Some((full_index, _)), Some((packed_index, _))) if packed_index < full_index => unpacked.next(),
            (Some(_), _) => full.next(),
            (None, _) => unpacked.next(),
        })
    }

    fn values_mut(&mut self) -> impl Iterator<Item = &mut Detail> {
        if let Some(packed) = self.packed.take() {
            let indexes = 0..packed.entries.len();
            self.full.extend(indexes.filter_map(|index| Some((index as u16, Box::new(packed.get(index)?)))));
        }
        self.full.values_mut().map(|detail| &mut **detail)
    }
}

impl PartialEq for Details {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Details {}

impl Serialize for Details {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = Vec::from_iter(self.iter().map(|(index, detail)| (index as u16, detail)));
        serializer.collect_map(entries)
    }
}

impl<'de> Deserialize<'de> for Details {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut details = Self::default();
        for (index, detail) in BTreeMap::<u16, Detail>::deserialize(deserializer)? {
            details.insert(index.into(), detail);
        }
        Ok(details)
    }
}

/// How a chunk stores the state of a message. The first two forms are for messages in the queue they were sent to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Slot {
    /// Due when it was sent, and nothing else is set.
    Plain,
    /// Due at this time, and nothing else is set.
    Delayed(u64),
    Detailed(Detail),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub queue: u64,
    /// Where each message begins in the object.
    starts: Vec<u16>,
    pub bytes: u64,
    /// One bit for each plain message.
    plain: Vec<u64>,
    /// The first message of each second, and its time.
    times: Vec<(u16, u64)>,
    details: Details,
    /// For each delayed message, the milliseconds from the chunk's first send until it is due; otherwise 0. It ends with
    /// the last delayed message.
    #[serde(with = "since_2")]
    delays: Vec<u32>,
}

impl Chunk {
    pub fn new(queue: u64) -> Self {
        Self { queue, ..Self::default() }
    }

    /// How many messages were ever added.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= MESSAGES_MAX || self.bytes > u16::MAX.into()
    }

    pub fn has_messages(&self) -> bool {
        self.has_plain() || self.has_delayed() || !self.details.is_empty()
    }

    pub fn has_plain(&self) -> bool {
        self.plain.iter().any(|word| *word != 0)
    }

    pub fn has_delayed(&self) -> bool {
        !self.delays.is_empty()
    }

    pub fn is_valid(&self) -> bool {
        let states_fit = self.plain.len() == self.len().div_ceil(64)
            && self.next_plain(self.len()).is_none()
            && self.delays.len() <= self.len()
            && self.details().all(|(index, _)| index < self.len());
        let offsets_fit =
            self.starts.is_sorted() && self.starts.last().is_some_and(|last| u64::from(*last) <= self.bytes);
        states_fit && offsets_fit
    }

    /// Adds a message without a state, and returns its index.
    pub fn push(&mut self, length: u32, now: u64) -> usize {
        assert!(!self.is_full(), "a full chunk takes no message");
        let index = self.len();
        self.starts.push(self.bytes as u16);
        self.bytes += u64::from(length);
        self.plain.resize(index / 64 + 1, 0);
        if self.times.last().is_none_or(|(_, time)| now >= time + 1_000) {
            self.times.push((index as u16, now));
        }
        if self.is_full() {
            self.starts.shrink_to_fit();
        }
        index
    }

    /// Adopts the offsets and send times of a later copy of this chunk. The added messages have no state.
    pub fn grow_to(&mut self, later: &Self) {
        assert!(later.starts.starts_with(&self.starts), "a chunk only grows at its end");
        self.starts.clone_from(&later.starts);
        self.times.clone_from(&later.times);
        self.bytes = later.bytes;
        self.plain.resize(later.plain.len(), 0);
    }

    /// Changes every send time, and with them the due times of delayed messages.
    pub fn shift_times(&mut self, shift: impl Fn(u64) -> u64) {
        for (_, time) in &mut self.times {
            *time = shift(*time);
        }
    }

    pub fn range(&self, index: usize) -> Range<u64> {
        let end = self.starts.get(index + 1).map_or(self.bytes, |next| (*next).into());
        self.starts[index].into()..end
    }

    /// When a message was sent, or up to a second earlier.
    fn sent(&self, index: usize) -> u64 {
        let earlier = self.times.partition_point(|(first, _)| usize::from(*first) <= index);
        self.times[..earlier].last().map_or(0, |(_, time)| *time)
    }

    fn first_sent(&self) -> u64 {
        self.times.first().map_or(0, |(_, time)| *time)
    }

    /// Whether a [`Slot::Delayed`] can hold this time.
    pub fn holds_due_time(&self, due: u64) -> bool {
        (1..=u32::MAX.into()).contains(&due.saturating_sub(self.first_sent()))
    }

    /// The state of a message, unless it is gone.
    pub fn slot(&self, index: usize) -> Option<Slot> {
        if self.plain.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1) {
            return Some(Slot::Plain);
        }
        if let Some(delay) = self.delays.get(index).filter(|delay| **delay != 0) {
            return Some(Slot::Delayed(self.first_sent() + u64::from(*delay)));
        }
        self.details.get(index).map(Slot::Detailed)
    }

    /// The full form of a message's state.
    pub fn expand(&self, index: usize, slot: Slot) -> Detail {
        match slot {
            Slot::Plain => Detail { queue: self.queue, since: self.sent(index), ..Detail::default() },
            Slot::Delayed(due) => Detail { queue: self.queue, since: due, not_before: due, ..Detail::default() },
            Slot::Detailed(detail) => detail,
        }
    }

    /// Gives a state to a message that has none.
    pub fn set(&mut self, index: usize, slot: Slot) {
        debug_assert!(index < self.len() && self.slot(index).is_none());
        match slot {
            Slot::Plain => self.plain[index / 64] |= 1 << (index % 64),
            Slot::Delayed(due) => {
                if self.delays.len() <= index {
                    self.delays.resize(index + 1, 0);
                }
                self.delays[index] = (due - self.first_sent()) as u32;
            }
            Slot::Detailed(detail) => self.details.insert(index, detail),
        }
    }

    /// Removes the state of a message.
    pub fn take(&mut self, index: usize) -> Option<Slot> {
        let slot = self.slot(index)?;
        match slot {
            Slot::Plain => self.plain[index / 64] &= !(1 << (index % 64)),
            Slot::Delayed(_) => {
                self.delays[index] = 0;
                let end = self.delays.iter().rposition(|delay| *delay != 0).map_or(0, |last| last + 1);
                self.delays.truncate(end);
            }
            Slot::Detailed(_) => self.details.remove(index),
        }
        Some(slot)
    }

    /// Removes the messages of every queue that `keep` rejects.
    pub fn retain_queues(&mut self, keep: impl Fn(u64) -> bool) {
        if !keep(self.queue) {
            self.plain.fill(0);
            self.delays.clear();
        }
        self.details.full.retain(|_, detail| keep(detail.queue));
        self.details.packed.take_if(|packed| !keep(packed.queue));
    }

    pub fn details(&self) -> impl Iterator<Item = (usize, Cow<'_, Detail>)> {
        self.details.iter()
    }

    pub fn details_mut(&mut self) -> impl Iterator<Item = &mut Detail> {
        self.details.values_mut()
    }

    /// The delayed messages from this index on, each with its due time.
    pub fn delayed(&self, from: usize) -> impl Iterator<Item = (usize, u64)> {
        let first_sent = self.first_sent();
        let delays = self.delays.iter().enumerate().skip(from).filter(|(_, delay)| **delay != 0);
        delays.map(move |(index, delay)| (index, first_sent + u64::from(*delay)))
    }

    /// The number of plain messages, from an index on, that were sent by `time`.
    pub fn count_plain(&self, from: usize, time: u64) -> usize {
        let later = self.times.iter().find(|(_, sent)| *sent > time);
        let end = later.map_or(self.len(), |(first, _)| usize::from(*first));
        (from..end).filter(|index| self.plain[index / 64] >> (index % 64) & 1 == 1).count()
    }

    pub fn next_plain(&self, from: usize) -> Option<usize> {
        self.plain.iter().enumerate().skip(from / 64).find_map(|(index, word)| {
            let word = word & u64::MAX << from.saturating_sub(index * 64);
            (word != 0).then(|| index * 64 + word.trailing_zeros() as usize)
        })
    }
}

/// All chunks of a spool, by the ID of their first message.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    pub by_key: BTreeMap<u64, Chunk>,
}

impl Chunks {
    /// The chunk of a message: its key, itself, and the message's index.
    pub fn find(&self, id: u64) -> Option<(u64, &Chunk, usize)> {
        let (key, chunk) = self.by_key.range(..=id).next_back()?;
        (id - key < chunk.len() as u64).then(|| (*key, chunk, (id - key) as usize))
    }

    /// The state of a message, unless it is gone.
    pub fn detail(&self, id: u64) -> Option<Detail> {
        let (_, chunk, index) = self.find(id)?;
        Some(chunk.expand(index, chunk.slot(index)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::wire;

    #[test]
    fn details_with_only_a_group_are_packed_and_keep_their_encoding() {
        let mut details = Details::default();
        let mut expected = BTreeMap::new();
        for index in 0..200u16 {
            let due = 5_000 + u64::from(index);
            let group = Some(format!("tenant {}", index % 50).into());
            let simple = Detail { queue: 1, since: due, not_before: due, group, ..Detail::default() };
            let detail = match index {
                10 => Detail { priority: 1, ..simple },
                20 => Detail { queue: 2, ..simple },
                30 => Detail { since: 1, not_before: 1, ..simple },
                40 => Detail { since: u64::MAX, not_before: u64::MAX, ..simple },
                _ => simple,
            };
            details.insert(index.into(), detail.clone());
            expected.insert(index, detail);
        }
        assert_eq!(details.full.len(), 4);
        let bytes = wire::encode(&[], &details);
        assert_eq!(bytes, wire::encode(&[], &expected));
        assert_eq!(wire::decode::<Details>(&bytes).expect("its own"), details);
        for (index, detail) in expected {
            assert_eq!(details.get(index.into()), Some(detail));
            details.remove(index.into());
        }
        assert!(details.is_empty());
    }
}
