//! Tells what a path is, from its name and its first bytes.

use super::files::{Files, Kind};
use highwater_base::planted::{Bug, active};
use highwater_sqlite::capture::has_later_format;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

const MAGIC: &[u8] = b"SQLite format 3\0";
/// The fourth byte gives the byte order. Source: SQLite, "Database File Format", section 4.1.
const WAL_MAGIC: &[u8] = &[0x37, 0x7f, 0x06];
/// Source: the same, section 3.
const JOURNAL_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9];
pub(super) const HEADER_BYTES: usize = 100;
pub(super) const PAGE_BYTES_MIN: u64 = 512;
/// Offsets of header fields. Source: the same, section 1.3.
const PAGE_SIZE: usize = 16;
const VERSIONS: std::ops::Range<usize> = 18..20;
const CHANGE_COUNTER: usize = 24;
const PAGES: usize = 28;
const PAGES_VALID_FOR: usize = 92;

pub(super) const WAL_SUFFIXES: [&str; 2] = ["-wal", "-shm"];
pub(crate) const SQLITE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];
pub(crate) const CAPTURE_SUFFIX: &str = "-capture";
pub(crate) const EXTENSION_SUFFIX: &str = "-highwater";
pub(crate) const DIRECTORY_RECORD: &str = "directory.json";
/// Highwater's own folder in a directory whose files are protected, and the file by which that is known.
pub(crate) const PRIVATE_FOLDER: &str = ".highwater";
pub(crate) const PRIVATE_RECORD: &str = "files.json";

/// Why a path is not replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Uncovered {
    /// It is no database.
    Plain,
    /// An empty file, a socket, a pipe or a device.
    Empty,
    /// It begins like a database, but is still being written or was cut short.
    Incomplete,
    /// It begins like a database, but SQLite could not write to it.
    Damaged,
    /// A database whose name or folder keeps it from being captured.
    Unsupported,
    /// A symbolic link to another path of the directory.
    Link,
    /// A symbolic link that leaves the directory, or has no target yet.
    LinkOutside,
    /// The same, with a database behind it that nothing replicates.
    LinkToDatabase,
    /// A file that this user cannot read, or that has a bad block.
    Unreadable,
    /// A directory that this user cannot read, or such a file with a `-wal` or with the length of a database.
    Hidden,
    /// SQLite writes it, or it has taken the name of a database, but its header is encrypted.
    Encrypted,
    /// A database whose stream belongs to another application.
    OtherOwner,
    /// A database of a protected directory that has no stream.
    NoStream,
    /// A database beside files that are replicated one by one.
    NotNamed,
}

impl Uncovered {
    /// Whether commits may go there. The directory then counts as not protected.
    #[must_use]
    pub fn is_gap(self) -> bool {
        matches!(
            self,
            Self::LinkToDatabase
                | Self::Hidden
                | Self::Encrypted
                | Self::OtherOwner
                | Self::NoStream
                | Self::Unsupported
        )
    }

    /// Continues a sentence that starts with the path.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Plain => "is not a database",
            Self::Empty => "has no contents",
            Self::Incomplete => "is not a complete database",
            Self::Damaged => "has a damaged database header",
            Self::Unsupported => "is a database that cannot be captured under its name or in its folder",
            Self::Link => "is a symbolic link",
            Self::LinkOutside => "is a symbolic link that leaves the directory, or has no target",
            Self::LinkToDatabase => "is a symbolic link that leads to a database outside the directory",
            Self::Unreadable => "cannot be read",
            Self::Hidden => "cannot be read by this user",
            Self::Encrypted => "is a database with an encrypted header",
            Self::OtherOwner => "has a URL that belongs to another application",
            Self::NoStream => "is a database without a stream",
            Self::NotNamed => "is a database that no command names",
        }
    }
}

/// `None` for a complete database.
pub(super) fn content(files: &impl Files, path: &Path) -> io::Result<Option<Uncovered>> {
    let head = files.head(path, HEADER_BYTES)?;
    let wal = with_suffix(path, "-wal");
    let content = classify(&head.bytes, head.file_bytes, || {
        files.head(&wal, 0).is_ok_and(|wal| wal.file_bytes > 0)
            || is_live_journal(files, &with_suffix(path, "-journal"))
    });
    let has_frames = || files.head(&wal, WAL_MAGIC.len()).is_ok_and(|wal| wal.bytes == WAL_MAGIC);
    Ok(if content == Some(Uncovered::Plain) && has_frames() { Some(Uncovered::Encrypted) } else { content })
}

/// Whether it begins like a `-wal` or a `-journal` that SQLite would apply.
pub(crate) fn is_live_journal(files: &impl Files, path: &Path) -> bool {
    let has_magic = |start: &[u8]| start.starts_with(WAL_MAGIC) || start == JOURNAL_MAGIC;
    files.head(path, JOURNAL_MAGIC.len()).is_ok_and(|head| has_magic(&head.bytes))
}

pub(crate) fn is_database(files: &impl Files, path: &Path) -> bool {
    content(files, path).is_ok_and(|content| content.is_none())
}

/// Whether it is a regular file that is empty, or the first part of a database.
pub(crate) fn is_unfinished(files: &impl Files, path: &Path) -> bool {
    files.kind(path).is_ok_and(|kind| kind == Kind::File)
        && matches!(content(files, path), Ok(Some(Uncovered::Empty | Uncovered::Incomplete)))
}

