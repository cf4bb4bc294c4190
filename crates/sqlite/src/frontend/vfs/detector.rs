//! Detects commits in SQLite's writes to the `-wal`, so that each can be recorded in the extension's own commit log.
//!
//! A frame is a header and a page. A header that gives the size of the database marks a commit, which is complete once
//! both parts of that frame are written, in either order. A large transaction writes frames early, may overwrite their
//! pages in place, and reuses frames after a rollback to a savepoint. So a commit takes the highest frame of each page.
//! Only page numbers are kept here; the images are read back from the `-wal`.

use crate::formats::wal_format::{Frame, frame_offset};
use crate::frontend::vfs::locks::ConnectionId;
use crate::local::engine::{LogPosition, PageNumber};
use thiserror::Error;

pub use crate::local::engine::wal::{FRAME_HEADER_BYTES, HEADER_BYTES};
/// The offset of SQLite's lock bytes. The page that contains them holds no data.
const LOCK_BYTES_OFFSET: u32 = 0x4000_0000;
/// Commit positions kept before those already in the database file are dropped: 16 KiB.
const POSITIONS_KEPT: usize = 1_024;

/// A write to the `-wal` that does not fit the way SQLite writes a transaction, and so cannot be logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Unexpected {
    /// The WAL write lock is not held: `locking_mode=EXCLUSIVE` does without it.
    #[error("a write to the -wal outside of a transaction; PRAGMA locking_mode=EXCLUSIVE is not supported")]
    NoTransaction,
    /// The write is not an aligned frame header or page.
    #[error("a write of {length} bytes at {offset} of the -wal is neither a frame's header nor its page")]
    Shape {
        /// Where.
        offset: u64,
        /// How many bytes.
        length: usize,
    },
    /// A frame after one that was never written.
    #[error("frame {frame} of the -wal was written after frame {last}")]
    Order {
        /// The frame.
        frame: u32,
        /// The last frame before it.
        last: u32,
    },
    /// A page changed after the transaction's record was logged.
    #[error("frame {frame} of the -wal changed after its commit was logged")]
    AfterCommit {
        /// The frame.
        frame: u32,
    },
    /// The published wal-index names frames that were never seen.
    #[error("the wal-index lists {published} frames, but {captured} were written")]
    Lost {
        /// Frames of the wal-index.
        published: u32,
        /// Frames seen.
        captured: usize,
    },
}

/// The commit that a frame header announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// The last frame.
    pub frame: u32,
    /// Pages of the database after it.
    pub pages_after: u32,
}

/// Whether a write to the `-wal` completes a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalWrite {
    /// A write that does not complete a commit.
    Plain,
    /// The write that completes a commit: the last frame's page or its header, whichever comes second.
    CommitPage(Commit),
}

/// A record that was logged for the running transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Logged {
    /// The commit it records.
    pub commit: Commit,
    /// The end of its record.
    pub end: LogPosition,
}

#[derive(Debug)]
struct Transaction {
    connection: ConnectionId,
    /// Frames that were published before it.
    base: u32,
    /// The last header written marks this commit, and its page has not followed yet.
    announced: Option<Commit>,
    /// The page of the frame after the last header was written ahead of its own header.
    page_ahead: bool,
    logged: Option<Logged>,
}

/// The frames of the `-wal` and the running write transaction, shared by all connections.
#[derive(Debug)]
pub struct CommitDetector {
    page_size: u32,
    /// The page number of each frame, in frame order. It has as many entries as SQLite's wal-index.
    frames: Vec<PageNumber>,
    transaction: Option<Transaction>,
    /// The last frame and the record's end of confirmed commits, ascending.
    positions: Vec<(u32, LogPosition)>,
    /// All commits before this log position are in the database file, synced or not.
    backfilled: LogPosition,
}

impl CommitDetector {
    /// Starts with an empty `-wal`, and a database file that has every commit before log position `end`.
    #[must_use]
    pub fn new(page_size: u32, end: LogPosition) -> Self {
        Self { page_size, frames: Vec::new(), transaction: None, positions: Vec::new(), backfilled: end }
    }

