//! Chunks: consecutive messages of one queue, stored together as one store object, and their in-memory states.
//!
//! A chunk is deleted once all its messages are gone, and compacted once most are. To save memory, a message's state
//! has one of three forms (`Slot`): *plain* (one bit), *delayed* (a due time), or a full `Detail`.

use crate::details::{Detail, Details};
use crate::format::{Version, since_2, since_5, since_6};
use crate::group_names::Interner;
use crate::merging::CommitTag;
use crate::unique_keys::UniqueKeys;
use highwater_base::codec::DecodeError;
use highwater_base::wire;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The most messages in one chunk.
pub(crate) const MESSAGES_MAX: usize = 1_024;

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
    /// Where each message begins in the contents.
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
    /// The hashed unique keys of those messages that are still pending in `queue`, by index.
    #[serde(with = "since_5")]
    pub unique_keys: UniqueKeys,
    /// Where its contents begin in the object. A compaction appends them again, because backups rely on an offset always
    /// holding the same bytes.
    #[serde(with = "since_5")]
    base: u64,
    /// The commits of the messages that came from an outbox with a unique key, in the order of their indexes.
    #[serde(with = "since_6")]
    pub commits: Vec<(u16, CommitTag)>,
}

impl Chunk {
    pub fn new(queue: u64) -> Self {
        Self { queue, ..Self::default() }
    }

    /// Its state in a checkpoint. The fields of versions 5 and 6 are left out unless one is set, so an upgrade rewrites
    /// no chunk.
    pub fn encode(&self, version: Version) -> Vec<u8> {
        let needed = if !self.commits.is_empty() {
            Version::Six
        } else if !self.unique_keys.is_empty() || self.base != 0 {
            Version::Five
        } else {
            Version::Four
        };
        version.min(needed).encode(&[], self)
    }

    pub fn decode(version: Version, bytes: &[u8]) -> Result<Self, DecodeError> {
        if version < Version::Five {
            return version.decode(bytes);
        }
        let (mut chunk, rest): (Self, _) = Version::Four.scope(|| wire::decode_prefix(bytes))?;
        if !rest.is_empty() {
            let ((unique_keys, base), rest) = wire::decode_prefix(rest)?;
            chunk.unique_keys = unique_keys;
            chunk.base = base;
            if !rest.is_empty() {
                chunk.commits = wire::decode(rest)?;
            }
        }
        Ok(chunk)
    }

    /// Frees the memory that was kept for further messages.
    pub fn shrink(&mut self, interner: &mut Interner) {
        self.starts.shrink_to_fit();
        self.unique_keys.shrink();
        self.commits.shrink_to_fit();
        self.details.shrink(interner);
    }

    /// The commit of a message that has a unique key.
    pub fn commit(&self, index: usize) -> CommitTag {
        let found = self.commits.binary_search_by_key(&index, |(index, _)| usize::from(*index));
        found.map_or(CommitTag::DIRECT, |at| self.commits[at].1)
    }

    pub fn is_live(&self, index: usize) -> bool {
        self.is_plain(index) || self.delays.get(index).is_some_and(|delay| *delay != 0) || self.details.contains(index)
    }

    fn is_plain(&self, index: usize) -> bool {
        self.plain.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
    }

    /// The indexes of the messages that are not gone.
    pub fn live(&self) -> impl Iterator<Item = u16> {
        (0..self.len()).filter(|index| self.is_live(*index)).map(|index| index as u16)
    }

    /// The queue that its messages were sent to and those that they are in, with repeats.
    pub fn queues(&self) -> impl Iterator<Item = u64> {
        self.details.queues().chain([self.queue])
    }

    pub fn message_bytes(&self, index: u16) -> u64 {
        let range = self.range(index.into());
        range.end - range.start
    }

    /// Gives every message a length of 0, except for these, which are sorted.
    pub fn compact(&mut self, kept: &[u16]) {
        let mut bytes = 0;
        for index in 0..self.len() as u16 {
            let length = if kept.binary_search(&index).is_ok() { self.message_bytes(index) } else { 0 };
            self.starts[usize::from(index)] = bytes as u16;
            bytes += length;
        }
        self.base += self.bytes;
        self.bytes = bytes;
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
            && self.unique_keys.is_sorted()
            && self.unique_keys.iter().all(|(index, _)| self.is_live(index))
            && self.delays.len() <= self.len()
            && self.details().all(|(index, _)| index < self.len());
        let offsets_fit =
            self.starts.is_sorted() && self.starts.last().is_some_and(|last| u64::from(*last) <= self.bytes);
        states_fit && offsets_fit && self.base.checked_add(self.bytes).is_some()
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
        index
    }

