//! Simulates the transactional outbox, whose relay sends database rows to queues. Runs random seeds, and enables a
//! deliberate bug for each invariant to check that it is found.

use crate::planted::{assert_detected, assert_detected_only_by};
use crate::scenarios::{OUTBOX, env_number};
use highwater_base::planted::Bug;
use highwater_sim::Invariant;
use std::collections::BTreeSet;

#[test]
fn random_runs_keep_the_invariants() {
    if let Some(seed) = env_number("HIGHWATER_SIM_OUTBOX_SEED") {
        println!("{:#?}", OUTBOX.run_checked(seed, true));
        return;
    }
    let mut coverage = BTreeSet::new();
    for seed in OUTBOX.seeds() {
        coverage.extend(OUTBOX.run_checked(seed, false).met.into_keys());
    }
    assert_eq!(coverage, BTreeSet::from_iter(highwater_sim::outbox::COVERAGE_EVENTS.iter().copied()));
}

#[test]
fn sending_before_replication_is_found() {
    assert_detected_only_by(OUTBOX, Bug::RelayUnacknowledged, &[Invariant::JobsAreReplicated]);
}

#[test]
fn storing_a_repeat_is_found() {
    assert_detected_only_by(OUTBOX, Bug::WatermarkOffByOne, &[Invariant::JobsOnceInOrder]);
}

#[test]
fn pruning_an_unconfirmed_row_is_found() {
    // In some runs the row is still there at the end, and only its job is missing.
    assert_detected(OUTBOX, Bug::RelayForgetsFailure, &[Invariant::PrunedIsStored]);
}

#[test]
fn pruning_a_row_that_the_backup_lacks_is_found() {
    assert_detected_only_by(OUTBOX, Bug::RelayIgnoresBackup, &[Invariant::PrunedIsStored]);
}

#[test]
fn giving_up_on_a_rejected_row_is_found() {
    assert_detected_only_by(OUTBOX, Bug::RelayGivesUp, &[Invariant::JobsArrive]);
}

#[test]
fn trusting_reused_row_ids_is_found() {
    let detected_by = [Invariant::JobsArrive, Invariant::JobsAreReplicated, Invariant::PrunedIsStored];
    assert_detected_only_by(OUTBOX, Bug::RelayTrustsRowIds, &detected_by);
}

#[test]
fn a_claim_by_a_standbys_relay_is_found() {
    assert_detected_only_by(OUTBOX, Bug::RelayClaims, &[Invariant::OnlyWritersClaim]);
}

#[test]
fn acking_a_duplicate_before_replication_is_found() {
    assert_detected_only_by(OUTBOX, Bug::AckUnsyncedDuplicate, &[Invariant::AckFollowsMarker]);
}
