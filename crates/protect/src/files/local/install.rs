//! Restores paths into a directory. It replaces nothing, and writes through no symbolic link.

use crate::error::Result;
use crate::files::entry::{Attributes, Chunk, Content, Entry, Kind, ranges};
use crate::files::name::{Name, TEMPORARY_PREFIX};
use crate::files::store::reader::{Store, is_damage};
use crate::files::store::transfer;
use crate::words::counted;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{Event, Options};
use rustix::fs::{AtFlags, CWD, RenameFlags, Timespec, Timestamps, UTIME_OMIT, renameat_with, utimensat};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// A new folder is private until it gets its attributes. The sticky bit lets a repeated restore tell it from the user's.
pub(crate) const UNFINISHED_FOLDER_MODE: u32 = 0o1700;
const SET_ID_BITS: u32 = 0o6000;
const NANOSECONDS: i64 = 1_000_000_000;

/// One restore. A path that fails does not stop the others.
pub(crate) struct Install<'a> {
    root: &'a Path,
    /// Why each of these paths was not restored.
    failures: Mutex<BTreeMap<Name, String>>,
    unowned: AtomicUsize,
    /// Makes the temporary names this restore's own.
    nonce: u64,
}

/// A file that is being written under a temporary name.
struct Download<'a> {
    name: &'a Name,
    entry: &'a Entry,
    number: usize,
    unwritten: AtomicUsize,
}

/// Bytes that are fetched once, and each file and offset that has them.
struct Part<'a> {
    source: Source<'a>,
    places: Vec<(&'a Download<'a>, u64)>,
}

