//! The patterns of `--exclude`.

use super::classify::{CAPTURE_SUFFIX, SQLITE_SUFFIXES};
use super::glob::{ANY_FOLDERS, glob_matches};
use super::readings;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Ends the name of a folder that a reading spares without its contents.
pub(crate) const FOLDER_ALONE: &str = "/.";

/// What a run leaves out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Exclusions {
    /// The patterns as they were given.
    #[serde(rename = "excluded")]
    pub plain: Vec<String>,
    /// Their [further readings](readings), each with the stored paths that it must not match.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub readings: BTreeMap<String, BTreeSet<String>>,
    /// The further readings of each pattern that begins with `!`. Only the start knows the directory's path as it was
    /// typed, so they are not derived again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub negations: BTreeMap<String, BTreeSet<String>>,
    /// For each reading whose pattern follows some of those, how many. As in `.gitignore`, they do not affect it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_negations: BTreeMap<String, usize>,
}

impl Exclusions {
    pub fn plain(patterns: &[String]) -> Self {
        Self { plain: patterns.to_vec(), ..Self::default() }
    }

    /// `wanted` has the pattern of each reading, and `directory` is the path on the command line.
    pub fn read_negations(&mut self, wanted: &BTreeMap<String, String>, directory: &Path) {
        let read = |negation: &str| (negation.to_owned(), readings::of(negation, directory));
        self.negations = self.negated().map(read).filter(|(_, further)| !further.is_empty()).collect();
        let count_before = |pattern: &String| {
            let earlier = &self.plain[..self.plain.iter().rposition(|it| it == pattern).unwrap_or(0)];
            earlier.iter().filter(|it| it.starts_with('!')).count()
        };
        let counts = wanted.iter().map(|(reading, pattern)| (reading.clone(), count_before(pattern)));
        self.earlier_negations = counts.filter(|(_, count)| *count > 0).collect();
    }

    fn negated(&self) -> impl Iterator<Item = &str> {
        self.plain.iter().filter_map(|pattern| pattern.strip_prefix('!'))
    }

    pub fn matches(&self, root: &Path, relative: &Path) -> bool {
        let is_folder =
            |path: &Path| path != relative || root.join(path).symlink_metadata().is_ok_and(|it| it.is_dir());
        let is_spared = |kept: &BTreeSet<String>, path: &Path| {
            // A missing folder is spared too, so that it is restored.
            let is_other_kind = || root.join(path).symlink_metadata().is_ok_and(|it| !it.is_dir());
            let is_alone = || kept.contains(&format!("{}{FOLDER_ALONE}", path.display())) && !is_other_kind();
            is_kept(kept, path) || (path == relative && is_alone())
        };
        let is_read = |path| {
            self.readings.iter().any(|(reading, kept)| {
                readings::matches(reading, path, is_folder)
                    && !is_spared(kept, path)
                    && !self.is_negated(reading, path, is_folder(path))
            })
        };
        is_excluded(&self.plain, relative) || with_folders(relative).any(is_read)
    }

    /// The stored files in `folder` that the readings spare, as paths from there.
    pub fn spared_below(&self, folder: &Path) -> impl Iterator<Item = &Path> {
        let files = self.readings.values().flatten().filter(|name| !name.ends_with(FOLDER_ALONE));
        files.filter_map(move |name| Path::new(name).strip_prefix(folder).ok().filter(|_| Path::new(name) != folder))
    }

    /// What the patterns with a path from the root name in `folder`, as patterns from there.
    pub fn named_below(&self, folder: &Path) -> impl Iterator<Item = String> {
        let paths = self.plain.iter().chain(self.readings.keys()).filter(|pattern| !pattern.starts_with('!'));
        paths.filter_map(move |pattern| {
            let mut names = pattern.trim_start_matches("./").trim_matches('/').split('/');
            let leads_there = folder.iter().all(|name| names.next().is_some_and(|it| glob_matches(it, name)));
            Some(Vec::from_iter(names).join("/")).filter(|rest| leads_there && !rest.is_empty())
        })
    }

