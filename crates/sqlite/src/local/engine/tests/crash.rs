//! The crash matrix. Crashes at every write, sync, rename and removal of a workload, then again during recovery, and
//! checks the durability guarantees.

use super::host::*;
use highwater_base::Random;
use highwater_base::planted::{Bug, plant};
use highwater_base::random::SplitMix;
use highwater_disk::SimDisk;
use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// A kind of crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Crash {
    /// The process is killed.
    Process,
    /// The machine loses power.
    Power,
}

fn inject(disk: &SimDisk, crash: Crash) {
    match crash {
        Crash::Process => disk.crash_process(),
        Crash::Power => disk.power_loss(),
    }
}

/// One step of the workload. An error ends it.
fn step(host: &mut Host, disk: &SimDisk, seed: u64) -> Result<(), String> {
    let text = |error: io::Error| error.to_string();
    host.edits = true;
    if seed.is_multiple_of(2) {
        host.engine.end_spent_segments_from(1);
    }
    let pages = host.guarantees.latest().len() as u32;
    let kind = host.random.below(20);
    let pages_after = match host.random.below(6) {
        0 => (pages / 2).max(1),
        1 | 2 => pages + 1 + host.random.below(4) as u32,
        _ => pages,
    };
    let many = if host.random.below(6) == 0 { 40 } else { 4 };
    let grown: Vec<u32> = (pages + 1..=pages_after).filter(|_| host.random.below(8) > 0).collect();
    let mut changed: Vec<u32> =
        (0..host.random.below(many)).map(|_| 1 + host.random.below(pages.into()) as u32).collect();
    changed.extend(grown);
    changed.push(1);
    changed.sort_unstable();
    changed.dedup();
    match kind {
        0..=5 => host.commit(pages_after, &changed, true).map_err(|e| e.to_string()),
        6..=9 => host.commit(pages_after, &changed, false).map_err(|e| e.to_string()),
        10 | 11 => host.cut(pages_after, &changed).map_err(|e| e.to_string()),
        12 => host.sync().map_err(text),
        13 | 14 => {
            let database = host.engine.database();
            host.checkpoint(&*database).map_err(text)
        }
        15 => host.replicate(false).map_err(text),
        16 if seed.is_multiple_of(2) => host.replicate_all().map_err(text),
        16..=18 => host.replicate(true).map_err(text),
        _ => {
            host.engine.close();
            if disk.stopped() {
                return Err("the disk has stopped".into());
            }
            host.guarantees.durable = host.guarantees.states.len();
            let engine = open(disk).map_err(|error| error.to_string())?;
            // The log then mixes record versions, as after an upgrade or a rollback.
            if host.random.below(3) == 0 {
                engine.use_old_formats();
            }
            let guarantees = host.guarantees.clone();
            *host = Host::new(engine, guarantees, seed ^ host.random.next_u64());
            Ok(())
        }
    }
}

/// Runs `steps` steps, or until one fails. Returns the guarantees made so far.
fn run_workload(disk: &SimDisk, seed: u64, steps: usize, bound: Guarantees) -> (Guarantees, Result<(), String>) {
    let mut host = match open(disk) {
        Ok(engine) => Host::new(engine, bound, seed),
        Err(error) => return (bound, Err(error.to_string())),
    };
    for _ in 0..steps {
        if let Err(error) = step(&mut host, disk, seed) {
            return (host.guarantees, Err(error));
        }
    }
    (host.guarantees, Ok(()))
}

/// Opens the database after a crash and checks every guarantee.
fn check(disk: &SimDisk, guarantees: &Guarantees, crash: Crash, context: &str) {
    let engine = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    let progress = engine.progress();
    let lsn = progress.last_lsn as usize;
    let least = if crash == Crash::Power { guarantees.durable } else { guarantees.states.len() };
    let mut states = guarantees.states.clone();
    states.extend(guarantees.attempted.clone());
    assert!(
        (least..=states.len()).contains(&lsn),
        "{context}: {least} commits guaranteed, {} made, {lsn} recovered",
        states.len()
    );
    let expected = bytes_of(&states[lsn - 1]);
    let found = read_file(disk, Path::new(PATH));
    assert!(found == expected, "{context}: commit {lsn} differs from what it was");
    assert_eq!(engine.confirmed_end(), engine.record_end(progress.last_lsn).expect("the last record"), "{context}");
    let checkpoint = engine.meta_for_test().checkpoint;
    assert_eq!((checkpoint.lsn, checkpoint.position), (progress.last_lsn, progress.confirmed_end), "{context}");
    assert_eq!(checkpoint.checksum, checksum(disk, checkpoint.pages), "{context}");
    // A power loss may take the record of a batch, but never its bytes in the log.
    assert!(
        guarantees.in_flight.is_none_or(|batch| batch.to <= progress.confirmed_end),
        "{context}: sent bytes are gone"
    );
    if let Some(batch) = guarantees.in_flight.filter(|_| crash == Crash::Process) {
        let kept = progress.in_flight == Some(batch) || progress.in_flight == guarantees.in_flight_attempted;
        assert!(kept || progress.acknowledged >= batch.to, "{context}: the in-flight record was lost");
    }
    assert!(progress.acknowledged <= progress.confirmed_end, "{context}");
    let pending = progress.confirmed_end.since(progress.acknowledged);
    let mut log = Vec::new();
    engine.read_log(progress.acknowledged, pending as usize, &mut log).expect("what is pending can be sent");
    engine.close();
}

