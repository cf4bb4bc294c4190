//! Tests offloading data files to an object store and reading them there, also when it fails or is absent.
//!
//! To *recall* a file is to download it again, and to *erase* it is to delete its object. A *marker* is the local file
//! that names the object. A *generation* identifies a data directory, and changes when a backup is restored.

use crate::object_stores::{FakeObjectStore, GENERATION, Injected, corrupt_byte, create_folder, folder, names, with};
use crate::world::{DIRECTORY, World, disk as new_disk};
use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_disk::{Disk, SimDisk};
use highwater_store::{DataFault, Erased, GenerationId, MoveError, OpenError, ReadError};
use std::path::Path;
use std::sync::Arc;

/// Five objects in several 256 KiB files, of which the last is active.
fn filled(disk: &SimDisk, options: highwater_store::Options) -> World {
    let mut world = World::new(disk, options);
    for _ in 0..3 {
        (0..5).for_each(|object| world.append(object, 70_000));
        world.checkpoint().expect("succeeds");
    }
    world
}

fn local_files(disk: &SimDisk) -> Vec<String> {
    let names = disk.list(Path::new(DIRECTORY)).expect("a folder");
    names.into_iter().filter(|name| name.starts_with("data-") && !name.contains('.')).collect()
}

#[test]
fn offloaded_file_is_readable_across_a_restart() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    let before = (local_files(&disk).len(), world.store.plan_cold());
    assert!(before.0 > 3 && before.1.cold_files == 0, "{before:?}");
    let moved = world.move_all().expect("a sound object store");
    assert_eq!(moved, before.1.candidates.len());
    assert_eq!(local_files(&disk).len(), before.0 - moved, "offloaded files should be removed locally");
    let plan = world.store.plan_cold();
    assert_eq!((plan.cold_files, plan.candidates.len()), (moved as u64, 0));
    assert_eq!(plan.cold_bytes + plan.local_bytes, before.1.local_bytes);
    assert_eq!(fake.objects().values().map(|object| object.len() as u64).sum::<u64>(), plan.cold_bytes);
    world.check_payload();
    let mut world = world.reopen().expect("succeeds");
    assert_eq!(world.store.plan_cold(), plan);
    assert_eq!(world.store.status().file_bytes, before.1.local_bytes);
    // New appends must not go to an offloaded file.
    (0..5).for_each(|object| world.append(object, 30));
    world.checkpoint().expect("succeeds");
    world.reopen().expect("succeeds").check_payload();
}

#[test]
fn failed_upload_verification_keeps_the_local_file() {
    for injected in [
        Injected::Down,
        Injected::Loses,
        Injected::Truncates,
        Injected::Flips,
        Injected::ShortRead,
        Injected::BreaksOff,
    ] {
        let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
        let mut world = filled(&disk, with(fake.clone()));
        let (before, plan) = (local_files(&disk), world.store.plan_cold());
        fake.set(injected);
        let error = world.move_all().expect_err("verification should detect the fault");
        assert!(matches!(error, MoveError::Tier { .. } | MoveError::Differs(_)), "{injected:?}: {error}");
        assert_eq!((local_files(&disk), world.store.plan_cold()), (before, plan), "{injected:?}");
        world.check_payload();
        let mut world = world.reopen().expect("succeeds");
        fake.set(Injected::Nothing);
        assert!(world.move_all().expect("sound again") > 0);
        world.check_payload();
        // The attempt that failed left no object under another name.
        let plan = world.store.plan_cold();
        assert_eq!(fake.objects().len() as u64, plan.cold_files, "{injected:?}");
    }
}

#[test]
fn store_works_while_object_store_is_down() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    // Small trailing extents, which a later checkpoint would merge, are offloaded with their files.
    (20..60).for_each(|object| world.append(object, 900));
    world.checkpoint().expect("succeeds");
    world.append(9, 250_000);
    world.checkpoint().expect("succeeds");
    world.move_all().expect("succeeds");
    fake.set(Injected::Down);
    let mut world = world.reopen_unchecked();
    (20..60).for_each(|object| world.append(object, 50));
    world.append(9, 1000);
    world.checkpoint().expect("a checkpoint does not call the object store");
    world.remove(0);
    (1..4).for_each(|object| world.release(object, 900));
    world.compact_all();
    let refused = world.read(1, 200_000, 10).expect_err("the data is in the object store");
    match refused {
        ReadError::Unreachable { object, why } => {
            assert!(object.starts_with("fake://bucket/life-0000000000000007/g3/data-0000000"), "{object}");
            assert_eq!(why, "connection refused");
        }
        other => panic!("{other}"),
    }
    let plan = world.plan(1, 200_000, 10);
    assert!(world.reader.reads_object_store(&plan));
    let end = world.model.objects[&9].end;
    let plan = world.plan(9, end - 1000, 1000);
    assert!(!world.reader.reads_object_store(&plan));
    world.read(9, end - 1000, 1000).expect("the data is on the disk");
    fake.set(Injected::Nothing);
    world.check_payload();
    world.reopen().expect("succeeds").check_payload();
}

