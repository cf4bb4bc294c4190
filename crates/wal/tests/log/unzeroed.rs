//! Segments that are allocated without writing zeros, which the log does while its batches are large.

use crate::common::{DIRECTORY, assert_intact, frame, names, options, survivors};
use highwater_disk::SimDisk;
use highwater_disk::sim::{EIO, Operation};
use highwater_wal::{AppendError, Frame, Log, Options, Recovered};
use std::path::Path;
use std::sync::Arc;

const SEGMENT: u64 = 4 << 20;
const LARGE: usize = 512 << 10;
/// The number of large batches that fit into one segment.
const FITTING: u64 = 7;

fn open(disk: &SimDisk) -> (Log, Recovered) {
    let options = Options { segment_bytes: SEGMENT, log_bytes_max: 64 << 20, ..options() };
    Log::open(Arc::new(disk.clone()), Path::new(DIRECTORY), options).expect("the log opens")
}

fn write(log: &mut Log, durable: &mut Vec<Frame>, bytes: usize) -> Result<(), AppendError> {
    let batch = [frame(1, durable.len() as u64, bytes)];
    log.append(&batch)?;
    log.sync()?;
    durable.extend(batch);
    Ok(())
}

/// A log whose next large batch needs a new segment.
fn filled(disk: &SimDisk) -> (Log, Vec<Frame>) {
    let (mut log, mut durable) = (open(disk).0, Vec::new());
    (0..FITTING).for_each(|_| write(&mut log, &mut durable, LARGE).expect("there is space"));
    (log, durable)
}

/// Whether creating the next segment writes to it.
fn zeroes_next(disk: &SimDisk, log: &mut Log) -> bool {
    disk.fail(Operation::Write, "spare-", 0, 1, EIO);
    let done = log.prepare().expect("a segment is due").run();
    log.take_spare(done).is_err()
}

#[test]
fn a_segment_is_zeroed_unless_recent_batches_are_large() {
    let cases = [
        ("small", vec![(300, 256)], true),
        ("large", vec![(FITTING, LARGE)], false),
        ("small again", vec![(FITTING, LARGE), (20, 256)], true),
        ("one huge", vec![(20, 256), (1, 3 << 20)], true),
    ];
    for (name, batches, zeroed) in cases {
        let disk = SimDisk::new(1);
        let (mut log, mut durable) = (open(&disk).0, Vec::new());
        for (count, bytes) in batches {
            (0..count).for_each(|_| write(&mut log, &mut durable, bytes).expect("there is space"));
        }
        assert_eq!(zeroes_next(&disk, &mut log), zeroed, "{name}");
    }
}

#[test]
fn an_unzeroed_segment_claims_its_space_and_a_full_disk_rejects_cleanly() {
    let disk = SimDisk::new(1);
    let (mut log, mut durable) = filled(&disk);
    write(&mut log, &mut durable, LARGE).expect("the second segment begins");
    disk.set_capacity(Some(disk.used_bytes()));
    (1..FITTING).for_each(|_| write(&mut log, &mut durable, LARGE).expect("the segment's space should be reserved"));
    assert!(matches!(write(&mut log, &mut durable, LARGE), Err(AppendError::Full { .. })));
    disk.set_capacity(None);
    write(&mut log, &mut durable, LARGE).expect("the log goes on");
    drop(log);
    disk.power_loss();
    assert!(survivors(&open(&disk).1) == durable);
}

#[test]
fn a_power_loss_at_any_step_of_starting_an_unzeroed_segment_loses_nothing_durable() {
    for stop in 1.. {
        let disk = SimDisk::new(stop);
        let (mut log, mut durable) = filled(&disk);
        disk.stop_at(disk.operations() + stop);
        let finished = (0..2).all(|_| write(&mut log, &mut durable, LARGE).is_ok());
        drop(log);
        disk.power_loss();
        disk.clear_faults();
        let (mut log, recovered) = open(&disk);
        assert_intact(&recovered, &format!("stop {stop}"));
        let mut found = survivors(&recovered);
        assert!(found.starts_with(&durable), "stop {stop}: only {:?} survived", names(&found));
        write(&mut log, &mut found, LARGE).expect("the log goes on");
        if finished {
            assert!(stop > 10, "a segment was created and started in {stop} operations");
            return;
        }
    }
}
