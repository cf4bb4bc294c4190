//! The single-node simulations (*worlds*) that share a time budget, each with its corpus of seeds that are always replayed.

use crate::scenarios::{self, Scenario};
use highwater_sim::pds;

/// One simulation.
pub struct World {
    pub scenario: &'static Scenario,
    /// The variable that names one seed to be replayed.
    pub seed_variable: &'static str,
    /// The coverage events: situations that its runs should reach.
    pub coverage_events: &'static [&'static str],
    /// Its share of the time budget for random runs, in thirds.
    pub time_share: u32,
    /// Seeds that once violated an invariant or that cover many kinds of run: one per line, with the reason to keep it.
    corpus: &'static str,
}

/// A whole server with its databases.
const STREAMS: World = World {
    scenario: scenarios::STREAMS,
    seed_variable: "HIGHWATER_SIM_SEED",
    coverage_events: &highwater_sim::COVERAGE_EVENTS,
    time_share: 2,
    corpus: include_str!("../../corpus/seeds.txt"),
};

/// A PDS on a single node, with its firehose consumers.
const PDS: World = World {
    scenario: scenarios::PDS,
    seed_variable: "HIGHWATER_SIM_PDS_SEED",
    coverage_events: &pds::COVERAGE_EVENTS,
    time_share: 1,
    corpus: include_str!("../../corpus/pds.txt"),
};

/// The simulations that share the time budget for random runs.
pub const WORLDS: [&World; 2] = [&STREAMS, &PDS];

impl World {
    /// The seeds that are always run.
    pub fn corpus(&self) -> Vec<u64> {
        parse_corpus(self.corpus)
    }
}

/// The seeds of a corpus file.
pub fn parse_corpus(text: &str) -> Vec<u64> {
    let lines = text.lines().filter_map(|line| line.split('#').next().map(str::trim));
    let seeds = lines.filter(|seed| !seed.is_empty());
    seeds.map(|seed| seed.parse().expect("a line is a seed, then what it is kept for")).collect()
}
