//! Frees the WAL's oldest segments once no *owner* (a writer such as a Raft group) needs them, and drops owners.
//!
//! A *flagged* owner may have lost frames, and an *abandoned* one will release nothing more until the log is reopened.
//! A segment that only such owners need is *quarantined*: it leaves the log, but its file is kept.
//!
//! The *unreleased* owners of a segment still have frames in it that they have not released. Its *retaining* owners are
//! those among them that are not flagged. Only they keep the segment in the log.

use super::{Log, Owner, Segment};
use crate::files::{IoFailure, Spare};
use crate::format::PAGE;
use crate::format::state::{LogOffset, RunState};
use crate::recovered::Verdict;
use crate::types::{ReleaseError, Released};
use highwater_base::OwnerId;

impl Log {
    /// Reclaims the oldest segments that no owner needs, and quarantines those that only flagged owners need. The
    /// segment that is being written stays.
    pub(super) fn reclaim(&mut self) -> Result<Released, ReleaseError> {
        let count = self.count_removable(|log, segment| log.retaining_owners(segment).next().is_none());
        self.remove_oldest(count, &[])
    }

    /// Quarantines the oldest segments that only abandoned owners need, and flags those owners. Called when the log is
    /// full.
    pub(super) fn quarantine_abandoned(&mut self) -> Result<Released, ReleaseError> {
        let count = self.count_removable(|log, segment| {
            log.retaining_owners(segment).all(|(owner, _)| log.abandoned.contains(&owner))
        });
        let segments = &self.segments[..count];
        let lost = segments
            .iter()
            .flat_map(|segment| self.retaining_owners(segment).map(|(owner, _)| (owner, segment.number)));
        let lost: Vec<_> = lost.collect();
        self.remove_oldest(count, &lost)
    }

    /// Counts the oldest sealed segments for which `is_removable` holds.
    fn count_removable(&self, is_removable: impl Fn(&Self, &Segment) -> bool) -> usize {
        let ended = self.segments.len() - usize::from(self.tail.open && !self.segments.is_empty());
        self.segments[..ended].iter().take_while(|segment| is_removable(self, segment)).count()
    }

    /// Removes the `count` oldest segments, and flags each owner in `lost` as corrupt in the given segment.
    fn remove_oldest(&mut self, count: usize, lost: &[(OwnerId, u64)]) -> Result<Released, ReleaseError> {
        if count == 0 {
            return Ok(Released::default());
        }
        let before: Vec<_> = self.owners.iter().map(|(owner, known)| (*owner, known.state)).collect();
        let (first_segment, unlisted) = (self.first_segment, self.unlisted);
        let first = self.segments.get(count).map_or(self.next_number, |segment| segment.number);
        assert!(count < self.segments.len() || !self.tail.open, "the segment that is being written stays");
        assert!(first > self.first_segment, "the start of the log only advances");
        assert!(lost.iter().all(|(owner, _)| self.abandoned.contains(owner)), "only abandoned owners lose frames");
        self.rebase(count, first);
        self.first_segment = first;
        for (owner, segment) in lost {
            if let Some(known) = self.owners.get_mut(owner).filter(|known| known.state.mark.is_intact()) {
                known.state.mark = Verdict::Damaged { segment: *segment, offset: 0 };
            }
        }
        // `unlisted` is the verdict for owners that the log does not know. It ends with the segment that it names.
        if let Verdict::Recovering { segment, .. } | Verdict::Damaged { segment, .. } = self.unlisted
            && segment < first
        {
            self.unlisted = Verdict::Whole;
        }
        if let Err(error) = self.persist_state() {
            self.first_segment = first_segment;
            self.unlisted = unlisted;
            for (owner, state) in before {
                self.owners.entry(owner).and_modify(|known| known.state = state);
            }
            return Err(error);
        }
        let mut released = Released::default();
        for segment in self.segments.drain(..count).collect::<Vec<_>>() {
            released.segments += 1;
            released.bytes += segment.bytes;
            self.dispose(segment).map_err(|failure| self.poison(&failure))?;
        }
        self.metrics.segments_released += released.segments;
        self.retry_space = true;
        self.files.restore_reserve().map_err(|failure| self.poison(&failure))?;
        Ok(released)
    }

