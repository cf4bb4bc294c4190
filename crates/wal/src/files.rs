//! File operations in the log's directory.
//!
//! It holds the segments, the state file, and *spares*: preallocated files for future segments. The *reserve* file sets
//! disk space aside, so that the state file can be replaced on a full disk.

use crate::format::segment::{quarantined_name, segment_name, segment_number};
use crate::format::state::State;
use crate::types::OpenError;
use highwater_base::planted::{Bug, active};
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const RESERVE_BYTES: usize = 64 << 10;
/// Bytes of one write while a file is zeroed. Linux sizes its cache folios by it, and a small append to a large folio is slow.
const ZEROS_BYTES: u64 = 128 << 10;
/// Bytes of zeros that are synced at once. An append may have to wait for them.
const ZEROS_SYNCED_BYTES: u64 = 1 << 20;

/// A failed file operation, with its context.
#[derive(Debug)]
pub(crate) struct IoFailure {
    pub what: String,
    pub error: io::Error,
    /// The state on disk is unknown, whatever the error says.
    pub indeterminate: bool,
}

impl IoFailure {
    /// Whether the disk is full and the operation changed nothing.
    pub(crate) fn is_full(&self) -> bool {
        !self.indeterminate && matches!(self.error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    fn indeterminate(self) -> Self {
        Self { indeterminate: true, ..self }
    }
}

impl std::fmt::Display for IoFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.what, self.error)
    }
}

impl From<IoFailure> for OpenError {
    fn from(IoFailure { what, error, .. }: IoFailure) -> Self {
        Self::Io { what, error }
    }
}

/// Adds the operation and the path to an I/O error.
pub(crate) fn with_context<T>(result: io::Result<T>, verb: &str, path: &Path) -> Result<T, IoFailure> {
    result.map_err(|error| IoFailure { what: format!("{verb} {}", path.display()), error, indeterminate: false })
}

/// A preallocated file for a future segment.
pub(crate) struct Spare {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
}

/// The log's directory.
#[derive(Clone)]
pub(crate) struct Files {
    pub disk: Arc<dyn Disk>,
    pub directory: PathBuf,
}

/// The contents of the directory.
#[derive(Default)]
pub(crate) struct Listing {
    /// Segment numbers, ascending.
    pub segments: Vec<u64>,
    pub spares: Vec<String>,
    /// Temporary files that an interrupted write left.
    pub unfinished: Vec<String>,
    pub has_state: bool,
    pub has_reserve: bool,
}

impl Files {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(crate) fn segment_path(&self, number: u64) -> PathBuf {
        self.path(&segment_name(number))
    }

    pub(crate) fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>, IoFailure> {
        with_context(self.disk.open(path, mode), "opening", path)
    }

    pub(crate) fn remove(&self, path: &Path) -> Result<(), IoFailure> {
        with_context(self.disk.remove(path), "removing", path)
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<(), IoFailure> {
        with_context(self.disk.rename(from, to), "renaming", from)
    }

    /// Renames a segment so that the log never reads, reuses or deletes it.
    pub(crate) fn quarantine(&self, number: u64) -> Result<(), IoFailure> {
        self.rename(&self.segment_path(number), &self.path(&quarantined_name(number)))
    }

    pub(crate) fn sync_directory(&self) -> Result<(), IoFailure> {
        with_context(self.disk.sync_directory(&self.directory), "syncing", &self.directory)
    }

    pub(crate) fn list(&self) -> Result<Listing, IoFailure> {
        let mut listing = Listing::default();
        for name in with_context(self.disk.list(&self.directory), "listing", &self.directory)? {
            match name.as_str() {
                "state" => listing.has_state = true,
                "state.reserve" => listing.has_reserve = true,
                "state.new" => listing.unfinished.push(name),
                _ if name.starts_with("spare-") && name.ends_with(".new") => listing.unfinished.push(name),
                _ if name.starts_with("spare-") => listing.spares.push(name),
                _ => listing.segments.extend(segment_number(&name)),
            }
        }
        listing.segments.sort_unstable();
        Ok(listing)
    }

    pub(crate) fn read_state(&self) -> Result<Vec<u8>, IoFailure> {
        let path = self.path("state");
        let file = self.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; with_context(file.length(), "reading", &path)? as usize];
        with_context(file.read_exact_at(&mut bytes, 0), "reading", &path)?;
        Ok(bytes)
    }

