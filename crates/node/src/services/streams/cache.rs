//! What of a group is in memory, and who waits for what is not.
//!
//! A machine and a store keep the streams that are in use; the others are in the index on disk alone. An entry is applied,
//! and a question is answered, once everything that it needs is in memory: until then it waits here, and what it lacks is
//! looked up by a thread for I/O, one trip of a group at a time. Entries keep their order, so that one that waits holds up
//! those behind it; what they lack is wanted as soon as they are proposed, while the log is synced. Nothing else about an
//! entry or an answer depends on what is in memory.

use super::Streams;
use super::machine::{admit, evict, is_stored, lookup, resident_bytes};
use super::read::ReadAsked;
use super::wait::Waiter;
use crate::api::{ReadRequest, Unavailable};
use crate::runtime::input::{Answer, Now, Output};
use highwater_store::{Found, LookupError};
use std::collections::BTreeSet;
use std::ops::Range;

/// Keys of one trip to the index. Each costs at least one block read.
const KEYS_MAX: usize = 1_024;

/// Trips that may fail in a row before the group stops, and milliseconds by which each is made later than the one before: a
/// read that fails once is often answered the next time, at once, and one that still fails after two seconds is not.
const FAILURES_MAX: u32 = 5;
const RETRY_MS: u64 = 200;

/// About what a record that changed takes in memory until the next checkpoint.
const CHANGED_BYTES: u64 = 256;

/// What waits for its stream to be in memory.
pub(super) enum Parked<T> {
    /// A question that is confirmed.
    Asked(ReadAsked<T>),
    /// A read that needs no confirmation.
    Local(T, ReadRequest),
    Locate(T, u64, Range<u64>),
    /// A reader at a tail that may have moved.
    Woken(Waiter<T>),
    /// One whose time is over.
    Expired(Waiter<T>),
}

impl<T> Parked<T> {
    fn refuse(self, why: Unavailable) -> Output<T> {
        match self {
            Self::Asked(asked) => asked.refuse(why),
            Self::Locate(token, ..) => Output::Answer(token, Answer::Located(Err(why))),
            Self::Local(token, _) | Self::Woken(Waiter { token, .. }) | Self::Expired(Waiter { token, .. }) => {
                Output::Answer(token, Answer::Read(Err(why)))
            }
        }
    }
}

/// Figures for a status page.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Figures {
    /// Trips to the index.
    pub loads: u64,
    /// Microseconds that these took.
    pub loads_us: u64,
    /// Streams that left memory.
    pub evictions: u64,
}

/// What a group has waiting for memory, and how much of that it may use.
pub(super) struct Hot<T> {
    /// Bytes that streams and the places of their bytes may take, but for what changed.
    bytes_max: u64,

    /// What came while an entry waited, until one is applied: it may need a further trip, and must find all of it then.
    held: BTreeSet<u64>,
    wanted: BTreeSet<u64>,
    loading: bool,
    parked: Vec<Parked<T>>,
    /// Those of them to look at again.
    resumed: Vec<Parked<T>>,
    /// A sweep met streams that are not in memory: it is done again once they are, before they can leave.
    pub sweep_waits: bool,
    sweep_due: bool,
    failures: u32,
    /// Monotonic milliseconds before which no trip begins.
    not_before: u64,
    /// Records looked at since one could leave memory.
    idle_looks: u64,
    /// Nothing more can leave memory before a checkpoint has ended.
    stuck: bool,
    /// Streams were evicted since the last checkpoint.
    evicting: bool,
    pub figures: Figures,
}

impl<T> Hot<T> {
    pub fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,

            held: BTreeSet::new(),
            wanted: BTreeSet::new(),
            loading: false,
            parked: Vec::new(),
            resumed: Vec::new(),
            sweep_waits: false,
            sweep_due: false,
            failures: 0,
            not_before: 0,
            idle_looks: 0,
            stuck: false,
            evicting: false,
            figures: Figures::default(),
        }
    }

    /// Wants something in memory.
    pub fn want(&mut self, keys: impl IntoIterator<Item = u64>) {
        self.wanted.extend(keys);
    }

    /// The first entry is applied: nothing needs to stay for its sake.
    pub fn note_applied(&mut self) {
        if !self.held.is_empty() {
            self.held.clear();
        }
    }

    /// Whether something can go on, or a trip to the index may begin.
    pub fn is_due(&self, monotonic: u64) -> bool {
        !self.resumed.is_empty() || (!self.loading && !self.wanted.is_empty() && monotonic >= self.not_before)
    }

    pub fn park(&mut self, parked: Parked<T>) {
        self.parked.push(parked);
    }

    /// Whether a sweep is due because what it met is in memory now.
    pub fn take_sweep_due(&mut self) -> bool {
        std::mem::take(&mut self.sweep_due)
    }

    pub fn take_resumed(&mut self) -> Vec<Parked<T>> {
        std::mem::take(&mut self.resumed)
    }

    /// Everyone who waits.
    pub fn abandon(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let all = self.resumed.drain(..).chain(self.parked.drain(..));
        out.extend(all.map(|parked| parked.refuse(why.clone())));
    }
}

