//! Tests evicting objects from memory and loading them back from the index file.
//!
//! A *lookup* reads an object from the index, and `admit` installs the result unless it is stale. A *fold* rewrites the
//! index as a new *base*, a list of all objects. A *sweep* scans the index to compact the data of evicted objects.

use crate::world::{DIRECTORY, World, disk as new_disk, owner, payload, small};
use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_disk::sim::Operation;
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_store::{Keep, LookupError, Options, Residence, Store};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A store whose objects are all in a newly written base of several blocks.
fn rewritten_base(disk: &SimDisk) -> World {
    let mut world = World::new(disk, small());
    (0..100).for_each(|object| world.append(object, 10 + object));
    world.checkpoint().expect("a fold");
    world
}

fn evict_all(world: &mut World) {
    let evicted = (0..100).filter(|object| world.store.evict(*object)).count();
    assert!(
        evicted > 0 && world.store.resident().0 == 0,
        "{evicted} objects evicted, {:?} still resident",
        world.store.resident()
    );
}

fn base(disk: &SimDisk) -> PathBuf {
    let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
    let name = names.iter().find(|name| name.starts_with("index-")).expect("an index");
    Path::new(DIRECTORY).join(name)
}

#[test]
fn evicted_object_loads_unchanged() {
    let mut world = rewritten_base(&new_disk(1));
    evict_all(&mut world);
    for object in 0..100 {
        assert_eq!(world.store.residence(object), Residence::Stored);
        world.ensure_resident(object).expect("succeeds");
        assert_eq!(world.store.residence(object), Residence::Resident);
        assert!(world.store.evict(object));
    }
    // Look up several at once, unordered, including absent keys.
    let keys = [77, 3, 5000, 99, 0, 6000];
    let found = world.store.lookup().find(&keys).expect("succeeds");
    let there: Vec<_> = found.iter().map(|found| (found.key(), found.state().is_some())).collect();
    assert_eq!(there, [(77, true), (3, true), (5000, false), (99, true), (0, true), (6000, false)]);
    world.check_payload();
}

#[test]
fn changed_object_is_evictable_after_checkpoint() {
    let mut world = rewritten_base(&new_disk(1));
    let (generation, stale) = (base_generation(&world), world.store.lookup().find(&[7]).expect("succeeds"));
    world.append(7, 10);
    world.remove(8);
    assert!(!world.store.evict(7), "it was appended to");
    world.checkpoint().expect("a delta");
    assert!(world.store.evict(7) && !world.store.admit(&stale[0]) && base_generation(&world) == generation);
    assert_eq!((world.store.residence(7), world.store.residence(8)), (Residence::Stored, Residence::Absent));
    world.check_payload();
}

#[test]
fn index_bytes_per_change_do_not_grow_with_the_number_of_objects() {
    let written = |objects: u64| {
        let mut world = World::new(&new_disk(1), Options { index_delta_bytes_min: 0, ..Options::default() });
        let mut rewrite = |keys: std::ops::Range<u64>| {
            let before = (base_generation(&world), world.store.status().index_bytes);
            let states = keys.map(|key| (key % objects, Some(vec![0; 1_000].into()))).collect();
            let done = world.store.begin_checkpoint(0, Default::default(), states).run(&*world.log).expect("succeeds");
            drop(world.store.finish_checkpoint(done));
            world.store.status().index_bytes - if base_generation(&world) == before.0 { before.1 } else { 0 }
        };
        rewrite(0..objects);
        (0..80).map(|round| rewrite(round * 250..(round + 1) * 250)).sum::<u64>()
    };
    let (few, many) = (written(1_000), written(10_000));
    assert!(many < few * 3 / 2, "{few} bytes, then {many}");
}

fn base_generation(world: &World) -> String {
    let pin = world.store.pin().expect("no checkpoint is running");
    pin.files()[0].name.clone()
}

/// A lookup in a replaced base may return an outdated version of an object.
#[test]
fn stale_lookup_is_not_admitted() {
    let mut world = rewritten_base(&new_disk(1));
    evict_all(&mut world);
    let stale = world.store.lookup().find(&[5, 6]).expect("succeeds");
    world.append(5, 1000);
    world.remove(6);
    world.append(6, 20);
    world.checkpoint().expect("succeeds");
    let older = base_generation(&world);
    while base_generation(&world) == older {
        (20..90).for_each(|object| world.append(object, 10));
        world.checkpoint().expect("succeeds");
    }
    evict_all(&mut world);
    assert_eq!((world.store.residence(5), world.store.residence(6)), (Residence::Stored, Residence::Stored));
    assert!(stale.iter().all(|found| !world.store.admit(found)), "a lookup from an older base file should be rejected");
    world.check_payload();
    // With the current base, admitting twice is harmless.
    world.store.evict(5);
    let found = world.store.lookup().find(&[5]).expect("succeeds");
    assert!(world.store.admit(&found[0]) && !world.store.admit(&found[0]));
    world.append(5, 10);
    assert!(!world.store.admit(&found[0]), "it is in memory, and newer");
    world.remove(5);
    assert!(!world.store.admit(&found[0]), "a stale lookup should not revive a removed object");
    assert_eq!(world.store.residence(5), Residence::Absent);
}

