//! Plans a compaction: chooses the live payload to copy out of *victims*, data files that are mostly dead space.
//!
//! Compacting a file that is half dead copies no more than it frees. So each removed byte costs at most one copied
//! byte.

use crate::extent::FileExtent;
use std::collections::{BTreeMap, BTreeSet};

/// What compaction does with an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relocation {
    /// It is copied to a new location.
    Copy(FileExtent),
    /// It stays, but the index lists it again after the extents that moved.
    Stay(FileExtent),
}

/// What one checkpoint moves out of mostly dead files.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub victims: BTreeSet<u32>,
    /// For each object, the offset below which its extents in victim files move.
    pub below: BTreeMap<u64, u64>,
    /// The bytes chosen so far.
    pub bytes: u64,
    pub bytes_max: u64,
}

impl Plan {
    /// Chooses an object's extents in victim files. Returns `false` at the byte limit, which the first extent may
    /// exceed.
    pub fn choose(&mut self, key: u64, extents: &[FileExtent]) -> bool {
        for extent in extents.iter().filter(|extent| self.victims.contains(&extent.file)) {
            let length = u64::from(extent.length);
            if self.bytes > 0 && self.bytes + length > self.bytes_max {
                return false;
            }
            self.bytes += length;
            self.below.insert(key, extent.end());
        }
        true
    }

    pub fn objects(&self) -> impl Iterator<Item = u64> {
        self.below.keys().copied()
    }

    /// What happens to each of `extents`, from the first one that moves.
    pub fn relocations(&self, object: u64, extents: &[FileExtent]) -> Vec<Relocation> {
        let Some(below) = self.below.get(&object) else { return Vec::new() };
        let moves = |extent: &FileExtent| extent.start < *below && self.victims.contains(&extent.file);
        let first = extents.iter().position(moves).unwrap_or(extents.len());
        let relocation = |extent: &FileExtent| match moves(extent) {
            true => Relocation::Copy(*extent),
            false => Relocation::Stay(*extent),
        };
        extents[first..].iter().map(relocation).collect()
    }
}
