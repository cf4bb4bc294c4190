//! Knows whether the database file has the commits of its `-wal`, which decides whether the end of that loses any.
//!
//! The answer comes from comparing their pages. That is done while the `-wal` is in place, because a connection that
//! follows its deletion can change the file before capture learns of either.

use super::index::Index;
use crate::formats::wal_format::{Chain, Transaction, read_page};
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::Version;
use std::io;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Backfill {
    /// One of the two files has changed since they were compared.
    #[default]
    Unknown,
    Complete,
    /// The file lacks a page of the commits in this many bytes of the `-wal`.
    Lacking {
        wal_bytes: u64,
        /// The file at that comparison, if any write would change that.
        database: Option<Version>,
    },
    /// No connection has used the `-wal` since the file was written. So that is checkpointed, or is a restored backup.
    Superseded,
}

impl Backfill {
    pub fn note_commit(&mut self) {
        if *self == Self::Complete {
            *self = Self::Unknown;
        }
    }

    /// Ties the `-wal` to the file as it is now.
    pub fn note_connection(&mut self) {
        if *self == Self::Superseded {
            *self = Self::Unknown;
        }
    }
}

/// Whether `database` differs from the result of `commits`. `None` if a reset has taken those from the `-wal`.
pub(super) fn lacks_page(
    database: &dyn Handle,
    wal: &dyn Handle,
    commits: &Transaction,
    index: Index,
) -> io::Result<Option<bool>> {
    let backfilled = if index.salt == commits.end.salt { index.backfilled } else { 0 };
    let page_size = commits.end.page_size;
    let compare = || {
        let [mut logged, mut stored] = [(); 2].map(|()| vec![0; page_size as usize]);
        let frames = commits.frames.range(..=commits.pages_after).filter(|(_, frame)| **frame > backfilled);
        // A checkpoint copies the highest page last, so that one usually decides.
        for (number, frame) in frames.rev() {
            read_page(wal, *frame, &mut logged)?;
            let read = database.read_at(&mut stored, u64::from(number - 1) * u64::from(page_size))?;
            if stored[..read] != logged {
                // A reset writes the header first.
                return Ok((Chain::read(wal, commits.end.frames)? == Some(commits.end)).then_some(true));
            }
        }
        io::Result::Ok(Some(false))
    };
    match compare() {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        result => result,
    }
}

/// Whether a `-wal` of at least `bytes` has been truncated. A connection that goes on leaves a hole at its start.
pub(super) fn is_cut_short(wal: &dyn Handle, bytes: u64) -> io::Result<bool> {
    Ok(wal.length()? < bytes || Chain::read(wal, 0)?.is_none())
}
