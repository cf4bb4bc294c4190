//! Extents locate an object's bytes. A size-tiered policy decides which ones the next run merges.
//!
//! An *object* is a byte sequence stored under one key, such as a stream. A *run* is the consecutive blocks that one
//! checkpoint writes for one object.

use crate::data::{BLOCK_BYTES, BLOCK_PAYLOAD_BYTES};
use highwater_wal::Location;
use std::ops::Range;

/// A trailing extent below this size is always merged into the next run.
///
/// Copying one page costs no more than the write that happens anyway.
pub(crate) const SMALL_BYTES: u64 = 4 << 10;

/// An extent of this size is *settled*: it is never merged.
///
/// At 24 bytes per extent, that costs 6 bytes of memory per stored MiB.
pub(crate) const SETTLED_BYTES: u64 = 4 << 20;

/// How many trailing extents of one size class may accumulate before they are merged.
pub(crate) const CLASS_EXTENTS_MAX: usize = 3;

/// Runs of the two largest classes wait until they add up to a settled extent, which saves a busy stream a copy.
const LARGE_BYTES: u64 = 256 << 10;

/// The most unsettled extents that may accumulate while large runs wait to be merged.
const LARGE_EXTENTS_MAX: usize = 2 * CLASS_EXTENTS_MAX;

/// A contiguous part of an object, which one checkpoint wrote as one run of blocks in a data file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileExtent {
    /// Object offset of the first byte.
    pub start: u64,
    /// Bytes of payload, at least 1.
    pub length: u32,
    /// Number of the data file.
    pub file: u32,
    /// Position of the run's first block in the file, in bytes.
    pub position: u32,
}

impl FileExtent {
    /// The object offset after the last byte.
    pub fn end(&self) -> u64 {
        self.start + u64::from(self.length)
    }

    /// The extent without the blocks that end at or before object offset `start_offset`, which must be inside it.
    ///
    /// The result starts at a block boundary, so it is read like any other extent.
    pub fn without_prefix(self, start_offset: u64) -> Self {
        let blocks = start_offset.saturating_sub(self.start) / BLOCK_PAYLOAD_BYTES as u64;
        let bytes = blocks * BLOCK_PAYLOAD_BYTES as u64;
        Self {
            start: self.start + bytes,
            length: self.length - bytes as u32,
            position: self.position + (blocks * BLOCK_BYTES as u64) as u32,
            ..self
        }
    }

    /// The extent without the blocks that begin at or after object offset `end`, which must be after its start.
    pub fn without_suffix(self, end: u64) -> Self {
        let kept_bytes = (end - self.start).min(self.length.into()).next_multiple_of(BLOCK_PAYLOAD_BYTES as u64);
        Self { length: kept_bytes.min(self.length.into()) as u32, ..self }
    }
}

/// A part of an object in one WAL frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogExtent {
    /// Object offset of the first byte.
    pub start: u64,
    /// The frame's payload.
    pub source: Location,
    /// The part of that payload, in bytes.
    pub within: Range<u32>,
}

impl LogExtent {
    /// Bytes of the object.
    pub fn length(&self) -> u64 {
        u64::from(self.within.end - self.within.start)
    }

    /// The object offset after the last byte.
    pub fn end(&self) -> u64 {
        self.start + self.length()
    }

    /// Extends this extent by `next`, if that continues it in the same frame. Returns whether it did.
    pub fn join(&mut self, next: &LogExtent) -> bool {
        let continues = self.end() == next.start && self.source == next.source && self.within.end == next.within.start;
        if continues {
            self.within.end = next.within.end;
        }
        continues
    }
}

/// The size class of an extent: 0 below 4 KiB, then one for each factor of four, 6 from 4 MiB on.
fn class(length: u64) -> u32 {
    match length {
        0..SMALL_BYTES => 0,
        SETTLED_BYTES.. => 6,
        _ => (length / SMALL_BYTES).ilog2() / 2 + 1,
    }
}

