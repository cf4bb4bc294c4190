//! A ring buffer of the latest firehose frames, shared by all subscribers.
//!
//! Frames are addressed by *ordinal*, the number of events before them. Unlike sequence numbers, ordinals have no gaps.

use crate::slot::lock;
use crate::types::InMemory;
use bytes::Bytes;
use highwater_pds::frame::Kind;
use highwater_pds::{AccountId, Seq};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::task::Waker;

/// The ring's capacity in frames. A live subscriber that lags by more is disconnected as too slow.
pub const RING_FRAMES_MAX: u64 = 4_096;
/// The ring's capacity in bytes. Subscribers read older frames from disk.
pub const RING_BYTES_MAX: usize = 64 << 20;

/// An encoded frame and its metadata.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub seq: Seq,
    pub account: AccountId,
    pub kind: Kind,
    pub frame: Bytes,
}

/// A subscriber's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The ordinal of its next event.
    pub next: u64,
    /// The sequence number of the last event it received or skipped.
    pub seq: u64,
    /// Whether it reads from the ring instead of the disk.
    pub live: bool,
}

#[derive(Debug, Default)]
struct Inner {
    frames: VecDeque<Sent>,
    bytes: usize,
    /// The ordinal of the first frame, which is the number of events before it.
    first: u64,
    /// Wakers by subscriber ID.
    wakers: BTreeMap<u64, Waker>,
    /// The reason why the ring was closed.
    ended: Option<String>,
    subscribers: BTreeMap<u64, Progress>,
    next_subscriber: u64,
    /// Frames pushed since startup.
    pushed: u64,
}

impl Inner {
    fn end(&self) -> u64 {
        self.first + self.frames.len() as u64
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ring(Mutex<Inner>);

/// The result of a read from the ring.
pub(crate) enum RingRead {
    /// The frames, and the ordinal of the ring's end.
    Frames(Vec<Sent>, u64),
    /// The next frame has left the ring and must be read from disk.
    Evicted,
    /// No new frames.
    Empty,
    Ended(String),
}

impl Ring {
    /// Creates an empty ring that starts at ordinal `first`.
    pub fn new(first: u64) -> Self {
        Self(Mutex::new(Inner { first, ..Inner::default() }))
    }

    /// Appends frames and wakes waiting subscribers.
    pub fn push(&self, frames: Vec<Sent>) {
        if frames.is_empty() {
            return;
        }
        let mut inner = lock(&self.0);
        for sent in frames {
            inner.bytes += sent.frame.len();
            inner.pushed += 1;
            inner.frames.push_back(sent);
            while inner.frames.len() as u64 > RING_FRAMES_MAX || inner.bytes > RING_BYTES_MAX {
                let Some(oldest) = inner.frames.pop_front() else { break };
                inner.bytes -= oldest.frame.len();
                inner.first += 1;
            }
        }
        let wakers = std::mem::take(&mut inner.wakers);
        drop(inner);
        wakers.into_values().for_each(Waker::wake);
    }

    /// Reads frames from ordinal `next`. The last frame may exceed `bytes_max`.
    pub fn read_from(&self, next: u64, bytes_max: usize) -> RingRead {
        let inner = lock(&self.0);
        if next < inner.first {
            return RingRead::Evicted;
        }
        if next >= inner.end() {
            return inner.ended.clone().map_or(RingRead::Empty, RingRead::Ended);
        }
        let (mut found, mut bytes) = (Vec::new(), 0);
        for sent in inner.frames.range((next - inner.first) as usize..) {
            if bytes >= bytes_max {
                break;
            }
            bytes += sent.frame.len();
            found.push(sent.clone());
        }
        RingRead::Frames(found, inner.end())
    }

    /// The ordinal of the next event.
    pub fn end_ordinal(&self) -> u64 {
        lock(&self.0).end()
    }

    /// Registers a waker for ordinal `next`. Returns `false` if that event exists or the ring is closed.
    pub fn register_waker(&self, subscriber: u64, next: u64, waker: &Waker) -> bool {
        let mut inner = lock(&self.0);
        if next < inner.end() || inner.ended.is_some() {
            return false;
        }
        inner.wakers.insert(subscriber, waker.clone());
        true
    }

    /// Closes the ring and wakes all subscribers.
    pub fn close(&self, why: &str) {
        let mut inner = lock(&self.0);
        inner.ended.get_or_insert_with(|| why.to_owned());
        let wakers = std::mem::take(&mut inner.wakers);
        drop(inner);
        wakers.into_values().for_each(Waker::wake);
    }

    pub fn ended(&self) -> Option<String> {
        lock(&self.0).ended.clone()
    }

    /// Registers a subscriber and returns its ID.
    pub fn join(&self, reached: Progress) -> u64 {
        let mut inner = lock(&self.0);
        inner.next_subscriber += 1;
        let id = inner.next_subscriber;
        inner.subscribers.insert(id, reached);
        id
    }

    /// Updates a subscriber's progress. `None` removes the subscriber.
    pub fn moved(&self, subscriber: u64, reached: Option<Progress>) {
        let mut inner = lock(&self.0);
        match reached {
            Some(reached) => drop(inner.subscribers.insert(subscriber, reached)),
            None => {
                inner.subscribers.remove(&subscriber);
                inner.wakers.remove(&subscriber);
            }
        }
    }

    /// Returns each subscriber's ID, progress and lag in events.
    pub fn subscribers(&self) -> Vec<(u64, Progress, u64)> {
        let inner = lock(&self.0);
        let end = inner.end();
        inner.subscribers.iter().map(|(id, reached)| (*id, *reached, end.saturating_sub(reached.next))).collect()
    }

    /// Returns the ring's current size, and the number of frames pushed since startup.
    pub fn stats(&self) -> (InMemory, u64) {
        let inner = lock(&self.0);
        (InMemory { frames: inner.frames.len() as u64, bytes: inner.bytes as u64 }, inner.pushed)
    }
}
