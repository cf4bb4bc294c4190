//! What the cuts remember, and what one of them gathers.

use super::deletions::{Deletions, Seen};
use super::host::{Host, PinOf};
use super::known::Known;
use super::logs::Sweep;
use super::pending::Pending;
use super::reading::{HotChunks, Reading};
use crate::files::catalog::{Catalog, Change};
use crate::files::entry::{Content, Entry, Stamp};
use crate::files::name::Name;
use std::collections::{BTreeMap, BTreeSet};

/// Makes the cuts of one directory, one at a time.
pub(crate) struct Cutter<H: Host> {
    pub host: H,
    /// As its stream has it.
    pub catalog: Catalog,
    pub known: Known,
    pub pending: Pending,
    /// A larger file uploads in the background.
    pub(super) wait_bytes: u64,
    /// The logs that have not been compared whole since their last write.
    pub sampled_logs: BTreeMap<Name, Sweep>,
    /// The entries of which only the time has changed. They go with a later cut.
    pub unsent_times: BTreeMap<Name, Entry>,
    pub(super) is_closing: bool,
    pub(super) databases: BTreeSet<Name>,
    /// The stored databases that a pattern leaves out.
    pub excluded_databases: BTreeSet<Name>,
    pub(super) deletions: Deletions,
    /// The note that deletions wait for, with its pass.
    pub(super) awaited: Option<(u64, H::Commits)>,
    /// How many cuts have been provisional, with those that the start has found so.
    pub(super) provisional_total: u64,
    /// The inbox may have commits that a response would wait for.
    pub(super) has_unsent: bool,
    /// The first pass of the cuts whose notes were incomplete.
    pub(super) incomplete_since: Option<u64>,
    pub(super) draft: Draft<PinOf<H>>,
    /// A time before a large deletion, which the log should name.
    pub undo_time_ms: Option<u64>,
}

/// A file that a pass has read once.
pub(super) struct Examined<P> {
    pub reading: Reading<P>,
    /// The file is the stored one, and has at most grown.
    pub is_continued: bool,
}

/// The next cut.
pub(super) struct Draft<P> {
    pub at: Seen,
    pub since_ms: u64,
    pub pinned: BTreeMap<Name, Examined<P>>,
    pub entries: BTreeMap<Name, Entry>,
    /// The paths whose pending mark may have to change.
    pub marked: BTreeSet<Name>,
    pub other: Vec<Change>,
    /// Paths to examine without an event.
    pub revisited: BTreeSet<Name>,
    /// The contents of files whose folder is gone. If that was renamed, they need not be read again.
    pub moved: BTreeMap<Stamp, Content>,
    /// The large files that may have been renamed, by their inodes, and whether the catalog has that very version.
    pub renamed: BTreeMap<u64, (Name, Stamp, bool)>,
    /// The current pass has found a path gone.
    pub has_missed: bool,
    /// The paths that were found gone since the last note, and that were never stored.
    pub vanished: BTreeSet<Name>,
    /// The paths that were examined since the last note, and are gone or no longer begin with their stored contents.
    pub replaced: BTreeSet<Name>,
    /// How long it has waited for files that are empty, and for those that grow.
    pub emptied_ms: u64,
    pub followed_ms: u64,
    /// When each file first had a torn read, and where it has had the last ones.
    pub torn: BTreeMap<Name, (u64, HotChunks)>,
    /// The passes need the program stopped, if `--files-pause` allows that.
    pub wants_pause: bool,
    /// What the current pass has read, or found gone.
    pub seen: BTreeSet<Name>,
    /// The marks of torn and lost files, which follow the entries.
    pub flaws: BTreeMap<Name, Vec<Change>>,
    /// The cut stores what may lag: logs, and times alone.
    pub sends_lagging: bool,
}

impl<P> Default for Draft<P> {
    fn default() -> Self {
        Self {
            at: Seen::default(),
            since_ms: 0,
            pinned: BTreeMap::new(),
            entries: BTreeMap::new(),
            marked: BTreeSet::new(),
            other: Vec::new(),
            revisited: BTreeSet::new(),
            moved: BTreeMap::new(),
            renamed: BTreeMap::new(),
            has_missed: false,
            vanished: BTreeSet::new(),
            replaced: BTreeSet::new(),
            emptied_ms: 0,
            followed_ms: 0,
            torn: BTreeMap::new(),
            wants_pause: false,
            seen: BTreeSet::new(),
            flaws: BTreeMap::new(),
            sends_lagging: false,
        }
    }
}

impl<P> Draft<P> {
    pub fn has(&self, name: &Name) -> bool {
        self.pinned.contains_key(name) || self.entries.contains_key(name)
    }

    pub fn discard(&mut self, name: &Name) {
        self.pinned.remove(name);
        self.entries.remove(name);
        self.flaws.remove(name);
        self.seen.insert(name.clone());
    }
}
