//! The directory in which a takeover builds the PDS. A server refuses a new data directory that contains it.

use crate::exit::{self, Status};
use anyhow::{Context as _, Result, bail};
use highwater_disk::{OsDisk, create_directory_durably};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const NAME: &str = "pds.takeover-unfinished";
/// An entry in it which says that `pds` in the data directory is this takeover's.
const FINISHING: &str = "finishing";
/// A file in it with the fingerprint of what the last attempt read.
const SOURCE: &str = "source";

pub(super) struct WorkDirectory {
    data: PathBuf,
    lock: File,
}

/// Checks that a data directory has nothing but an unfinished takeover.
pub(super) fn check_new(data: &Path) -> Result<()> {
    if !data.try_exists()? {
        return Ok(());
    }
    let is_finishing = data.join(NAME).join(FINISHING).exists();
    for entry in fs::read_dir(data).with_context(|| format!("cannot open {}", data.display()))? {
        let name = entry?.file_name();
        let is_expected = name == "lost+found" || name == "lock" || name == NAME || name == "pds" && is_finishing;
        if !is_expected {
            bail!("{} already contains {name:?}; a takeover needs a new data directory", data.display());
        }
    }
    Ok(())
}

/// The real path of a directory that need not exist yet.
pub(super) fn resolve(path: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(path)?;
    if let Ok(real) = path.canonicalize() {
        return Ok(real);
    }
    let (parent, name) =
        path.parent().zip(path.file_name()).with_context(|| format!("cannot resolve {}", path.display()))?;
    Ok(resolve(parent)?.join(name))
}

fn remove(directory: &Path) -> std::io::Result<()> {
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
}

impl WorkDirectory {
    pub fn open(data: &Path) -> Result<Self> {
        let disk = OsDisk::private();
        create_directory_durably(&disk, &data.join(NAME))
            .with_context(|| format!("cannot create {}", data.display()))?;
        let work_directory = Self { data: data.to_owned(), lock: File::open(data)? };
        work_directory
            .lock
            .try_lock()
            .map_err(|_| exit::with(Status::Later, format!("another takeover is writing to {}", data.display())))?;
        // The last attempt stopped in the middle of `finish`.
        if data.join("pds").exists() {
            fs::rename(data.join("pds"), work_directory.pds())?;
        }
        remove(&work_directory.scratch())?;
        remove(&data.join(NAME).join(FINISHING))?;
        create_directory_durably(&disk, &work_directory.scratch())?;
        Ok(work_directory)
    }

    pub fn pds(&self) -> PathBuf {
        self.data.join(NAME).join("pds")
    }

    pub fn scratch(&self) -> PathBuf {
        self.data.join(NAME).join("scratch")
    }

    /// Keeps the work of an earlier attempt only if it read the same data.
    pub fn resume(&self, fingerprint: &str) -> Result<()> {
        let path = self.data.join(NAME).join(SOURCE);
        match fs::read(&path) {
            Ok(earlier) if earlier == fingerprint.as_bytes() => {
                eprintln!("resuming the earlier takeover");
                return Ok(());
            }
            Ok(_) => {
                eprintln!("the reference or the choice of accounts has changed, or blobs were left out; starting again")
            }
            Err(_) => {}
        }
        let disk = OsDisk::private();
        highwater_host::files::replace(&disk, &path, b"")?;
        remove(&self.pds())?;
        Ok(highwater_host::files::replace(&disk, &path, fingerprint.as_bytes())?)
    }

    /// Makes the next attempt start again.
    pub fn forbid_resume(&self) -> Result<()> {
        Ok(highwater_host::files::replace(&OsDisk::private(), &self.data.join(NAME).join(SOURCE), b"")?)
    }

    pub fn finish(self) -> Result<()> {
        create_directory_durably(&OsDisk::private(), &self.data.join(NAME).join(FINISHING))?;
        fs::rename(self.pds(), self.data.join("pds"))?;
        self.lock.sync_all()?;
        remove(&self.data.join(NAME))?;
        Ok(self.lock.sync_all()?)
    }
}
