//! Simulates cuts beside a program, and collections beside uploads. Each write to the store is a crash point.

mod collection;
mod formats;
mod full_stream;
mod program;
mod world;

use highwater_base::planted::{Bug, plant};
use world::{Violation, pauses_beside_commits, simulate};

const SEEDS: u64 = 150;
/// The earlier seeds take a minute for each of two rare bugs, and show neither.
const FIRST_SEED_OF_RARE_BUGS: u64 = 198;

#[test]
fn every_crash_point_restores_what_was_confirmed() {
    let seeds = std::env::var("HIGHWATER_SEEDS").map_or(SEEDS, |seeds| SEEDS.max(seeds.parse().unwrap()));
    let points = (0..seeds).map(|seed| simulate(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}")));
    assert!(points.sum::<u64>() > 20 * seeds);
    assert_eq!(simulate(0), simulate(0));
}

#[test]
fn a_paused_read_is_stored_with_the_commits_before_the_pause() {
    for seed in (0..).filter(|seed| pauses_beside_commits(*seed)).take(5) {
        assert_eq!(simulate(seed).err(), None, "seed {seed}");
    }
}

#[test]
fn finds_the_removal_of_each_invariant_of_a_cut() {
    let table = [
        (Bug::FilesReleaseEarly, Violation::LostWrite),
        (Bug::FilesSkipListing, Violation::RowWithoutFile),
        (Bug::FilesIgnoreOverflow, Violation::LostWrite),
        (Bug::FilesIgnoreHardLinks, Violation::LostWrite),
        (Bug::FilesDeleteUnreadable, Violation::LostWrite),
        (Bug::FilesCutOnce, Violation::RowWithoutFile),
        (Bug::FilesStoreEmptied, Violation::LostWrite),
        (Bug::FilesSkipPin, Violation::RowWithoutFile),
        (Bug::FilesSendCommitsFirst, Violation::RowWithoutFile),
        (Bug::FilesRemoveEarly, Violation::RowWithoutFile),
        (Bug::FilesRemoveBesidePending, Violation::NoPack),
        (Bug::FilesKeepDatabases, Violation::LostDeletion),
        (Bug::FilesHidePending, Violation::RowWithoutFile),
        (Bug::FilesCutForLogs, Violation::WaitForLog),
        (Bug::FilesRecordWipe, Violation::Wiped),
        (Bug::FilesKeepProvisional, Violation::FileWithoutCommit),
        (Bug::FilesConfirmProvisional, Violation::LostWrite),
        (Bug::FilesIgnoreLaterCommits, Violation::FileWithoutCommit),
        (Bug::FilesEndMarkEarly, Violation::FalseVerdict),
        (Bug::FilesSkipPin, Violation::TornFile),
        (Bug::FilesCutOnce, Violation::NeverExisted),
    ];
    let mut missed = Vec::new();
    for (bug, expected) in table {
        plant(Some(bug));
        let is_rare = matches!(bug, Bug::FilesIgnoreLaterCommits | Bug::FilesEndMarkEarly);
        let first = if is_rare { FIRST_SEED_OF_RARE_BUGS } else { 0 };
        let seed = (first..10 * SEEDS).find(|seed| simulate(*seed).is_err_and(|found| found.contains(&expected)));
        plant(None);
        let is_found = seed.is_some_and(|seed| simulate(seed).is_ok());
        missed.extend((!is_found).then_some(bug));
    }
    assert_eq!(missed, []);
}
