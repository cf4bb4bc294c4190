//! Files of the current format version open, and older versions are rejected.

use crate::world::{DIRECTORY, World, disk as new_disk, small};
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_store::OpenError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The script that produced the golden files.
fn run_script(disk: &SimDisk) -> World {
    let mut world = World::new(disk, small());
    world.append(1, 70_000);
    world.append(2, 20);
    world.append(5, 3);
    world.checkpoint().expect("succeeds");
    world.remove(5);
    world.release(1, 950);
    world.append(2, 30);
    world.append(4, 5000);
    world.checkpoint().expect("succeeds");
    // A base of several blocks, followed by a delta.
    (10..80).for_each(|object| world.append(object, 20));
    world.checkpoint().expect("succeeds");
    world.remove(10);
    world.append(11, 30);
    world.checkpoint().expect("succeeds");
    world
}

fn golden(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(version)
}

const FILES: [&str; 2] = ["data-00000001", "index-0000000000000002"];

const BEFORE: &str = "index-0000000000000001";

#[test]
fn version_3_golden_files_open() {
    let today = run_script(&new_disk(0));
    let disk = new_disk(0);
    disk.create_directory(Path::new(DIRECTORY)).expect("create");
    for name in FILES {
        let bytes = std::fs::read(golden("v3").join(name)).expect("a golden file");
        let file = disk.open(&Path::new(DIRECTORY).join(name), OpenMode::CreateNew).expect("create");
        file.write_at(&bytes, 0).expect("write");
    }
    let mut world = World::open(Arc::new(disk), small(), today.log, today.commands).expect("version 3");
    assert_eq!(world.store.status().checkpoint, 4);
    world.check_payload();
}

/// No release wrote these versions, so they are not supported.
#[test]
fn index_versions_1_and_2_are_rejected() {
    for before in [1, 2] {
        let disk = new_disk(0);
        disk.create_directory(Path::new(DIRECTORY)).expect("create");
        let bytes = std::fs::read(golden(&format!("v{before}")).join(BEFORE)).expect("a golden file");
        let file = disk.open(&Path::new(DIRECTORY).join(BEFORE), OpenMode::CreateNew).expect("create");
        file.write_at(&bytes, 0).expect("write");
        let error = World::open(Arc::new(disk), small(), Arc::default(), Vec::new()).err().expect("refused");
        assert!(matches!(error, OpenError::Version { version, .. } if version == before), "{error}");
    }
}

/// Fails if the format changes without a new version. For a new version, copy the golden files from the directory that
/// the failure message names.
#[test]
fn output_matches_version_3_golden_files() {
    let disk = new_disk(0);
    run_script(&disk);
    let made = Path::new(env!("CARGO_TARGET_TMPDIR")).join("store-golden");
    std::fs::create_dir_all(&made).expect("create");
    for name in FILES {
        let file = disk.open(&Path::new(DIRECTORY).join(name), OpenMode::Read).expect("open");
        let mut bytes = vec![0; file.length().expect("length") as usize];
        file.read_exact_at(&mut bytes, 0).expect("read");
        std::fs::write(made.join(name), &bytes).expect("write");
    }
    for name in FILES {
        let read = |folder: PathBuf| std::fs::read(folder.join(name)).unwrap_or_default();
        assert!(read(golden("v3")) == read(made.clone()), "{name} differs; today's is in {}", made.display());
    }
}
