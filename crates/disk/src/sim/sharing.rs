//! A simulated file's locks and mapped memory. Neither survives a restart.

use crate::memory::{self, Memory};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct LocksAndMaps {
    /// Whole-file locks by handle; `true` is exclusive.
    file: BTreeMap<u64, bool>,
    ranges: Vec<(u64, Range<u64>)>,
    memory: BTreeMap<u64, Arc<dyn Memory>>,
}

impl LocksAndMaps {
    pub fn lock(&mut self, handle: u64, exclusive: bool) -> bool {
        self.file.remove(&handle);
        let free = !self.file.values().any(|other| exclusive || *other);
        self.file.extend(free.then_some((handle, exclusive)));
        free
    }

    pub fn is_range_locked(&self, handle: u64, range: &Range<u64>) -> bool {
        self.ranges.iter().any(|(other, held)| *other != handle && held.start < range.end && range.start < held.end)
    }

    pub fn lock_range(&mut self, handle: u64, range: Range<u64>) -> bool {
        let free = !self.is_range_locked(handle, &range);
        self.ranges.extend(free.then_some((handle, range)));
        free
    }

    pub fn release(&mut self, handle: u64) {
        self.file.remove(&handle);
        self.ranges.retain(|(other, _)| *other != handle);
    }

    pub fn map(&mut self, offset: u64, bytes: usize) -> Arc<dyn Memory> {
        self.memory.entry(offset).or_insert_with(|| memory::private(bytes)).clone()
    }
}

impl fmt::Debug for LocksAndMaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (&self.file, &self.ranges).fmt(f)
    }
}
