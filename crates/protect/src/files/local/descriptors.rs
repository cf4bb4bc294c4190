//! Finds the files that other processes have open for writing.

use crate::platform::inspect;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const LAST_STANDARD_STREAM: u32 = 2;

pub(crate) struct Descriptor {
    pub inode: u64,
    pub path: PathBuf,
    /// It only appends, or is a standard stream.
    pub is_output: bool,
}

/// The folder in `/proc` of each process but this one.
pub(crate) fn processes() -> impl Iterator<Item = PathBuf> {
    let own = fs::canonicalize("/proc/self").ok();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbered = entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    numbered.map(|entry| entry.path()).filter(move |path| Some(path) != own.as_ref())
}

/// Whether `/proc` shows no process but this one and its ancestors, as in a container of its own.
pub(crate) fn is_alone() -> bool {
    let parent_of = |process: &PathBuf| {
        let status = fs::read(process.join("status")).ok()?;
        let parent =
            String::from_utf8_lossy(&status).lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned();
        Some(Path::new("/proc").join(parent))
    };
    let ancestors = Vec::from_iter(std::iter::successors(Some(PathBuf::from("/proc/self")), parent_of));
    processes().all(|process| ancestors.contains(&process))
}

pub(crate) fn writable(process: &Path) -> Vec<Descriptor> {
    let describe = |link: fs::DirEntry| {
        let number: u32 = link.file_name().to_str()?.parse().ok()?;
        let path = link.path().read_link().ok().filter(|path| path.is_absolute())?;
        let (flags, inode) = parse(&fs::read(process.join("fdinfo").join(link.file_name())).ok()?)?;
        if flags & (libc::O_WRONLY | libc::O_RDWR) == 0 {
            return None;
        }
        // Only Linux before 5.14 needs this call, which waits for a mount that hangs.
        let inode = inode.or_else(|| Some(link.path().metadata().ok()?.ino()))?;
        Some(Descriptor { inode, path, is_output: flags & libc::O_APPEND != 0 || number <= LAST_STANDARD_STREAM })
    };
    inspect(process, || process.join("fd").read_dir().into_iter().flatten().flatten().filter_map(describe).collect())
}

/// Returns the flags and the inode. Source: proc_pid_fdinfo(5).
pub(crate) fn parse(info: &[u8]) -> Option<(i32, Option<u64>)> {
    let info = str::from_utf8(info).ok()?;
    let field = |name: &str| info.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    Some((i32::from_str_radix(field("flags:")?, 8).ok()?, field("ino:").and_then(|inode| inode.parse().ok())))
}
