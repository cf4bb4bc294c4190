//! Copying a backup into a folder.

use super::manifest::{Entry, Manifest};
use super::session::{BackupFile, BackupPlan};
use super::{ManifestError, target};
use crate::handle::Handle;
use bytes::Bytes;
use highwater_base::Digest;
use highwater_disk::Disk;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Where the bytes of a backup come from.
pub trait Source {
    /// Reads up to `length` bytes of a file at `offset`; fewer only at its end.
    /// # Errors
    /// A message for the user.
    fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, String>;

    /// The digest of a file.
    /// # Errors
    /// A message for the user.
    fn digest(&self, path: &str) -> Result<Digest, String>;
}

/// A node of this process, as a source.
#[derive(Debug)]
pub struct Local<'a> {
    /// The node.
    pub handle: &'a Handle,
    /// The backup's id.
    pub id: &'a str,
}

impl Source for Local<'_> {
    fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, String> {
        self.handle.read_backup(self.id, path, offset, length).map_err(|error| error.to_string())
    }

    fn digest(&self, path: &str) -> Result<Digest, String> {
        self.handle.digest_backup(self.id, path).map_err(|error| error.to_string())
    }
}

/// Why copying a backup failed. The partial copy has no manifest, so it cannot be restored.
#[derive(Debug, Error)]
pub enum CopyError {
    /// The target folder is not empty.
    #[error("{} is not empty; choose a new directory for the backup", .0.display())]
    NotEmpty(PathBuf),
    /// The earlier backup cannot be used.
    #[error("the earlier backup cannot be used: {0}")]
    Since(ManifestError),
    /// The source failed.
    #[error("cannot read {path} from the server: {why}")]
    Source {
        /// The file.
        path: String,
        /// Its reason.
        why: String,
    },
    /// A file was truncated.
    #[error("the download of {0} was truncated; retry the backup")]
    Short(String),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

/// A backup that was copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    /// What it consists of.
    pub manifest: Manifest,
    /// Bytes that came from the source.
    pub copied_bytes: u64,
    /// Bytes of files that were hard-linked from an earlier backup.
    pub shared_bytes: u64,
}

struct Copier<'a> {
    source: &'a dyn Source,
    disk: &'a dyn Disk,
    to: &'a Path,
    since: Option<(&'a Path, Manifest)>,
    progress: &'a mut dyn FnMut(u64),
    done: Copied,
}

/// Copies a backup into the empty or new folder `to`. Files that the backup in `since` also has are hard-linked, so
/// either backup can be deleted without affecting the other.
///
/// `progress` receives the number of bytes done. The manifest is written last.
/// # Errors
/// [`CopyError`].
/// # Panics
/// If a bug has left a file or a byte out.
pub fn copy(
    plan: &BackupPlan,
    source: &dyn Source,
    disk: &dyn Disk,
    to: &Path,
    since: Option<&Path>,
    progress: &mut dyn FnMut(u64),
) -> Result<Copied, CopyError> {
    let failed = |path, error| CopyError::Io { path, error };
    if !target::is_vacant(disk, to).map_err(|error| failed(to.to_owned(), error))? {
        return Err(CopyError::NotEmpty(to.to_owned()));
    }
    let since = since.map(|path| Manifest::read(disk, path).map(|manifest| (path, manifest))).transpose();
    let since = since.map_err(CopyError::Since)?;
    let manifest = Manifest {
        cluster_id: plan.cluster_id.clone(),
        node: plan.node,
        groups: plan.groups,
        began_ms: plan.began_ms,
        absent: plan.absent.clone(),
        files: Vec::with_capacity(plan.files.len()),
    };
    let done = Copied { manifest, copied_bytes: 0, shared_bytes: 0 };
    let mut copier = Copier { source, disk, to, since, progress, done };
    let paths = plan.files.iter().map(|file| to.join(&file.path));
    target::in_folders(disk, paths, failed, || plan.files.iter().try_for_each(|file| copier.file(file)))?;
    let done = copier.done;
    // The manifest declares the backup complete.
    let listed = done.manifest.files.iter().map(|entry| (&entry.path, entry.bytes));
    assert!(
        listed.eq(plan.files.iter().map(|file| (&file.path, file.bytes))),
        "a manifest lists every file of its plan"
    );
    assert_eq!(done.copied_bytes + done.shared_bytes, done.manifest.bytes(), "every byte was copied or linked");
    done.manifest.write(disk, to).map_err(|error| failed(to.to_owned(), error))?;
    Ok(done)
}

impl Copier<'_> {
    fn file(&mut self, file: &BackupFile) -> Result<(), CopyError> {
        let digest = match self.link_unchanged(file)? {
            Some(digest) => {
                self.done.shared_bytes += file.bytes;
                digest
            }
            None => {
                let digest = self.fetch(file)?;
                self.done.copied_bytes += file.bytes;
                digest
            }
        };
        self.done.manifest.files.push(Entry { path: file.path.clone(), bytes: file.bytes, digest });
        (self.progress)(self.done.copied_bytes + self.done.shared_bytes);
        Ok(())
    }

    /// Hard-links a file from the earlier backup if it matches the source. Returns `None` if it differs or linking
    /// fails.
    fn link_unchanged(&self, file: &BackupFile) -> Result<Option<Digest>, CopyError> {
        let Some((folder, manifest)) = &self.since else { return Ok(None) };
        let Some(before) = manifest.file(&file.path).filter(|before| before.bytes == file.bytes) else {
            return Ok(None);
        };
        let why = |why| CopyError::Source { path: file.path.clone(), why };
        // Name and length are not enough: a restored directory may have reused the file number.
        if self.source.digest(&file.path).map_err(why)? != before.digest {
            return Ok(None);
        }
        let linked = self.disk.link(&folder.join(&file.path), &self.to.join(&file.path));
        Ok(linked.is_ok().then_some(before.digest))
    }

    fn fetch(&mut self, file: &BackupFile) -> Result<Digest, CopyError> {
        let path = self.to.join(&file.path);
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => CopyError::Short(file.path.clone()),
            _ => CopyError::Io { path: path.clone(), error },
        };
        let mut hasher = blake3::Hasher::new();
        let before = self.done.copied_bytes + self.done.shared_bytes;
        target::write_file(self.disk, &path, file.bytes, failed, |offset, length| {
            let read = self.source.read(&file.path, offset, length);
            let bytes = read.map_err(|why| CopyError::Source { path: file.path.clone(), why })?;
            hasher.update(&bytes);
            (self.progress)(before + offset + bytes.len() as u64);
            Ok(bytes)
        })?;
        assert_eq!(hasher.count(), file.bytes, "a digest covers the whole file");
        Ok(Digest(*hasher.finalize().as_bytes()))
    }
}
