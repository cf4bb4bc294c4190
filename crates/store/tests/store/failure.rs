//! The store survives I/O errors and a full disk.

use crate::world::{DIRECTORY, World, disk as new_disk, small};
use highwater_disk::Disk;
use highwater_disk::sim::{EIO, ENOSPC, Operation};
use std::path::Path;

/// Runs a script with a failure after `after` operations of one kind. Failed steps are retried, and nothing may be
/// lost.
fn run_script(seed: u64, operation: Operation, after: u64, times: u64, error: i32) -> u32 {
    let context = format!("{operation:?} {after} {times} {error}");
    let disk = new_disk(seed);
    let mut world = World::new(&disk, small());
    disk.fail(operation, "", after, times, error);
    let mut failures = 0;
    for round in 0..6u64 {
        for object in 0..3 {
            world.append(object, 500 + object * 3000 + round * 7);
        }
        match round {
            1 => world.append(9, 400_000),
            2 => world.release(9, 700),
            3 => world.remove(9),
            4 => (20..60).for_each(|object| world.append(object, 10)),
            _ => {}
        }
        while let Err(error) = world.checkpoint() {
            failures += 1;
            assert!(failures < 10, "{context}: {error}");
            world.check_payload();
            world.append(1, 100);
            world.release(2, 300);
            if failures % 2 == 0 {
                world.remove(20 + u64::from(failures));
                world.append(20 + u64::from(failures), 50);
            }
        }
        world.check_payload();
    }
    disk.clear_faults();
    assert_eq!(world.store.unmoved_bytes(), 0);
    let covered = world.commands.len() as u64;
    disk.power_loss();
    let mut world = world.reopen().unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(world.store.status().applied, covered, "{context}: what was reported is there");
    world.check_payload();
    failures
}

#[test]
fn transient_errors_lose_nothing() {
    let operations = [
        Operation::Open,
        Operation::Write,
        Operation::Sync,
        Operation::SetLength,
        Operation::SyncDirectory,
        Operation::Rename,
        Operation::Remove,
    ];
    let mut failures = 0;
    for operation in operations {
        for after in 0..14 {
            for (times, error) in [(1, EIO), (2, EIO), (3, ENOSPC)] {
                failures += run_script(after, operation, after, times, error);
            }
        }
    }
    assert!(failures > 100, "too few failures were injected: {failures}");
}

/// After a failed sync the kernel may mark the pages clean. Another sync would then succeed without making them
/// durable.
#[test]
fn a_data_file_whose_sync_failed_is_not_written_again() {
    for seed in 0..16 {
        let disk = new_disk(seed);
        let mut world = World::new(&disk, small());
        world.append(1, 1000);
        world.checkpoint().expect("succeeds");
        world.append(1, 90_000);
        disk.fail_next(Operation::Sync, "data-");
        let error = world.checkpoint().expect_err("the sync failed");
        assert!(error.contains("data-00000001"), "the error names the file: {error}");
        world.checkpoint().expect("a new file");
        let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
        assert!(names.contains(&"data-00000002".into()), "{names:?}");
        disk.power_loss();
        world.log.free_all();
        world.reopen().expect("succeeds").check_payload();
    }
}

/// A sync failed and the process crashed. The next process wrote into the longer file that the page cache showed. Its
/// sync persisted the pages but not the length, which the kernel considered already written.
#[test]
fn data_file_is_truncated_after_failed_sync() {
    for seed in 0..16 {
        let disk = new_disk(seed);
        let mut world = World::new(&disk, small());
        world.append(1, 1000);
        world.checkpoint().expect("succeeds");
        world.append(1, 90_000);
        disk.fail_next(Operation::Sync, "data-");
        world.checkpoint().expect_err("the sync failed");
        disk.crash_process();
        let mut world = world.reopen().expect("succeeds");
        world.release(1, 900);
        world.checkpoint().expect("succeeds");
        disk.power_loss();
        world.log.free_all();
        world.reopen().expect("succeeds").check_payload();
    }
}

