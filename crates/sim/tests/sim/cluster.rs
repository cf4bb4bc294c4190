//! Simulates clusters under random faults, and checks that the simulator finds *planted* (deliberately enabled) bugs.
//!
//! A *coverage event* is a situation that the runs must reach, such as a power cut. `HIGHWATER_SIM_CLUSTER_SEEDS` sets
//! how many seeds run, and `HIGHWATER_SIM_CLUSTER_SEED` replays one.

use crate::planted::search;
use crate::worlds::{Run, parse_corpus};
use highwater_base::planted::Bug;
use highwater_sim::Invariant::{self, *};
use highwater_sim::cluster::{
    Branches, Forks, Queues, Streams, run, run_dismissal, run_failovers, run_growth, run_impaired, run_isolation,
    run_offloading, run_operations, run_recovery, run_replacement, run_rollback, run_rotation, run_routing,
};
use std::collections::BTreeMap;
use std::io::Write as _;

/// Seeds within which every expected coverage event must occur.
const COVERING_SEEDS_MAX: u64 = 200;

/// Seeds within which a planted bug must be found. The rarest one shows in about one seed of 200.
const SEARCH_SEEDS_MAX: u64 = 2_000;

const FAULTS: [&str; 12] = [
    "power cut",
    "process killed",
    "paused",
    "isolated",
    "one-way partition",
    "disk full",
    "disk wiped",
    "disk restored",
    "disk rolled back",
    "corruption found",
    "drained",
    "snapshot fetched",
];

const IMPAIRMENTS: [&str; 10] = [
    "clock ahead",
    "clock behind",
    "disk slow",
    "disk stalled",
    "disk nearly full",
    "one-way link",
    "hears nothing",
    "is not heard",
    "nine nodes in three zones",
    "handover checked",
];

fn random(run: Run, seeds: u64, expected: &[&str]) {
    explore(run, seeds, &[&FAULTS, expected].concat());
}

/// Runs `seeds` seeds, and then more until every expected coverage event has occurred.
pub fn explore(run: Run, seeds: u64, expected: &[&str]) {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let run_checked = |seed, print| run(seed, print).unwrap_or_else(|failure| panic!("{failure}"));
    if let Some(seed) = number("HIGHWATER_SIM_CLUSTER_SEED") {
        return println!("{:#?}", run_checked(seed, true));
    }
    let (first, mut coverage) = (number("HIGHWATER_SIM_FIRST").unwrap_or(1), BTreeMap::<_, u64>::new());
    let seeds = number("HIGHWATER_SIM_CLUSTER_SEEDS").unwrap_or(seeds);
    let mut reports = Vec::new();
    for seed in first..first + seeds.max(COVERING_SEEDS_MAX) {
        print!("{seed} ");
        let report = run_checked(seed, false);
        for (what, times) in &report.met {
            *coverage.entry(*what).or_default() += times;
        }
        reports.push(report);
        if reports.len() as u64 >= seeds && expected.iter().all(|what| coverage.contains_key(what)) {
            break;
        }
    }
    println!("{coverage:?}");
    expected.iter().for_each(|what| assert!(coverage.contains_key(what), "never happened: {what}"));
    assert_eq!(reports[0], run_checked(first, false), "one seed gives one run");
}

