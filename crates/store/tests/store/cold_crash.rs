//! Crashes at every disk operation while data files are offloaded to an object store, downloaded again (recalled) or
//! deleted there (erased). No data may be lost and no object orphaned.

use crate::object_stores::{create_folder, folder as folder_of, names};
use crate::world::{DIRECTORY, World, disk as new_disk};
use highwater_disk::{Disk, SimDisk};
use highwater_store::Options;
use std::path::Path;
use std::sync::Arc;

fn folder(disk: &SimDisk) -> Options {
    Options { file_bytes_max: 128 << 10, ..folder_of(disk) }
}

/// Offloads files, removes some, recalls and compacts some, and offloads again.
///
/// Returns how many were erased and how many were recalled.
fn script(world: &mut World) -> Result<(usize, usize), String> {
    let text = |error: highwater_store::MoveError| error.to_string();
    for round in 0..2u64 {
        (0..3).for_each(|object| world.append(object, 40_000));
        world.append(10 + round, 100_000);
        world.checkpoint()?;
        world.move_all().map_err(text)?;
    }
    world.remove(10);
    world.release(0, 900);
    world.release(1, 500);
    world.append(1, 100);
    world.checkpoint()?;
    let mut erased = world.erase_all().map_err(text)?;
    let recalled = world.recall_all().map_err(text)?;
    world.compact(400_000)?;
    erased += world.erase_all().map_err(text)?;
    world.move_all().map_err(text)?;
    Ok((erased, recalled))
}

fn run_script(disk: &SimDisk, stop: u64) -> Option<World> {
    create_folder(disk);
    disk.stop_at(stop);
    let mut world = World::open(Arc::new(disk.clone()), folder(disk), Arc::default(), Vec::new()).ok()?;
    drop(script(&mut world));
    Some(world)
}

fn operations() -> (u64, u64) {
    let disk = new_disk(0);
    create_folder(&disk);
    let before = disk.operations();
    let mut world = World::open(Arc::new(disk.clone()), folder(&disk), Arc::default(), Vec::new()).expect("succeeds");
    let (erased, recalled) = script(&mut world).expect("a sound disk");
    assert!(erased > 1 && recalled > 0, "{erased} {recalled}");
    let plan = world.store.plan_cold();
    assert!(plan.cold_files > 1 && world.store.status().checkpoint > 3, "{plan:?}");
    world.check_payload();
    (before, disk.operations())
}

/// Opening checks every byte against the model, so each file must exist in at least one place.
fn check_after(disk: &SimDisk, dead: Option<World>, context: &str) {
    let (log, commands) = dead.map(|world| (world.log, world.commands)).unwrap_or_default();
    let mut world = World::open(Arc::new(disk.clone()), folder(disk), log, commands)
        .unwrap_or_else(|error| panic!("{context}: {error}"));
    world.check_payload();
    script_rest(&mut world, disk, context);
}

/// The store keeps working, and leaves no orphans in the end.
fn script_rest(world: &mut World, disk: &SimDisk, context: &str) {
    let failed = |error: highwater_store::MoveError| panic!("{context}: {error}");
    world.append(5, 30_000);
    world.checkpoint().unwrap_or_else(|error| panic!("{context}: {error}"));
    world.move_all().unwrap_or_else(failed);
    world.recall_all().unwrap_or_else(failed);
    world.check_payload();
    for object in world.model.objects.keys().copied().collect::<Vec<_>>() {
        world.remove(object);
    }
    world.checkpoint().unwrap_or_else(|error| panic!("{context}: {error}"));
    world.erase_all().unwrap_or_else(failed);
    assert!(names(disk).is_empty(), "{context}: no marker names {:?}", names(disk));
    let left = disk.list(Path::new(DIRECTORY)).expect("a folder");
    assert!(left.iter().all(|name| name.starts_with("index-")), "{context}: {left:?}");
}

#[test]
fn power_loss_during_offloading_loses_no_data_or_object() {
    let (before, total) = operations();
    assert!(total - before > 100, "too few crash points in {total} operations");
    // The seed decides which unsynced writes survive.
    let seeds: u64 = std::env::var("HIGHWATER_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(1);
    for stop in before + 1..=total {
        for seed in 0..seeds {
            let disk = new_disk(seed * 1000 + stop);
            let dead = run_script(&disk, stop);
            assert!(disk.stopped());
            disk.power_loss();
            check_after(&disk, dead, &format!("operation {stop}, seed {seed}"));
        }
    }
}

#[test]
fn process_crash_during_offloading_then_power_loss() {
    let (before, total) = operations();
    for stop in before + 1..=total {
        let disk = new_disk(stop);
        let dead = run_script(&disk, stop);
        disk.crash_process();
        let (log, commands) = dead.as_ref().map(|w| (w.log.clone(), w.commands.clone())).unwrap_or_default();
        // This open crashes too, so the files that it removed may reappear.
        drop(World::open(Arc::new(disk.clone()), folder(&disk), log, commands));
        disk.power_loss();
        check_after(&disk, dead, &format!("operation {stop}"));
    }
}
