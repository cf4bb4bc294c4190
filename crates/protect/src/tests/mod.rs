//! Simulates a protected directory behind a gate, in virtual time.
//!
//! The state machine, its driver, the walker, the holds, the replicator and the bucket protocol are production's. The
//! file system, SQLite and the object store are models.

mod capture;
mod debts;
mod disk;
mod program;
mod world;

use crate::machine::{Changes, Input, Machine, Origin, Output, Purpose};
use highwater_base::planted::{Bug, plant};
use std::collections::BTreeSet;
use std::path::PathBuf;
use world::{Violation, simulate};

const SEEDS: u64 = 150;

#[test]
fn random_faults_pass_no_unreplicated_commit_and_miss_no_path() {
    let seeds = std::env::var("HIGHWATER_SEEDS").map_or(SEEDS, |seeds| SEEDS.max(seeds.parse().unwrap()));
    let mut seen = BTreeSet::new();
    for seed in 0..seeds {
        seen.extend(simulate(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}")));
    }
    let expected = [
        "create",
        "create and rename",
        "rotate before a start",
        "copy",
        "download",
        "finish a download",
        "finish through a mapping",
        "commit to a download",
        "hold a download back",
        "rename",
        "rename during a step",
        "delete",
        "linger",
        "commit after a deletion",
        "close after a deletion",
        "read",
        "damage",
        "overflow",
        "no watches",
        "outage",
        "takeover",
        "postpone",
        "sleep",
        "wake",
        "remove",
        "still sending",
        "conclude",
        "pass an unlogged file",
        "release at once",
        "release",
        "reset",
        "stop",
        "pass unprotected",
        "protected again",
        "refuse to pass",
    ];
    for event in expected {
        assert!(seen.contains(event), "no run had the event {event}");
    }
}

#[test]
fn a_seed_gives_one_run() {
    for seed in 0..5 {
        assert_eq!(simulate(seed).unwrap(), simulate(seed).unwrap());
    }
}

/// Regression: it fell asleep, was deleted and then removed within one examination, which ended `protect` with a panic.
#[test]
fn member_that_was_only_opened_is_not_removed_while_it_may_be_asleep() {
    let (mut machine, file) = (Machine::new(true), PathBuf::from("a.db"));
    machine.step(0, Input::Joined(file.clone(), Origin::Found, ()));
    machine.step(0, Input::Slept(file.clone()));
    let changes = Changes { opened: [file].into(), has_removal: true, ..Changes::default() };
    let outputs = machine.step(0, Input::Examined(Purpose::Tick, changes));
    assert!(matches!(outputs[..], [Output::TrySleep(_), Output::Verify, Output::Settle(_)]), "{outputs:?}");
}

#[track_caller]
fn assert_found(bug: Bug, is_expected: fn(&Violation) -> bool) {
    plant(Some(bug));
    let is_found = (0..SEEDS).any(|seed| simulate(seed).is_err_and(|violation| is_expected(&violation)));
    plant(None);
    assert!(is_found, "{bug:?} was not found");
}

#[test]
fn finds_a_placeholder_that_becomes_a_database_unnoticed() {
    assert_found(Bug::ProtectIgnoresWrites, |it| matches!(it, Violation::UnreplicatedCommit(_)));
}

#[test]
fn finds_a_folder_that_is_skipped_for_its_name() {
    assert_found(Bug::ProtectTrustsFolderName, |it| matches!(it, Violation::UnaccountedPath(_)));
}

#[test]
fn finds_a_claim_below_another_directorys_url() {
    assert_found(Bug::ProtectClaimsNested, |it| *it == Violation::ForeignStream);
}

#[test]
fn finds_a_stop_that_would_exit_with_0() {
    assert_found(Bug::ProtectForgetsWhyItStopped, |it| *it == Violation::StopWithoutReason);
}
