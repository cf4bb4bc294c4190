//! The result of a run.

use crate::invariants::Violation;
use std::collections::BTreeMap;
use std::fmt;

/// The summary of a successful run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The hash of everything that happened.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Virtual milliseconds.
    pub elapsed_ms: u64,
    /// Coverage counts: how often the run met each rare situation, such as those in [`crate::COVERAGE_EVENTS`].
    pub met: BTreeMap<&'static str, u64>,
}

/// A run that violated an invariant.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation.
    pub violation: Violation,
    /// The end of the trace.
    pub lines: Vec<String>,
    /// The command that replays it.
    pub replay: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} broke {}", self.seed, self.violation)?;
        f.write_str(&self.replay)
    }
}
