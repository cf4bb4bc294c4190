//! Finds the files that a process can write through a shared mapping. No event shows such a write.

use super::disk::Disk;
use crate::files::name::Name;
use crate::tree::classify::has_stream;
use crate::tree::exclude::is_excluded;
use crate::tree::files::OsFiles;
use highwater_client::code::Code;
use highwater_sqlite::capture::Condition;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mapping {
    pub inode: u64,
    /// In another container, only its end is the path that `protect` sees.
    pub path: PathBuf,
}

pub(crate) fn scan() -> BTreeSet<Mapping> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter(|entry| entry.file_name().as_bytes().iter().all(u8::is_ascii_digit));
    let mut found = BTreeSet::new();
    for maps in processes.filter_map(|process| std::fs::read(process.path().join("maps")).ok()) {
        found.extend(parse(&maps));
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
    let name = path.file_name()?.to_string_lossy();
    // Processes coordinate through these, and rebuild them after a crash.
    let is_lock = name.split(['.', '-', '_']).any(|word| word.eq_ignore_ascii_case("lock") || word == "lck");
    (!is_lock && !name.ends_with("-shm")).then_some(Mapping { inode, path })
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
        "{name} can be written through a memory mapping, which the gate cannot see. Turn that off in the program, accept \
         the lag with --files-log, or use --exclude"
    );
    Condition::coded(Code::FilesMapped, text)
}