fn classify(header: &[u8], file_bytes: u64, has_journal: impl FnOnce() -> bool) -> Option<Uncovered> {
    if header.is_empty() {
        return Some(Uncovered::Empty);
    }
    // A first transaction that outgrows its cache writes later pages before the first.
    if header.iter().all(|byte| *byte == 0) {
        return Some(Uncovered::Incomplete);
    }
    if MAGIC.iter().zip(header).any(|(expected, found)| expected != found) {
        return Some(Uncovered::Plain);
    }
    let Ok(header) = <&[u8; HEADER_BYTES]>::try_from(header) else { return Some(Uncovered::Incomplete) };
    let word = |at: usize| u32::from_be_bytes(header.as_chunks().0[at / 4]);
    let page_size = match word(PAGE_SIZE) >> 16 {
        1 => 65_536,
        size => u64::from(size),
    };
    // Other implementations of SQLite mark their own formats like that, and commit to files that capture cannot read.
    if page_size >= PAGE_BYTES_MIN && page_size.is_power_of_two() && has_later_format(header) {
        return Some(Uncovered::NoStream);
    }
    if page_size < PAGE_BYTES_MIN
        || !page_size.is_power_of_two()
        || header[VERSIONS].iter().any(|it| !matches!(it, 1 | 2))
    {
        return Some(Uncovered::Damaged);
    }
    // A file that is being copied has its header before its end.
    let pages = if word(CHANGE_COUNTER) == word(PAGES_VALID_FOR) { word(PAGES).max(1) } else { 1 };
    let is_short = file_bytes < u64::from(pages) * page_size;
    (is_short && !has_journal()).then_some(Uncovered::Incomplete)
}

/// The database whose capture folder this is. An application's own folder can have such a name too.
pub(crate) fn captured_by(files: &impl Files, folder: &Path) -> Option<PathBuf> {
    let file = without_suffix(folder, CAPTURE_SUFFIX)?;
    let has = |name| files.exists(&folder.join(name));
    let has_state = has("state.json") && (has("lock") || active(Bug::ProtectTrustsFolderName));
    (has("mirror-highwater") || has_state || is_database(files, &file)).then_some(file)
}

/// Whether capture uses this name in its folder. Anything else there is the application's.
pub(crate) fn is_captures_name(name: &OsStr) -> bool {
    highwater_sqlite::capture::is_captures_name(name) || active(Bug::ProtectTrustsFolderName)
}

/// The database for which the extension, or a restore, keeps this folder.
pub(crate) fn bound_by(files: &impl Files, folder: &Path) -> Option<PathBuf> {
    let file = without_suffix(folder, EXTENSION_SUFFIX)?;
    let has = |name| files.exists(&folder.join(name));
    let has_log = files.kind(&folder.join("log")).is_ok_and(|kind| kind == Kind::Directory);
    let is_bound = may_exist(files, &folder.join("meta")) && (has_log || has("lock") || files.exists(&file));
    (is_bound || (has_log && has("lock"))).then_some(file)
}

/// Whether `protect --files` keeps this folder. The databases that it has set aside there are not the program's.
pub(super) fn is_files_folder(files: &impl Files, folder: &Path) -> bool {
    folder.ends_with(PRIVATE_FOLDER) && files.exists(&folder.join(PRIVATE_RECORD))
}

/// A path that cannot be examined counts, so that its error is shown.
pub(super) fn may_exist(files: &impl Files, path: &Path) -> bool {
    !files.kind(path).is_err_and(|error| is_gone(&error) || error.kind() == ErrorKind::InvalidFilename)
}

/// Whether it has a stream, through capture or through the extension.
pub(crate) fn has_stream(files: &impl Files, file: &Path) -> bool {
    may_exist(files, &with_suffix(file, "-capture/mirror-highwater/meta")) || is_bound(files, file)
}

/// Whether it has a stream through the extension.
pub(super) fn is_bound(files: &impl Files, file: &Path) -> bool {
    may_exist(files, &with_suffix(file, "-highwater/meta"))
}

/// Whether `file` is a new database whose capture folder cannot be created.
pub(crate) fn has_no_place_for_folder(files: &impl Files, file: &Path) -> bool {
    let is_missing = files.kind(&with_suffix(file, CAPTURE_SUFFIX)).is_err_and(|error| is_gone(&error));
    let is_new_database = is_database(files, file) && !has_stream(files, file);
    is_missing && is_new_database && file.parent().is_some_and(|folder| !files.is_writable(folder))
}

pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

pub(crate) fn without_suffix(path: &Path, suffix: &str) -> Option<PathBuf> {
    let stem = path.as_os_str().as_bytes().strip_suffix(suffix.as_bytes())?;
    (!stem.ends_with(b"/")).then(|| OsStr::from_bytes(stem).into())
}

/// The main database, if this is the name of the super-journal of a transaction across attached databases.
pub(super) fn without_super_journal_suffix(path: &Path) -> Option<PathBuf> {
    const RANDOM_DIGITS: usize = 9;
    let (database, random) = path.to_str()?.rsplit_once("-mj")?;
    let is_random = random.len() == RANDOM_DIGITS && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_random.then(|| database.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_a_database_is_incomplete() {
        let mut file = [MAGIC, &[0; 8_192 - 16]].concat();
        file[PAGE_SIZE] = 16;
        file[VERSIONS].fill(1);
        file[PAGES + 3] = 2;
        let at = |file: &[u8], length: usize| classify(&file[..length.min(HEADER_BYTES)], length as u64, || false);
        assert_eq!(at(&file, 0), Some(Uncovered::Empty));
        assert!((1..file.len()).all(|length| at(&file, length) == Some(Uncovered::Incomplete)));
        assert_eq!(at(&file, file.len()), None);
        file[0] = b'x';
        assert!((1..=file.len()).all(|length| at(&file, length) == Some(Uncovered::Plain)));
    }
}
