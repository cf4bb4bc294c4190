//! Tests that flipped bits, unreadable pages and missing files are reported for exactly the owners that they affect.
//!
//! An *owner* is one of the writers that share the log. Recovery durably *flags* an owner that may have lost frames.
//! `forget` drops an owner's frames and clears its corruption flag.

use crate::common::{DIRECTORY, PAGE, SEGMENT, assert_intact, frame, names, open, segment_path, survivors, try_open};
use highwater_base::OwnerId;
use highwater_disk::sim::{EIO, Operation};
use highwater_disk::{Disk, SimDisk};
use highwater_wal::{Frame, Location, Log, OpenError, Options, Recovered, Verdict};
use proptest::prelude::*;
use std::path::Path;
use std::sync::Arc;

/// A frame with its location.
struct Appended {
    frame: Frame,
    location: Location,
}

/// Syncs frames of three owners across several segments, then crashes. Owner 3 writes only at the start.
fn populated_log(seed: u64) -> (SimDisk, Vec<Appended>) {
    let disk = SimDisk::new(seed);
    let (mut log, _) = open(&disk);
    let mut all = Vec::new();
    for round in 1..=12 {
        let mut batch = vec![frame(1, round, 1200), frame(2, round, 3100)];
        if round <= 3 {
            batch.insert(1, frame(3, round, 500));
        }
        let locations = log.append(&batch).expect("append");
        log.sync().expect("sync");
        all.extend(batch.into_iter().zip(locations).map(|(frame, location)| Appended { frame, location }));
    }
    drop(log);
    disk.power_loss();
    (disk, all)
}

fn newest(all: &[Appended]) -> u64 {
    all.last().expect("frames").location.segment
}

fn verdicts(recovered: &Recovered) -> Vec<(u64, Verdict)> {
    recovered.owners().iter().map(|(owner, found)| (owner.0, found.verdict)).collect()
}

/// Asserts that the verdicts in `before` stay the same across further appends, power losses and reopens.
fn assert_verdicts_persist(disk: &SimDisk, before: &[(u64, Verdict)]) {
    disk.power_loss();
    for run in 0..3u64 {
        let (mut log, recovered) = open(disk);
        assert_eq!(verdicts(&recovered), before, "run {run}");
        let owner = 4 + run % 2;
        if before.iter().all(|(known, _)| *known < 4) {
            log.append(&[frame(1, 100 + run, 900)]).expect("append");
        } else {
            log.append(&[frame(owner, 100 + run, 900)]).expect("append");
        }
        log.sync().expect("sync");
        disk.power_loss();
    }
}

#[test]
fn bit_flip_in_sealed_segment_flags_only_its_owner() {
    let (intact, all) = populated_log(1);
    for offset in (0..SEGMENT).step_by(61) {
        let disk = intact.fork(offset);
        disk.flip_bit(&segment_path(2), offset).expect("flip");
        let (_, recovered) = open(&disk);
        let found = survivors(&recovered);
        let lost: Vec<_> = all.iter().filter(|appended| !found.contains(&appended.frame)).collect();
        for (owner, state) in recovered.owners() {
            let hit = lost.iter().any(|appended| appended.frame.owner == *owner);
            match state.verdict {
                Verdict::Whole => assert!(!hit, "{offset}: {owner} lost frames and is not flagged"),
                Verdict::Damaged { segment, .. } => {
                    assert!(hit, "{offset}: {owner} lost nothing and is marked");
                    assert_eq!(segment, 2);
                }
                Verdict::Recovering { .. } => panic!("{offset}: a sealed segment was synced for certain"),
            }
        }
        assert!(lost.len() <= 1, "{offset}: one flipped bit lost {} frames", lost.len());
    }
}