    /// Quarantines a removed segment if a flagged owner has unreleased frames in it. Otherwise recycles or deletes its
    /// file. No unflagged owner may need it.
    fn dispose(&mut self, segment: Segment) -> Result<(), IoFailure> {
        assert!(segment.number < self.first_segment, "the state file drops a segment before its file goes");
        assert!(self.retaining_owners(&segment).next().is_none(), "an owner that loses needed frames is marked");
        assert!(self.segments.iter().all(|kept| kept.number > segment.number), "segments go oldest first");
        self.reader.remove(segment.number);
        if self.unreleased_owners(&segment).next().is_some() {
            self.metrics.segments_kept += 1;
            return self.files.quarantine(segment.number);
        }
        let path = self.files.segment_path(segment.number);
        let reuse = !segment.garbage
            && segment.bytes == self.options.segment_bytes
            && self.spares.len() < self.options.spare_segments_max
            && segment.file.length().is_ok_and(|length| length == segment.bytes);
        if !reuse {
            return self.files.remove(&path);
        }
        self.next_spare += 1;
        let spare = self.files.path(&format!("spare-{:016x}", self.next_spare));
        self.files.rename(&path, &spare)?;
        self.spares.push(Spare { path: spare, file: segment.file });
        Ok(())
    }

    /// Advances each owner's base, before which its frames are ignored, to the start of segment `first`. That segment
    /// follows the `count` oldest.
    fn rebase(&mut self, count: usize, first: u64) {
        let base = LogOffset { segment: first, offset: 0 };
        for (owner, known) in &mut self.owners {
            let kept = self.segments[count..].iter().find_map(|segment| segment.ranges.get(owner));
            if known.state.base < base {
                known.state.base = base;
                known.state.base_sequence = kept.map_or(known.next_sequence, |range| range.sequence_first);
            }
        }
    }

    /// Writes the state file. A full disk fails the call but does not poison the log.
    fn persist_state(&mut self) -> Result<(), ReleaseError> {
        let state = self.state(RunState::Open);
        match self.files.write_state(&state) {
            Ok(()) => Ok(()),
            Err(failure) if failure.is_full() => Err(ReleaseError::Full),
            Err(failure) => Err(self.poison(&failure).into()),
        }
    }

    pub(super) fn forget_owner(&mut self, owner: OwnerId) -> Result<Released, ReleaseError> {
        // The base must be durable. Otherwise a crash could move the log's end back, and later frames would land before
        // the base.
        self.flush()?;
        assert_eq!(self.tail.flush_pos, self.tail.record_pos, "the new base is durable");
        let known = self.owners.get(&owner);
        let mut after = known.map(|known| known.state).unwrap_or_default();
        let next_sequence = known.map_or(1, |known| known.next_sequence);
        let before = known.map(|known| known.state);
        after.base = match self.segments.last() {
            Some(segment) if self.tail.open => LogOffset { segment: segment.number, offset: self.tail.write_pos },
            _ => LogOffset { segment: self.next_number, offset: PAGE },
        };
        after.base_sequence = next_sequence;
        after.first_needed = 0;
        after.mark = Verdict::Whole;
        self.owners.insert(owner, Owner { state: after, next_sequence });
        if let Err(error) = self.persist_state() {
            match before {
                Some(state) => self.owners.insert(owner, Owner { state, next_sequence }),
                None => self.owners.remove(&owner),
            };
            return Err(error);
        }
        self.abandoned.remove(&owner);
        for segment in &mut self.segments {
            segment.ranges.remove(&owner);
        }
        self.reclaim()
    }
}
