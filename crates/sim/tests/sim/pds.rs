//! Simulates the PDS in a cluster, under random faults and with deliberate bugs that must be found. `cluster.rs`
//! describes the environment variables that select the seeds.

use crate::cluster::{explore, replay};
use crate::planted::assert_detected;
use crate::scenarios::{IDENTITY, PDS, PDS_FAULTS, PDS_IMPAIRMENTS, PDS_OPERATIONS, PDS_RESTORES};
use highwater_base::planted::Bug;
use highwater_sim::Invariant::*;

#[test]
fn random_faults_lose_no_record_blob_or_event() {
    explore(PDS_FAULTS, &["PDS failover", "silent start", "blob downloaded", "snapshot fetched"]);
}

#[test]
fn wrong_clocks_and_bad_disks_lose_no_event() {
    explore(PDS_IMPAIRMENTS, &["clock ahead", "handover checked"]);
}

#[test]
fn operations_lose_no_record_and_any_majority_restarts() {
    explore(PDS_OPERATIONS, &["majority restarted"]);
}

#[test]
fn restores_announce_what_they_lost_and_stale_writers_are_rejected() {
    explore(PDS_RESTORES, &["PDS restored in a cluster", "node of a stalled writer leads again"]);
}

#[test]
fn identity_operations_strand_no_did() {
    explore(
        IDENTITY,
        &["DID resolves without help", "DID resolves after the status's command", "DID still at its old server"],
    );
}

#[test]
fn cluster_corpus_breaks_no_invariant() {
    replay(PDS_RESTORES, include_str!("../../corpus/pds-cluster.txt"));
}

/// The replicas notice the repeated sequence number, or else the consumers do.
#[test]
fn a_commit_from_an_old_term_is_found() {
    assert_detected(PDS_RESTORES, Bug::AcceptStaleSession, &[RestartAgrees, NumbersOnce, FramesStay]);
}

#[test]
fn an_event_that_is_published_before_its_commit_is_found() {
    assert_detected(PDS_RESTORES, Bug::PublishUncommitted, &[FramesStay]);
}

/// The bug also makes a node repeat its terms, and the search goes on past the seeds that fail on that.
#[test]
fn an_event_that_is_published_before_the_sync_is_found() {
    assert_detected(PDS, Bug::AcknowledgeBeforeSync, &[FramesStay, AccountsStay]);
}
