//! Tests the simulator itself with *planted* bugs, which a test switches on in the production code. Each must be found
//! by a seed of its scenario's ordinary run.
//!
//! `HIGHWATER_SIM_SAMPLE=N` runs N seeds with each bug instead, and prints how many find it.

use crate::scenarios::{PDS, STREAM_FAULTS, STREAMS, Scenario, env_number};
use highwater_base::planted::{Bug, plant};
use highwater_sim::detection::{self, Detector};
use highwater_sim::{Failure, Invariant};
use std::collections::BTreeMap;
use std::io::Write as _;

/// The harness captures `eprintln!`, and would hide this from a passing run.
fn report(bug: Bug, text: &str) {
    std::io::stderr().write_all(format!("planted {bug:?}: {text}\n").as_bytes()).expect("written");
}

fn run_with(scenario: &Scenario, bug: Bug, seed: u64) -> Option<(Box<Failure>, Detector)> {
    plant(Some(bug));
    let (result, detector) = detection::watch(|| (scenario.run)(seed, false));
    plant(None);
    Some((result.err()?, detector))
}

/// The seed that is known to find a bug, if it is one of the scenario's ordinary seeds.
fn known_seed(scenario: &Scenario, bug: Bug) -> Option<u64> {
    let prefix = format!("{} {bug:?} ", scenario.name);
    let seed = include_str!("../../corpus/planted.txt").lines().find_map(|line| line.strip_prefix(&prefix))?;
    Some(seed.parse().expect("a line ends with a seed")).filter(|seed| scenario.seeds().contains(seed))
}

/// Runs the ordinary seeds that `is_relevant` accepts with a bug, until one violates an invariant in `detected_by`.
/// Returns the other violations before that, which do not show that these invariants work.
pub fn search(
    scenario: &Scenario,
    bug: Bug,
    detected_by: &[Invariant],
    is_relevant: impl Fn(u64) -> bool,
) -> Vec<Failure> {
    let seeds = scenario.seeds();
    let mut others = Vec::new();
    if let Some(count) = env_number("HIGHWATER_SIM_SAMPLE") {
        let sample = (seeds.start..).filter(|seed| is_relevant(*seed)).take(count as usize);
        report_rate(scenario, bug, detected_by, &Vec::from_iter(sample));
        return others;
    }
    let known = known_seed(scenario, bug);
    let rest = seeds.clone().filter(|seed| Some(*seed) != known);
    for seed in known.into_iter().chain(rest).filter(|seed| is_relevant(*seed)) {
        let Some((failure, detector)) = run_with(scenario, bug, seed) else { continue };
        println!("{bug:?}: seed {seed} broke {}", failure.violation);
        if detected_by.contains(&failure.violation.invariant) {
            report(bug, &format!("caught by {detector} in seed {seed} of {}", scenario.name));
            return others;
        }
        others.push(*failure);
    }
    panic!("{bug:?} was not found in the seeds {seeds:?} of {}. Strengthen its faults", scenario.name);
}

fn report_rate(scenario: &Scenario, bug: Bug, detected_by: &[Invariant], seeds: &[u64]) {
    let mut found = 0;
    let mut others = BTreeMap::<_, u64>::new();
    for (failure, _) in seeds.iter().filter_map(|seed| run_with(scenario, bug, *seed)) {
        if detected_by.contains(&failure.violation.invariant) {
            found += 1;
        } else {
            *others.entry(format!("{:?}", failure.violation.invariant)).or_default() += 1;
        }
    }
    report(
        bug,
        &format!("found in {found} of {} seeds of {}; other violations: {others:?}", seeds.len(), scenario.name),
    );
}

pub fn assert_detected(scenario: &Scenario, bug: Bug, detected_by: &[Invariant]) {
    search(scenario, bug, detected_by, |_| true);
}

/// For a bug that must violate no other invariant first.
pub fn assert_detected_only_by(scenario: &Scenario, bug: Bug, detected_by: &[Invariant]) {
    if let Some(failure) = search(scenario, bug, detected_by, |_| true).first() {
        panic!("{bug:?} was found by accident: {failure}");
    }
}

/// If no `synced()` confirmed the missing commits, the bug shows only later, as a broken stream. Those seeds are skipped.
#[test]
fn an_owner_without_a_confirmed_commit_is_found() {
    assert_detected(STREAMS, Bug::ClaimOverGap, &[Invariant::OwnersHaveSynced]);
}

/// An owner with the failover role steps down instead of stopping. Those seeds are skipped.
#[test]
fn reencoding_a_retried_batch_is_found() {
    assert_detected(STREAMS, Bug::RecompressOnRetry, &[Invariant::StopHasACause]);
}

