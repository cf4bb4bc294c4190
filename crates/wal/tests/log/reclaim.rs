//! Tests that reclaiming and recycling segments frees space and never drops a needed frame.
//!
//! Each *owner* (a writer that shares the log) *releases* the frames that it no longer needs. If an *abandoned* owner
//! would fill the log, its segments are *quarantined*: kept as files outside the log. It is then *flagged* as corrupt.

use crate::common::{
    DIRECTORY, PAGE, SEGMENT, assert_intact, frame, names, open, options, segment_path, survivors, try_open,
};
use highwater_base::OwnerId;
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_wal::{Log, Options, ReadError, Verdict};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

/// If a segment's deletion becomes durable before the record that makes it obsolete, a power loss can leave neither.
/// Here that record is the state file, which is synced first.
#[test]
fn segment_deleted_before_its_purge_record_was_synced() {
    for stop in 0..12 {
        for seed in 0..12 {
            let disk = SimDisk::new(seed * 100 + stop);
            let (mut log, _) = open(&disk);
            let mut all = Vec::new();
            for round in 1..=24 {
                let batch = [frame(1, round, 2000), frame(2, round, 900)];
                log.append(&batch).expect("append");
                log.sync().expect("sync");
                all.extend(batch);
            }
            disk.stop_at(disk.operations() + 1 + stop);
            for (owner, needed) in [(1, 20), (2, 18)] {
                if log.release(OwnerId(owner), needed).is_err() {
                    break;
                }
            }
            drop(log);
            disk.power_loss();
            let (_, recovered) = open(&disk);
            assert_intact(&recovered, "after the purge");
            let found = survivors(&recovered);
            assert!(all.ends_with(&found), "stop {stop}, seed {seed}");
            let kept = |owner, needed| {
                let wanted = all.iter().filter(|frame| frame.owner == OwnerId(owner) && frame.position >= needed);
                wanted.into_iter().all(|frame| found.contains(frame))
            };
            assert!(kept(1, 20) && kept(2, 18), "stop {stop}, seed {seed}");
        }
    }
}

#[test]
fn recycled_segment_exposes_no_old_frames() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk);
    let mut position = 0;
    for cycle in 0..6 {
        for _ in 0..12 {
            position += 1;
            // Equal sizes put the old frames exactly where new ones will go.
            log.append(&[frame(1, position, 3000)]).expect("append");
            log.sync().expect("sync");
        }
        log.release(OwnerId(1), position - 2).expect("release");
        let (made, released) = (log.metrics().segments_made, log.metrics().segments_released);
        assert!(released > cycle && made <= 4, "segments are reused: {made} made, {released} released");
    }
    drop(log);
    disk.power_loss();
    let (_, recovered) = open(&disk);
    assert_intact(&recovered, "after recycling and a power loss");
    let found = survivors(&recovered);
    assert_eq!(found.last(), Some(&frame(1, position, 3000)));
    assert!(found.windows(2).all(|pair| pair[0].position + 1 == pair[1].position));
}

#[test]
fn read_from_recycled_segment_reports_reclaimed() {
    let disk = SimDisk::new(2);
    let (mut log, _) = open(&disk);
    let reader = log.reader();
    let old = log.append(&[frame(1, 1, 3000)]).expect("append")[0];
    assert_eq!(reader.read(old).expect("read"), frame(1, 1, 3000).payload);
    for position in 2..40 {
        log.append(&[frame(1, position, 3000)]).expect("append");
        log.sync().expect("sync");
        log.release(OwnerId(1), position).expect("release");
    }
    assert!(matches!(reader.read(old), Err(ReadError::Reclaimed(1))));
    let mut wrong = log.append(&[frame(1, 40, 3000)]).expect("append")[0];
    wrong.offset += 4;
    assert!(matches!(reader.read(wrong), Err(ReadError::Damaged { .. })));
    wrong.length = u32::MAX;
    assert!(matches!(reader.read(wrong), Err(ReadError::Damaged { .. })));
}

