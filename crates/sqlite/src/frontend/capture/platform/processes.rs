//! Finds out from `/proc` which files other processes have open.
//!
//! It cannot see other containers, other users' processes unless it runs as root, or anything on macOS. So finding a
//! process is evidence, and finding none is not.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// At least since this version, SQLite's `unixOpen` passes `O_NOFOLLOW` for every file.
const VERSION_WITH_NOFOLLOW: u32 = 3_040_000;

/// How a descriptor was opened, and how far it has come. Source: `proc_pid_fdinfo(5)`.
struct Usage {
    flags: i32,
    position: u64,
}

/// A file that a process has open.
struct Descriptor {
    /// Its entry in `/proc`.
    link: PathBuf,
    /// Its path as that process knows it.
    path: PathBuf,
}

impl Descriptor {
    /// The name is compared first, because examining every open file can hang on a network file system.
    fn is(&self, name: Option<&OsStr>, file: &Metadata) -> bool {
        let is_same = |open: Metadata| (open.dev(), open.ino()) == (file.dev(), file.ino());
        self.path.file_name() == name && self.link.metadata().is_ok_and(is_same)
    }

    fn usage(&self) -> Option<Usage> {
        const OCTAL: u32 = 8;
        let text =
            fs::read_to_string(self.link.parent()?.with_file_name("fdinfo").join(self.link.file_name()?)).ok()?;
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        Some(Usage {
            flags: i32::from_str_radix(field("flags:")?, OCTAL).ok()?,
            position: field("pos:")?.parse().ok()?,
        })
    }

    fn is_database(&self) -> bool {
        let mut magic = [0; 16];
        let open = || fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&self.link);
        // Reading a pseudo file can consume its content, and such a file has no size.
        self.link.metadata().is_ok_and(|file| file.is_file() && file.len() >= 512)
            && open().and_then(|mut file| file.read_exact(&mut magic)).is_ok()
            && magic == *b"SQLite format 3\0"
    }
}

fn others() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|id| *id != std::process::id())
        .collect()
}

fn descriptors(process: u32) -> Vec<Descriptor> {
    let entries = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Some(Descriptor { path: entry.path().read_link().ok()?, link: entry.path() }));
    all.filter(|descriptor| descriptor.path.is_absolute()).collect()
}

/// The processes that have `path` open, but not `without`.
fn find_user(path: &Path, without: Option<&Path>) -> Option<u32> {
    let has = |open: &[Descriptor], path: &Path| {
        path.metadata().is_ok_and(|file| open.iter().any(|descriptor| descriptor.is(path.file_name(), &file)))
    };
    others().into_iter().find(|process| {
        let open = descriptors(*process);
        has(&open, path) && !without.is_some_and(|without| has(&open, without))
    })
}

/// A process that has the `-wal` open without the wal-index.
pub(crate) fn unlocked_user(wal: &Path, shm: &Path) -> Option<u32> {
    // SQLite opens and closes the two one after the other, so one sighting is not enough.
    let process = find_user(wal, Some(shm))?;
    std::thread::sleep(std::time::Duration::from_millis(5));
    find_user(wal, Some(shm)).filter(|again| *again == process)
}

pub(crate) fn is_open(path: &Path) -> bool {
    find_user(path, None).is_some()
}

/// Whether one process has `log` open, and `database` for writing.
pub(crate) fn has_writer_with_log(database: &Path, log: &Path) -> bool {
    let (Ok(database_file), Ok(log_file)) = (database.metadata(), log.metadata()) else { return false };
    let writes = |open: &Descriptor| open.usage().is_some_and(|usage| usage.flags & libc::O_ACCMODE == libc::O_RDWR);
    others().into_iter().map(descriptors).any(|all| {
        all.iter().any(|open| open.is(log.file_name(), &log_file))
            && all.iter().any(|open| open.is(database.file_name(), &database_file) && writes(open))
    })
}

/// Whether a process is copying over the database, whose header names this version of SQLite.
pub(crate) fn has_copier(path: &Path, writer_version: u32) -> bool {
    usages(path).is_some_and(|(usages, file_bytes)| is_copy(&usages, file_bytes, writer_version))
}

/// The same if no connection has it open beside that process.
pub(crate) fn has_only_copiers(path: &Path, writer_version: u32) -> bool {
    let is_connection = |it: &Usage| it.flags & libc::O_ACCMODE == libc::O_RDWR && it.flags & libc::O_NOFOLLOW != 0;
    usages(path).is_some_and(|(usages, file_bytes)| {
        is_copy(&usages, file_bytes, writer_version) && !usages.iter().any(is_connection)
    })
}

/// Those of other processes, and the length of the file.
fn usages(path: &Path) -> Option<(Vec<Usage>, u64)> {
    let file = path.metadata().ok()?;
    let open = others().into_iter().flat_map(descriptors).filter(|open| open.is(path.file_name(), &file));
    Some((open.filter_map(|open| open.usage()).collect(), file.len()))
}

/// A connection that is taken for a copy would hold the gate until it closes, so any doubt means that there is none.
fn is_copy(usages: &[Usage], file_bytes: u64, writer_version: u32) -> bool {
    let opened = |mode| usages.iter().filter(move |usage| usage.flags & libc::O_ACCMODE == mode);
    // Drivers with a VFS of their own write at offsets, which leaves the position at zero.
    let is_midway = |usage: &Usage| usage.flags & libc::O_NOFOLLOW == 0 && (1..file_bytes).contains(&usage.position);
    let has_only_sequential_writers = opened(libc::O_RDWR).next().is_some() && opened(libc::O_RDWR).all(is_midway);
    opened(libc::O_WRONLY).next().is_some() || (writer_version >= VERSION_WITH_NOFOLLOW && has_only_sequential_writers)
}

fn parent_of(process: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

/// The processes that this one has started, directly or not.
pub(crate) fn descendants() -> Vec<u32> {
    let mut parents: BTreeMap<_, _> = others().into_iter().filter_map(|id| Some((id, parent_of(id)?))).collect();
    let mut found = Vec::new();
    let mut unvisited = vec![std::process::id()];
    while let Some(next) = unvisited.pop() {
        let children = Vec::from_iter(parents.extract_if(.., |_, parent| *parent == next).map(|(child, _)| child));
        unvisited.extend(&children);
        found.extend(children);
    }
    found
}

/// The SQLite databases that these processes have open, or else any other process.
pub(crate) fn open_databases(processes: &[u32]) -> BTreeSet<PathBuf> {
    let processes = if processes.is_empty() { others() } else { processes.to_vec() };
    processes.into_iter().flat_map(descriptors).filter(Descriptor::is_database).map(|open| open.path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_of_connection_is_taken_for_a_copy() {
        let at = |position| Usage { flags: libc::O_RDWR, position };
        let seeking_connection = || Usage { flags: libc::O_RDWR | libc::O_NOFOLLOW, position: 5 };
        assert!(is_copy(&[at(5)], 10, VERSION_WITH_NOFOLLOW));
        assert!(!is_copy(&[at(5)], 10, VERSION_WITH_NOFOLLOW - 1));
        for usages in [&[][..], &[at(0)], &[at(10)], &[seeking_connection()], &[at(5), seeking_connection()]] {
            assert!(!is_copy(usages, 10, VERSION_WITH_NOFOLLOW));
        }
    }
}