#[test]
fn a_failed_assertion_ends_an_ordinary_run() {
    plant(Some(Bug::MinorityCommit));
    let mut failures = STREAM_FAULTS.seeds().filter_map(|seed| (STREAM_FAULTS.run)(seed, false).err());
    let is_ended = failures.any(|failure| failure.violation.invariant == Invariant::StateIsConsistent);
    plant(None);
    assert!(is_ended);
}

/// A test for each bug: its scenario, the bug, and the invariants that detect it.
macro_rules! planted {
    ($($(#[$why:meta])* $name:ident: $scenario:ident, $bug:ident, [$($detected_by:ident),*];)*) => {
        $($(#[$why])* #[test]
        fn $name() {
            assert_detected_only_by($scenario, Bug::$bug, &[$(Invariant::$detected_by),*]);
        })*
    };
}

planted! {
    acknowledging_before_the_sync_is_found: STREAMS, AcknowledgeBeforeSync, [AcknowledgedIsThere, RestartAgrees];
    a_skipped_directory_sync_is_found: STREAMS, SkipDirectorySync, [AcknowledgedIsThere, RestartAgrees, ConfirmedSurvives];
    a_forgotten_epoch_check_is_found: STREAMS, ForgetEpochCheck, [EpochsInOrder, RepeatHasTheReceipt];
    a_standby_that_does_not_catch_up_is_found: STREAMS, SkipCatchUp, [StandbyCatchesUp];
    a_replica_that_writes_is_found: STREAMS, ReplicaWrites, [ReplicaShowsPrefix];
    a_token_for_an_unsent_commit_is_found: STREAMS, PositionOfUnsent, [TokenIsVisible];
    stepping_down_with_unsent_commits_is_found: STREAMS, StepDownWithUnsent, [StepDownIsClean];
    a_claim_without_a_write_is_found: STREAMS, IdleClaim, [OnlyWritersClaim];
    a_snapshot_by_a_copy_is_found: STREAMS, CopyTrims, [OnlyOwnersChange];
    expiry_by_a_clock_that_is_ahead_is_found: STREAMS, TrustLocalClock, [NoEarlyHistoryExpiry];
    expiry_by_a_slow_commit_clock_is_found: STREAMS, TrustCommitTime, [NoEarlyHistoryExpiry];
    an_unpersisted_retention_offset_is_found: STREAMS, ForgetRetained, [RetainedNeverGoesBack];
    a_revocation_that_is_not_stored_is_found: STREAMS, ForgetRevocation, [RevokedStaysRevoked];
    a_snapshot_with_another_digest_is_found: STREAMS, SkipSnapshotDigest, [SnapshotIsWhole, NothingUnwritten];
    parts_that_count_after_they_are_discarded_are_found: STREAMS, MiscountParts, [UsageIsWhatIsStored];
    incarnation_ids_that_outlive_a_restore_are_found: STREAMS, KeepTokens, [RestoreIsTold];
    /// The engine rejects such an in-flight batch record, so sending stops and the backlog never drains.
    a_dropped_part_is_found: STREAMS, DropPart, [StreamIsLogPrefix, Heals];
    responding_before_dependencies_are_durable_is_found: PDS, AnswerEarly, [AnswersAreDurable];
    a_floor_that_a_restore_does_not_raise_is_found: PDS, KeepFloor, [NumbersOnce, RestoreTellsOnce, CursorsAreKnown];
    an_ignored_high_water_mark_is_found: PDS, ForgetWitness, [NumbersOnce, RestoreTellsOnce, CursorsAreKnown];
    raising_the_floor_after_the_frames_is_found: PDS, RaiseFloorLate, [NumbersOnce, RestoreTellsOnce];
    removing_the_marker_before_notifying_relays_is_found: PDS, RemoveMarkerEarly, [RestoreTellsOnce];
    /// The state machine rejects the record, and the partition stops.
    a_fresh_commit_with_the_revision_before_it_is_found: PDS, RepeatRevision, [RestoreTellsOnce, FollowersConverge, RestartAgrees];
    a_replay_of_cached_frames_only_is_found: PDS, CutReplay, [FramesStay, FollowersFindNoFault];
    a_frame_that_is_sent_twice_where_a_replay_ends_is_found: PDS, RepeatAtCutover, [FollowersFindNoFault];
    a_lift_without_a_sync_event_is_found: PDS, LiftWithoutSync, [LiftTellsHead];
    positions_that_are_sent_and_do_not_count_as_announced_are_found: PDS, ForgetAnnounced, [PositionIsTheRow, StartTellsOnlyNews];
    a_restore_without_fresh_commits_is_found: PDS, SkipFreshCommits, [RestoreTellsOnce];
    a_ceiling_that_is_the_newest_frame_is_found: PDS, ForgetCeiling, [CursorsAreKnown];
}