    /// The WAL write lock was taken; `published` is the last frame of the wal-index.
    /// # Errors
    /// `Lost`.
    pub fn begin(&mut self, connection: ConnectionId, published: u32) -> Result<(), Unexpected> {
        if published as usize > self.frames.len() {
            return Err(Unexpected::Lost { published, captured: self.frames.len() });
        }
        // Later frames were rolled back, and will be overwritten.
        self.frames.truncate(published as usize);
        self.transaction =
            Some(Transaction { connection, base: published, announced: None, page_ahead: false, logged: None });
        Ok(())
    }

    /// Accounts for frames that other processes have published.
    pub(crate) fn skip_to(&mut self, published: u32) {
        self.frames.resize(published as usize, 0);
    }

    /// The length of the file header, frame header or page that starts at `offset`.
    pub(crate) fn part_bytes(&self, offset: u64) -> usize {
        let frame_bytes = FRAME_HEADER_BYTES + u64::from(self.page_size);
        match offset.checked_sub(HEADER_BYTES) {
            None => HEADER_BYTES as usize,
            Some(inside) if inside % frame_bytes == 0 => FRAME_HEADER_BYTES as usize,
            Some(_) => self.page_size as usize,
        }
    }

    /// Records a write of one file header, frame header or page, and classifies it.
    /// # Errors
    /// The write cannot be logged; nothing is recorded then.
    pub fn write(&mut self, connection: ConnectionId, bytes: &[u8], offset: u64) -> Result<WalWrite, Unexpected> {
        let running = self.transaction.as_mut().filter(|running| running.connection == connection);
        let running = running.ok_or(Unexpected::NoTransaction)?;
        let shape = Unexpected::Shape { offset, length: bytes.len() };
        if offset == 0 && bytes.len() as u64 == HEADER_BYTES {
            if bytes[8..12] != self.page_size.to_be_bytes() {
                return Err(shape);
            }
            // The `-wal` restarts only once all of it is in the database file.
            running.base = 0;
            running.announced = None;
            running.page_ahead = false;
            self.frames.clear();
            if let Some((_, end)) = self.positions.last() {
                self.backfilled = *end;
            }
            self.positions.clear();
            return Ok(WalWrite::Plain);
        }
        let frame_bytes = FRAME_HEADER_BYTES + u64::from(self.page_size);
        let inside = offset.checked_sub(HEADER_BYTES).ok_or(shape)?;
        let frame = u32::try_from(inside / frame_bytes + 1).map_err(|_| shape)?;
        let header = match (inside % frame_bytes, bytes.try_into()) {
            (0, Ok(header)) => Some(Frame::decode(header)),
            (FRAME_HEADER_BYTES, _) if bytes.len() == self.page_size as usize => None,
            _ => return Err(shape),
        };
        if let Some(logged) = running.logged {
            // SQLite may rewrite checksums, but only of the same pages and up to the commit.
            let known_page = self.frames.get(frame as usize - 1).filter(|_| frame <= logged.commit.frame);
            let same_page = header.is_some_and(|header| known_page == Some(&header.page));
            return if same_page { Ok(WalWrite::Plain) } else { Err(Unexpected::AfterCommit { frame }) };
        }
        let last = u32::try_from(self.frames.len()).unwrap_or(u32::MAX);
        if frame <= running.base || frame - 1 > last {
            return Err(Unexpected::Order { frame, last });
        }
        let is_new = frame > last;
        let Some(header) = header else {
            running.page_ahead |= is_new;
            let commit = running.announced.take().filter(|commit| commit.frame == frame);
            return Ok(commit.map_or(WalWrite::Plain, WalWrite::CommitPage));
        };
        if is_new {
            self.frames.push(header.page);
        } else {
            self.frames[frame as usize - 1] = header.page;
        }
        let has_page = is_new && std::mem::take(&mut running.page_ahead);
        let commit = (header.pages_after != 0).then_some(Commit { frame, pages_after: header.pages_after });
        if has_page {
            running.announced = None;
            return Ok(commit.map_or(WalWrite::Plain, WalWrite::CommitPage));
        }
        running.announced = commit;
        Ok(WalWrite::Plain)
    }

