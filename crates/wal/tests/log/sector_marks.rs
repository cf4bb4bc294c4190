//! Tests recovery of sectors whose *mark*, the 4-byte trailer that identifies their segment, is zero or nearly zero.
//!
//! Such a sector resembles unused space. One in sixty 64 MiB segments has one.

use crate::common::{DIRECTORY, PAGE, SEGMENT, assert_intact, frame, open, options, segment_path, survivors};
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_wal::{Frame, Log, Options};
use std::path::Path;
use std::sync::Arc;

const SECTOR: u64 = 512;
const MARKS: [u32; 3] = [0, 0x100, 0x8000_0001];

/// A new log in whose first segment `sector` has `mark`. Inverts the formula in docs/formats/wal.md.
fn log_with(mark: u32, sector: u64) -> (SimDisk, Log) {
    let identity = u64::from(mark ^ 0x9e37_79b1).wrapping_mul(0xf1de_83e1_9937_733d) ^ sector;
    let disk = SimDisk::new(1);
    let options = Options { identity_new: Some(identity), ..options() };
    let (log, _) = Log::open(Arc::new(disk.clone()), Path::new(DIRECTORY), options).expect("the log opens");
    (disk, log)
}

fn commit(log: &mut Log, frame: &Frame) -> u64 {
    let locations = log.append(std::slice::from_ref(frame)).expect("it fits");
    log.sync().expect("synced");
    locations[0].segment
}

#[test]
fn unused_space_does_not_end_a_segment_at_a_restart() {
    for (mark, sector) in
        MARKS.into_iter().flat_map(|mark| (2 * PAGE / SECTOR..SEGMENT / SECTOR).map(move |s| (mark, s)))
    {
        let (disk, mut log) = log_with(mark, sector);
        commit(&mut log, &frame(1, 1, 100));
        log.close().expect("closed");
        let (mut log, recovered) = open(&disk);
        assert_eq!(recovered.cut(), None, "mark {mark:#x}, sector {sector}");
        assert_eq!(commit(&mut log, &frame(1, 2, 100)), 1, "mark {mark:#x}, sector {sector}");
    }
}

#[test]
fn a_batch_that_lacks_only_that_sector_is_torn_and_not_corrupt() {
    for (mark, sector) in MARKS.into_iter().flat_map(|mark| [0, 3].map(|n| (mark, 2 * PAGE / SECTOR + n))) {
        let (disk, mut log) = log_with(mark, sector);
        let kept = frame(1, 1, 100);
        commit(&mut log, &kept);
        commit(&mut log, &frame(1, 2, 3_000));
        drop(log);
        let file = disk.open(&segment_path(1), OpenMode::Write).expect("the segment");
        file.write_at(&[0; SECTOR as usize], sector * SECTOR).expect("written");
        let (_, recovered) = open(&disk);
        assert_intact(&recovered, &format!("mark {mark:#x}"));
        assert_eq!((survivors(&recovered), recovered.cut()), (vec![kept], Some((1, 2 * PAGE))));
    }
}

#[test]
fn zeros_that_were_written_there_survive() {
    let sector = PAGE / SECTOR + 3;
    for mark in MARKS {
        let (disk, mut log) = log_with(mark, sector);
        let zeros = Frame { payload: vec![0; 3_000].into(), ..frame(1, 1, 0) };
        commit(&mut log, &zeros);
        let mut stored = [0; 4];
        let file = disk.open(&segment_path(1), OpenMode::Read).expect("the segment");
        file.read_exact_at(&mut stored, (sector + 1) * SECTOR - 4).expect("read");
        assert_eq!(u32::from_le_bytes(stored), mark, "the identity gives the intended mark");
        drop(log);
        disk.power_loss();
        let (_, recovered) = open(&disk);
        assert_intact(&recovered, &format!("mark {mark:#x}"));
        assert_eq!((survivors(&recovered), recovered.cut()), (vec![zeros], None));
    }
}

/// Logs written by released versions contain such skipped pages.
#[test]
fn a_page_that_a_restart_skipped_is_no_hole() {
    for mark in MARKS {
        let (disk, mut log) = log_with(mark, 2 * PAGE / SECTOR);
        let frames = [frame(1, 1, 100), frame(2, 1, 100)];
        commit(&mut log, &frames[0]);
        log.close().expect("closed");
        open(&disk).0.close().expect("closed");
        let (mut log, recovered) = open(&disk);
        assert_intact(&recovered, &format!("mark {mark:#x}, at the end"));
        assert_eq!(log.append(&frames[1..]).expect("it fits")[0].offset / PAGE, 3);
        log.close().expect("closed");
        let (_, recovered) = open(&disk);
        assert_intact(&recovered, &format!("mark {mark:#x}, between batches"));
        assert_eq!(survivors(&recovered), frames);
    }
}
