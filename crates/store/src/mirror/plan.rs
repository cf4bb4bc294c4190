//! Compares an object's extents in a mirror with those in its source.

use super::source::Change;
use crate::extent::{self, FileExtent, SETTLED_BYTES};
use crate::index::{ObjectEntry, Record};
use bytes::Bytes;
use std::ops::Range;

/// A merge uploads bytes again and leaves dead ones for a restore to download, so larger extents usually stay.
const MERGED_BYTES_MAX: u64 = 256 << 10;
/// With this many unsettled last extents, they are merged too. A store reads all of those into memory at its next append.
const UNSETTLED_MAX: usize = 12;
/// A source merges an append below this size at almost every checkpoint. That costs a disk nothing, but it would
/// upload the same bytes a dozen times.
const SMALL_APPEND_BYTES: u64 = 4 << 10;
/// The extents of small appends are merged this many at a time. More would cost more in the index than they save.
const TIER_EXTENTS: usize = 12;

/// The mirror's extents that still hold bytes of the object. Blocks begin at other offsets in the source, so they may
/// also hold some that it has released.
pub(super) fn still_needed(old: &[FileExtent], change: &Change) -> Vec<FileExtent> {
    let mut old = old.to_vec();
    extent::release(&mut old, change.start_offset, drop);
    let wanted = &change.entry.extents;
    let Some(from) = change.from else { return old };
    // The source lists nothing below `from`, because that is unchanged. Past its last extent, the object has no bytes.
    let mut gap_start = from;
    for extent in wanted {
        if gap_start < extent.start {
            extent::release_range(&mut old, &(gap_start..extent.start), drop);
        }
        gap_start = extent.end();
    }
    let needed = |own: FileExtent| {
        if own.start < from {
            return Some(own);
        }
        let next = wanted.get(extent::find(wanted, own.start, FileExtent::end))?;
        (next.start < own.end()).then(|| own.without_prefix(next.start))
    };
    old.into_iter().filter_map(needed).collect()
}

/// Drops last extents that are to be copied again with the new bytes, which keeps their number low. `is_whole` says
/// whether `wanted` has all of the source's extents. The last `in_tail` extents will be merged without the source.
pub(super) fn drop_for_merge(kept: &mut Vec<FileExtent>, in_tail: usize, wanted: &[FileExtent], is_whole: bool) {
    let end = kept.last().map_or(0, FileExtent::end);
    let added_bytes = wanted.last().map_or(0, |last| last.end().saturating_sub(end));
    if added_bytes >= SMALL_APPEND_BYTES {
        drop_merged(kept, wanted);
    } else if added_bytes > 0 && is_whole {
        let count = kept.len() - in_tail;
        let tail = kept.split_off(count);
        drop_full_tiers(kept, added_bytes + tail.iter().map(|extent| u64::from(extent.length)).sum::<u64>());
        if kept.len() == count {
            kept.extend(tail);
        }
    }
}

/// Drops the last extents whenever enough of them are about as large as the new run, or smaller. A byte is thus copied
/// once more each time that its extent grows [`TIER_EXTENTS`] times.
fn drop_full_tiers(kept: &mut Vec<FileExtent>, mut run_bytes: u64) {
    loop {
        let mut start = kept.last().map_or(0, FileExtent::end);
        let mut count = 0;
        for extent in kept.iter().rev() {
            if extent.end() != start || u64::from(extent.length) >= (2 * run_bytes).min(SETTLED_BYTES) {
                break;
            }
            start = extent.start;
            count += 1;
        }
        if count + 1 < TIER_EXTENTS {
            return;
        }
        run_bytes += kept.drain(kept.len() - count..).map(|extent| u64::from(extent.length)).sum::<u64>();
    }
}

/// Drops the small last extents that the source has merged with new bytes. Merging them too keeps their number low.
fn drop_merged(kept: &mut Vec<FileExtent>, wanted: &[FileExtent]) {
    let unsettled = kept.iter().rev().take_while(|extent| u64::from(extent.length) < SETTLED_BYTES).count();
    let bytes_max = if unsettled < UNSETTLED_MAX { MERGED_BYTES_MAX } else { SETTLED_BYTES };
    let end = kept.last().map_or(0, FileExtent::end);
    if let Some(run) = wanted.get(extent::find(wanted, end, FileExtent::end)) {
        while kept.pop_if(|last| last.start >= run.start && u64::from(last.length) < bytes_max).is_some() {}
    }
}

/// The offsets of each `wanted` extent that `kept` lacks.
pub(super) fn missing(kept: &[FileExtent], wanted: &[FileExtent]) -> Vec<(FileExtent, Range<u64>)> {
    let mut parts = Vec::new();
    for extent in wanted {
        let mut at = extent.start;
        for own in kept[extent::find(kept, at, FileExtent::end)..].iter().take_while(|own| own.start < extent.end()) {
            if at < own.start {
                parts.push((*extent, at..own.start));
            }
            at = own.end();
        }
        if at < extent.end() {
            parts.push((*extent, at..extent.end()));
        }
    }
    parts
}

/// The index record that turns the extents `old` into `new`, if one can.
pub(super) fn record(key: u64, state: Option<Bytes>, old: &[FileExtent], new: &[FileExtent]) -> Option<Record> {
    let start_offset = new.first().map_or(old.last().map_or(0, FileExtent::end), |first| first.start);
    let mut entry = ObjectEntry { extents: old.to_vec(), ..ObjectEntry::default() };
    entry.apply(None, start_offset, &[]).ok()?;
    let equal = entry.extents.iter().zip(new).take_while(|(old, new)| old == new).count();
    let added = new[equal..].to_vec();
    entry.apply(None, start_offset, &added).ok()?;
    (entry.extents == new).then_some(Record::Object { key, state, start_offset, added })
}
