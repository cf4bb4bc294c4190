//! Read plans: which bytes a read fetches, and from where.

use crate::data::BLOCK_PAYLOAD_BYTES;
use crate::extent::FileExtent;
use highwater_wal::Location;
use std::ops::Range;

/// The most fragments in a plan. A read that needs more returns fewer bytes.
///
/// A fragment takes about 48 bytes, so a plan stays below 200 KB. 4,096 appends of 256 bytes make a 1 MiB response.
pub const FRAGMENTS_MAX: usize = 4096;

/// A contiguous part of a plan, in one data file or one WAL frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fragment {
    /// These object offsets, in a data file.
    File { extent: FileExtent, range: Range<u64> },
    /// This part of a frame's payload.
    Log { source: Location, within: Range<u32> },
}

/// The bytes of an object that a read fetches, and their locations when it was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadPlan {
    pub(crate) object: u64,
    pub(crate) range: Range<u64>,
    pub(crate) fragments: Vec<Fragment>,
}

impl ReadPlan {
    /// The object.
    #[must_use]
    pub fn object(&self) -> u64 {
        self.object
    }

    /// Object offset of the first byte.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.range.start
    }

    /// The object offset after the last byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.range.end
    }

    /// The number of bytes that the read returns.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// The peak memory of the read. WAL frames are read whole, to verify them.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let whole = |fragment: &Fragment| match fragment {
            Fragment::File { range, .. } => range.end - range.start,
            Fragment::Log { source, .. } => u64::from(source.length),
        };
        // One frame at a time is held in addition to the result.
        let frame = self.fragments.iter().map(whole).max().unwrap_or(0);
        let single_frame = matches!(self.fragments[..], [Fragment::Log { .. }]);
        if single_frame { frame.max(self.length()) } else { self.length() + frame }
    }

    /// Shortens the plan to about `length` bytes, so that the next read repeats no I/O. It ends at the last block
    /// boundary within `length`, at the first boundary if there is none, or at the end of a frame's part.
    pub fn cut(&mut self, length: u64) {
        let stop = self.range.start.saturating_add(length.max(1));
        let mut at = self.range.start;
        let mut kept = 0;
        for fragment in &mut self.fragments {
            if at >= stop {
                break;
            }
            kept += 1;
            match fragment {
                Fragment::File { extent, range } if range.end > stop => {
                    let block = BLOCK_PAYLOAD_BYTES as u64;
                    let within = extent.start + (stop - extent.start) / block * block;
                    let end = if within > range.start { within } else { within + block };
                    range.end = range.end.min(end);
                    at = range.end;
                    break;
                }
                Fragment::File { range, .. } => at = range.end,
                Fragment::Log { within, .. } => at += u64::from(within.end - within.start),
            }
        }
        self.fragments.truncate(kept);
        self.range.end = at;
    }

    /// Whether there is no data at the requested offset.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::FRAGMENTS_MAX as PIECES_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_cut_at_block_or_frame_boundaries() {
        const BLOCK: u64 = BLOCK_PAYLOAD_BYTES as u64;
        let extent = FileExtent { start: 0, length: 3 * BLOCK as u32, file: 1, position: 4096 };
        let source = Location { segment: 1, offset: 4096, length: 60 };
        let (file, log) = (|end| Fragment::File { extent, range: 40..end }, Fragment::Log { source, within: 5..55 });
        let whole = ReadPlan { object: 1, range: 40..3 * BLOCK + 50, fragments: vec![file(3 * BLOCK), log.clone()] };
        for (length, end, fragments) in [
            (0, BLOCK, vec![file(BLOCK)]),
            (BLOCK - 41, BLOCK, vec![file(BLOCK)]),
            (BLOCK - 40, BLOCK, vec![file(BLOCK)]),
            (2 * BLOCK - 41, BLOCK, vec![file(BLOCK)]),
            (2 * BLOCK - 40, 2 * BLOCK, vec![file(2 * BLOCK)]),
            (3 * BLOCK - 40, 3 * BLOCK, vec![file(3 * BLOCK)]),
            (3 * BLOCK - 39, 3 * BLOCK + 50, whole.fragments.clone()),
            (u64::MAX, 3 * BLOCK + 50, whole.fragments.clone()),
        ] {
            let mut plan = whole.clone();
            plan.cut(length);
            assert_eq!((plan.end(), plan.fragments), (end, fragments), "{length}");
        }
        let mut logged = ReadPlan { object: 1, range: 0..100, fragments: vec![log.clone(), log.clone()] };
        logged.cut(10);
        assert_eq!((logged.end(), logged.fragments), (50, vec![log]), "a frame is not cut");
    }
}
