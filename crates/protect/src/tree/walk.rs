//! Walks a directory, and accounts for every path in it.

use super::classify::{self, CAPTURE_SUFFIX, SQLITE_SUFFIXES, Uncovered, WAL_SUFFIXES, with_suffix, without_suffix};
use super::exclude::Exclusions;
use super::files::{Files, Kind};
use crate::error::{Error, Result};
use crate::platform::Watch;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Paths between two lines of progress, which is a few seconds on a cold disk.
const PROGRESS_PATHS: usize = 50_000;
/// Paths behind a symbolic link in which a database is looked for.
const LINKED_PATHS_MAX: usize = 200;

/// What a walk has found. A path that is not here is excluded, or is a member or a journal, or is Highwater's own.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub databases: BTreeSet<PathBuf>,
    /// Files that have a mirror, whatever has become of them.
    pub captured: BTreeSet<PathBuf>,
    /// The same for files that the extension replicates.
    pub bound: BTreeSet<PathBuf>,
    /// The paths through symbolic links of outside files that have a stream, which may be another application's.
    pub linked: BTreeSet<PathBuf>,
    /// Files that are no databases, although their names have a capture folder.
    pub displacing: BTreeSet<PathBuf>,
    /// The folders that have, or have had, a run with `--files`.
    pub files_roots: BTreeSet<PathBuf>,
    pub uncovered: BTreeMap<PathBuf, Uncovered>,
    /// The paths for which no inotify watch was left.
    pub unwatched: BTreeSet<PathBuf>,
    /// The paths that no longer exist.
    pub gone: BTreeSet<PathBuf>,
    /// It has listed one of the program's folders.
    pub has_listed_folder: bool,
}

pub(crate) struct Walk<'a, F> {
    pub files: &'a mut F,
    pub root: &'a Path,
    pub excluded: &'a Exclusions,
    /// The catalog covers what is no database.
    pub has_catalog: bool,
    /// The symbolic links that count as folders.
    pub followed: &'a BTreeSet<PathBuf>,
    /// Whether a file is being captured, and so needs no examination.
    pub is_member: &'a dyn Fn(&Path) -> bool,
}