enum Source<'a> {
    Chunk(&'a Chunk),
    Inline(&'a [u8]),
}

/// Each part follows its size. They are in the order of the files, so that few files are unfinished at a time.
fn distinct_parts<'a>(files: &'a [Download<'a>]) -> Vec<(u64, Part<'a>)> {
    let mut parts = Vec::new();
    let mut positions = HashMap::new();
    for file in files {
        let chunks = file.entry.content.chunks();
        for (range, chunk) in ranges(chunks).zip(chunks) {
            let position = *positions.entry(chunk.hash).or_insert(parts.len());
            if position == parts.len() {
                parts.push((chunk.bytes.into(), Part { source: Source::Chunk(chunk), places: Vec::new() }));
            }
            parts[position].1.places.push((file, range.start));
        }
        if chunks.is_empty() {
            let bytes = if let Content::Inline(bytes) = &file.entry.content { &bytes[..] } else { &[] };
            parts.push((0, Part { source: Source::Inline(bytes), places: vec![(file, 0)] }));
        }
    }
    parts
}

impl<'a> Install<'a> {
    pub fn new(root: &'a Path, nonce: u64) -> Self {
        Self { root, failures: Mutex::default(), unowned: AtomicUsize::new(0), nonce }
    }

    /// Creates the `missing` paths, and gives the `existing` ones their attributes. Returns the failures.
    pub fn run(
        self,
        store: &Store,
        options: &Options,
        mut missing: Vec<(&Name, &Entry)>,
        existing: Vec<(&Name, &Entry)>,
    ) -> Result<BTreeMap<Name, String>> {
        // Every folder is checked before the first link exists, so no stored link can lead a write elsewhere.
        let mut folders = BTreeSet::new();
        missing.retain(|(name, entry)| {
            let is_folder = entry.content.kind() == Kind::Directory;
            self.record(name, self.create_folders(name, is_folder, &mut folders))
        });
        let of_kind = |kind| missing.iter().copied().filter(move |(_, entry)| entry.content.kind() == kind);
        self.download(store, options, of_kind(Kind::File))?;
        for (name, entry) in of_kind(Kind::Link) {
            let (Content::Link(target), path) = (&entry.content, self.root.join(name.path())) else { continue };
            self.record(
                name,
                symlink(OsStr::from_bytes(target), &path).and_then(|()| self.set_attributes(&path, entry)),
            );
        }
        // Last and from the leaves up, because a folder may forbid writes, and each write changes its time.
        let mut last = Vec::from_iter(of_kind(Kind::Directory));
        last.extend(existing.iter().map(|(name, entry)| (*name, *entry)));
        last.sort_by_key(|(name, _)| *name);
        for (name, entry) in last.into_iter().rev() {
            let is_set = self.set_attributes(&self.root.join(name.path()), entry).is_ok();
            self.unowned.fetch_add(usize::from(!is_set), SeqCst);
        }
        if let count @ 1.. = self.unowned.load(SeqCst) {
            log!(
                "warning: {} in {} did not get the stored owner or mode; only root can set all",
                counted(count, "path"),
                self.root.display()
            );
        }
        Ok(std::mem::take(&mut *self.failures.locked()))
    }

    /// Returns whether it succeeded.
    fn record(&self, name: &Name, result: io::Result<()>) -> bool {
        if let Err(error) = &result {
            self.failures.locked().entry(name.clone()).or_insert_with(|| error.to_string());
        }
        result.is_ok()
    }

    fn create_folders(&self, name: &Name, is_folder: bool, checked: &mut BTreeSet<Name>) -> io::Result<()> {
        let unchecked =
            Vec::from_iter(name.ancestors().skip(usize::from(!is_folder)).take_while(|it| !checked.contains(it)));
        for folder in unchecked.into_iter().rev() {
            let path = self.root.join(folder.path());
            match path.symlink_metadata() {
                Ok(found) if found.is_dir() => {}
                Ok(_) => return Err(io::Error::other(format!("{folder} is not a folder"))),
                Err(_) => fs::DirBuilder::new().mode(UNFINISHED_FOLDER_MODE).create(&path)?,
            }
            checked.insert(folder);
        }
        Ok(())
    }

    fn temporary(&self, file: &Download<'_>) -> PathBuf {
        self.root.join(file.name.path()).with_file_name(format!("{TEMPORARY_PREFIX}{:x}-{}", self.nonce, file.number))
    }

    fn download<'b>(
        &self,
        store: &Store,
        options: &Options,
        files: impl Iterator<Item = (&'b Name, &'b Entry)>,
    ) -> Result<()> {
        let files = Vec::from_iter(files.enumerate().map(|(number, (name, entry))| Download {
            name,
            entry,
            number,
            unwritten: entry.content.chunks().len().max(1).into(),
        }));
        let (done, total) = (AtomicU64::new(0), files.iter().map(|file| file.entry.content.bytes()).sum());
        let result = transfer::for_each(store, distinct_parts(&files), |Part { source, places }| {
            let fetched = match source {
                Source::Chunk(chunk) => store.contents(chunk),
                Source::Inline(bytes) => Ok(Bytes::copy_from_slice(bytes)),
            };
            let bytes = match fetched {
                Err(error) if is_damage(&error) => {
                    for (file, _) in places {
                        self.record(file.name, Err(io::Error::other(error.clone())));
                    }
                    return Ok(());
                }
                fetched => fetched?,
            };
            let length = bytes.len() as u64;
            // A sparse file must not fill the disk.
            let data = if bytes.iter().all(|byte| *byte == 0) { &[] } else { &bytes[..] };
            for (file, at) in places {
                let written = self.write(file, at, data);
                // The other files would fail too, after a download of each.
                if let Err(error) = &written
                    && matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
                {
                    return Err(
                        io::Error::other(format!("cannot restore {} MiB of files: {error}", total >> 20)).into()
                    );
                }
                self.record(file.name, written);
                (options.report)(Event::Progress("restoring files", done.fetch_add(length, SeqCst) + length, total));
            }
            Ok(())
        });
        for file in files.iter().filter(|file| result.is_err() || self.failures.locked().contains_key(file.name)) {
            // Most have none.
            drop(fs::remove_file(self.temporary(file)));
        }
        result.map(drop)
    }

    /// The file gets its name only once it has every chunk.
    fn write(&self, file: &Download<'_>, at: u64, bytes: &[u8]) -> io::Result<()> {
        let temporary = self.temporary(file);
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let written = options.open(&temporary)?;
        written.write_all_at(bytes, at)?;
        let unwritten = file.unwritten.fetch_sub(1, SeqCst) - 1;
        if unwritten > 0 {
            return Ok(());
        }
        if written.metadata()?.len() != file.entry.content.bytes() {
            written.set_len(file.entry.content.bytes())?;
        }
        self.set_attributes(&temporary, file.entry)?;
        let path = self.root.join(file.name.path());
        match renameat_with(CWD, &temporary, CWD, &path, RenameFlags::NOREPLACE) {
            // Some file systems lack that flag.
            Err(Errno::INVAL | Errno::NOSYS) if path.symlink_metadata().is_err() => fs::rename(&temporary, &path),
            renamed => Ok(renamed?),
        }
    }

    fn set_attributes(&self, path: &Path, entry: &Entry) -> io::Result<()> {
        let Attributes { mut mode, owner, group, modified_ns } = entry.attributes;
        let is_owned = lchown(path, Some(owner), Some(group)).is_ok();
        if !is_owned {
            self.unowned.fetch_add(1, SeqCst);
            drop(lchown(path, None, Some(group)));
            // It would otherwise run as the user who restores it.
            mode &= !SET_ID_BITS;
        }
        if entry.content.kind() != Kind::Link {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec {
                tv_sec: modified_ns.div_euclid(NANOSECONDS),
                tv_nsec: modified_ns.rem_euclid(NANOSECONDS),
            },
        };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}
