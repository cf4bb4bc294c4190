//! Decides what `--exclude` leaves out. A further reading of a pattern never ends the protection of a stored path.

use super::outage::outlast;
use super::pattern_warnings::{flag, warn_of_mistakes, warn_of_plain_only};
use crate::config::{Catalog, Config, Contact};
use crate::error::Result;
use crate::files::{PathKind, Remembered, Selector, Stored};
use crate::inventory::last_exclusions;
use crate::record;
use crate::tree::classify::{SQLITE_SUFFIXES, without_suffix};
use crate::tree::exclude::{Exclusions, FOLDER_ALONE, is_excluded, spares_no_file, with_folders};
use crate::tree::files::OsFiles;
use crate::tree::{Tree, coverage, glob, names, readings};
use highwater_sqlite::capture::Options;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A reading that matches more stored paths is not used, because each local record lists them.
const KEPT_MAX: usize = 1_000;

pub(super) fn decide(
    config: &Config,
    catalog: &dyn Catalog,
    patterns: &[String],
    contact: Contact,
) -> Result<Exclusions> {
    warn_of_plain_only("--files-log", &config.files.logs, &config.path);
    warn_of_plain_only("--leave-alone", &config.left_alone, &config.path);
    let mut exclusions = Exclusions::plain(patterns);
    let mut wanted = wanted_readings(patterns, &config.path);
    keep_lapsed(patterns, &mut wanted, &config.path);
    if wanted.is_empty() {
        return Ok(exclusions);
    }
    exclusions.read_negations(&wanted, &config.path);
    let stored = find_stored(config, catalog, &exclusions, &wanted, contact)?;
    for (reading, pattern) in wanted {
        if let Some(kept) = stored.spared_by(&reading, &pattern, &exclusions, &config.path) {
            exclusions.readings.insert(reading, kept);
        }
    }
    Ok(exclusions)
}

/// Each with its pattern.
fn wanted_readings(patterns: &[String], directory: &Path) -> BTreeMap<String, String> {
    let mut wanted = BTreeMap::new();
    for (index, pattern) in patterns.iter().enumerate() {
        // The last use of a pattern decides which negations follow it.
        if patterns[index + 1..].contains(pattern) {
            continue;
        }
        warn_of_mistakes(pattern, patterns, directory);
        let further = readings::of(pattern, directory).into_iter().filter(|reading| !readings::is_root(reading));
        wanted.extend(further.map(|reading| (reading, pattern.clone())));
    }
    wanted
}

/// A pattern that begins with the directory's own path must not stop matching if that directory gets another path.
fn keep_lapsed(patterns: &[String], wanted: &mut BTreeMap<String, String>, directory: &Path) {
    let Some(last) = Remembered::exclusions(directory) else { return };
    if !last.plain.iter().all(|pattern| patterns.contains(pattern)) {
        return;
    }
    for reading in last.readings.into_keys() {
        if let Entry::Vacant(lapsed) = wanted.entry(reading) {
            let pattern = format!("/{}", lapsed.key());
            log!(
                "warning: the same --exclude left out {pattern} in the last run, but no longer names it in {}. Only this \
                 disk still leaves it out, so begin the pattern with the directory's new path",
                directory.display()
            );
            lapsed.insert(pattern);
        }
    }
}

/// What is known of the stored paths.
enum Known {
    /// With what the last run here has left out.
    Listed(BTreeMap<PathBuf, PathKind>, Exclusions),
    /// The URL cannot be read, and the last run here has used these.
    LastRun(Exclusions),
}

impl Known {
    /// What a reading of `pattern` must spare, or `None` if it cannot be used. It warns of either.
    fn spared_by(
        &self,
        reading: &str,
        pattern: &str,
        given: &Exclusions,
        directory: &Path,
    ) -> Option<BTreeSet<String>> {
        let (stored, last) = match self {
            Self::Listed(stored, last) => (stored, last),
            Self::LastRun(last) => {
                let kept = last.readings.get(reading);
                if kept.is_none_or(|kept| !spares_no_file(kept)) {
                    warn_of_unknown(pattern, reading);
                }
                return kept.cloned();
            }
        };
        let (mut matched, mut has_only_files) = (BTreeSet::new(), true);
        let mut empty_folders = BTreeSet::new();
        // The paths below a folder follow it.
        let is_empty = |folder: &PathBuf| {
            stored.range::<PathBuf, _>(folder..).nth(1).is_none_or(|(next, _)| !next.starts_with(folder))
        };
        for (path, kind) in stored.iter().filter(|(path, _)| !is_excluded(&given.plain, path)) {
            // A file such as `trade-journal` is left out together with `trade`.
            let owner = SQLITE_SUFFIXES.iter().find_map(|suffix| without_suffix(path, suffix));
            let is_folder = |it: &Path| it != path || *kind == PathKind::Folder;
            for name in with_folders(path)
                .chain(owner.as_deref())
                .filter(|it| readings::matches(reading, it, is_folder) && !given.is_negated(reading, it, is_folder(it)))
            {
                // Nothing that is stored depends on what such a folder gets later, which may be a secret.
                if name == path && *kind == PathKind::Folder && is_empty(path) {
                    empty_folders.insert(format!("{}{FOLDER_ALONE}", name.display()));
                    continue;
                }
                matched.insert(name.to_string_lossy().into_owned());
                has_only_files &= !is_folder(name) && *kind != PathKind::Database;
            }
        }
        if matched.is_empty() && empty_folders.len() <= KEPT_MAX {
            return Some(empty_folders);
        }
        // A program renames databases and folders, and rotates a series such as `*.log`. To spare only their stored
        // names would end their protection at the next rename, and leave a store without its newest files.
        let is_series = reading.rsplit('/').next().is_some_and(|name| name.contains(glob::WILDCARDS));
        let is_usable = has_only_files && !is_series && matched.len() + empty_folders.len() <= KEPT_MAX;
        // A rollback can bring back a name under which this disk has kept a secret since.
        if let Some(kept) = last.readings.get(reading) {
            let returned = Vec::from_iter(matched.difference(kept).cloned());
            let exposes = if is_usable {
                returned.iter().any(|name| directory.join(name).symlink_metadata().is_ok())
            } else {
                !returned.is_empty() && coverage::has_match(reading, kept, directory)
            };
            if exposes {
                log!(
                    "warning: {} still leaves out what it did in the last run here, so these stored paths are neither \
                     restored nor protected: {}",
                    flag(pattern),
                    names(&returned)
                );
                return Some(kept.clone());
            }
        }
        let others = if is_usable {
            "A match at any other path is left out"
        } else if pattern.contains(glob::ANY_FOLDERS) {
            "New paths like them are uploaded too, except where the pattern matches with one name in place of **"
        } else {
            "New paths like them are uploaded too"
        };
        if is_usable {
            warn_of_kept(pattern, reading, &matched, others);
            return Some(&matched | &empty_folders);
        }
        matched.extend(empty_folders.iter().map(|name| name.trim_end_matches(FOLDER_ALONE).to_owned()));
        warn_of_kept(pattern, reading, &matched, others);
        None
    }
}

