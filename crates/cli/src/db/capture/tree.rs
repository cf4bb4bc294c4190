//! Finds the SQLite databases below a directory, and those that appear later.

use crate::exit::{self, Status};
use crate::platform::Watcher;
use anyhow::{Context as _, Result, bail};
use std::collections::BTreeSet;
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MAGIC: &[u8] = b"SQLite format 3\0";
const HEADER_BYTES: usize = 100;
/// Offsets of header fields. Source: SQLite, "Database File Format", section 1.3.
const PAGE_SIZE: usize = 16;
const CHANGE_COUNTER: usize = 24;
const PAGES: usize = 28;
const PAGES_VALID_FOR: usize = 92;

const SQLITE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];
const CAPTURE_SUFFIX: &str = "-capture";
const EXTENSION_SUFFIX: &str = "-highwater";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Database,
    /// It is empty or still being written, and may become a database.
    Undecided,
    Other,
}

pub(super) struct Tree {
    pub root: PathBuf,
    /// The device and inode of the root.
    identity: (u64, u64),
    excluded: Vec<CString>,
    watcher: Watcher,
    /// The databases that are captured, and so need no examination.
    pub known: BTreeSet<PathBuf>,
}

#[derive(Default)]
pub(super) struct Found {
    /// Those that are not known.
    pub databases: BTreeSet<PathBuf>,
    /// Files that have a capture directory, whatever has become of them.
    pub captured: BTreeSet<PathBuf>,
    /// The entries of the root that hold files which are not covered.
    pub uncovered: BTreeSet<String>,
    /// What may be or hold a database but is not examined, with the reason.
    pub hidden: Vec<(PathBuf, &'static str)>,
    /// The known databases whose files may have changed.
    pub touched: BTreeSet<PathBuf>,
    /// A known database may be gone.
    pub has_removal: bool,
}

impl Tree {
    /// `root` exists and is canonical.
    pub fn new(root: PathBuf, excluded: &[String]) -> Result<Self> {
        let pattern = |glob: &String| CString::new(glob.trim_start_matches("./").trim_end_matches('/'));
        let metadata = root.metadata()?;
        Ok(Self {
            identity: (metadata.dev(), metadata.ino()),
            excluded: excluded.iter().map(pattern).collect::<Result<_, _>>()?,
            watcher: Watcher::new().context("cannot watch the directory; raise fs.inotify.max_user_instances")?,
            known: BTreeSet::new(),
            root,
        })
    }

