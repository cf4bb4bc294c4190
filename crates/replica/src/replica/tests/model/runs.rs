//! The runs of the model checker. Each explores every state within its bounds.

use super::bounds::{Bounds, Budget, Steps};
use super::ledger::Violation;
use super::world::{Action, World};
use highwater_base::planted::{Bug, plant};
use stateright::{Checker as _, Model, Property};
use std::panic::{AssertUnwindSafe, catch_unwind};

const PROPERTY: &str = "no violation";

impl Model for Bounds {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        plant(None);
        vec![World::new(self)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(self, actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        // The checker has threads of its own.
        plant(self.planted);
        catch_unwind(AssertUnwindSafe(|| world.after(self, action))).unwrap_or_else(|_| {
            let mut failed = world.clone();
            failed.ledger.require(false, Violation::Panic);
            Some(failed)
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(PROPERTY, |_, world: &World| world.ledger.violation.is_none())]
    }
}

/// Returns the number of distinct states, or a violation with the shortest path to it.
fn explore(bounds: Bounds) -> Result<usize, (Violation, Vec<Action>)> {
    let checker = bounds.checker().spawn_bfs().join();
    match checker.discovery(PROPERTY) {
        Some(path) => Err((path.last_state().ledger.violation.expect("a violation"), path.into_actions())),
        None => Ok(checker.unique_state_count()),
    }
}

/// Two and three replicas, with each `numSync`.
const POLICIES: [(usize, usize); 5] = [(2, 0), (2, 1), (3, 0), (3, 1), (3, 2)];

/// One write, one more election, and these events.
fn bounds(replicas: usize, sync: usize, budget: Budget) -> Bounds {
    let budget = Budget { writes: budget.writes.max(1), ..budget };
    Bounds { replicas, sync, epochs: 2, budget, checks_recovery: true, ..Bounds::default() }
}

/// Checks `quick`, and for `cargo xtask model` also `deep`.
fn check(quick: &[Bounds], deep: &[Bounds]) {
    let deep = if std::env::var_os("HIGHWATER_MODEL_DEEP").is_some() { deep } else { &[] };
    let deep = deep.iter().map(|bounds| Bounds { checks_recovery: false, ..*bounds });
    for bounds in quick.iter().copied().chain(deep) {
        match explore(bounds) {
            Ok(states) => println!("{states} states: {bounds:?}"),
            Err((violation, path)) => panic!("{violation:?} after {path:?} in {bounds:?}"),
        }
    }
}

#[test]
fn a_rolled_back_disk() {
    let budget = Budget { rollbacks: 1, ..Budget::default() };
    for (replicas, sync) in POLICIES {
        let quick = bounds(replicas, sync, budget);
        check(&[quick], &[Bounds { epochs: 3, ..quick }]);
    }
    let compacting = bounds(2, 1, Budget { checkpoints: 1, ..budget });
    let total_outage = bounds(2, 1, Budget { restarts: 1, ..budget });
    let deep = [
        Bounds { epochs: 3, ..compacting },
        bounds(2, 1, Budget { moves: 1, ..budget }),
        bounds(3, 1, Budget { restarts: 2, ..budget }),
        Bounds { steps: Steps::Messages, ..bounds(2, 1, budget) },
    ];
    check(&[compacting, total_outage], &deep);
}

#[test]
fn restarts_and_compaction() {
    let restart = Budget { restarts: 1, ..Budget::default() };
    let both = Budget { checkpoints: 1, ..restart };
    for (replicas, sync) in POLICIES {
        let quick = bounds(replicas, sync, if replicas == 2 { both } else { restart });
        check(&[quick], &[bounds(replicas, sync, Budget { writes: 2, ..both })]);
    }
    let three_epochs = Bounds { epochs: 3, ..bounds(3, 1, Budget::default()) };
    check(&[three_epochs], &[Bounds { epochs: 4, ..three_epochs }]);
}

#[test]
fn lost_repeated_and_reordered_messages() {
    let budget = Budget { lost_messages: 1, repeated_messages: 1, ..Budget::default() };
    let run =
        |replicas, sync, epochs, budget| Bounds { steps: Steps::Messages, epochs, ..bounds(replicas, sync, budget) };
    for (replicas, sync) in POLICIES {
        check(&[run(replicas, sync, 1, budget)], &[]);
    }
    for sync in [0, 1] {
        let two_writes = Budget { writes: 2, ..budget };
        let quick = [run(2, sync, 1, two_writes), run(2, sync, 2, Budget::default())];
        check(&quick, &[run(2, sync, 1, Budget { heartbeats: 1, ..two_writes }), run(2, sync, 2, budget)]);
    }
}

#[test]
fn handover() {
    let budget = Budget { handovers: 1, ..Budget::default() };
    for (replicas, sync) in POLICIES {
        check(&[bounds(replicas, sync, budget)], &[bounds(replicas, sync, Budget { restarts: 1, ..budget })]);
    }
}

#[test]
fn replacement() {
    let lost_disk = Budget { lost_disks: 1, ..Budget::default() };
    let moved = Budget { moves: 1, ..Budget::default() };
    let quick = [bounds(2, 0, lost_disk), bounds(2, 1, lost_disk), bounds(2, 1, moved), bounds(3, 1, lost_disk)];
    check(&quick, &[bounds(2, 0, moved), bounds(3, 0, lost_disk), bounds(3, 2, lost_disk)]);
}

#[test]
fn growth() {
    for (replicas, grows_to) in [(1, 2), (2, 3), (1, 3)] {
        let run = |writes| Bounds { grows_to, ..bounds(replicas, 0, Budget { writes, ..Budget::default() }) };
        check(&[run(1)], &[run(2)]);
    }
}

#[test]
fn the_planted_bugs_are_found() {
    let none = Budget::default();
    let cases = [
        (Bug::TooFewSeals, bounds(3, 1, none), Violation::LostWrite),
        (Bug::SealIgnored, bounds(3, 1, none), Violation::LostWrite),
        (Bug::EmptyCopyVotes, bounds(3, 1, Budget { lost_disks: 1, ..none }), Violation::LostWrite),
        (Bug::ResumeEpoch, bounds(2, 1, Budget { restarts: 1, ..none }), Violation::LogsDiffer),
        (Bug::FurthestByLsn, Bounds { epochs: 3, ..bounds(3, 1, Budget { writes: 3, ..none }) }, Violation::LostWrite),
    ];
    for (bug, bounds, expected) in cases {
        let found = explore(Bounds { planted: Some(bug), checks_recovery: false, ..bounds });
        assert_eq!(found.map_err(|(violation, _)| violation), Err(expected), "{bug:?}");
    }
}