fn find_stored(
    config: &Config,
    catalog: &dyn Catalog,
    plain: &Exclusions,
    wanted: &BTreeMap<String, String>,
    contact: Contact,
) -> Result<Known> {
    let root = config.path.canonicalize()?;
    // Only folders show a mirror, so no file is opened.
    let mirrored = Tree::new(OsFiles::default(), root.clone(), plain).scan(&|path| path.is_file())?.captured;
    let last = last_exclusions(&root, || mirrored.clone());
    // A mirror in a folder that the last run has left out was copied or moved there.
    let captured =
        mirrored.iter().filter_map(|file| file.strip_prefix(&root).ok()).filter(|name| !last.matches(&root, name));
    let captured = Vec::from_iter(captured.map(|name| (name.to_owned(), PathKind::Database)));
    let listed = |mut stored: BTreeMap<PathBuf, PathKind>, last| {
        // A bucket that is not mounted looks empty, and only the start of such a database notices that. With `--adopt`
        // that start would upload it instead.
        if stored.is_empty() && !config.options.adopt {
            stored.extend(captured);
        }
        Known::Listed(stored, last)
    };
    if contact != Contact::Failed
        && let Ok(stored) = list(config, catalog, Duration::ZERO)
    {
        return Ok(listed(stored, last));
    }
    // Only a directory with a captured database starts in an outage.
    if mirrored.is_empty() {
        match list(config, catalog, config.options.timeout) {
            Ok(stored) => return Ok(Known::Listed(stored, last)),
            Err(error) if error.is_outage() => return Err(error),
            // The start meets this again, and may be able to repair it.
            Err(_) => {}
        }
    }
    // Only the URL can tell a new pattern's secret from a stored path, and an upload cannot be taken back.
    let is_new = |(reading, pattern)| !last.readings.contains_key(reading) && !last.plain.contains(pattern);
    if !mirrored.is_empty()
        && wanted.iter().any(is_new)
        && let Ok(stored) = list(config, catalog, config.options.timeout)
    {
        return Ok(listed(stored, last));
    }
    Ok(Known::LastRun(last))
}

fn list(config: &Config, catalog: &dyn Catalog, timeout: Duration) -> Result<BTreeMap<PathBuf, PathKind>> {
    let url = config.url.trim_end_matches('/');
    let listing = outlast(url, timeout, || catalog.list(url))?;
    let options = Options { timeout, ..config.options.clone() };
    let files = if listing.catalogs.contains("") { Stored::salvage(url, &options)? } else { None };
    // A member whose stream is lost was stored too, and this disk may have its only copy.
    let mut members = record::read(url, &options)?.members;
    members.remove(record::FILES);
    let databases =
        listing.databases.union(&members).filter(|name| !files.as_ref().is_some_and(|files| files.is_deleted(name)));
    let everything = Selector::Path(PathBuf::new());
    // A user may have interrupted a file's first upload in order to exclude it.
    let others = files.iter().flat_map(|files| files.list(&everything)).filter(|listed| listed.bytes.is_some());
    let others = others.map(|listed| (listed.path.into(), listed.kind));
    Ok(databases.map(|name| (name.into(), PathKind::Database)).chain(others).collect())
}

fn warn_of_unknown(pattern: &str, reading: &str) {
    let advice = readings::as_plain(reading).map_or("name each path".to_owned(), |it| format!("add {}", flag(&it)));
    log!(
        "warning: {} does not leave out every {reading}, because the URL cannot show what is stored already. To exclude \
         that in any case, {advice}",
        flag(pattern)
    );
}

fn warn_of_kept(pattern: &str, reading: &str, kept: &BTreeSet<String>, others: &str) {
    let flags = match readings::as_plain(reading) {
        Some(plain) => flag(&plain),
        None => {
            Vec::from_iter(kept.iter().take(KEPT_MAX).map(|path| flag(&format!("/{}", glob::escape(path))))).join(" ")
        }
    };
    log!(
        "warning: {} names paths that are stored already, which stay protected: {}. {others}. To exclude these too, add \
         `{flags}`, which does not delete their stored copies",
        flag(pattern),
        names(&Vec::from_iter(kept.iter().cloned()))
    );
}
