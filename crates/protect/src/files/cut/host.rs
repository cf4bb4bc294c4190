//! All that a cut does to the outside. Production and the simulation differ only in this.

use super::inbox::Inbox;
use super::logs::Lag;
use super::pending::Pending;
use super::reading::Reader;
use crate::error::Result;
use crate::files::catalog::{Catalog, Cut};
use crate::files::entry::{Content, Stat};
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The databases at one instant.
pub(crate) struct Note<C> {
    pub databases: BTreeSet<Name>,
    /// Those that have left their names since the last note, even if no note had them.
    pub departed: Vec<Name>,
    pub commits: C,
    /// It has every commit that the program had made.
    pub is_complete: bool,
    /// The program is being stopped, as after the loss of an open database.
    pub is_failing: bool,
}

pub(super) type PinOf<H> = <<H as Host>::Reader as Reader>::Pin;

/// A method that returns a [`Result`] waits out an outage. Its error ends the run.
pub(crate) trait Host {
    type Commits: Clone;
    type Reader: Reader;

    fn reader(&mut self) -> &mut Self::Reader;
    /// The later of this machine's and the server's time.
    fn latest_ms(&self) -> u64;
    fn sleep(&mut self, ms: u64);
    /// Adds every event so far first.
    fn inbox<T>(&mut self, use_it: impl FnOnce(&mut Inbox) -> T) -> T;

    /// While the program is stopped, it waits only briefly, and may then be incomplete.
    fn note(&mut self) -> Note<Self::Commits>;
    /// Lets the replicators send these.
    fn release(&mut self, commits: &Self::Commits);
    fn is_replicated(&self, commits: &Self::Commits) -> bool;
    /// What the streams lack of these, except for first uploads.
    fn unsent(&self, commits: &Self::Commits) -> Vec<Unsent>;
    /// Whether one of these is of a database that the start has found, and whose stream has nothing yet.
    fn awaits_first_upload(&self, commits: &Self::Commits) -> bool;
    /// A new note, if the program may have made a commit after these. The next note has its departures.
    fn note_if_later(&mut self, commits: &Self::Commits) -> Option<Note<Self::Commits>>;
    /// Where the streams of these databases end, except for those that have left.
    fn last_commits(&self, databases: BTreeSet<&Name>) -> BTreeMap<Name, u64>;

    /// `None` if it is gone, or is nothing that the catalog holds.
    fn stat(&mut self, name: &Name) -> io::Result<Option<Stat>>;
    /// Watches a folder, and then lists it.
    fn list(&mut self, folder: &Name) -> io::Result<Vec<Name>>;
    fn read_link(&mut self, name: &Name) -> io::Result<Vec<u8>>;
    fn lag(&self, name: &Name) -> Lag;

    /// Keeps these chunks until the cut ends. `false` if one is not stored.
    fn keep(&mut self, content: &Content) -> bool;
    fn append(&mut self, cut: &Cut) -> Result<()>;
    /// Makes these deletions outlive a crash on this disk, although the store does not have them.
    fn record_deletions(&mut self, names: Vec<Name>);
    /// Sets the verdict.
    fn report(&mut self, catalog: &Catalog, pending: &Pending);
    /// Fails if the directory or one of its mounts is gone.
    fn require_in_place(&self) -> Result<()>;
}