#[test]
fn bit_flip_in_newest_segment_flags_only_its_owner() {
    let (intact, all) = populated_log(2);
    let last_batch = all[all.len() - 2].location.offset / PAGE * PAGE;
    let (mut damaged, mut recovering) = (0, 0);
    for offset in (0..SEGMENT).step_by(61) {
        let disk = intact.fork(offset);
        disk.flip_bit(&segment_path(newest(&all)), offset).expect("flip");
        let (_, recovered) = open(&disk);
        let found = survivors(&recovered);
        let lost: Vec<_> = all.iter().filter(|appended| !found.contains(&appended.frame)).collect();
        for (owner, state) in recovered.owners() {
            let hit = lost.iter().any(|appended| appended.frame.owner == *owner);
            assert_eq!(hit, !state.verdict.is_intact(), "{offset}: {owner} {:?}", state.verdict);
            match state.verdict {
                Verdict::Damaged { offset, .. } => {
                    assert!(offset < last_batch, "a later batch proves that this one was synced");
                    damaged += 1;
                }
                Verdict::Recovering { offset, .. } => {
                    assert!(offset >= last_batch);
                    recovering += 1;
                }
                Verdict::Whole => {}
            }
        }
        if let Some((_, verdict)) = verdicts(&recovered).iter().find(|(_, verdict)| !verdict.is_intact()) {
            assert!(!verdict.is_intact());
            assert_verdicts_persist(&disk, &verdicts(&recovered));
        }
    }
    assert!(damaged > 20 && recovering > 20, "{damaged} damaged, {recovering} recovering");
}

#[test]
fn bit_flip_in_state_file_or_spare_loses_no_frame() {
    let (intact, all) = populated_log(3);
    let all: Vec<_> = all.into_iter().map(|appended| appended.frame).collect();
    for (path, bytes) in intact.files() {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if name.ends_with(".segment") {
            continue;
        }
        for offset in (0..bytes.len() as u64).step_by(if name == "state" { 1 } else { 509 }) {
            let disk = intact.fork(offset);
            disk.flip_bit(&path, offset).expect("flip");
            let (_, recovered) = open(&disk);
            assert!(survivors(&recovered) == all, "{name} {offset}");
            // Without the state file, it is unknown which owners were flagged.
            let marked = name == "state";
            assert!(recovered.owners().values().all(|owner| owner.verdict.is_intact() != marked), "{name} {offset}");
            assert_eq!(recovered.verdict(OwnerId(77)).is_intact(), !marked);
        }
    }
}

#[test]
fn unreadable_page_is_corruption_and_scan_continues() {
    let (intact, all) = populated_log(4);
    for segment in [2, newest(&all)] {
        for page in 0..SEGMENT / PAGE {
            let disk = intact.fork(page);
            // Fail the read of the whole chunk, then the read of that one page.
            disk.fail(Operation::Read, &format!("{segment:x}.segment"), 1, 1, EIO);
            disk.fail(Operation::Read, &format!("{segment:x}.segment"), 2 + page, 1, EIO);
            let (_, recovered) = open(&disk);
            disk.clear_faults();
            let found = survivors(&recovered);
            for appended in &all {
                let verdict = recovered.verdict(appended.frame.owner);
                assert!(found.contains(&appended.frame) || !verdict.is_intact(), "{segment} {page}");
            }
            assert!(found.len() + 6 >= all.len(), "{segment} {page}: {} of {}", found.len(), all.len());
        }
    }
}

#[test]
fn missing_segment_flags_its_owners() {
    let (intact, all) = populated_log(5);
    for segment in 1..=newest(&all) {
        let disk = intact.fork(segment);
        disk.remove(&segment_path(segment)).expect("remove");
        disk.sync_directory(Path::new(crate::common::DIRECTORY)).expect("sync");
        let (mut log, recovered) = open(&disk);
        let found = survivors(&recovered);
        for appended in &all {
            let verdict = recovered.verdict(appended.frame.owner);
            if appended.location.segment == segment && segment < newest(&all) {
                assert!(matches!(verdict, Verdict::Damaged { segment: at, .. } if at == segment));
            }
            assert_eq!(found.contains(&appended.frame), appended.location.segment != segment);
        }
        let held =
            |owner| all.iter().any(|appended| appended.location.segment == segment && appended.frame.owner == owner);
        let has_later_frames =
            |owner| all.iter().any(|appended| appended.location.segment > segment && appended.frame.owner == owner);
        for owner in [OwnerId(1), OwnerId(2), OwnerId(3)] {
            if !held(owner) && has_later_frames(owner) {
                assert!(recovered.verdict(owner).is_intact(), "{owner} continues after segment {segment}");
            }
        }
        log.append(&[frame(9, 1, 10)]).expect("a damaged log serves the others");
    }
}