impl<F: Files> Walk<'_, F> {
    /// Examines these paths, and all below them.
    pub fn run(mut self, mut unread: Vec<PathBuf>) -> Result<Found> {
        let mut found = Found::default();
        for count in 1.. {
            let Some(path) = unread.pop() else { break };
            if count % PROGRESS_PATHS == 0 {
                note!("looking for databases in {}; --exclude skips a directory", path.display());
            }
            if classify::is_files_folder(self.files, &path) {
                found.files_roots.extend(path.parent().map(Path::to_owned));
            }
            if self.is_accounted_for(&path) {
                continue;
            }
            match self.examine(&path, &mut unread, &mut found) {
                Ok(None) => {}
                Ok(Some(reason)) => _ = found.uncovered.insert(path, reason),
                Err(error) if classify::is_gone(&error) => _ = found.gone.insert(path),
                Err(error) if error.kind() == ErrorKind::PermissionDenied && path != self.root => {
                    let reason = self.unreadable(&path);
                    found.uncovered.insert(path, reason);
                }
                Err(error) if error.raw_os_error() == Some(libc::EIO) && path != self.root => {
                    // The fault may be brief, so the program could commit to a database that no walk has seen.
                    if self.unreadable(&path) == Uncovered::Hidden {
                        let advice = "It may hold a database. Repair it, or leave it out with --exclude";
                        return Err(Error::Other(format!("cannot examine {}: {error}. {advice}", path.display())));
                    }
                    found.uncovered.insert(path, Uncovered::Unreadable);
                }
                Err(error) => return Err(Error::Other(format!("cannot examine {}: {error}", path.display()))),
            }
        }
        Ok(found)
    }

    fn is_accounted_for(&self, path: &Path) -> bool {
        // Closing a `-shm` would drop this process's locks on some systems, so a member's is never opened.
        let is_members_wal = |suffix: &&str| without_suffix(path, suffix).is_some_and(|file| (self.is_member)(&file));
        (self.is_member)(path)
            || WAL_SUFFIXES.iter().any(is_members_wal)
            || self.excluded.matches(self.root, path.strip_prefix(self.root).unwrap_or(path))
            || self.is_private(path)
            || path
                .ancestors()
                .take_while(|it| self.is_below_root(it))
                .any(|it| classify::is_files_folder(self.files, it))
    }

    /// Whether it is one of Highwater's files in the folder beside a database.
    fn is_private(&self, path: &Path) -> bool {
        let mut levels = path.ancestors().zip(path.ancestors().skip(1));
        levels.any(|(entry, folder)| {
            let is_captures = || entry.file_name().is_some_and(classify::is_captures_name);
            self.is_below_root(folder)
                && (classify::bound_by(self.files, folder).is_some() || (is_captures() && self.owner(folder).is_some()))
        })
    }

    fn is_below_root(&self, path: &Path) -> bool {
        path.as_os_str().len() > self.root.as_os_str().len()
    }

    /// The database whose capture folder this is.
    fn owner(&self, folder: &Path) -> Option<PathBuf> {
        let member = without_suffix(folder, CAPTURE_SUFFIX).filter(|file| (self.is_member)(file));
        member.or_else(|| classify::captured_by(self.files, folder))
    }

    /// Each watch precedes the read that it covers, so that no change falls between the two.
    fn examine(&mut self, path: &Path, unread: &mut Vec<PathBuf>, found: &mut Found) -> io::Result<Option<Uncovered>> {
        let kind = self.files.kind(path)?;
        if let Some(file) = classify::bound_by(self.files, path)
            && self.is_below_root(path)
        {
            if classify::may_exist(self.files, &path.join("meta")) {
                found.bound.insert(file);
            }
            return Ok(None);
        }
        match kind {
            Kind::Directory => self.examine_directory(path, unread, found).map(|()| None),
            Kind::File => self.examine_file(path, found),
            // The final slash makes a watch follow the link.
            Kind::Link if self.is_followed(path) => {
                self.examine_directory(&path.join(""), unread, found).map(|()| None)
            }
            Kind::Link => Ok(Some(self.examine_link(path, found))),
            Kind::Special => Ok(Some(Uncovered::Empty)),
        }
    }

    fn watch(&mut self, path: &Path, watch: Watch, found: &mut Found) -> io::Result<()> {
        match self.files.watch(path, watch) {
            // That is how inotify reports its limit, which any other process of this user can reach.
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                // Without the final slash of a link that counts as a folder.
                found.unwatched.insert(path.components().collect());
                Ok(())
            }
            watched => watched,
        }
    }

    fn examine_directory(&mut self, path: &Path, unread: &mut Vec<PathBuf>, found: &mut Found) -> io::Result<()> {
        match self.owner(path) {
            Some(file) if self.is_below_root(path) => {
                if classify::may_exist(self.files, &path.join("mirror-highwater/meta")) {
                    found.captured.insert(file);
                }
                // Capture writes there at each commit, so only entries are watched. A lack of watches keeps the
                // database awake, and does not stop it.
                drop(self.files.watch(path, Watch::Entries));
            }
            _ if active(Bug::ProtectIgnoresWrites) => self.watch(path, Watch::Entries, found)?,
            // Any file can be emptied and become a database while it stays open.
            _ => {
                found.has_listed_folder = true;
                self.watch(path, Watch::EntriesAndWrites, found)?;
            }
        }
        unread.extend(self.files.entries(path)?);
        Ok(())
    }

    fn examine_file(&mut self, path: &Path, found: &mut Found) -> io::Result<Option<Uncovered>> {
        let mut content = classify::content(self.files, path)?;
        // The folder's watch shows no write through a hard link elsewhere, and none at all in a capture folder.
        let is_growing = matches!(content, Some(Uncovered::Empty | Uncovered::Incomplete));
        // SQLite takes a single byte for an empty database. Watching larger files could use up the watches.
        let is_placeholder = || self.files.head(path, 0).is_ok_and(|head| head.file_bytes == 1);
        if is_growing
            || (self.files.has_hard_links(path) && is_placeholder())
            || path.parent().is_some_and(|folder| self.owner(folder).is_some())
        {
            self.watch(path, Watch::NextChange, found)?;
            content = classify::content(self.files, path)?;
        }
        if content.is_none() && !self.can_capture(path) && !classify::has_stream(self.files, path) {
            return Ok(Some(Uncovered::Unsupported));
        }
        let is_plain = matches!(content, Some(Uncovered::Plain | Uncovered::Encrypted));
        if is_plain && !self.has_catalog && self.files.exists(&with_suffix(path, CAPTURE_SUFFIX).join("state.json")) {
            found.displacing.insert(path.to_owned());
            // A program encrypts its database like that. A restore would bring the old rows, and lack every later one.
            if self.files.head(path, 0)?.file_bytes.is_multiple_of(classify::PAGE_BYTES_MIN) {
                return Ok(Some(Uncovered::Encrypted));
            }
        }
        // Only the content decides, because a database can have a name such as `trade-journal`.
        if content.is_none() {
            found.databases.insert(path.to_owned());
        }
        Ok(if self.is_journal(path) { None } else { content })
    }

    /// Its stream needs a name, and its capture folder a place.
    fn can_capture(&self, file: &Path) -> bool {
        let name = file.strip_prefix(self.root).unwrap_or(file).to_str();
        let has_place = match self.files.kind(&with_suffix(file, CAPTURE_SUFFIX)) {
            Ok(kind) => kind != Kind::File,
            Err(error) => {
                classify::is_gone(&error) && file.parent().is_some_and(|folder| self.files.is_writable(folder))
            }
        };
        has_place && name.is_some()
    }

    fn is_journal(&self, path: &Path) -> bool {
        let may_be_database = |file: PathBuf| {
            (self.is_member)(&file) || classify::content(self.files, &file).is_ok_and(|it| it != Some(Uncovered::Plain))
        };
        let databases = SQLITE_SUFFIXES.iter().filter_map(|suffix| without_suffix(path, suffix));
        databases.chain(classify::without_super_journal_suffix(path)).any(may_be_database)
    }

    /// The link may lead elsewhere by now. No path of the directory may be found under a second name.
    fn is_followed(&self, link: &Path) -> bool {
        let is_apart = |target: PathBuf| !target.starts_with(self.root) && !self.root.starts_with(target);
        self.followed.contains(link) && self.files.resolve(link).is_ok_and(is_apart)
    }

    fn examine_link(&self, link: &Path, found: &mut Found) -> Uncovered {
        let target = match self.files.resolve(link) {
            Ok(target) if target.starts_with(self.root) => return Uncovered::Link,
            Ok(target) => target,
            Err(_) => return Uncovered::LinkOutside,
        };
        let mut unread = VecDeque::from([target.clone()]);
        for _ in 0..LINKED_PATHS_MAX {
            let Some(path) = unread.pop_front() else { break };
            let is_ours = self.owner(&path).or_else(|| classify::bound_by(self.files, &path)).is_some();
            let has_stream = classify::has_stream(self.files, &path);
            if has_stream && let Ok(relative) = path.strip_prefix(&target) {
                found.linked.insert(link.iter().chain(relative).collect());
            }
            let is_covered = is_ours || path == self.root || has_stream;
            match self.files.kind(&path) {
                _ if is_covered || self.is_accounted_for(&path) => {}
                Ok(Kind::Directory) if unread.len() < LINKED_PATHS_MAX => {
                    unread.extend(self.files.entries(&path).unwrap_or_default());
                }
                Ok(Kind::File) if classify::is_database(self.files, &path) => return Uncovered::LinkToDatabase,
                _ => {}
            }
        }
        Uncovered::LinkOutside
    }

    fn unreadable(&self, path: &Path) -> Uncovered {
        let is_file = self.files.kind(path).is_ok_and(|kind| kind == Kind::File);
        // Only its length shows a closed database, or one in rollback mode.
        let has_whole_pages = |bytes: u64| bytes > 0 && bytes.is_multiple_of(classify::PAGE_BYTES_MIN);
        let may_be_database =
            || self.files.exists(&with_suffix(path, "-wal")) || self.files.length(path).is_ok_and(has_whole_pages);
        // Every ext4 volume has that directory, and only root may read it.
        let may_hold_commits = if is_file { may_be_database() } else { !path.ends_with("lost+found") };
        if may_hold_commits { Uncovered::Hidden } else { Uncovered::Unreadable }
    }
}
