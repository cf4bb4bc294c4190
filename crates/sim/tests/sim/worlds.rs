//! The simulations (*worlds*) that the tests run, each with its corpus of seeds that are always replayed.

use highwater_sim::{Failure, Report, outbox, pds, run, tenants};

/// Runs a seed. The flag says whether to print its trace.
pub type Run = fn(u64, bool) -> Result<Report, Box<Failure>>;

/// One simulation.
pub struct World {
    /// Its name.
    pub name: &'static str,
    /// Runs it.
    pub run: Run,
    /// The variable that names one seed to be replayed.
    pub seed_variable: &'static str,
    /// The coverage events: situations that its runs should reach.
    pub coverage_events: &'static [&'static str],
    /// Its share of the time budget for random runs, in thirds.
    pub time_share: u32,
    /// How many seeds are run twice to check determinism.
    pub determinism_seeds: u64,
    /// Seeds that once violated an invariant or that cover many kinds of run: one per line, with the reason to keep it.
    corpus: &'static str,
}

/// A whole server with its databases.
pub const STREAMS: World = World {
    name: "streams",
    run,
    seed_variable: "HIGHWATER_SIM_SEED",
    coverage_events: &highwater_sim::COVERAGE_EVENTS,
    time_share: 2,
    determinism_seeds: 12,
    corpus: include_str!("../../corpus/seeds.txt"),
};

/// A PDS on a single node, with its firehose consumers.
pub const PDS: World = World {
    name: "accounts",
    run: pds::run,
    seed_variable: "HIGHWATER_SIM_PDS_SEED",
    coverage_events: &pds::COVERAGE_EVENTS,
    time_share: 1,
    determinism_seeds: 3,
    corpus: include_str!("../../corpus/pds.txt"),
};

/// The outbox relay with a queue. Its runs are short, so its tests use a fixed number of seeds.
pub const OUTBOX: World = World {
    name: "outbox",
    run: outbox::run,
    seed_variable: "HIGHWATER_SIM_OUTBOX_SEED",
    coverage_events: &outbox::COVERAGE_EVENTS,
    time_share: 0,
    determinism_seeds: 4,
    corpus: "",
};

/// One process with many databases. Its tests use a fixed number of seeds.
pub const TENANTS: World = World {
    name: "tenants",
    run: tenants::run,
    seed_variable: "HIGHWATER_SIM_TENANTS_SEED",
    coverage_events: &tenants::COVERAGE_EVENTS,
    time_share: 0,
    determinism_seeds: 1,
    corpus: "",
};

/// The simulations that share the time budget for random runs.
pub const WORLDS: [&World; 2] = [&STREAMS, &PDS];

impl World {
    /// Runs a seed, which must violate no invariant.
    pub fn run_checked(&self, seed: u64, print: bool) -> Report {
        (self.run)(seed, print).unwrap_or_else(|failure| panic!("{failure}"))
    }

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
