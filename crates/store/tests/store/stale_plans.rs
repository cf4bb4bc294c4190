//! Tests reads whose data moves or is deleted between planning (locating the bytes) and fetching, and objects that are
//! removed during a checkpoint.

use crate::world::{World, disk as new_disk, small};
use highwater_store::ReadError;

#[test]
fn plan_into_released_wal_reports_moved() {
    let mut world = World::new(&new_disk(1), small());
    world.append(1, 500);
    let plan = world.plan(1, 1000, 500);
    world.checkpoint().expect("succeeds");
    assert_eq!(world.reader.read(&plan).expect("the log is still there").len(), 500);
    world.log.free_all();
    assert!(matches!(world.reader.read(&plan), Err(ReadError::Moved)));
    assert_eq!(world.read(1, 1000, 500).expect("the data file").len(), 500);
}

#[test]
fn plan_into_deleted_file_reports_moved() {
    let mut world = World::new(&new_disk(1), small());
    world.append(1, 250_000);
    world.checkpoint().expect("succeeds");
    world.append(2, 250_000);
    world.checkpoint().expect("succeeds");
    let plan = world.plan(1, 1000, 500);
    world.remove(1);
    world.reader.read(&plan).expect("the file goes with the next checkpoint only");
    world.append(2, 1);
    world.checkpoint().expect("succeeds");
    assert!(matches!(world.reader.read(&plan), Err(ReadError::Moved)));
    assert!(world.plan(1, 1000, 500).is_empty());
}

/// Deleting a file that the index on disk references would keep the store from opening after a crash.
#[test]
fn a_dead_file_stays_until_an_index_without_it_is_synced() {
    for stored_before in [true, false] {
        let disk = new_disk(1);
        let mut world = World::new(&disk, small());
        world.append(1, 250_000);
        if stored_before {
            world.checkpoint().expect("succeeds");
        }
        world.append(2, 250_000);
        let checkpoint = world.begin();
        world.remove(1);
        let result = checkpoint.run(&*world.log);
        world.end(result).expect("succeeds");
        let before = world.store.status();
        assert_eq!((before.files, before.stored_bytes), (2, 500_000), "the index still names object 1");
        disk.power_loss();
        let mut world = world.reopen().expect("succeeds");
        world.checkpoint().expect("succeeds");
        let after = world.store.status();
        assert_eq!((after.files, after.stored_bytes), (1, 250_000));
    }
}

/// A removed object must not come back when the checkpoint that was moving it ends.
#[test]
fn object_recreated_during_checkpoint_keeps_only_new_bytes() {
    for fails in [false, true] {
        let disk = new_disk(1);
        let mut world = World::new(&disk, small());
        world.append(1, 5000);
        world.checkpoint().expect("succeeds");
        world.append(1, 5000);
        world.append(4, 5000);
        if fails {
            disk.fail_next(highwater_disk::sim::Operation::Sync, "data-");
        }
        let checkpoint = world.begin();
        world.remove(1);
        world.append(1, 70);
        world.remove(4);
        let result = checkpoint.run(&*world.log);
        assert_eq!(world.end(result).is_err(), fails);
        assert_eq!(world.store.unmoved_bytes(), 70);
        world.check_payload();
        assert!(world.plan(4, 1000, 10).is_empty());
        world.checkpoint().expect("succeeds");
        world.check_payload();
        let mut world = world.reopen().expect("succeeds");
        world.check_payload();
        assert_eq!(world.store.status().stored_bytes, 70);
    }
}

#[test]
fn plan_is_limited_in_bytes_and_fragments() {
    let mut world = World::new(&new_disk(1), small());
    for _ in 0..5000 {
        world.append(0, 1);
    }
    assert_eq!(world.plan(0, 0, u64::MAX).length(), 4096);
    world.append(3, 9 << 20);
    assert_eq!(world.plan(3, 0, u64::MAX).length(), 8 << 20);
    world.checkpoint().expect("succeeds");
    assert_eq!(world.plan(0, 0, u64::MAX).length(), 5000, "a checkpoint should make the data contiguous");
    assert_eq!(world.read(3, 0, u64::MAX).expect("readable").len(), 8 << 20);
}
