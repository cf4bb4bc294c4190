//! Simulates the off-site backup. A seed's remainder selects its scenario.

use crate::cluster::explore;
use crate::planted::search;
use crate::scenarios::{OFFSITE, OFFSITE_CLONES};
use highwater_base::planted::Bug;
use highwater_sim::Invariant::{self, *};
use highwater_sim::cluster::offsite_scenario;

/// Searches those seeds of the ordinary run that have the fault which the bug needs.
fn assert_detected(scenario: &str, bug: Bug, detected_by: &[Invariant]) {
    search(OFFSITE, bug, detected_by, |seed| offsite_scenario(seed) == scenario);
}

#[test]
fn every_restore_point_has_the_writes_before_its_round() {
    let expected = [
        "bucket call failed",
        "power cut",
        "replica scrubbed",
        "partial point",
        "point expired",
        "pack deleted",
        "restore resumed",
        "corrupt object found",
        "fork between checkpoints",
        "restore offloaded",
        "lost stream named",
        "older copy restored",
    ];
    explore(OFFSITE, &expected);
}

#[test]
fn default_restore_never_returns_a_copy_of_a_cluster_that_wrote_later() {
    explore(
        OFFSITE_CLONES,
        &[
            "only a queue was written to",
            "an original returned after its copy",
            "an original returned on a new host after its disk clone",
            "a disk clone ran in the original's place",
            "a disk clone outlived its original",
            "a restore asked for the line",
            "a container was rolled back",
            "a single server was copied",
            "a file copy ran with the original's host",
            "an older copy ran in the original's place",
            "a snapshot from before a deploy ran",
            "a test restore ran beside its original",
        ],
    );
}

#[test]
fn planted_manifest_first_is_found() {
    assert_detected("power cuts", Bug::OffsiteManifestFirst, &[BackupRestores]);
}

#[test]
fn planted_skips_failed_round_is_found() {
    assert_detected("refused calls", Bug::OffsiteSkipsFailedRound, &[StatusIsHonest]);
}

#[test]
fn planted_trusts_names_is_found() {
    assert_detected("rolled-back volume", Bug::OffsiteTrustsNames, &[BackupRestores]);
}

#[test]
fn planted_uploads_corruption_is_found() {
    assert_detected("corrupt group", Bug::OffsiteUploadsCorruption, &[BackupRestores]);
}

#[test]
fn planted_uploads_when_idle_is_found() {
    assert_detected("idle and outage", Bug::OffsiteUploadsWhenIdle, &[IdleBackupIsSilent]);
}

#[test]
fn planted_skips_encryption_is_found() {
    assert_detected("damaged bucket", Bug::OffsiteSkipsEncryption, &[BackupIsEncrypted]);
}

#[test]
fn planted_trusts_bytes_is_found() {
    assert_detected("damaged bucket", Bug::OffsiteTrustsBytes, &[BackupRestores]);
}

#[test]
fn planted_cleans_others_is_found() {
    assert_detected("second server", Bug::OffsiteCleansOthers, &[BackupIsKept]);
}

#[test]
fn planted_trusts_clock_is_found() {
    assert_detected("wrong clocks", Bug::OffsiteTrustsClock, &[BackupIsKept]);
}

#[test]
fn planted_deletes_packs_early_is_found() {
    assert_detected("interrupted restores", Bug::OffsiteDeletesPacksEarly, &[BackupIsKept]);
}
