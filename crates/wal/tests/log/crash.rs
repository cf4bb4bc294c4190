//! Crashes at every disk operation, then checks that the reopened log has every durable frame that is still needed.
//!
//! A torn write must not be mistaken for corruption, which would *flag* its owner (the writer of the frames) as having
//! lost data.

use crate::common::{PAGE, assert_intact, found_in, frame, names, open, segment_path, survivors, try_open};
use highwater_base::OwnerId;
use highwater_base::planted::{Bug, plant};
use highwater_disk::sim::{EIO, Operation};
use highwater_disk::{Disk as _, OpenMode, SimDisk};
use highwater_wal::{Frame, Log, Recovered};

/// What a script did before the crash.
#[derive(Default)]
struct History {
    appended: Vec<Frame>,
    /// How many of them were reported durable.
    durable: usize,
    /// The position from which each of the owners 1 to 3 needs its frames.
    needed: [u64; 4],
}

const ROUNDS: u64 = 26;

/// Appends, syncs, releases and rolls until something fails.
fn run(disk: &SimDisk, history: &mut History) -> Option<()> {
    let (mut log, _) = try_open(disk).ok()?;
    for round in 1..=ROUNDS {
        step(&mut log, history, round)?;
        if round == ROUNDS / 2 {
            // A clean restart in the middle.
            log.close().ok()?;
            (log, _) = try_open(disk).ok()?;
        }
    }
    log.close().ok()
}

fn step(log: &mut Log, history: &mut History, round: u64) -> Option<()> {
    let length = |owner: u64| ((round * 977 + owner * 331) % 3000) as usize;
    let mut batch = vec![frame(1, round, length(1)), frame(2, round, length(2)), frame(1, round, 17)];
    if round.is_multiple_of(3) {
        batch.push(frame(3, round, 5000));
    }
    history.appended.extend(batch.iter().cloned());
    log.append(&batch).ok()?;
    // Every fourth batch waits for the next one's sync.
    if !round.is_multiple_of(4) {
        log.sync().ok()?;
        history.durable = history.appended.len();
    }
    if round.is_multiple_of(5) {
        for owner in 1..=3 {
            let needed = round.saturating_sub(4);
            // The log may reclaim from the moment of the call, even if it fails.
            history.needed[owner as usize] = needed;
            log.release(OwnerId(owner), needed).ok()?;
        }
    }
    Some(())
}

/// The survivors must be a contiguous range of the appended frames that includes all durable frames still needed.
fn check(recovered: &Recovered, history: &History) -> Result<usize, String> {
    if let Some((owner, found)) = recovered.owners().iter().find(|(_, found)| !found.verdict.is_intact()) {
        return Err(format!("{owner} is {:?}", found.verdict));
    }
    let found = survivors(recovered);
    let start = found_in(&found, &history.appended)
        .ok_or_else(|| format!("{:?} is no stretch of {:?}", names(&found), names(&history.appended)))?;
    let needed = |frame: &&Frame| frame.position >= history.needed[frame.owner.0 as usize];
    if let Some(gone) = history.appended[..start].iter().find(needed) {
        return Err(format!("{:?} is gone", names(std::slice::from_ref(gone))));
    }
    let end = start + found.len();
    if end < history.durable {
        return Err(format!("{end} of {} durable frames are left", history.durable));
    }
    Ok(end)
}

fn script_operation_count() -> u64 {
    let disk = SimDisk::new(0);
    let mut history = History::default();
    run(&disk, &mut history).expect("nothing fails");
    assert_eq!(history.durable, history.appended.len() - if ROUNDS.is_multiple_of(4) { 4 } else { 0 });
    disk.operations()
}

/// Recovers, checks, appends more, and checks again after a power loss.
fn recover_and_append(disk: &SimDisk, history: &mut History) -> Result<(), String> {
    let (mut log, recovered) = try_open(disk).map_err(|error| error.to_string())?;
    let end = check(&recovered, history)?;
    drop(recovered);
    history.appended.truncate(end);
    // Recovered frames must be durable from now on.
    history.durable = end;
    for round in 101..=106 {
        step(&mut log, history, round).ok_or("a recovered log takes no frames")?;
    }
    drop(log);
    disk.power_loss();
    let (_, recovered) = try_open(disk).map_err(|error| error.to_string())?;
    check(&recovered, history).map(drop)
}

/// One cell of the crash matrix: crashes at operation `stop`, and checks the recovery.
fn check_crash_at(stop: u64, seed: u64, crash: impl Fn(&SimDisk)) -> Result<(), String> {
    let disk = SimDisk::new(seed * 1_000_003 + stop);
    disk.stop_at(stop);
    let mut history = History::default();
    assert!(run(&disk, &mut history).is_none(), "the machine dies at {stop}");
    crash(&disk);
    recover_and_append(&disk, &mut history).map_err(|error| format!("stop {stop}, seed {seed}: {error}"))
}

#[test]
fn power_loss_at_any_operation_keeps_durable_frames() {
    let operations = script_operation_count();
    assert!(operations > 150, "the script rolls, releases and restarts: {operations}");
    for stop in 1..=operations {
        for seed in 0..6 {
            check_crash_at(stop, seed, SimDisk::power_loss).expect("nothing durable is lost");
        }
    }
}

#[test]
fn process_crash_at_any_operation_keeps_durable_frames() {
    // What the second run recovered from the page cache must survive the power loss that follows.
    for stop in 1..=script_operation_count() {
        check_crash_at(stop, 0, SimDisk::crash_process).expect("nothing durable is lost");
    }
}

