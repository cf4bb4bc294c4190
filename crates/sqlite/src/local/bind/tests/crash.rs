//! Crashes a bind or restore at every disk operation. The file must be unbound and unchanged, or bound and intact.
//!
//! Binding attaches a database file to the stream that it replicates to.

use crate::local::bind::{BindError, BindOptions, BoundStream, Restoring, bind};
use crate::local::engine::pages::PageTable;
use crate::local::engine::{CommitShape, Engine, OpenOptions};
use highwater_base::{Incarnation, Offset};
use highwater_disk::{Disk, OpenMode, SimDisk};
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn stream() -> BoundStream {
    BoundStream {
        url: "http://127.0.0.1:4437/v1/stream/shop/orders".into(),
        incarnation: Incarnation::new(1 << 52).expect("in range"),
        cluster_id: "one".into(),
        protocol: 11,
        end: Offset(77),
    }
}

fn path() -> PathBuf {
    PathBuf::from("/d/app.db")
}

fn dyn_disk(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_directory(Path::new("/d")).expect("create");
    disk.sync_directory(Path::new("/")).expect("sync");
    disk
}

fn contents(disk: &SimDisk) -> Option<Vec<u8>> {
    disk.files().into_iter().find(|(name, _)| *name == path()).map(|(_, bytes)| bytes)
}

fn open(disk: &SimDisk) -> Arc<Engine> {
    let options = OpenOptions { timer: false, ..OpenOptions::default() };
    Engine::open(dyn_disk(disk), &path(), options).expect("a bound database opens")
}

/// A fake database in rollback mode, with only the header fields that bind reads.
fn populated(pages: u32) -> Vec<u8> {
    let mut bytes = crate::local::bind::fresh::empty_page(512, 0);
    bytes[18..20].copy_from_slice(&[1, 1]);
    bytes[28..32].copy_from_slice(&pages.to_be_bytes());
    for number in 2..=pages {
        bytes.extend(std::iter::repeat_n(number as u8, 512));
    }
    bytes
}

/// The same file after the switch to WAL mode, which also increments its change counter.
fn in_wal_mode(found: &[u8], original: &[u8]) -> bool {
    let mut original = original.to_vec();
    if found.get(18..20) == Some(&[2, 2]) {
        original[18..20].copy_from_slice(&[2, 2]);
        original[24..28].copy_from_slice(&found[24..28]);
        original[92..96].copy_from_slice(&found[92..96]);
    }
    found == original
}