#[test]
fn missing_truncated_or_altered_object_is_corruption() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    world.move_all().expect("succeeds");
    let (first, sound) = fake.objects().first_key_value().map(|(n, o)| (n.clone(), o.clone())).expect("it moved");
    for (fault, altered) in [
        (DataFault::Missing, None),
        (DataFault::Short, Some(sound[..5000].to_vec())),
        (DataFault::Checksum, Some([&sound[..9000], &[0xa5; 16], &sound[9016..]].concat())),
        (DataFault::Misplaced, None),
    ] {
        match (fault, altered) {
            (DataFault::Misplaced, _) => {
                let other = fake.objects().values().nth(1).expect("several moved").clone();
                fake.objects().insert(first.clone(), other);
            }
            (_, Some(altered)) => drop(fake.objects().insert(first.clone(), altered)),
            (_, None) => drop(fake.objects().remove(&first)),
        }
        let found = (0..5).find_map(|object| world.read(object, object % 3 * 1000, 70_000).err());
        match found {
            Some(ReadError::Damaged { path, fault: found, .. }) => {
                assert_eq!((path.display().to_string(), found), (format!("fake://bucket/{first}"), fault));
            }
            other => panic!("{fault:?}: {other:?}"),
        }
        let (_, scrubbed) = crate::scrub::scrub(&world, 1 << 20);
        assert!(!scrubbed.is_empty() && scrubbed.iter().all(|found| world.store.has_object(&found.path)), "{fault:?}");
    }
    fake.objects().insert(first, sound);
    assert_eq!(crate::scrub::scrub(&world, 1 << 20).1, []);
    world.check_payload();
}

#[test]
fn missing_root_directory_is_unreachable_and_not_created() {
    let disk = new_disk(1);
    let mut world = filled(&disk, folder(&disk));
    assert!(matches!(world.move_all(), Err(MoveError::Tier { .. })));
    assert!(names(&disk).is_empty(), "nothing should be written without the root directory");
    create_folder(&disk);
    assert!(world.move_all().expect("succeeds") > 2);
    world.check_payload();
    let away = new_disk(2);
    let error = highwater_store::ColdTier::read(
        &highwater_store::Folder::new(Arc::new(away), "/unmounted"),
        "life-1/g3/data-00000001-1",
        0,
        10,
    );
    assert!(matches!(error, Err(highwater_store::ColdError::Unreachable(_))), "{error:?}");
}

#[test]
fn mostly_dead_file_is_recalled_and_compacted() {
    let disk = new_disk(1);
    create_folder(&disk);
    let mut world = filled(&disk, folder(&disk));
    world.move_all().expect("succeeds");
    let objects = names(&disk).len();
    (0..4).for_each(|object| world.release(object, 999));
    (0..4).for_each(|object| world.append(object, 10));
    world.checkpoint().expect("succeeds");
    world.compact_all();
    let plan = world.store.plan_cold();
    assert!(
        !plan.recalls.is_empty() && !world.store.compaction_due(),
        "offloaded files need a recall before compaction: {plan:?}"
    );
    assert_eq!(world.recall_all().expect("succeeds"), plan.recalls.len());
    world.check_payload();
    assert!(world.store.compaction_due(), "recalled files should be due for compaction");
    assert!(world.compact_all() > 0);
    world.erase_all().expect("succeeds");
    assert!(names(&disk).len() < objects, "{:?}", names(&disk));
    assert_eq!(names(&disk).len() as u64, world.store.plan_cold().cold_files);
    world.check_payload();
    (0..5).for_each(|object| world.remove(object));
    world.checkpoint().expect("succeeds");
    world.erase_all().expect("succeeds");
    assert!(names(&disk).is_empty(), "{:?}", names(&disk));
    let left = disk.list(Path::new(DIRECTORY)).expect("a folder");
    assert!(!left.iter().any(|name| name.ends_with(".cold")), "{left:?}");
}

