//! The invariants of the shard core and its partitions. They hold between turns.

use super::{Partition, ShardCore, Slot, Token};
use highwater_base::{Broken, require};
use std::collections::BTreeMap;

/// For each partition, the last entry that it had applied when its machine and store were checked.
pub(crate) type CheckedUpTo = BTreeMap<u32, u64>;

impl<T: Token> ShardCore<T> {
    /// Checks the core and every running partition. Checking a machine takes time in proportion to its state, so one
    /// that has applied nothing since `checked` is skipped.
    pub(crate) fn check_invariants(&self, checked: &mut CheckedUpTo) -> Result<(), Broken> {
        if self.failed.is_some() {
            require!(self.in_flight.is_none(), "a failed node writes");
            return Ok(());
        }
        require!(self.full.is_none() || self.in_flight.is_some(), "a full WAL has no batch to retry");
        require!(self.in_flight.is_some() || self.next.frames.is_empty(), "frames wait for an idle WAL");
        let mut proposed_bytes: u64 = self.staged.writes().map(|write| write.as_ref().len() as u64).sum();
        let mut has_applied = false;
        for (number, slot) in &self.slots {
            let Some(partition) = slot.running() else { continue };
            check_partition(partition)?;
            for waiting in partition.proposals.values() {
                proposed_bytes += waiting.bytes;
            }
            require!(!partition.store.checkpoint_running() || self.checkpoint_running == Some(*number), "{number}");
            let applied = partition.journal.last_applied();
            if checked.get(number) != Some(&applied) {
                partition.store.check_invariants()?;
                check_machine(slot)?;
                checked.insert(*number, applied);
                has_applied = true;
            }
        }
        require!(proposed_bytes == self.uncommitted_bytes, "{proposed_bytes} count as {}", self.uncommitted_bytes);
        require!(!has_applied || self.live_reads() == self.count_live_reads(), "{} are cached", self.live_reads());
        Ok(())
    }
}

fn check_partition<T>(partition: &Partition<T>) -> Result<(), Broken> {
    let Partition { owner, journal, replication, .. } = partition;
    let applied = journal.last_applied();
    require!(journal.checkpointed <= journal.durable && journal.durable <= journal.next, "{owner}");
    require!(partition.committed.front().is_none_or(|entry| entry.index == applied + 1), "{owner} at {applied}");
    require!(partition.proposals.first_index().is_none_or(|index| index > applied), "{owner} at {applied}");
    replication.check_invariants()
}

fn check_machine<T>(slot: &Slot<T>) -> Result<(), Broken> {
    match slot {
        Slot::Streams(streams) => streams.state.machine.check_invariants(),
        Slot::Control(control) => control.state.check_invariants(),
        Slot::Queues(queues) => queues.machine.check_invariants(),
        Slot::Pds(pds) => pds.state.state.check_invariants(),
        Slot::Down(..) => Ok(()),
    }
}