/// Runs `attempt` on forks of `before`, crashing at each operation. `check` inspects the result, and a retry must
/// succeed.
fn crash_at_every_operation(
    before: &SimDisk,
    attempt: &dyn Fn(&SimDisk) -> Result<(), BindError>,
    check: &dyn Fn(&SimDisk, &str),
) -> u64 {
    let baseline = before.fork(0);
    attempt(&baseline).expect("without a fault");
    let operations = baseline.operations() - before.operations();
    for stop in 1..=operations {
        for seed in 0..6 {
            let disk = before.fork(seed * 1000 + stop);
            disk.stop_at(disk.operations() + stop);
            drop(attempt(&disk));
            assert!(disk.stopped());
            if seed == 0 {
                disk.crash_process()
            } else {
                disk.power_loss()
            }
            let context = format!("stop {stop} of {operations}, seed {seed}");
            check(&disk, &context);
            if !Engine::is_bound(&disk, &path()).expect("query") {
                attempt(&disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            }
            check(&disk, &context);
            assert!(Engine::is_bound(&disk, &path()).expect("query"));
            disk.power_loss();
            check(&disk, &context);
        }
    }
    operations
}

#[test]
fn binding_a_new_file_is_atomic() {
    let attempt = |disk: &SimDisk| {
        let options = BindOptions { page_size: 512, auto_vacuum: 0 };
        bind(&dyn_disk(disk), &path(), options, &stream(), &mut |_, _| ()).map(drop)
    };
    let check = |disk: &SimDisk, context: &str| {
        if Engine::is_bound(disk, &path()).expect("query") {
            let engine = open(disk);
            assert_eq!((engine.progress().last_lsn, engine.progress().stream_end), (1, Offset(77)), "{context}");
            assert!(contents(disk) == Some(crate::local::bind::fresh::empty_page(512, 0)), "{context}");
            engine.close();
        } else {
            assert!(contents(disk).is_none_or(|bytes| bytes.is_empty()), "{context}");
        }
    };
    assert!(crash_at_every_operation(&disk(1), &attempt, &check) > 15);
}

#[test]
fn binding_an_existing_file_is_atomic() {
    let before = disk(2);
    let original = populated(150);
    let file = before.open(&path(), OpenMode::CreateNew).expect("create");
    file.write_at(&original, 0).and_then(|()| file.sync_all()).expect("write");
    drop(file);
    before.sync_directory(Path::new("/d")).expect("sync");
    let attempt =
        |disk: &SimDisk| bind(&dyn_disk(disk), &path(), BindOptions::default(), &stream(), &mut |_, _| ()).map(drop);
    let check = |disk: &SimDisk, context: &str| {
        let found = contents(disk).expect("it was there");
        assert!(in_wal_mode(&found, &original), "{context}");
        if Engine::is_bound(disk, &path()).expect("query") {
            let engine = open(disk);
            assert_eq!(found[18..20], [2, 2], "{context}");
            let mut log = Vec::new();
            let end = engine.progress().confirmed_end;
            engine.read_log(Default::default(), end.0 as usize, &mut log).expect("the image is there to be sent");
            engine.close();
        }
    };
    assert!(crash_at_every_operation(&before, &attempt, &check) > 15);
}

/// Some commits, as log bytes, the database after each, and where each ends.
fn history() -> (Vec<u8>, Vec<Vec<u8>>, Vec<usize>) {
    let disk = disk(3);
    bind(&dyn_disk(&disk), &path(), BindOptions { page_size: 512, auto_vacuum: 0 }, &stream(), &mut |_, _| ())
        .expect("bind");
    let engine = open(&disk);
    let (mut states, mut ends) = (vec![contents(&disk).expect("bound")], vec![engine.confirmed_end().0 as usize]);
    for (round, pages_after) in [5u32, 9, 3, 40, 40].into_iter().enumerate() {
        let pages: Vec<u32> = (1..=pages_after).filter(|n| *n == 1 || n % 2 == round as u32 % 2).collect();
        let mut state = states.last().expect("bound").clone();
        state.resize(pages_after as usize * 512, 0);
        let mut fill = |index: usize, buffer: &mut [u8]| {
            buffer.fill(if index == 0 { 2 } else { 16 * round as u8 + 3 });
            let start = (pages[index] as usize - 1) * 512;
            state[start..start + 512].copy_from_slice(buffer);
            Ok(())
        };
        engine.append_commit(CommitShape { page_size: 512, pages_after, pages: &pages }, &mut fill).expect("append");
        engine.confirm();
        states.push(state);
        ends.push(engine.confirmed_end().0 as usize);
    }
    let mut log = Vec::new();
    engine.read_log(Default::default(), *ends.last().expect("some"), &mut log).expect("read");
    (log, states, ends)
}

#[test]
fn restore_is_atomic() {
    let (log, states, _) = history();
    let last = states.last().expect("some").clone();
    let attempt = |disk: &SimDisk| {
        let mut restoring = Restoring::begin(&dyn_disk(disk), &path())?;
        log.chunks(300).try_for_each(|chunk| restoring.push(chunk))?;
        restoring.finish(&stream())
    };
    let check = |disk: &SimDisk, context: &str| {
        if Engine::is_bound(disk, &path()).expect("query") {
            let engine = open(disk);
            assert_eq!((engine.progress().last_lsn, engine.progress().acknowledged_lsn), (6, 6), "{context}");
            assert!(contents(disk).as_ref() == Some(&last), "{context}");
            engine.close();
        } else {
            assert!(contents(disk).is_none(), "{context}");
        }
    };
    assert!(crash_at_every_operation(&disk(4), &attempt, &check) > 20);
}

/// A restore can end at any commit, even if an incomplete, discarded (voided) part of the next one follows.
#[test]
fn restore_ignores_a_voided_record() {
    let (log, states, ends) = history();
    for lsn in 0..=states.len() {
        for cut in [1, 47, 60, 200] {
            let disk = disk(5);
            let mut restoring = Restoring::begin(&dyn_disk(&disk), &path()).expect("begin");
            let baseline = lsn.checked_sub(1).map_or(0, |index| ends[index]);
            restoring.push(&log[..baseline]).expect("complete records");
            let next = ends.get(lsn).copied().unwrap_or(log.len() + 1);
            let run = &log[baseline..(baseline + cut).min(next - 1)];
            restoring.push(run).expect("a part");
            assert_eq!((restoring.lsn(), restoring.partial_bytes()), (lsn as u64, run.len() as u64));
            restoring.void();
            if lsn < states.len() {
                restoring.push(&log[baseline..ends[lsn]]).expect("the resent record should be accepted");
                let after = ends.get(lsn + 1).copied().unwrap_or(log.len() + 1);
                restoring
                    .push(&log[ends[lsn]..(ends[lsn] + cut).min(after - 1)])
                    .expect("a partial record should be accepted");
            }
            let expected = lsn.min(states.len() - 1);
            restoring.finish(&stream()).expect("finish");
            assert!(contents(&disk).as_ref() == Some(&states[expected]), "lsn {lsn}, cut {cut}");
            let engine = open(&disk);
            assert_eq!(engine.progress().last_lsn, expected as u64 + 1);
            let file = engine.database();
            let table = PageTable::new(512, (states[expected].len() / 512) as u32, 0);
            assert_eq!(table.compute(&*file).expect("read"), engine.meta_for_test().checkpoint.checksum);
        }
    }
}

#[test]
fn large_record_spills_to_a_file() {
    let disk = disk(6);
    bind(&dyn_disk(&disk), &path(), BindOptions::default(), &stream(), &mut |_, _| ()).expect("bind");
    let engine = open(&disk);
    let mut random = highwater_base::random::SplitMix::new(1);
    let mut fill = |index: usize, buffer: &mut [u8]| {
        for word in buffer.as_chunks_mut::<8>().0 {
            *word = highwater_base::Random::next_u64(&mut random).to_le_bytes();
        }
        if index == 0 {
            buffer[18..20].copy_from_slice(&[2, 2]);
        }
        Ok(())
    };
    let pages: Vec<u32> = (1..=2500).collect();
    let shape = CommitShape { page_size: 4096, pages_after: 2500, pages: &pages };
    let end = engine.append_commit(shape, &mut fill).expect("append");
    engine.confirm();
    let mut log = Vec::new();
    engine.read_log(Default::default(), end.0 as usize, &mut log).expect("read");
    assert!(log.len() > 10_000_000);
    let copy = Path::new("/d/copy.db");
    let mut restoring = Restoring::begin(&dyn_disk(&disk), copy).expect("begin");
    let mut spilled = false;
    for chunk in log.chunks(1 << 20) {
        restoring.push(chunk).expect("push");
        spilled |= disk.exists(Path::new("/d/copy.db-highwater/record.new")).expect("query");
    }
    assert!(spilled);
    restoring.finish(&stream()).expect("finish");
    assert!(!disk.exists(Path::new("/d/copy.db-highwater/record.new")).expect("query"));
    engine.close();
    drop(engine);
    open(&disk).close();
    let files = disk.files();
    let bytes = |name: &Path| files.iter().find(|(path, _)| path == name).map(|(_, bytes)| bytes);
    assert!(bytes(copy) == bytes(&path()));
}

/// A missing commit is reported, and a commit that was altered in transit fails its checksum.
#[test]
fn restore_rejects_a_gap_in_commits() {
    let (log, _, ends) = history();
    let disk = disk(7);
    let mut restoring = Restoring::begin(&dyn_disk(&disk), &path()).expect("begin");
    restoring.push(&log[..ends[0]]).expect("the first");
    let error = restoring.push(&log[ends[1]..]).expect_err("the second is missing");
    assert!(error.to_string().contains("commit 3 follows commit 1"), "{error}");
    let mut restoring = Restoring::begin(&dyn_disk(&disk), Path::new("/d/other.db")).expect("begin");
    let mut log = log;
    log[ends[0] + 100] ^= 1;
    let error = restoring.push(&log).expect_err("corrupt");
    assert!(error.to_string().contains("commit 2 of the stream"), "{error}");
}
