//! Follows the first frame of a `-wal` that [has no checksum](Chain::accept_published).
//!
//! Connections use such a frame, but the recovery after a crash drops it with every later one. The file then lacks
//! commits that a gate may have confirmed.

use super::index::Index;
use crate::formats::wal_format::{Chain, FRAME_HEADER_BYTES, frame_offset, is_blank};
use highwater_disk::File;
use std::io;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// Connections still use it, or no recovery has ended yet.
    Published,
    /// It has left the `-wal`, and only a comparison can show whether the database file has its commits.
    Gone,
    /// A recovery has taken its commits from the database.
    Dropped,
}

pub(super) struct BlankFrame {
    pub salt: [u8; 8],
    pub number: u32,
    /// A recovery keeps the earlier commit, which then hides whatever a checkpoint has written since.
    pub follows_commit: bool,
    /// A checkpoint may have copied it into the database file.
    pub may_be_saved: bool,
    /// Only then can a first connection follow. SQLite also writes the wal-index to extend it.
    pub may_be_closed: bool,
    /// The wal-index has been cleared or extended since the last look, before any checkpoint.
    pub may_be_recovered: bool,
    /// It has [left](Fate::Gone) the `-wal`. The event of the recovery that has taken it may follow.
    pub is_gone: bool,
}

impl BlankFrame {
    pub fn note_index_write(&mut self) {
        self.may_be_recovered |= self.may_be_closed && !self.may_be_saved;
    }

    /// `index` was read before this call.
    pub fn find_fate(&mut self, wal: &dyn File, index: Index) -> io::Result<Fate> {
        let start = Chain::read(wal, 0)?.filter(|start| start.salt == self.salt);
        let mut header = [0; FRAME_HEADER_BYTES];
        if let Some(start) = start {
            wal.read_at(&mut header, frame_offset(self.number, start.page_size))?;
        }
        // After the frame, because a reset writes the file's header first.
        let is_reset = start.is_none() || Chain::read(wal, 0)? != start || (index.is_built && index.salt != self.salt);
        let is_discarded = !is_reset && (!is_blank(&header) || (index.is_built && index.frames() < self.number));
        if !is_reset && !is_discarded {
            self.may_be_recovered &= !index.is_built;
            return Ok(Fate::Published);
        }
        Ok(if self.may_be_recovered || (is_discarded && self.follows_commit) { Fate::Dropped } else { Fate::Gone })
    }
}
