//! Opens one of a database's files in a way that cannot write it.

use super::interface::{Handle, Part};
use super::os::{Access, Identity, LockFile, Version, if_found};
use highwater_disk::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) fn path_of(database: &Path, part: Part) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(part.suffix());
    path.into()
}

pub(super) fn open_part(database: &Path, part: Part) -> io::Result<Option<Arc<dyn Handle>>> {
    let path = path_of(database, part);
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let Some(file) = if_found(LockFile::open_to_read(&path)).map_err(named)? else { return Ok(None) };
    let found = file.0.metadata()?;
    Ok(found.is_file().then(|| Arc::new(ReadOnly { file, id: Identity::of(&found) }) as _))
}

struct ReadOnly {
    file: LockFile,
    id: Identity,
}

impl Handle for ReadOnly {
    fn id(&self) -> Identity {
        self.id
    }

    fn version(&self) -> io::Result<Version> {
        Ok(Version::of(&self.file.0.metadata()?))
    }

    fn other_lock(&self, bytes: Range<u64>) -> io::Result<Access> {
        self.file.other_lock(bytes)
    }

    fn try_share(&self, bytes: Range<u64>) -> io::Result<bool> {
        self.file.try_lock(Access::Shared, bytes)
    }

    fn share(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.lock(Access::Shared, bytes)
    }

    fn unlock(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.lock(Access::Unlocked, bytes)
    }

    fn is_deleted(&self) -> bool {
        self.file.0.metadata().map_or(true, |file| file.nlink() == 0)
    }

    fn is_open_for_writing(&self) -> Option<bool> {
        self.file.is_open_for_writing()
    }

    fn path(&self) -> Option<PathBuf> {
        std::fs::read_link(format!("/proc/self/fd/{}", self.file.0.as_raw_fd())).ok()
    }
}

impl File for ReadOnly {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.file.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => done += read?,
            }
        }
        Ok(done)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.0.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.0.sync_all()
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Err(ErrorKind::Unsupported.into())
    }
}
