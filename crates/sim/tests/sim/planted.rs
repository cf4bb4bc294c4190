//! Tests the simulator itself with *planted* bugs, which a test switches on in the production code. Each must be found
//! within its budget of seeds, and the same seed must pass without it.

use crate::worlds::{PDS, Run, STREAMS, World};
use highwater_base::planted::{Bug, plant};
use highwater_sim::{Failure, Invariant, cluster, detection};
use std::io::Write as _;
use std::ops::Range;

/// Plants a bug, and returns the first failure that breaks a wanted invariant. Prints what noticed the bug first.
pub fn search(run: Run, bug: Bug, seeds: Range<u64>, is_wanted: impl Fn(Invariant) -> bool) -> Box<Failure> {
    plant(Some(bug));
    let found = seeds.clone().find_map(|seed| {
        let (result, detector) = detection::watch(|| run(seed, false));
        let failure = result.err().filter(|failure| is_wanted(failure.violation.invariant))?;
        Some((failure, detector))
    });
    plant(None);
    let (failure, detector) = found.unwrap_or_else(|| panic!("{bug:?} was not found in the seeds {seeds:?}"));
    println!("{bug:?}: seed {} broke {}", failure.seed, failure.violation);
    // The harness captures `eprintln!`, and would hide this from a passing run.
    std::io::stderr().write_all(format!("planted {bug:?}: caught by {detector}\n").as_bytes()).expect("written");
    failure
}

pub fn assert_detected(world: &World, bug: Bug, seeds_max: u64, detected_by: &[Invariant]) {
    assert_detected_from(world, bug, 1, seeds_max, detected_by);
}

/// Plants a bug and runs seeds from `first`. A seed within the budget must violate one of these invariants, and must pass
/// without the bug.
fn assert_detected_from(world: &World, bug: Bug, first: u64, seeds_max: u64, detected_by: &[Invariant]) {
    let failure = search(world.run, bug, first..first + seeds_max, |_| true);
    assert!(detected_by.contains(&failure.violation.invariant), "{bug:?} was found by accident: {failure}");
    world.run_checked(failure.seed, false);
}

/// If no `synced()` confirmed the missing commits, the bug shows only later, as a broken stream. Those seeds are skipped.
#[test]
fn an_owner_without_a_confirmed_commit_is_found() {
    let failure = search(STREAMS.run, Bug::ClaimOverGap, 1..200, |broken| broken == Invariant::OwnersHaveSynced);
    STREAMS.run_checked(failure.seed, false);
}

#[test]
fn a_failed_assertion_ends_an_ordinary_run() {
    plant(Some(Bug::MinorityCommit));
    let result = cluster::run::<cluster::Streams>(1, false);
    plant(None);
    assert_eq!(result.expect_err("the bug is found").violation.invariant, Invariant::StateIsConsistent);
}

