//! Simulates committed jobs from an outbox to an inbox, with every queue and message option drawn at random.
//!
//! The queue state machine, the mover and the outbox relay are production code. The log that replicates a spool, the
//! database and its inbox workers are models, so that a run covers several retention periods in a short time.

mod crashes;
mod database;
mod draws;
mod fairness;
mod ledger;
mod spool;
mod workers;
mod world;

use crate::invariants::Checked;
use crate::report::{Failure, Report};
use crate::trace::Trace;
use highwater_queue::format::Version;

/// Runs one seed of jobs under crashes, lost acks, rollbacks, moves and redrives.
/// # Errors
/// The first invariant that broke.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_in_version(seed, print, Version::Eight)
}

/// As [`run`], with the queue rules of a format version.
/// # Errors
/// The first invariant that broke.
pub fn run_in_version(seed: u64, print: bool, version: Version) -> Result<Report, Box<Failure>> {
    let mut world = world::World::new(seed, Trace::new(print), version);
    let result = world.run();
    report(seed, result, &world.trace, world.now, "jobs::random")
}

/// Runs one seed in which tenants with fast jobs, slow jobs and messages in a backoff share the workers.
/// # Errors
/// The first invariant that broke.
pub fn run_fairness(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let mut trace = Trace::new(print);
    let result = fairness::run(seed, &mut trace);
    report(seed, result, &trace, fairness::RUN_MS, "jobs::fairness")
}

/// Runs one seed in which a job crashes every worker that runs it.
/// # Errors
/// The first invariant that broke.
pub fn run_crashes(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_crashes_with(seed, print, true)
}

/// As [`run_crashes`]. Without `runs_alone`, the workers ignore which jobs the queue suspects.
/// # Errors
/// The first invariant that broke.
pub fn run_crashes_with(seed: u64, print: bool, runs_alone: bool) -> Result<Report, Box<Failure>> {
    let mut world = crashes::World::new(seed, Trace::new(print), runs_alone);
    let result = world.run();
    report(seed, result, &world.trace, world.spool.now, "jobs::crashing")
}

fn report(seed: u64, result: Checked, trace: &Trace, elapsed_ms: u64, tests: &str) -> Result<Report, Box<Failure>> {
    let replay = format!(
        "replay: HIGHWATER_SIM_CLUSTER_SEED={seed} cargo test -p highwater-sim --test sim {tests} -- --nocapture"
    );
    result.map_err(|violation| Box::new(Failure { seed, violation, lines: trace.lines(), replay }))?;
    let met = trace.coverage().clone();
    Ok(Report { seed, hash: trace.hash(), events: trace.events(), elapsed_ms, met })
}
