//! Verifies a backup: its files against their digests, and then that all it holds can be read.

pub use super::examine::BackupFault;

use super::directory::Directory;
use super::error::RestoreError;
use super::examine::{Findings, examine};
use super::manifest::{Manifest, ManifestError};
use super::reader::{Contents, Event, Reader, is_payload, partition_of};
use super::transfer::{copy_files, files_of};
use highwater_disk::Disk;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A backup that was checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// What it consists of.
    pub manifest: Manifest,
    /// Streams in it.
    pub streams: u64,
    /// The corruption that was found.
    pub faults: Vec<BackupFault>,
}

/// Adds up a reader's events.
pub(super) struct Tally<'a> {
    pub progress: &'a mut dyn FnMut(u64),
    pub bytes: u64,
    pub kept_bytes: u64,
    pub found: Findings,
}

impl<'a> Tally<'a> {
    pub fn new(progress: &'a mut dyn FnMut(u64)) -> Self {
        Self { progress, bytes: 0, kept_bytes: 0, found: Findings::default() }
    }

    /// Returns true, as a [`highwater_store::Pace`] that never stops.
    pub fn advance(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        (self.progress)(self.bytes);
        true
    }

    pub fn note(&mut self, event: Event<'_>, accepts_damage: bool) -> Result<(), RestoreError> {
        match event {
            Event::Copied(bytes) => drop(self.advance(bytes)),
            Event::Kept(bytes) => {
                self.kept_bytes += bytes;
                self.advance(bytes);
            }
            Event::Damaged(_, error) if !accepts_damage => return Err(error),
            Event::Damaged(path, error) => {
                let what = if let RestoreError::Damaged { what, .. } = error { what } else { error.to_string() };
                self.found.faults.push(BackupFault { file: path.to_owned(), what, stream: None });
            }
        }
        Ok(())
    }

    /// Removes from `contents` what the damage so far has made useless, and returns the findings.
    pub fn settle(&mut self, contents: &mut Contents) -> Findings {
        let mut found = std::mem::take(&mut self.found);
        found.faults.sort_by(|one, other| (&one.file, &one.what).cmp(&(&other.file, &other.what)));
        found.faults.dedup();
        for BackupFault { file, what, .. } in found.faults.clone() {
            if let Some(id) = partition_of(&file).filter(|_| !is_payload(&file)) {
                contents.omit(id, format!("{file}: {what}"));
            } else if file.contains("/blobs/") {
                contents.files.remove(&file);
                found.lose("pds", file.rsplit('/').next().unwrap_or_default(), "this blob");
            }
        }
        found
    }
}

/// Verifies a backup of any format without changing it, and also returns where its files are. Those that are not in a
/// directory are copied to `scratch`. `progress` receives the number of bytes done, out of twice the backup's size.
/// # Errors
/// Only if the backup or `scratch` cannot be reached. Damage is in the findings.
pub fn verify_from(
    reader: &dyn Reader,
    disk: &Arc<dyn Disk>,
    scratch: &Path,
    progress: &mut dyn FnMut(u64),
) -> Result<(Findings, PathBuf), RestoreError> {
    let mut contents = reader.describe();
    let mut tally = Tally::new(progress);
    let mut observe = |event: Event<'_>| tally.note(event, true);
    let root = match reader.check_in_place(&mut observe)? {
        Some(root) => root,
        None => copy_files(reader, &files_of(&contents), &**disk, scratch, &mut observe).map(|()| scratch)?,
    };
    let found = tally.settle(&mut contents);
    Ok((examine(disk, root, &contents, None, found, &mut |bytes| tally.advance(bytes)), root.to_owned()))
}

/// As [`verify_from`], for a backup directory.
/// # Errors
/// Only if the manifest cannot be read, or a file cannot be opened. Other problems are returned as faults.
pub fn verify(disk: &Arc<dyn Disk>, backup: &Path, progress: &mut dyn FnMut(u64)) -> Result<Verified, ManifestError> {
    let reader = Directory::open(disk, backup)?;
    let failed = |error| ManifestError::Io { path: backup.to_owned(), error: io::Error::other(error) };
    let (Findings { streams, faults, .. }, _) = verify_from(&reader, disk, backup, progress).map_err(failed)?;
    Ok(Verified { manifest: reader.manifest, streams, faults })
}

/// The second half of [`verify()`], for files whose digests have been checked.
pub fn verify_stores(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    manifest: &Manifest,
    progress: &mut dyn FnMut(u64),
) -> Verified {
    let mut tally = Tally::new(progress);
    let found = examine(disk, backup, &manifest.into(), None, Findings::default(), &mut |bytes| tally.advance(bytes));
    Verified { manifest: manifest.clone(), streams: found.streams, faults: found.faults }
}