#[test]
fn oldest_segment_lists_owners_that_need_it() {
    let disk = SimDisk::new(3);
    let (mut log, _) = open(&disk);
    // An idle owner with one frame, and a busy one.
    log.append(&[frame(7, 5, 10)]).expect("append");
    for position in 1..=30 {
        log.append(&[frame(1, position, 3000)]).expect("append");
    }
    log.sync().expect("sync");
    log.release(OwnerId(1), 31).expect("release");
    assert_eq!(log.oldest_segment_needs(), [(OwnerId(7), 5)]);
    assert!(disk.exists(&segment_path(1)).expect("exists"));
    let released = log.release(OwnerId(7), 6).expect("release");
    assert!(released.segments > 2, "everything but the newest goes at once");
    assert!(!disk.exists(&segment_path(1)).expect("exists"));
    assert!(log.oldest_segment_needs().is_empty());
}

#[test]
fn segment_is_durable_before_it_is_named() {
    let intact = SimDisk::new(4);
    let operations = {
        let disk = intact.fork(0);
        append_some(&disk);
        disk.operations()
    };
    for stop in 1..=operations {
        let disk = intact.fork(stop);
        disk.stop_at(stop);
        append_some(&disk);
        disk.power_loss();
        let segments = disk.files().into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(".segment"));
        for (path, bytes) in segments {
            assert_eq!(bytes.len() as u64, 8 * PAGE, "stop {stop}: {}", path.display());
            assert!(bytes.starts_with(b"HWLOGSEG"), "stop {stop}: {}", path.display());
        }
    }
}

fn append_some(disk: &SimDisk) {
    let Ok((mut log, _)) = try_open(disk) else { return };
    for position in 1..=20 {
        if log.append(&[frame(1, position, 3000)]).is_err() || log.sync().is_err() {
            return;
        }
    }
}

/// `forget` records an offset before which the owner's frames are ignored. If it did not sync first, a power loss could
/// move the log's end before that offset, and the owner's later frames would be ignored too.
#[test]
fn frames_after_forget_survive_power_loss() {
    for seed in 0..60 {
        let disk = SimDisk::new(seed);
        let (mut log, _) = open(&disk);
        log.append(&[frame(1, 1, 100)]).expect("append");
        log.sync().expect("sync");
        log.append(&[frame(1, 2, 9000)]).expect("append");
        log.forget(OwnerId(1)).expect("forget");
        drop(log);
        disk.power_loss();
        let (mut log, recovered) = open(&disk);
        assert!(survivors(&recovered).is_empty());
        log.append(&[frame(1, 50, 100)]).expect("append");
        log.sync().expect("sync");
        drop(log);
        disk.power_loss();
        let (_, recovered) = open(&disk);
        assert_intact(&recovered, "after it was recreated");
        assert!(survivors(&recovered) == [frame(1, 50, 100)], "seed {seed}");
    }
}

/// A segment with flipped bits in unused space was recycled. After the next crash those bits were past the log's end
/// and looked like a lost write, so every owner was flagged.
#[test]
fn corrupt_segment_is_not_recycled() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk);
    for round in 1..=24 {
        log.append(&[frame(1, round, 2000)]).expect("append");
        log.sync().expect("sync");
    }
    drop(log);
    disk.crash_process();
    for number in 1..=3 {
        let file = disk.open(&segment_path(number), OpenMode::Write).expect("a segment");
        file.write_at(&[0x5a; 512], 7 * PAGE).expect("its last page");
        file.sync_data().expect("synced");
    }
    let (mut log, recovered) = open(&disk);
    assert_intact(&recovered, "after corruption of unused space");
    log.release(OwnerId(1), 20).expect("released");
    assert!(!disk.exists(&segment_path(1)).expect("a disk"), "segment 1 must be reclaimed");
    // Continue into recycled files, and crash after every append.
    for round in 25..=60 {
        log.append(&[frame(1, round, 2000)]).expect("append");
        log.sync().expect("sync");
        let crashed = disk.fork(round);
        assert_intact(&open(&crashed).1, &format!("after round {round}"));
        log.release(OwnerId(1), round - 4).expect("released");
    }
}

