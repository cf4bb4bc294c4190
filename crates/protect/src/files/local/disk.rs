//! Reads the paths that the catalog covers. It follows no symbolic link.

use super::spool::{Spooled, read_range};
use crate::files::entry::{Attributes, Content, Kind, Pinned, Stamp, Stat, hash, ranges};
use crate::files::name::{Name, TEMPORARY_PREFIX};
use crate::tree::classify::{CAPTURE_SUFFIX, bound_by, captured_by, is_captures_name, is_gone};
use crate::tree::exclude::Exclusions;
use crate::tree::files::OsFiles;
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

/// A file up to this size is read when it is examined, so that no later write reaches the cut.
const READ_AT_ONCE_BYTES: u64 = 64 << 10;
/// Paths between two lines of progress.
const PROGRESS_PATHS: usize = 50_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    pub root: PathBuf,
    pub excluded: Exclusions,
    /// The folders of other protected directories, and of buckets.
    pub foreign: BTreeSet<PathBuf>,
}

/// Every path of the directory.
#[derive(Default)]
pub(crate) struct Scan {
    pub paths: BTreeMap<Name, Stat>,
    /// Nothing is known of these, or of what they hold.
    pub unreadable: BTreeSet<Name>,
    /// The outermost paths that a pattern leaves out.
    pub excluded: Vec<Name>,
    /// What an interrupted restore has left.
    pub temporary: Vec<PathBuf>,
}

/// The contents of an examined file.
pub(crate) enum Pin {
    Bytes(Vec<u8>),
    Open(File),
    Spooled(Spooled),
}

fn nanoseconds(seconds: i64, fraction: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(fraction)
}

/// `None` for a socket, a pipe or a device.
pub(crate) fn stat_of(found: &Metadata) -> Option<Stat> {
    let kind = match found.file_type() {
        kind if kind.is_file() => Kind::File,
        kind if kind.is_dir() => Kind::Directory,
        kind if kind.is_symlink() => Kind::Link,
        _ => return None,
    };
    let modified_ns = nanoseconds(found.mtime(), found.mtime_nsec());
    let changed_ns = nanoseconds(found.ctime(), found.ctime_nsec());
    Some(Stat {
        kind,
        attributes: Attributes { mode: found.mode() & 0o7777, owner: found.uid(), group: found.gid(), modified_ns },
        stamp: Stamp { device: found.dev(), inode: found.ino(), bytes: found.len(), modified_ns, changed_ns },
    })
}

