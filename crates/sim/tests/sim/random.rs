//! Runs the simulator on random seeds until a shared time budget is spent.
//!
//! `HIGHWATER_SIM_SECONDS` sets the budget, of which a third goes to the PDS simulation, and `HIGHWATER_SIM_FIRST` the
//! first seed. `HIGHWATER_SIM_SEED` replays one seed and prints its trace; `HIGHWATER_SIM_PDS_SEED` does so for the
//! PDS.

use crate::scenarios::env_number;
use crate::worlds::{WORLDS, World};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The default time budget.
const SECONDS: u64 = 5;
/// Runs within which every coverage event must have occurred. The rarest can be absent from 500 in a row.
const COVERING_SEEDS: u64 = 5_000;

/// A world's statistics and coverage events.
struct Runs {
    world: &'static World,
    spent: Duration,
    seeds: u64,
    events: u64,
    coverage: BTreeMap<&'static str, u64>,
}

impl Runs {
    fn new(world: &'static World) -> Self {
        Self { world, spent: Duration::ZERO, seeds: 0, events: 0, coverage: BTreeMap::new() }
    }

    fn next(&mut self, first: u64) {
        let started = Instant::now();
        let report = self.world.scenario.run_checked(first + self.seeds, false);
        self.spent += started.elapsed();
        self.seeds += 1;
        self.events += report.events;
        for (what, times) in report.met {
            *self.coverage.entry(what).or_insert(0) += times;
        }
    }

    fn print_summary(&self) {
        let (seeds, seconds) = (self.seeds, self.spent.as_secs_f64());
        println!(
            "{}: {seeds} seeds in {seconds:.1} s, {:.0} a minute; {} events: {:#?}",
            self.world.scenario.name,
            60.0 * seeds as f64 / seconds,
            self.events,
            self.coverage
        );
        let missing = self.missing();
        assert!(
            missing.is_empty(),
            "in {seeds} runs of {} these never happened: {missing:?}",
            self.world.scenario.name
        );
    }

    fn missing(&self) -> Vec<&'static str> {
        self.world.coverage_events.iter().copied().filter(|what| !self.coverage.contains_key(what)).collect()
    }
}

#[test]
fn random_runs_violate_no_invariant() {
    for world in WORLDS {
        if let Some(seed) = env_number(world.seed_variable) {
            println!("{:#?}", world.scenario.run_checked(seed, true));
            return;
        }
    }
    let budget = Duration::from_secs(env_number("HIGHWATER_SIM_SECONDS").unwrap_or(SECONDS));
    let first = env_number("HIGHWATER_SIM_FIRST").unwrap_or(1);
    let mut runs = WORLDS.map(Runs::new);
    let started = Instant::now();
    while started.elapsed() < budget {
        // Pick the world that has used the least of its time share.
        let [streams, accounts] = &mut runs;
        let streams_next = streams.spent / streams.world.time_share <= accounts.spent / accounts.world.time_share;
        if streams_next { streams.next(first) } else { accounts.next(first) }
    }
    for runs in &mut runs {
        // Continue past the time budget through the ordinary seeds and every coverage event, so that a slow machine
        // checks no less.
        let ordinary = runs.world.scenario.seeds();
        while ordinary.contains(&(first + runs.seeds)) || runs.seeds < COVERING_SEEDS && !runs.missing().is_empty() {
            runs.next(first);
        }
        runs.print_summary();
    }
}
