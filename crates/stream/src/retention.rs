//! Decides how much of a stream its retention policy drops.
//!
//! A stream stores neither the boundaries nor the times of its appends. With a policy, its data is divided into a few
//! dozen *segments*, which are dropped whole. Their ages advance in *ticks* that the leader proposes, so time without a
//! leader does not count.

use highwater_base::{Millis, Offset};
use serde::{Deserialize, Serialize};

/// The segments into which each limit is divided.
pub const SEGMENTS: u64 = 32;

/// Only repeated changes of a policy reach this.
const SEGMENTS_MAX: usize = 256;

const TICK_MS_MIN: u64 = 1_000;
/// A change of leader loses the time since the last tick.
const TICK_MS_MAX: u64 = 3_600_000;

/// How much of a stream to keep. Data is dropped once it is past either limit. The default keeps everything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Drop data that is older than this many seconds.
    pub max_age_s: Option<u64>,
    /// Drop data that is followed by this many bytes.
    pub max_bytes: Option<u64>,
}

/// A stream's policy, and what is known about the age of its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retention {
    pub policy: Policy,
    pub ticked: Millis,
    /// Oldest first. Data after the last one is in no segment yet.
    segments: Vec<Segment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Segment {
    end: Offset,
    /// A lower bound on the age of its newest byte. `None` until its first tick.
    age_ms: Option<u64>,
}

impl Retention {
    fn max_age_ms(&self) -> Option<u64> {
        self.policy.max_age_s.map(|seconds| seconds.saturating_mul(1_000))
    }

    /// The time between ticks, if the policy limits age.
    pub fn tick_ms(&self) -> Option<u64> {
        self.max_age_ms().map(|age_ms| (age_ms / SEGMENTS).clamp(TICK_MS_MIN, TICK_MS_MAX))
    }

    /// Ends a segment at this message boundary.
    pub fn split(&mut self, end: Offset) {
        if let Err(index) = self.segments.binary_search_by_key(&end, |segment| segment.end) {
            let age_ms = self.segments.get(index).and_then(|segment| segment.age_ms);
            self.segments.insert(index, Segment { end, age_ms });
        }
        if self.segments.len() > SEGMENTS_MAX {
            // Merging a segment into the next only delays its removal.
            let merged_bytes = |index: &usize| self.segments[index + 1].end.since(self.segments[index - 1].end);
            let smallest = (1..SEGMENTS_MAX).min_by_key(merged_bytes).unwrap_or(1);
            self.segments.remove(smallest);
        }
    }

    /// Notes an append that ends at `next`.
    pub fn appended(&mut self, next: Offset) {
        let start = self.segments.last().map_or(Offset(0), |segment| segment.end);
        if self.policy.max_bytes.is_some_and(|bytes| next.since(start) >= bytes / SEGMENTS) {
            self.split(next);
        }
    }

    /// Ages the data up to `next`. The group has been serving since `lead`.
    pub fn tick(&mut self, at: Millis, lead: Millis, next: Offset) {
        let (Some(max_age_ms), Some(tick_ms)) = (self.max_age_ms(), self.tick_ms()) else { return };
        // The cap limits the effect of a clock jump that no leader noticed.
        let elapsed_ms = at.since(self.ticked.max(lead)).min(2 * tick_ms);
        self.ticked = at;
        for segment in &mut self.segments {
            segment.age_ms = Some(segment.age_ms.map_or(0, |age_ms| age_ms.saturating_add(elapsed_ms)));
        }
        if self.segments.last().is_none_or(|last| last.end < next && last.age_ms >= Some(max_age_ms / SEGMENTS)) {
            self.segments.push(Segment { end: next, age_ms: Some(0) });
        }
    }

    /// The offset below which all data is past a limit. The segment that ends there stays, because a snapshot may keep
    /// the caller from dropping it yet.
    pub fn take_expired(&mut self, next: Offset) -> Option<Offset> {
        let is_expired = |segment: &Segment| {
            self.policy.max_bytes.is_some_and(|bytes| next.since(segment.end) >= bytes)
                || self.max_age_ms().is_some_and(|age_ms| segment.age_ms >= Some(age_ms))
        };
        let last = self.segments.partition_point(is_expired).checked_sub(1)?;
        self.segments.drain(..last);
        Some(self.segments[0].end)
    }

    /// Whether its segments are in order, and within a stream that ends at `next`.
    pub fn is_valid(&self, next: Offset) -> bool {
        self.segments.is_sorted_by(|older, newer| older.end < newer.end && older.age_ms >= newer.age_ms)
            && self.segments.last().is_none_or(|last| last.end <= next)
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.segments.as_slice())
    }
}
