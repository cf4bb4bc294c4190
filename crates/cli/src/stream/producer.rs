//! Chooses the producer key (ID, epoch and sequence number) that makes the writes of `stream append` idempotent.
//!
//! A stream remembers a limited number of producers, so invocations reuse IDs. A lock file gives an invocation sole use
//! of its ID, and the server reports where the previous one stopped. They also share an epoch: when a producer expires,
//! its epoch raises the stream's floor, which every producer's new epoch must exceed.

use highwater_base::Random as _;
use highwater_base::limits::PRODUCER_NUMBER_MAX;
use highwater_client::{ClosedBy, Key, Outcome, ProducerRejection, Written};
use highwater_disk::{Disk as _, File, OpenMode, OsDisk, SystemRandom};
use std::path::PathBuf;
use std::sync::Arc;

/// A sequence number that never applies. Its rejection names the expected one.
pub const PROBE: u64 = PRODUCER_NUMBER_MAX;

/// A key to start with, and the lock to hold while it is used. Without a writable directory, the ID is a new one.
pub fn acquire() -> (Key, Option<Arc<dyn File>>) {
    let temporary = std::env::temp_dir().join(format!("highwater-{}", rustix::process::geteuid().as_raw()));
    let (number, lock) = crate::install::cache().into_iter().chain([temporary]).find_map(lock_slot).unzip();
    let boot = highwater_disk::system::boot_id_text(&OsDisk::new());
    let id = format!("highwater-cli/{boot}-{:x}", number.unwrap_or_else(|| SystemRandom.next_u64()));
    (Key { id, epoch: 0, seq: PROBE }, lock)
}

/// Locks the first free lock file, and returns its file identity for use in the producer ID. A copied or recreated file
/// therefore gives another ID.
fn lock_slot(directory: PathBuf) -> Option<(u64, Arc<dyn File>)> {
    let disk = OsDisk::private();
    disk.create_directory(&directory).ok()?;
    for slot in 0..1_024 {
        let path = directory.join(format!("producer-{slot}.lock"));
        let file = disk.open(&path, OpenMode::CreateNew).or_else(|_| disk.open(&path, OpenMode::Write)).ok()?;
        if file.try_lock().ok()? {
            return Some((file.identity().ok()??, file));
        }
    }
    None
}

/// The epoch and sequence number to try instead, given that this run has applied nothing under `key`.
pub fn correction(key: &Key, outcome: &Outcome<Written>) -> Option<(u64, u64)> {
    use ProducerRejection::{EpochClosed, EpochNotClaimed, Expired, KeyConflict, SeqGap, StaleEpoch};
    match outcome {
        // The last write of a killed run arrived late.
        Outcome::Done(Written::Receipt(receipt)) if receipt.repeat && !receipt.closes_stream => {
            Some((key.epoch, PROBE))
        }
        Outcome::Refused(rejection) => Some(match rejection.producer? {
            SeqGap { expected, .. } => (key.epoch, expected),
            EpochNotClaimed => (key.epoch, 0),
            Expired { epoch } | EpochClosed { by: ClosedBy::History, epoch, .. } => (epoch + 1, 0),
            StaleEpoch { epoch } | KeyConflict { epoch } | EpochClosed { epoch, .. } => (epoch, PROBE),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::lock_slot;

    #[test]
    fn an_id_is_reused_only_after_its_run_has_ended() {
        let folder = tempfile::tempdir().expect("a folder");
        let acquire = || lock_slot(folder.path().to_owned()).expect("a slot");
        let (first, lock) = acquire();
        assert_ne!(acquire().0, first);
        drop(lock);
        assert_eq!(acquire().0, first);
    }
}
