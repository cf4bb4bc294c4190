//! Tests group commit on the writer thread, and inline writes, which run on the caller's thread while the log is idle.
//!
//! A *round* is the queued work that the writer thread handles together.

use crate::common::{SEGMENT, frame, names, open, options, survivors};
use highwater_base::OwnerId;
use highwater_disk::sim::Operation;
use highwater_disk::{OsDisk, SimDisk};
use highwater_wal::{AppendError, Frame, Location, Log, LogReader, Writer, WriterHandle};
use std::sync::{Arc, mpsc};
use std::time::Duration;

type ResultChannel =
    (mpsc::Sender<Result<Vec<Location>, AppendError>>, mpsc::Receiver<Result<Vec<Location>, AppendError>>);

#[test]
fn queued_submissions_share_one_sync() {
    let folder = tempfile::tempdir().expect("a folder");
    let (log, _) = Log::open(Arc::new(OsDisk::new()), folder.path(), options()).expect("open");
    let reader = log.reader();
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    let gate = block_writer(&handle);
    let (result_sender, result_receiver): ResultChannel = mpsc::channel();
    for position in 1..=20 {
        let result_sender = result_sender.clone();
        let done = move |result| result_sender.send(result).expect("the test waits");
        handle.submit(vec![frame(1, position, 300), frame(2, position, 20)], Box::new(done));
    }
    gate.send(()).expect("the writer waits");
    for position in 1..=20 {
        let locations = result_receiver.recv().expect("an answer").expect("durable");
        assert_reads(&reader, &[frame(1, position, 300), frame(2, position, 20)], &locations);
    }
    assert_eq!(handle.metrics().syncs, 2, "queued submissions should share the second sync");
    writer.stop().expect("stop");
    let (_, recovered) = Log::open(Arc::new(OsDisk::new()), folder.path(), options()).expect("open");
    assert_eq!(survivors(&recovered).len(), 41);
    assert_eq!(recovered.last_run(), &highwater_wal::LastRun::Clean);
}

/// Blocks the writer in a callback until the returned sender is used.
fn block_writer(handle: &WriterHandle) -> mpsc::Sender<()> {
    let (entered, inside) = mpsc::channel::<()>();
    let (gate, wait) = mpsc::channel::<()>();
    let done = move |_| {
        entered.send(()).expect("the test waits");
        wait.recv().expect("the test opens the gate");
    };
    handle.submit(vec![frame(9, 1, 10)], Box::new(done));
    inside.recv().expect("the writer runs");
    gate
}

fn assert_reads(reader: &LogReader, frames: &[Frame], locations: &[Location]) {
    assert_eq!(frames.len(), locations.len());
    for (frame, location) in frames.iter().zip(locations) {
        assert_eq!(reader.read(*location).expect("read"), frame.payload);
    }
}

#[test]
fn full_log_rejects_only_what_does_not_fit() {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(SEGMENT + (80 << 10)));
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    let gate = block_writer(&handle);
    let (result_sender, result_receiver): ResultChannel = mpsc::channel();
    let submitted = [(1, 10), (1, 23_000), (2, 20), (1, 30)];
    for (owner, length) in submitted {
        let result_sender = result_sender.clone();
        let done = move |result| result_sender.send(result).expect("the test waits");
        handle.submit(vec![frame(owner, length as u64, length)], Box::new(done));
    }
    gate.send(()).expect("the writer waits");
    let results: Vec<_> = result_receiver.iter().take(4).collect();
    assert!(results[0].is_ok() && results[2].is_ok());
    assert!(matches!(results[1], Err(AppendError::Full { .. })), "{results:?}");
    // This one would fit, but would leave a gap in its owner's frames.
    assert_eq!(results[3], results[1]);
    writer.stop().expect("a full disk stops nothing");
    let (_, recovered) = open(&disk);
    assert_eq!(names(&survivors(&recovered)), [(9, 1), (1, 10), (2, 20)]);
}

