//! A start compares no excluded path, so an outdated disk keeps its old files there. This remembers enough to know
//! them once their pattern is dropped. It does no I/O.

use crate::files::entry::Stat;
use crate::files::name::Name;
use crate::tree::classify::SQLITE_SUFFIXES;
use crate::tree::exclude::is_excluded;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The plain patterns that were added to a directory which had run without them. No further reading is among them,
/// because those match no stored path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddedPatterns(BTreeMap<String, Added>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Added {
    since_ms: u64,
    /// A start with the pattern has found that another machine or a rollback had written.
    #[serde(rename = "overtaken")]
    is_overtaken: bool,
}

/// The paths that are no longer excluded, and that were excluded while another machine wrote.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Returning {
    /// Nothing in their folder has changed since its exclusion, so they must become what is stored.
    pub outdated: BTreeSet<Name>,
    /// The program has changed their folder since. Its new files may need the old ones, so all of them stay.
    pub continued: BTreeSet<Name>,
}

impl AddedPatterns {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For a start with the `current` patterns, after a run with the `last` ones.
    pub fn update(&mut self, last: &[String], current: &[String], now_ms: u64) {
        // Another pattern may have taken the place of one that was overtaken.
        self.0.retain(|pattern, added| current.contains(pattern) || (added.is_overtaken && !current.is_empty()));
        for pattern in current.iter().filter(|pattern| !last.contains(pattern)) {
            self.0.insert(pattern.clone(), Added { since_ms: now_ms, is_overtaken: false });
        }
    }

    pub fn mark_overtaken(&mut self) {
        self.0.values_mut().for_each(|added| added.is_overtaken = true);
    }

    /// Whether [`Self::returning`] can find anything.
    pub fn may_return(&self, last: &[String], current: &[String]) -> bool {
        self.0.values().any(|added| added.is_overtaken) && last.iter().any(|pattern| !current.contains(pattern))
    }

    /// `paths` are those that this start does not exclude. Each outermost path of the `last` patterns is decided whole.
    pub fn returning(&self, last: &[String], paths: &BTreeMap<Name, Stat>) -> Returning {
        let mut trees = BTreeMap::<Name, Vec<&Name>>::new();
        for name in paths.keys() {
            if let Some(root) = outermost_match(last, name) {
                trees.entry(root).or_default().push(name);
            }
        }
        let mut returning = Returning::default();
        for (root, names) in trees {
            let overtaken = self.0.iter().filter(|(pattern, added)| added.is_overtaken && matches(pattern, &root));
            let Some(since_ms) = overtaken.map(|(_, added)| added.since_ms).min() else { continue };
            let was_protected = |name: &&Name| {
                let earlier = last.iter().filter(|pattern| matches(pattern, name));
                let starts = earlier.map(|pattern| self.0.get(pattern).map_or(0, |added| added.since_ms));
                paths[*name].stamp.changed_ms() <= starts.fold(since_ms, u64::min)
            };
            let side = if names.iter().all(was_protected) { &mut returning.outdated } else { &mut returning.continued };
            side.extend(names.into_iter().cloned());
        }
        returning
    }
}

fn matches(pattern: &String, name: &Name) -> bool {
    outermost_match(std::slice::from_ref(pattern), name).is_some()
}

/// SQLite's files beside a database are excluded with it.
fn outermost_match(patterns: &[String], name: &Name) -> Option<Name> {
    let database = SQLITE_SUFFIXES.iter().find_map(|suffix| name.without_suffix(suffix));
    let candidates = database.into_iter().chain(name.ancestors());
    candidates.filter(|it| is_excluded(patterns, it.path())).min_by_key(|it| it.bytes().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::entry::{Kind, Stamp};

    /// Each run is its time, its patterns and whether the disk was outdated. Each path comes with its last change.
    fn outdated(runs: &[(u64, &str, bool)], paths: &[(&str, i64)]) -> String {
        let (mut added, mut last) = (AddedPatterns::default(), Vec::new());
        for (time_ms, patterns, is_outdated) in runs {
            let current = Vec::from_iter(patterns.split_whitespace().map(str::to_owned));
            added.update(&last, &current, *time_ms);
            if *is_outdated {
                added.mark_overtaken();
            }
            last = current;
        }
        let stat = |changed_ms: i64| Stat {
            kind: Kind::File,
            attributes: Default::default(),
            stamp: Stamp { changed_ns: changed_ms * 1_000_000, ..Stamp::default() },
        };
        let paths = paths.iter().map(|(name, time_ms)| (Name::parse(name.as_bytes()).unwrap(), stat(*time_ms)));
        Vec::from_iter(added.returning(&last, &paths.collect()).outdated.iter().map(Name::to_string)).join(" ")
    }

    #[test]
    fn only_a_tree_that_is_as_it_was_protected_is_outdated() {
        let paths = [("a/old", 5), ("b/old", 5), ("b/new", 15), ("c/old", 5)];
        assert_eq!(outdated(&[(10, "a b", true)], &paths), "a/old");
        assert_eq!(outdated(&[(10, "a b", false), (20, "a b", true)], &paths), "a/old");
        assert_eq!(outdated(&[(10, "a", true), (20, "/a /c", false)], &paths), "a/old");
        assert_eq!(outdated(&[(10, "a b", false)], &paths), "");
        assert_eq!(outdated(&[(1, "old", false), (10, "old a", true)], &paths), "");
    }

    #[test]
    fn a_database_stays_with_its_later_wal() {
        assert_eq!(outdated(&[(10, "*.db", true)], &[("a.db", 5), ("a.db-wal", 15), ("b.db", 5)]), "b.db");
    }
}
