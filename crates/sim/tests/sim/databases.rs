//! Simulates databases and their outboxes on a failing cluster. Runs random seeds, and enables a deliberate bug for each
//! invariant to check that it is found.

use crate::cluster::explore;
use crate::planted::{assert_detected, assert_detected_only_by};
use crate::scenarios::{DATABASES, SINGLE_WRITERS, TENANTS};
use highwater_base::planted::Bug;
use highwater_sim::Invariant;

#[test]
fn random_faults_keep_one_history_and_every_job() {
    let expected = [
        "a row was pruned after its backup",
        "a row was pruned",
        "a row was cancelled",
        "a duplicate was dropped",
        "a queue rejected a batch",
        "a request arrived late",
        "a database was fenced",
        "a standby relayed",
        "the database went back in time",
        "a power loss undid commits",
        "a worker met a duplicate",
        "a worker took a vacant database over",
        "a writer stepped down on request",
        "a step-down waited for unsent commits",
        "a takeover read on after its claim",
        "a takeover gave up",
        "a step-down could not rule out another writer",
        "synced() confirmed",
        "synced() failed on a deposed writer",
        "the relay found another history",
    ];
    explore(DATABASES, &expected);
}

#[test]
fn machines_without_roles_keep_one_history() {
    let expected = [
        "a first commit claimed the stream",
        "a first commit went ahead without the server",
        "a first commit was refused as stale",
        "a database was fenced",
    ];
    explore(SINGLE_WRITERS, &expected);
}

#[test]
fn random_faults_leave_no_tenant_pending() {
    let expected = [
        "a database was detached with unsent work",
        "a turn sent everything",
        "a turn met an outage",
        "a turn met a rejection",
        "the application opened a resumed database",
        "an outage lasted a month",
        "the default limits were exceeded",
    ];
    explore(TENANTS, &expected);
}

#[test]
fn forgetting_a_detached_database_is_found() {
    assert_detected_only_by(TENANTS, Bug::ForgetDetached, &[Invariant::NothingStaysPending]);
}

#[test]
fn forgetting_the_outbox_of_a_detached_database_is_found() {
    assert_detected_only_by(TENANTS, Bug::ForgetDetachedJobs, &[Invariant::NothingStaysPending]);
}

#[test]
fn confirming_a_read_of_unsent_commits_is_found() {
    assert_detected(DATABASES, Bug::StepDownWithUnsent, &[Invariant::SyncedIsSerial]);
}

#[test]
fn sending_before_replication_is_found() {
    assert_detected_only_by(DATABASES, Bug::RelayUnacknowledged, &[Invariant::JobsAreReplicated]);
}

#[test]
fn storing_a_repeat_is_found() {
    assert_detected_only_by(DATABASES, Bug::WatermarkOffByOne, &[Invariant::JobsOnceInOrder]);
}

#[test]
fn pruning_an_unconfirmed_row_is_found() {
    // In some runs the row is still there at the end, and only its job is missing.
    assert_detected(DATABASES, Bug::RelayForgetsFailure, &[Invariant::PrunedIsStored]);
}

#[test]
fn pruning_a_row_that_the_backup_lacks_is_found() {
    assert_detected_only_by(DATABASES, Bug::RelayIgnoresBackup, &[Invariant::PrunedIsStored]);
}

#[test]
fn giving_up_on_a_rejected_row_is_found() {
    assert_detected_only_by(DATABASES, Bug::RelayGivesUp, &[Invariant::JobsArrive]);
}

#[test]
fn trusting_reused_row_ids_is_found() {
    let detected_by = [Invariant::JobsArrive, Invariant::JobsAreReplicated, Invariant::PrunedIsStored];
    assert_detected_only_by(DATABASES, Bug::RelayTrustsRowIds, &detected_by);
}

#[test]
fn a_claim_by_a_standbys_relay_is_found() {
    assert_detected_only_by(DATABASES, Bug::RelayClaims, &[Invariant::OnlyWritersClaim]);
}

#[test]
fn acking_a_duplicate_before_replication_is_found() {
    assert_detected_only_by(DATABASES, Bug::AckUnsyncedDuplicate, &[Invariant::AckFollowsMarker]);
}
