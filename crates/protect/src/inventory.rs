//! What a directory holds, for commands that look at it from outside. They walk it as `protect` does.

use crate::error::Error;
use crate::files::{Remembered, Status};
use crate::leftovers::has_departed;
use crate::names::stream_url;
use crate::tree::classify::{CAPTURE_SUFFIX, DIRECTORY_RECORD, with_suffix};
use crate::tree::exclude::Exclusions;
use crate::tree::files::OsFiles;
use crate::tree::{Tree, Uncovered};
use highwater_disk::OsDisk;
use highwater_sqlite::bind::bound_to;
use highwater_sqlite::capture::{self, Condition, StartLine, StreamEnd, UnfinishedCopy};
use highwater_sqlite::engine::status_page::CaptureStatus;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Tells those commands that a database belongs to a protected directory, and what that leaves out. It is in the
/// database's capture folder, since a file of ours in the program's own directory could disturb the program.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryRecord {
    /// How many levels the root is above the database. A container may see it under another path.
    pub depth: usize,
    #[serde(flatten)]
    pub excluded: Exclusions,
    /// The root's inode, which tells a database that has moved to another depth from a start on another folder.
    pub root_inode: Option<u64>,
    /// The database's old names that the URL's record lacked when this was written.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed_from: BTreeMap<String, StreamEnd>,
    /// The last start on this disk. Any later line at the URL is another machine's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_start: Option<StartLine>,
    /// Why the directory as a whole is not protected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    condition: Option<String>,
}

impl DirectoryRecord {
    fn path(file: &Path) -> PathBuf {
        with_suffix(file, CAPTURE_SUFFIX).join(DIRECTORY_RECORD)
    }

    pub fn load(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::path(file)).ok()?).ok()
    }

    pub fn store(file: &Path, root: &Path, excluded: &Exclusions, renamed_from: BTreeMap<String, StreamEnd>) {
        let record = Self {
            depth: file.iter().count() - root.iter().count(),
            excluded: excluded.clone(),
            root_inode: root.metadata().ok().map(|root| root.ino()),
            renamed_from,
            last_start: Self::load(file).and_then(|record| record.last_start),
            condition: None,
        };
        record.save(file);
    }

    /// For a database that is excluded now. It may be the only one, and commands must not send it.
    pub fn set_excluded(file: &Path, excluded: &Exclusions) {
        if let Some(record) = Self::load(file) {
            Self { excluded: excluded.clone(), ..record }.save(file);
        }
    }

    pub fn add_old_names(file: &Path, old_names: BTreeMap<String, StreamEnd>) {
        if let Some(mut record) = Self::load(file) {
            record.renamed_from.extend(old_names);
            record.save(file);
        }
    }

    pub fn forget_old_names(file: &Path) {
        if let Some(record) = Self::load(file) {
            Self { renamed_from: BTreeMap::new(), ..record }.save(file);
        }
    }

    /// The latest that these databases have recorded.
    pub fn last_start(files: &BTreeSet<PathBuf>) -> Option<StartLine> {
        files.iter().filter_map(|file| Self::load(file)?.last_start).max_by_key(|line| line.offset)
    }

    pub fn set_last_start(file: &Path, last_start: Option<StartLine>) {
        if let Some(record) = Self::load(file) {
            Self { last_start, ..record }.save(file);
        }
    }

    pub fn set_condition(file: &Path, condition: Option<&Condition>) {
        if let Some(record) = Self::load(file) {
            Self { condition: condition.map(|condition| condition.message.clone()), ..record }.save(file);
        }
    }

    fn save(&self, file: &Path) {
        if Self::load(file).as_ref() == Some(self) {
            return;
        }
        // A new file, so that no link leads the write elsewhere.
        Self::remove(file);
        // Without the record, the status lists more, and a start restores more. Capture itself reports a full disk.
        if let Ok(created) = fs::File::create_new(Self::path(file)) {
            drop(serde_json::to_writer(std::io::BufWriter::new(created), self));
        }
    }

    pub fn remove(file: &Path) {
        // Most files have none.
        drop(fs::remove_file(Self::path(file)));
    }
}

/// The paths below a directory.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Inventory {
    /// The databases that have a stream, through capture or the extension.
    pub replicated: BTreeSet<PathBuf>,
    /// The replicated databases that `protect` has been told to leave out since.
    pub excluded: BTreeSet<PathBuf>,
    /// Every other path, unless it is excluded.
    pub uncovered: BTreeMap<PathBuf, Uncovered>,
    /// The uncovered paths that keep a protected directory from being protected.
    pub gaps: BTreeSet<PathBuf>,
    /// The status of its other files, if they are protected. They are then not among the uncovered paths.
    pub files: Option<Status>,
    /// Why a directory as a whole is not protected.
    pub condition: Option<String>,
    /// `--exclude` leaves out a database, with or without a stream.
    pub has_excluded_database: bool,
    /// `--exclude` leaves out one of the other paths.
    pub has_excluded_file: bool,
}

