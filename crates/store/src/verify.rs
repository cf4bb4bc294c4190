//! Verifies a store that is not open.

use crate::extent::FileExtent;
use crate::files::Files;
use crate::index;
use crate::open::{Listing, OpenError, io_error, scan_error};
use crate::scrub::{Fault, Pace, check_extents};
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_disk::{Disk, OpenMode};
use std::path::Path;
use std::sync::Arc;

/// The contents of a verified store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verified {
    /// The position that its checkpoint covers.
    pub applied: u64,
    /// The caller's metadata of that checkpoint.
    pub meta: Bytes,
    /// Every object's key and state.
    pub objects: Vec<(u64, Bytes)>,
    /// Bytes of payload and index that were read.
    pub bytes: u64,
    /// The corruption that was found.
    pub faults: Vec<Fault>,
}

/// Reads a store's index and every block that it references. Changes nothing.
/// # Errors
/// As [`crate::Store::open`], if the index cannot be read. Corrupt payload is listed in [`Verified::faults`].
pub fn verify(disk: Arc<dyn Disk>, directory: &Path, owner: OwnerId, pace: Pace<'_>) -> Result<Verified, OpenError> {
    verify_files(&Arc::new(Files::new(disk, directory.into(), owner, 1)), pace)
}

pub(crate) fn verify_files(files: &Arc<Files>, pace: Pace<'_>) -> Result<Verified, OpenError> {
    walk(files, &mut |extents, verified| verified.bytes += check_extents(files, extents, pace, &mut verified.faults))
}

/// Receives the extents of one object, each with the object's key.
type Visit<'a> = &'a mut dyn FnMut(&[(u64, FileExtent)], &mut Verified);

pub(crate) fn walk(files: &Files, visit: Visit<'_>) -> Result<Verified, OpenError> {
    let (disk, directory, owner) = (&files.disk, files.directory.as_path(), files.owner);
    let listing = Listing::of(&**disk, directory)?;
    let Some(generation) = listing.generations.last().copied() else {
        return Err(OpenError::Damaged { path: directory.into(), what: "the index is missing".into() });
    };
    let path = index::path(directory, generation);
    let file = disk.open(&path, OpenMode::Read).map_err(io_error(&path))?;
    let corrupt = |error| scan_error(path.clone(), error);
    let opened = index::open(file, path.clone(), owner, generation).map_err(corrupt)?;
    let mut verified = Verified {
        applied: opened.head.applied,
        meta: opened.head.meta.clone(),
        bytes: opened.end,
        ..Verified::default()
    };
    if opened.torn_bytes > 0 {
        let what = format!("{} unexpected bytes after the last complete checkpoint", opened.torn_bytes);
        verified.faults.push(Fault { path: path.clone(), position: opened.end, what, object: None });
    }
    let read = opened.read(&mut |key, entry| {
        let extents: Vec<_> = entry.extents.iter().map(|extent| (key, *extent)).collect();
        for (_, extent) in extents.iter() {
            files.mark_referenced(extent.file);
        }
        visit(&extents, &mut verified);
        verified.objects.push((key, entry.state));
        Ok(())
    });
    read.map_err(corrupt)?;
    Ok(verified)
}
