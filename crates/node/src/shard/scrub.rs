//! Access to a group's files for the scrub, backups and the offloader.

use super::{Answer, Output, Partition, ShardCore, Slot, Token};
use crate::api::{StorageFault, Unavailable};
use highwater_base::GroupId;
use highwater_store::{ColdPlan, IndexSlice, Residence, ScrubCursor, ScrubSlice};

/// Bytes of payload in one slice of a scrub.
const SLICE_BYTES: u64 = 8 << 20;

impl<T: Token> ShardCore<T> {
    fn group(&self, id: GroupId) -> Option<&Partition<T>> {
        self.slots.get(&id.0)?.partition()
    }

    /// What a scrub of a group reads next; `None` if the group's files were not opened.
    #[must_use]
    pub fn scrub_slice(&self, id: GroupId, from: ScrubCursor) -> Option<ScrubSlice> {
        self.group(id).map(|group| group.store.plan_scrub(from, SLICE_BYTES))
    }

    /// The group's index, for a scrub.
    #[must_use]
    pub fn scrub_index(&self, id: GroupId) -> Option<IndexSlice> {
        self.group(id).map(|group| group.store.plan_index_scrub())
    }

    /// Which of the group's files can be offloaded or recalled.
    #[must_use]
    pub fn cold_plan(&self, id: GroupId) -> Option<ColdPlan> {
        self.group(id).filter(|_| id.0 != self.pds_number()).map(|group| group.store.plan_cold())
    }

    /// The stream whose bytes an object of the group holds, and whether they are its snapshot's.
    #[must_use]
    pub fn stream_of(&self, id: GroupId, object: u64) -> Option<(String, bool)> {
        let holder = self.slots.get(&id.0)?.streams()?.state.machine.holder_of(object)?;
        Some((holder.path.to_owned(), holder.snapshot))
    }

    /// Whether an object of a running group is known not to exist.
    #[must_use]
    pub fn is_removed(&self, id: GroupId, object: u64) -> bool {
        self.group(id).is_some_and(|group| group.store.residence(object) == Residence::Absent)
    }

    /// Counts a replica as intact again once its corrupt data is deleted. A spool's only replica is never rebuilt, and
    /// would otherwise be reported as corrupt until a restart.
    pub(crate) fn clear_corruption_except(&mut self, faults: &[StorageFault]) {
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            if faults.iter().all(|fault| fault.group != partition.id.0) {
                partition.corrupt_since = None;
            }
        }
    }

    /// Pins a fresh checkpoint for a backup. It must hold every acknowledged write, so the leadership is confirmed
    /// first.
    pub(super) fn request_pin(&mut self, token: T, number: u32, out: &mut Vec<Output<T>>) {
        self.aggregates.invalidate_all();
        let rejection = self.rejection(number);
        if rejection.is_none()
            && let Some(partition) = self.running_mut(number)
            && let Some(context) = partition.confirm()
        {
            partition.pins_confirming.insert(context, token);
            self.dirty.insert(number);
        } else {
            out.push(Output::Answer(
                token,
                Answer::Pin(Err(rejection.unwrap_or(Unavailable::NoLeader { group: number }))),
            ));
        }
    }

    pub(super) fn request_export(&mut self, token: T, number: u32, out: &mut Vec<Output<T>>) {
        self.aggregates.invalidate_all();
        match self.running_mut(number) {
            Some(partition) => partition.pins.push(token),
            None => out.push(Output::Answer(token, Answer::Pin(Err(Unavailable::NoLeader { group: number })))),
        }
    }
}
