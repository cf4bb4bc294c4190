//! Replays a fixed set of simulator seeds: those that once violated an invariant, and others that cover many kinds of
//! run.

use crate::worlds::WORLDS;

#[test]
fn corpus_violates_no_invariant() {
    for world in WORLDS {
        let seeds = world.corpus();
        assert!(!seeds.is_empty(), "{}", world.scenario.name);
        for seed in seeds {
            world.scenario.run_checked(seed, false);
        }
    }
}