impl Disk {
    /// Leaves out a `file://` bucket that is inside the directory, because storing it would change it again.
    pub fn leave_out_bucket(&mut self, url: &str) {
        let Some(encoded) = url.strip_prefix("file://") else { return };
        let path = PathBuf::from(OsString::from_vec(percent_decode_str(encoded).collect()));
        // A new bucket may not have its folder yet.
        let real = path.ancestors().find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)));
        self.foreign.extend(real.filter(|folder| folder.starts_with(&self.root) && *folder != self.root));
    }

    pub fn path(&self, name: &Name) -> PathBuf {
        if name.is_root() { self.root.clone() } else { self.root.join(name.path()) }
    }

    /// Whether it is excluded, or belongs to Highwater or to the file system.
    pub fn ignores(&self, name: &Name) -> bool {
        name.belongs_to(|it| self.excluded.matches(&self.root, it.path()))
            || name.ancestors().any(|it| self.is_private(&it))
    }

    fn is_private(&self, name: &Name) -> bool {
        let (files, path) = (OsFiles::default(), self.path(name));
        let is_captures = || path.file_name().is_some_and(is_captures_name);
        // A program's own folder can have that name too.
        let has_only_captures =
            || path.read_dir().into_iter().flatten().flatten().all(|entry| is_captures_name(&entry.file_name()));
        let parent = name.parent().filter(|parent| parent.bytes().ends_with(CAPTURE_SUFFIX.as_bytes()));
        (path.ends_with("lost+found") && path.is_dir())
            || self.foreign.contains(&path)
            || bound_by(&files, &path).is_some()
            || (captured_by(&files, &path).is_some() && !path.is_file() && has_only_captures())
            || parent.is_some_and(|parent| is_captures() && captured_by(&files, &self.path(&parent)).is_some())
    }

    /// `None` if it is gone or ignored.
    pub fn stat(&self, name: &Name) -> io::Result<Option<Stat>> {
        match self.path(name).symlink_metadata() {
            Err(error) if is_gone(&error) => Ok(None),
            _ if self.ignores(name) => Ok(None),
            found => Ok(stat_of(&found?)),
        }
    }

    pub fn list(&self, folder: &Name, temporary: &mut Vec<PathBuf>) -> io::Result<Vec<Name>> {
        let mut names = Vec::new();
        for entry in self.path(folder).read_dir().map_err(as_changed)? {
            let entry = entry?;
            if entry.file_name().as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes()) {
                temporary.push(entry.path());
            }
            names.extend(folder.child(&entry.file_name()));
        }
        Ok(names)
    }

    /// `None` if the file system does not record it.
    pub fn created_ns(&self, name: &Name) -> Option<i64> {
        let created = self.path(name).symlink_metadata().ok()?.created().ok()?;
        created.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
    }

    pub fn read_link(&self, name: &Name) -> io::Result<Vec<u8>> {
        Ok(self.path(name).read_link().map_err(as_changed)?.into_os_string().into_vec())
    }

    pub fn open(&self, name: &Name) -> io::Result<(Stat, File)> {
        // A pipe may have taken its place, and opening that must not wait for its writer.
        let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(self.path(name));
        let file = opened.map_err(as_changed)?;
        let stat = stat_of(&file.metadata()?).filter(|stat| stat.kind == Kind::File);
        Ok((stat.ok_or(ErrorKind::NotFound)?, file))
    }

    /// Like [`Self::open`], but waits for an append that is under way. The kernel sets a file's time before its length,
    /// so an unfinished append would look like a write in place.
    pub fn open_after_append(&self, name: &Name) -> io::Result<(Stat, Pin)> {
        let (before, file) = self.open(name)?;
        // The seek waits for the writer's lock on most file systems, and the read on XFS. A failure costs one cut.
        _ = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(0));
        drop(file.read_at(&mut [0], 0));
        let grown = stat_of(&file.metadata()?).filter(|after| after.stamp.bytes > before.stamp.bytes);
        Ok((grown.unwrap_or(before), Pin::Open(file)))
    }

    pub fn pin(&self, name: &Name) -> io::Result<(Stat, Pin)> {
        let (stat, file) = self.open(name)?;
        let copy = if stat.stamp.bytes <= READ_AT_ONCE_BYTES { copy_if_steady(&file, stat.stamp.bytes)? } else { None };
        Ok((stat, copy.map_or(Pin::Open(file), Pin::Bytes)))
    }

    /// Reads the path, and compares it.
    pub fn holds(&self, name: &Name, stat: &Stat, content: &Content) -> io::Result<bool> {
        match content {
            _ if stat.kind != content.kind() => Ok(false),
            Content::Directory => Ok(true),
            Content::Link(target) => Ok(self.read_link(name)? == **target),
            _ if stat.stamp.bytes != content.bytes() => Ok(false),
            Content::Inline(bytes) => Ok(self.pin(name)?.1.read(0..stat.stamp.bytes)? == **bytes),
            Content::Chunks(chunks) => {
                let (_, pin) = self.pin(name)?;
                for (range, chunk) in ranges(chunks).zip(chunks.iter()) {
                    if hash(&pin.read(range)?) != chunk.hash {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Whether the file is `content` followed by more bytes.
    pub fn extends(&self, name: &Name, stat: &Stat, content: &Content) -> bool {
        let start = Stat { stamp: Stamp { bytes: content.bytes(), ..stat.stamp }, ..*stat };
        stat.stamp.bytes > content.bytes() && self.holds(name, &start, content).unwrap_or(false)
    }

    /// Leaves out these databases. It reads no contents.
    pub fn scan(&self, databases: &BTreeSet<Name>) -> io::Result<Scan> {
        let mut scan = Scan::default();
        let mut unread = self.list(&Name::root(), &mut scan.temporary)?;
        while let Some(name) = unread.pop() {
            let stat = match self.stat(&name) {
                Ok(Some(stat)) if !name.belongs_to(|it| databases.contains(it)) => stat,
                Ok(None) if self.excluded.matches(&self.root, name.path()) => {
                    scan.excluded.push(name);
                    continue;
                }
                Ok(_) => continue,
                Err(_) => {
                    scan.unreadable.insert(name);
                    continue;
                }
            };
            if stat.kind == Kind::Directory {
                let Ok(names) = self.list(&name, &mut scan.temporary) else {
                    scan.unreadable.insert(name);
                    continue;
                };
                unread.extend(names);
            }
            scan.paths.insert(name, stat);
            if scan.paths.len().is_multiple_of(PROGRESS_PATHS) {
                note!("listing the files of {}: {} so far", self.root.display(), scan.paths.len());
            }
        }
        Ok(scan)
    }
}

/// `None` unless two reads agree, and end at `length`.
fn copy_if_steady(file: &File, length: u64) -> io::Result<Option<Vec<u8>>> {
    let read = || {
        let mut bytes = vec![0; length as usize + 1];
        let count = file.read_at(&mut bytes, 0)?;
        bytes.truncate(count);
        io::Result::Ok(bytes)
    };
    let bytes = read()?;
    Ok((bytes.len() as u64 == length && bytes == read()?).then_some(bytes))
}

/// These errors say that the path has become something else since it was examined.
pub(crate) fn as_changed(error: io::Error) -> io::Error {
    let has_changed = matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP | libc::ENXIO));
    if has_changed { ErrorKind::NotFound.into() } else { error }
}

impl Pinned for Pin {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        match self {
            Self::Bytes(bytes) => Pinned::read(bytes, range),
            Self::Open(file) => read_range(file, range),
            Self::Spooled(copy) => copy.read(range),
        }
    }

    fn is_copy(&self) -> bool {
        !matches!(self, Self::Open(_))
    }
}