    /// Replaces the state file durably. On a full disk, deleting the reserve file frees space for one attempt.
    ///
    /// The failure counts as a full disk only if the old file is certainly still in place. From the rename on, a crash
    /// may leave the new file, and a failed sync says nothing about what is durable.
    pub(crate) fn write_state(&self, state: &State) -> Result<(), IoFailure> {
        let bytes = state.encode();
        match self.write_new_state(&bytes) {
            Err(failure) if failure.is_full() && self.disk.exists(&self.path("state.reserve")).unwrap_or(false) => {
                self.remove(&self.path("state.reserve"))?;
                self.sync_directory().map_err(IoFailure::indeterminate)?;
                self.write_new_state(&bytes)?;
            }
            other => other?,
        }
        let renamed = self.rename(&self.path("state.new"), &self.path("state"));
        renamed.and_then(|()| self.sync_directory()).map_err(IoFailure::indeterminate)
    }

    fn write_new_state(&self, bytes: &[u8]) -> Result<(), IoFailure> {
        let path = self.path("state.new");
        let file = self.open(&path, OpenMode::Create)?;
        with_context(file.set_length(0), "cutting", &path)?;
        with_context(file.write_at(bytes, 0), "writing", &path)?;
        with_context(file.sync_all(), "syncing", &path).map_err(IoFailure::indeterminate)
    }

    /// Recreates the reserve file, if the disk has space for it.
    pub(crate) fn restore_reserve(&self) -> Result<(), IoFailure> {
        let path = self.path("state.reserve");
        if self.disk.exists(&path).unwrap_or(true) {
            return Ok(());
        }
        let written = self.open(&path, OpenMode::Create).and_then(|file| {
            with_context(file.write_at(&[0; RESERVE_BYTES], 0), "writing", &path)?;
            with_context(file.sync_all(), "syncing", &path)
        });
        match written {
            Err(failure) if failure.is_full() => self.remove(&path),
            other => other,
        }
    }

    /// Creates a synced file of zeros, so that no later write needs space. Unless `zeroed` is set, the zeros are
    /// written only if the file system cannot allocate the space without them.
    pub(crate) fn create_spare(&self, name: &str, bytes: u64, zeroed: bool) -> Result<Spare, IoFailure> {
        let unfinished = self.path(&format!("{name}.new"));
        let made = self.open(&unfinished, OpenMode::Create).and_then(|file| {
            if zeroed || !with_context(file.allocate(bytes), "allocating", &unfinished)? {
                write_zeros(&*file, bytes, &unfinished)?;
            }
            with_context(file.sync_all(), "syncing", &unfinished)?;
            Ok(file)
        });
        match made {
            Ok(file) => {
                let path = self.path(name);
                self.rename(&unfinished, &path)?;
                Ok(Spare { path, file })
            }
            Err(failure) => {
                // The partial file would take space that is needed to recover from a full disk.
                if failure.is_full() {
                    self.remove(&unfinished)?;
                }
                Err(failure)
            }
        }
    }

    /// Durably renames a spare that already has its segment header.
    pub(crate) fn name_segment(&self, spare: &Path, number: u64) -> Result<(), IoFailure> {
        self.rename(spare, &self.segment_path(number))?;
        if active(Bug::SkipDirectorySync) {
            return Ok(());
        }
        self.sync_directory()
    }
}

fn write_zeros(file: &dyn File, bytes: u64, path: &Path) -> Result<(), IoFailure> {
    with_context(file.reserve(0, bytes), "reserving", path)?;
    let zeros = vec![0; ZEROS_BYTES.min(bytes) as usize];
    let mut offset = 0;
    while offset < bytes {
        let length = ZEROS_BYTES.min(bytes - offset);
        with_context(file.write_at(&zeros[..length as usize], offset), "zeroing", path)?;
        offset += length;
        // Sync in chunks, so that a batch's sync never waits for the whole file.
        if offset.is_multiple_of(ZEROS_SYNCED_BYTES) {
            with_context(file.sync_data(), "syncing", path)?;
        }
    }
    Ok(())
}