#[test]
fn missing_newest_segment_is_detected_after_clean_close() {
    let (disk, all) = populated_log(6);
    let (log, _) = open(&disk);
    log.close().expect("close");
    disk.remove(&segment_path(newest(&all))).expect("remove");
    let (mut log, recovered) = open(&disk);
    assert!(matches!(recovered.verdict(OwnerId(1)), Verdict::Damaged { .. }));
    log.append(&[frame(9, 1, 10)]).expect("append");
    log.sync().expect("sync");
    disk.power_loss();
    let (_, recovered) = open(&disk);
    assert!(survivors(&recovered).contains(&frame(9, 1, 10)));
    assert!(matches!(recovered.verdict(OwnerId(1)), Verdict::Damaged { .. }));
}

#[test]
fn later_frames_clear_owners_when_table_is_corrupt() {
    let (intact, all) = populated_log(7);
    let first: Vec<_> = all.iter().filter(|appended| appended.location.segment == 1).collect();
    let disk = intact.fork(1);
    // Corrupt a header of owner 1 beyond repair, and the segment's table too.
    let header = first[0].location.offset - 40;
    for offset in [header, header + 17, header + 25] {
        disk.flip_bit(&segment_path(1), offset).expect("flip");
    }
    let last = first.last().expect("frames").location;
    let table = (last.offset + u64::from(last.length)).div_ceil(PAGE) * PAGE;
    disk.flip_bit(&segment_path(1), table + 40).expect("flip");
    let (_, recovered) = open(&disk);
    assert!(matches!(recovered.verdict(OwnerId(1)), Verdict::Damaged { segment: 1, .. }));
    assert!(recovered.verdict(OwnerId(2)).is_intact(), "owner 2 goes on without a gap");
    let only_before =
        all.iter().filter(|appended| appended.frame.owner == OwnerId(3)).all(|appended| appended.location.segment == 1);
    let behind = first.iter().any(|appended| appended.frame.owner == OwnerId(3));
    assert!(
        only_before && behind && recovered.verdict(OwnerId(3)).is_intact(),
        "its frames come after the corrupt one"
    );
    assert!(!recovered.verdict(OwnerId(77)).is_intact(), "an unseen owner may have written the corrupt frame");
}

#[test]
fn forget_clears_the_corruption_flag() {
    let (disk, all) = populated_log(8);
    let victim = all.iter().find(|appended| appended.location.segment == 2).expect("a frame");
    disk.flip_bit(&segment_path(2), victim.location.offset).expect("flip");
    let owner = victim.frame.owner;
    let (mut log, recovered) = open(&disk);
    assert!(!recovered.verdict(owner).is_intact());
    log.forget(owner).expect("forget");
    log.append(&[frame(owner.0, 1, 33)]).expect("append");
    log.sync().expect("sync");
    drop(log);
    disk.power_loss();
    let (_, recovered) = open(&disk);
    assert_intact(&recovered, "after forgetting");
    let found = survivors(&recovered);
    let own: Vec<_> = found.into_iter().filter(|frame| frame.owner == owner).collect();
    assert_eq!(names(&own), [(owner.0, 1)]);
}

/// Corruption that may have removed all frames of an owner flags unknown owners, until such an owner is forgotten or
/// the segment is reclaimed.
#[test]
fn unknown_owner_stays_flagged_after_possible_loss() {
    let disk = SimDisk::new(10);
    let (mut log, _) = open(&disk);
    log.append(&[frame(1, 1, 500)]).expect("append");
    log.sync().expect("sync");
    let only = log.append(&[frame(5, 1, 500)]).expect("append")[0];
    log.sync().expect("sync");
    log.append(&[frame(1, 2, 500)]).expect("append");
    log.sync().expect("sync");
    drop(log);
    disk.power_loss();
    for offset in [40, 17, 9] {
        disk.flip_bit(&segment_path(1), only.offset - offset).expect("flip");
    }
    for _ in 0..3 {
        let (mut log, recovered) = open(&disk);
        assert!(recovered.verdict(OwnerId(1)).is_intact(), "it continues after the corruption");
        assert!(matches!(recovered.verdict(OwnerId(5)), Verdict::Damaged { segment: 1, .. }));
        log.append(&[frame(1, 3, 500)]).expect("append");
        log.sync().expect("sync");
        disk.power_loss();
    }
    let (mut log, _) = open(&disk);
    log.forget(OwnerId(5)).expect("forget");
    drop(log);
    let (mut log, recovered) = open(&disk);
    assert!(recovered.verdict(OwnerId(5)).is_intact() && !recovered.verdict(OwnerId(6)).is_intact());
    while log.oldest_segment_needs().is_empty() {
        log.append(&[frame(1, 4, 3000)]).expect("append");
    }
    log.sync().expect("sync");
    assert!(log.release(OwnerId(1), 4).expect("release").segments > 0);
    drop(log);
    let (_, recovered) = open(&disk);
    assert!(recovered.verdict(OwnerId(6)).is_intact());
}