    /// Whether a later pattern that begins with `!` names this path, as in `.gitignore`. No reading may leave out what
    /// the user means to keep.
    pub fn is_negated(&self, reading: &str, path: &Path, is_folder: bool) -> bool {
        let text = path.to_string_lossy();
        self.negated().skip(self.earlier_negations.get(reading).copied().unwrap_or(0)).any(|negation| {
            let names = |path: &Path| {
                let mut further = self.negations.get(negation).into_iter().flatten();
                (matches(negation, path) && (is_folder || !negation.ends_with('/')))
                    || further.any(|reading| readings::matches(reading, path, |_| is_folder))
            };
            if negation.ends_with(ANY_FOLDERS) {
                with_folders(path).any(names)
            } else {
                with_database(&text).map(Path::new).any(names)
            }
        })
    }
}

/// Whether a reading that spares these paths leaves out every file that it matches.
pub(crate) fn spares_no_file(kept: &BTreeSet<String>) -> bool {
    kept.iter().all(|name| name.ends_with(FOLDER_ALONE))
}

fn is_kept(kept: &BTreeSet<String>, path: &Path) -> bool {
    with_database(&path.to_string_lossy()).any(|name| kept.contains(name))
}

/// The name, and that of the database which it would lie beside. A database is protected only together with those files.
fn with_database(name: &str) -> impl Iterator<Item = &str> {
    SQLITE_SUFFIXES.into_iter().chain([CAPTURE_SUFFIX, ""]).filter_map(|suffix| name.strip_suffix(suffix))
}

/// The path, and the folders between it and the root.
pub(crate) fn with_folders(relative: &Path) -> impl Iterator<Item = &Path> {
    relative.ancestors().filter(|path| !path.as_os_str().is_empty())
}

/// A pattern with a slash matches a path from the root, and any other matches a name at any depth.
pub(crate) fn is_excluded(patterns: &[String], relative: &Path) -> bool {
    with_folders(relative).any(|path| patterns.iter().any(|pattern| matches(pattern, path)))
}

fn matches(pattern: &str, path: &Path) -> bool {
    let pattern = pattern.trim_start_matches("./").trim_end_matches('/');
    match pattern.strip_prefix('/') {
        Some(anchored) => glob_matches(anchored, path.as_os_str()),
        None if pattern.contains('/') => glob_matches(pattern, path.as_os_str()),
        None => path.file_name().is_some_and(|name| glob_matches(pattern, name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names_or_paths_from_the_root() {
        let patterns = ["*.bak", "cache/", "logs/*.db", "/top.db"].map(str::to_owned);
        let is_excluded = |path: &str| is_excluded(&patterns, Path::new(path));
        assert!(["a.bak", "x/a.bak", "x/cache/a.db", "logs/a.db", "top.db"].into_iter().all(is_excluded));
        assert!(!["a.db", "x/logs/a.db", "logs/x/a.db", "x/top.db", "cached.db"].into_iter().any(is_excluded));
    }

    #[test]
    fn a_negation_keeps_only_what_it_names() {
        let keeps = |negation: &str, path: &str| {
            let mut exclusions = Exclusions::plain(&[negation.into()]);
            exclusions.read_negations(&BTreeMap::new(), "/srv/data".as_ref());
            exclusions.is_negated("**", path.as_ref(), false)
        };
        for negation in ["!a.db", "!x/a.db", "!/x/*", "!x/**", "!**/a.db", "!data/x/a.db", "!/srv/data/x/a.db"] {
            assert!(keeps(negation, "x/a.db") && keeps(negation, "x/a.db-wal"), "{negation}");
        }
        assert!(keeps("!x/**", "x/y/a.db"));
        for negation in ["!public/**", "!public/*", "!*/", "!docs/.env", "!README.md"] {
            assert!(!keeps(negation, ".env"), "{negation}");
        }
    }
}
