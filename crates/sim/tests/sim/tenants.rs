//! Simulates one process with many databases. Runs random seeds, and enables deliberate bugs that forget unsent work.

use crate::planted::assert_detected_only_by;
use crate::scenarios::{TENANTS, env_number};
use highwater_base::planted::Bug;
use highwater_sim::Invariant;
use std::collections::BTreeSet;

#[test]
fn random_runs_leave_nothing_pending() {
    if let Some(seed) = env_number("HIGHWATER_SIM_TENANTS_SEED") {
        println!("{:#?}", TENANTS.run_checked(seed, true));
        return;
    }
    let mut coverage = BTreeSet::new();
    for seed in TENANTS.seeds() {
        coverage.extend(TENANTS.run_checked(seed, false).met.into_keys());
    }
    let missed =
        Vec::from_iter(highwater_sim::tenants::COVERAGE_EVENTS.iter().filter(|event| !coverage.contains(*event)));
    assert!(missed.is_empty(), "{missed:?}");
}

#[test]
fn forgetting_a_detached_database_is_found() {
    assert_detected_only_by(TENANTS, Bug::ForgetDetached, &[Invariant::NothingStaysPending]);
}

#[test]
fn forgetting_the_outbox_of_a_detached_database_is_found() {
    assert_detected_only_by(TENANTS, Bug::ForgetDetachedJobs, &[Invariant::NothingStaysPending]);
}