/// A test for each fault: its world, the fault, the budget in seeds, and the invariants that detect it.
/// `from` starts the search at a seed that is known to find it, to keep the test short.
macro_rules! planted {
    ($($(#[$why:meta])* $name:ident: $world:ident, $bug:ident, $seeds_max:literal $(from $first:literal)?, [$($detected_by:ident),*];)*) => {
        $($(#[$why])* #[test]
        fn $name() {
            assert_detected_from(&$world, Bug::$bug, 1u64$(.max($first))?, $seeds_max, &[$(Invariant::$detected_by),*]);
        })*
    };
}

planted! {
    acknowledging_before_the_sync_is_found: STREAMS, AcknowledgeBeforeSync, 60, [AcknowledgedIsThere, RestartAgrees];
    a_skipped_directory_sync_is_found: STREAMS, SkipDirectorySync, 60, [AcknowledgedIsThere, RestartAgrees, ConfirmedSurvives];
    a_forgotten_epoch_check_is_found: STREAMS, ForgetEpochCheck, 60, [EpochsInOrder, RepeatHasTheReceipt];
    reencoding_a_retried_batch_is_found: STREAMS, RecompressOnRetry, 60 from 141, [StopHasACause];
    a_standby_that_does_not_catch_up_is_found: STREAMS, SkipCatchUp, 60 from 41, [StandbyCatchesUp];
    a_replica_that_writes_is_found: STREAMS, ReplicaWrites, 200 from 41, [ReplicaShowsPrefix];
    a_token_for_an_unsent_commit_is_found: STREAMS, PositionOfUnsent, 200, [TokenIsVisible];
    stepping_down_with_unsent_commits_is_found: STREAMS, StepDownWithUnsent, 200 from 9, [StepDownIsClean];
    a_claim_without_a_write_is_found: STREAMS, IdleClaim, 60, [OnlyWritersClaim];
    a_snapshot_by_a_copy_is_found: STREAMS, CopyTrims, 60, [OnlyOwnersChange];
    expiry_by_a_clock_that_is_ahead_is_found: STREAMS, TrustLocalClock, 60, [NoEarlyHistoryExpiry];
    expiry_by_a_slow_commit_clock_is_found: STREAMS, TrustCommitTime, 60, [NoEarlyHistoryExpiry];
    an_unpersisted_retention_offset_is_found: STREAMS, ForgetRetained, 100, [RetainedNeverGoesBack];
    a_revocation_that_is_not_stored_is_found: STREAMS, ForgetRevocation, 100, [RevokedStaysRevoked];
    a_snapshot_with_another_digest_is_found: STREAMS, SkipSnapshotDigest, 60, [SnapshotIsWhole, NothingUnwritten];
    parts_that_count_after_they_are_discarded_are_found: STREAMS, MiscountParts, 60, [UsageIsWhatIsStored];
    incarnation_ids_that_outlive_a_restore_are_found: STREAMS, KeepTokens, 60, [RestoreIsTold];
    /// The engine rejects such an in-flight batch record, so sending stops and the backlog never drains.
    a_dropped_part_is_found: STREAMS, DropPart, 60, [StreamIsLogPrefix, Heals];
    responding_before_dependencies_are_durable_is_found: PDS, AnswerEarly, 100, [AnswersAreDurable];
    a_floor_that_a_restore_does_not_raise_is_found: PDS, KeepFloor, 60 from 4, [NumbersOnce, RestoreTellsOnce, CursorsAreKnown];
    an_ignored_high_water_mark_is_found: PDS, ForgetWitness, 200 from 8, [NumbersOnce, RestoreTellsOnce, CursorsAreKnown];
    raising_the_floor_after_the_frames_is_found: PDS, RaiseFloorLate, 60 from 7, [NumbersOnce, RestoreTellsOnce];
    removing_the_marker_before_notifying_relays_is_found: PDS, RemoveMarkerEarly, 200 from 18, [RestoreTellsOnce];
    /// The state machine rejects the record, and the partition stops.
    a_fresh_commit_with_the_revision_before_it_is_found: PDS, RepeatRevision, 100 from 2, [RestoreTellsOnce, FollowersConverge, RestartAgrees];
    a_replay_of_cached_frames_only_is_found: PDS, CutReplay, 60, [FramesStay, FollowersFindNoFault];
    a_frame_that_is_sent_twice_where_a_replay_ends_is_found: PDS, RepeatAtCutover, 60, [FollowersFindNoFault];
    a_lift_without_a_sync_event_is_found: PDS, LiftWithoutSync, 100 from 2, [LiftTellsHead];
    positions_that_are_sent_and_do_not_count_as_announced_are_found: PDS, ForgetAnnounced, 60, [PositionIsTheRow, StartTellsOnlyNews];
    a_restore_without_fresh_commits_is_found: PDS, SkipFreshCommits, 100 from 11, [RestoreTellsOnce];
    a_ceiling_that_is_the_newest_frame_is_found: PDS, ForgetCeiling, 300 from 4, [CursorsAreKnown];
}
