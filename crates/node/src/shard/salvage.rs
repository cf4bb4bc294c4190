//! Moves WAL records into the stores of replicas that are about to be rebuilt from other nodes.
//!
//! A rebuild drops a replica's WAL records. It keeps the store for the operator if that may hold writes which exist
//! nowhere else, so the latest writes must be in the store by then.

use super::recover::{Recovery, open_group, replay};
use crate::runtime::error::PartitionError;
use crate::runtime::replay::Opener;
use highwater_cluster::PartitionId;
use highwater_wal::{LogReader, ReplayError, ReplayedFrame, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// Moves the WAL records of a restored member's spools and PDS into their stores, before they are retired. One of them
/// may be the last replica.
pub(crate) fn checkpoint_spools(recovery: &Recovery<'_>, log: &LogReader) {
    let opener = recovery.opener(log);
    let stored = opener.stores.list().unwrap_or_default();
    let spools = BTreeSet::from_iter(
        stored
            .iter()
            .map(|(number, _)| *number)
            .filter(|number| matches!(opener.stores.id(*number), PartitionId::Spool(_) | PartitionId::Pds)),
    );
    let open = |number: u32| (opener.stores.owner(number), open_group(recovery, &opener, number, true));
    let mut replays: BTreeMap<_, _> = spools.into_iter().map(open).collect();
    replay(recovery.recovered, &mut replays);
    for (owner, found) in replays {
        let Some(copy) = found.transpose() else { continue };
        let stored = copy.and_then(|mut copy| {
            copy.apply_all()?;
            copy.write_checkpoint(log)
        });
        if let Err(error) = stored {
            tracing::warn!(event = "checkpoint_failed", group = %owner, %error, "cannot store the latest writes of a restored copy");
        }
    }
}

/// Moves the WAL records that precede the corruption into the store of each spool whose WAL is corrupt.
pub(crate) fn salvage_spools(recovery: &Recovery<'_>, log: &LogReader) {
    let opener = recovery.opener(log);
    let stored = opener.stores.list().unwrap_or_default();
    let numbers = BTreeSet::from_iter(stored.iter().map(|(number, _)| *number));
    for number in numbers.into_iter().filter(|number| opener.stores.id(*number).is_spool()) {
        if let Err(error) = salvage_spool(recovery, &opener, number) {
            let owner = opener.stores.owner(number);
            tracing::warn!(event = "checkpoint_failed", group = %owner, %error, "cannot store the latest writes of a corrupt copy");
        }
    }
}

fn salvage_spool(recovery: &Recovery<'_>, opener: &Opener, number: u32) -> Result<(), PartitionError> {
    let owner = opener.stores.owner(number);
    let corrupt_from = match recovery.recovered.verdict(owner) {
        Verdict::Whole => return Ok(()),
        Verdict::Recovering { segment, offset } | Verdict::Damaged { segment, offset } => (segment, offset),
    };
    let unreadable = |error| PartitionError::ReadDirectory { path: opener.stores.root.clone(), error };
    let Some(directory) = opener.stores.current(number).map_err(unreadable)? else { return Ok(()) };
    let mut replica = opener.open(number, directory, None, true)?;
    let checkpointed = replica.log.last();

    // A record depends on those before it, so none is taken after the first that is missing.
    let mut is_contiguous = true;
    let take = |frame: ReplayedFrame| {
        let is_before_corruption = (frame.location.segment, frame.location.offset) < corrupt_from;
        is_contiguous &= is_before_corruption && frame.position <= replica.journal.next;
        if is_contiguous { replica.take(frame) } else { Ok(()) }
    };
    match recovery.recovered.replay(|other| other == owner, take) {
        Ok(()) => {}
        Err(ReplayError::Given(reason)) => return Err(reason),
        Err(ReplayError::Read(error)) => return Err(PartitionError::ReadWal(error.into())),
    }
    if replica.log.last() == checkpointed {
        return Ok(());
    }
    replica.apply_all()?;
    replica.write_checkpoint(&opener.log)
}
