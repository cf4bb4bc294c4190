//! Tests of compaction, which reclaims the space of data files that hold mostly deleted (dead) data.

use crate::world::{DIRECTORY, World, disk as new_disk, small};
use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_disk::{Disk, SimDisk};
use highwater_store::ReadError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Writes ten objects of 60,000 bytes and keeps every third, so that live data is spread over all files.
fn mostly_dead(disk: &SimDisk) -> World {
    let mut world = World::new(disk, small());
    for object in 0..10 {
        world.append(object, 60_000);
    }
    world.checkpoint().expect("succeeds");
    for object in (0..10).filter(|object| object % 3 != 0) {
        world.remove(object);
    }
    world.checkpoint().expect("succeeds");
    world
}

#[test]
fn mostly_dead_file_is_compacted() {
    let disk = new_disk(1);
    let mut world = mostly_dead(&disk);
    let before = world.store.status();
    assert!(world.store.compaction_due() && before.file_bytes > 2 * before.stored_bytes, "{before:?}");
    let copied = world.compact_all();
    assert!(copied > 0 && copied <= before.dead_bytes, "{copied} bytes copied for {} dead ones", before.dead_bytes);
    let after = world.store.status();
    assert_eq!(after.stored_bytes, before.stored_bytes);
    assert!(after.file_bytes < after.stored_bytes * 3 / 2, "{after:?}");
    world.check_payload();
    world.log.free_all();
    let world = world.reopen().expect("succeeds");
    assert_eq!(world.store.status().file_bytes, after.file_bytes, "the file size should be the same after a restart");
    assert!(!world.store.compaction_due());
}

/// A read plan lists file locations. If compaction removes the file, the read fails with `Moved` and a new plan works.
#[test]
fn read_during_compaction_replans_and_succeeds() {
    let mut world = mostly_dead(&new_disk(1));
    let plan = world.plan(0, 0, 60_000);
    let bytes = world.reader.read(&plan).expect("readable");
    let checkpoint = world.begin_compaction(1 << 20);
    let result = checkpoint.run(&*world.log);
    assert_eq!(world.reader.read(&plan).expect("the old location stays readable until the index changes"), bytes);
    world.end(result).expect("succeeds");
    assert!(matches!(world.reader.read(&plan), Err(ReadError::Moved)));
    assert_eq!(world.read(0, 0, 60_000).expect("the new location"), bytes);
}

/// Compaction must not copy a corrupt block, because the copy would get a valid checksum.
#[test]
fn compaction_skips_only_the_corrupt_extent() {
    let disk = new_disk(1);
    let mut world = mostly_dead(&disk);
    // The first bytes of object 0, which is the first of the first file.
    disk.flip_bit(&Path::new(DIRECTORY).join("data-00000001"), 4096 + 100).expect("a byte");
    world.compact_all();
    assert!(!world.store.compaction_due(), "the corrupt file is not retried");
    assert!(matches!(world.read(0, 0, 100), Err(ReadError::Damaged { .. })));
    for object in [3, 6, 9] {
        assert_eq!(world.read(object, 0, 60_000).expect("moved").len(), 60_000);
    }
    let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
    assert!(names.contains(&"data-00000001".into()) && !names.contains(&"data-00000002".into()), "{names:?}");
}

#[test]
fn changes_during_compaction_are_preserved() {
    for fails in [false, true] {
        let disk = new_disk(1);
        let mut world = mostly_dead(&disk);
        world.append(3, 500);
        let checkpoint = world.begin_compaction(1 << 20);
        world.remove(0);
        world.append(0, 70);
        world.append(3, 30);
        world.append(6, 10_000);
        world.remove(9);
        if fails {
            disk.fail_next(highwater_disk::sim::Operation::Sync, "index-");
        }
        let result = checkpoint.run(&*world.log);
        assert_eq!(world.end(result).is_err(), fails);
        world.check_payload();
        world.checkpoint().expect("succeeds");
        world.compact_all();
        world.log.free_all();
        world.reopen().expect("succeeds").check_payload();
    }
}

