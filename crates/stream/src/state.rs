//! The in-memory metadata of one append-only stream: its offsets, expiry, producers, snapshot and forks.
//!
//! A stream's *incarnation ID* changes when it is recreated, and at each *history event* of its Raft group, such as a
//! restore from a backup. The *history* number counts those events.
//!
//! A *fork* is another stream that shares this one's bytes up to an offset, and a *hold* is the range kept for it. A
//! snapshot is uploaded (*staged*) in *parts*, each an object in the store. *Chunks* are content-addressed parts that
//! snapshots and forks share.

use crate::chunk::Chunks;
use crate::command::Expiry;
use crate::fork::{Lineage, Origin, Phase};
use crate::history::Group;
use crate::outcome::{SnapshotHead, SnapshotPart};
use crate::producer::Producers;
use crate::retention::Retention;
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Millis, Offset};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

mod codec;

pub(crate) use codec::{decode, encode};

/// A stream's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stream {
    pub path: Box<str>,
    /// Its incarnation ID in the history in which it was last written.
    pub incarnation: Incarnation,
    /// Shared among the streams of this type.
    pub content_type: Arc<str>,
    pub next: Offset,
    pub retained: Offset,
    pub closed: bool,
    /// The group's history number when it was last written.
    pub history: u64,
    /// Fields that most streams do not use.
    pub extras: Option<Box<Extras>>,
    pub producers: Producers,
    /// Cache bookkeeping, which is not part of the state.
    pub cache_usage: CacheUsage,
}

/// A stream's cache bookkeeping. It is not part of the state, so all values compare equal.
///
/// The used bit and the memory size share one integer, which fits in the padding next to `closed`.
#[derive(Debug, Clone, Default)]
pub(crate) struct CacheUsage(Cell<u32>);

impl PartialEq for CacheUsage {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CacheUsage {}

impl CacheUsage {
    const USED: u32 = 1 << 31;

    pub fn note_use(&self) {
        self.0.set(self.0.get() | Self::USED);
    }

    /// Returns and clears the used bit.
    pub fn take_used(&self) -> bool {
        let before = self.0.get();
        self.0.set(before & !Self::USED);
        before & Self::USED != 0
    }

    /// The last recorded memory size.
    pub fn bytes(&self) -> u32 {
        self.0.get() & !Self::USED
    }

    pub fn set_bytes(&self, bytes: u32) {
        self.0.set(self.0.get() & Self::USED | bytes.min(Self::USED - 1));
    }
}

/// Fields that most streams do not use, boxed to save memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Extras {
    /// The ID that `Stream::incarnation` replaced, and the offset below which both incarnations have the same bytes.
    pub previous: Option<(Incarnation, Offset)>,
    pub lifetime: Option<Lifetime>,
    pub snapshot: Option<Snapshot>,
    /// Staged parts that are not in a snapshot, by object.
    pub staged: BTreeMap<u64, Staged>,
    /// The last accepted `Stream-Seq`.
    pub stream_seq: Option<Box<str>>,
    /// The highest epoch among the producers that were forgotten.
    pub floor: Option<u64>,
    pub lineage: Option<Box<Lineage>>,
    pub chunks: Option<Box<Chunks>>,
    /// The latest epoch that a database's owner has stated. See [`crate::owner`].
    pub stated_epoch: Option<u64>,
    /// Stays after the policy is removed, because it explains a retained offset that no snapshot covers.
    pub retention: Option<Box<Retention>>,
}

/// When a stream expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// At the deadline, unless it is touched before.
    Sliding {
        ttl_s: u64,
        deadline: Millis,
    },
    At(Millis),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub head: SnapshotHead,
    pub content_type: Box<str>,
    pub parts: Box<[SnapshotPart]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Staged {
    pub length: u64,
    pub at: Millis,
}

/// A stream's current and previous incarnation IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    pub incarnation: Incarnation,
    pub previous: Option<(Incarnation, Offset)>,
}

/// The memory of a stream, including its allocation and two index entries.
const STREAM_BYTES: usize = size_of::<Stream>() + 64;
/// The memory of a producer, including its ID.
const PRODUCER_BYTES: usize = size_of::<crate::producer::Producer>() + 48;
const PART_BYTES: usize = size_of::<SnapshotPart>();
const STAGED_BYTES: usize = 40;
const CHUNK_BYTES: usize = 96;
/// A hold with a typical path.
const HOLD_BYTES: usize = 128;

/// Slack added to a sliding deadline. A touch is proposed only once the slack is used up, so a constantly read stream
/// costs eight log entries per TTL.
pub(crate) fn slack_ms(ttl_s: u64) -> u64 {
    (ttl_s.saturating_mul(1_000) / 8).max(SLACK_MS_MIN)
}

/// The node checks every 100 ms.
const SLACK_MS_MIN: u64 = 100;

impl Lifetime {
    pub fn starting_at(expiry: Expiry, at: Millis) -> Self {
        match expiry {
            Expiry::Sliding { ttl_s } => Self::Sliding { ttl_s, deadline: sliding_deadline(ttl_s, at) },
            Expiry::At(at) => Self::At(at),
        }
    }

