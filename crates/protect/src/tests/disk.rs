//! A file system in memory, which reports changes as inotify does.

use crate::platform::{Change, Watch};
use crate::tree::files::{Files, Head, Kind};
use highwater_sqlite::capture::UnfinishedCopy;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

pub(super) const ROOT: &str = "/data";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    Text,
    /// A copy of these rows that has not ended.
    Partial(Vec<u64>),
    /// Each row is one commit.
    Database(Vec<u64>),
    /// One of capture's own files.
    Private,
}

pub(super) struct Inode {
    pub content: Content,
    pub is_open: bool,
    /// It has its final size, and lacks some of its pages.
    pub is_unfinished: bool,
    pub has_copier: bool,
    /// Every path that it has had.
    pub names: Vec<PathBuf>,
}

#[derive(Default)]
pub(super) struct Disk {
    pub inodes: Vec<Inode>,
    pub files: BTreeMap<PathBuf, usize>,
    directories: BTreeSet<PathBuf>,
    watches: BTreeMap<PathBuf, Watch>,
    events: BTreeSet<PathBuf>,
    opened: BTreeSet<PathBuf>,
    changes: Vec<(PathBuf, Change)>,
    /// Those of them that have been read.
    read_changes: Vec<(PathBuf, Change)>,
    pub has_overflowed: bool,
    /// Only paths that have a watch can be watched again.
    pub lacks_watches: bool,
    /// A rename that follows the next read of the events.
    pub late_rename: Option<(usize, PathBuf)>,
}

impl Disk {
    pub fn create(&mut self, path: &Path, content: Content) -> usize {
        self.inodes.push(Inode { content, is_open: false, is_unfinished: false, has_copier: false, names: Vec::new() });
        self.link(path, self.inodes.len() - 1);
        self.inodes.len() - 1
    }

    pub fn link(&mut self, path: &Path, inode: usize) {
        for directory in path.ancestors().skip(1) {
            let is_new = self.directories.insert(directory.to_owned());
            if is_new {
                self.notify(directory, false);
            }
        }
        self.files.insert(path.to_owned(), inode);
        self.inodes[inode].names.push(path.to_owned());
        self.notify(path, false);
    }

    pub fn unlink(&mut self, path: &Path) -> Option<usize> {
        self.report(path, Change::Removal);
        self.files.remove(path)
    }

    pub fn path_of(&self, inode: usize) -> Option<PathBuf> {
        self.inodes[inode].names.last().filter(|path| self.files.get(*path) == Some(&inode)).cloned()
    }

    pub fn rows(&self, inode: usize) -> Option<&Vec<u64>> {
        if let Content::Database(rows) = &self.inodes[inode].content { Some(rows) } else { None }
    }

    /// Another process opens it, and so uses up its watch.
    pub fn open(&mut self, path: &Path) {
        if self.watches.get(path) == Some(&Watch::NextUse) {
            self.watches.remove(path);
            self.opened.insert(path.to_owned());
        }
    }

    pub fn notify(&mut self, path: &Path, is_write: bool) {
        self.report(path, if is_write { Change::Write } else { Change::Entry });
    }

