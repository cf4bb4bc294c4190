//! Simulates clusters under random faults, and checks that the simulator finds *planted* (deliberately enabled) bugs.
//!
//! A *coverage event* is a situation that the runs must reach, such as a power cut. `HIGHWATER_SIM_CLUSTER_SEEDS` sets
//! how many seeds run, and `HIGHWATER_SIM_CLUSTER_SEED` replays one.

use crate::determinism::assert_reproduced;
use crate::planted::assert_detected;
use crate::scenarios::*;
use highwater_base::planted::Bug;
use highwater_sim::Invariant::*;
use std::collections::BTreeMap;

/// Seeds within which every expected coverage event must occur.
const COVERING_SEEDS_MAX: u64 = 200;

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

const IMPAIRMENTS: [&str; 11] = [
    "clock races",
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

fn random(scenario: &Scenario, expected: &[&str]) {
    explore(scenario, &[&FAULTS, expected].concat());
}

/// Runs a scenario's seeds, and then more until every expected coverage event has occurred.
pub fn explore(scenario: &Scenario, expected: &[&str]) {
    explore_within(scenario, expected, COVERING_SEEDS_MAX);
}

/// As [`explore`], for coverage events that may take up to `seeds_max` seeds.
pub fn explore_within(scenario: &Scenario, expected: &[&str], seeds_max: u64) {
    if let Some(seed) = env_number("HIGHWATER_SIM_CLUSTER_SEED") {
        return println!("{:#?}", scenario.run_checked(seed, true));
    }
    let seeds = scenario.seeds();
    let mut coverage = BTreeMap::<_, u64>::new();
    for seed in seeds.start..seeds.end.max(seeds.start + seeds_max) {
        if seed >= seeds.end && expected.iter().all(|what| coverage.contains_key(what)) {
            break;
        }
        print!("{seed} ");
        let report = scenario.run_checked(seed, false);
        for (what, times) in &report.met {
            *coverage.entry(*what).or_default() += times;
        }
        if seed == seeds.start {
            assert_reproduced(scenario, &report);
        }
    }
    println!("{coverage:?}");
    expected.iter().for_each(|what| assert!(coverage.contains_key(what), "never happened: {what}"));
}

/// Runs each seed of a corpus file: one per line, with the reason to keep it.
pub fn replay(scenario: &Scenario, corpus: &str) {
    let lines = corpus.lines().filter_map(|line| line.split('#').next().map(str::trim));
    let seeds = Vec::from_iter(lines.filter(|seed| !seed.is_empty()));
    assert!(!seeds.is_empty(), "the corpus of {} is empty", scenario.name);
    for seed in seeds {
        let seed = seed.parse().expect("a line is a seed, then what it is kept for");
        // `explore` runs the ordinary seeds.
        if !scenario.seeds().contains(&seed) {
            scenario.run_checked(seed, false);
        }
    }
}

#[test]
fn large_writes_on_slow_links_delay_no_small_write() {
    explore(STREAM_SLOW_LINKS, &["small write passed a large one", "follower restarted during a large write"]);
    explore(QUEUE_SLOW_LINKS, &["small write passed a large one"]);
}

#[test]
fn starved_catch_up_sends_each_entry_once() {
    explore(STARVATION, &["starved node caught up"]);
}

/// Before peer protocol 8, heartbeats waited behind whole frames.
#[test]
fn large_writes_without_fragments_cause_elections() {
    let run = highwater_sim::cluster::run_slow_links::<highwater_sim::cluster::Streams, 7>;
    let mut failures = STREAM_SLOW_LINKS.seeds().filter_map(|seed| run(seed, false).err());
    assert!(failures.any(|failure| failure.violation.invariant == LeadershipIsStable));
}

#[test]
fn retention_drops_only_what_is_past_its_limits() {
    explore(RETENTION, &["majority down", "all paused"]);
}

#[test]
fn backlog_makes_no_step_long() {
    explore(BACKLOG, &["backlog compacted", "backlog purged", "backlog expired"]);
}

#[test]
fn spools_load_in_the_background_under_faults() {
    explore(LOADING, &["crash during a load", "outage without a rollback"]);
}

#[test]
fn job_limits_hold_under_faults() {
    explore(
        JOB_LIMITS,
        &["maxInFlight reached", "maxInFlightPerGroup reached", "rate reached", "snooze", "unique job repeated"],
    );
}

#[test]
fn downtime_expires_nothing() {
    explore(DOWNTIME, &["power cut", "majority down", "all paused"]);
    assert_detected(DOWNTIME, Bug::DowntimeExpires, &[DowntimeDeletesNothing]);
}

#[test]
fn corrected_clocks_expire_nothing_early() {
    explore(CORRECTED_CLOCKS, &[]);
    assert_detected(CORRECTED_CLOCKS, Bug::TimeNeverGoesBack, &[TimeIsKept]);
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
    explore(OFFLOADING, &faults);
    assert_detected(OFFLOADING, Bug::HideObjectStoreFailure, &[StatusIsHonest]);
    assert_detected(OFFLOADING, Bug::LeakObjects, &[OffloadingWastesNoSpace]);
}

#[test]
fn dismissed_machine_stays_out() {
    let expected = ["replaced machine woke up", "drained machine woke up", "a member missed the replacement"];
    explore(STREAM_DISMISSAL, &expected);
    explore(QUEUE_DISMISSAL, &[]);
    assert_detected(STREAM_DISMISSAL, Bug::AcceptDismissedNode, &[DismissedStaysOut]);
}

#[test]
fn status_agrees_with_clients() {
    let expected = ["requests failed for 15 s", "five replicas", "only copy destroyed", "disk stalled", "one-way link"];
    explore(STATUS, &expected);
    assert_detected(STATUS, Bug::HideWaitingSpool, &[StatusIsHonest]);
}

#[test]
fn the_corpus_breaks_no_invariant() {
    replay(QUEUE_FAULTS, include_str!("../../corpus/spools.txt"));
    replay(QUEUE_OPERATIONS, include_str!("../../corpus/spool-operations.txt"));
    replay(QUEUE_IMPAIRMENTS, include_str!("../../corpus/spool-impairments.txt"));
    replay(ROLLBACK, include_str!("../../corpus/rollback.txt"));
}

#[test]
fn random_faults_lose_no_acknowledged_append() {
    random(STREAM_FAULTS, &["append acknowledged", "outcome unknown"]);
}

#[test]
fn random_faults_neither_break_nor_leak_a_fork() {
    random(
        FORK_FAULTS,
        &["inherited bytes read", "cleanup by the sweep", "late commit rejected", "deleted source kept"],
    );
}

#[test]
fn random_faults_neither_lose_nor_leak_a_chunk() {
    let expected = ["manifest published", "whole snapshot", "stale snapshot rejected", "inherited chunk read"];
    explore(BRANCH_FAULTS, &[&expected[..], &["power cut", "process killed", "deleted source kept"]].concat());
}

#[test]
fn operations_lose_no_append_and_any_majority_restarts() {
    explore(STREAM_OPERATIONS, &["majority restarted", "replaced", "address changed", "node lost", "zone lost"]);
}

#[test]
fn operations_lose_no_message_and_any_majority_restarts() {
    explore(QUEUE_OPERATIONS, &["majority restarted"]);
}

#[test]
fn replacement_survives_a_power_cut_at_its_end() {
    explore(STREAM_REPLACEMENT, &["majority restarted"]);
    explore(QUEUE_REPLACEMENT, &["majority restarted"]);
}

#[test]
fn an_unpersisted_promotion_is_found() {
    assert_detected(STREAM_REPLACEMENT, Bug::UnpersistedMembership, &[MajorityServes]);
}

#[test]
fn recovery_keeps_what_any_intact_survivor_holds() {
    explore(RECOVERY, &["recovered", "bad block", "bad block found"]);
}

#[test]
fn a_recovery_that_omits_spools_is_found() {
    assert_detected(RECOVERY, Bug::RecoverOmitsSpools, &[AcknowledgedIsThere]);
}

#[test]
fn rollback_in_place_keeps_the_lost_writes_for_export() {
    explore(ROLLBACK, &["rolled back unnoticed", "only the last write lost"]);
}

#[test]
fn older_disk_under_a_spool_loses_no_send() {
    let expected = [
        "image of the primary",
        "image of a follower",
        "handover after the image",
        "election after the image",
        "outage right after an acknowledgement",
        "outage while a follower lags",
        "outage of an idle spool",
        "nodes returned together",
        "one node returned late",
        "third node down from the image on",
        "outage without a rollback",
        "lost sends kept",
        "copy awaits a snapshot",
    ];
    explore(SPOOL_ROLLBACK, &expected);
}

#[test]
fn rotation_of_the_secret_locks_out_no_member() {
    let faults = ["two rotations at a time", "power cut in a rotation", "replaced in an unfinished rotation"];
    explore(ROTATION, &faults);
}

#[test]
fn silent_divergence_is_found() {
    assert_detected(ROLLBACK, Bug::UncheckedHistory, &[LostWritesAreKept]);
}

#[test]
fn a_commit_on_a_minority_is_found() {
    assert_detected(STREAM_FAULTS, Bug::MinorityCommit, &[AcknowledgedIsThere, ReadsAreCurrent]);
}

#[test]
fn an_unsynced_vote_is_found() {
    assert_detected(STREAM_FAULTS, Bug::UnsyncedVote, &[VotesAreDurable]);
}

#[test]
fn a_stale_leader_read_is_found() {
    assert_detected(STREAM_FAULTS, Bug::StaleLeaderRead, &[ReadsAreCurrent]);
}

#[test]
fn random_faults_keep_the_promises_of_spools() {
    random(
        QUEUE_FAULTS,
        &["send acknowledged", "duplicate send", "stale token", "divergent tail kept", "received while a send waited"],
    );
}

#[test]
fn growth_of_a_default_spool_loses_no_message() {
    let faults = ["random faults during growth", "primary lost before numSync rose", "primary lost as numSync rose"];
    explore(GROWTH, &faults);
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
    explore(ROUTING, &expected);
}

#[test]
fn routing_that_creates_a_second_queue_is_found() {
    assert_detected(ROUTING, Bug::CreateByStaleRoute, &[AcknowledgedIsThere, OneQueuePerName]);
}

#[test]
fn routing_that_trusts_an_outdated_directory_is_found() {
    assert_detected(ROUTING, Bug::TrustStaleRoute, &[QueueIsFound]);
}

#[test]
fn routing_of_a_move_by_an_outdated_directory_is_found() {
    assert_detected(ROUTING, Bug::MoveByStaleListing, &[QueueIsFound, AcknowledgedIsThere, OneQueuePerName]);
}

#[test]
fn weakened_seal_count_is_found() {
    assert_detected(QUEUE_FAULTS, Bug::TooFewSeals, &[OneLeader, AcknowledgedIsThere, AckIsFinal, DeliveryInOrder]);
}

#[test]
fn weakened_fencing_is_found() {
    assert_detected(FAILOVERS, Bug::SealIgnored, &[AcknowledgedIsThere, AckIsFinal, OneLeader]);
}

#[test]
fn failovers_between_unequal_copies_lose_no_message() {
    explore(FAILOVERS, &["send acknowledged"]);
}

#[test]
fn isolation_of_an_asynchronous_primary_ends_within_ten_seconds() {
    explore(ISOLATION, &["divergent tail kept", "the primary led the control group"]);
}

#[test]
fn weakened_log_comparison_is_found() {
    assert_detected(FAILOVERS, Bug::FurthestByLsn, &[ReplicasAgree, AcknowledgedIsThere, AckIsFinal, DeliveryInOrder]);
}

#[test]
fn weakened_copy_identity_is_found() {
    assert_detected(FAILOVERS, Bug::EmptyCopyVotes, &[AcknowledgedIsThere, AckIsFinal, DeliveryInOrder]);
}

#[test]
fn weakened_restart_rule_is_found() {
    assert_detected(QUEUE_FAULTS, Bug::ResumeEpoch, &[OneLeader]);
}

#[test]
fn impaired_nodes_lose_no_stream_and_give_up_their_groups() {
    explore(STREAM_IMPAIRMENTS, &IMPAIRMENTS);
}

#[test]
fn impaired_nodes_lose_no_message_and_give_up_their_spools() {
    explore(QUEUE_IMPAIRMENTS, &IMPAIRMENTS);
}

#[test]
fn deletion_by_a_wrong_clock_is_found() {
    assert_detected(STREAM_IMPAIRMENTS, Bug::TrustOwnClock, &[AcknowledgedIsThere, ReadsAreCurrent]);
    assert_detected(QUEUE_IMPAIRMENTS, Bug::TrustOwnClock, &[AcknowledgedIsThere]);
}

#[test]
fn an_impaired_node_that_keeps_its_work_is_found() {
    assert_detected(QUEUE_IMPAIRMENTS, Bug::IgnoreImpairment, &[ImpairedNodeFailsOver]);
}

#[test]
fn random_faults_lose_no_gated_response() {
    explore(
        CAPTURE_FAULTS,
        &[
            "captured WAL reset",
            "response released",
            "connection reset",
            "wiped with held responses",
            "capture paused",
            "comparison after an unlocked writer",
            "unexplained change",
            "orderly end of capture",
        ],
    );
}

#[test]
fn capture_locks_lose_no_frame_in_any_interleaving() {
    let states = highwater_sim::cluster::check_capture_locks(6).unwrap_or_else(|why| panic!("{why}"));
    println!("{states} states");
    assert!(states > 1_000, "the model is stuck after {states} states");
}
