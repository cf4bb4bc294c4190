//! Allocates firehose sequence numbers. None is reused: a restore raises the *floor*, which all later numbers exceed,
//! past those that may have been issued after the backup.
//!
//! An event is visible only once durable, so numbering continues from the last durable event and nothing is reserved
//! ahead.

use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::BTreeMap;
use std::fmt;
use thiserror::Error;

/// A firehose sequence number, starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Seq(pub u64);

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The largest sequence number. Every consumer's integer type can hold it.
pub const SEQ_MAX: u64 = (1 << 53) - 1;
/// How far a restore raises the floor. This exceeds thirty days (a backup's lifetime) of 385,000 events per second.
pub const RESTORE_RAISE: u64 = 1_000_000_000_000;
/// The greatest backup age that is added to the floor. Three years use a hundredth of all numbers, so a clock that is
/// decades ahead cannot exhaust them.
pub const PASSED_MICROS_MAX: u64 = 3 * 365 * 86_400 * SECOND_MICROS;

const SECOND_MICROS: u64 = 1_000_000;

/// Sequence numbers are exhausted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the next sequence number, {0}, exceeds the maximum of 2^53 - 1")]
pub struct Exhausted(pub u64);

/// The sequence number allocator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sequence {
    /// All later numbers are above this one.
    pub floor: u64,
    /// The highest durable number.
    pub durable: u64,
    /// The highest number assigned in this run. It may not be durable.
    assigned: u64,
    /// Unused ranges left by raising the floor, as exclusive start and inclusive end.
    gaps: BTreeMap<u64, u64>,
}

impl Sequence {
    /// Assigns the next number.
    /// # Errors
    /// [`Exhausted`].
    pub fn take(&mut self) -> Result<Seq, Exhausted> {
        let next = self.newest() + 1;
        if next > SEQ_MAX {
            return Err(Exhausted(next));
        }
        self.assigned = next;
        Ok(Seq(next))
    }

    /// Skips all numbers up to `seq`.
    pub(crate) fn skip_through(&mut self, seq: u64) {
        self.assigned = self.assigned.max(seq);
    }

    fn newest(&self) -> u64 {
        self.floor.max(self.durable).max(self.assigned)
    }

    /// The highest number that a subscriber could have seen.
    #[must_use]
    pub fn ceiling(&self) -> u64 {
        self.floor.max(self.durable)
    }

    /// Computes the floor after a restore. `known` is the highest number reported from outside the directory, or 0, and
    /// `micros_since` is the backup's age.
    ///
    /// A backup restored twice has no record of the first restore, whose numbers also began [`RESTORE_RAISE`] above it.
    /// Adding the age in microseconds, rounded down to whole seconds, skips more numbers than that run could have
    /// issued. A run that began from another backup, or above a `known` number, is covered only by `known`.
    /// # Errors
    /// [`Exhausted`] if no number would be left.
    pub fn raised(&self, known: u64, micros_since: u64) -> Result<u64, Exhausted> {
        let passed = micros_since / SECOND_MICROS * SECOND_MICROS;
        let floor = self.newest().max(known).saturating_add(RESTORE_RAISE).saturating_add(passed);
        if floor < SEQ_MAX { Ok(floor) } else { Err(Exhausted(floor)) }
    }

    /// Records that an event is durable.
    pub fn note(&mut self, seq: Seq) {
        self.durable = self.durable.max(seq.0);
    }

    /// Raises the floor, and records the skipped range as a gap.
    pub fn raise(&mut self, floor: u64) {
        let below = self.ceiling();
        if floor > below {
            self.gaps.insert(below, floor);
            self.floor = floor;
        }
    }

    /// The end of the gap that contains `cursor`, if any.
    #[must_use]
    pub fn gap(&self, cursor: u64) -> Option<u64> {
        let (below, end) = self.gaps.range(..cursor).next_back()?;
        (cursor > *below && cursor <= *end).then_some(*end)
    }

    /// The gaps in order, as exclusive start and inclusive end.
    pub fn gaps(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.gaps.iter().map(|(below, end)| (*below, *end))
    }

    /// Drops gaps that end before the oldest retained event.
    pub fn forget_gaps(&mut self, oldest: u64) {
        self.gaps.retain(|_, end| *end >= oldest);
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u64(self.floor).u64(self.durable).u32(self.gaps.len() as u32);
        for (below, end) in &self.gaps {
            out.u64(*below).u64(*end);
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (floor, durable) = (input.u64()?, input.u64()?);
        if floor.max(durable) > SEQ_MAX {
            return Err(DecodeError::Invalid("number of the stream"));
        }
        let (mut gaps, mut last) = (BTreeMap::new(), 0);
        for _ in 0..input.u32()? {
            let (below, end) = (input.u64()?, input.u64()?);
            // Gaps must be ordered, must not overlap, and must end at or below the floor.
            if below < last || below >= end || end > floor {
                return Err(DecodeError::Invalid("gap"));
            }
            gaps.insert(below, end);
            last = end;
        }
        Ok(Self { floor, durable, assigned: 0, gaps })
    }
}