/// The index's in-memory filters have false positives. One lookup must establish that such a key is absent.
#[test]
fn false_positive_is_absent_after_lookup() {
    let mut world = World::new(&new_disk(1), small());
    (0..100).for_each(|object| world.append(object * 200, 10));
    world.checkpoint().expect("a fold");
    let seeming = (1..20_000).step_by(2).find(|key| world.store.residence(*key) == Residence::Stored);
    let seeming = seeming.expect("some key should be a false positive");
    let found = world.store.lookup().find(&[seeming]).expect("succeeds");
    assert!(found[0].state().is_none() && world.store.admit(&found[0]));
    assert_eq!(world.store.residence(seeming), Residence::Absent);
    world.append(seeming, 10);
    world.checkpoint().expect("succeeds");
    world.check_payload();
}

#[test]
#[should_panic(expected = "object 5 is on disk and was not looked up")]
fn evicted_object_is_not_appended_to_as_new() {
    let mut world = rewritten_base(&new_disk(1));
    evict_all(&mut world);
    let source = world.log.append(vec![0; 10]);
    world.store.append(5, 0, source, 0..10);
}

/// For a bit flip anywhere in the base, a lookup returns the right result or an error with the position.
#[test]
fn corrupt_base_never_yields_wrong_data() {
    let disk = new_disk(1);
    let mut world = rewritten_base(&disk);
    evict_all(&mut world);
    let (path, lookup) = (base(&disk), world.store.lookup());
    let sound = lookup.find(&(0..100).collect::<Vec<_>>()).expect("succeeds");
    let length = disk.open(&path, OpenMode::Read).and_then(|file| file.length()).expect("length");
    let mut refused = 0;
    for offset in (0..length).step_by(61) {
        disk.flip_bit(&path, offset).expect("a byte");
        let bit_before = refused;
        for (object, sound) in (0..100u64).zip(&sound) {
            match lookup.find(&[object]) {
                Ok(found) => assert_eq!(&found[0], sound, "byte {offset}"),
                Err(LookupError::Damaged { path: at, position, .. }) => {
                    assert!(at == path && position <= offset, "byte {offset}: {position}");
                    refused += 1;
                }
                Err(other) => panic!("byte {offset}: {other}"),
            }
        }
        let hit = refused - bit_before;
        assert!(hit < 60, "byte {offset}: the objects of other blocks are found, {hit} were not");
        restore(&disk, &path, offset);
    }
    assert!(refused > 0);
    assert_eq!(lookup.find(&(0..100).collect::<Vec<_>>()).expect("sound again"), sound);
    disk.fail_next(Operation::Read, "index-");
    assert!(matches!(lookup.find(&[5]), Err(LookupError::Io { .. })));
}

/// Undoes a bit flip at `offset` by trying each of the eight bits until the store opens.
fn restore(disk: &SimDisk, path: &Path, offset: u64) {
    let file = disk.open(path, OpenMode::Write).expect("open");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    let corrupt = byte[0];
    let sound = |disk: &SimDisk| {
        let opened = Store::opening(Arc::new(disk.clone()), Path::new(DIRECTORY), owner(), small());
        opened.is_ok_and(|opening| opening.load(&mut |_| Ok(Keep::Stored)).is_ok())
    };
    for bit in 0..8 {
        file.write_at(&[corrupt ^ 1 << bit], offset).expect("write");
        let fork = disk.fork(offset);
        if sound(&fork) {
            return;
        }
    }
    panic!("no bit flip in byte {offset} repairs the file");
}

