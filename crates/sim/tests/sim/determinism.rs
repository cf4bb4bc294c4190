//! Tests that the simulator always produces the same trace for the same seed.

use crate::worlds::WORLDS;
use std::collections::BTreeSet;

/// Two runs of one seed are identical, and different seeds give different runs.
#[test]
fn the_same_seed_twice_gives_the_same_trace() {
    for world in WORLDS {
        let mut hashes = BTreeSet::new();
        for seed in 0..world.determinism_seeds {
            let (first, second) = (world.run_checked(seed, false), world.run_checked(seed, false));
            assert_eq!(first, second, "seed {seed} of {}", world.name);
            hashes.insert(first.hash);
        }
        assert_eq!(hashes.len() as u64, world.determinism_seeds, "two seeds of {} gave one run", world.name);
    }
}
