//! The relay's worker pool. Events run in parallel, but in order within an account.

use super::limits::Limits;
use crate::frame::Frame;
use highwater_repo::syntax::Did;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Workers per host.
const WORKERS: usize = 40;
/// The retry interval at a rate limit.
const RETRY_MS: u64 = 100;

/// An event assigned to a worker.
#[derive(Debug)]
pub(super) struct Work {
    pub frame: Frame,
    /// The index of the limit at which it waits. Past the last limit, it is processed.
    waits_at: usize,
    /// The next retry, or `None` while it waits for the host's response.
    retry_at: Option<u64>,
}

/// The workers of one connection.
#[derive(Debug)]
pub(super) struct Workers {
    slots: Vec<Option<Work>>,
    /// Unbounded per-account queues of events that wait for that account's worker.
    queues: BTreeMap<String, VecDeque<Frame>>,
    in_flight: BTreeSet<u64>,
    last: u64,
    /// The worker that tries first. Round-robin stands in for the relay's random order.
    first: usize,
}

/// An event's ordering key. Messages without an account share one.
fn key(frame: &Frame) -> &str {
    frame.did().map_or("", Did::as_str)
}

impl Workers {
    pub fn new() -> Self {
        Self {
            slots: (0..WORKERS).map(|_| None).collect(),
            queues: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            last: 0,
            first: 0,
        }
    }

    /// All events up to this number are done, as far as in-order completions show. Initially 0.
    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn is_idle(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }

    /// Assigns or queues an event. Returns it if all workers are busy with other accounts, and the reader must then
    /// block.
    pub fn add(&mut self, frame: Frame, now: u64) -> Option<Frame> {
        self.in_flight.extend(frame.sequence());
        if let Some(queue) = self.queues.get_mut(key(&frame)) {
            queue.push_back(frame);
            return None;
        }
        self.queues.insert(key(&frame).to_owned(), VecDeque::new());
        self.feed(frame, now)
    }

    /// Retries an event that [`Self::add`] returned.
    pub fn feed(&mut self, frame: Frame, now: u64) -> Option<Frame> {
        match self.slots.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => {
                *slot = Some(Work { frame, waits_at: 0, retry_at: Some(now) });
                None
            }
            None => Some(frame),
        }
    }

    /// When the next worker tries again.
    pub fn due(&self) -> Option<u64> {
        self.slots.iter().flatten().filter_map(|work| work.retry_at).min()
    }

    /// Returns a worker whose event has now passed every limit.
    pub fn passed(&mut self, now: u64, limits: &mut Limits) -> Option<usize> {
        for slot in (0..WORKERS).map(|step| (self.first + step) % WORKERS) {
            let work = self.slots[slot].as_mut();
            let Some(work) = work.filter(|work| work.retry_at.is_some_and(|at| at <= now)) else { continue };
            work.waits_at = limits.pass(now, work.waits_at);
            if work.waits_at == Limits::COUNT {
                work.retry_at = None;
                self.first = slot + 1;
                return Some(slot);
            }
            work.retry_at = Some(now + RETRY_MS);
        }
        None
    }

    pub fn work(&self, slot: usize) -> Option<&Frame> {
        self.slots[slot].as_ref().map(|work| &work.frame)
    }

    /// The worker that is waiting for this account's status.
    pub fn awaiting_status(&self, did: &Did) -> Option<usize> {
        let waits = |work: &Work| work.waits_at == Limits::COUNT && work.frame.did() == Some(did);
        self.slots.iter().position(|slot| slot.as_ref().is_some_and(waits))
    }

    /// Completes a worker's event and starts the account's next one.
    pub fn finish(&mut self, slot: usize, now: u64) {
        let Some(Work { frame, .. }) = self.slots[slot].take() else { return };
        let next = self.queues.get_mut(key(&frame)).and_then(VecDeque::pop_front);
        if next.is_none() {
            self.queues.remove(key(&frame));
        }
        self.slots[slot] = next.map(|frame| Work { frame, waits_at: 0, retry_at: Some(now) });
        if let Some(sequence) = frame.sequence() {
            self.in_flight.remove(&sequence);
            // An event that finishes before an older one is reflected only when a later one finishes.
            if self.in_flight.first().is_none_or(|oldest| *oldest > sequence) {
                self.last = sequence;
            }
        }
    }
}
