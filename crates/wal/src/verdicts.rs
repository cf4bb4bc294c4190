//! Decides during recovery whether each *owner* (a writer such as a Raft group) lost frames, from all segment scans.
//!
//! Each owner's frames are numbered consecutively, so a gap shows a loss. A *hole* is a place in a segment where frames
//! of unknown owners may be missing. A *corruption flag* is a verdict of loss that the state file records.

use crate::format::batch::Range;
use crate::format::state::{LogOffset, OwnerState};
use crate::recovered::{OwnerRecovery, Survivor, Verdict};
use crate::scan::{Event, FoundFrame, Scan};
use highwater_base::OwnerId;
use std::collections::{BTreeMap, BTreeSet};

/// The combined result of the segments scanned so far.
#[derive(Default)]
pub(crate) struct RecoveryState {
    pub owners: BTreeMap<OwnerId, Tracker>,
    pub survivors: Vec<Survivor>,
    /// Each owner's range in each segment, which reclamation needs.
    pub ranges: BTreeMap<u64, BTreeMap<OwnerId, Range>>,
    /// Segments whose files must not be recycled.
    pub garbage: BTreeSet<u64>,
    /// The first loss that may have removed every frame of an unknown owner.
    pub unlisted: Option<Loss>,
    /// Holes whose owners are unknown.
    unattributed: Vec<Loss>,
    /// The most recent hole.
    last_hole: Option<Loss>,
}

/// Where frames are missing. It is `certain` if they are known to have been synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loss {
    pub log_offset: LogOffset,
    pub certain: bool,
}

impl Loss {
    pub(crate) fn verdict(self) -> Verdict {
        let LogOffset { segment, offset } = self.log_offset;
        if self.certain { Verdict::Damaged { segment, offset } } else { Verdict::Recovering { segment, offset } }
    }
}

/// Follows one owner's sequence numbers through the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tracker {
    pub state: OwnerState,
    /// The expected sequence number of its next frame.
    pub next: u64,
    /// The offset up to which its frames are accounted for.
    last: LogOffset,
    loss: Option<Loss>,
    frames: u64,
}

impl Tracker {
    fn new(state: OwnerState) -> Self {
        Self { state, next: state.base_sequence, last: LogOffset::default(), loss: None, frames: 0 }
    }

    fn record_loss(&mut self, loss: Loss) {
        if self.loss.is_none_or(|earlier| loss.certain && !earlier.certain) {
            self.loss = Some(loss);
        }
    }

    /// Records a frame. If its sequence number shows a gap, `nearest_loss` is blamed.
    fn observe_frame(&mut self, sequence: u64, log_offset: LogOffset, nearest_loss: Loss) {
        if sequence > self.next {
            self.record_loss(nearest_loss);
        }
        self.next = self.next.max(sequence.saturating_add(1));
        self.last = log_offset;
    }

    /// The owner's verdict. A corruption flag that is already set takes precedence.
    pub(crate) fn verdict(&self) -> Verdict {
        match (self.state.mark, self.loss) {
            (Verdict::Whole, Some(loss)) => loss.verdict(),
            (mark, _) => mark,
        }
    }

    pub(crate) fn recovery(&self) -> OwnerRecovery {
        let first_needed = self.state.first_needed;
        OwnerRecovery { verdict: self.verdict(), first_needed, frames: self.frames }
    }
}

impl RecoveryState {
    pub(crate) fn new(owners: &BTreeMap<OwnerId, OwnerState>) -> Self {
        let owners: BTreeMap<_, _> = owners.iter().map(|(owner, state)| (*owner, Tracker::new(*state))).collect();
        Self { owners, ..Self::default() }
    }

    /// Adds the next segment's scan, or `None` if the segment is missing.
    pub(crate) fn add(&mut self, segment: u64, scan: Option<&Scan>) {
        let Some(scan) = scan else {
            let loss = Loss { log_offset: LogOffset { segment, offset: 0 }, certain: true };
            self.unattributed.push(loss);
            self.last_hole = Some(loss);
            return;
        };
        if scan.garbage {
            self.garbage.insert(segment);
        }
        let mut first_hole = None;
        for event in &scan.events {
            match *event {
                Event::Frame(frame) => self.frame(segment, frame, None),
                Event::Corrupt { frame, certain } => {
                    let loss = Loss { log_offset: LogOffset { segment, offset: frame.offset }, certain };
                    self.frame(segment, frame, Some(loss));
                }
                Event::Hole { offset, certain } => {
                    let loss = Loss { log_offset: LogOffset { segment, offset }, certain };
                    self.last_hole = Some(loss);
                    first_hole.get_or_insert(loss);
                    if scan.table.is_none() {
                        self.unattributed.push(loss);
                    }
                }
            }
        }
        if let Some((_, table)) = &scan.table {
            self.table(segment, table, first_hole);
        }
    }

    fn tracker(&mut self, owner: OwnerId) -> &mut Tracker {
        self.owners.entry(owner).or_insert_with(|| Tracker::new(OwnerState::default()))
    }

    fn frame(&mut self, segment: u64, frame: FoundFrame, corruption: Option<Loss>) {
        let FoundFrame { offset, owner, kind, position, sequence, location } = frame;
        let log_offset = LogOffset { segment, offset };
        let nearest_loss = self.last_hole.unwrap_or(Loss { log_offset, certain: true });
        let tracker = self.tracker(owner);
        if log_offset < tracker.state.base {
            return;
        }
        tracker.observe_frame(sequence, log_offset, nearest_loss);
        match corruption {
            Some(loss) if position >= tracker.state.first_needed => tracker.record_loss(loss),
            Some(_) => {}
            None => tracker.frames += 1,
        }
        if corruption.is_none() {
            self.survivors.push(Survivor { owner, kind, position, location });
        }
        let ranges = self.ranges.entry(segment).or_default();
        ranges
            .entry(owner)
            .and_modify(|range| range.extend(position, sequence))
            .or_insert_with(|| Range::of(position, sequence));
    }

    fn table(&mut self, segment: u64, table: &crate::format::batch::Table, hole: Option<Loss>) {
        let log_offset = LogOffset { segment, offset: table.frames_end };
        let nearest_loss = hole.unwrap_or(Loss { log_offset: LogOffset { segment, offset: 0 }, certain: true });
        for (owner, range) in &table.owners {
            let tracker = self.tracker(*owner);
            if log_offset <= tracker.state.base || tracker.next > range.sequence_last {
                continue;
            }
            if range.position_max >= tracker.state.first_needed {
                tracker.record_loss(nearest_loss);
            }
            tracker.next = range.sequence_last.saturating_add(1);
            tracker.last = log_offset;
            self.ranges.entry(segment).or_default().insert(*owner, *range);
        }
    }

    /// Call after the last segment. An owner without a frame after a hole may have lost frames in it.
    pub(crate) fn finish(&mut self) {
        for loss in std::mem::take(&mut self.unattributed) {
            for tracker in self.owners.values_mut() {
                if loss.log_offset >= tracker.state.base && tracker.last < loss.log_offset {
                    tracker.record_loss(loss);
                }
            }
            self.unlisted.get_or_insert(loss);
        }
    }

    /// Flags every owner, because the state file that listed the flagged ones is lost.
    pub(crate) fn mark_all(&mut self, log_offset: LogOffset) {
        let loss = Loss { log_offset, certain: false };
        for tracker in self.owners.values_mut() {
            tracker.loss = Some(loss);
        }
        self.unlisted = Some(loss);
    }
}
