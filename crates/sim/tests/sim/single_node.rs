//! Simulates a single node under random faults: a server with its databases, and a PDS. `planted.rs` has their bugs.

use crate::cluster::{explore_within, replay};
use crate::scenarios::{PDS, STREAMS};

/// Seeds within which every coverage event must occur. The rarest can be absent from 500 in a row.
const COVERING_SEEDS_MAX: u64 = 5_000;

#[test]
fn streams_and_databases_survive_random_faults() {
    explore_within(STREAMS, &highwater_sim::COVERAGE_EVENTS, COVERING_SEEDS_MAX);
}

#[test]
fn pds_survives_random_faults() {
    explore_within(PDS, &highwater_sim::pds::COVERAGE_EVENTS, COVERING_SEEDS_MAX);
}

#[test]
fn corpus_breaks_no_invariant() {
    replay(STREAMS, include_str!("../../corpus/seeds.txt"));
    replay(PDS, include_str!("../../corpus/pds.txt"));
}
