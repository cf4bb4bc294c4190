//! Tests the restore marker, by which an operator declares that a data directory was restored from a backup, and the
//! identity file (named `place` on disk), which detects an undeclared copy.
//!
//! After a declared restore the server starts a new *history*: every stream gets a new incarnation ID. The marker holds
//! a random number, its *nonce*, so that two restores of one backup get different histories.

use super::*;
use highwater_base::random::SplitMix;
use highwater_disk::{OsDisk, SimDisk};

const DATA: &str = "/data";

/// A directory in memory as a server leaves it.
fn directory() -> SimDisk {
    let disk = SimDisk::new(1);
    disk.create_directory(Path::new(DATA)).expect("made");
    let cluster = ClusterFile { bootstrapped: true, ..ClusterFile::draw(4, &mut SplitMix::new(1)) };
    cluster.write(&disk, Path::new(DATA)).expect("written");
    disk
}

#[test]
fn marker_persists_until_removed() {
    let (disk, data) = (directory(), Path::new(DATA));
    assert_eq!(Mark::read(&disk, data).expect("readable"), None);
    let marked = mark(&disk, data, &mut SplitMix::new(7)).expect("marked");
    assert_eq!((marked.groups, marked.again), (4, false));
    let first = Mark::read(&disk, data).expect("readable").expect("there is one");
    // A backup that contains a marker may be restored twice, and must get a different history each time.
    let again = mark(&disk, data, &mut SplitMix::new(8)).expect("marked");
    assert!(again.again);
    assert_ne!(Mark::read(&disk, data).expect("readable"), Some(first));
    Mark::remove(&disk, data).expect("removed");
    assert_eq!(Mark::read(&disk, data).expect("readable"), None);
}

#[test]
fn only_a_stopped_servers_directory_is_marked() {
    let (disk, data) = (directory(), Path::new(DATA));
    let lock = disk.open(&data.join("lock"), OpenMode::Create).expect("opened");
    assert!(lock.try_lock().expect("lockable"));
    assert!(matches!(mark(&disk, data, &mut SplitMix::new(7)), Err(RestoredError::InUse(_))));
    assert_eq!(Mark::read(&disk, data).expect("readable"), None);
    drop(lock);
    assert!(mark(&disk, data, &mut SplitMix::new(7)).is_ok());
    let other = Path::new("/other");
    disk.create_directory(other).expect("made");
    assert!(matches!(mark(&disk, other, &mut SplitMix::new(7)), Err(RestoredError::NoDataDirectory(_))));
    assert_eq!(disk.list(other).expect("listed"), [""; 0], "nothing is left in a directory of something else");
}

#[test]
fn version_1_matches_golden_files_and_rejects_changes() {
    for (magic, golden) in [
        (MAGIC_MARK, &include_bytes!("../../../golden/restored-1.bin")[..]),
        (MAGIC_IDENTITY, &include_bytes!("../../../golden/place-1.bin")[..]),
    ] {
        assert_eq!(encode(magic, 0x0123_4567_89ab_cdef), golden);
        assert_eq!(decode(magic, Bytes::from_static(golden)), Ok(0x0123_4567_89ab_cdef));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(magic, flipped.into()).is_err(), "bit {bit}");
        }
        for cut in 0..golden.len() {
            assert!(decode(magic, Bytes::from_static(&golden[..cut])).is_err(), "cut at {cut}");
        }
    }
    let mut later = encode(MAGIC_MARK, 1);
    later.truncate(FILE_BYTES - blake3::OUT_LEN);
    later[8] = 2;
    let digest = blake3::hash(&later);
    later.extend_from_slice(digest.as_bytes());
    assert_eq!(decode(MAGIC_MARK, later.into()), Err(small_file::RecordError::Version(2)));
}

/// An invalid marker cannot be ignored: the new history cannot start without the marker's nonce.
#[test]
fn corrupt_marker_prevents_startup() {
    let (disk, data) = (directory(), Path::new(DATA));
    let file = disk.open(&data.join(NAME_MARK), OpenMode::Create).expect("opened");
    file.write_at(b"HWRESTOR and then something else", 0).expect("written");
    let refused = Mark::read(&disk, data).expect_err("corrupt").to_string();
    assert!(refused.contains("mark-restored"), "{refused}");
}

/// A copy is detected, unless the operator has declared it. The original is not reported.
#[test]
fn a_copy_of_a_directory_looks_restored() {
    let base = std::env::temp_dir().join(format!("highwater-place-{}", std::process::id()));
    let (original, copy) = (base.join("original"), base.join("copy"));
    let disk = OsDisk::new();
    for directory in [&original, &copy] {
        std::fs::create_dir_all(directory).expect("made");
    }
    ClusterFile::draw(1, &mut SplitMix::new(1)).write(&disk, &original).expect("written");
    for _ in 0..2 {
        assert_eq!(DirectoryIdentity::check(&disk, &original).expect("checked"), DirectoryIdentity::Same);
    }
    for name in ["cluster", NAME_IDENTITY] {
        std::fs::copy(original.join(name), copy.join(name)).expect("copied");
    }
    for _ in 0..2 {
        assert_eq!(
            DirectoryIdentity::check(&disk, &copy).expect("checked"),
            DirectoryIdentity::Other,
            "a check changes nothing"
        );
    }
    moved(&disk, &copy).expect("recorded");
    assert_eq!(DirectoryIdentity::check(&disk, &copy).expect("checked"), DirectoryIdentity::Same);
    assert_eq!(DirectoryIdentity::check(&disk, &original).expect("checked"), DirectoryIdentity::Same);
    std::fs::remove_dir_all(base).expect("removed");
}

/// Copying a backup over existing files preserves their inodes. The rollback must still be detected.
#[test]
fn overwriting_with_an_older_copy_is_detected() {
    let data = std::env::temp_dir().join(format!("highwater-laid-over-{}", std::process::id()));
    let disk = OsDisk::new();
    std::fs::create_dir_all(&data).expect("made");
    ClusterFile::draw(1, &mut SplitMix::new(1)).write(&disk, &data).expect("written");
    assert_eq!(DirectoryIdentity::check(&disk, &data).expect("checked"), DirectoryIdentity::Same);
    let yesterday = std::fs::read(data.join(NAME_IDENTITY)).expect("readable");
    for _ in 0..3 {
        // File timestamps have a granularity of a few milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(20));
        assert_eq!(DirectoryIdentity::check(&disk, &data).expect("checked"), DirectoryIdentity::Same, "another start");
        let today = std::fs::read(data.join(NAME_IDENTITY)).expect("readable");
        std::fs::write(data.join(NAME_IDENTITY), &yesterday).expect("overwritten");
        assert_eq!(DirectoryIdentity::check(&disk, &data).expect("checked"), DirectoryIdentity::Other);
        std::fs::write(data.join(NAME_IDENTITY), &today).expect("restored");
        assert_eq!(disk.list(&data).expect("listed"), ["cluster", NAME_IDENTITY], "no temporary file remains");
    }
    std::fs::remove_dir_all(data).expect("removed");
}
