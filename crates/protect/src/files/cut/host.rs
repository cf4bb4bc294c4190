//! All that a cut does to the outside. Production and the simulation differ only in this.

use super::inbox::Inbox;
use super::logs::Lag;
use crate::error::Result;
use crate::files::catalog::Cut;
use crate::files::entry::{Content, Pinned, Stat};
use crate::files::name::Name;
use std::collections::BTreeSet;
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

/// A file that a pass has examined.
pub(crate) struct Upload<P> {
    pub stat: Stat,
    pub pin: P,
    pub previous: Option<Content>,
    pub read: Read,
}

/// How much of a file is compared with its previous version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Read {
    Whole,
    /// The same for a log that has grown, of which only the new bytes count against `--files-wait`.
    WholeLog,
    /// Only the first and the last stored chunk of a large log that has grown, unless one of them differs.
    Ends,
}

/// A file whose chunks are stored.
pub(crate) struct Uploaded {
    pub stat: Stat,
    pub content: Content,
    /// It was rewritten while it was read.
    pub is_torn: bool,
}

/// A method that returns a [`Result`] waits out an outage. Its error ends the run.
pub(crate) trait Host {
    type Commits;
    /// Keeps a file's contents although it is renamed or deleted.
    type Pin: Pinned;

    fn now_ms(&self) -> u64;
    /// The later of that and the server's time.
    fn latest_ms(&self) -> u64;
    fn pause(&mut self, ms: u64);
    /// Adds every event so far first.
    fn inbox<T>(&mut self, use_it: impl FnOnce(&mut Inbox) -> T) -> T;

    fn note(&mut self) -> Note<Self::Commits>;
    /// Lets the replicators send these.
    fn release(&mut self, commits: &Self::Commits);
    fn is_replicated(&self, commits: &Self::Commits) -> bool;

    /// `None` if it is gone, or is nothing that the catalog holds.
    fn stat(&mut self, name: &Name) -> io::Result<Option<Stat>>;
    /// Watches a folder, and then lists it.
    fn list(&mut self, folder: &Name) -> io::Result<Vec<Name>>;
    fn read_link(&mut self, name: &Name) -> io::Result<Vec<u8>>;
    fn pin(&mut self, name: &Name) -> io::Result<(Stat, Self::Pin)>;
    fn lag(&self, name: &Name) -> Lag;

    /// The results are in the same order. Their chunks are kept at least until the cut ends.
    fn upload(&mut self, files: Vec<Upload<Self::Pin>>) -> Result<Vec<io::Result<Uploaded>>>;
    /// Keeps these chunks likewise. `false` if one is not stored.
    fn keep(&mut self, content: &Content) -> bool;
    fn append(&mut self, cut: &Cut) -> Result<()>;
    /// Fails if the directory or one of its mounts is gone.
    fn require_in_place(&self) -> Result<()>;
}
