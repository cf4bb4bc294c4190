//! Records a simulation run: a hash of all events to check determinism, the last lines for a failure report, and counts
//! of *coverage events* (rare situations that the tests require some run to reach).

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// Lines kept for the report of a failure.
const LINES_MAX: usize = 400;

/// The coverage events of the single-server scenario. Runs that never reach one prove nothing about it.
pub const COVERAGE_EVENTS: [&str; 44] = [
    "crash in a disk operation",
    "power cut",
    "WAL failed",
    "start interrupted",
    "the server's log had no space",
    "checkpoint",
    "a read's bytes had moved",
    "a write was repeated",
    "a write was answered early",
    "a write's outcome was unknown",
    "a raw stream was deleted",
    "a raw stream was closed",
    "a raw producer was fenced",
    "a raw producer was forgotten",
    "a fenced database tried to take a snapshot",
    "a part was staged",
    "parts were discarded",
    "a snapshot was published",
    "a snapshot had another digest",
    "a part was gone when a snapshot was made of it",
    "a snapshot was read",
    "retention removed a stream's start",
    "a stream expired",
    "a key was revoked",
    "the server's files were old",
    "a database was recovered after a loss of power",
    "a database lost unsynced, unsent commits",
    "an unconfirmed commit survived",
    "a database's disk was full",
    "a backlog was full",
    "a request was too large",
    "a claim closed an epoch",
    "a commit was sent in parts",
    "a database was restored",
    "a standby caught up",
    "a replica served a read",
    "a database reached another's token",
    "an owner became a standby in place",
    "a fenced database caught up",
    "a returning database had commits of its own",
    "a database was fenced",
    "a database's files were old",
    "synced() answered",
    "synced() was refused",
];

/// The trace of one run.
///
/// Records everything that a run decides or observes, so two runs have the same hash only if they were identical.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    lines: VecDeque<String>,
    events: u64,
    coverage: BTreeMap<&'static str, u64>,
    /// Whether to print each line, when a seed is replayed.
    print: bool,
}

impl Trace {
    /// An empty trace.
    #[must_use]
    pub fn new(print: bool) -> Self {
        Self { print, ..Self::default() }
    }

    /// Notes one event.
    pub fn note(&mut self, now_ms: u64, event: fmt::Arguments<'_>) {
        let line = format!("{now_ms:>9} {event}");
        self.mix(line.len() as u64);
        for chunk in line.as_bytes().chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word));
        }
        if self.print {
            eprintln!("{line}");
        }
        if self.lines.len() == LINES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
        self.events += 1;
    }

    /// Counts a coverage event, one of [`COVERAGE_EVENTS`] or [`crate::pds::COVERAGE_EVENTS`].
    pub fn cover(&mut self, what: &'static str) {
        let listed = COVERAGE_EVENTS.contains(&what) || crate::pds::COVERAGE_EVENTS.contains(&what);
        debug_assert!(listed, "{what} is not listed");
        self.count(what);
    }

    /// Counts a coverage event of a world whose tests keep their own list.
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.coverage.entry(what).or_default() += 1;
    }

    /// How often each coverage event occurred.
    #[must_use]
    pub fn coverage(&self) -> &BTreeMap<&'static str, u64> {
        &self.coverage
    }

    /// Mixes a number into the hash without adding a line.
    pub fn mix(&mut self, value: u64) {
        let mixed = (self.hash ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.hash = mixed ^ (mixed >> 29);
    }

    /// The hash of everything so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The last lines, oldest first.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.lines.iter().cloned().collect()
    }
}