impl<T> Streams<T> {
    /// Wants what a question about a path needs; whether it must wait for that.
    pub fn lacks(&mut self, path: &str) -> bool {
        let streams = &self.state.machine;
        if streams.is_whole() {
            return false;
        }
        let store = &self.partition.store;
        let missing = streams.missing_at(path, &|key| is_stored(store, key));
        let lacks = !missing.is_empty();
        self.hot.want(missing);
        lacks
    }

    /// Wants what a write to a path will need.
    pub fn prefetch(&mut self, path: &str) {
        let store = &self.partition.store;
        self.hot.want(self.state.machine.prefetch_at(path, &|key| is_stored(store, key)));
    }

    /// Wants what the bytes of an object need; whether whoever asks must wait for that.
    pub fn lacks_object(&mut self, object: u64) -> bool {
        let store = &self.partition.store;
        let stored = |key| is_stored(store, key);
        let lacks = self.state.machine.misses_object(object, &stored);
        self.hot.want(lacks.then_some(object));
        lacks
    }

    /// Begins a trip to the index for what is wanted, if none is under way.
    pub fn begin_load(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        if self.hot.loading || self.hot.wanted.is_empty() || now.monotonic < self.hot.not_before {
            return;
        }
        let keys = std::iter::from_fn(|| self.hot.wanted.pop_first()).take(KEYS_MAX).collect();
        self.hot.loading = true;
        out.push(Output::Load(self.partition.id, lookup(keys, &self.partition.store)));
    }

    /// Takes what a trip to the index found. An error says why the group must stop.
    pub fn end_load(
        &mut self,
        result: Result<Vec<Found>, LookupError>,
        took_us: u64,
        monotonic: u64,
    ) -> Result<(), String> {
        self.hot.loading = false;
        self.hot.figures.loads += 1;
        self.hot.figures.loads_us += took_us;
        // Whoever lacks something still wants it again.
        self.hot.resumed.append(&mut self.hot.parked);
        self.hot.sweep_due |= std::mem::take(&mut self.hot.sweep_waits) && result.is_ok();
        match result {
            Ok(found) => {
                self.hot.failures = 0;
                for found in &found {
                    self.hot.wanted.remove(&found.key());
                }
                if !self.partition.committed.is_empty() {
                    self.hot.held.extend(found.iter().map(Found::key));
                }
                admit(&mut self.state.machine, &mut self.partition.store, found)
            }
            Err(LookupError::Io { path, source }) if self.hot.failures < FAILURES_MAX => {
                if self.hot.failures == 0 {
                    let path = path.display();
                    tracing::warn!(event = "index_read_failed", group = %self.partition.owner, %path, error = %source, "cannot read an index; retrying");
                }
                self.hot.not_before = monotonic.saturating_add(RETRY_MS * u64::from(self.hot.failures));
                self.hot.failures += 1;
                Ok(())
            }
            Err(error) => Err(format!("cannot read its index: {error}")),
        }
    }

    /// Goes on with those who waited for what has come.
    pub fn resume_parked(&mut self, now: Now, room: &mut usize, out: &mut Vec<Output<T>>) {
        for parked in self.hot.take_resumed() {
            match parked {
                Parked::Asked(asked) => self.answer(asked, now, room, out),
                Parked::Local(token, request) => self.answer_local(token, request, now, out),
                Parked::Locate(token, object, range) => self.locate_object(token, object, range, out),
                Parked::Woken(waiter) => self.wake_one(waiter, now.wall, out),
                Parked::Expired(waiter) => self.expire_one(waiter, now.wall, out),
            }
        }
    }

    /// Lets streams leave memory if there are too many.
    pub fn evict(&mut self) {
        if self.hot.stuck || self.resident_bytes() <= self.hot.bytes_max {
            return;
        }
        let swept = evict(&mut self.state.machine, &mut self.partition.store, self.hot.bytes_max, &self.hot.held);
        self.hot.figures.evictions += swept.streams;
        self.hot.evicting |= swept.streams > 0;
        self.hot.idle_looks = if swept.records > 0 { 0 } else { self.hot.idle_looks + swept.looked_at };
        let records = self.state.machine.resident().records;
        // Two rounds of the objects, which may get only every other look.
        self.hot.stuck = self.hot.idle_looks > 4 * (records + 64);
    }

    /// A checkpoint has ended: what it stored may leave memory.
    pub fn note_stored(&mut self) {
        (self.hot.stuck, self.hot.evicting, self.hot.idle_looks) = (false, false, 0);
    }

    /// Whether eviction needs a checkpoint, or soon will.
    pub fn is_pressed(&self) -> bool {
        let (machine, bytes_max) = (&self.state.machine, self.hot.bytes_max);
        let changed = machine.changed_records();
        let crowded = self.hot.evicting && changed > machine.resident().streams / 4 * 3;
        (self.hot.stuck || crowded) && changed * CHANGED_BYTES > bytes_max / 8
    }

    /// Bytes that streams and the places of their bytes take, about.
    pub fn resident_bytes(&self) -> u64 {
        resident_bytes(&self.state.machine, &self.partition.store)
    }
}
