//! What a group's stream cache is loading, and the requests that wait for it.

use super::read_queue::PendingRead;
use super::wait::Waiter;
use crate::api::{ReadRequest, Unavailable};
use crate::runtime::answer::Answer;
use crate::runtime::input::Output;
use std::collections::BTreeSet;
use std::ops::Range;

/// A request that waits for its stream to be loaded.
pub(super) enum Parked<T> {
    /// A query whose leadership check has passed.
    Read(PendingRead<T>),
    /// A read that needs no confirmation.
    Local(T, ReadRequest),
    Locate(T, u64, Range<u64>),
    /// A reader at a tail that may have moved.
    Woken(Waiter<T>),
    /// A reader whose wait has timed out.
    Expired(Waiter<T>),
}

impl<T> Parked<T> {
    fn reject(self, why: Unavailable) -> Output<T> {
        match self {
            Self::Read(pending) => pending.reject(why),
            Self::Locate(token, ..) => Output::Answer(token, Answer::Located(Err(why))),
            Self::Local(token, _) | Self::Woken(Waiter { token, .. }) | Self::Expired(Waiter { token, .. }) => {
                Output::Answer(token, Answer::Read(Err(why)))
            }
        }
    }
}

/// Statistics for the status page.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CacheStats {
    /// Index lookups.
    pub loads: u64,
    /// Total microseconds spent in them.
    pub loads_us: u64,
    /// Streams evicted.
    pub evictions: u64,
}

/// A group's cache budget, pending lookups and parked requests.
pub(super) struct StreamCache<T> {
    /// The memory budget for streams and their block locations, excluding dirty records.
    pub(super) bytes_max: u64,

    /// A lookup has finished since the last entry was applied, while the next one waited.
    pub(super) has_loaded_for_entry: bool,
    /// The keys that the next entry still waits for.
    pub(super) awaited: BTreeSet<u64>,
    pub(super) wanted: BTreeSet<u64>,
    pub(super) loading: bool,
    pub(super) parked: Vec<Parked<T>>,
    /// Parked requests that are ready to be retried.
    pub(super) resumed: Vec<Parked<T>>,
    /// An expiry sweep hit uncached streams. It runs again once they are loaded, before they can be evicted.
    pub sweep_waits: bool,
    pub(super) sweep_due: bool,
    pub(super) failures: u32,
    /// The monotonic time in milliseconds before which no lookup starts.
    pub(super) not_before: u64,
    /// Records examined since the last eviction.
    pub(super) scanned_since_eviction: u64,
    /// Nothing more can be evicted until a checkpoint finishes.
    pub(super) stuck: bool,
    /// Streams were evicted since the last checkpoint.
    pub(super) evicting: bool,
    pub stats: CacheStats,
}

impl<T> StreamCache<T> {
    pub fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,

            has_loaded_for_entry: false,
            awaited: BTreeSet::new(),
            wanted: BTreeSet::new(),
            loading: false,
            parked: Vec::new(),
            resumed: Vec::new(),
            sweep_waits: false,
            sweep_due: false,
            failures: 0,
            not_before: 0,
            scanned_since_eviction: 0,
            stuck: false,
            evicting: false,
            stats: CacheStats::default(),
        }
    }

    /// Queues keys for loading.
    pub fn want(&mut self, keys: impl IntoIterator<Item = u64>) {
        self.wanted.extend(keys);
    }

    pub fn can_begin_load(&self, monotonic: u64) -> bool {
        let has_keys = !self.wanted.is_empty() || !self.awaited.is_empty();
        has_keys && !self.loading && monotonic >= self.not_before
    }

    /// Whether a request can resume or a lookup can start.
    pub fn is_due(&self, monotonic: u64) -> bool {
        !self.resumed.is_empty() || self.can_begin_load(monotonic)
    }

    pub fn park(&mut self, parked: Parked<T>) {
        self.parked.push(parked);
    }

    /// Whether the streams that a sweep waited for are now loaded.
    pub fn take_sweep_due(&mut self) -> bool {
        std::mem::take(&mut self.sweep_due)
    }

    pub fn take_resumed(&mut self) -> Vec<Parked<T>> {
        std::mem::take(&mut self.resumed)
    }

    /// Fails every waiting request.
    pub fn abandon(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let all = self.resumed.drain(..).chain(self.parked.drain(..));
        out.extend(all.map(|parked| parked.reject(why.clone())));
    }
}
