//! Tests that releasing a prefix or a middle range of an object frees disk space and keeps the other bytes readable.

use crate::world::{DIRECTORY, FakeLog, World, disk as new_disk, owner, small};
use highwater_disk::Disk;
use highwater_disk::sim::Operation;
use highwater_store::Store;
use std::path::Path;
use std::sync::Arc;

/// A stream that is trimmed as fast as it grows must not fill the disk.
#[test]
fn trimmed_object_keeps_few_files() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    let mut files_max = 0;
    for _ in 0..40 {
        world.append(1, 100_000);
        world.checkpoint().expect("succeeds");
        world.release(1, 900);
        world.checkpoint().expect("succeeds");
        files_max = files_max.max(world.store.status().files);
        world.check_payload();
    }
    let status = world.store.status();
    assert!(files_max <= 3 && status.extents <= 4, "{files_max} files, {status:?}");
    assert!(status.stored_bytes < 200_000, "{status:?}");
    let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
    assert_eq!(names.iter().filter(|name| name.starts_with("data-")).count() as u64, status.files, "{names:?}");
    disk.power_loss();
    let mut world = world.reopen().expect("succeeds");
    assert_eq!(world.store.status().files, status.files);
    world.check_payload();
}

/// A stream that keeps its start for a branch must not keep everything after it.
#[test]
fn object_with_a_growing_hole_keeps_few_files() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    world.append(1, 50_000);
    for round in 1..=40 {
        world.append(1, 300_000);
        let checkpoint = world.begin();
        world.release_range(1, 50_000 * 1000 / (300_000 * round) + 1..990);
        let result = checkpoint.run(&*world.log);
        world.end(result).expect("succeeds");
    }
    world.compact(u64::MAX).expect("succeeds");
    world.check_payload();
    let status = world.store.status();
    assert!(status.stored_bytes < 3_000_000, "{status:?}");
    world.log.free_all();
    disk.power_loss();
    let mut world = world.reopen().expect("succeeds");
    assert_eq!((world.store.status().files, world.store.status().stored_bytes), (status.files, status.stored_bytes));
    world.release(1, 500);
    world.checkpoint().expect("succeeds");
    world.reopen().expect("succeeds").check_payload();
}

#[test]
fn range_that_is_released_in_the_wal_is_freed_without_a_repeat() {
    let mut world = World::new(&new_disk(1), small());
    for _ in 0..8 {
        world.append(1, 250_000);
    }
    world.release_range(1, 1..999);
    world.checkpoint().expect("succeeds");
    assert!(world.store.released_bytes() > 1_800_000);
    world.checkpoint().expect("succeeds");
    assert!(world.store.status().stored_bytes <= 2 * 65_504, "{:?}", world.store.status());
    world.reopen().expect("succeeds").check_payload();
}

#[test]
fn bytes_released_before_checkpoint_are_not_stored() {
    let mut world = World::new(&new_disk(1), small());
    for _ in 0..10 {
        world.append(1, 30_000);
    }
    world.release(1, 990);
    assert_eq!(world.store.unmoved_bytes(), 3000);
    world.checkpoint().expect("succeeds");
    assert_eq!(world.store.status().stored_bytes, 3000);
    world.reopen().expect("succeeds").check_payload();
}

#[test]
fn fully_released_object_can_grow() {
    for fails in [false, true] {
        let disk = new_disk(1);
        let mut world = World::new(&disk, small());
        world.append(1, 250_000);
        world.checkpoint().expect("succeeds");
        world.release(1, 1000);
        let gone = world.model.objects[&1].end;
        assert!(world.plan(1, 1000, 10).is_empty() && world.plan(1, gone, 10).is_empty());
        if fails {
            disk.fail_next(Operation::Sync, "index-");
            world.checkpoint().expect_err("the sync failed");
        }
        world.checkpoint().expect("succeeds");
        assert_eq!((world.store.status().files, world.store.status().stored_bytes), (0, 0));
        world.append(1, 500);
        world.checkpoint().expect("succeeds");
        disk.power_loss();
        let mut world = world.reopen().expect("succeeds");
        world.check_payload();
        assert_eq!(world.read(1, gone, 1000).expect("readable").len(), 500);
    }
}

/// A checkpoint's data is fixed when it begins.
#[test]
fn release_during_checkpoint_survives_success_and_failure() {
    for fails in [false, true] {
        let disk = new_disk(1);
        let mut world = World::new(&disk, small());
        world.append(1, 5000);
        world.append(2, 100);
        world.checkpoint().expect("succeeds");
        world.append(1, 200_000);
        world.append(2, 100);
        if fails {
            disk.fail_next(Operation::Sync, "data-");
        }
        let checkpoint = world.begin();
        world.append(1, 40_000);
        world.release(1, 900);
        world.release(2, 1000);
        world.check_payload();
        let result = checkpoint.run(&*world.log);
        assert_eq!(world.end(result).is_err(), fails);
        world.check_payload();
        disk.power_loss();
        let mut world = world.reopen().expect("succeeds");
        world.checkpoint().expect("succeeds");
        world.check_payload();
        let left = world.model.objects[&1].end - world.model.objects[&1].retained_from;
        let stored = world.store.status().stored_bytes;
        assert!((left..left + 65_504).contains(&stored), "{stored} bytes are stored for {left} retained");
        world.log.free_all();
        world.reopen().expect("succeeds").check_payload();
    }
}

/// Regression: a running checkpoint's extents stay listed until it ends, and the object appeared to end where they did.
#[test]
fn append_after_release_during_checkpoint() {
    let mut world = World::new(&new_disk(1), small());
    world.append(1, 500);
    let checkpoint = world.begin();
    world.append(1, 300);
    world.release(1, 1000);
    world.append(1, 200);
    let result = checkpoint.run(&*world.log);
    world.end(result).expect("succeeds");
    world.check_payload();
    world.checkpoint().expect("succeeds");
    assert_eq!(world.store.status().stored_bytes, 200);
    world.reopen().expect("succeeds").check_payload();
}

/// A snapshot part has no state of its own. Its stream references it.
#[test]
fn object_without_state_keeps_its_bytes() {
    let disk = new_disk(1);
    let open = || Store::open(Arc::new(disk.clone()), Path::new(DIRECTORY), owner(), small()).expect("succeeds");
    let log = Arc::new(FakeLog::default());
    let (mut store, _) = open();
    store.append(7, 0, log.append(vec![7; 1000]), 0..1000);
    store.append(8, 0, log.append(vec![8; 1000]), 0..1000);
    let checkpoint = store.begin_checkpoint(2, Default::default(), vec![(8, Some("state".into()))]);
    drop(store.finish_checkpoint(checkpoint.run(&*log).expect("succeeds")));
    disk.power_loss();
    let (mut store, loaded) = open();
    assert_eq!(loaded.objects, [(7, Default::default()), (8, "state".into())]);
    let read =
        |store: &Store, object| store.reader(log.clone()).read(&store.plan_read(object, 0, 1000)).expect("readable");
    assert_eq!((read(&store, 7), read(&store, 8)), (vec![7; 1000].into(), vec![8; 1000].into()));
    store.remove(7);
    let checkpoint = store.begin_checkpoint(3, Default::default(), Vec::new());
    drop(store.finish_checkpoint(checkpoint.run(&*log).expect("succeeds")));
    let (store, _) = open();
    assert!(store.plan_read(7, 0, 1000).is_empty());
    assert_eq!(store.status().stored_bytes, 1000);
}