    /// The commit that the last header marked, if its page has not followed.
    ///
    /// In a reused frame, a page that came earlier may be this commit's or an older one. Only the frame's checksum tells.
    pub(crate) fn announced(&self) -> Option<Commit> {
        self.transaction.as_ref()?.announced
    }

    /// Whether a transaction wrote frames, and `published` covers some for which no record was logged.
    pub(crate) fn missed_commit(&self, published: u32) -> bool {
        let Some(running) = &self.transaction else { return false };
        let logged = running.logged.map_or(running.base, |logged| logged.commit.frame);
        self.frames() > running.base && published > logged
    }

    /// The pages that a commit changes, ascending, each once, with the frame of its image.
    ///
    /// Pages past the end of the database are left out, and so is the page of SQLite's lock bytes.
    #[must_use]
    pub fn images(&self, commit: Commit) -> Vec<(PageNumber, u32)> {
        let base = self.transaction.as_ref().map_or(0, |running| running.base);
        let lock_page = LOCK_BYTES_OFFSET / self.page_size + 1;
        let stored = |page: PageNumber| page >= 1 && page <= commit.pages_after && page != lock_page;
        let written = self.frames.get(base as usize..commit.frame as usize).unwrap_or_default();
        let numbered = written.iter().copied().zip(base.saturating_add(1)..);
        let mut images: Vec<(PageNumber, u32)> = numbered.filter(|(page, _)| stored(*page)).collect();
        images.sort_unstable_by_key(|(page, frame)| (*page, std::cmp::Reverse(*frame)));
        images.dedup_by_key(|(page, _)| *page);
        images
    }

    /// The record of the running transaction was logged.
    pub fn logged(&mut self, logged: Logged) {
        if let Some(running) = &mut self.transaction {
            running.announced = None;
            running.logged = Some(logged);
        }
    }

    /// The record of the running transaction, if its commit got so far.
    #[must_use]
    pub fn record(&self) -> Option<Logged> {
        self.transaction.as_ref().and_then(|running| running.logged)
    }

    /// Ends the running transaction as committed. `backfilled` frames are in the database file.
    pub fn confirm(&mut self, logged: Logged, backfilled: u32) {
        self.transaction = None;
        self.frames.truncate(logged.commit.frame as usize);
        if self.positions.len() >= POSITIONS_KEPT {
            let below = self.positions.partition_point(|(frame, _)| *frame <= backfilled);
            self.positions.drain(..below.saturating_sub(1));
        }
        self.positions.push((logged.commit.frame, logged.end));
    }

    /// The running transaction ends without a commit.
    pub fn abandon(&mut self) {
        if let Some(running) = self.transaction.take() {
            self.frames.truncate(running.base as usize);
        }
    }

    /// The `-wal` was truncated to `length` bytes.
    pub fn cut(&mut self, length: u64) {
        let complete_frames = length.saturating_sub(HEADER_BYTES) / (FRAME_HEADER_BYTES + u64::from(self.page_size));
        self.frames.truncate(usize::try_from(complete_frames).unwrap_or(usize::MAX));
    }

    /// The `-wal` was deleted, which happens only once all of it is in the database file.
    pub fn deleted(&mut self, end: LogPosition) {
        self.frames.clear();
        self.positions.clear();
        self.backfilled = end;
    }

    /// Records that the first `frames` frames are in the database file. Returns the log position that they cover.
    pub fn backfill(&mut self, frames: u32) -> LogPosition {
        let below = self.positions.partition_point(|(frame, _)| *frame <= frames);
        if let Some((_, end)) = below.checked_sub(1).and_then(|last| self.positions.get(last)) {
            self.backfilled = self.backfilled.max(*end);
        }
        self.backfilled
    }

    /// Frames in the `-wal`.
    #[must_use]
    pub fn frames(&self) -> u32 {
        u32::try_from(self.frames.len()).unwrap_or(u32::MAX)
    }

    /// The offset of a frame in the `-wal`. Its page follows after [`FRAME_HEADER_BYTES`].
    #[must_use]
    pub fn frame_offset(&self, frame: u32) -> u64 {
        frame_offset(frame, self.page_size)
    }

    /// Bytes of a page.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.page_size
    }
}

#[cfg(test)]
mod tests;
