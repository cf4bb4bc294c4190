//! What a restore point consists of. The types are stored positionally, so changing one needs a new format version.

use super::cipher::{Salt, Version};
use crate::api::offsite::Position;
use crate::backup::manifest::is_path;
use crate::data_dir::cluster_file::GROUPS_MAX;
use highwater_base::Digest;
use highwater_cluster::PartitionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limit on a range that is read, so that a bad length cannot exhaust the memory.
const RANGE_BYTES_MAX: u32 = 64 << 20;

/// A pack's name, and the salt of its key.
pub(super) type PackId = Salt;

/// Consecutive bytes of a file, in a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedRange", into = "EncodedRange")]
pub(super) struct Range {
    pub pack: PackId,
    pub offset: u32,
    /// In the file. The digest is of those bytes too.
    pub bytes: u32,
    /// In the pack, without the tag. Fewer than `bytes` if it is compressed.
    pub stored_bytes: u32,
    pub digest: Digest,
}

/// The length has the compressed size in its upper half. Without one, it is encoded as the 32 bits of version 1 were.
#[derive(Serialize, Deserialize)]
struct EncodedRange {
    pack: PackId,
    offset: u32,
    length: u64,
    digest: Digest,
}

impl From<Range> for EncodedRange {
    fn from(range: Range) -> Self {
        let compressed_bytes = if range.is_compressed() { u64::from(range.stored_bytes) } else { 0 };
        let length = compressed_bytes << u32::BITS | u64::from(range.bytes);
        Self { pack: range.pack, offset: range.offset, length, digest: range.digest }
    }
}

impl From<EncodedRange> for Range {
    fn from(EncodedRange { pack, offset, length, digest }: EncodedRange) -> Self {
        let (bytes, compressed_bytes) = (length as u32, (length >> u32::BITS) as u32);
        Self { pack, offset, bytes, stored_bytes: if compressed_bytes > 0 { compressed_bytes } else { bytes }, digest }
    }
}

impl Range {
    pub fn is_compressed(&self) -> bool {
        self.stored_bytes != self.bytes
    }

    fn is_valid(&self) -> bool {
        self.stored_bytes <= self.bytes && self.bytes <= RANGE_BYTES_MAX
    }

    /// Its end in the pack, without the tag.
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.stored_bytes)
    }
}

/// Files by their paths in the data directory.
pub(super) type Files = BTreeMap<String, Vec<Range>>;

/// The copy of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// The copy has at least the writes up to here.
    pub position: Option<Position>,
    /// Why the round could not read all of the partition. The files may then be those of an earlier round.
    pub fault: Option<String>,
    pub files: Files,
    /// Further encoded [`Files`]. They list what rarely changes, so that manifests stay small. Each may be stored twice.
    pub pages: Vec<Range>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub cluster_id: String,
    pub node: u64,
    pub groups: u32,
    /// See [`crate::backup::BackupPlan::may_lack_jobs`].
    pub may_lack_jobs: bool,
    /// By the partition's name.
    pub parts: BTreeMap<String, Part>,
}

pub(super) fn length(ranges: &[Range]) -> u64 {
    ranges.iter().map(|range| u64::from(range.bytes)).sum()
}

/// Whether the paths stay inside the stores of a data directory, and the ranges within their limit.
pub(super) fn are_valid(files: &Files) -> bool {
    files.keys().all(|path| is_path(path) && path.contains('/')) && files.values().flatten().all(Range::is_valid)
}

/// The oldest format version that can list these files. An earlier release then continues a backup for as long as it can.
pub(super) fn version_of(files: &Files) -> Version {
    if files.values().flatten().any(Range::is_compressed) { Version::Two } else { Version::One }
}

impl Manifest {
    /// Pages list only data, which is never compressed.
    pub fn version(&self) -> Version {
        self.parts.values().map(|part| version_of(&part.files)).max().unwrap_or(Version::One)
    }

    pub fn is_valid(&self) -> bool {
        let is_valid = |(name, part): (&String, &Part)| {
            PartitionId::from_name(name).is_some() && are_valid(&part.files) && part.pages.iter().all(Range::is_valid)
        };
        (1..=GROUPS_MAX).contains(&self.groups) && self.parts.iter().all(is_valid)
    }

    /// What keeps it from being a complete backup.
    pub fn defects(&self) -> Vec<String> {
        let mut defects = Vec::new();
        for (name, part) in &self.parts {
            if let Some(why) = &part.fault {
                let state = if part.files.is_empty() { "missing" } else { "incomplete" };
                defects.push(format!("{name} is {state}: {why}"));
            }
        }
        if self.may_lack_jobs {
            defects.push("outbox jobs may be missing, because the checkpoints took over 10 s".to_owned());
        }
        defects
    }
}
