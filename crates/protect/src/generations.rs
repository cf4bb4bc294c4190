//! Lets a round end although the program keeps replacing a database. It does no I/O.
//!
//! Each file that takes a name joins as a member with a higher ID. A round that waited for each next one would wait for
//! as long as they come faster than they are stored. Any state of that name which was read after the responses is enough.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(crate) struct Generations {
    /// For each name, the last member that has left with a state of its file in the stream.
    stored: BTreeMap<PathBuf, u64>,
    /// A file may have moved to another name, where it has not joined yet.
    has_move: bool,
    /// How many members had joined once the last such file had.
    joined_at_move: u64,
}

impl Generations {
    pub fn note_move(&mut self) {
        self.has_move = true;
    }

    pub fn note_stored(&mut self, file: PathBuf, id: u64) {
        let last = self.stored.entry(file).or_default();
        *last = id.max(*last);
    }

    /// Every database that has been found must be a member.
    pub fn settle(&mut self, joined: u64, is_member: impl Fn(&Path) -> bool) {
        if std::mem::take(&mut self.has_move) {
            self.joined_at_move = joined;
        }
        self.stored.retain(|file, _| is_member(file));
    }

    /// Whether the stream of this name has all that it needs of the first `joined` members.
    pub fn has_stored_since(&self, file: &Path, joined: u64) -> bool {
        // A later file of that name may be one of them under a new name, with commits that no stream has.
        !self.has_move && self.stored.get(file).is_some_and(|id| *id > joined.max(self.joined_at_move))
    }
}