/// Runs each seed of a corpus file.
pub fn replay(run: Run, corpus: &str) {
    for seed in parse_corpus(corpus) {
        run(seed, false).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// Enables `bug`, and checks that some seed violates an invariant in `detected_by` and passes without the bug. The
/// search begins at `first`, a seed that is known to find the bug, to keep the test short.
pub fn assert_detected(run: Run, bug: Bug, first: u64, detected_by: &[Invariant]) {
    // A bug can also break other invariants, which does not show that these work.
    let failure = search(run, bug, first..first + SEARCH_SEEDS_MAX, |broken| detected_by.contains(&broken));
    if failure.seed > first + 10 {
        // The harness captures `eprintln!`, and would hide this from a passing run.
        writeln!(std::io::stderr(), "slow search: start {bug:?} at seed {}", failure.seed).expect("written");
    }
    run(failure.seed, false).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn downtime_expires_nothing() {
    explore(highwater_sim::cluster::run_downtime, 3, &["power cut", "majority down", "all paused"]);
    assert_detected(highwater_sim::cluster::run_downtime, Bug::DowntimeExpires, 1, &[DowntimeDeletesNothing]);
}

#[test]
fn corrected_clocks_expire_nothing_early() {
    explore(highwater_sim::cluster::run_corrected_clocks, 2, &[]);
    assert_detected(highwater_sim::cluster::run_corrected_clocks, Bug::TimeNeverGoesBack, 1, &[TimeIsKept]);
}

#[test]
fn offloading_survives_a_faulty_object_store() {
    let faults = [
        "object store down",
        "object store slow",
        "object lost",
        "object damaged",
        "replaced",
        "faults during a repair",
    ];
    explore(run_offloading, 3, &faults);
    assert_detected(run_offloading, Bug::HideObjectStoreFailure, 1, &[StatusIsHonest]);
    assert_detected(run_offloading, Bug::LeakObjects, 1, &[OffloadingWastesNoSpace]);
}

#[test]
fn dismissed_machine_stays_out() {
    let expected = ["replaced machine woke up", "drained machine woke up", "a member missed the replacement"];
    explore(run_dismissal::<Streams>, 3, &expected);
    explore(run_dismissal::<Queues>, 2, &[]);
    assert_detected(run_dismissal::<Streams>, Bug::AcceptDismissedNode, 1, &[DismissedStaysOut]);
}

#[test]
fn status_agrees_with_clients() {
    let expected = ["requests failed for 15 s", "five replicas", "only copy destroyed", "disk stalled", "one-way link"];
    explore(highwater_sim::cluster::run_honesty, 6, &expected);
    assert_detected(highwater_sim::cluster::run_honesty, Bug::HideWaitingSpool, 1, &[StatusIsHonest]);
}

#[test]
fn the_corpus_breaks_no_invariant() {
    replay(run::<Queues>, include_str!("../../corpus/spools.txt"));
    replay(run_operations::<Queues>, include_str!("../../corpus/spool-operations.txt"));
    replay(run_impaired::<Queues>, include_str!("../../corpus/spool-impairments.txt"));
    replay(run_rollback, include_str!("../../corpus/rollback.txt"));
}

#[test]
fn random_faults_lose_no_acknowledged_append() {
    random(run::<Streams>, 10, &["append acknowledged", "outcome unknown"]);
}

#[test]
fn random_faults_neither_break_nor_leak_a_fork() {
    random(
        run::<Forks>,
        6,
        &["inherited bytes read", "cleanup by the sweep", "late commit rejected", "deleted source kept"],
    );
}

#[test]
fn random_faults_neither_lose_nor_leak_a_chunk() {
    let expected = ["manifest published", "whole snapshot", "stale snapshot rejected", "inherited chunk read"];
    explore(run::<Branches>, 4, &[&expected[..], &["power cut", "process killed", "deleted source kept"]].concat());
}

#[test]
fn operations_lose_no_append_and_any_majority_restarts() {
    explore(
        run_operations::<Streams>,
        3,
        &["majority restarted", "replaced", "address changed", "node lost", "zone lost"],
    );
}

#[test]
fn operations_lose_no_message_and_any_majority_restarts() {
    explore(run_operations::<Queues>, 2, &["majority restarted"]);
}

#[test]
fn replacement_survives_a_power_cut_at_its_end() {
    explore(run_replacement::<Streams>, 2, &["majority restarted"]);
    explore(run_replacement::<Queues>, 2, &["majority restarted"]);
}

#[test]
fn an_unpersisted_promotion_is_found() {
    assert_detected(run_replacement::<Streams>, Bug::UnpersistedMembership, 1, &[MajorityServes]);
}

#[test]
fn recovery_keeps_what_any_intact_survivor_holds() {
    explore(run_recovery, 10, &["recovered", "bad block", "bad block found"]);
}

#[test]
fn a_recovery_that_omits_spools_is_found() {
    assert_detected(run_recovery, Bug::RecoverOmitsSpools, 2, &[AcknowledgedIsThere]);
}

#[test]
fn rollback_in_place_keeps_the_lost_writes_for_export() {
    explore(run_rollback, 8, &["rolled back unnoticed", "only the last write lost"]);
}

#[test]
fn rotation_of_the_secret_locks_out_no_member() {
    let faults = ["two rotations at a time", "power cut in a rotation", "replaced in an unfinished rotation"];
    explore(run_rotation, 5, &faults);
}

#[test]
fn silent_divergence_is_found() {
    assert_detected(run_rollback, Bug::UncheckedHistory, 1, &[LostWritesAreKept]);
}

#[test]
fn a_commit_on_a_minority_is_found() {
    assert_detected(run::<Streams>, Bug::MinorityCommit, 1, &[AcknowledgedIsThere, ReadsAreCurrent]);
}

#[test]
fn an_unsynced_vote_is_found() {
    assert_detected(run::<Streams>, Bug::UnsyncedVote, 2, &[VotesAreDurable]);
}

#[test]
fn a_stale_leader_read_is_found() {
    assert_detected(run::<Streams>, Bug::StaleLeaderRead, 7, &[ReadsAreCurrent]);
}

#[test]
fn random_faults_keep_the_promises_of_spools() {
    random(
        run::<Queues>,
        10,
        &["send acknowledged", "duplicate send", "stale token", "divergent tail kept", "received while a send waited"],
    );
}

#[test]
fn growth_of_a_default_spool_loses_no_message() {
    let faults = ["random faults during growth", "primary lost before numSync rose", "primary lost as numSync rose"];
    explore(run_growth, 8, &faults);
}

#[test]
fn routing_through_lagging_nodes_loses_no_message_and_misses_no_queue() {
    let expected = [
        "lagging node asked for a retry",
        "queue moved away and back",
        "queue deleted",
        "queue not found",
        "dead letter",
        "redriven",
        "move task ran",
        "scheduled message",
        "message expired",
    ];
    explore(run_routing, 4, &expected);
}

#[test]
fn routing_that_creates_a_second_queue_is_found() {
    assert_detected(run_routing, Bug::CreateByStaleRoute, 14, &[AcknowledgedIsThere]);
}

#[test]
fn routing_that_trusts_an_outdated_directory_is_found() {
    assert_detected(run_routing, Bug::TrustStaleRoute, 1, &[QueueIsFound]);
}

#[test]
fn routing_of_a_move_by_an_outdated_directory_is_found() {
    assert_detected(run_routing, Bug::MoveByStaleListing, 14, &[QueueIsFound, AcknowledgedIsThere, OneQueuePerName]);
}

#[test]
fn weakened_seal_count_is_found() {
    assert_detected(run::<Queues>, Bug::TooFewSeals, 1, &[OneLeader, AcknowledgedIsThere, AckIsFinal, DeliveryInOrder]);
}

#[test]
fn weakened_fencing_is_found() {
    assert_detected(run::<Queues>, Bug::SealIgnored, 42, &[AcknowledgedIsThere, AckIsFinal, OneLeader]);
}

#[test]
fn failovers_in_quick_succession_lose_no_message() {
    explore(run_failovers, 1, &["send acknowledged"]);
}

#[test]
fn isolation_of_an_asynchronous_primary_ends_within_ten_seconds() {
    explore(run_isolation, 3, &["divergent tail kept", "the primary led the control group"]);
}

#[test]
fn weakened_log_comparison_is_found() {
    assert_detected(
        run_failovers,
        Bug::FurthestByLsn,
        6,
        &[ReplicasAgree, AcknowledgedIsThere, AckIsFinal, DeliveryInOrder],
    );
}

#[test]
fn weakened_copy_identity_is_found() {
    assert_detected(run::<Queues>, Bug::EmptyCopyVotes, 93, &[AcknowledgedIsThere, AckIsFinal, DeliveryInOrder]);
}

#[test]
fn weakened_restart_rule_is_found() {
    assert_detected(run::<Queues>, Bug::ResumeEpoch, 1, &[OneLeader]);
}

#[test]
fn impaired_nodes_lose_no_stream_and_give_up_their_groups() {
    explore(run_impaired::<Streams>, 3, &IMPAIRMENTS);
}

#[test]
fn impaired_nodes_lose_no_message_and_give_up_their_spools() {
    explore(run_impaired::<Queues>, 3, &IMPAIRMENTS);
}

#[test]
fn deletion_by_a_wrong_clock_is_found() {
    assert_detected(run_impaired::<Streams>, Bug::TrustOwnClock, 3, &[AcknowledgedIsThere, ReadsAreCurrent]);
    assert_detected(run_impaired::<Queues>, Bug::TrustOwnClock, 4, &[AcknowledgedIsThere]);
}

#[test]
fn an_impaired_node_that_keeps_its_work_is_found() {
    assert_detected(run_impaired::<Queues>, Bug::IgnoreImpairment, 3, &[ImpairedNodeFailsOver]);
}