    pub fn expiry(self) -> Expiry {
        match self {
            Self::Sliding { ttl_s, .. } => Expiry::Sliding { ttl_s },
            Self::At(at) => Expiry::At(at),
        }
    }

    /// The expiry time, which a change of leader or an outage can postpone.
    pub fn deadline(self, group: &Group) -> Millis {
        match self {
            Self::Sliding { ttl_s, deadline } => deadline.max(sliding_deadline(ttl_s, group.lead)),
            Self::At(at) => group.outage.postponed(at),
        }
    }
}

pub(crate) fn sliding_deadline(ttl_s: u64, at: Millis) -> Millis {
    at.plus(ttl_s.saturating_mul(1_000)).plus(slack_ms(ttl_s))
}

impl Stream {
    /// An empty, open stream.
    pub fn new(path: &str, incarnation: Incarnation, content_type: &str, history: u64) -> Self {
        let (next, retained, closed, extras, producers, cache_usage) = Default::default();
        let (path, content_type) = (path.into(), content_type.into());
        Self { path, incarnation, content_type, next, retained, closed, history, extras, producers, cache_usage }
    }

    pub fn lineage(&self) -> Option<&Lineage> {
        self.extras.as_deref()?.lineage.as_deref()
    }

    pub fn lineage_mut(&mut self) -> &mut Lineage {
        self.extras_mut().lineage.get_or_insert_default()
    }

    pub fn origin(&self) -> Option<&Origin> {
        self.lineage()?.origin.as_ref()
    }

    pub fn phase(&self) -> Phase {
        self.lineage().map_or(Phase::Live, |lineage| lineage.phase)
    }

    pub fn forks(&self) -> usize {
        self.lineage().map_or(0, |lineage| lineage.holds.len())
    }

    /// Whether no other stream can have its path.
    pub fn owns_path(&self) -> bool {
        matches!(self.phase(), Phase::Live | Phase::Deleted)
    }

    /// The first offset that its own object must keep, for its readers or its forks.
    pub fn stored_from(&self) -> Offset {
        let own = self.origin().map_or(Offset(0), |origin| origin.offset);
        let holds = self.lineage().into_iter().flat_map(|lineage| lineage.holds.values());
        holds
            .filter(|held| held.end > held.start.max(own))
            .map(|held| held.start)
            .fold(self.retained, Offset::min)
            .max(own)
    }

    /// The ranges between [`Self::stored_from`] and the retained offset that no fork holds.
    pub fn holes(&self) -> Vec<Range<Offset>> {
        let mut covered = self.stored_from();
        if covered >= self.retained {
            return Vec::new();
        }
        let holds = self.lineage().into_iter().flat_map(|lineage| lineage.holds.values());
        let mut needed = Vec::from_iter(holds.map(|held| (held.start, held.end)).chain([(self.retained, self.next)]));
        needed.sort_unstable();
        let mut holes = Vec::new();
        for (start, end) in needed {
            if covered < start {
                holes.push(covered..start);
            }
            covered = covered.max(end);
        }
        holes
    }

    /// Whether it has a branch or a retention policy. Either shows that every node supports holes in an object.
    pub fn implies_hole_support(&self) -> bool {
        self.retention().is_some() || self.chunks().is_some_and(|chunks| chunks.holds() > 0)
    }

    /// Whether `requested` matches the content type, either exactly or by type and subtype.
    ///
    /// Browsers add a charset to text, so plain requests match by type and subtype. Both values are normalised.
    pub fn content_type_is(&self, requested: &str, exact: bool) -> bool {
        fn essence(value: &str) -> &str {
            value.split(';').next().unwrap_or_default().trim()
        }
        *self.content_type == *requested || !exact && essence(&self.content_type) == essence(requested)
    }

    /// The stream's incarnation in the current history. A stream not written since a history event gets a derived ID.
    /// Its previous ID remains the one it was last written under, through any number of events.
    pub fn identity(&self, group: &Group) -> Identity {
        if self.history < group.events && !active(Bug::KeepTokens) {
            let previous = Some((self.incarnation, self.next));
            return Identity { incarnation: group.incarnation(self.incarnation), previous };
        }
        let previous = self.extras.as_deref().and_then(|extras| extras.previous);
        Identity { incarnation: self.incarnation, previous }
    }

    /// Moves the stream into the current history before a write.
    pub fn renew(&mut self, group: &Group) {
        if self.history < group.events {
            let Identity { incarnation, previous } = self.identity(group);
            (self.incarnation, self.history) = (incarnation, group.events);
            self.extras_mut().previous = previous;
        }
    }

    pub fn lifetime(&self) -> Option<Lifetime> {
        self.extras.as_deref().and_then(|extras| extras.lifetime)
    }

    pub fn slides(&self) -> bool {
        matches!(self.lifetime(), Some(Lifetime::Sliding { .. }))
    }

