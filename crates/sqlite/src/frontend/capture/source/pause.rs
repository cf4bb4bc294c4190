//! Makes writers wait for a comparison that cannot finish beside them.
//!
//! One of SQLite's locks fails a statement that has no busy timeout. So this prefers a lease, which only delays the
//! writer's next open of a file, and takes a lock only if the writer never opens one.

use super::Source;
use super::reader::Reader;
use super::slots::Slots;
use crate::formats::journal_format::{JOURNAL_MODE, ROLLBACK_JOURNAL};
use crate::frontend::capture::platform::os::{Identity, SHARED, Version};
use crate::frontend::capture::platform::{Guard, Part};
use std::io;
use std::time::Duration;

/// A busy writer leaves its file closed for only microseconds at a time, so finding it closed takes many attempts.
const LEASE_TIME_MAX: Duration = Duration::from_secs(1);
const LEASE_RETRY: Duration = Duration::from_micros(50);
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY: Duration = Duration::from_millis(1);

/// The writer's files at one moment. Two sightings show which of them it keeps open.
#[derive(Clone, Copy)]
pub(super) struct Sighting {
    wal: Option<Identity>,
    journal: Option<Version>,
    database_closes: u64,
    journal_writes: u64,
    journal_deletions: u64,
}

impl Sighting {
    pub fn of(source: &Source) -> io::Result<Self> {
        let journal = source.files.version(Part::Journal)?;
        let reader = source.reader();
        let wal = reader.wal_file().map(|wal| wal.id());
        let Reader { database_closes, journal_writes, journal_deletions, .. } = *reader;
        Ok(Self { wal, journal, database_closes, journal_writes, journal_deletions })
    }
}

/// Holds the writers back until it is dropped. A comparison does not rely on that, and still checks each round.
pub(super) enum Pause<'a> {
    /// A lasting WAL connection goes on committing, but does not checkpoint.
    Slots {
        _held: Slots,
    },
    Lease {
        _held: Guard,
    },
    SharedLock(&'a Source),
    ExclusiveLock {
        _held: Guard,
    },
}

impl<'a> Pause<'a> {
    /// Takes the mildest pause that works for this writer. `None` if none is free now.
    pub fn take(source: &'a Source, earlier: Sighting, now: Sighting) -> io::Result<Option<Self>> {
        let is_wal_mode = source.reader().is_wal_mode;
        if is_wal_mode && now.wal.is_some() && now.wal == earlier.wal {
            return Ok(Slots::take(&*source.files)?.map(|slots| Self::Slots { _held: slots }));
        }
        // In the journal modes `TRUNCATE` and `PERSIST`, each transaction opens the same journal again.
        let is_rewritten = |(old, new): (Version, Version)| old.identity == new.identity && old != new;
        // A writer in another mode only reads a journal that is left over, which a lease does not delay. As root, it still
        // moves that file's change time.
        let has_write = now.journal_writes > earlier.journal_writes || !source.files.has_events();
        let reopened = if has_write && earlier.journal.zip(now.journal).is_some_and(is_rewritten) {
            Some(Part::Journal)
        } else if is_wal_mode || now.database_closes > earlier.database_closes || !source.files.has_events() {
            Some(Part::Database)
        } else {
            None
        };
        if let Some(lease) = reopened.and_then(|part| await_lease(source, part)) {
            return Ok(Some(Self::Lease { _held: lease }));
        }
        // Even an unused connection keeps the database open. SQLite has no busy timeout by default, so a writer that
        // creates its logs gets no lock while leases work.
        let recreated = if is_wal_mode {
            Some(Part::Wal)
        } else {
            (now.journal_deletions > earlier.journal_deletions).then_some(Part::Journal)
        };
        if let Some(part) = recreated
            && let Ok(lease) = source.files.lease_next_log(part)
        {
            return Ok(lease.map(|lease| Self::Lease { _held: lease }));
        }
        Self::lock(source)
    }

    fn lock(source: &'a Source) -> io::Result<Option<Self>> {
        let Source { files, database, .. } = source;
        for _ in 0..LOCK_ATTEMPTS {
            let mut mode = [0; 2];
            database.read_at(&mut mode, JOURNAL_MODE)?;
            if mode == ROLLBACK_JOURNAL {
                if database.try_share(SHARED)? {
                    return Ok(Some(Self::SharedLock(source)));
                }
            } else if !source.is_locked()?
                && let Some(lock) = files.try_exclude()
            {
                // A shared lock would keep a last close from deleting its `-wal`, which the next file of this name
                // would then get. So short connections wait between two of them, as they do for any last close.
                return Ok(Some(Self::ExclusiveLock { _held: lock }));
            }
            files.sleep(LOCK_RETRY);
        }
        Ok(None)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        if let Self::SharedLock(source) = self {
            // Unlocking fails only for a descriptor that is not valid, and so holds no lock.
            drop(source.database.unlock(SHARED));
        }
    }
}

/// `None` if the file stays open, or if the system grants no lease on it, as on another user's.
fn await_lease(source: &Source, part: Part) -> Option<Guard> {
    let files = &source.files;
    let started = files.now();
    while files.now() - started < LEASE_TIME_MAX {
        if let Some(lease) = files.try_lease(part).ok()? {
            return Some(lease);
        }
        files.sleep(LEASE_RETRY);
    }
    None
}
