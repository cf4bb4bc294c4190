//! Races between threads, forced with disk hooks.

use super::hooked::Hooks;
use super::host::*;
use crate::local::engine::timer::isolated;
use crate::local::engine::{
    Acknowledgement, BACKGROUND_SYNC_MS, CommitShape, Engine, InFlightBatch, Layout, OpenOptions, StopCode, Synchronous,
};
use crate::sys::spawn::failures;
use highwater_base::random::SplitMix;
use highwater_base::{Digest, Offset, Random};
use highwater_disk::SimDisk;
use highwater_disk::sim::Operation;
use highwater_disk::watched::{Call, WatchedDisk};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

/// A bound database on a disk with hooks.
fn open_hooked(disk: &SimDisk) -> (Arc<Engine>, Arc<Hooks>) {
    open_hooked_with(disk, options())
}

fn open_hooked_with(disk: &SimDisk, options: OpenOptions) -> (Arc<Engine>, Arc<Hooks>) {
    let hooks = Arc::<Hooks>::default();
    let hooked = WatchedDisk::new(disk.clone(), hooks.clone());
    let engine = Engine::open(Arc::new(hooked), Path::new(PATH), options).expect("open");
    (engine, hooks)
}

fn layout() -> Layout {
    Layout::of(Path::new(PATH))
}

/// A database with timer threads.
fn timed(seed: u64) -> (Arc<Engine>, Arc<Hooks>) {
    let disk = disk(seed);
    bind_new(&disk);
    open_hooked_with(&disk, OpenOptions { timer: true, ..options() })
}

/// A commit under NORMAL.
fn commit(engine: &Engine) {
    append_segment(engine, &|| ());
    engine.confirm();
}

