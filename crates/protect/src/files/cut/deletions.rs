//! Decides when the catalog may record a deletion.
//!
//! Invariant 6: a deletion belongs to the cut that has seen it, so that no later change is stored without it. It waits only
//! while no state is whole, as when its contents may have moved to a file that is pending.

use crate::files::entry::Entry;
use crate::files::name::Name;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet};

/// Deletions that follow each other within this time may be one `rm -r`.
const RUN_GAP_MS: u64 = 60_000;
/// A run of this many is reported.
const LARGE_RUN: usize = 100;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Seen {
    /// The first pass of the cut that saw it. Responses with this ticket or a later one wait for it.
    pub first_pass: u64,
    /// The pass that saw it. Only the note of a later one has every commit before it.
    pub pass: u64,
}

#[derive(Debug, Default)]
pub(super) struct Deletions {
    pub files: BTreeMap<Name, Seen>,
    pub databases: BTreeMap<Name, Seen>,
    /// New databases under deleted names. Until their streams have them, a restore would show the old rows.
    pub successors: BTreeMap<Name, Seen>,
    /// The last pass whose note was complete, and is replicated.
    pub replicated_pass: u64,
    /// Invariant 10: no database remains, so the deletions may be an accident. A new path shows that they are not.
    pub is_wiped: bool,
    run: Run,
}

/// The recorded deletions since the last new path.
#[derive(Debug, Default)]
struct Run {
    /// A database has no entry.
    deleted: Vec<(Name, Option<Entry>)>,
    had_wipe: bool,
    began_ms: u64,
    last_ms: u64,
}

/// What may be recorded now.
#[derive(Debug, Default)]
pub(super) struct Due {
    pub files: BTreeSet<Name>,
    pub databases: Vec<Name>,
}

fn follows_pending(seen: &Seen, oldest_pending: Option<u64>) -> bool {
    oldest_pending.is_some_and(|pending| pending <= seen.first_pass) && !active(Bug::FilesRemoveBesidePending)
}

impl Deletions {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.databases.is_empty() && self.successors.is_empty()
    }

    /// Those that wait only for commits, or for the next cut. No response waits for the others.
    pub fn awaited(&self, oldest_pending: Option<u64>) -> impl Iterator<Item = &Seen> {
        let files = self.files.values().filter(move |seen| !follows_pending(seen, oldest_pending));
        files.chain(self.databases.values()).take_while(|_| !self.is_wiped).chain(self.successors.values())
    }

    /// The `unsettled` paths have gone at no known instant, and wait for the next cut.
    pub fn take_due(&mut self, oldest_pending: Option<u64>, unsettled: &BTreeSet<Name>) -> Due {
        if self.is_wiped {
            return Due::default();
        }
        let is_due = |name: &Name, seen: &mut Seen| !follows_pending(seen, oldest_pending) && !unsettled.contains(name);
        Due {
            files: self.files.extract_if(.., is_due).map(|(name, _)| name).collect(),
            databases: std::mem::take(&mut self.databases).into_keys().collect(),
        }
    }

    /// The new databases that their streams have by now.
    pub fn take_stored_successors(&mut self) -> Vec<Name> {
        self.successors.extract_if(.., |_, seen| seen.pass < self.replicated_pass).map(|(name, _)| name).collect()
    }

    /// Notes that a deletion was seen. `equal_ms` precedes it.
    pub fn extend_run(&mut self, equal_ms: u64) {
        if equal_ms > self.run.last_ms + RUN_GAP_MS {
            self.run = Run { began_ms: equal_ms, ..Run::default() };
        }
        self.run.last_ms = equal_ms;
    }

    /// Returns the time before the run, when that becomes large, or has taken the last database too.
    pub fn remember(&mut self, name: Name, entry: Option<Entry>) -> Option<u64> {
        let is_file = entry.is_some();
        self.run.deleted.push((name, entry));
        let follows_wipe = is_file && std::mem::take(&mut self.run.had_wipe);
        (follows_wipe || self.run.deleted.len() == LARGE_RUN).then_some(self.run.began_ms)
    }

    pub fn note_new_path(&mut self) {
        self.is_wiped = false;
        self.run.deleted.clear();
        if self.files.is_empty() {
            self.run.last_ms = 0;
        }
    }

    /// Returns the deletions to undo.
    pub fn note_wipe(&mut self) -> Vec<(Name, Option<Entry>)> {
        self.is_wiped = true;
        self.run.had_wipe = true;
        std::mem::take(&mut self.run.deleted)
    }
}