impl Inventory {
    /// Walks the directory. Symbolic links are not followed.
    /// # Errors
    /// The directory cannot be read.
    pub fn of(directory: &Path) -> Result<Self, Error> {
        let directory = directory.canonicalize()?;
        let mut found = Tree::new(OsFiles::default(), directory.clone(), &Exclusions::default()).scan(&|_| false)?;
        found.captured.retain(|file| !is_left_by_move(file) && !has_departed(file) && !stays_deleted(file));
        let roots = protected_roots(found.captured.union(&found.databases));
        // `None` outside any protected directory.
        let is_left_out = |path: &Path| {
            let (root, record) = path.ancestors().find_map(|root| roots.get_key_value(root))?;
            Some(record.excluded.matches(root, path.strip_prefix(root).ok()?))
        };
        let mut inventory = Self { replicated: &found.captured | &found.bound, ..Self::default() };
        inventory.condition = roots.values().find_map(|record| record.condition.clone());
        let of_files = directory.ancestors().find_map(|root| Some((root, Remembered::exclusions(root)?)));
        let is_unstored = |path: &Path| {
            of_files
                .as_ref()
                .is_some_and(|(root, excluded)| path.strip_prefix(root).is_ok_and(|it| excluded.matches(root, it)))
        };
        let is_excluded = |file: &PathBuf| (is_left_out(file) == Some(true) || is_unstored(file)) && !is_running(file);
        inventory.excluded = found.captured.into_iter().filter(is_excluded).collect();
        let is_skipped = |file: &PathBuf| is_left_out(file).unwrap_or_else(|| is_unstored(file));
        inventory.has_excluded_database =
            !inventory.excluded.is_empty() || found.databases.difference(&inventory.replicated).any(is_skipped);
        inventory.has_excluded_file = found.uncovered.keys().any(|path| is_unstored(path));
        // The verdict of the files above must not pass for that of a folder of which they store nothing.
        let is_subfolder = of_files.as_ref().is_some_and(|(root, _)| *root != directory);
        let mut paths = found.uncovered.keys().chain(&found.databases).peekable();
        let is_all_unstored =
            is_unstored(&directory) || (paths.peek().is_some() && paths.all(|path| is_unstored(path)));
        if is_subfolder && is_all_unstored && inventory.replicated == inventory.excluded {
            inventory.condition = Some(format!("--exclude leaves out everything in {}", directory.display()));
        }
        let has_no_member = !inventory.excluded.is_empty() && inventory.replicated == inventory.excluded;
        if has_no_member && of_files.is_none() {
            inventory.condition = Some(format!("--exclude leaves out every database in {}", directory.display()));
        }
        let is_unfinished = |file: &PathBuf| {
            let awaits_capture = is_left_out(file) == Some(false) && !inventory.replicated.contains(file);
            awaits_capture && (capture::awaits_first_commit(file) || UnfinishedCopy::find(file, None).is_some())
        };
        let unfinished = found.databases.extract_if(.., is_unfinished);
        found.uncovered.extend(unfinished.map(|file| (file, Uncovered::Incomplete)));
        let databases = found.databases.into_iter().map(|file| (file, Uncovered::NoStream));
        for (path, mut reason) in found.uncovered.into_iter().chain(databases) {
            match is_left_out(&path) {
                _ if inventory.replicated.contains(&path) => continue,
                Some(true) => continue,
                Some(false) if reason.is_gap() => _ = inventory.gaps.insert(path.clone()),
                None if reason == Uncovered::NoStream => reason = Uncovered::NotNamed,
                _ => {}
            }
            inventory.uncovered.insert(path, reason);
        }
        inventory.files = directory.ancestors().find_map(Status::checked);
        // Inside a protected directory, such a folder is the program's copy of its own, or another application's.
        let is_apart = |root: &PathBuf| inventory.files.is_none() && root.parent().and_then(is_left_out).is_none();
        let nested = found.files_roots.into_iter().filter(|root| is_apart(root) && Remembered::is_original(root));
        let nested = BTreeMap::from_iter(nested.filter_map(|root| Status::checked(&root).map(|status| (root, status))));
        let nested_condition = nested.iter().find_map(|(root, status)| {
            Some(format!("the other files in {}: {}", root.display(), status.condition.as_ref()?))
        });
        inventory.condition = inventory.condition.or(nested_condition);
        let has_catalog = |path: &Path| inventory.files.is_some() || path.ancestors().any(|it| nested.contains_key(it));
        // The catalog also has the SQLite files that capture has not taken.
        inventory.uncovered.retain(|path, reason| match reason {
            _ if !has_catalog(path) => true,
            Uncovered::NoStream | Uncovered::NotNamed => is_running(path),
            _ => reason.is_gap() || *reason == Uncovered::LinkOutside,
        });
        inventory.gaps.retain(|path| inventory.uncovered.contains_key(path));
        Ok(inventory)
    }

