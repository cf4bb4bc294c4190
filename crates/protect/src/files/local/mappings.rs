//! Finds the files that a process can write through a shared mapping, or with Linux AIO. No event shows such a write.

use super::descriptors;
use super::disk::Disk;
use crate::files::name::Name;
use crate::platform::inspect;
use crate::tree::classify::has_stream;
use crate::tree::exclude::is_excluded;
use crate::tree::files::OsFiles;
use highwater_client::code::Code;
use highwater_sqlite::capture::Condition;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// What `io_setup` maps. Such writes land after the file's time is set, so that does not show them either.
const AIO_RING: &str = "/[aio] (deleted)";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mapping {
    pub inode: u64,
    /// In another container, only its end is the path that `protect` sees.
    pub path: PathBuf,
}

pub(crate) fn scan() -> BTreeSet<Mapping> {
    let mut found = BTreeSet::new();
    for process in descriptors::processes() {
        let maps = inspect(&process, || std::fs::read(process.join("maps")).unwrap_or_default());
        let mappings = Vec::from_iter(parse(&maps));
        if mappings.iter().any(|mapping| mapping.path == Path::new(AIO_RING)) {
            let files = descriptors::writable(&process).into_iter().filter(|it| !it.is_output && holds_data(&it.path));
            found.extend(files.map(|file| Mapping { inode: file.inode, path: file.path }));
        }
        found.extend(mappings);
    }
    found
}

/// Source: proc_pid_maps(5).
pub(crate) fn parse(maps: &[u8]) -> impl Iterator<Item = Mapping> {
    maps.split(|byte| *byte == b'\n').filter_map(writable_file)
}

fn writable_file(line: &[u8]) -> Option<Mapping> {
    let mut fields = line.split(|byte| *byte == b' ');
    let [_, b'w', _, b's'] = fields.nth(1)? else { return None };
    let inode = str::from_utf8(fields.nth(2)?).ok()?.parse().ok()?;
    let path = PathBuf::from(OsStr::from_bytes(&line[line.iter().position(|byte| *byte == b'/')?..]));
    holds_data(&path).then_some(Mapping { inode, path })
}

/// Processes coordinate through the other files, and rebuild them after a crash.
pub(crate) fn holds_data(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // As in `lock.mdb` and `data.mdb-lock`, but not in `door_lock_events.mdb`.
    let words = [name.split('.').next(), name.rsplit(['.', '-']).next()];
    let is_lock = words.into_iter().flatten().any(|word| word.eq_ignore_ascii_case("lock") || word == "lck");
    !is_lock && !name.ends_with("-shm")
}

/// Scans now, so that no verdict relies on an earlier scan. Files that match `logs` may lag.
pub(crate) fn check(disk: &Disk, logs: &[String]) -> Option<Condition> {
    let name_of = |Mapping { inode, path }| {
        let mut ends = path.ancestors().filter_map(|folder| Name::within(folder, &path));
        ends.find(|name| disk.stat(name).is_ok_and(|stat| stat.is_some_and(|stat| stat.stamp.inode == inode)))
    };
    let is_awaited =
        |name: &Name| !is_excluded(logs, name.path()) && !has_stream(&OsFiles::default(), &disk.path(name));
    scan().into_iter().filter_map(name_of).find(is_awaited).as_ref().map(condition)
}

pub(crate) fn condition(name: &Name) -> Condition {
    let text = format!(
        "{name} can be written through a memory mapping or Linux AIO, which the gate cannot see. Turn that off in the \
         program (in MySQL and MariaDB, with innodb_use_native_aio=0), accept the lag with --files-log, or use --exclude"
    );
    Condition::coded(Code::FilesMapped, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_usual_names_of_lock_files_hold_no_data() {
        for name in ["lock.mdb", "data.mdb-lock", "mdbx.lck", "default.realm.lock", "LOCK", "app.db-shm"] {
            assert!(!holds_data(Path::new(name)), "{name}");
        }
        for name in ["data.mdb", "smart_lock_events.mdb", "lock_events.mdb", "door-lock.mdb", "door_lock", "block"] {
            assert!(holds_data(Path::new(name)), "{name}");
        }
    }
}
