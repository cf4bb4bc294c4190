//! Runs of large slots that stay in place below `packed`. A pack would move their bytes twice more, and save no request.
//!
//! The root lists each run from the change that moves `packed` past it. Its names were therefore never free, and no
//! paused writer can have filled one (invariant 2).

use super::Log;
use super::read::{Piece, slot_parts};
use crate::error::{Error, Result};
use crate::format::{Root, SLOTS, slot_name};
use highwater_objects::Listed;
use std::ops::Range;

/// Each write reads the root, so it must stay small. After this many runs, a new one must be twice as long.
const RUNS_PER_DOUBLING: usize = 16;
/// One response of a provider.
const SLOTS_PER_LISTING: usize = 1_000;

/// Which slots stay in place.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeepLimits {
    /// The least size of a run's last slot, and of its slots on average.
    pub slot_bytes: u64,
    /// The least length of a new run.
    pub run_bytes: u64,
}

impl KeepLimits {
    pub const DEFAULT: Self = Self { slot_bytes: 256 << 10, run_bytes: 4 << 20 };

    pub(super) fn is_large(self, slot: &Range<u64>) -> bool {
        slot.end - slot.start >= self.slot_bytes
    }

    /// The longest run from `start` that is worth keeping. It has no gap.
    pub(super) fn run_from(self, root: &Root, slots: &[Range<u64>], start: u64) -> Option<Range<u64>> {
        let slots = &slots[slots.partition_point(|slot| slot.start < start)..];
        if slots.first()?.start != start {
            return None;
        }
        let mut end = None;
        for (slot, count) in slots.iter().zip(1_usize..) {
            // The slot before a gap may have been cut short.
            if slots.get(count).is_some_and(|next| next.start != slot.end) {
                break;
            }
            if self.is_large(slot) && (slot.end - start) / count as u64 >= self.slot_bytes {
                end = Some(slot.end);
            }
        }
        let extends_last = root.kept.last().is_some_and(|last| last.end == start);
        let factor = 2_u64.saturating_pow((root.kept.len() / RUNS_PER_DOUBLING) as u32);
        end.filter(|end| extends_last || (end - start) / factor >= self.run_bytes).map(|end| start..end)
    }
}

impl Log<'_> {
    /// The objects of the slots that begin in `range`, and perhaps later ones.
    pub(super) async fn list_slot_objects(&self, root: &Root, range: Range<u64>) -> Result<Vec<Listed>> {
        let mut after = range.start.checked_sub(1).map(slot_name);
        let mut listed = Vec::new();
        loop {
            let page = self.list(&root.folder(SLOTS), after.as_deref(), SLOTS_PER_LISTING).await?;
            after = page.last().map(|last| last.name.clone());
            let is_last = page.len() < SLOTS_PER_LISTING || after >= Some(slot_name(range.end));
            listed.extend(page);
            if is_last {
                return Ok(listed);
            }
        }
    }

    /// The slots of a run that overlap `wanted`, and perhaps later ones of it.
    pub(super) async fn kept_slots(
        &self,
        root: &Root,
        run: &Range<u64>,
        wanted: &Range<u64>,
    ) -> Result<Vec<Range<u64>>> {
        let end = wanted.end.min(run.end);
        let list_from = async |start| -> Result<_> {
            Ok(self.slot_ranges(&self.list_slot_objects(root, start..end).await?, start))
        };
        let mut slots = self.recall(root, |memory| memory.kept_listed.clone()).unwrap_or_default();
        let is_listed = [wanted.start, end - 1].iter().all(|offset| slots.iter().any(|slot| slot.contains(offset)));
        if !is_listed {
            slots = list_from(wanted.start).await?;
            // Most reads begin where a slot does.
            if slots.first().is_none_or(|first| first.start != wanted.start) {
                slots = list_from(run.start).await?;
            }
        }
        slots.retain(|slot| slot.end > wanted.start && slot.start < run.end);
        Ok(slots)
    }

    /// `None` if retention has shortened the run meanwhile.
    pub(super) async fn read_kept(&self, known: &Root, run: &Range<u64>, wanted: &Range<u64>) -> Result<Option<Piece>> {
        let slots = self.kept_slots(known, run, wanted).await?;
        let bytes = self.fetch(&slot_parts(known, &slots, wanted), wanted).await;
        // Invariant 2: retention frees these names too.
        let root = self.reload(known).await?;
        if root.kept_run(run.start).is_none() {
            return Ok(None);
        }
        if matches!(bytes, Err(Error::Corrupt(_))) {
            let next = slots.iter().map(|slot| slot.start).find(|start| *start > wanted.start);
            self.remember_damage(&root, next.unwrap_or(run.end));
        }
        self.recall(&root, |memory| memory.kept_listed = slots);
        Ok(Some(Piece { root, bytes: bytes?, is_at_end: false }))
    }
}
