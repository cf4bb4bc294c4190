//! A mirror follows two replicas in turn, which checkpoint and compact at different times.

use crate::world::{DIRECTORY, World, disk, owner, small};
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use highwater_store::mirror::{Source, StoreMirror, TailLimits};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

const FILE_BYTES: u64 = 300 << 10;

struct Copy {
    mirror: StoreMirror,
    files: BTreeMap<String, Vec<u8>>,
    limits: TailLimits,
}

impl Copy {
    fn new() -> Self {
        Self { mirror: StoreMirror::new(owner(), FILE_BYTES), files: BTreeMap::new(), limits: TailLimits::default() }
    }

    fn merging(batch_bytes: u64, batches: usize) -> Self {
        Self { limits: TailLimits { batch_bytes, batches }, ..Self::new() }
    }

    /// Fails after `appends_max` appends. Returns the bytes written to data files.
    fn follow(&mut self, replica: &mut World, mut appends_max: u64) -> io::Result<usize> {
        replica.checkpoint().expect("an intact store");
        let pin = replica.store.pin().expect("an intact store");
        let files = pin.files().iter().map(|file| (file.name.clone(), file.bytes)).collect();
        let source = Source { files, read: &|name, offset, length| pin.read(name, offset, length) };
        let changes = self.mirror.read_changes(&source)?;
        self.mirror.set_lengths(&|name| self.files.get(name).map_or(0, |bytes| bytes.len() as u64));
        let mut written = 0;
        self.mirror.update_merging(changes, &source, self.limits, &mut |name, position, bytes| {
            appends_max = appends_max.checked_sub(1).ok_or(io::ErrorKind::TimedOut)?;
            written += if name.starts_with("data-") { bytes.len() } else { 0 };
            let file = self.files.entry(name.to_owned()).or_default();
            let is_merge = position < file.len() as u64 && self.limits.batch_bytes > 0;
            assert!(position == file.len() as u64 || is_merge, "{name} at {position}");
            file.truncate(position as usize);
            file.extend(bytes);
            Ok(())
        })?;
        let names = self.mirror.file_names();
        self.files.retain(|name, _| names.contains(name));
        Ok(written)
    }

    fn reload(&mut self) {
        let files = self.files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect();
        let read =
            |name: &str, at, length| Ok(Bytes::copy_from_slice(&self.files[name][at as usize..][..length as usize]));
        self.mirror = StoreMirror::load(owner(), FILE_BYTES, &Source { files, read: &read }).expect("an intact store");
    }

    /// Opens its files as a store, which compares every state and byte with the model.
    fn open(&self, like: &World) -> World {
        let disk = disk(1);
        create_directory_durably(&disk, Path::new(DIRECTORY)).expect("an intact store");
        for (name, bytes) in &self.files {
            disk.open(&Path::new(DIRECTORY).join(name), OpenMode::Create)
                .expect("an intact store")
                .write_at(bytes, 0)
                .expect("an intact store");
        }
        let (_, loaded) = highwater_store::Store::open(Arc::new(disk.clone()), Path::new(DIRECTORY), owner(), small())
            .expect("an intact store");
        assert_eq!(loaded.applied, like.commands.len() as u64);
        World::open(Arc::new(disk), small(), like.log.clone(), like.commands.clone()).expect("an intact store")
    }
}

#[test]
fn a_mirror_equals_whichever_replica_it_follows() {
    let seeds = std::env::var("HIGHWATER_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut random = SplitMix::new(seed);
        let mut replicas = [1, 2].map(|seed| World::new(&disk(seed), small()));
        let mut copy = if seed % 4 == 0 { Copy::new() } else { Copy::merging(200_000, 1 + seed as usize % 4) };
        let mut keys = [0, 1, 2];
        for _ in 0..40 {
            for _ in 0..random.below(6) {
                let key = &mut keys[random.below(3) as usize];
                let (step, part) = (random.below(12), random.below(1_001));
                for replica in &mut replicas {
                    match step {
                        0 => replica.remove(*key),
                        1 | 2 => replica.release(*key, part),
                        3 => replica.release_range(*key, part / 4..(800 + part / 2).min(1_000)),
                        4..7 => replica.append(*key, 1 + part * 150),
                        _ => replica.append(*key, 1 + part * 5),
                    }
                    if random.below(3) == 0 {
                        replica.compact(200_000).unwrap();
                    }
                }
                *key += if step == 0 { 3 } else { 0 };
            }
            match random.below(10) {
                0 | 1 => {
                    replicas.reverse();
                    copy.mirror.change_source();
                }
                2 => drop(copy.follow(&mut replicas[0], random.below(4))),
                3 if !copy.files.is_empty() => copy.reload(),
                4 if !copy.files.is_empty() => {
                    let index = random.below(copy.files.len() as u64) as usize;
                    let file = copy.files.values_mut().nth(index).unwrap();
                    file.truncate(random.below(file.len() as u64) as usize);
                }
                _ => {}
            }
            copy.follow(&mut replicas[0], u64::MAX).unwrap();
            let mut restored = copy.open(&replicas[0]);
            keys.iter().for_each(|key| restored.append(*key, 10));
            restored.compact(u64::MAX).unwrap();
            restored.check_payload();
        }
    }
}