/// Crashes at every `stride`-th operation and at a few during recovery. Counts the crashes.
fn matrix(seed: u64, steps: usize, stride: u64, cases: &Cell<u64>) {
    let bound = disk(seed);
    bind_new(&bound);
    bound.power_loss();
    let baseline = bound.fork(seed);
    run_workload(&baseline, seed, steps, guarantees(&bound)).1.expect("a run without faults");
    let mut random = SplitMix::new(seed);
    let mut stop = 1 + seed % stride;
    while stop <= baseline.operations() - bound.operations() {
        let disk = bound.fork(seed ^ (stop << 20));
        disk.stop_at(disk.operations() + stop);
        let context = format!("seed {seed}, stop {stop}");
        let (guarantees, _) = run_workload(&disk, seed, steps, guarantees(&bound));
        assert!(disk.stopped(), "{context}");
        let crash = if random.below(3) == 0 { Crash::Process } else { Crash::Power };
        inject(&disk, crash);
        // Recovery crashes too, up to twice. The same guarantees must hold.
        let mut worst = crash;
        for _ in 0..random.below(3) {
            disk.stop_at(disk.operations() + 1 + random.below(12));
            drop(open(&disk));
            let again = if random.below(2) == 0 { Crash::Process } else { Crash::Power };
            inject(&disk, again);
            if again == Crash::Power {
                worst = Crash::Power;
            }
        }
        cases.set(cases.get() + 1);
        check(&disk, &guarantees, worst, &context);
        check(&disk, &guarantees, worst, &format!("{context}, once more"));
        stop += stride;
    }
}

/// Synced commits survive a power loss, and confirmed ones a process crash. Any other commit is atomic. An interrupted
/// recovery starts over.
#[test]
fn durable_commits_survive_a_crash_at_every_operation() {
    let seeds = std::env::var("HIGHWATER_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(16);
    let cases = Cell::new(0);
    for seed in 1..=seeds {
        matrix(seed, 60, 3, &cases);
    }
    assert!(cases.get() > 60 * seeds, "{cases:?}");
}

/// The number of crashes until the matrix detects a planted bug.
fn cases_until_found(bug: Bug) -> u64 {
    let cases = Cell::new(0);
    plant(Some(bug));
    let found = (1..=16).any(|seed| catch_unwind(AssertUnwindSafe(|| matrix(seed, 60, 3, &cases))).is_err());
    plant(None);
    assert!(found, "the planted fault is found");
    cases.get()
}

/// Losing a segment's directory entry loses synced commits. The matrix must find this planted bug within its first
/// crashes.
#[test]
fn the_matrix_finds_a_log_that_does_not_sync_its_directory() {
    let cases = cases_until_found(Bug::SkipDirectorySync);
    assert!(cases < 50, "{cases}");
}

/// A process crashes after an unsynced checkpoint and before removing old segments. The next one loses power while
/// removing them. The segments that the older `meta` needs must survive.
#[test]
fn segments_are_deleted_only_after_the_checkpoint_is_durable() {
    let before = disk(1);
    bind_new(&before);
    let mut host = Host::fresh(&before, 1);
    for _ in 0..14 {
        host.commit(6, &[1, 2, 3, 4, 5, 6], true).expect("commit");
    }
    host.replicate_all().expect("acknowledge");
    let guarantees = host.guarantees;
    drop(host.engine);
    before.power_loss();
    let checkpoint = |disk: &SimDisk| {
        let image = bytes_of(guarantees.latest());
        let Ok(engine) = open(disk) else { return };
        let Ok(()) = engine.database().write_at(&image, 0).and_then(|()| engine.database().sync_data()) else { return };
        drop(engine.checkpointed(engine.confirmed_end()));
    };
    let baseline = before.fork(0);
    checkpoint(&baseline);
    let mut cases = 0;
    let operations = baseline.operations() - before.operations();
    for stop in operations.saturating_sub(8)..=operations {
        for (again, seed) in (1..40).flat_map(|again| (0..3).map(move |seed| (again, seed))) {
            let disk = before.fork(stop * 1000 + again * 10 + seed);
            disk.stop_at(disk.operations() + stop);
            checkpoint(&disk);
            disk.crash_process();
            disk.stop_at(disk.operations() + again);
            drop(open(&disk));
            if !disk.stopped() {
                break;
            }
            disk.power_loss();
            check(&disk, &guarantees, Crash::Power, &format!("stop {stop}, then {again}, seed {seed}"));
            cases += 1;
        }
    }
    assert!(cases > 100, "{cases}");
}
