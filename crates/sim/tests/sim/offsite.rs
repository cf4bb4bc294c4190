//! Simulates the off-site backup. A seed's remainder by twelve selects its scenario.

use crate::cluster::{assert_detected, explore};
use highwater_base::planted::Bug;
use highwater_sim::Invariant::*;
use highwater_sim::cluster::run_offsite;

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
    ];
    explore(run_offsite, 12, &expected);
}

#[test]
fn planted_manifest_first_is_found() {
    assert_detected(run_offsite, Bug::OffsiteManifestFirst, 2, &[BackupRestores]);
}

#[test]
fn planted_skips_failed_round_is_found() {
    assert_detected(run_offsite, Bug::OffsiteSkipsFailedRound, 2, &[StatusIsHonest]);
}

#[test]
fn planted_trusts_names_is_found() {
    assert_detected(run_offsite, Bug::OffsiteTrustsNames, 3, &[BackupRestores]);
}

#[test]
fn planted_uploads_corruption_is_found() {
    assert_detected(run_offsite, Bug::OffsiteUploadsCorruption, 9, &[BackupRestores]);
}

#[test]
fn planted_uploads_when_idle_is_found() {
    assert_detected(run_offsite, Bug::OffsiteUploadsWhenIdle, 4, &[IdleBackupIsSilent]);
}

#[test]
fn planted_skips_encryption_is_found() {
    assert_detected(run_offsite, Bug::OffsiteSkipsEncryption, 11, &[BackupIsEncrypted]);
}

#[test]
fn planted_trusts_bytes_is_found() {
    assert_detected(run_offsite, Bug::OffsiteTrustsBytes, 23, &[BackupRestores]);
}

#[test]
fn planted_cleans_others_is_found() {
    assert_detected(run_offsite, Bug::OffsiteCleansOthers, 7, &[BackupIsKept]);
}

#[test]
fn planted_trusts_clock_is_found() {
    assert_detected(run_offsite, Bug::OffsiteTrustsClock, 5, &[BackupIsKept]);
}

#[test]
fn planted_deletes_packs_early_is_found() {
    assert_detected(run_offsite, Bug::OffsiteDeletesPacksEarly, 10, &[BackupIsKept]);
}
