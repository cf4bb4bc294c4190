//! Crashes a simulated PDS at the disk operations of short scripted scenarios, and checks that it recovers.
//!
//! The *lost run* is what the server did after the backup was taken, which a restore discards.

use highwater_sim::cluster::pds_crash_points::{compaction, mixed_workload, restore};
use highwater_sim::crash::CrashKind;
use std::ops::RangeInclusive;

const CRASH_KINDS: [CrashKind; 2] = [CrashKind::Process, CrashKind::Power];

/// Every `stride`th crash point, or all of them if `HIGHWATER_SEEDS` is set.
fn points(all: RangeInclusive<u64>, stride: usize) -> impl Iterator<Item = u64> {
    all.step_by(if std::env::var_os("HIGHWATER_SEEDS").is_some() { 1 } else { stride })
}

/// A process crash loses less than a power failure, so fewer crash points are enough.
fn stride(crash_kind: CrashKind) -> usize {
    if crash_kind == CrashKind::Power { 2 } else { 5 }
}

/// Published and acknowledged data survives, and all consumers agree with the server.
#[test]
fn pds_survives_a_crash_at_any_operation() {
    for crash_kind in CRASH_KINDS {
        let operations = mixed_workload(None, crash_kind).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(operations > 80, "{operations} operations");
        for last in points(1..=operations, stride(crash_kind)) {
            mixed_workload(Some(last), crash_kind)
                .unwrap_or_else(|violation| panic!("{crash_kind:?} at operation {last}: {violation}"));
        }
    }
}

/// Compaction rewrites an account's data and deletes the old copy. A crash in between must lose nothing.
#[test]
fn compaction_survives_a_crash_at_any_operation() {
    let operations = compaction(None, CrashKind::Power).unwrap_or_else(|violation| panic!("{violation}"));
    for last in points(operations, 4) {
        compaction(Some(last), CrashKind::Power).unwrap_or_else(|violation| panic!("at operation {last}: {violation}"));
    }
}

/// Each account is announced once, with a sequence number above those of the lost run, and the marker is removed.
/// Subscribers of the lost run converge on the backup's state. A further start sends nothing, although no frame has
/// been read yet.
#[test]
fn restore_survives_a_crash_at_any_operation() {
    for crash_kind in CRASH_KINDS {
        let operations = restore(3, &[], crash_kind).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(operations > 20, "{operations} operations");
        for last in points(1..=operations, stride(crash_kind)) {
            restore(3, &[last], crash_kind)
                .unwrap_or_else(|violation| panic!("{crash_kind:?} at operation {last}: {violation}"));
        }
    }
}

/// The stride between the crash points of both starts, because all pairs take too long for a normal test run.
const STRIDE: usize = 9;

/// Crashes a restore, and then also crashes the startup that resumes it.
#[test]
fn resumed_restore_survives_a_second_crash() {
    let operations = restore(1, &[], CrashKind::Power).unwrap_or_else(|violation| panic!("{violation}"));
    let mut pairs = 0;
    for first in points(1..=operations, STRIDE) {
        let left =
            restore(1, &[first], CrashKind::Power).unwrap_or_else(|violation| panic!("died at {first}: {violation}"));
        for second in points(1 + first % 7..=left, STRIDE) {
            let ended = restore(1, &[first, second], CrashKind::Power);
            ended.unwrap_or_else(|violation| panic!("died at {first}, then at {second}: {violation}"));
            pairs += 1;
        }
    }
    assert!(pairs > 30, "{pairs} pairs of deaths");
}