#[test]
fn newer_format_version_is_rejected_without_changes() {
    let (intact, _) = populated_log(9);
    for name in ["0000000000000002.segment", "state"] {
        let disk = intact.fork(0);
        let path = Path::new(crate::common::DIRECTORY).join(name);
        let file = disk.open(&path, highwater_disk::OpenMode::Write).expect("open");
        let mut bytes = vec![0; if name == "state" { file.length().expect("length") as usize } else { 64 }];
        file.read_exact_at(&mut bytes, 0).expect("read");
        bytes[8] = 2;
        if name == "state" {
            let crc = crc32c::crc32c_append(crc32c::crc32c(&[2, 0]), &bytes[14..]);
            bytes[10..14].copy_from_slice(&crc.to_le_bytes());
        } else {
            let crc = crc32c::crc32c(&bytes[..60]);
            bytes[60..].copy_from_slice(&crc.to_le_bytes());
        }
        file.write_at(&bytes, 0).expect("write");
        drop(file);
        let before = disk.files();
        match try_open(&disk) {
            Err(OpenError::Version { version: 2, path: at }) => assert_eq!(at, path),
            other => panic!("{name}: {:?}", other.map(drop)),
        }
        assert!(disk.files() == before);
    }
}

/// Logs created in one boot shared an identity, so a segment copied into the wrong directory was accepted.
#[test]
fn segment_of_another_log_is_rejected() {
    let written = |identity: u64, length: usize| {
        let disk = SimDisk::new(identity);
        let options = || Options { identity_new: Some(identity), ..crate::common::options() };
        let (mut log, _) = Log::open(Arc::new(disk.clone()), Path::new(DIRECTORY), options()).expect("open");
        for position in 1..=3 {
            log.append(&[frame(1, position, length)]).expect("append");
            log.sync().expect("sync");
        }
        log.close().expect("close");
        disk
    };
    let (disk, other) = (written(1, 100), written(2, 200));
    let files = other.files();
    let (path, foreign) = files.iter().find(|(path, _)| *path == segment_path(1)).expect("a segment");
    let file = disk.open(path, highwater_disk::OpenMode::Write).expect("open");
    file.write_at(foreign, 0).expect("write");
    // An existing log ignores the identity in the options.
    let (_, recovered) = open(&disk);
    assert_eq!(names(&survivors(&recovered)), []);
    assert!(matches!(recovered.verdict(OwnerId(1)), Verdict::Damaged { .. }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Whatever the corruption, opening reports it or fails. It never panics or returns a frame that was not appended.
    #[test]
    fn random_bytes_over_any_file_invent_no_frame(
        seed in 0u64..8,
        spots in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), prop::collection::vec(any::<u8>(), 1..900)), 1..5),
    ) {
        let (disk, all) = populated_log(seed);
        let files = disk.files();
        for (which, position, bytes) in &spots {
            let (path, content) = &files[which.index(files.len())];
            let file = disk.open(path, highwater_disk::OpenMode::Write).expect("open");
            file.write_at(bytes, position.index(content.len().max(1)) as u64).expect("write");
            file.sync_data().expect("sync");
        }
        if let Ok((mut log, recovered)) = try_open(&disk) {
            let found = survivors(&recovered);
            let mut rest = all.iter();
            for frame in &found {
                prop_assert!(rest.any(|appended| appended.frame == *frame), "a recovered frame was never written, or is out of order");
            }
            for appended in &all {
                prop_assert!(found.contains(&appended.frame) || !recovered.verdict(appended.frame.owner).is_intact());
            }
            log.append(&[frame(9, 1, 10)]).expect("append");
            log.sync().expect("sync");
        }
    }
}
