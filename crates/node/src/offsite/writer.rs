//! Identifies who adds restore points, as the names of points, markers and records spell it.

use crate::api::offsite::History;

/// No number in a name is larger, except the random ones. As a time, it is in the year 6429.
pub(super) const NUMBER_MAX: u64 = 1 << 47;
/// The bits of a run's ID that do not name its line.
const RUN_BITS: u32 = 12;

/// The upper bits of the IDs of a line's runs. The first line, which is the default, has all other runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line(pub u32);

impl Line {
    pub const FIRST: Self = Self(0);

    pub fn named_by(run_id: u32) -> Self {
        Self(run_id >> RUN_BITS)
    }

    pub fn run_id(self, random: u64) -> u32 {
        if self == Self::FIRST { random as u32 } else { (self.0 << RUN_BITS) | (random as u32 % (1 << RUN_BITS)) }
    }

    /// The name of the marker that declares it.
    pub fn marker(self, history: History) -> String {
        format!("line-{}-{:05x}", history_name(history), self.0)
    }
}

/// Who adds restore points: one line of one history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writer {
    pub history: History,
    pub line: Line,
}

pub(super) fn history_name(history: History) -> String {
    format!("{}-{:016x}", history.restores, history.nonce)
}
