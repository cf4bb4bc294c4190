//! Gives the files in a database's folder the owner and mode of the database, as SQLite does for its `-wal`.

use highwater_disk::{Disk, File, OpenMode, OsDisk};
use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::Arc;

/// The operating system's disk, for bound databases.
#[derive(Debug, Clone, Copy, Default)]
pub struct DatabaseDisk(OsDisk);

/// The folder of a database whose name is too long for `-highwater` ends with `-hw`, and has at least this length.
const SHORTENED_NAME_BYTES_MIN: usize = 249;

/// The database whose folder is, or contains, `path`. Capture's private folder stands in for a database that may still
/// have to be restored, so that a restore by root leaves nothing there that its owner cannot open.
fn database_of(path: &Path) -> Option<Metadata> {
    path.ancestors().find_map(|folder| {
        let name = folder.as_os_str().as_bytes();
        if name.ends_with(b"-capture") {
            return fs::metadata(folder).ok().filter(|folder| folder.is_dir() && folder.mode() & 0o077 == 0);
        }
        let is_shortened = folder.file_name()?.len() >= SHORTENED_NAME_BYTES_MIN;
        let database = name.strip_suffix(b"-highwater").or(name.strip_suffix(b"-hw").filter(|_| is_shortened))?;
        fs::metadata(OsStr::from_bytes(database)).ok().filter(Metadata::is_file)
    })
}

/// The capture directory of the mirror whose folder is, or contains, `path`.
fn capture_folder_of(path: &Path) -> Option<&Path> {
    let is_mirrors = |folder: &&Path| folder.as_os_str().as_bytes().ends_with(b"-capture/mirror-highwater");
    path.ancestors().find(is_mirrors)?.parent()
}

/// The widest mode that grants no more access to `entry` than to the database.
fn mode_for(entry: &Metadata, database: &Metadata) -> u32 {
    let mut mode = database.mode() & 0o666 | 0o600;
    if entry.gid() != database.gid() {
        mode = mode & 0o606 | (mode & 0o006) << 3;
    }
    if entry.is_dir() { mode | (mode & 0o444) >> 2 | entry.mode() & 0o2000 } else { mode }
}

/// Copies the database's owner and mode to a new entry. Only root can change a file's owner, and some file systems have
/// no modes. The entry then stays private to its creator.
pub(crate) fn inherit(created: &fs::File, database: &Metadata) -> io::Result<()> {
    let user = Some(database.uid());
    let group = Some(database.gid());
    drop(fchown(created, user, group).or_else(|_| fchown(created, None, group)));
    drop(created.set_permissions(Permissions::from_mode(mode_for(&created.metadata()?, database))));
    Ok(())
}

fn open_directory(path: &Path) -> io::Result<fs::File> {
    fs::File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
}

/// Closes a folder to users who have lost access to its database since the folder was created.
fn restrict(folder: &Path, database: &Metadata) -> io::Result<()> {
    let folder = open_directory(folder)?;
    let found = folder.metadata()?;
    match found.mode() & 0o077 & !mode_for(&found, database) {
        0 => Ok(()),
        excess => folder.set_permissions(Permissions::from_mode(found.mode() & !excess)),
    }
}

impl Disk for DatabaseDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        super::stdio::reserve();
        let creates = matches!(mode, OpenMode::Create | OpenMode::CreateNew);
        let Some((folder, database)) =
            path.parent().filter(|_| creates).and_then(|folder| Some((folder, database_of(folder)?)))
        else {
            return self.0.open(path, mode);
        };
        // Only the folder's owner may change its mode. For other users this fails, and the owner's next open applies
        // it.
        drop(restrict(folder, &database));
        match fs::File::options().write(true).create_new(true).mode(0o600).open(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && mode == OpenMode::Create => {}
            created => inherit(&created?, &database)?,
        }
        self.0.open(path, OpenMode::Write)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        // Creating a missing capture directory would bring back the folder that its program has just deleted.
        if let Some(folder) = capture_folder_of(path) {
            fs::metadata(folder)?;
        }
        let Some((database, parent)) = database_of(path).zip(path.parent()) else {
            return self.0.create_directory(path);
        };
        if !parent.is_dir() {
            self.create_directory(parent)?;
        }
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(_) if path.is_dir() => Ok(()),
            created => created.and_then(|()| inherit(&open_directory(path)?, &database)),
        }
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.0.sync_directory(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.0.remove_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }
}