#[test]
fn object_is_erased_only_when_unreferenced_and_unpinned() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    world.move_all().expect("succeeds");
    let before = fake.objects().len();
    (0..5).for_each(|object| world.remove(object));
    assert_eq!(world.store.plan_cold().erasable, [], "the index on disk still names them");
    let pin = world.store.pin().expect("no checkpoint is running");
    world.checkpoint().expect("succeeds");
    assert_eq!(world.store.plan_cold().erasable, [], "they are being copied");
    let name = pin.files().iter().find(|file| file.name.starts_with("data-")).expect("a data file");
    assert_eq!(pin.read(&name.name, 0, 6).expect("readable"), &b"HWDATA"[..], "a pin should read offloaded files");
    drop(pin);
    assert_eq!(world.store.plan_cold().erasable.len(), before);
    fake.set(Injected::Down);
    assert!(world.erase_all().is_err());
    let world = world.reopen().expect("succeeds");
    fake.set(Injected::Nothing);
    assert_eq!(world.erase_all().expect("succeeds"), before, "pending erasures should survive a restart");
    assert!(fake.objects().is_empty());
    assert_eq!(world.reopen().expect("succeeds").store.plan_cold().erasable, []);
}

/// Two generations share one object store: a backup was restored while the original may still run.
#[test]
fn generation_never_changes_objects_of_another() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    let first = world.store.plan_cold().candidates[0].file;
    world.move_one(first, GENERATION, 1).expect("succeeds");
    // Take the backup here. The original then offloads more.
    let copy = disk.fork(9);
    world.move_all().expect("succeeds");
    let newer = fake.objects().clone();
    let open = |options| World::open(Arc::new(copy.clone()), options, world.log.clone(), world.commands.clone());
    let mut older = open(with(fake.clone())).expect("succeeds");
    older.check_payload();
    let generation = GenerationId(8);
    for candidate in older.store.plan_cold().candidates {
        older.move_one(candidate.file, generation, 2).expect("succeeds").expect("moved");
    }
    (0..5).for_each(|object| older.remove(object));
    older.checkpoint().expect("succeeds");
    let mut left = 0;
    for file in older.store.plan_cold().erasable {
        left += usize::from(older.reader.erase(file, generation).expect("succeeds") == Erased::Left);
    }
    assert_eq!(left, 1, "the shared object belongs to the newer generation");
    assert_eq!(*fake.objects(), newer, "only the newer generation's objects remain, unchanged");
    world.check_payload();
}

/// As above, but the restore was not declared, so the generation is the same.
#[test]
fn undetected_rollback_overwrites_no_object() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let world = filled(&disk, with(fake.clone()));
    let copy = disk.fork(9);
    world.move_all().expect("succeeds");
    let newer = fake.objects().clone();
    let open = World::open(Arc::new(copy), with(fake.clone()), world.log.clone(), world.commands.clone());
    let older = open.expect("succeeds");
    for candidate in older.store.plan_cold().candidates {
        older.move_one(candidate.file, GENERATION, 9).expect("succeeds");
    }
    assert!(newer.iter().all(|(name, object)| fake.objects().get(name) == Some(object)));
    assert_eq!(fake.objects().len(), 2 * newer.len());
}

#[test]
fn corrupt_file_is_not_offloaded() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let world = filled(&disk, with(fake.clone()));
    let file = world.store.plan_cold().candidates[0].file;
    corrupt_byte(&disk, &Path::new(DIRECTORY).join(format!("data-{file:08x}")), 9000);
    let error = world.move_one(file, GENERATION, 1).expect_err("its blocks are verified first");
    assert!(matches!(error, MoveError::Damaged { position: 4096, .. }), "{error}");
    assert!(fake.objects().is_empty());
    assert!(!disk.list(Path::new(DIRECTORY)).expect("a folder").iter().any(|name| name.ends_with(".cold")));
}

#[test]
fn file_with_torn_tail_is_offloaded() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = filled(&disk, with(fake.clone()));
    let candidate = world.store.plan_cold().candidates[0];
    let path = Path::new(DIRECTORY).join(format!("data-{:08x}", candidate.file));
    let end = disk.files().into_iter().find(|(name, _)| *name == path).expect("there").1.len() as u64;
    corrupt_byte(&disk, &path, end.next_multiple_of(4096));
    assert!(world.move_one(candidate.file, GENERATION, 1).expect("succeeds").is_some());
    world.check_payload();
}