/// Files whose live payload belongs to evicted objects must be compacted too.
#[test]
fn evicted_objects_are_compacted() {
    let disk = new_disk(1);
    let mut world = World::new(&disk, small());
    (0..90).for_each(|object| world.append(object, 20_000));
    world.checkpoint().expect("succeeds");
    (0..90).filter(|object| object % 3 != 0).for_each(|object| world.remove(object));
    // After a fold, every object can be evicted.
    (100..200).for_each(|object| world.append(object, 1));
    world.checkpoint().expect("succeeds");
    let before = world.store.status();
    let (mut copied, mut rounds) = (0, 0);
    while world.store.compaction_due() {
        for object in 0..200 {
            world.store.evict(object);
        }
        assert_eq!(world.store.resident().0, 0, "the index has the latest state of everything");
        copied += world.compact(100_000).expect("succeeds");
        rounds += 1;
        assert!(rounds < 100, "compaction does not finish");
    }
    let after = world.store.status();
    assert!(copied > 400_000, "{copied} bytes copied");
    assert_eq!(after.stored_bytes, before.stored_bytes);
    assert!(after.file_bytes < before.file_bytes * 2 / 3, "{before:?} {after:?}");
    let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
    assert_eq!(names.len() as u64, after.files + 1, "{names:?}");
    world.check_payload();
    world.log.free_all();
    disk.power_loss();
    let mut world = world.reopen().expect("succeeds");
    assert_eq!(world.store.status().stored_bytes, after.stored_bytes);
    world.check_payload();
}

/// Objects may be loaded, changed and removed while the checkpoint thread moves their payload.
#[test]
fn objects_changed_during_a_sweep_keep_their_bytes() {
    for (seed, fails) in (0..40).map(|seed| (seed, seed % 4 == 3)) {
        let disk = new_disk(seed);
        let mut world = World::new(&disk, small());
        (0..30).for_each(|object| world.append(object, 20_000));
        (100..180).for_each(|object| world.append(object, 1));
        world.checkpoint().expect("a fold");
        (0..30).filter(|object| object % 3 != 0).for_each(|object| world.remove(object));
        world.checkpoint().expect("succeeds");
        for object in 0..30 {
            world.store.evict(object);
        }
        let before = world.store.lookup().find(&[0, 3, 6, 9]).expect("succeeds");
        let checkpoint = world.begin_compaction(1 << 20);
        let mut random = SplitMix::new(seed);
        for object in (0..30).step_by(3) {
            match random.next_u64() % 6 {
                0 => world.append(object, 500),
                1 => world.remove(object),
                2 => world.release(object, 700),
                3 => (world.remove(object), world.append(object, 70)).1,
                4 => world.ensure_resident(object).expect("succeeds"),
                _ => {}
            }
        }
        if fails {
            disk.fail_next(Operation::Sync, "index-");
        }
        let result = checkpoint.run(&*world.log);
        assert_eq!(world.end(result).is_err(), fails, "seed {seed}");
        if !fails {
            assert!(before.iter().all(|found| !world.store.admit(found)), "the results predate the index");
        }
        world.check_payload();
        world.checkpoint().expect("succeeds");
        world.compact_all();
        world.check_payload();
        world.log.free_all();
        let stored = world.store.status().stored_bytes;
        let mut world = world.reopen().expect("succeeds");
        assert_eq!(
            world.store.status().stored_bytes,
            stored,
            "seed {seed}: stored bytes should be the same after a restart"
        );
        world.check_payload();
    }
}

#[test]
fn scrub_result_does_not_depend_on_residence() {
    let disk = new_disk(1);
    let mut world = rewritten_base(&disk);
    evict_all(&mut world);
    disk.flip_bit(&Path::new(DIRECTORY).join("data-00000001"), 4096 + 40).expect("a byte of object 0");
    let (mut faults, mut cursor, mut payload) = (Vec::new(), Some(Default::default()), 0);
    while let Some(from) = cursor {
        let scrubbed = world.reader.scrub(&world.store.plan_scrub(from, 500), &mut |_| true, &mut faults);
        cursor = scrubbed.next;
        payload += scrubbed.payload_bytes;
    }
    assert_eq!(payload, world.store.status().stored_bytes);
    assert!(matches!(&faults[..], [fault] if matches!(fault.object, Some((0, _)))), "{faults:?}");
}

/// One object with records in several blocks, beside others.
#[test]
fn an_object_larger_than_a_block_is_found_whole() {
    let disk = new_disk(1);
    let options = Options { index_block_bytes: 64, ..small() };
    let mut world = World::new(&disk, options);
    for round in 0..60 {
        world.append(5, 60_000);
        world.append(round % 4, 10);
        world.checkpoint().expect("succeeds");
    }
    (100..180).for_each(|object| world.append(object, 1));
    world.checkpoint().expect("a fold");
    world.store.evict(5);
    assert_eq!(world.store.residence(5), Residence::Stored);
    let end = world.model.objects[&5].end;
    let bytes = world.read(5, end - 100, 100).expect("succeeds");
    assert_eq!(bytes, payload(5 ^ world.model.objects[&5].salt << 8, end - 100..end));
    world.check_payload();
}
