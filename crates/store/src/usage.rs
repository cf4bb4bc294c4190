//! Counts each data file's live (still referenced) and dead bytes, to find the files to compact or delete.

use crate::data::run_bytes;
use crate::extent::FileExtent;
use crate::runs::Active;
use std::collections::BTreeMap;

/// One data file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FileUse {
    /// Payload that memory or the index on disk references, in bytes.
    pub payload: u64,
    /// That payload with its block headers, which is the size of a copy.
    pub live_bytes: u64,
    /// Bytes of the file.
    pub bytes: u64,
}

impl FileUse {
    /// Bytes of dead payload, of its block headers, and of padding between runs.
    pub fn dead(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }

    /// Whether half of the file or more is dead.
    pub fn mostly_dead(&self) -> bool {
        self.dead() >= self.bytes.div_ceil(2)
    }
}

/// The data files that hold referenced extents.
#[derive(Debug, Default)]
pub(crate) struct Usage(BTreeMap<u32, FileUse>);

impl Usage {
    /// Counts a newly referenced extent.
    pub fn add(&mut self, extent: &FileExtent) {
        let file = self.0.entry(extent.file).or_default();
        file.payload += u64::from(extent.length);
        file.live_bytes += run_bytes(u64::from(extent.length));
        file.bytes = file.bytes.max(u64::from(extent.position) + run_bytes(u64::from(extent.length)));
    }

    /// Stops counting an extent that neither memory nor the index on disk references.
    pub fn release(&mut self, extent: &FileExtent) {
        let file = self.0.entry(extent.file).or_default();
        // A count that is too low would let a file with live data be deleted.
        assert!(file.payload >= u64::from(extent.length), "an extent of file {} is released twice", extent.file);
        file.payload -= u64::from(extent.length);
        file.live_bytes -= run_bytes(u64::from(extent.length));
    }

    /// Updates a file's size.
    pub fn record_size(&mut self, file: u32, bytes: u64) {
        if let Some(file) = self.0.get_mut(&file) {
            file.bytes = file.bytes.max(bytes);
        }
    }

    pub fn get(&self, file: u32) -> Option<FileUse> {
        self.0.get(&file).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, FileUse)> {
        self.0.iter().map(|(file, found)| (*file, *found))
    }

    /// Removes and returns the files without live data, except `except`.
    pub fn take_dead(&mut self, except: Option<u32>) -> Vec<u32> {
        self.0.extract_if(.., |file, found| found.payload == 0 && Some(*file) != except).map(|(file, _)| file).collect()
    }

    pub fn files(&self) -> u64 {
        self.0.len() as u64
    }

    pub fn payload_bytes(&self) -> u64 {
        self.0.values().map(|file| file.payload).sum()
    }

    pub fn dead_bytes(&self) -> u64 {
        self.0.values().map(FileUse::dead).sum()
    }

    pub fn file_bytes(&self) -> u64 {
        self.0.values().map(|file| file.bytes).sum()
    }
}

/// What loading the index reveals about the data files.
#[derive(Debug, Default)]
pub(crate) struct FileSurvey {
    pub usage: Usage,
    /// The newest file, and the end of its last referenced extent.
    pub active: Option<Active>,
}

impl FileSurvey {
    /// Counts an extent of the index.
    pub fn add(&mut self, extent: &FileExtent) {
        self.usage.add(extent);
        let end = extent.position + run_bytes(u64::from(extent.length)) as u32;
        if self.active.is_none_or(|active| (active.file, active.end) < (extent.file, end)) {
            self.active = Some(Active { file: extent.file, end });
        }
    }
}