#[test]
fn open_needs_object_store_and_valid_markers() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let world = filled(&disk, with(fake.clone()));
    let moved = world.move_all().expect("succeeds");
    let open = |disk: &SimDisk, options| {
        World::open(Arc::new(disk.clone()), options, world.log.clone(), world.commands.clone()).err()
    };
    let error = open(&disk, crate::world::small());
    assert!(matches!(error, Some(OpenError::NoObjectStore { files, .. }) if files == moved), "{error:?}");
    let marker = disk.list(Path::new(DIRECTORY)).expect("a folder").into_iter().find(|name| name.ends_with(".cold"));
    let marker = Path::new(DIRECTORY).join(marker.expect("it moved"));
    let corrupt = disk.fork(1);
    corrupt_byte(&corrupt, &marker, 30);
    let error = open(&corrupt, with(fake.clone()));
    assert!(matches!(&error, Some(OpenError::Damaged { path, .. }) if *path == marker), "{error:?}");
    let later = disk.fork(1);
    later.open(&marker, highwater_disk::OpenMode::Write).expect("there").write_at(&[2], 8).expect("write");
    let error = open(&later, with(fake.clone()));
    assert!(matches!(&error, Some(OpenError::Version { path, version: 2 }) if *path == marker), "{error:?}");
}

/// The newest remaining file is offloaded, so it must not become the active file.
#[test]
fn offloaded_file_is_not_appended_to_after_restart() {
    let (disk, fake) = (new_disk(1), Arc::new(FakeObjectStore::default()));
    let mut world = World::new(&disk, with(fake.clone()));
    world.append(1, 300_000);
    world.checkpoint().expect("succeeds");
    world.append(2, 250_000);
    world.checkpoint().expect("succeeds");
    world.move_all().expect("succeeds");
    world.remove(2);
    world.checkpoint().expect("succeeds");
    let mut world = world.reopen().expect("succeeds");
    world.erase_all().expect("succeeds");
    for round in 0..4 {
        world.append(1, 20);
        world.append(3, 100);
        world.checkpoint().unwrap_or_else(|error| panic!("round {round}: {error}"));
        world.check_payload();
    }
    world.reopen().expect("succeeds").check_payload();
}

/// Random operations, restarts and power losses, with an object store that sometimes fails.
#[test]
fn random_offloading_loses_nothing_and_leaves_no_orphan() {
    for seed in 0..8 {
        let (mut random, disk) = (SplitMix::new(seed), new_disk(seed));
        let fake = Arc::new(FakeObjectStore::default());
        let mut world = World::new(&disk, with(fake.clone()));
        for step in 0..100 {
            let object = random.next_u64() % 6;
            let injected = [Injected::Down, Injected::Flips, Injected::Truncates, Injected::BreaksOff, Injected::Loses];
            match random.next_u64() % 16 {
                0..6 => world.append(object, 1 + random.next_u64() % 60_000),
                6 => world.release(object, random.next_u64() % 1001),
                7 if world.model.objects.contains_key(&object) => world.remove(object),
                8 | 9 => world.checkpoint().expect("succeeds"),
                10 => drop(world.compact(200_000).expect("succeeds")),
                11 | 12 => {
                    fake.set(injected[random.next_u64() as usize % 5]);
                    // What fails now is tried again later.
                    drop((world.move_all(), world.recall_all(), world.erase_all()));
                    fake.set(Injected::Nothing);
                }
                13 => drop((world.move_all(), world.recall_all(), world.erase_all())),
                14 => {
                    disk.power_loss();
                    world = world.reopen().unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
                }
                _ => world.check_payload(),
            }
        }
        world.checkpoint().expect("succeeds");
        world.check_payload();
        world.recall_all().expect("succeeds");
        world.compact_all();
        world.checkpoint().expect("succeeds");
        world.move_all().expect("succeeds");
        world.erase_all().expect("succeeds");
        let plan = world.store.plan_cold();
        let held: Vec<_> = fake.objects().keys().cloned().collect();
        // The objects of recalled files stay until those files are deleted.
        assert!(held.len() as u64 >= plan.cold_files, "seed {seed}");
        for object in 0..6 {
            if world.model.objects.contains_key(&object) {
                world.remove(object);
            }
        }
        world.checkpoint().expect("succeeds");
        world.erase_all().expect("succeeds");
        assert!(fake.objects().is_empty(), "seed {seed}: {:?}", fake.objects().keys());
        assert!(fake.written.lock().expect("no test panics with it").len() > 1, "seed {seed} moved something");
    }
}