    fn report(&mut self, path: &Path, change: Change) {
        let is_write = change == Change::Write;
        let is_awaited = matches!(self.watches.get(path), Some(Watch::NextChange | Watch::NextUse));
        if is_awaited {
            self.watches.remove(path);
        }
        let folder = path.parent().and_then(|folder| self.watches.get(folder));
        if is_awaited || folder.is_some_and(|watch| !is_write || *watch == Watch::EntriesAndWrites) {
            self.events.insert(path.to_owned());
        }
        if folder == Some(&Watch::EntriesAndWrites) {
            self.changes.push((path.to_owned(), change));
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct SharedDisk {
    pub disk: Rc<RefCell<Disk>>,
    /// A walk from outside, as by `db status`, must not leave watches for `protect`.
    pub is_outside: bool,
}

impl Files for SharedDisk {
    fn kind(&self, path: &Path) -> io::Result<Kind> {
        let disk = self.disk.borrow();
        if disk.files.contains_key(path) {
            return Ok(Kind::File);
        }
        if disk.directories.contains(path) { Ok(Kind::Directory) } else { Err(ErrorKind::NotFound.into()) }
    }

    fn entries(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let disk = self.disk.borrow();
        Ok(disk
            .files
            .keys()
            .chain(&disk.directories)
            .filter(|path| path.parent() == Some(directory))
            .cloned()
            .collect())
    }

    fn head(&self, file: &Path, bytes_max: usize) -> io::Result<Head> {
        let disk = self.disk.borrow();
        let header = [&b"SQLite format 3\0"[..], &[2, 0, 2, 2], &[0; 492]].concat();
        let mut bytes = match disk.inodes[*disk.files.get(file).ok_or(ErrorKind::NotFound)?].content {
            Content::Empty => Vec::new(),
            Content::Partial(_) => header[..50].to_vec(),
            Content::Database(_) => header,
            Content::Private if file.ends_with("mirror") => header,
            Content::Text | Content::Private => b"\n".to_vec(),
        };
        let file_bytes = bytes.len() as u64;
        bytes.truncate(bytes_max);
        Ok(Head { bytes, file_bytes })
    }

    fn length(&self, file: &Path) -> io::Result<u64> {
        Ok(self.head(file, 0)?.file_bytes)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn is_writable(&self, _: &Path) -> bool {
        true
    }

    fn has_hard_links(&self, _file: &Path) -> bool {
        false
    }

    fn identity(&self, path: &Path) -> Option<(u64, u64)> {
        if path == Path::new(ROOT) {
            return Some((0, 0));
        }
        // Any file may get the inode of the last one of its name.
        self.disk.borrow().files.contains_key(path).then_some((1, 0))
    }

    fn created_at(&self, path: &Path) -> Option<SystemTime> {
        self.disk.borrow().files.get(path).map(|inode| SystemTime::UNIX_EPOCH + Duration::from_secs(*inode as u64))
    }

    fn find_unfinished(&self, file: &Path, _: Option<UnfinishedCopy>) -> Option<UnfinishedCopy> {
        let disk = self.disk.borrow();
        disk.inodes[*disk.files.get(file)?].is_unfinished.then(UnfinishedCopy::default)
    }

    fn has_writer(&self, file: &Path) -> bool {
        let disk = self.disk.borrow();
        disk.files.get(file).is_some_and(|inode| disk.inodes[*inode].has_copier || disk.inodes[*inode].is_open)
    }

    fn may_have_transaction(&self, _: &Path) -> bool {
        false
    }

    fn has_copier(&self, file: &Path) -> bool {
        let disk = self.disk.borrow();
        disk.files.get(file).is_some_and(|inode| disk.inodes[*inode].has_copier)
    }

    fn watch(&mut self, path: &Path, watch: Watch) -> io::Result<()> {
        self.kind(path)?;
        let Disk { watches, lacks_watches, .. } = &mut *self.disk.borrow_mut();
        if *lacks_watches && !watches.contains_key(path) {
            return Err(ErrorKind::StorageFull.into());
        }
        if !self.is_outside && watches.get(path) != Some(&Watch::EntriesAndWrites) {
            watches.insert(path.to_owned(), watch);
        }
        Ok(())
    }

    fn changed(&mut self) -> io::Result<Option<BTreeSet<PathBuf>>> {
        let mut disk = self.disk.borrow_mut();
        let events = std::mem::take(&mut disk.events);
        let has_overflowed = std::mem::take(&mut disk.has_overflowed);
        disk.read_changes = std::mem::take(&mut disk.changes);
        if let Some((inode, new)) = disk.late_rename.take()
            && let Some(old) = disk.path_of(inode).filter(|_| !disk.inodes[inode].is_open)
            // An examination need not find a file that enters the protected paths after it has begun.
            && !old.starts_with(Path::new(ROOT).join(super::program::EXCLUDED))
        {
            disk.unlink(&old);
            disk.link(&new, inode);
        }
        Ok((!has_overflowed).then_some(events))
    }

    fn take_opened(&mut self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.disk.borrow_mut().opened)
    }

    fn take_changes(&mut self) -> Vec<(PathBuf, Change)> {
        std::mem::take(&mut self.disk.borrow_mut().read_changes)
    }

    fn is_quiet(&self) -> bool {
        let disk = self.disk.borrow();
        disk.events.is_empty() && disk.opened.is_empty() && !disk.has_overflowed
    }
}
