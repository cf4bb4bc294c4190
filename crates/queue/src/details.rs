//! The full state of a message, and the container in which a chunk keeps such states.

use crate::cost;
use crate::format::since_2;
use crate::group_names::{GroupNames, Interner};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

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
    /// When it became the first of its ordered group or of its unique key, if it had to wait for that, or when a job
    /// was merged into it.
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

    /// Whether the log shows that a receiver had it in this queue. A snooze counts no attempt.
    pub fn has_returned(&self) -> bool {
        self.attempts > 0 || self.not_before > self.since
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
const GROUPS_SEARCHED: usize = 8;

/// Names are never removed, so a chunk whose messages keep changing stops packing them.
const GROUPS_MAX: usize = 1_024;

/// The details of a chunk's messages, by index. It is encoded as a map, however it holds them in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Details {
    full: BTreeMap<u16, Box<Detail>>,
    packed: Option<Box<Packed>>,
}

/// Details that have only a group and a due time, in six bytes each, so that a tenant's backlog takes little memory.
#[derive(Debug, Clone, Default)]
struct Packed {
    queue: u64,
    first_due: u64,
    groups: GroupNames,
    /// By index.
    entries: Vec<Option<PackedEntry>>,
    count: usize,
}

#[derive(Debug, Clone, Copy)]
#[repr(Rust, packed(2))]
struct PackedEntry {
    /// The position of its name, counted from 1.
    group: NonZeroU16,
    after_first_due: u32,
}

const _: () = assert!(size_of::<Option<PackedEntry>>() == 6);

impl Packed {
    fn get(&self, index: usize) -> Option<Detail> {
        let entry = (*self.entries.get(index)?)?;
        let due = self.first_due + u64::from(entry.after_first_due);
        cost::count_unit();
        let group = Some(self.groups.get(usize::from(entry.group.get() - 1)).into());
        Some(Detail { queue: self.queue, since: due, not_before: due, group, ..Detail::default() })
    }

    /// Returns whether the message fits.
    fn insert(&mut self, index: usize, queue: u64, due: u64, group: &str) -> bool {
        let Some(after_first_due) = due.checked_sub(self.first_due).and_then(|after| u32::try_from(after).ok()) else {
            return false;
        };
        if queue != self.queue || self.groups.len() >= GROUPS_MAX {
            return false;
        }
        let mut latest = (0..self.groups.len()).rev().take(GROUPS_SEARCHED);
        let position = latest.find(|position| self.groups.get(*position) == group).unwrap_or(self.groups.len());
        if position == self.groups.len() {
            self.groups.push(group);
        }
        if self.entries.len() <= index {
            self.entries.resize(index + 1, None);
        }
        self.entries[index] =
            Some(PackedEntry { group: NonZeroU16::MIN.saturating_add(position as u16), after_first_due });
        self.count += 1;
        true
    }
}

impl Details {
    pub fn contains(&self, index: usize) -> bool {
        let is_packed = self.packed.as_ref().is_some_and(|packed| matches!(packed.entries.get(index), Some(Some(_))));
        is_packed || self.full.contains_key(&(index as u16))
    }

    /// The queues that its messages are in, with repeats.
    pub fn queues(&self) -> impl Iterator<Item = u64> {
        self.packed.iter().map(|packed| packed.queue).chain(self.full.values().map(|detail| detail.queue))
    }

    pub fn retain_queues(&mut self, keep: impl Fn(u64) -> bool) {
        self.full.retain(|_, detail| keep(detail.queue));
        self.packed.take_if(|packed| !keep(packed.queue));
    }

    pub fn shrink(&mut self, interner: &mut Interner) {
        if let Some(packed) = &mut self.packed {
            packed.groups.shrink(interner);
            packed.entries.shrink_to_fit();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.full.is_empty() && self.packed.is_none()
    }

    pub fn get(&self, index: usize) -> Option<Detail> {
        match self.full.get(&(index as u16)) {
            Some(detail) => Some(Detail::clone(detail)),
            None => self.packed.as_ref()?.get(index),
        }
    }

    /// The index must have no detail.
    pub fn insert(&mut self, index: usize, mut detail: Detail) {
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

    pub fn remove(&mut self, index: usize) {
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
    pub fn iter(&self) -> impl Iterator<Item = (usize, Cow<'_, Detail>)> {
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

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Detail> {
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