/// How many of an object's extents stay when `added` bytes follow them. The rest are merged into the new run.
///
/// Afterwards at most 16 extents follow the last settled one: [`LARGE_EXTENTS_MAX`] up to the last large one,
/// [`CLASS_EXTENTS_MAX`] of each lower class, and one small one.
pub(crate) fn unmerged_count(extents: &[FileExtent], added: u64) -> usize {
    let mut keep = extents.len();
    let mut run = added;
    loop {
        let own = class(run);
        let trailing = extents[..keep].iter().rev().map(|extent| class(u64::from(extent.length)));
        let small = trailing.clone().take_while(|class| *class == 0).count();
        let alike = trailing.take_while(|class| *class <= own && *class < 6).count();
        let open = extents[..keep]
            .iter()
            .rev()
            .map(|extent| u64::from(extent.length))
            .take_while(|length| *length < SETTLED_BYTES);
        let take = match open.fold((0, run), |(count, bytes), length| (count + 1, bytes + length)) {
            _ if run < LARGE_BYTES && alike >= CLASS_EXTENTS_MAX => alike,
            _ if run < LARGE_BYTES => small,
            (count, bytes) if bytes >= SETTLED_BYTES || count >= LARGE_EXTENTS_MAX => count,
            _ => small,
        };
        if take == 0 {
            return keep;
        }
        run += extents[keep - take..keep].iter().map(|extent| u64::from(extent.length)).sum::<u64>();
        keep -= take;
    }
}

/// Drops the extents, and whole blocks of an extent, below object offset `start_offset`. Calls `freed` with each
/// dropped part.
///
/// The result depends only on the highest `start_offset`, not on the steps that led to it.
pub(crate) fn release(extents: &mut Vec<FileExtent>, start_offset: u64, mut freed: impl FnMut(FileExtent)) {
    extents.drain(..find(extents, start_offset, FileExtent::end)).for_each(&mut freed);
    if let Some(first) = extents.first_mut().filter(|first| first.start < start_offset) {
        let rest = first.without_prefix(start_offset);
        if rest != *first {
            freed(FileExtent { length: first.length - rest.length, ..*first });
            *first = rest;
        }
    }
}

/// Drops the blocks that are wholly inside `range`, and calls `freed` with each dropped part.
///
/// The first and the last block stay, because an index record replaces extents from the first one's offset on, and the
/// last one shows where the object ends.
pub(crate) fn release_range(extents: &mut Vec<FileExtent>, range: &Range<u64>, mut freed: impl FnMut(FileExtent)) {
    let affected =
        find(extents, range.start, FileExtent::end)..extents.partition_point(|extent| extent.start < range.end);
    if affected.is_empty() {
        return;
    }
    let mut kept = Vec::new();
    for extent in &extents[affected.clone()] {
        match blocks_inside(extents, extent, range) {
            None => kept.push(*extent),
            Some(gone) => {
                kept.extend((extent.start < gone.start).then(|| extent.without_suffix(gone.start)));
                kept.extend((gone.end() < extent.end()).then(|| extent.without_prefix(gone.end())));
                freed(gone);
            }
        }
    }
    extents.splice(affected, kept);
}

/// Whether [`release_range`] would drop anything.
pub(crate) fn has_blocks_inside(extents: &[FileExtent], range: &Range<u64>) -> bool {
    let from_range = extents[find(extents, range.start, FileExtent::end)..].iter();
    from_range
        .take_while(|extent| extent.start < range.end)
        .any(|extent| blocks_inside(extents, extent, range).is_some())
}

/// The part of one of `all` extents that [`release_range`] drops.
fn blocks_inside(all: &[FileExtent], extent: &FileExtent, range: &Range<u64>) -> Option<FileExtent> {
    let from = range.start.max(all.first()?.start + 1);
    let until = range.end.min(all.last()?.end() - 1);
    let start = if from <= extent.start { extent.start } else { extent.without_suffix(from).end() };
    let end = if until >= extent.end() { extent.end() } else { extent.without_prefix(until).start };
    (start < end).then(|| extent.without_prefix(start).without_suffix(end))
}

/// As [`release`], for extents in the WAL and exact to the byte. Returns the bytes dropped.
pub(crate) fn release_logged(extents: &mut Vec<LogExtent>, start_offset: u64) -> u64 {
    let mut bytes: u64 = extents.drain(..find(extents, start_offset, LogExtent::end)).map(|gone| gone.length()).sum();
    if let Some(first) = extents.first_mut().filter(|first| first.start < start_offset) {
        let part = start_offset - first.start;
        first.within.start += part as u32;
        first.start = start_offset;
        bytes += part;
    }
    bytes
}

/// Drops the extents that a run starting at object offset `from` merged or replaced.
pub(crate) fn truncate(extents: &mut Vec<FileExtent>, from: u64) {
    extents.truncate(extents.partition_point(|extent| extent.end() <= from));
}

