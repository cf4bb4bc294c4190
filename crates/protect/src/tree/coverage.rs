//! Tries a pattern of `--exclude` on the paths that exist, so that a start can name one that has no effect.

use super::exclude::{Exclusions, is_excluded};
use super::glob::WILDCARDS;
use super::readings;
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

/// A larger directory is not searched to its end, because that would delay its start.
const PATHS_MAX: usize = 20_000;

/// The relative paths, the shallow ones first. Links are not followed.
fn paths(root: &Path) -> impl Iterator<Item = PathBuf> {
    let mut folders = VecDeque::<PathBuf>::new();
    let mut entries = root.read_dir().ok();
    let next = move || loop {
        if let Some(Ok(entry)) = entries.as_mut().and_then(Iterator::next) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push_back(entry.path());
            }
            return Some(entry.path().strip_prefix(root).ok()?.to_owned());
        }
        entries = folders.pop_front()?.read_dir().ok();
    };
    std::iter::from_fn(next).take(PATHS_MAX)
}

fn with_readings(pattern: &str, directory: &Path) -> Exclusions {
    let readings = readings::of(pattern, directory).into_iter().map(|reading| (reading, BTreeSet::new()));
    Exclusions { readings: readings.collect(), ..Exclusions::plain(&[pattern.to_owned()]) }
}

/// `false` if the directory is too large to tell.
pub(crate) fn matches_nothing(pattern: &str, directory: &Path) -> bool {
    let exclusions = with_readings(pattern, directory);
    let plain = pattern.trim_start_matches("./").trim_end_matches('/');
    if plain.contains('/') && !plain.contains(WILDCARDS) && !plain.contains('\\') {
        let mut named = exclusions.readings.keys().map(String::as_str).chain([plain.trim_start_matches('/')]);
        return named.all(|path| path.starts_with("..") || directory.join(path).symlink_metadata().is_err());
    }
    let searched =
        paths(directory).try_fold(0, |count, path| (!exclusions.matches(directory, &path)).then_some(count + 1));
    searched.is_some_and(|count| count < PATHS_MAX)
}

/// A path that the shell would match, because its wildcards take a character of several bytes.
pub(crate) fn missed_by_bytes(pattern: &str, patterns: &[String], directory: &Path) -> Option<PathBuf> {
    if !pattern.contains(['?', '[']) {
        return None;
    }
    let narrow = |text: &str| text.replace(|it: char| !it.is_ascii(), "_");
    let (as_bytes, as_characters) = (with_readings(pattern, directory), with_readings(&narrow(pattern), directory));
    paths(directory).find(|path| {
        as_characters.matches(directory, narrow(&path.to_string_lossy()).as_ref())
            && !as_bytes.matches(directory, path)
            && !is_excluded(patterns, path)
    })
}

/// A file that `negation` names, and that a plain pattern leaves out all the same.
pub(crate) fn left_out_despite(negation: &str, patterns: &[String], directory: &Path) -> Option<PathBuf> {
    let named = with_readings(negation, directory);
    paths(directory).find(|path| named.matches(directory, path) && is_excluded(patterns, path))
}

/// Whether the reading leaves out a path, if it spares those that are `kept`.
pub(crate) fn has_match(reading: &str, kept: &BTreeSet<String>, directory: &Path) -> bool {
    let exclusions = Exclusions { readings: [(reading.to_owned(), kept.clone())].into(), ..Exclusions::default() };
    paths(directory).any(|path| exclusions.matches(directory, &path))
}

/// Whether the pattern itself names a regular file, rather than a folder above one.
pub(crate) fn matches_a_file(pattern: &str, directory: &Path) -> bool {
    let is_match = |path: &Path| is_excluded(&[pattern.to_owned()], path);
    paths(directory)
        .any(|path| is_match(&path) && !path.parent().is_some_and(is_match) && directory.join(&path).is_file())
}

/// `false` if the directory is too large to tell.
pub(crate) fn matches_any(pattern: &str, directory: &Path) -> bool {
    let exclusions = with_readings(pattern, directory);
    paths(directory).any(|path| exclusions.matches(directory, &path))
}