fn eventually_synced(engine: &Engine) {
    let started = Instant::now();
    while engine.log.needs_sync() {
        assert!(started.elapsed() < Duration::from_secs(10), "the log is not synced in the background");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Logs pages 2 to 40, which do not compress: more than a segment takes. `begun` is called once the record is begun.
fn append_segment(engine: &Engine, begun: &dyn Fn()) {
    let pages: Vec<u32> = (2..=40).collect();
    let shape = CommitShape { page_size: PAGE as u32, pages_after: 40, pages: &pages };
    let mut fill = |index: usize, page: &mut [u8]| {
        if index == 0 {
            begun();
        }
        page.copy_from_slice(&page_of_segment(pages[index]));
        Ok(())
    };
    engine.append_commit(shape, &mut fill).expect("append");
}

fn page_of_segment(number: u32) -> Vec<u8> {
    let mut random = SplitMix::new(u64::from(number));
    (0..PAGE / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

/// Acknowledges the whole log.
fn acknowledge(engine: &Engine) {
    let progress = engine.progress();
    let (from, to) = (progress.acknowledged, progress.confirmed_end);
    let incarnation = engine.binding().incarnation;
    let batch = InFlightBatch {
        incarnation,
        epoch: progress.epoch,
        seq: progress.next_seq,
        from,
        to,
        digest: Digest::of(b"all of it"),
        stream_offset: progress.stream_end,
    };
    engine.save_in_flight(batch).expect("save the batch");
    let stream_end = Offset(progress.stream_end.0 + to.since(from));
    engine.save_acknowledged(Acknowledgement { upto: to, stream_end, next_seq: batch.seq + 1 }).expect("acknowledge");
}

/// A FULL commit begins a segment while another thread syncs the log. The new directory entry must be synced with the
/// commit, because the other sync does not cover it.
#[test]
fn segment_created_during_a_sync_survives_power_loss() {
    for seed in 0..16 {
        let disk = disk(seed);
        bind_new(&disk);
        let (engine, hooks) = open_hooked(&disk);
        // Two full segments: the next record begins the third, and the second one's directory entry is not synced yet.
        for _ in 0..2 {
            append_segment(&engine, &|| ());
            engine.confirm();
        }
        let ((start, started), (begun, begins), (finish, finishes)) = (channel(), channel(), channel::<()>());
        hooks.at(Call::Sync, &layout().log, move || {
            start.send(()).expect("a writer");
            begins.recv().expect("the writer should begin a record");
        });
        let committing = engine.clone();
        let writer = thread::spawn(move || {
            started.recv().expect("a sync in flight");
            append_segment(&committing, &|| {
                begun.send(()).expect("the sync");
                finishes.recv().expect("the end of the sync");
            });
            committing.sync_log().expect("the sync of a FULL commit");
            committing.confirm();
        });
        engine.sync_log().expect("sync");
        finish.send(()).expect("a writer");
        writer.join().expect("a commit");
        let committed = engine.progress().last_lsn;
        drop(engine);
        disk.power_loss();
        assert_eq!(open(&disk).expect("open").progress().last_lsn, committed, "seed {seed}");
    }
}

/// A background checkpoint races with a connection's later one. The later one must win, because the log below it is
/// gone.
#[test]
fn later_of_two_concurrent_checkpoints_wins() {
    let disk = disk(1);
    bind_new(&disk);
    let (engine, hooks) = open_hooked(&disk);
    let ends = [(); 4].map(|()| {
        append_segment(&engine, &|| ());
        engine.confirm();
        engine.confirmed_end()
    });
    acknowledge(&engine);
    let file = engine.database();
    for number in 2..=40 {
        file.write_at(&page_of_segment(number), u64::from(number - 1) * PAGE as u64).expect("write");
    }
    file.sync_data().expect("sync");
    let (done, finished) = channel();
    let (earlier, later) = (ends[1], ends[3]);
    let connection = engine.clone();
    // Reading the file's metadata is the last step before the position is recorded.
    hooks.at(Call::Read, Path::new(PATH), move || {
        thread::spawn(move || {
            connection.checkpointed(later).expect("checkpoint");
            drop(connection);
            done.send(()).expect("the test");
        });
        // Time for the other one to overtake, if it can.
        thread::sleep(Duration::from_millis(200));
    });
    engine.checkpointed(earlier).expect("checkpoint");
    finished.recv().expect("the other checkpoint");
    assert_eq!(engine.meta_for_test().checkpoint.position, later);
    drop((engine, file));
    disk.crash_process();
    let engine = open(&disk).expect("nothing is wrong with it");
    assert_eq!(engine.progress().last_lsn, 5);
    engine.close();
}

/// SQLite has published a commit that is not confirmed yet, and another connection has checkpointed its pages. A gap
/// page that the commit wrote must not be zeroed.
#[test]
fn checkpoint_does_not_zero_pages_of_an_unconfirmed_commit() {
    let disk = disk(1);
    bind_new(&disk);
    let mut host = Host::fresh(&disk, 1);
    let file = host.engine.database();
    host.commit(5, &[1, 2, 3, 4, 5], true).expect("grow");
    host.commit(2, &[1], true).expect("shrink");
    host.commit(5, &[1, 5], true).expect("a growing commit may skip pages");
    let before = host.engine.confirmed_end();
    host.append(5, &[1, 3]).expect("append");
    let page = host.guarantees.attempted.as_ref().and_then(|image| image[2].clone()).expect("page 3");
    file.write_at(&page, 2 * PAGE as u64).expect("the other connection's copy");
    host.engine.checkpointed(before).expect("checkpoint");
    host.confirm();
    let mut found = vec![0; PAGE];
    file.read_exact_at(&mut found, 2 * PAGE as u64).expect("read");
    assert!(found == *page, "page 3 is what was committed");
    host.checkpoint(&*file).expect("checkpoint");
    assert_eq!(host.engine.meta_for_test().checkpoint.position, host.engine.confirmed_end());
    assert!(read_file(&disk, Path::new(PATH)) == bytes_of(host.guarantees.latest()));
}

/// If no timer thread can be started, a NORMAL commit is synced at once, and the next commit tries to start one again.
#[test]
fn normal_commit_syncs_inline_if_the_timer_cannot_start() {
    isolated::install();
    let (engine, _) = timed(1);
    // Once for the sync, once for the status page.
    failures::set(2);
    let due = Instant::now() + Duration::from_millis(BACKGROUND_SYNC_MS);
    commit(&engine);
    assert!(!engine.log.needs_sync(), "no timer would sync it");
    commit(&engine);
    assert!(engine.log.needs_sync() || Instant::now() >= due, "the timer should do this sync");
    eventually_synced(&engine);
    engine.close();
}

/// A disk that hangs in one database's sync does not keep the others from theirs.
#[test]
fn hung_sync_does_not_block_other_databases() {
    isolated::install();
    let ((hung, hooks), (other, _)) = (timed(1), timed(2));
    let ((hangs, hanging), (release, released)) = (channel(), channel::<()>());
    let segment = layout().segment(hung.log.tail_for_test());
    hooks.at(Call::Sync, &segment, move || {
        hangs.send(()).expect("the test");
        released.recv().expect("the end");
    });
    hung.append_commit(CommitShape { page_size: PAGE as u32, pages_after: 2, pages: &[2] }, &mut |_, page| {
        page.fill(1);
        Ok(())
    })
    .expect("append");
    hung.confirm();
    hanging.recv_timeout(Duration::from_secs(10)).expect("a sync in flight");
    commit(&other);
    eventually_synced(&other);
    release.send(()).expect("the hung sync");
    eventually_synced(&hung);
    hung.close();
    other.close();
}

/// A commit has a background sync scheduled, and the next transaction uses `synchronous=OFF`.
#[test]
fn synchronous_off_does_not_cancel_a_scheduled_sync() {
    let disk = disk(1);
    bind_new(&disk);
    let (engine, _) = open_hooked(&disk);
    commit(&engine);
    engine.set_synchronous(Synchronous::Off).expect("off");
    engine.tick();
    assert!(!engine.log.needs_sync());
    commit(&engine);
    engine.tick();
    assert!(engine.log.needs_sync(), "OFF requests no sync");
}

/// After a failed write or sync, the OS may report success for the next one although the data is not on disk.
#[test]
fn failed_meta_write_stops_all_writes() {
    let disk = disk(1);
    bind_new(&disk);
    let (engine, _) = open_hooked(&disk);
    commit(&engine);
    disk.fail_next(Operation::Write, "meta");
    let progress = engine.progress();
    let acknowledged =
        Acknowledgement { upto: progress.confirmed_end, stream_end: Offset(9), next_seq: progress.next_seq + 1 };
    engine.save_acknowledged(acknowledged).expect_err("a failed write");
    assert_eq!(engine.stop_reason().map(|reason| reason.code), Some(StopCode::LogFailed));
    let operations = disk.operations();
    engine.save_acknowledged(acknowledged).expect_err("stopped");
    engine.sync_log().expect_err("stopped");
    engine.checkpointed(progress.confirmed_end).expect_err("stopped");
    assert_eq!(disk.operations(), operations, "nothing was tried again");
}

/// Two threads sync the log and the first fails. The second must fail too, because the OS has dropped the unwritten
/// pages.
#[test]
fn sync_queued_after_a_failed_sync_fails() {
    let disk = disk(1);
    bind_new(&disk);
    let (engine, hooks) = open_hooked(&disk);
    commit(&engine);
    let segment = layout().segment(engine.log.tail_for_test());
    disk.fail_next(Operation::Sync, &segment.display().to_string());
    let (second, seconds) = channel();
    let waiting = engine.clone();
    hooks.at(Call::Sync, &segment, move || {
        second.send(thread::spawn(move || waiting.sync_log().is_ok())).expect("the test");
        thread::sleep(Duration::from_millis(100));
    });
    engine.sync_log().expect_err("a failed sync");
    let second = seconds.recv().expect("a thread").join().expect("its result");
    assert!(!second, "what is on the disk is unknown");
}

/// A commit is logged and acknowledged while the status is being read. The status must not show more acknowledged than
/// logged.
#[test]
fn acknowledged_position_never_exceeds_the_log() {
    let disk = disk(1);
    bind_new(&disk);
    let (engine, _) = open_hooked(&disk);
    let mut meta = engine.meta();
    let watched = engine.clone();
    let watcher = thread::spawn(move || watched.progress());
    // Give the watcher time to read everything that does not need the `meta` lock.
    thread::sleep(Duration::from_millis(100));
    commit(&engine);
    let end = engine.confirmed_end();
    meta.acknowledged = end;
    meta.acknowledged_lsn = 2;
    drop(meta);
    let progress = watcher.join().expect("progress");
    assert!(progress.acknowledged_lsn <= progress.last_lsn, "{progress:?}");
    assert!(progress.acknowledged <= progress.confirmed_end, "{progress:?}");
}