/// Regression: a `forget` ran after all the work that was queued with it, and so dropped later frames of its owner,
/// which were then reported durable.
#[test]
fn forget_drops_only_earlier_submissions() {
    let disk = SimDisk::new(1);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    let gate = block_writer(&handle);
    let (forgotten, results) = mpsc::channel();
    let submit = |position| {
        handle.submit(vec![frame(1, position, 10)], Box::new(|result| drop(result.expect("durable"))));
    };
    for run in 1..=3 {
        submit(10 * run);
        submit(10 * run + 1);
        if run < 3 {
            let forgotten = forgotten.clone();
            handle.forget(OwnerId(1), Box::new(move |done| forgotten.send(done).expect("the test waits")));
        }
    }
    gate.send(()).expect("the writer waits");
    writer.stop().expect("stop");
    assert_eq!(results.try_iter().collect::<Vec<_>>(), [true, true]);
    let (_, recovered) = open(&disk);
    assert_eq!(names(&survivors(&recovered)), [(9, 1), (1, 30), (1, 31)]);
}

#[test]
fn failed_forget_ends_the_writer() {
    let disk = SimDisk::new(1);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    disk.fail_next(Operation::Rename, "state.new");
    let (forgotten, results) = mpsc::channel();
    handle.forget(OwnerId(1), Box::new(move |done| forgotten.send(done).expect("the test waits")));
    assert_eq!(results.recv_timeout(Duration::from_secs(20)), Ok(false));
    let ended = (0..2_000).find_map(|_| {
        std::thread::sleep(Duration::from_millis(10));
        handle.ended()
    });
    assert!(ended.is_some_and(|poisoned| poisoned.reason.contains("renaming")));
    writer.stop().expect_err("the log had stopped");
}

#[test]
fn failed_sync_fails_queued_and_later_submissions() {
    let disk = SimDisk::new(2);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    let (result_sender, result_receiver): ResultChannel = mpsc::channel();
    let submit = |position| {
        let result_sender = result_sender.clone();
        let done = move |result| result_sender.send(result).expect("the test waits");
        handle.submit(vec![frame(1, position, 300)], Box::new(done));
        result_receiver.recv().expect("an answer")
    };
    submit(1).expect("durable");
    disk.fail_next(Operation::Sync, ".segment");
    assert!(matches!(submit(2), Err(AppendError::Poisoned(_))));
    assert!(matches!(submit(3), Err(AppendError::Poisoned(_))));
    writer.stop().expect_err("the log had stopped");
}

/// After a panic in the middle of a round, its remaining callers waited forever while the server reported that it was
/// ready.
#[test]
fn writer_panic_fails_the_whole_round() {
    let disk = SimDisk::new(2);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    assert_eq!(handle.ended(), None);
    let gate = block_writer(&handle);
    handle.submit(vec![frame(1, 1, 10)], Box::new(|_| panic!("a planted panic")));
    let (result_sender, result_receiver): ResultChannel = mpsc::channel();
    for position in 2..=3 {
        let result_sender = result_sender.clone();
        let done = move |result| result_sender.send(result).expect("the test waits");
        handle.submit(vec![frame(1, position, 10)], Box::new(done));
    }
    gate.send(()).expect("the writer waits");
    for _ in 2..=3 {
        let result = result_receiver.recv_timeout(Duration::from_secs(20)).expect("an answer");
        assert!(matches!(result, Err(AppendError::Poisoned(_))), "{result:?}");
    }
    writer.stop().expect_err("the thread panicked");
    assert!(handle.ended().is_some());
}