/// Makes files partly dead and compacts them, among other operations.
fn script(world: &mut World, done: &mut u64, begun: &mut u64) -> Result<(), String> {
    for round in 0..7u64 {
        for object in 0..6 {
            world.append(object * 10 + round, 30_000 + object * 100);
        }
        for object in (0..6).filter(|object| round > 0 && object % 3 != 0) {
            world.remove(object * 10 + round - 1);
        }
        *begun = world.commands.len() as u64;
        world.compact(80_000)?;
        *done = *begun;
    }
    Ok(())
}

fn run_script(disk: &SimDisk, stop: u64) -> (u64, u64, Option<World>) {
    disk.stop_at(stop);
    let (mut done, mut begun) = (0, 0);
    let opened = World::open(Arc::new(disk.clone()), small(), Arc::default(), Vec::new());
    let Ok(mut world) = opened else { return (0, 0, None) };
    drop(script(&mut world, &mut done, &mut begun));
    (done, begun, Some(world))
}

#[test]
fn power_loss_during_compaction_loses_nothing() {
    let disk = new_disk(0);
    let (done, _, world) = run_script(&disk, u64::MAX);
    let world = world.expect("a sound disk");
    assert_eq!(done, world.commands.len() as u64);
    let total = disk.operations();
    assert!(total > 60, "too few crash points in {total} operations");
    for (stop, seed) in (1..=total).flat_map(|stop| (0..3).map(move |seed| (stop, seed))) {
        let context = format!("operation {stop}, seed {seed}");
        let disk = new_disk(seed * 1000 + stop);
        let (done, begun, dead) = run_script(&disk, stop);
        match seed {
            0 => disk.crash_process(),
            _ => disk.power_loss(),
        }
        let (log, commands) = dead.map(|world| (world.log, world.commands)).unwrap_or_default();
        let world = World::open(Arc::new(disk.clone()), small(), log, commands);
        // `World::open` checks the recovered states and payload against the commands up to the recovered position.
        let mut world = world.unwrap_or_else(|error| panic!("{context}: {error}"));
        let applied = world.store.status().applied;
        assert!(applied == done || applied == begun, "{context}: {applied}");
        world.check_payload();
        world.compact_all();
        disk.power_loss();
        world.reopen().unwrap_or_else(|error| panic!("{context}: {error}")).check_payload();
    }
}

/// Creates, grows and deletes streams for a long time. Disk use must stay within a small multiple of the live data.
/// Guards against a bug seen in another stream server, where deletions never shrank the log.
#[test]
fn disk_use_stays_bounded_by_live_data() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    let mut random = SplitMix::new(7);
    let (mut written, mut copied, mut highest) = (0, 0, 0);
    for round in 0..400u64 {
        for _ in 0..5 {
            let length = 1 + random.next_u64() % 20_000;
            world.append(random.next_u64() % 40, length);
            written += length;
        }
        // Streams live for a random while; a few stay for very long.
        let object = random.next_u64() % 40;
        if object >= 4 && world.model.objects.contains_key(&object) {
            world.remove(object);
        }
        copied += world.compact(200_000).expect("succeeds");
        if round > 50 {
            let status = world.store.status();
            // Allow two more files: the active one and its predecessor.
            let bound = 2 * status.stored_bytes + 2 * (256 << 10) + status.index_bytes;
            assert!(disk.used_bytes() <= bound + (64 << 10), "round {round}: {} of {bound}", disk.used_bytes());
            highest = highest.max(disk.used_bytes());
        }
    }
    world.check_payload();
    assert!(written > 3 * highest, "{written} bytes written, at most {highest} on disk: the soak is long enough");
    assert!(copied < 2 * written, "{copied} bytes were copied for {written} written");
    let names: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    assert_eq!(names.len() as u64, world.store.status().files + 1, "{names:?}");
}