    pub fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root).unwrap_or(path)
    }

    /// A pattern with a slash matches a path from the root, and any other matches a name at any depth.
    pub fn is_excluded(&self, path: &Path) -> bool {
        let matches = |pattern: &CString, path: &Path| match pattern.as_bytes().strip_prefix(b"/") {
            Some(anchored) => glob_matches(anchored, path.as_os_str()),
            None if pattern.as_bytes().contains(&b'/') => glob_matches(pattern.as_bytes(), path.as_os_str()),
            None => path.file_name().is_some_and(|name| glob_matches(pattern.as_bytes(), name)),
        };
        let mut paths = self.relative(path).ancestors().filter(|path| !path.as_os_str().is_empty());
        paths.any(|path| self.excluded.iter().any(|pattern| matches(pattern, path)))
    }

    /// Examines everything.
    pub fn scan(&mut self) -> Result<Found> {
        Ok(Found { has_removal: true, touched: self.known.clone(), ..self.examine(vec![self.root.clone()])? })
    }

    /// Makes [`Self::changes`] report the next change to any of a known database's paths. Returns whether it can.
    pub fn watch(&mut self, paths: &[PathBuf]) -> bool {
        Watcher::IS_EXACT && paths.iter().all(|path| self.watcher.watch_next_change(path).is_ok())
    }

    /// Examines what has changed since the last call. That includes every file that existed when this call began.
    pub fn changes(&mut self) -> Result<Found> {
        if !self.is_in_place() {
            bail!("file_replaced: {} was deleted or replaced. The next start restores it", self.root.display());
        }
        let Some(changed) = self.watcher.changed()? else { return self.scan() };
        let mut touched = BTreeSet::new();
        let mut has_removal = false;
        for path in &changed {
            let mut held = self.known.range(path.clone()..).take_while(|known| known.starts_with(path)).peekable();
            has_removal |= held.peek().is_some() && (!path.exists() || path.is_dir());
            touched.extend(held.chain(self.known_owner(path)).cloned());
        }
        Ok(Found { has_removal, touched, ..self.examine(Vec::from_iter(changed))? })
    }

    /// Whether [`Self::changes`] is certain to find nothing.
    pub fn is_unchanged(&self) -> bool {
        self.is_in_place() && self.watcher.is_quiet()
    }

    /// No event shows a directory that has taken the root's place.
    fn is_in_place(&self) -> bool {
        self.root.metadata().is_ok_and(|root| (root.dev(), root.ino()) == self.identity)
    }

    /// The known database whose journal or capture directory this is, or in whose capture directory it is.
    fn known_owner(&self, path: &Path) -> Option<&PathBuf> {
        let journals = SQLITE_SUFFIXES.iter().filter_map(|suffix| without_suffix(path, suffix));
        let captures = path.ancestors().filter_map(|path| without_suffix(path, CAPTURE_SUFFIX));
        journals.chain(captures).find_map(|file| self.known.get(&file))
    }

    fn examine(&mut self, mut paths: Vec<PathBuf>) -> Result<Found> {
        let mut found = Found::default();
        let mut reported_at = Instant::now();
        while let Some(path) = paths.pop() {
            if self.known.contains(&path) || self.known_owner(&path).is_some() || self.is_excluded(&path) {
                continue;
            }
            match self.examine_one(&path, &mut paths, &mut found) {
                Ok(()) => {}
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(error) if error.kind() == ErrorKind::PermissionDenied && path != self.root => {
                    self.note_uncovered(&path, &mut found);
                    found.hidden.push((path.clone(), "cannot be read by this user"));
                }
                // That is how inotify reports its limit.
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    let advice = "raise fs.inotify.max_user_watches, or --exclude directories without databases";
                    return Err(exit::with(Status::Failed, format!("cannot watch {}; {advice}", path.display())));
                }
                Err(error) => return Err(error).with_context(|| format!("cannot examine {}", path.display())),
            }
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                eprintln!("highwater: looking for databases in {}; --exclude skips a directory", path.display());
            }
        }
        Ok(found)
    }

    /// Each watch precedes the read that it covers, so that no change falls between the two.
    fn examine_one(&mut self, path: &Path, unread: &mut Vec<PathBuf>, found: &mut Found) -> io::Result<()> {
        let kind = path.symlink_metadata()?.file_type();
        if kind.is_dir() {
            if let Some(file) = self.owner_of(path, CAPTURE_SUFFIX, "state.json") {
                found.captured.extend(highwater_sqlite::capture::mirror_of(&file).map(|_| file));
            } else if self.owner_of(path, EXTENSION_SUFFIX, "meta").is_none() {
                self.watcher.watch_directory(path)?;
                for entry in path.read_dir()? {
                    unread.push(entry?.path());
                }
            }
            return Ok(());
        }
        let leads_out = |target: PathBuf| !target.starts_with(&self.root) && (target.is_dir() || is_database(&target));
        if kind.is_symlink() && path.canonicalize().is_ok_and(leads_out) {
            found.hidden.push((path.to_owned(), "is a symbolic link that leaves the directory"));
        }
        let mut seen = if kind.is_file() { content(path)? } else { Content::Other };
        if seen == Content::Undecided {
            self.watcher.watch_next_change(path)?;
            seen = content(path)?;
        }
        // Only the content decides, because a database can have a name such as `trade-journal`.
        let is_journal = |suffix: &&str| without_suffix(path, suffix).is_some_and(|file| file.is_file());
        if seen == Content::Database {
            found.databases.insert(path.to_owned());
        } else if !SQLITE_SUFFIXES.iter().any(is_journal) && (kind.is_symlink() || path.metadata()?.len() > 0) {
            self.note_uncovered(path, found);
        }
        Ok(())
    }

    /// The database whose private directory this is. An application's own directory can end in the same way.
    fn owner_of(&self, directory: &Path, suffix: &str, marker: &str) -> Option<PathBuf> {
        let is_owner = |file: &PathBuf| directory.join(marker).exists() || is_database(file);
        without_suffix(directory, suffix).filter(is_owner).filter(|_| directory != self.root)
    }

    fn note_uncovered(&self, path: &Path, found: &mut Found) {
        let mut names = self.relative(path).iter();
        let first = names.next().unwrap_or_default().to_string_lossy();
        found.uncovered.insert(if names.next().is_some() { format!("{first}/") } else { first.into_owned() });
    }
}