#[test]
fn writer_preallocates_and_reclaims_segments() {
    let disk = SimDisk::new(3);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    for position in 1..=60 {
        let (result_sender, result_receiver): ResultChannel = mpsc::channel();
        let done = move |result| result_sender.send(result).expect("the test waits");
        handle.submit(vec![frame(1, position, 3000)], Box::new(done));
        result_receiver.recv().expect("an answer").expect("durable");
        handle.release(OwnerId(1), position);
    }
    writer.stop().expect("stop");
    let metrics = handle.metrics();
    assert!(metrics.segments_released > 5 && metrics.log_bytes <= 3 * SEGMENT, "{metrics:?}");
    assert_eq!((metrics.frames, metrics.bytes), (60, 180_000));
    let (refused, result_receiver): ResultChannel = mpsc::channel();
    handle.submit(vec![frame(1, 61, 1)], Box::new(move |result| refused.send(result).expect("the test waits")));
    result_receiver.recv().expect("an answer").expect_err("the writer has ended");
}

/// Once the disk is known to be fast, a lone submission is written inline. It is counted, readable and recovered like
/// any other.
#[test]
fn lone_small_submission_is_written_inline() {
    let disk = SimDisk::new(4);
    let (log, _) = open(&disk);
    let reader = log.reader();
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    let frames = vec![frame(1, 1, 300)];
    assert_eq!(handle.write_here(frames.clone()), Err(frames), "no inline write before the disk's latency is known");
    append_via_thread(&handle, 2);
    let locations = append_inline(&handle, 3).expect("durable");
    assert_reads(&reader, &[frame(1, 3, 300)], &locations);
    assert_eq!((handle.metrics().syncs, handle.metrics().frames), (2, 2));
    let large = vec![frame(1, 4, 40_000)];
    assert_eq!(handle.write_here(large.clone()), Err(large), "a large submission should not be written inline");
    let gate = block_writer(&handle);
    let frames = vec![frame(1, 4, 300)];
    assert_eq!(handle.write_here(frames.clone()), Err(frames), "the thread writes");
    gate.send(()).expect("the writer waits");
    writer.stop().expect("stop");
    let frames = vec![frame(1, 5, 300)];
    assert_eq!(handle.write_here(frames.clone()), Err(frames), "the writer has ended");
    let (_, recovered) = open(&disk);
    assert_eq!(names(&survivors(&recovered)), [(1, 2), (1, 3), (9, 1)]);
}

fn append_via_thread(handle: &WriterHandle, position: u64) {
    let (result_sender, result_receiver): ResultChannel = mpsc::channel();
    let done = move |result| result_sender.send(result).expect("the test waits");
    handle.submit(vec![frame(1, position, 300)], Box::new(done));
    result_receiver.recv().expect("an answer").expect("durable");
}

/// Writes inline as soon as the writer thread is idle.
fn append_inline(handle: &WriterHandle, position: u64) -> Result<Vec<Location>, AppendError> {
    let mut frames = vec![frame(1, position, 300)];
    for attempt in 1..=10_000 {
        match handle.write_here(frames) {
            Ok(result) => return result,
            Err(back) => frames = back,
        }
        if attempt % 100 == 0 {
            // A thread that was preempted in the last sync makes the disk look slow. An empty submission is timed
            // like any other, but does not reach the disk.
            handle.submit(Vec::new(), Box::new(|_| ()));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("the writer never accepted an inline write");
}

#[test]
fn failed_inline_sync_ends_the_writer() {
    let disk = SimDisk::new(5);
    let (log, _) = open(&disk);
    let writer = Writer::spawn(log);
    let handle = writer.handle();
    append_via_thread(&handle, 1);
    append_inline(&handle, 2).expect("durable");
    disk.fail_next(Operation::Sync, ".segment");
    let result = append_inline(&handle, 3);
    assert!(matches!(result, Err(AppendError::Poisoned(_))), "{result:?}");
    assert!(handle.ended().is_some());
    writer.stop().expect_err("the log had stopped");
    let (_, recovered) = open(&disk);
    assert_eq!(names(&survivors(&recovered))[..2], [(1, 1), (1, 2)]);
}
