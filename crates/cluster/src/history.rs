//! Checksums of the log entries that a replica has applied, which replicas compare to detect divergence.
//!
//! Each term has its own running checksum, which starts at the term's first entry. Replicas therefore need no common
//! starting point: one that was stored without checksums has them again from its next term on.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Bytes of each record that enter the checksum, with its length. Different commands differ early, and storage has its own
/// checksums for the rest.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// Points kept in each of the two lists.
const POINTS_MAX: usize = 128;

/// Entries between two recent points.
const RECENT_INTERVAL: u64 = 1_024;

/// One applied entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The checksum of that term's entries up to this one. `None` if the replica did not see the term begin.
    pub checksum: Option<u32>,
}

/// A summary of one replica's applied entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The 1st, 2nd, 4th, 8th... and the last entry of each term, oldest first. Never empty.
    points: VecDeque<Point>,
    /// Evenly spaced points, so that busy replicas have a recent one in common.
    #[serde(skip)]
    recent: VecDeque<Point>,
    last: Point,
    /// Entries applied in the last term.
    term_entries: u64,
}

fn push(points: &mut VecDeque<Point>, point: Point) {
    if points.back() != Some(&point) {
        if points.len() >= POINTS_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }
}

impl History {
    /// A history that is unknown up to this entry. Every log begins at index 1.
    #[must_use]
    pub fn new(index: u64, term: u64) -> Self {
        let last = Point { index, term, checksum: (index == 1).then_some(0) };
        Self { points: [last].into(), recent: VecDeque::new(), last, term_entries: 1 }
    }

    /// Adds the next applied entry.
    pub fn apply(&mut self, index: u64, term: u64, record: &[u8]) {
        if term != self.last.term {
            push(&mut self.points, self.last);
            self.last.checksum = Some(0);
            self.term_entries = 0;
        }
        let checksum = self.last.checksum.map(|before| {
            let with_length = crc32c::crc32c_append(before, &(record.len() as u64).to_le_bytes());
            crc32c::crc32c_append(with_length, &record[..record.len().min(RECORD_BYTES_MAX)])
        });
        self.last = Point { index, term, checksum };
        self.term_entries += 1;
        if self.term_entries.is_power_of_two() {
            push(&mut self.points, self.last);
        }
        if index.is_multiple_of(RECENT_INTERVAL) {
            push(&mut self.recent, self.last);
        }
    }

    /// The last applied entry.
    #[must_use]
    pub fn last(&self) -> Point {
        self.last
    }

    /// The term of an applied entry, unless that is older than the oldest point.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        let next = self.points.iter().chain([&self.last]).find(|point| point.index >= index)?;
        (self.points.front()?.index <= index).then_some(next.term)
    }

    /// The points that other replicas check, in order.
    #[must_use]
    pub fn summary(&self) -> Vec<Point> {
        let previous_term = self.points.iter().rfind(|point| point.term < self.last.term);
        let candidates = [previous_term, self.points.back(), self.recent.back(), Some(&self.last)];
        let mut points = Vec::from_iter(candidates.into_iter().flatten().copied());
        points.sort_by_key(|point| point.index);
        points.dedup();
        points
    }

    /// Whether another replica's points prove that it applied different entries.
    #[must_use]
    pub fn contradicts(&self, others: &[Point]) -> bool {
        others.iter().any(|other| self.contradicts_point(other))
    }

    fn contradicts_point(&self, other: &Point) -> bool {
        // Terms never fall along a log.
        if other.index > self.last.index {
            return other.term < self.last.term;
        }
        let position = self.points.partition_point(|point| point.index < other.index);
        let next = self.points.get(position).unwrap_or(&self.last);
        if position == 0 && other.index < next.index {
            return other.term > next.term;
        }
        let recent = self.recent.binary_search_by_key(&other.index, |point| point.index).ok();
        let same_entry = if next.index == other.index { Some(next) } else { recent.map(|at| &self.recent[at]) };
        let checksums = same_entry.and_then(|own| own.checksum.zip(other.checksum));
        next.term != other.term || checksums.is_some_and(|(own, other)| own != other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs of entries: their number, term and content.
    fn history(runs: &[(u64, u64, &str)]) -> History {
        let mut history = History::new(1, 1);
        for (count, term, record) in runs {
            for _ in 0..*count {
                history.apply(history.last().index + 1, *term, record.as_bytes());
            }
        }
        history
    }

    fn differ(a: &History, b: &History) -> bool {
        a.contradicts(&b.summary()) || b.contradicts(&a.summary())
    }

    #[test]
    fn no_prefix_contradicts_its_log() {
        let log = Vec::from_iter((2..200).map(|term| (term % 7 * 9 + 1, term, "x")));
        let whole = history(&log);
        for length in 0..log.len() {
            let mut prefix = history(&log[..length]);
            assert!(!differ(&prefix, &whole), "{length} terms");
            prefix.apply(prefix.last().index + 1, log[length].1, b"x");
            assert!(!differ(&prefix, &whole), "a prefix of {length} terms and one entry should match the log");
            assert!(!differ(&History::new(prefix.last().index, prefix.last().term), &whole));
        }
    }

    #[test]
    fn writes_that_a_later_term_replaced_are_found() {
        let old = history(&[(20, 2, "a")]);
        for later in [1, 10, 5_000] {
            assert!(differ(&old, &history(&[(15, 2, "a"), (later, 3, "b"), (1, 9, "c")])), "{later}");
        }
    }

    #[test]
    fn different_entries_of_one_term_are_found() {
        assert!(differ(&history(&[(1, 2, ""), (5, 2, "a")]), &history(&[(1, 2, ""), (900, 2, "b")])));
        let changed = history(&[(4_500, 2, "a"), (1, 2, "b"), (700, 2, "a")]);
        assert!(differ(&changed, &history(&[(7_000, 2, "a")])));
    }
}
