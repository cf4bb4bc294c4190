//! The file system as the walker sees it. The simulation has one in memory.

use crate::platform::{Change, Watch, Watcher};
use highwater_sqlite::capture::{UnfinishedCopy, has_copier, has_writer, may_have_transaction};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    Directory,
    Link,
    /// A socket, a pipe or a device.
    Special,
}

/// The start of a file, and its length after that was read.
pub(crate) struct Head {
    pub bytes: Vec<u8>,
    pub file_bytes: u64,
}

pub(crate) trait Files {
    /// It does not follow a link.
    fn kind(&self, path: &Path) -> io::Result<Kind>;
    fn entries(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    fn head(&self, file: &Path, bytes: usize) -> io::Result<Head>;
    /// It needs no right to read the file.
    fn length(&self, file: &Path) -> io::Result<u64>;
    fn resolve(&self, link: &Path) -> io::Result<PathBuf>;
    fn has_hard_links(&self, file: &Path) -> bool;
    fn is_writable(&self, directory: &Path) -> bool;
    /// The device and the inode.
    fn identity(&self, path: &Path) -> Option<(u64, u64)>;
    /// Tells a file from a deleted one that had its inode. `None` if the file system does not record it.
    fn created_at(&self, path: &Path) -> Option<SystemTime>;
    /// See [`UnfinishedCopy::find`].
    fn find_unfinished(&self, file: &Path, earlier: Option<UnfinishedCopy>) -> Option<UnfinishedCopy>;
    /// Whether a process is known to write the database as SQLite would not.
    fn has_copier(&self, file: &Path) -> bool;
    fn has_writer(&self, file: &Path) -> bool;
    fn may_have_transaction(&self, file: &Path) -> bool;
    fn watch(&mut self, path: &Path, watch: Watch) -> io::Result<()>;
    /// The watched paths that have changed since the last call. `None` if any may have.
    fn changed(&mut self) -> io::Result<Option<BTreeSet<PathBuf>>>;
    /// The files that were opened, as of that call. No later change to them is reported until they are watched again.
    fn take_opened(&mut self) -> BTreeSet<PathBuf>;
    /// The events of that call that folders have reported, in order.
    fn take_changes(&mut self) -> Vec<(PathBuf, Change)>;
    /// Whether [`Self::changed`] is certain to find nothing.
    fn is_quiet(&self) -> bool;

    fn exists(&self, path: &Path) -> bool {
        self.kind(path).is_ok()
    }
}

/// The operating system's files. Without a watcher, they are only walked.
#[derive(Default)]
pub(crate) struct OsFiles(pub Option<Watcher>);

impl Files for OsFiles {
    fn kind(&self, path: &Path) -> io::Result<Kind> {
        Ok(match path.symlink_metadata()?.file_type() {
            kind if kind.is_file() => Kind::File,
            kind if kind.is_dir() => Kind::Directory,
            kind if kind.is_symlink() => Kind::Link,
            _ => Kind::Special,
        })
    }

    fn entries(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        directory.read_dir()?.map(|entry| Ok(entry?.path())).collect()
    }

    fn head(&self, path: &Path, bytes_max: usize) -> io::Result<Head> {
        // A pipe may have taken its place, and opening that must not wait for its writer.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        if !file.metadata()?.is_file() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut bytes = Vec::with_capacity(bytes_max);
        (&file).take(bytes_max as u64).read_to_end(&mut bytes)?;
        Ok(Head { bytes, file_bytes: file.metadata()?.len() })
    }

    fn length(&self, file: &Path) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn resolve(&self, link: &Path) -> io::Result<PathBuf> {
        link.canonicalize()
    }

    fn is_writable(&self, directory: &Path) -> bool {
        !matches!(accessat(CWD, directory, Access::WRITE_OK, AtFlags::EACCESS), Err(Errno::ACCESS | Errno::ROFS))
    }

    fn has_hard_links(&self, file: &Path) -> bool {
        file.metadata().is_ok_and(|file| file.nlink() > 1)
    }

    fn identity(&self, path: &Path) -> Option<(u64, u64)> {
        path.metadata().ok().map(|found| (found.dev(), found.ino()))
    }

    fn created_at(&self, path: &Path) -> Option<SystemTime> {
        path.metadata().and_then(|found| found.created()).ok()
    }

    fn find_unfinished(&self, file: &Path, earlier: Option<UnfinishedCopy>) -> Option<UnfinishedCopy> {
        UnfinishedCopy::find(file, earlier)
    }

    fn has_copier(&self, file: &Path) -> bool {
        has_copier(file)
    }

    fn has_writer(&self, file: &Path) -> bool {
        has_writer(file)
    }

    fn may_have_transaction(&self, file: &Path) -> bool {
        may_have_transaction(file)
    }

    fn watch(&mut self, path: &Path, watch: Watch) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |watcher| watcher.watch(path, watch))
    }

    fn changed(&mut self) -> io::Result<Option<BTreeSet<PathBuf>>> {
        self.0.as_mut().map_or(Ok(None), Watcher::changed)
    }

    fn take_opened(&mut self) -> BTreeSet<PathBuf> {
        self.0.as_mut().map(Watcher::take_opened).unwrap_or_default()
    }

    fn take_changes(&mut self) -> Vec<(PathBuf, Change)> {
        self.0.as_mut().map(Watcher::take_changes).unwrap_or_default()
    }

    fn is_quiet(&self) -> bool {
        self.0.as_ref().is_some_and(Watcher::is_quiet)
    }
}