#[test]
fn another_replica_adds_only_what_was_corrupt_in_the_first() {
    let disks = [disk(1), disk(2)];
    let [mut first, mut second] = disks.each_ref().map(|disk| World::new(disk, small()));
    for key in [1, 2, 1, 2] {
        first.append(key, 100_000);
        second.append(key, 100_000);
        second.checkpoint().unwrap();
    }
    first.checkpoint().unwrap();
    disks[0].flip_bit(&Path::new(DIRECTORY).join("data-00000001"), 5_000).unwrap();
    let mut copy = Copy::new();
    copy.follow(&mut first, u64::MAX).unwrap();
    copy.reload();
    assert_eq!(copy.mirror.lost_bytes(), 65_504);
    assert_eq!(copy.follow(&mut second, u64::MAX).unwrap(), 64 << 10);
    copy.reload();
    assert_eq!((copy.follow(&mut first, u64::MAX).unwrap(), copy.mirror.lost_bytes()), (0, 0));
    copy.open(&second);
}

#[test]
fn a_key_that_is_removed_and_used_again_keeps_no_old_bytes() {
    let mut replica = World::new(&disk(1), small());
    let mut copy = Copy::new();
    for _ in 0..2 {
        replica.remove(1);
        replica.append(1, 100);
        copy.follow(&mut replica, u64::MAX).unwrap();
        copy.open(&replica);
    }
}

#[test]
fn small_appends_are_copied_few_times_and_leave_a_short_index() {
    const APPENDS: u64 = 200;
    let mut replica = World::new(&disk(1), small());
    let mut copy = Copy::new();
    let mut written = 0;
    for _ in 0..APPENDS {
        replica.append(1, 200);
        written += copy.follow(&mut replica, u64::MAX).unwrap() as u64;
        let (_, index) = copy.files.last_key_value().unwrap();
        assert!(index.len() < 1 << 10, "{}", index.len());
    }
    assert!(written < 4 * 200 * APPENDS, "{written}");
    copy.open(&replica);
}

#[test]
fn merging_the_tail_leaves_few_blocks_and_no_dead_bytes() {
    const APPENDS: u64 = 150;
    // With many objects the index grows by deltas, which must describe the moved extents too.
    for idle_objects in [0, 200] {
        let mut replica = World::new(&disk(1), small());
        let mut copy = Copy::merging(128 << 10, 32);
        for key in 0..idle_objects {
            replica.append(10 + key, 1);
        }
        for round in 0..APPENDS {
            replica.append(1, 200);
            // Merges also move an object that no longer changes.
            if round < 5 {
                replica.append(2, 200);
            }
            copy.follow(&mut replica, u64::MAX).unwrap();
            if round % 10 == 0 {
                copy.open(&replica);
            }
        }
        let (_, data) = copy.files.first_key_value().unwrap();
        let needed_bytes = 4_096 + (APPENDS + 5) * 200 + idle_objects * 33;
        assert!(data.len() as u64 <= needed_bytes + 32 * 32, "{}", data.len());
        copy.open(&replica).check_payload();
    }
}

#[test]
fn a_mirror_and_its_source_keep_only_the_blocks_around_a_released_range() {
    let mut replica = World::new(&disk(1), small());
    let mut copy = Copy::new();
    for _ in 0..8 {
        replica.append(1, 250_000);
    }
    copy.follow(&mut replica, u64::MAX).unwrap();
    // As under a retention policy with forks, each of which holds a little of every long extent.
    for part in (0..1_000).step_by(250) {
        replica.release_range(1, part + 1..part + 249);
    }
    for _ in 0..8 {
        replica.compact(u64::MAX).unwrap();
        copy.mirror.close_file();
        copy.follow(&mut replica, u64::MAX).unwrap();
    }
    let blocks_bytes = 5 * 65_504;
    assert!(replica.store.status().stored_bytes <= blocks_bytes, "{:?}", replica.store.status());
    // The mirror's blocks begin at other offsets, so it may need two for each of the source's.
    let mirrored = copy.open(&replica).store.status();
    assert!(mirrored.stored_bytes <= 2 * blocks_bytes, "{mirrored:?}");
    replica.reopen().unwrap().check_payload();
}