    /// Adopts the offsets, send times and commits of a later copy of this chunk. The added messages have no state.
    pub fn grow_to(&mut self, later: &Self) {
        assert!(later.starts.starts_with(&self.starts), "a chunk only grows at its end");
        self.starts.clone_from(&later.starts);
        self.times.clone_from(&later.times);
        self.commits.clone_from(&later.commits);
        self.bytes = later.bytes;
        self.plain.resize(later.plain.len(), 0);
    }

    /// Changes every send time, and with them the due times of delayed messages.
    pub fn shift_times(&mut self, shift: impl Fn(u64) -> u64) {
        for (_, time) in &mut self.times {
            *time = shift(*time);
        }
    }

    /// The bytes of the object that hold its contents from an offset on.
    pub fn range_from(&self, offset: u64) -> Range<u64> {
        self.base + offset..self.base + self.bytes
    }

    /// The bytes of the object that hold a message.
    pub fn range(&self, index: usize) -> Range<u64> {
        let end = self.starts.get(index + 1).map_or(self.bytes, |next| (*next).into());
        self.base + u64::from(self.starts[index])..self.base + end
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
        if self.is_plain(index) {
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
            self.unique_keys = UniqueKeys::default();
        }
        self.details.retain_queues(keep);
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
        if from == 0 && end == self.len() {
            return self.plain.iter().map(|word| word.count_ones() as usize).sum();
        }
        (from..end).filter(|index| self.is_plain(*index)).count()
    }

    pub fn next_plain(&self, from: usize) -> Option<usize> {
        self.plain.iter().enumerate().skip(from / 64).find_map(|(index, word)| {
            let word = word & u64::MAX << from.saturating_sub(index * 64);
            (word != 0).then(|| index * 64 + word.trailing_zeros() as usize)
        })
    }
}

/// The chunks that may still hold purged messages of one queue.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unswept {
    pub keys: Range<u64>,
    /// Chunks that were swept early, because a message of theirs has entered the queue since.
    pub except: BTreeSet<u64>,
}

/// The purges that are not swept yet, by queue. Their messages count as gone.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Purges(#[serde(with = "since_5")] pub BTreeMap<u64, Unswept>);

impl Purges {
    pub fn hide(&self, queue: u64, chunk: u64) -> bool {
        self.0.get(&queue).is_some_and(|unswept| unswept.keys.contains(&chunk) && !unswept.except.contains(&chunk))
    }

    /// A chunk without its purged messages.
    pub fn visible<'a>(&self, key: u64, chunk: &'a Chunk) -> Cow<'a, Chunk> {
        let mut chunk = Cow::Borrowed(chunk);
        if !self.0.is_empty() {
            chunk.to_mut().retain_queues(|queue| !self.hide(queue, key));
        }
        chunk
    }
}

/// All chunks of a spool, by the ID of their first message.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    /// Shared with a running checkpoint, and copied on write.
    pub by_key: BTreeMap<u64, Arc<Chunk>>,
    pub purges: Purges,
}

impl Chunks {
    pub fn get_mut(&mut self, key: u64) -> &mut Chunk {
        Arc::make_mut(self.by_key.get_mut(&key).expect("a chunk outlives its messages"))
    }

    /// The chunk of a message: its key, itself, and the message's index.
    pub fn find(&self, id: u64) -> Option<(u64, &Chunk, usize)> {
        let (key, chunk) = self.by_key.range(..=id).next_back()?;
        (id - key < chunk.len() as u64).then(|| (*key, &**chunk, (id - key) as usize))
    }

    /// The state of a message, unless it is gone.
    pub fn detail(&self, id: u64) -> Option<Detail> {
        let (key, chunk, index) = self.find(id)?;
        Some(chunk.expand(index, chunk.slot(index)?)).filter(|detail| !self.purges.hide(detail.queue, key))
    }
}
