//! Writes the restore marker, with which an operator declares that a directory was restored from a backup.

use crate::error::OpenError;
use crate::files;
use crate::layout::{Paths, corrupt, decode_layout};
use highwater_disk::{Disk, create_directory_durably};
use highwater_pds::restore::Marker;
use highwater_repo::Tid;
use std::path::Path;
use thiserror::Error;

/// Why the restore marker was not written.
#[derive(Debug, Error)]
pub enum MarkError {
    /// The directory is unreadable or is not a PDS directory.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory has no PDS data.
    #[error("{0} has no PDS data; give the data directory that was restored")]
    Nothing(String),
    /// [`forget`] was called on a directory that is not empty.
    #[error(
        "{} is not empty (it contains `{name}`); move the directory away first, and keep it in case it is needed",
        directory.display()
    )]
    Held {
        /// The directory.
        directory: std::path::PathBuf,
        /// One of its entries.
        name: String,
    },
}

/// Marks a restored directory before its first startup, replacing any older marker, and returns the marker's path.
///
/// `id` must be new for each restore. New revisions will be above `rev_min` and new sequence numbers above `seq_min`,
/// regardless of the witness files.
/// # Errors
/// [`MarkError`].
pub fn mark_restored(
    disk: &dyn Disk,
    directory: &Path,
    id: u64,
    (rev_min, seq_min): (Option<Tid>, Option<u64>),
) -> Result<std::path::PathBuf, MarkError> {
    let paths = Paths::new(directory);
    let layout = paths.layout();
    let Some(bytes) = files::read(disk, &layout).map_err(OpenError::io(&layout))? else {
        return Err(MarkError::Nothing(directory.display().to_string()));
    };
    decode_layout(&bytes).map_err(corrupt(layout))?;
    write(disk, &paths, Marker { id: Some(id), rev_min, seq_min })
}

/// Abandons lost accounts by marking an empty or missing directory. The next startup creates an empty PDS whose
/// sequence numbers continue above the witness files and `seq_min`.
/// # Errors
/// [`MarkError`]; `Held` if the directory is not empty.
pub fn forget(
    disk: &dyn Disk,
    directory: &Path,
    id: u64,
    seq_min: Option<u64>,
) -> Result<std::path::PathBuf, MarkError> {
    let paths = Paths::new(directory);
    match disk.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(OpenError::io(directory)(error).into()),
        Ok(names) => {
            let marker = paths.marker();
            if let Some(name) =
                names.into_iter().find(|name| ![&marker, &paths.replace()].contains(&&directory.join(name)))
            {
                return Err(MarkError::Held { directory: directory.to_path_buf(), name });
            }
        }
    }
    create_directory_durably(disk, directory).map_err(OpenError::io(directory))?;
    write(disk, &paths, Marker { id: Some(id), rev_min: None, seq_min })
}

/// Makes the pending restore continue above `seq`.
pub(crate) fn raise_min_seq(disk: &dyn Disk, paths: &Paths, seq: u64) -> Result<(), OpenError> {
    let path = paths.marker();
    let stored = files::read(disk, &path).map_err(OpenError::io(&path))?.unwrap_or_default();
    let mut marker = Marker::parse(&stored).map_err(|error| OpenError::Restore(error.to_string()))?;
    marker.seq_min = marker.seq_min.max(Some(seq));
    files::replace(disk, &path, marker.to_string().as_bytes()).map_err(OpenError::io(&path))
}

fn write(disk: &dyn Disk, paths: &Paths, marker: Marker) -> Result<std::path::PathBuf, MarkError> {
    let path = paths.marker();
    files::replace(disk, &path, marker.to_string().as_bytes()).map_err(OpenError::io(&path))?;
    Ok(path)
}