    /// Whether the program has deleted or renamed one of the databases since the walk.
    #[must_use]
    pub fn is_gone(file: &Path) -> bool {
        has_departed(file) && matches!(bound_to(&OsDisk::default(), file), Ok(None))
    }

    /// The uncovered paths that are databases.
    pub fn without_stream(&self) -> impl Iterator<Item = &PathBuf> {
        let databases = self.uncovered.iter().filter(|(_, it)| matches!(it, Uncovered::NoStream | Uncovered::NotNamed));
        databases.map(|(file, _)| file)
    }
}

/// What the last run on `root` has left out. Without `--files`, only the records of its `captured` databases show that.
pub(crate) fn last_exclusions(root: &Path, captured: impl FnOnce() -> BTreeSet<PathBuf>) -> Exclusions {
    let of_databases = || protected_roots(captured().iter()).remove(root).map(|record| record.excluded);
    Remembered::exclusions(root).or_else(of_databases).unwrap_or_default()
}

/// The patterns of `--exclude` in the last run on this directory.
#[must_use]
pub fn last_patterns(directory: &Path) -> Vec<String> {
    let Ok(root) = directory.canonicalize() else { return Vec::new() };
    // Only folders show a mirror, so no file is opened.
    let scan = || Tree::new(OsFiles::default(), root.clone(), &Exclusions::default()).scan(&|path| path.is_file());
    last_exclusions(&root, || scan().map(|found| found.captured).unwrap_or_default()).plain
}

/// Whether the last run on `root`, whose files are protected, has left out the path with this relative `name`.
#[must_use]
pub fn was_excluded(root: &Path, name: &Path) -> bool {
    Remembered::exclusions(root).is_some_and(|excluded| excluded.matches(root, name))
}

/// The stream of the mirror beside `file`.
pub(crate) fn bound_url(file: &Path) -> Option<String> {
    Some(bound_to(&OsDisk::default(), &capture::mirror_of(file)?).ok()??.url)
}

/// Whether `file` is missing, and its mirror has come from another name. The next start discards that mirror.
fn is_left_by_move(file: &Path) -> bool {
    let has_other_name = || {
        let root = file.ancestors().nth(DirectoryRecord::load(file)?.depth)?;
        let name = file.strip_prefix(root).ok()?.to_str()?;
        Some(!bound_url(file)?.ends_with(&stream_url("", name)))
    };
    !file.exists() && has_other_name() == Some(true)
}

/// Whether a run with `--files` goes on without this database. Its folder stays if that has files in `lost/`.
fn stays_deleted(file: &Path) -> bool {
    let has_started = || file.ancestors().find_map(Status::of).is_some_and(|files| files.running && !files.starting);
    !file.exists() && has_started() && !is_running(file)
}

fn is_running(file: &Path) -> bool {
    CaptureStatus::of(file).is_ok_and(|status| status.running)
}

/// The protected directories that these files belong to, each with its latest record.
pub(crate) fn protected_roots<'a>(files: impl Iterator<Item = &'a PathBuf>) -> BTreeMap<PathBuf, DirectoryRecord> {
    let mut files = Vec::from_iter(files);
    // A database that is excluded now still has the record of an earlier run, so the newest counts.
    let written_at = |file: &Path| DirectoryRecord::path(file).metadata().and_then(|record| record.modified()).ok();
    files.sort_by_cached_key(|file| (is_running(file), written_at(file)));
    let mut roots = BTreeMap::new();
    for file in files {
        if let Some(record) = DirectoryRecord::load(file)
            && let Some(root) = file.ancestors().nth(record.depth)
        {
            roots.insert(root.to_owned(), record);
        }
    }
    roots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_version_1_is_read() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(
            record,
            DirectoryRecord { depth: 2, excluded: Exclusions::plain(&["*.bak".to_owned()]), ..Default::default() }
        );
    }

    #[test]
    fn record_with_readings_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-readings.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        let paths = ["new.db", "app.db", "app.db-wal", "app.db-capture/state.json"];
        assert_eq!(
            paths.map(|path| record.excluded.matches("/data".as_ref(), path.as_ref())),
            [true, false, false, false]
        );
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_an_empty_folder_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-empty-folder.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("keys")).unwrap();
        assert_eq!(["keys", "keys/a"].map(|path| record.excluded.matches(root.path(), path.as_ref())), [false, true]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_negations_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-negations.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        let is_excluded = |path: &str| record.excluded.matches("/volume".as_ref(), path.as_ref());
        assert_eq!(["new.db", "app.db"].map(is_excluded), [true, false]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_an_earlier_negation_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-earlier-negations.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        let is_excluded = |path: &str| record.excluded.matches("/volume".as_ref(), path.as_ref());
        assert_eq!(["a.txt", "a.db", "b.db"].map(is_excluded), [true, false, true]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_the_last_start_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-last-start.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(record.last_start.map(|line| line.offset), Some(34));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_an_old_name_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/directory-1-renamed.json"));
        let record: DirectoryRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(Vec::from_iter(record.renamed_from.keys()), ["import.db"]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }
}
