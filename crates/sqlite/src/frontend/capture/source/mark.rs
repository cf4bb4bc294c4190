//! Shows whether a database has had a commit since some moment, even after its files were deleted.

use super::index::Index;
use super::wal::Wal;
use crate::formats::first_page::{HEADER_BYTES, change_counter, is_in_wal_mode};
use crate::frontend::capture::platform::Handle;
use crate::frontend::capture::platform::os::{Access, SHARED, Version};
use std::io;
use std::sync::Arc;

/// The count that SQLite raises with each commit.
#[derive(Clone)]
pub(crate) enum Mark {
    /// That of this wal-index.
    Commits(Arc<dyn Handle>, u32),
    ChangeCounter(u32),
    /// The same, read while no connection had the exclusive lock. The next commit raises it under any lock.
    UnlockedCounter(u32),
    /// The same with the file's time. If that stays the same, even a writer with exclusive locking has not committed.
    Unwritten(u32, Version),
    /// The writer keeps its count in its own memory.
    Unknown,
}

impl Mark {
    /// The count after the commits that have been read, from `wal` or else up to `logged_counter`.
    pub(super) fn of_read(wal: Option<&Wal>, logged_counter: Option<u32>) -> Self {
        match wal {
            Some(wal) => match &wal.shm {
                Some(shm) if !wal.is_private => Self::Commits(shm.clone(), wal.index.commits),
                _ => Self::Unknown,
            },
            None => logged_counter.map_or(Self::Unknown, Self::ChangeCounter),
        }
    }

    /// The count after every commit so far, read or not.
    pub(super) fn current(wal: Option<&Wal>, database: &dyn Handle) -> io::Result<Self> {
        Ok(match Self::of_read(wal, None) {
            Self::Commits(shm, _) => {
                let commits = Index::read(&*shm)?.commits;
                Self::Commits(shm, commits)
            }
            _ if wal.is_some() => Self::Unknown,
            _ => Self::ChangeCounter(change_counter(&read_header(database)?)),
        })
    }

    /// Like [`Self::current`], for a file that has left its name, and so causes no more events.
    pub(super) fn at_departure(wal: Option<&Wal>, database: &dyn Handle) -> io::Result<Self> {
        let version = database.version()?;
        Ok(match Self::current(wal, database)? {
            Self::ChangeCounter(counter) => Self::Unwritten(counter, version),
            other => other,
        })
    }

    /// Whether the database file has every commit, even without its `-wal`.
    pub fn is_checkpointed(&self) -> bool {
        matches!(self, Self::Commits(shm, _) if Index::read(&**shm).is_ok_and(|it| it.backfilled == it.frames()))
    }

    /// Whether the database is certain to have had no further commit.
    pub fn is_last(&self, database: &dyn Handle) -> io::Result<bool> {
        // With exclusive locking, SQLite raises neither count.
        let lock = database.other_lock(SHARED)?;
        match self {
            Self::Unwritten(_, version) if lock == Access::Exclusive => {
                Ok(database.version()? == *version && !is_in_wal_mode(&read_header(database)?))
            }
            Self::Commits(..) | Self::ChangeCounter(_) if lock == Access::Exclusive => Ok(false),
            Self::Commits(shm, commits) => Ok(Index::read(&**shm)?.commits == *commits),
            Self::ChangeCounter(counter) | Self::UnlockedCounter(counter) | Self::Unwritten(counter, _) => {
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
