//! Caches fixed-size windows of a store object, for scans that read most of an account's blocks, such as an export.
//!
//! Blocks that were written together are adjacent, so one disk read serves many of them.

use crate::shared::{Shared, StoreReadError};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// Extra bytes read after each window, so that few blocks cross its end.
const OVERLAP_BYTES: u64 = 8 << 10;
/// Objects up to this size are cached completely, so most repositories are read only once in any block order. Eight
/// exports use at most 192 MiB.
const WHOLE_BYTES_MAX: u64 = 24 << 20;

/// The cached windows of one object.
#[derive(Debug)]
pub(crate) struct ReadCache {
    /// Each window's bytes and last use, by window number.
    windows: BTreeMap<u64, (Bytes, u64)>,
    uses: u64,
    /// The object's first valid offset.
    start_offset: u64,
    window_bytes: u64,
    windows_max: usize,
}

impl ReadCache {
    /// Creates a cache for an object whose live range is `used`.
    pub fn new(used: Range<u64>) -> Self {
        // Large windows cost little extra, because the WAL is read in whole frames. Large objects get small windows,
        // because they are accessed in random order.
        let is_small = used.end - used.start <= WHOLE_BYTES_MAX;
        let (window_bytes, windows_max) = if is_small { (1 << 20, 26) } else { (128 << 10, 64) };
        Self { windows: BTreeMap::new(), uses: 0, start_offset: used.start, window_bytes, windows_max }
    }

    /// Reads a range of the object.
    pub fn read(&mut self, shared: &Shared, object: u64, range: Range<u64>) -> Result<Bytes, StoreReadError> {
        let number = range.start / self.window_bytes;
        let (start, end) = (number * self.window_bytes, (number + 1) * self.window_bytes + OVERLAP_BYTES);
        let start = start.max(self.start_offset);
        if range.start < start || range.end > end {
            return shared.read(object, range);
        }
        self.uses += 1;
        let slice = |bytes: &Bytes, start: u64| {
            let within = (range.start - start) as usize..(range.end - start) as usize;
            (within.end <= bytes.len()).then(|| bytes.slice(within))
        };
        if let Some((bytes, used)) = self.windows.get_mut(&number)
            && let Some(found) = slice(bytes, start)
        {
            *used = self.uses;
            return Ok(found);
        }
        let bytes = shared.read_some(object, start, end - start)?;
        let found = slice(&bytes, start);
        self.windows.insert(number, (bytes, self.uses));
        if self.windows.len() > self.windows_max
            && let Some(oldest) = self.windows.iter().min_by_key(|(_, (_, used))| *used).map(|(number, _)| *number)
        {
            self.windows.remove(&oldest);
        }
        found.map_or_else(|| shared.read(object, range), Ok)
    }
}