/// A delta whose sync failed may be on disk. The data that it references must not be removed or overwritten until a
/// newer index is durable.
#[test]
fn index_is_replaced_after_failed_sync() {
    let mut found = [0; 4];
    for (seed, stop) in (0..160).map(|number| (number, number % 20)) {
        let disk = new_disk(seed);
        let mut world = World::new(&disk, small());
        world.append(2, 1000);
        world.checkpoint().expect("succeeds");
        world.append(1, 30_000);
        world.append(3, 300_000);
        disk.fail_next(Operation::Sync, "index-");
        world.checkpoint().expect_err("the sync failed");
        // The next attempt writes different bytes first.
        world.append(0, 7000);
        disk.stop_at(disk.operations() + stop);
        let done = world.checkpoint().is_ok();
        disk.power_loss();
        let world = world.reopen().unwrap_or_else(|error| panic!("seed {seed}, stop {stop}: {error}"));
        let applied = world.store.status().applied as usize;
        assert!([1, 3, 4].contains(&applied) && (!done || applied == 4), "{applied}, done: {done}");
        found[applied - 1] += 1;
    }
    assert!(found[0] > 0 && found[2] > 0 && found[3] > 0, "{found:?}: every outcome was met");
}

#[test]
fn removal_survives_a_failed_checkpoint() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    world.append(1, 250_000);
    world.append(2, 250_000);
    world.checkpoint().expect("succeeds");
    world.remove(1);
    disk.fail_next(Operation::Sync, "index-");
    world.checkpoint().expect_err("the sync failed");
    world.checkpoint().expect("a new base");
    assert_eq!((world.store.status().files, world.store.status().stored_bytes), (1, 250_000));
    assert!(!disk.exists(&Path::new(DIRECTORY).join("data-00000001")).expect("exists"));
    world.reopen().expect("succeeds").check_payload();
}

/// The kernel marks the pages of a failed sync clean. The next process reads the delta from the page cache, and a sync
/// alone does nothing.
#[test]
fn open_rewrites_delta_after_failed_sync() {
    let mut found = 0;
    for seed in 0..16 {
        let disk = new_disk(seed);
        let mut world = World::new(&disk, small());
        world.append(1, 1000);
        world.checkpoint().expect("succeeds");
        world.append(1, 5000);
        disk.fail_next(Operation::Sync, "index-");
        world.checkpoint().expect_err("the sync failed");
        disk.crash_process();
        let world = world.reopen().expect("succeeds");
        let applied = world.store.status().applied;
        found += u64::from(applied == 2);
        disk.power_loss();
        let mut world = world.reopen().expect("succeeds");
        assert_eq!(
            world.store.status().applied,
            applied,
            "seed {seed}: the recovered checkpoint should survive a power loss"
        );
        world.check_payload();
    }
    assert!(found > 0);
}

#[test]
fn checkpoint_on_full_disk_is_undone_and_retried() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    world.append(1, 100_000);
    world.checkpoint().expect("succeeds");
    let (used, names) = (disk.used_bytes(), disk.list(Path::new(DIRECTORY)).expect("a folder"));
    world.append(1, 900_000);
    world.append(2, 10);
    for spare in [0, 4096, 100_000, 500_000, 800_000] {
        disk.set_capacity(Some(used + spare));
        let error = world.begin().run(&*world.log).expect_err("no space");
        assert!(error.is_full(), "{error}");
        world.end(Err(error)).expect_err("no space");
        assert!(disk.used_bytes() <= used + 4096, "{} of {used} bytes", disk.used_bytes());
        assert_eq!(disk.list(Path::new(DIRECTORY)).expect("a folder"), names);
        world.check_payload();
    }
    disk.set_capacity(None);
    world.checkpoint().expect("there is space again");
    world.log.free_all();
    world.reopen().expect("succeeds").check_payload();
}
