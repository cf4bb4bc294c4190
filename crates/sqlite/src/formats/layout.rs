//! The paths of the files that belong to a bound (replicated) database.

use crate::formats::types::LogPosition;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// A captured `app.db` replicates through its mirror, the bound database `app.db-capture/mirror`.
pub(crate) const CAPTURE_SUFFIX: &str = "-capture";
pub(crate) const MIRROR: &str = "mirror";
const FOLDER_SUFFIX: &str = "-highwater";
/// For a name that leaves room for SQLite's `-journal`, but not for the usual suffix.
const SHORT_FOLDER_SUFFIX: &str = "-hw";
const NAME_BYTES_MAX: usize = 255;

/// The captured database whose mirror has this path.
pub(crate) fn captured_by(mirror: &Path) -> Option<&Path> {
    let folder = mirror.parent().filter(|_| mirror.ends_with(MIRROR))?;
    folder.as_os_str().as_bytes().strip_suffix(CAPTURE_SUFFIX.as_bytes()).map(|path| OsStr::from_bytes(path).as_ref())
}

/// The paths of one database: `app.db` and the folder `app.db-highwater/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The database file, symbolic links resolved.
    pub database: PathBuf,
    /// The folder beside it.
    pub folder: PathBuf,
    /// The folder of log segments.
    pub log: PathBuf,
    /// The metadata file. The database is bound once it exists.
    pub meta: PathBuf,
    /// `meta` before its first rename.
    pub meta_new: PathBuf,
    /// The lock file with the owner's process id.
    pub lock: PathBuf,
    /// SQLite's `-wal`, as unsynced scratch.
    pub wal: PathBuf,
    /// A database file before its rename to `database`.
    pub database_new: PathBuf,
    /// A record too large for memory, during a restore.
    pub record_new: PathBuf,
    /// The published status, as JSON.
    pub status: PathBuf,
    /// The status file before its rename.
    pub status_new: PathBuf,
}

impl Layout {
    /// The paths that belong to the database at `path`; symbolic links are resolved first, so that two names of one
    /// file have one folder.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        let database = resolve(path);
        let name_bytes = database.file_name().map_or(0, OsStr::len);
        let has_room = name_bytes + FOLDER_SUFFIX.len() <= NAME_BYTES_MAX;
        let folder = with_suffix(&database, if has_room { FOLDER_SUFFIX } else { SHORT_FOLDER_SUFFIX });
        Self {
            log: folder.join("log"),
            meta: folder.join("meta"),
            meta_new: folder.join("meta.new"),
            lock: folder.join("lock"),
            wal: folder.join("wal"),
            database_new: folder.join("database.new"),
            record_new: folder.join("record.new"),
            status: folder.join("status.json"),
            status_new: folder.join("status.json.new"),
            folder,
            database,
        }
    }

    /// The memory that the database's processes share.
    pub(crate) fn shared(&self) -> PathBuf {
        self.folder.join("shm")
    }

    /// The owner's settings, as JSON.
    pub(crate) fn settings(&self) -> PathBuf {
        self.folder.join("settings.json")
    }

    /// The file's role, as JSON.
    pub(crate) fn role(&self) -> PathBuf {
        self.folder.join("role.json")
    }

    /// Exists from when a command finds the stream damaged until a snapshot has repaired it.
    pub(crate) fn damage_mark(&self) -> PathBuf {
        self.folder.join("damaged")
    }

    /// The result of the last snapshot attempt, as JSON.
    pub(crate) fn snapshot_state(&self) -> PathBuf {
        self.folder.join("snapshot.json")
    }

    /// The path for which a snapshot or a replica rebuilds its working copy.
    pub(crate) fn snapshot_copy(&self) -> PathBuf {
        self.folder.join("copy")
    }

    /// The outbox relay's state.
    pub(crate) fn outbox(&self) -> PathBuf {
        self.folder.join("outbox")
    }

    /// The directory of database files that were set aside.
    pub(crate) fn lost(&self) -> PathBuf {
        self.folder.join("lost")
    }

    /// The stream bytes that an unfinished restore has downloaded.
    pub(crate) fn download(&self) -> PathBuf {
        self.folder.join("download.new")
    }

    /// The downloaded part of a commit that is not complete yet.
    pub(crate) fn incoming(&self) -> PathBuf {
        self.folder.join("incoming")
    }

    /// What the server last said about the database's copies, as JSON.
    pub(crate) fn copies(&self) -> PathBuf {
        self.folder.join("copies.json")
    }

    /// Where a standby resumes reading, as JSON.
    pub(crate) fn resume(&self) -> PathBuf {
        self.folder.join("resume.json")
    }

    /// The segment that starts at `position`.
    #[must_use]
    pub fn segment(&self, position: LogPosition) -> PathBuf {
        self.log.join(format!("{position}.log"))
    }

    /// The file stock SQLite keeps beside the database: `-journal`, `-wal` or `-shm`.
    #[must_use]
    pub fn sidecar(&self, suffix: &str) -> PathBuf {
        with_suffix(&self.database, suffix)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `sidecar`"]
    #[must_use]
    pub fn beside(&self, suffix: &str) -> PathBuf {
        self.sidecar(suffix)
    }

    /// The directory that holds the database.
    #[must_use]
    pub fn parent(&self) -> PathBuf {
        self.database.parent().map(Path::to_path_buf).unwrap_or_default()
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path.as_os_str());
    name.push(suffix);
    name.into()
}

/// The real path of a file that may not exist yet; as given where nothing of it exists.
fn resolve(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    // SQLite creates the target of a dangling link. The limit, Linux's own, ends a cycle.
    let follow = |link: &PathBuf| link.read_link().ok().map(|target| link.with_file_name(target));
    let path = std::iter::successors(Some(path.to_owned()), follow).take(40).last().unwrap_or_default();
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match (parent.canonicalize(), path.file_name()) {
        (Ok(real), Some(name)) => real.join(name),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_names_of_one_file_have_one_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        let real = folder.path().join("real.db");
        std::fs::write(&real, b"").expect("write");
        let link = folder.path().join("link.db");
        std::os::unix::fs::symlink(&real, &link).expect("link");
        assert_eq!(Layout::of(&link), Layout::of(&real));
        let new = folder.path().join(".").join("new.db");
        assert_eq!(Layout::of(&new).folder, Layout::of(&folder.path().join("new.db")).folder);
    }

    #[test]
    fn segments_sort_by_their_position() {
        let layout = Layout::of(Path::new("/nowhere/app.db"));
        assert_eq!(layout.segment(LogPosition(7)), layout.log.join("00000000000000000007.log"));
        assert_eq!(layout.sidecar("-wal"), Path::new("/nowhere/app.db-wal"));
    }
}
