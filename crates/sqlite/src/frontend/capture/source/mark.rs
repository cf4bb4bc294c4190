//! Shows whether a database has had a commit since some moment, even after its files were deleted.

use super::index::Index;
use super::reader::Reader;
use crate::formats::first_page::{HEADER_BYTES, change_counter, is_in_wal_mode};
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::{Access, SHARED};
use std::io;
use std::sync::Arc;

/// The count that SQLite raises with each commit.
#[derive(Clone)]
pub(crate) enum Mark {
    /// That of this wal-index.
    Commits(Arc<dyn Handle>, u32),
    ChangeCounter(u32),
    /// The writer keeps its count in its own memory.
    Unknown,
}

impl Reader {
    /// The count after the commits that have been read.
    pub fn mark(&self) -> Mark {
        match self.wals().next() {
            Some(wal) => match &wal.shm {
                Some(shm) if !wal.is_private => Mark::Commits(shm.clone(), wal.index.commits),
                _ => Mark::Unknown,
            },
            None => self.logged_counter.map_or(Mark::Unknown, Mark::ChangeCounter),
        }
    }

    /// The count after every commit so far, read or not.
    pub(super) fn current_mark(&self) -> io::Result<Mark> {
        Ok(match self.mark() {
            Mark::Commits(shm, _) => {
                let commits = Index::read(&*shm)?.commits;
                Mark::Commits(shm, commits)
            }
            _ if self.wals().next().is_some() => Mark::Unknown,
            _ => Mark::ChangeCounter(change_counter(&read_header(&*self.database)?)),
        })
    }
}

impl Mark {
    /// Whether the database is certain to have had no further commit.
    pub fn is_last(&self, database: &dyn Handle) -> io::Result<bool> {
        // With exclusive locking, SQLite raises neither count.
        let lock = database.other_lock(SHARED)?;
        match self {
            _ if lock == Access::Exclusive => Ok(false),
            Self::Commits(shm, commits) => Ok(Index::read(&**shm)?.commits == *commits),
            Self::ChangeCounter(counter) => {
                let header = read_header(database)?;
                let has_new_wal = is_in_wal_mode(&header) && lock != Access::Unlocked;
                Ok(!has_new_wal && change_counter(&header) == *counter)
            }
            Self::Unknown => Ok(false),
        }
    }
}

fn read_header(database: &dyn Handle) -> io::Result<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    database.read_at(&mut header, 0)?;
    Ok(header)
}
