//! Simulates one process with many databases. Runs random seeds, and enables deliberate bugs that forget unsent work.

use crate::planted::assert_detected;
use crate::worlds::TENANTS;
use highwater_base::planted::Bug;
use highwater_sim::Invariant;
use std::collections::BTreeSet;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn random_runs_leave_nothing_pending() {
    if let Some(seed) = env_number(TENANTS.seed_variable) {
        println!("{:#?}", TENANTS.run_checked(seed, true));
        return;
    }
    let mut coverage = BTreeSet::new();
    for seed in 1..=8 * env_number("HIGHWATER_SEEDS").unwrap_or(1) {
        coverage.extend(TENANTS.run_checked(seed, false).met.into_keys());
    }
    let missed = Vec::from_iter(TENANTS.coverage_events.iter().filter(|event| !coverage.contains(*event)));
    assert!(missed.is_empty(), "{missed:?}");
    for seed in 1..=TENANTS.determinism_seeds {
        assert_eq!(TENANTS.run_checked(seed, false), TENANTS.run_checked(seed, false));
    }
}

#[test]
fn forgetting_a_detached_database_is_found() {
    assert_detected(&TENANTS, Bug::ForgetDetached, 4, &[Invariant::NothingStaysPending]);
}

#[test]
fn forgetting_the_outbox_of_a_detached_database_is_found() {
    assert_detected(&TENANTS, Bug::ForgetDetachedJobs, 4, &[Invariant::NothingStaysPending]);
}
