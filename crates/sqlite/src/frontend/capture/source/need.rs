//! Knows whether the database file needs its `-wal` or its journal, so that the end of that log would lose commits.
//!
//! The answer comes from comparing their pages. That is done while the log is in place, because a connection that
//! follows its deletion can change the file before capture learns of either.

use super::index::Index;
use crate::formats::journal_format::Undo;
use crate::formats::reserved::RESERVED_BYTES;
use crate::formats::wal_format::{Chain, Transaction, read_page};
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::Version;
use crate::local::engine::PageNumber;
use std::io;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Need<T> {
    /// One of the two files has changed since they were compared.
    #[default]
    Unknown,
    No,
    Yes(T),
    /// No connection has used the log since the file was written. So the log was applied, or a backup was restored.
    Superseded,
}

/// The database file lacks a page of the commits up to `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Unsaved {
    pub end: Chain,
    /// The file at that comparison, if any write would change that.
    pub database: Option<Version>,
    /// The last poll has found those frames gone.
    pub is_cut_off: bool,
}

impl<T> Need<T> {
    pub fn note_new_pages(&mut self) {
        if matches!(self, Self::No) {
            *self = Self::Unknown;
        }
    }

    /// Ties the log to the file as it is now.
    pub fn note_connection(&mut self) {
        if matches!(self, Self::Superseded) {
            *self = Self::Unknown;
        }
    }
}

/// Whether `database` differs from the result of `commits`. `None` if the `-wal` no longer has those.
pub(super) fn lacks_frame(
    database: &dyn Handle,
    wal: &dyn Handle,
    commits: &Transaction,
    index: Index,
) -> io::Result<Option<bool>> {
    let backfilled = if index.salt == commits.end.salt { index.backfilled } else { 0 };
    let mut logged = vec![0; commits.end.page_size as usize];
    let frames = commits.frames.range(..=commits.pages_after).filter(|(_, frame)| **frame > backfilled);
    // A checkpoint copies the highest page last, so that one usually decides.
    for (number, frame) in frames.rev() {
        if unless_cut_off(read_page(wal, *frame, &mut logged))?.is_none() || !has_page(database, *number, &logged)? {
            // A reset writes the header first.
            return Ok(has_frames(wal, commits.end)?.then_some(true));
        }
    }
    Ok(Some(false))
}

/// Whether the `-wal` still leads to `end`.
pub(super) fn has_frames(wal: &dyn Handle, end: Chain) -> io::Result<bool> {
    Ok(unless_cut_off(Chain::read(wal, end.frames))?.flatten() == Some(end) && wal.length()? >= end.offset())
}

/// Whether the journal's transaction has changed any of these pages in `database`.
pub(super) fn has_changed_page(
    database: &dyn Handle,
    journal: &dyn Handle,
    undo: &Undo,
    pages: impl std::ops::RangeBounds<PageNumber>,
) -> io::Result<bool> {
    let mut old = vec![0; undo.page_size as usize];
    for (number, offset) in undo.offsets.range(pages) {
        if unless_cut_off(journal.read_exact_at(&mut old, *offset))?.is_some() && !has_page(database, *number, &old)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `database` is as it was at the deletion of `log`, which has set the change time of that.
pub(super) fn is_unwritten_since(database: &dyn Handle, log: &dyn Handle) -> io::Result<bool> {
    Ok(database.version()?.changed_at < log.version()?.changed_at)
}

fn has_page(database: &dyn Handle, number: PageNumber, page: &[u8]) -> io::Result<bool> {
    let mut stored = vec![0; page.len()];
    let read = database.read_at(&mut stored, u64::from(number - 1) * page.len() as u64)?;
    if read < page.len() || stored == page {
        return Ok(read == page.len());
    }
    // A VFS may put a checksum into the reserved bytes as it writes the file.
    let mut reserved = [0];
    database.read_at(&mut reserved, RESERVED_BYTES as u64)?;
    let usable = page.len() - usize::from(reserved[0]);
    Ok(stored[..usable] == page[..usable])
}

fn unless_cut_off<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(Some),
    }
}
