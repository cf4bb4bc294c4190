//! Simulates the PDS in a cluster, under random faults and with deliberate bugs that must be found. `cluster.rs`
//! describes the environment variables that select the seeds.

use crate::cluster::{assert_detected, explore, replay};
use highwater_base::planted::Bug;
use highwater_sim::Invariant::*;
use highwater_sim::cluster::{Pds, run, run_identity, run_impaired, run_operations, run_pds};

#[test]
fn random_faults_lose_no_record_blob_or_event() {
    explore(run::<Pds>, 1, &["PDS failover", "silent start", "blob downloaded", "snapshot fetched"]);
}

#[test]
fn wrong_clocks_and_bad_disks_lose_no_event() {
    explore(run_impaired::<Pds>, 1, &["clock ahead", "handover checked"]);
}

#[test]
fn operations_lose_no_record_and_any_majority_restarts() {
    explore(run_operations::<Pds>, 1, &["majority restarted"]);
}

#[test]
fn restores_announce_what_they_lost_and_stale_writers_are_rejected() {
    explore(run_pds, 1, &["PDS restored in a cluster", "node of a stalled writer leads again"]);
}

#[test]
fn identity_operations_strand_no_did() {
    explore(
        run_identity,
        1,
        &["DID resolves without help", "DID resolves after the status's command", "DID still at its old server"],
    );
}

#[test]
fn cluster_corpus_breaks_no_invariant() {
    replay(run_pds, include_str!("../../corpus/pds-cluster.txt"));
}

/// The replicas notice the repeated sequence number, or else the consumers do.
#[test]
fn a_commit_from_an_old_term_is_found() {
    assert_detected(run_pds, Bug::AcceptStaleSession, 1, &[RestartAgrees, NumbersOnce, FramesStay]);
}

#[test]
fn an_event_that_is_published_before_its_commit_is_found() {
    assert_detected(run_pds, Bug::PublishUncommitted, 1, &[FramesStay]);
}

/// The bug also makes a node repeat its terms, and the search goes on past the seeds that fail on that.
#[test]
fn an_event_that_is_published_before_the_sync_is_found() {
    assert_detected(highwater_sim::pds::run, Bug::AcknowledgeBeforeSync, 2, &[FramesStay, AccountsStay]);
}