/// The extent that holds the byte at object offset `at`, as an index.
pub(crate) fn find<T>(extents: &[T], at: u64, end: impl Fn(&T) -> u64) -> usize {
    extents.partition_point(|extent| end(extent) <= at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Random;
    use highwater_base::random::SplitMix;

    fn extent(start: u64, length: u64) -> FileExtent {
        FileExtent { start, length: length as u32, file: 1, position: 4096 }
    }

    /// Adds runs with the lengths that `draw` returns. Returns the largest number of trailing unsettled extents, and
    /// the write amplification.
    fn grow(runs: usize, mut draw: impl FnMut() -> u64) -> (usize, f64) {
        let (mut extents, mut end, mut written, mut worst) = (Vec::new(), 0, 0, 0);
        for _ in 0..runs {
            let added = draw();
            extents.truncate(unmerged_count(&extents, added));
            let start = extents.last().map_or(0, FileExtent::end);
            end += added;
            written += end - start;
            extents.push(extent(start, end - start));
            let open = extents.iter().rev().take_while(|extent| class(u64::from(extent.length)) < 6).count();
            worst = worst.max(open);
        }
        assert!(extents.len() as u64 <= end / SETTLED_BYTES + 16, "{} extents of {end} bytes", extents.len());
        (worst, written as f64 / end as f64)
    }

    #[test]
    fn small_appends_keep_extents_and_write_amplification_within_limits() {
        for added in [4096, 5000, 16_384, 65_536, 100_000, 1 << 20] {
            let (worst, written) = grow(3000, || added);
            assert!(worst <= 16 && written <= 7.0, "{added}: {worst} extents, each byte written {written} times");
        }
        let (worst, _) = grow(30_000, || 100);
        assert!(worst <= 16, "{worst}");
    }

    #[test]
    fn a_busy_stream_is_copied_once_at_most() {
        for added in [700 << 10, 900 << 10, 1 << 20, 3 << 20] {
            let (_, written) = grow(300, || added);
            assert!(written < 2.0, "{added}: each byte written {written} times");
        }
    }

    #[test]
    fn a_large_extent_is_not_rewritten_by_every_later_run() {
        let mut sizes = [70, 70, 20, 20, 5, 1_024].into_iter().chain([256; 12]).cycle();
        let (_, written) = grow(900, || sizes.next().expect("endless") << 10);
        assert!(written < 3.5, "each byte written {written} times");
    }

    #[test]
    fn bursts_between_trickles_keep_few_extents() {
        let mut random = SplitMix::new(5);
        let sizes = [100, 5_000, 5_000, 5_000, 20_000, 20_000, 70_000, 300_000, 1 << 20];
        let (worst, written) = grow(20_000, || sizes[random.below(sizes.len() as u64) as usize]);
        assert!(worst <= 16 && written < 7.0, "{worst} {written}");
    }

    #[test]
    fn random_sizes_keep_few_extents() {
        let mut random = SplitMix::new(3);
        let (worst, written) = grow(3000, || 1 + random.next_u64() % (1 << (random.next_u64() % 24)));
        assert!(worst <= 16 && written < 7.0, "{worst} {written}");
    }

    #[test]
    fn stepwise_release_equals_single_release() {
        let extents = [extent(0, 100), extent(100, 300_000), extent(300_100, 5)];
        for last in [0, 1, 99, 100, 65_604, 65_605, 131_107, 131_108, 300_000, 300_100, 300_104, 300_105] {
            let (mut stepwise, mut stepped) = (extents.to_vec(), 0);
            for start_offset in (0..last).step_by(7919).chain([last]) {
                release(&mut stepwise, start_offset, |gone| stepped += u64::from(gone.length));
            }
            let (mut at_once, mut freed) = (extents.to_vec(), 0);
            release(&mut at_once, last, |gone| freed += u64::from(gone.length));
            assert_eq!((&stepwise, stepped), (&at_once, freed), "{last}");
            let left: u64 = at_once.iter().map(|extent| u64::from(extent.length)).sum();
            assert_eq!(left + freed, 300_105, "{last}");
            assert!(at_once.first().is_none_or(|first| first.end() > last && last < first.start + 65_504), "{last}");
        }
    }

    #[test]
    fn one_extent_in_memory_is_24_bytes() {
        assert_eq!(size_of::<FileExtent>(), 24);
    }
}