fn without_suffix(path: &Path, suffix: &str) -> Option<PathBuf> {
    let stem = path.as_os_str().as_bytes().strip_suffix(suffix.as_bytes())?;
    Some(OsStr::from_bytes(stem).into())
}

fn glob_matches(pattern: &[u8], text: &OsStr) -> bool {
    let (Ok(pattern), Ok(text)) = (CString::new(pattern), CString::new(text.as_bytes())) else { return false };
    // SAFETY: both strings are terminated and outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), text.as_ptr(), libc::FNM_PATHNAME) == 0 }
}

pub fn is_database(path: &Path) -> bool {
    content(path).is_ok_and(|content| content == Content::Database)
}

fn content(path: &Path) -> io::Result<Content> {
    // Opening a pipe must not wait for its writer.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Ok(Content::Other);
    }
    let mut header = Vec::new();
    (&file).take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    let mut wal = path.as_os_str().to_owned();
    wal.push("-wal");
    Ok(classify(&header, file.metadata()?.len(), || fs::exists(&wal).unwrap_or(false)))
}

fn classify(header: &[u8], file_bytes: u64, has_wal: impl FnOnce() -> bool) -> Content {
    let Ok(header) = <&[u8; HEADER_BYTES]>::try_from(header) else {
        let could_grow = MAGIC.iter().zip(header).all(|(a, b)| a == b) || header.iter().all(|byte| *byte == 0);
        return if could_grow { Content::Undecided } else { Content::Other };
    };
    if !header.starts_with(MAGIC) {
        // A first transaction that outgrows its cache writes later pages before the first.
        return if *header == [0; HEADER_BYTES] { Content::Undecided } else { Content::Other };
    }
    let word = |at: usize| u32::from_be_bytes(header.as_chunks().0[at / 4]);
    let page_size = match word(PAGE_SIZE) >> 16 {
        1 => 65_536,
        size => u64::from(size),
    };
    // A file that is being copied has its header before its end.
    let is_short = word(CHANGE_COUNTER) == word(PAGES_VALID_FOR) && file_bytes < u64::from(word(PAGES)) * page_size;
    if is_short && !has_wal() { Content::Undecided } else { Content::Database }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_a_database_is_undecided() {
        let mut file = [MAGIC, &[0; 8_192 - 16]].concat();
        file[PAGE_SIZE] = 16;
        file[PAGES + 3] = 2;
        let at = |file: &[u8], length: usize| classify(&file[..length.min(HEADER_BYTES)], length as u64, || false);
        assert!((0..file.len()).all(|length| at(&file, length) == Content::Undecided));
        assert_eq!(at(&file, file.len()), Content::Database);
        file[0] = b'x';
        assert!((1..=file.len()).all(|length| at(&file, length) == Content::Other));
    }

    #[test]
    fn patterns_match_names_or_paths_from_the_root() {
        let folder = tempfile::tempdir().unwrap();
        let patterns = ["*.bak", "cache/", "logs/*.db", "/top.db"].map(str::to_owned);
        let tree = Tree::new(folder.path().to_owned(), &patterns).unwrap();
        let is_excluded = |path: &str| tree.is_excluded(&folder.path().join(path));
        assert!(["a.bak", "x/a.bak", "x/cache/a.db", "logs/a.db", "top.db"].into_iter().all(is_excluded));
        assert!(!["a.db", "x/logs/a.db", "logs/x/a.db", "x/top.db", "cached.db"].into_iter().any(is_excluded));
    }
}
