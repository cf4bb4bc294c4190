//! Recognizes files that have a database's header and no commit: a copy into a file of its final size, and a first
//! transaction.

use super::platform::os::{Access, EXCLUSIVE, LockFile};
use super::platform::processes;
use crate::formats::btree::unwritten::{self, Unwritten};
use crate::formats::first_page::{HEADER_BYTES, writer_version};
use crate::formats::journal_format::Undo;
use crate::formats::layout::Layout;
use crate::formats::record::is_zero;
use crate::formats::reserved::is_encrypted;
use crate::formats::types::PageNumber;
use crate::local::bind::existing::read_shape;
use highwater_disk::{Disk as _, OpenMode, OsDisk};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The logs of a connection, and the lock of one without POSIX locks.
const SIGNS_OF_USE: [&str; 3] = ["-wal", "-journal", ".lock"];
const SECTOR_BYTES: usize = 512;
/// Zeros that reach neither this far from the page nor to the end of the file are damage, and not a copy's next chunk.
const GAP_BYTES_MIN: u64 = 32 << 10;

/// A database with zeros in place of a page that it needs. Its copy is under way, or was abandoned.
#[derive(Debug, Clone, Copy, Default)]
pub struct UnfinishedCopy {
    blank_page: Option<PageNumber>,
}

impl UnfinishedCopy {
    /// `None` for any other file, for one that SQLite is writing, and in doubt. It reads up to the first defect, or
    /// only one page if the `earlier` result for the same database still holds.
    #[must_use]
    pub fn find(file: &Path, earlier: Option<Self>) -> Option<Self> {
        let open = LockFile::open_to_read(file).ok()?;
        if is_in_use(file, &open) {
            return None;
        }
        let unwritten = find_unwritten(&open, earlier.and_then(|earlier| earlier.blank_page)).ok()??;
        let blank_page = if let Unwritten::Page(number) = unwritten { Some(number) } else { None };
        // A transaction that has begun meanwhile can make a file look like anything.
        (!is_in_use(file, &open)).then_some(Self { blank_page })
    }
}

/// Whether its first transaction is still running, or was interrupted, so that a recovery would empty the file.
#[must_use]
pub fn awaits_first_commit(file: &Path) -> bool {
    let journal = Layout::of(file).sidecar("-journal");
    let exists = |path: &[u8]| Path::new(OsStr::from_bytes(path)).exists();
    let is_first = || Undo::empties_database(&*OsDisk::default().open(&journal, OpenMode::Read)?, exists);
    journal.is_file() && is_first().unwrap_or(false)
}

/// Whether a descriptor or a mapping that can write the file is known to be open.
#[must_use]
pub fn has_writer(file: &Path) -> bool {
    LockFile::open_to_read(file).is_ok_and(|open| open.is_open_for_writing() == Some(true))
}

/// Whether a process is known to write the database as SQLite would not, and none to have a connection. This is slow while any process can write it.
#[must_use]
pub fn has_copier(file: &Path) -> bool {
    let Ok(open) = LockFile::open_to_read(file) else { return false };
    let mut header = [0; HEADER_BYTES];
    open.is_open_for_writing() != Some(false)
        && !is_in_use(file, &open)
        && open.0.read_exact_at(&mut header, 0).is_ok()
        && processes::has_only_copiers(file, writer_version(&header))
}

/// Whether SQLite may be writing the file.
#[must_use]
pub fn may_have_transaction(file: &Path) -> bool {
    !LockFile::open_to_read(file).is_ok_and(|open| !is_in_use(file, &open))
}

fn is_in_use(file: &Path, open: &LockFile) -> bool {
    let layout = Layout::of(file);
    let has_write_lock = !matches!(open.other_lock(EXCLUSIVE), Ok(Access::Unlocked | Access::Shared));
    has_write_lock || SIGNS_OF_USE.iter().any(|suffix| layout.sidecar(suffix).exists())
}

fn find_unwritten(LockFile(file): &LockFile, blank_page: Option<PageNumber>) -> io::Result<Option<Unwritten>> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    let shape = read_shape(header, HEADER_BYTES, file.metadata()?.len());
    let Some(shape) = shape.ok().filter(|_| !is_encrypted(&header)) else { return Ok(None) };
    let mut read = |number, page: &mut [u8]| file.read_exact_at(page, u64::from(number - 1) * page.len() as u64);
    if let Some(number) = blank_page {
        let mut page = vec![0; shape.page_size as usize];
        read(number, &mut page)?;
        if is_zero(&page) {
            return Ok(Some(Unwritten::Page(number)));
        }
    }
    let Some(found) = unwritten::find(shape.page_size, shape.pages, &mut read)? else { return Ok(None) };
    let (Unwritten::Page(number) | Unwritten::PartOfPage(number)) = found;
    let (start, end) =
        (u64::from(number - 1) * u64::from(shape.page_size), u64::from(number) * u64::from(shape.page_size));
    let last_sector = u64::from(shape.pages) * u64::from(shape.page_size) - SECTOR_BYTES as u64;
    for offset in [start.saturating_sub(GAP_BYTES_MIN), (end + GAP_BYTES_MIN).min(last_sector)] {
        let mut sector = [0; SECTOR_BYTES];
        file.read_exact_at(&mut sector, offset)?;
        if is_zero(&sector) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