#[test]
fn power_loss_during_recovery_changes_no_verdict() {
    for stop in (1..=script_operation_count()).step_by(3) {
        for seed in 0..8 {
            let crashes = |disk: &SimDisk| {
                disk.power_loss();
                for second in 1..4 {
                    disk.stop_at(disk.operations() + second * 2 + seed % 2);
                    drop(try_open(disk));
                    disk.power_loss();
                }
            };
            check_crash_at(stop, seed, crashes).expect("nothing durable is lost");
        }
    }
}

/// Counts the power losses until the matrix detects a planted bug.
fn crashes_until_detected(bug: Bug) -> usize {
    let operations = script_operation_count();
    plant(Some(bug));
    let cells = (0..6).flat_map(|seed| (1..=operations).map(move |stop| (stop, seed)));
    let found = cells.enumerate().find(|(_, (stop, seed))| check_crash_at(*stop, *seed, SimDisk::power_loss).is_err());
    plant(None);
    found.map(|(index, _)| index + 1).expect("the planted fault is found")
}

#[test]
fn crash_matrix_detects_ack_before_sync() {
    assert!(crashes_until_detected(Bug::AcknowledgeBeforeSync) < 200);
}

#[test]
fn crash_matrix_detects_skipped_directory_sync() {
    assert!(crashes_until_detected(Bug::SkipDirectorySync) < 200);
}

/// A recovery that stops at an unexpected end in a middle segment drops the acknowledged records after it. Here only
/// the newest segment can be torn, and each segment's table and successor record where it ends.
#[test]
fn recovery_over_several_segments_drops_no_acknowledged_record() {
    for seed in 0..50 {
        let disk = SimDisk::new(seed);
        let mut history = History::default();
        // Each run ends in a power loss, so that several segments have a cut tail.
        for run in 0..6 {
            let (mut log, recovered) = open(&disk);
            let end = check(&recovered, &history).expect("nothing durable is lost");
            history.appended.truncate(end);
            history.durable = end;
            for round in run * 10 + 1..=run * 10 + 6 {
                let batch = [frame(1, round, 1500), frame(2, round, 40 * round as usize)];
                log.append(&batch).expect("append");
                history.appended.extend(batch);
                if !round.is_multiple_of(3) {
                    log.sync().expect("sync");
                    history.durable = history.appended.len();
                }
            }
            drop(log);
            disk.power_loss();
        }
    }
}

#[test]
fn one_seed_gives_one_run() {
    let run_once = |seed, stop| {
        let disk = SimDisk::new(seed);
        disk.stop_at(stop);
        assert!(run(&disk, &mut History::default()).is_none());
        disk.power_loss();
        run(&disk, &mut History::default());
        (disk.trace_hash(), disk.files())
    };
    let mut seeds_differ = false;
    for stop in 80..120 {
        assert!(run_once(3, stop) == run_once(3, stop));
        seeds_differ |= run_once(3, stop).0 != run_once(4, stop).0;
    }
    assert!(seeds_differ);
}

/// Only the first page of an unacknowledged three-page batch reached the disk. Two restarts, each interrupted before
/// the next segment had a name, wrote their tables into its second and third pages. With no unwritten page left, the
/// batch looked corrupt instead of torn, and its owner was flagged. A batch must end where another begins, whatever its
/// header says.
#[test]
fn torn_batch_overwritten_by_tables_is_still_torn() {
    let disk = SimDisk::new(3);
    let (mut log, _) = open(&disk);
    log.append(&[frame(1, 1, 9_000)]).expect("appended");
    drop(log);
    disk.crash_process();
    let torn = disk.open(&segment_path(1), OpenMode::Write).expect("the segment");
    torn.write_at(&[0; 2 * PAGE as usize], 2 * PAGE).and_then(|()| torn.sync_all()).expect("written");
    drop(torn);
    for _ in 0..2 {
        let (mut log, recovered) = open(&disk);
        assert_intact(&recovered, "torn");
        disk.fail(Operation::Rename, "segment", 0, 1, EIO);
        assert!(log.append(&[frame(1, 1, 100)]).is_err(), "the append should fail when the segment's rename fails");
        drop(log);
        disk.clear_faults();
        disk.crash_process();
    }
    let (mut log, recovered) = open(&disk);
    assert_intact(&recovered, "sealed twice");
    assert_eq!(survivors(&recovered), []);
    log.append(&[frame(1, 1, 100)]).and_then(|_| Ok(log.sync()?)).expect("it goes on");
}

/// A write failed inside its batch's last sector. In a new file that sector ends in zeros, not in an earlier segment's
/// trailer, so it was classified as corrupt. Its owner was flagged although the batch was never acknowledged.
#[test]
fn partial_last_sector_in_new_file_is_torn() {
    for missing in (64..=440).step_by(8) {
        let disk = SimDisk::new(missing as u64);
        let (mut log, _) = open(&disk);
        log.append(&[frame(1, 1, 100)]).and_then(|_| Ok(log.sync()?)).expect("durable");
        log.append(&[frame(1, 2, 3_950)]).expect("appended");
        drop(log);
        disk.crash_process();
        let torn = disk.open(&segment_path(1), OpenMode::Write).expect("the segment");
        let end = 3 * PAGE - missing as u64;
        torn.write_at(&vec![0; missing], end).and_then(|()| torn.sync_all()).expect("written");
        drop(torn);
        let (mut log, recovered) = open(&disk);
        assert_intact(&recovered, &format!("{missing} bytes are missing"));
        assert_eq!(survivors(&recovered), [frame(1, 1, 100)], "{missing} bytes are missing");
        log.append(&[frame(1, 2, 100)]).and_then(|_| Ok(log.sync()?)).expect("it goes on");
    }
}
