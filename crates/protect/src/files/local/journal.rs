//! The deletions that the store has not taken yet, as during an outage or a large upload. It does no I/O.
//!
//! A start restores every other missing file. Without these, it would keep the rows of an outage and bring back the
//! files that the program has deleted with them.

use crate::files::catalog::{Change, Cut};
use crate::files::name::Name;
use crate::tree::classify::CAPTURE_SUFFIX;
use std::collections::{BTreeMap, BTreeSet};

/// Further paths are not followed, so a start restores them.
const PATHS_MAX: usize = 100_000;
/// The pass of a run's first cut.
pub(crate) const FIRST_PASS: u64 = 1;

/// Each path has the pass that takes its last event.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    unexamined: BTreeMap<Name, u64>,
    deleted: BTreeMap<Name, u64>,
    /// The marks of databases that have no line yet.
    marks: BTreeMap<Name, u64>,
    has_lines: bool,
}

/// The line break comes first, so that a line which a crash has cut short spoils no later one.
pub(super) fn line(is_deleted: bool, name: &Name) -> String {
    format!("\n{}", serde_json::json!([is_deleted, name.bytes()]))
}

impl Journal {
    pub fn decode(text: &str) -> Self {
        let mut journal = Self { has_lines: !text.is_empty(), ..Self::default() };
        for (is_deleted, bytes) in text.lines().filter_map(|line| serde_json::from_str::<(bool, Vec<u8>)>(line).ok()) {
            match Name::parse(&bytes) {
                Some(name) if is_deleted => _ = journal.deleted.insert(name, FIRST_PASS),
                Some(name) => _ = journal.deleted.remove(&name),
                None => {}
            }
        }
        journal
    }

    /// Continues with what the disk has. A start in an outage has noted events by then.
    pub fn resume(&mut self, recorded: Self) {
        let Self { unexamined, marks, .. } = std::mem::take(self);
        *self = Self { unexamined, marks, ..recorded };
    }

    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty()
    }

    pub fn into_names(self) -> BTreeSet<Name> {
        self.deleted.into_keys().collect()
    }

    /// Whether the path, or a folder above it, was seen to go.
    pub fn has(&self, name: &Name) -> bool {
        !self.is_empty() && name.ancestors().any(|it| self.deleted.contains_key(&it))
    }

    /// The databases that were seen to go. A start in an outage cannot ask which names have streams.
    pub fn databases(&self) -> impl Iterator<Item = Name> {
        // A mark stays when its database returns.
        self.deleted.keys().filter_map(|name| name.without_suffix(CAPTURE_SUFFIX)).filter(|name| self.has(name))
    }

    /// A database is marked by a line for its capture folder, which is never stored, and may go only later.
    pub fn note_database(&mut self, name: &Name, pass: u64) {
        self.marks.insert(name.with_suffix(CAPTURE_SUFFIX), pass);
    }

    pub fn note_event(&mut self, name: Name, pass: u64) {
        if self.unexamined.len() + self.deleted.len() < PATHS_MAX {
            self.unexamined.insert(name, pass);
        }
    }

    /// The lines for the paths that have gone or returned since the last call.
    pub fn take_lines(&mut self, is_gone: impl Fn(&Name) -> bool) -> String {
        let mut lines = String::new();
        let marks = std::mem::take(&mut self.marks).into_iter().map(|(name, pass)| (true, name, pass));
        let paths = std::mem::take(&mut self.unexamined).into_iter().map(|(name, pass)| (is_gone(&name), name, pass));
        for (is_deleted, name, pass) in paths.chain(marks) {
            let before = if is_deleted { self.deleted.insert(name.clone(), pass) } else { self.deleted.remove(&name) };
            if before.is_some() != is_deleted {
                lines += &line(is_deleted, &name);
            }
        }
        self.has_lines |= !lines.is_empty();
        lines
    }

    /// The lines for the paths that this cut stores again. If a crash loses such a file, the start must restore it.
    pub fn take_back(&mut self, cut: &Cut) -> String {
        let mut lines = String::new();
        for change in &cut.changes {
            if let Change::Put(name, _) | Change::ForgetDeletion(name) = change
                && let Some(pass) = self.deleted.remove(name)
            {
                lines += &line(false, name);
                // It may have been deleted after this cut has read it.
                self.unexamined.entry(name.clone()).or_insert(pass);
            }
        }
        lines
    }

    /// The lines that take back the deletions of these paths, and of the folders above them.
    pub fn keep(&mut self, names: impl Iterator<Item = Name>) -> String {
        let mut lines = String::new();
        for name in names {
            for path in name.ancestors() {
                if self.deleted.remove(&path).is_some() {
                    lines += &line(false, &path);
                }
            }
        }
        lines
    }

    /// Forgets what the store has. Returns whether all the lines so far have just become obsolete.
    pub fn forget(&mut self, is_stored: impl Fn(u64) -> bool) -> bool {
        self.unexamined.retain(|_, pass| !is_stored(*pass));
        self.marks.retain(|_, pass| !is_stored(*pass));
        if !self.deleted.values().all(|pass| is_stored(*pass)) {
            return false;
        }
        self.deleted.clear();
        std::mem::take(&mut self.has_lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_database_is_not_deleted_with_its_folder() {
        let [folder, database, other] = ["t", "t/a.db", "page"].map(|it| Name::parse(it.as_bytes()).unwrap());
        let mut journal = Journal::default();
        for name in [&folder, &database, &other] {
            journal.note_event(name.clone(), FIRST_PASS);
        }
        let lines = journal.take_lines(|_| true) + &journal.keep([database.clone()].into_iter());
        let recorded = Journal::decode(&lines);
        assert!(!recorded.has(&database) && recorded.has(&other));
    }

    #[test]
    fn database_counts_while_it_is_gone_even_if_its_capture_folder_is_not() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/deleted-1-database.jsonl"));
        let database = Name::parse(b"a").unwrap();
        let mut journal = Journal::default();
        journal.note_event(database.clone(), 1);
        journal.note_database(&database, 1);
        let mut text = journal.take_lines(|name| *name == database);
        assert_eq!(text, golden.trim_end());
        assert_eq!(Journal::decode(&text).databases().next().as_ref(), Some(&database));
        journal.note_event(database, 2);
        text += &journal.take_lines(|_| false);
        assert_eq!(Journal::decode(&text).databases().next(), None);
    }

    #[test]
    fn journal_of_version_1_is_written_and_read() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/deleted-1.jsonl"));
        let [gone, back, below] = ["a", "b", "a/c"].map(|name| Name::parse(name.as_bytes()).unwrap());
        let mut journal = Journal::default();
        journal.note_event(gone.clone(), 1);
        journal.note_event(back.clone(), 1);
        let mut text = journal.take_lines(|_| true);
        journal.note_event(back.clone(), 2);
        text += &journal.take_lines(|_| false);
        assert_eq!(text, golden.trim_end());
        let torn = Journal::decode(&format!("{text}\n[true,[98"));
        assert_eq!([&gone, &back, &below].map(|name| torn.has(name)), [true, false, true]);
    }
}
