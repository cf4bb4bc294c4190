//! Chooses the data files to upload to the object store (*offload*), download again (*recall*) or delete there
//! (*erase*).

use crate::reader::StoreReader;
use crate::store::Store;
use highwater_disk::OpenMode;
use std::path::Path;

/// A data file that may move to the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColdCandidate {
    /// Its number; a lower one is older.
    pub file: u32,
    /// Its bytes.
    pub bytes: u64,
}

/// The offloading work that is possible for one store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ColdPlan {
    /// The files that may move, oldest first. They are no longer written, mostly live, not pinned, and not known to be
    /// corrupt.
    pub candidates: Vec<ColdCandidate>,
    /// Offloaded files that are at least half dead, and should be recalled for compaction.
    pub recalls: Vec<u32>,
    /// Files whose objects are no longer needed.
    pub erasable: Vec<u32>,
    /// The size of the local data files.
    pub local_bytes: u64,
    /// Offloaded files that are still referenced.
    pub cold_files: u64,
    /// Their bytes.
    pub cold_bytes: u64,
}

impl StoreReader {
    /// When a data file on the disk was last written, in nanoseconds since the Unix epoch; 0 if the disk does not say.
    #[must_use]
    pub fn changed_ns(&self, file: u32) -> u64 {
        let opened = self.files.disk.open(&self.files.path(file), OpenMode::Read);
        opened.and_then(|opened| opened.modified_ns()).ok().flatten().unwrap_or_default()
    }
}

impl Store {
    /// Bytes of the files in the object store.
    #[must_use]
    pub fn cold_bytes(&self) -> u64 {
        let offloaded = self.files.offloaded();
        let bytes = offloaded.iter().filter_map(|file| self.usage.get(*file));
        bytes.map(|found| found.bytes).sum()
    }

    /// Whether `url` is that of one of its files in the object store.
    #[must_use]
    pub fn has_object(&self, url: &Path) -> bool {
        self.files.offloaded().into_iter().any(|file| self.files.location(file) == url)
    }

    /// The work that is possible now. Does no I/O.
    #[must_use]
    pub fn plan_cold(&self) -> ColdPlan {
        let offloaded = self.files.offloaded();
        let mut plan = ColdPlan { erasable: self.files.erasable(), ..ColdPlan::default() };
        let pinned = self.files.pinned();
        let active = self.active.map(|active| active.file);
        for (file, found) in self.usage.iter() {
            if offloaded.contains(&file) {
                plan.cold_files += 1;
                plan.cold_bytes += found.bytes;
                if found.mostly_dead() && !self.uncompactable.contains(&file) {
                    plan.recalls.push(file);
                }
                continue;
            }
            plan.local_bytes += found.bytes;
            let settled = Some(file) != active && !found.mostly_dead() && !self.uncompactable.contains(&file);
            if settled && !pinned {
                plan.candidates.push(ColdCandidate { file, bytes: found.bytes });
            }
        }
        plan
    }
}
