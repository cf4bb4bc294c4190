//! Tests that the log detects files that were truncated, deleted or replaced by older copies.
//!
//! The *anchor* is a file outside the log's directory that records how far the log was synced.

use crate::common::{DIRECTORY, PAGE, SEGMENT, frame, options, segment_path, survivors, try_open};
use highwater_base::OwnerId;
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_wal::{Log, OpenError, Recovered, Rollback};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ANCHOR: &str = "/data/wal.anchor";

fn open(disk: &SimDisk, rollback: Rollback) -> Result<(Log, Recovered), OpenError> {
    Log::open_anchored(Arc::new(disk.clone()), Path::new(DIRECTORY), options(), Path::new(ANCHOR), rollback)
}

/// One frame for each owner, so that no later frame reveals a gap. Six fill a segment.
fn write(disk: &SimDisk, owners: Range<u64>, close: bool) {
    let (mut log, _) = open(disk, Rollback::Reject).expect("opens");
    for owner in owners {
        log.append(&[frame(owner, 1, 100)]).expect("appended");
        log.sync().expect("synced");
    }
    if close {
        log.close().expect("closed");
    }
}

fn read(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).expect("exists");
    let mut bytes = vec![0; file.length().expect("length") as usize];
    file.read_exact_at(&mut bytes, 0).expect("read");
    bytes
}

fn log_files(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with(DIRECTORY));
    paths.map(|path| (path.clone(), read(disk, &path))).collect()
}

fn replace_log(disk: &SimDisk, files: &[(PathBuf, Vec<u8>)]) {
    for (path, _) in log_files(disk) {
        disk.remove(&path).expect("removed");
    }
    for (path, bytes) in files {
        disk.open(path, OpenMode::CreateNew).and_then(|file| file.write_at(bytes, 0)).expect("written");
    }
}

#[test]
fn truncating_any_segment_anywhere_loses_nothing_silently_even_without_an_anchor() {
    for (segment, close) in [(1, false), (1, true), (2, false), (2, true)] {
        for length in (0..SEGMENT).step_by(PAGE as usize / 2) {
            let disk = SimDisk::new(1);
            write(&disk, 0..9, close);
            disk.open(&segment_path(segment), OpenMode::Write).and_then(|file| file.set_length(length)).expect("cut");
            let case = format!("segment {segment} cut to {length}, closed: {close}");
            match try_open(&disk) {
                Err(OpenError::Truncated { .. }) => assert!(segment == 2 && length < 5 * PAGE, "{case}"),
                opened => {
                    let (_, recovered) = opened.expect(&case);
                    let found = survivors(&recovered);
                    for owner in 0..9 {
                        let marked = !recovered.verdict(OwnerId(owner)).is_intact();
                        assert!(marked || found.contains(&frame(owner, 1, 100)), "{case}: owner {owner}");
                    }
                }
            }
        }
    }
}

#[test]
fn an_older_log_is_rejected_until_the_current_one_returns_or_a_restore_is_declared() {
    for (end, close) in [(3, false), (3, true), (9, false)] {
        let disk = SimDisk::new(1);
        write(&disk, 0..2, true);
        let older = log_files(&disk);
        write(&disk, 2..end, close);
        let current = log_files(&disk);
        let frames = |rollback| open(&disk, rollback).map(|(_, recovered)| survivors(&recovered).len() as u64);

        replace_log(&disk, &older);
        for _ in 0..2 {
            assert!(matches!(frames(Rollback::Reject), Err(OpenError::RolledBack { .. })));
        }
        replace_log(&disk, &current);
        assert_eq!(frames(Rollback::Reject).expect("the current log"), end);
        replace_log(&disk, &older);
        assert_eq!(frames(Rollback::Accept).expect("a declared restore"), 2);
        assert_eq!(frames(Rollback::Reject).expect("the next start"), 2);
    }
}

#[test]
fn a_newest_segment_deleted_after_a_crash_is_detected() {
    let disk = SimDisk::new(1);
    write(&disk, 0..9, false);
    disk.remove(&segment_path(2)).expect("removed");
    assert!(matches!(open(&disk, Rollback::Reject), Err(OpenError::RolledBack { segment: 2, .. })));
}

#[test]
fn a_corrupt_anchor_is_rewritten_as_the_version_1_fixture() {
    let fixture = include_bytes!("../../golden/anchor-v1");
    let disk = SimDisk::new(1);
    write(&disk, 0..2, true);
    for byte in 0..fixture.len() as u64 {
        disk.flip_bit(Path::new(ANCHOR), byte).expect("flipped");
        open(&disk, Rollback::Reject).expect("opens");
        assert_eq!(read(&disk, Path::new(ANCHOR)), fixture);
    }
}

#[test]
fn lost_newest_segment_is_remembered_across_restarts() {
    for length in (0..=SEGMENT).step_by(PAGE as usize) {
        let disk = SimDisk::new(1);
        write(&disk, 0..9, true);
        disk.remove(&segment_path(2)).expect("it exists");
        disk.open(&segment_path(1), OpenMode::Write).and_then(|file| file.set_length(length)).expect("cut");
        let restart = || {
            let (_, recovered) = try_open(&disk).unwrap_or_else(|error| panic!("cut to {length}: {error}"));
            assert!(!recovered.verdict(OwnerId(8)).is_intact());
            survivors(&recovered)
        };
        assert_eq!(restart(), restart());
    }
}

#[test]
fn owner_that_starts_again_after_a_lost_segment_keeps_its_new_frames() {
    let disk = SimDisk::new(1);
    write(&disk, 0..9, true);
    disk.remove(&segment_path(2)).expect("it exists");
    let (mut log, _) = open(&disk, Rollback::Reject).expect("opens");
    log.forget(OwnerId(8)).expect("forgotten");
    log.close().expect("closed");
    write(&disk, 8..9, true);
    let (_, recovered) = open(&disk, Rollback::Reject).expect("opens");
    assert!(recovered.verdict(OwnerId(8)).is_intact());
    assert!(survivors(&recovered).contains(&frame(8, 1, 100)));
}