/// Abandons owner 1, which has frames in the first segments, and appends `rounds` for owner 2. Returns the last durable
/// round.
fn append_with_abandoned_owner(disk: &SimDisk, rounds: RangeInclusive<u64>) -> u64 {
    let options = Options { log_bytes_max: 8 * SEGMENT, ..options() };
    let Ok((mut log, _)) = Log::open(Arc::new(disk.clone()), Path::new(DIRECTORY), options) else { return 0 };
    log.abandon(OwnerId(1));
    let last = *rounds.end();
    for round in rounds {
        let appended = log.append(&[frame(2, round, 9_000)]).is_ok() && log.sync().is_ok();
        if !appended {
            return round - 1;
        }
        drop(log.release(OwnerId(2), round.saturating_sub(2)));
    }
    last
}

fn disk_with_two_owners(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let (mut log, _) = open(&disk);
    for position in 1..=4 {
        log.append(&[frame(1, position, 9_000), frame(2, 0, 10)]).expect("append");
        log.sync().expect("sync");
    }
    log.close().expect("closed");
    disk
}

/// An owner that stops releasing, such as a corrupt Raft group, must not fill the log and so block the writes of all
/// other owners.
#[test]
fn abandoned_owner_is_quarantined_and_blocks_no_other() {
    let disk = disk_with_two_owners(1);
    let before: Vec<_> = segments(&disk);
    assert_eq!(append_with_abandoned_owner(&disk, 1..=120), 120, "the log was full");
    disk.power_loss();
    let (log, recovered) = open(&disk);
    assert!(log.bytes() <= 8 * SEGMENT);
    assert!(
        matches!(recovered.verdict(OwnerId(1)), Verdict::Damaged { segment: 1, .. }),
        "the abandoned owner must be marked as damaged"
    );
    assert!(recovered.verdict(OwnerId(2)).is_intact());
    // The quarantined files are unchanged. The last segment stays in the log.
    for (number, bytes) in &before[..before.len() - 1] {
        let kept = Path::new(DIRECTORY).join(format!("{number:016x}.kept"));
        let (_, found) = disk.files().into_iter().find(|(path, _)| *path == kept).expect("it is kept");
        assert!(found == *bytes, "segment {number} was changed");
    }
    // After a restart the abandoned owner still blocks no other.
    drop((log, recovered));
    assert_eq!(append_with_abandoned_owner(&disk, 121..=240), 240);
}

fn segments(disk: &SimDisk) -> Vec<(u64, Vec<u8>)> {
    let number = |path: &Path| u64::from_str_radix(path.file_name()?.to_str()?.strip_suffix(".segment")?, 16).ok();
    disk.files().into_iter().filter_map(|(path, bytes)| Some((number(&path)?, bytes))).collect()
}

#[test]
fn crash_during_quarantine_keeps_files_and_flags_owner() {
    let intact = disk_with_two_owners(2);
    let owned: Vec<_> = segments(&intact).into_iter().map(|(number, _)| number).collect();
    let owned = &owned[..owned.len() - 1];
    let before = intact.operations();
    let total = {
        let disk = intact.fork(0);
        append_with_abandoned_owner(&disk, 1..=45);
        assert!(
            disk.files().iter().any(|(path, _)| path.to_string_lossy().ends_with(".kept")),
            "no segment was quarantined"
        );
        disk.operations()
    };
    for stop in before..=total {
        let disk = intact.fork(stop);
        disk.stop_at(stop);
        let durable = append_with_abandoned_owner(&disk, 1..=45);
        disk.power_loss();
        let (_, recovered) = open(&disk);
        assert!(recovered.verdict(OwnerId(2)).is_intact(), "stop {stop}");
        let found = names(&survivors(&recovered));
        assert!(durable == 0 || found.contains(&(2, durable)), "stop {stop}: {durable} is lost");
        let has_all_frames = (1..=4).all(|position| found.contains(&(1, position)));
        assert!(
            has_all_frames || !recovered.verdict(OwnerId(1)).is_intact(),
            "stop {stop}: owner 1 lost frames but is reported intact: {found:?}"
        );
        for number in owned {
            let kept = Path::new(DIRECTORY).join(format!("{number:016x}.kept"));
            let exists = disk.exists(&kept).expect("a disk") || disk.exists(&segment_path(*number)).expect("a disk");
            assert!(exists, "stop {stop}: segment {number} is gone");
        }
    }
}
