//! What the restore and the verifier need from a backup, whatever its format.

use super::error::RestoreError;
use crate::api::backup::{AbsentGroup, PREFIX};
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

/// What a backup consists of.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// The source cluster.
    pub cluster_id: String,
    /// The source node.
    pub node: u64,
    /// Raft groups of streams.
    pub groups: u32,
    /// Its time, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// Partitions that it does not hold.
    pub absent: Vec<AbsentGroup>,
    /// Partitions of which it holds an older copy, or only a part.
    pub incomplete: Vec<AbsentGroup>,
    /// The lengths of its files, by their paths in the data directory.
    pub files: BTreeMap<String, u64>,
}

impl Contents {
    /// Bytes of all its files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// Whether it holds PDS files.
    #[must_use]
    pub fn has_pds(&self) -> bool {
        self.files.keys().any(|path| path.starts_with(PREFIX))
    }

    pub(super) fn partitions(&self) -> BTreeSet<PartitionId> {
        self.files.keys().filter_map(|path| partition_of(path)).collect()
    }

    pub(super) fn omit(&mut self, id: PartitionId, why: String) {
        let before = self.files.len();
        self.files.retain(|path, _| partition_of(path) != Some(id));
        if self.files.len() < before {
            self.absent.push(AbsentGroup { group: id.owner().to_string(), why });
        }
    }
}

/// What a [`Reader`] reports while it copies.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// This many more bytes are written.
    Copied(u64),
    /// This many more were there from an interrupted restore.
    Kept(u64),
    /// Bytes of the file at this path are corrupt or missing. The copy has others in their place.
    Damaged(&'a str, RestoreError),
}

/// Receives a reader's events. An error ends the copy.
pub type Observer<'a> = &'a mut dyn FnMut(Event<'_>) -> Result<(), RestoreError>;

/// Positions in files, by their paths.
pub type FileRanges = BTreeMap<String, Vec<Range<u64>>>;

/// A backup in one of the formats.
pub trait Reader {
    /// What it consists of.
    fn describe(&self) -> Contents;

    /// Writes some of its files below `to`, and checks the format's digests. The files exist and are not too long. The
    /// caller syncs them.
    /// # Errors
    /// The backup cannot be reached, the disk failed, or `observe` did.
    fn copy(&self, paths: &[&str], disk: &dyn Disk, to: &Path, observe: Observer<'_>) -> Result<(), RestoreError>;

    /// As [`Self::copy`], but need write only these positions of each file, which are in order and inside it. The
    /// caller checks what the format's digests cannot.
    /// # Errors
    /// As [`Self::copy`].
    fn copy_ranges(
        &self,
        wanted: &FileRanges,
        disk: &dyn Disk,
        to: &Path,
        observe: Observer<'_>,
    ) -> Result<(), RestoreError> {
        self.copy(&Vec::from_iter(wanted.keys().map(String::as_str)), disk, to, observe)
    }

    /// If its files are in a directory already, checks the format's digests there and returns that directory.
    /// # Errors
    /// As [`Self::copy`].
    fn check_in_place(&self, _observe: Observer<'_>) -> Result<Option<&Path>, RestoreError> {
        Ok(None)
    }
}

/// The folder of a partition's store in a backup, with a trailing slash.
pub(crate) fn store_folder(id: PartitionId) -> String {
    if id == PartitionId::Pds { format!("{PREFIX}store/") } else { format!("store/{}/", id.owner()) }
}

pub(super) fn partition_of(path: &str) -> Option<PartitionId> {
    PartitionId::from_name(path.strip_prefix("store/").unwrap_or(path).split_once('/')?.0)
}

/// Whether the rest of a partition can be used when this file is damaged.
pub(crate) fn is_payload(path: &str) -> bool {
    path.contains("/data-") || path.contains("/blobs/")
}
