//! Crashes at every disk operation of a series of checkpoints. The store must recover either the last completed
//! checkpoint or the one in progress.

use crate::world::{World, disk as new_disk, small};
use highwater_disk::SimDisk;
use std::sync::Arc;

/// How far the script got.
#[derive(Default)]
struct ScriptProgress {
    /// The number of commands that the last completed checkpoint covers.
    done: u64,
    /// The commands that the running checkpoint would cover.
    begun: u64,
}

/// Covers small and large appends, a new data file, merged extents, removed objects, released prefixes, files without
/// live data, and index rewrites.
fn script(world: &mut World, reported: &mut ScriptProgress) -> Result<(), String> {
    for round in 0..7u64 {
        for object in 0..4 {
            world.append(object, 300 + object * 2000 + round);
        }
        match round {
            1 => world.append(9, 400_000),
            2 => (world.append(8, 90_000), world.release(9, 900)).1,
            3 => world.remove(9),
            4 => (20..60).for_each(|object| world.append(object, 10)),
            5 => world.remove(2),
            6 => (world.release(8, 800), world.release(3, 1000)).1,
            _ => {}
        }
        reported.begun = world.commands.len() as u64;
        world.checkpoint()?;
        reported.done = reported.begun;
    }
    Ok(())
}

/// Runs the script on a disk that fails from operation `stop` on. Returns the progress, and the world if it opened.
fn run_script(disk: &SimDisk, stop: u64) -> (ScriptProgress, Option<World>) {
    disk.stop_at(stop);
    let mut reported = ScriptProgress::default();
    let opened = World::open(Arc::new(disk.clone()), small(), Arc::default(), Vec::new());
    let Ok(mut world) = opened else { return (reported, None) };
    drop(script(&mut world, &mut reported));
    (reported, Some(world))
}

/// After a crash, the store must hold one of the two checkpoints completely, and keep working.
fn check_after(disk: &SimDisk, reported: &ScriptProgress, dead: Option<World>, context: &str) {
    let (log, commands) = dead.map(|world| (world.log, world.commands)).unwrap_or_default();
    let open = || World::open(Arc::new(disk.clone()), small(), log.clone(), commands.clone());
    // Opening checks states and payload against the commands that the found state covers.
    let mut world = open().unwrap_or_else(|error| panic!("{context}: {error}"));
    let applied = world.store.status().applied;
    assert!(
        applied == reported.done || applied == reported.begun,
        "{context}: {applied} is not the position of a reported checkpoint"
    );
    world.check_payload();
    // The caller releases the WAL by the position that open reports, so no later crash may lower it.
    let fork = disk.fork(applied);
    fork.power_loss();
    let again = World::open(Arc::new(fork), small(), log.clone(), commands.clone());
    let again = again.unwrap_or_else(|error| panic!("{context}, and power loss: {error}")).store.status().applied;
    assert_eq!(again, applied, "{context}: the recovered checkpoint should survive a power loss");
    world.append(5, 70_000);
    world.checkpoint().unwrap_or_else(|error| panic!("{context}: {error}"));
    world.check_payload();
    disk.power_loss();
    let mut world = world.reopen().unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(world.store.unmoved_bytes(), 0, "{context}: what was reported is there");
    world.check_payload();
}

fn operations() -> u64 {
    let disk = new_disk(0);
    let (reported, world) = run_script(&disk, u64::MAX);
    let world = world.expect("a sound disk");
    assert_eq!(reported.done, world.commands.len() as u64);
    let status = world.store.status();
    assert!(status.files > 2 && status.checkpoint == 7, "{status:?}");
    disk.operations()
}

#[test]
fn power_loss_at_any_operation_keeps_reported_checkpoint() {
    let total = operations();
    assert!(total > 60, "too few crash points in {total} operations");
    for stop in 1..=total {
        for seed in 0..4 {
            let disk = new_disk(seed * 1000 + stop);
            let (reported, dead) = run_script(&disk, stop);
            assert!(disk.stopped());
            disk.power_loss();
            check_after(&disk, &reported, dead, &format!("operation {stop}, seed {seed}"));
        }
    }
}

/// What the next process sees in the page cache may not be durable, especially directory entries.
#[test]
fn process_crash_at_any_operation_then_power_loss() {
    for stop in 1..=operations() {
        for seed in 0..2 {
            let disk = new_disk(seed * 1000 + stop);
            let (reported, dead) = run_script(&disk, stop);
            disk.crash_process();
            check_after(&disk, &reported, dead, &format!("operation {stop}, seed {seed}"));
        }
    }
}

#[test]
fn one_seed_gives_one_trace() {
    let trace = |seed| {
        let disk = new_disk(seed);
        let (reported, dead) = run_script(&disk, 40);
        disk.power_loss();
        check_after(&disk, &reported, dead, "trace");
        disk.trace_hash()
    };
    assert_eq!(trace(5), trace(5));
}
