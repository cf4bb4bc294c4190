//! A run of messages that were sent to one queue, stored as one object. It is deleted when none of them is left, so an old
//! message keeps about 64 KiB on disk beside its own bytes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// Messages of one chunk.
pub(crate) const MESSAGES_MAX: usize = 1_024;

/// The state of a message that is more than ready, in order, in the queue it was sent to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Detail {
    /// The queue it is in now. Dead-lettering moves no bytes.
    pub queue: u64,
    /// The queue in which it failed, while it can be redriven.
    pub failed_in: Option<u64>,
    /// When its retention began.
    pub since: u64,
    pub not_before: u64,
    pub expires: Option<u64>,
    pub priority: u8,
    pub group: Option<Box<str>>,
    pub attempts: u64,
    pub reason: Option<Box<str>>,
}

impl Detail {
    pub fn is_dead(&self) -> bool {
        self.failed_in == Some(self.queue)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub queue: u64,
    /// Where each message begins in the object.
    starts: Vec<u16>,
    pub bytes: u64,
    /// One bit for each message that is left and has no detail.
    pub plain: Vec<u64>,
    /// The first message of each second, and its time.
    times: Vec<(u16, u64)>,
    pub details: BTreeMap<u16, Box<Detail>>,
}

impl Chunk {
    pub fn new(queue: u64) -> Self {
        Self { queue, ..Self::default() }
    }

    pub fn len(&self) -> usize {
        self.starts.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= MESSAGES_MAX || self.bytes > u16::MAX.into()
    }

    pub fn is_valid(&self) -> bool {
        let inside =
            self.next_plain(self.len()).is_none() && self.details.keys().all(|at| usize::from(*at) < self.len());
        inside && self.starts.is_sorted() && self.starts.last().is_some_and(|last| u64::from(*last) <= self.bytes)
    }

    /// Adds a message, as not left yet. Returns its index.
    pub fn push(&mut self, length: u32, now: u64) -> usize {
        let at = self.len();
        self.starts.push(self.bytes as u16);
        self.bytes += u64::from(length);
        self.plain.resize(at / 64 + 1, 0);
        if self.times.last().is_none_or(|(_, time)| now >= time + 1_000) {
            self.times.push((at as u16, now));
        }
        if self.is_full() {
            self.starts.shrink_to_fit();
        }
        at
    }

    pub fn range(&self, at: usize) -> Range<u64> {
        self.starts[at].into()..self.starts.get(at + 1).map_or(self.bytes, |next| (*next).into())
    }

    /// When a message was sent, or up to a second earlier.
    pub fn sent(&self, at: usize) -> u64 {
        self.times[..self.times.partition_point(|(first, _)| usize::from(*first) <= at)]
            .last()
            .map_or(0, |(_, time)| *time)
    }

    pub fn is_plain(&self, at: usize) -> bool {
        self.plain.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    pub fn flip(&mut self, at: usize) {
        self.plain[at / 64] ^= 1 << (at % 64);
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
pub(crate) struct Chunks(pub BTreeMap<u64, Chunk>);

impl Chunks {
    /// The chunk of a message: its key, itself, and the message's index.
    pub fn find(&self, id: u64) -> Option<(u64, &Chunk, usize)> {
        let (key, chunk) = self.0.range(..=id).next_back()?;
        (id - key < chunk.len() as u64).then(|| (*key, chunk, (id - key) as usize))
    }

    /// The state of a message that is left.
    pub fn detail(&self, id: u64) -> Option<Detail> {
        let (_, chunk, at) = self.find(id)?;
        let plain =
            chunk.is_plain(at).then(|| Detail { queue: chunk.queue, since: chunk.sent(at), ..Detail::default() });
        plain.or_else(|| chunk.details.get(&(at as u16)).map(|detail| Detail::clone(detail)))
    }
}