    pub fn retention(&self) -> Option<&Retention> {
        self.extras.as_deref()?.retention.as_deref()
    }

    pub fn retention_mut(&mut self) -> Option<&mut Retention> {
        self.extras.as_deref_mut()?.retention.as_deref_mut()
    }

    /// Whether its retention policy limits age.
    pub fn ages(&self) -> bool {
        self.retention().is_some_and(|retention| retention.policy.max_age_s.is_some())
    }

    pub fn fixed_expiry(&self) -> Option<Millis> {
        match self.lifetime()? {
            Lifetime::At(at) => Some(at),
            Lifetime::Sliding { .. } => None,
        }
    }

    /// Whether it has expired at `at`.
    pub fn ended(&self, at: Millis, group: &Group) -> bool {
        self.lifetime().is_some_and(|lifetime| lifetime.deadline(group) <= at)
    }

    /// Restarts its sliding expiry, and returns whether the deadline moved. It never moves backwards.
    pub fn touch(&mut self, at: Millis) -> bool {
        let Some(Extras { lifetime: Some(Lifetime::Sliding { ttl_s, deadline }), .. }) = self.extras.as_deref_mut()
        else {
            return false;
        };
        let moved = sliding_deadline(*ttl_s, at);
        let later = moved > *deadline;
        if later {
            *deadline = moved;
        }
        later
    }

    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.extras.as_deref().and_then(|extras| extras.snapshot.as_ref())
    }

    pub fn staged(&self) -> impl Iterator<Item = (u64, Staged)> {
        self.extras.iter().flat_map(|extras| &extras.staged).map(|(object, staged)| (*object, *staged))
    }

    pub fn chunks(&self) -> Option<&Chunks> {
        self.extras.as_deref()?.chunks.as_deref()
    }

    pub fn chunks_mut(&mut self) -> &mut Chunks {
        self.extras_mut().chunks.get_or_insert_default()
    }

    /// All objects that it owns besides itself.
    pub fn parts(&self) -> impl Iterator<Item = SnapshotPart> {
        let chunks = self.chunks().into_iter().flat_map(|chunks| chunks.stored.values());
        let chunks = chunks.map(|chunk| SnapshotPart { object: chunk.object, length: chunk.length.into() });
        self.unshared_parts().chain(chunks)
    }

    /// Its staged and snapshot parts, which no fork reads.
    pub fn unshared_parts(&self) -> impl Iterator<Item = SnapshotPart> {
        let staged = self.staged().map(|(object, staged)| SnapshotPart { object, length: staged.length });
        self.snapshot().into_iter().flat_map(|snapshot| snapshot.parts.iter().copied()).chain(staged)
    }

    /// Its total size: retained bytes, snapshot, staged parts and chunks.
    pub fn stored_bytes(&self) -> u64 {
        let hole_bytes: u64 = self.holes().iter().map(|hole| hole.end.since(hole.start)).sum();
        self.next.since(self.stored_from()).saturating_sub(hole_bytes)
            + self.parts().map(|part| part.length).sum::<u64>()
    }

    pub fn stream_seq(&self) -> Option<&str> {
        self.extras.as_deref().and_then(|extras| extras.stream_seq.as_deref())
    }

    pub fn floor(&self) -> Option<u64> {
        self.extras.as_deref().and_then(|extras| extras.floor)
    }

    /// Raises the highest epoch recorded for forgotten producers. It never falls.
    pub fn raise_floor(&mut self, floor: Option<u64>) {
        if floor > self.floor() {
            self.extras_mut().floor = floor;
        }
    }

    /// Its approximate memory use, including index entries.
    pub fn memory_bytes(&self) -> u32 {
        let extras = self.extras.as_deref().map_or(0, |extras| {
            let parts = extras.snapshot.as_ref().map_or(0, |snapshot| 64 + PART_BYTES * snapshot.parts.len());
            let seq = extras.stream_seq.as_deref().map_or(0, str::len);
            let lineage = extras.lineage.as_ref().map_or(0, |lineage| HOLD_BYTES * (1 + lineage.holds.len()));
            let chunks =
                self.chunks().map_or(0, |chunks| CHUNK_BYTES * chunks.stored.len() + HOLD_BYTES * chunks.holds());
            let retention = extras.retention.as_deref().map_or(0, Retention::memory_bytes);
            size_of::<Extras>() + parts + retention + chunks + lineage + STAGED_BYTES * extras.staged.len() + seq
        });
        let bytes = STREAM_BYTES + self.path.len() + extras + PRODUCER_BYTES * self.producers.len();
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    pub fn extras_mut(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }

    /// Drops empty optional fields, so that equal streams compare equal.
    pub fn tidy(&mut self) {
        if let Some(extras) = &mut self.extras {
            extras.lineage.take_if(|lineage| **lineage == Lineage::default());
            extras.chunks.take_if(|chunks| chunks.is_empty());
        }
        if self.extras.as_deref().is_some_and(|extras| *extras == Extras::default()) {
            self.extras = None;
        }
    }
}
