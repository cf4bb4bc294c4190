//! Simulates the transactional outbox, whose relay sends database rows to queues. Runs random seeds, and enables a
//! deliberate bug for each invariant to check that it is found.

use crate::planted::assert_detected;
use crate::worlds::OUTBOX;
use highwater_base::planted::Bug;
use highwater_sim::Invariant;
use std::collections::BTreeSet;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn random_runs_keep_the_invariants() {
    if let Some(seed) = env_number(OUTBOX.seed_variable) {
        println!("{:#?}", OUTBOX.run_checked(seed, true));
        return;
    }
    let mut coverage = BTreeSet::new();
    for seed in 1..=200 * env_number("HIGHWATER_SEEDS").unwrap_or(1) {
        coverage.extend(OUTBOX.run_checked(seed, false).met.into_keys());
    }
    assert_eq!(coverage, BTreeSet::from_iter(OUTBOX.coverage_events.iter().copied()));
    for seed in 0..OUTBOX.determinism_seeds {
        assert_eq!(OUTBOX.run_checked(seed, false), OUTBOX.run_checked(seed, false));
    }
}

#[test]
fn sending_before_replication_is_found() {
    assert_detected(&OUTBOX, Bug::RelayUnacknowledged, 20, &[Invariant::JobsAreReplicated]);
}

#[test]
fn storing_a_repeat_is_found() {
    assert_detected(&OUTBOX, Bug::WatermarkOffByOne, 20, &[Invariant::JobsOnceInOrder]);
}

#[test]
fn pruning_an_unconfirmed_row_is_found() {
    // In some runs the row is still there at the end, and only its job is missing.
    crate::cluster::assert_detected(OUTBOX.run, Bug::RelayForgetsFailure, 131, &[Invariant::PrunedIsStored]);
}

#[test]
fn pruning_a_row_that_the_backup_lacks_is_found() {
    assert_detected(&OUTBOX, Bug::RelayIgnoresBackup, 20, &[Invariant::PrunedIsStored]);
}

#[test]
fn giving_up_on_a_rejected_row_is_found() {
    assert_detected(&OUTBOX, Bug::RelayGivesUp, 20, &[Invariant::JobsArrive]);
}

#[test]
fn trusting_reused_row_ids_is_found() {
    let detected_by = [Invariant::JobsArrive, Invariant::JobsAreReplicated, Invariant::PrunedIsStored];
    assert_detected(&OUTBOX, Bug::RelayTrustsRowIds, 100, &detected_by);
}

#[test]
fn a_claim_by_a_standbys_relay_is_found() {
    assert_detected(&OUTBOX, Bug::RelayClaims, 20, &[Invariant::OnlyWritersClaim]);
}

#[test]
fn acking_a_duplicate_before_replication_is_found() {
    assert_detected(&OUTBOX, Bug::AckUnsyncedDuplicate, 50, &[Invariant::AckFollowsMarker]);
}
