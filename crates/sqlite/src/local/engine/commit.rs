//! The commit path: admission, logging the record, and confirming or removing it.
//!
//! A record is logged before SQLite publishes its commit, and is unconfirmed until then. It is confirmed if the commit
//! succeeds, and cut from the log otherwise. Admission rejects writes while too many bytes are unreplicated.

use super::backlog::PLAIN_BACKLOG_DIVISOR;
use super::state::CommitState;
use super::{AppendFailed, CommitShape, Engine, LogPosition, PageNumber, Refused, StopCode, StopReason, Synchronous};
use crate::formats::record::{Encoder, Header, lock_page, page_hash};
use crate::local::engine::current::PageLookup;
use crate::local::engine::hashes::Hashes;
use crate::local::engine::pages::Change;
use crate::local::engine::role::{REPLICA_WRITE, Role};
use crate::local::log::{Appending, Entry};
use crate::local::shared::{Lock, Word};
use crate::sys::guard::lock;
use highwater_base::planted::{Bug, active};
use highwater_disk::File;

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

/// The database file's space doubles up to this size and then grows in such steps, so that commits reserve rarely.
const RESERVE_BYTES: u64 = 256 << 10;

/// A smaller chunk gains too little from compression.
const COMPRESS_BYTES_MIN: usize = 1 << 10;

/// Which of a commit's pages go into its record: a range of the page list, without the lock-byte page.
struct LoggedPages {
    range: Range<usize>,
    lock: PageNumber,
    count: u32,
}

impl LoggedPages {
    fn of(commit: &CommitShape<'_>) -> Result<Self, AppendFailed> {
        let ascending = commit.pages.windows(2).all(|pair| pair[0] < pair[1]);
        if !ascending || commit.pages.first() == Some(&0) || commit.pages_after == 0 {
            return Err(AppendFailed::Shape);
        }
        let end = commit.pages.partition_point(|number| *number <= commit.pages_after);
        let lock = lock_page(commit.page_size);
        let has_lock = commit.pages[..end].binary_search(&lock).is_ok();
        Ok(Self { range: 0..end, lock, count: (end - usize::from(has_lock)) as u32 })
    }
}

fn full_or_io(error: io::Error) -> AppendFailed {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => AppendFailed::Full,
        _ => AppendFailed::Io(error),
    }
}

impl Engine {
    /// Admission control, called at the first write of a transaction.
    ///
    /// A commit that starts below the backlog limit may exceed it. A reset (a permanent stop, such as being fenced) can
    /// therefore discard at most the limit plus one commit.
    /// # Errors
    /// `BacklogFull`, or `Stopped`.
    pub fn admit_write(&self) -> Result<(), Refused> {
        if let Some(reason) = self.stop_reason().or_else(|| self.corruption()) {
            return Err(Refused::Stopped(reason));
        }
        let pending_bytes = self.backlog_bytes();
        let max_pending_bytes = self.max_pending_bytes();
        let plain_bytes = (max_pending_bytes / PLAIN_BACKLOG_DIVISOR).saturating_sub(pending_bytes);
        self.plain_bytes.store(plain_bytes, Ordering::Relaxed);
        if pending_bytes < max_pending_bytes {
            return Ok(());
        }
        let meta = self.meta().clone();
        let pending_bytes = pending_bytes.saturating_sub(self.compression_gain(&meta, self.confirmed_end()));
        if pending_bytes >= max_pending_bytes {
            return Err(Refused::BacklogFull { pending_bytes, max_pending_bytes });
        }
        Ok(())
    }

    /// Logs a commit, unconfirmed and unsynced, and returns the end of its record. `read_page(i, buffer)` must fill in
    /// the image of `commit.pages[i]`. It is called in ascending order, and must not call the engine.
    ///
    /// Space for the database file's growth is reserved first, so that recovery needs no free space.
    /// # Errors
    /// See [`AppendFailed`]. The partial record is removed.
    pub fn append_commit(
        &self,
        commit: CommitShape<'_>,
        read_page: &mut dyn FnMut(usize, &mut [u8]) -> io::Result<()>,
    ) -> Result<LogPosition, AppendFailed> {
        if self.role() == Role::Replica && !active(Bug::ReplicaWrites) {
            return Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, REPLICA_WRITE).into());
        }
        self.leave_standby();
        self.append_record(commit, read_page)
    }

    /// Logs a commit of this machine or of another one.
    pub(super) fn append_record(
        &self,
        commit: CommitShape<'_>,
        read_page: &mut dyn FnMut(usize, &mut [u8]) -> io::Result<()>,
    ) -> Result<LogPosition, AppendFailed> {
        if let Some(reason) = self.stop_reason().or_else(|| self.corruption()) {
            return Err(AppendFailed::Stopped(reason));
        }
        let expected = self.binding.page_size;
        if commit.page_size != expected {
            return Err(AppendFailed::PageSize { expected, found: commit.page_size });
        }
        let kept = LoggedPages::of(&commit)?;
        let _committing = self.shared.lock(Lock::Commit);
        if self.log.has_unconfirmed() {
            return Err(AppendFailed::Unconfirmed);
        }
        self.reserve(&commit).map_err(full_or_io)?;
        let mut record = self.log.begin().map_err(full_or_io)?;
        match self.encode(&commit, &kept, read_page, &mut record) {
            Ok(change) => {
                let entry = Entry { start: record.start, pages_after: change.pages_after, checksum: change.checksum };
                self.log.finish(&record, entry);
                *lock(&self.commit) = CommitState { change: Some(change), synced_by_host: false };
                Ok(record.end)
            }
            Err(failed) => {
                if let Err(error) = self.log.abandon(&record) {
                    let error = self.fail("cannot remove a failed record from the commit log", error);
                    let reason = self.stop_reason();
                    return Err(reason.map_or(AppendFailed::Io(error), AppendFailed::Stopped));
                }
                Err(failed)
            }
        }
    }

    fn reserve(&self, commit: &CommitShape<'_>) -> io::Result<()> {
        let needed = u64::from(commit.pages_after) * u64::from(commit.page_size);
        let from = self.shared.get(Word::Reserved);
        if needed <= from {
            return Ok(());
        }
        let rounded = needed.next_multiple_of(RESERVE_BYTES).min(needed.next_power_of_two());
        match self.database.reserve(from, rounded - from) {
            Ok(()) => self.shared.set(Word::Reserved, rounded),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.database.reserve(from, needed - from)?;
                self.shared.set(Word::Reserved, needed);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn encode(
        &self,
        commit: &CommitShape<'_>,
        kept: &LoggedPages,
        read_page: &mut dyn FnMut(usize, &mut [u8]) -> io::Result<()>,
        record: &mut Appending,
    ) -> Result<Change, AppendFailed> {
        let mut encoder = Encoder::take()?;
        let CommitShape { page_size, pages_after, .. } = *commit;
        let header =
            Header { lsn: record.lsn, synced: record.synced.0, page_size, pages_after, page_count: kept.count };
        // A simulation has no timer, and its bytes must not depend on the clock.
        let time = if self.options.timer { Some(super::wall()) } else { *lock(&self.simulated_time) };
        let old_formats = self.shared.uses_old_formats();
        if old_formats {
            encoder.begin_at(header, time);
        } else {
            encoder.begin_ranges(header, time, COMPRESS_BYTES_MIN);
            encoder.compress_after(self.plain_bytes.load(Ordering::Relaxed));
        }
        let mut sink = |bytes: &[u8]| record.write(bytes);
        let mut hashes = Vec::with_capacity(kept.count as usize);
        let mut recent = lock(&self.recent);
        let mut buffers = vec![0; 2 * page_size as usize];
        let (image, previous) = buffers.split_at_mut(page_size as usize);
        for (index, &number) in commit.pages[kept.range.clone()].iter().enumerate() {
            if number == kept.lock {
                continue;
            }
            read_page(index, image).map_err(full_or_io)?;
            if number == 1 && image[18..20] != [2, 2] {
                return Err(AppendFailed::LeavesWal);
            }
            let has_previous =
                !old_formats && self.find_page(&recent, number, previous).map_err(full_or_io)? == PageLookup::Image;
            encoder.changed_page(number, has_previous.then_some(previous), image, &mut sink).map_err(full_or_io)?;
            let hash = page_hash(number, image);
            if recent.fits(kept.count) {
                recent.insert(number, hash, image);
            }
            hashes.push((number, hash));
        }
        let change = self.hashes().prepare(commit.pages_after, hashes).map_err(full_or_io)?;
        encoder.finish(change.checksum, &mut sink).map_err(full_or_io)?;
        encoder.release();
        Ok(change)
    }

    /// Commits the unconfirmed record, if there is one.
    pub fn confirm(&self) {
        let CommitState { change: Some(change), synced_by_host } = std::mem::take(&mut *lock(&self.commit)) else {
            return;
        };
        self.commits_synced.store(synced_by_host, Ordering::Release);
        let committing = self.shared.lock(Lock::Commit);
        self.apply(&change);
        drop(committing);
        self.announce();
    }

    pub(super) fn hashes(&self) -> Hashes<'_> {
        Hashes { shared: &self.shared, file: &*self.database, page_size: self.page_size(), at: self.log.confirmed() }
    }

    /// Confirms the unconfirmed record, under the commit lock.
    pub(super) fn apply(&self, change: &Change) {
        if let Err(error) = self.hashes().apply(change, self.log.written().position) {
            self.fail("cannot map shared memory", error);
        }
        self.log.confirm();
    }

    /// Starts the background work that follows a commit.
    pub(super) fn announce(&self) {
        if self.synchronous() != Synchronous::Off && self.log.needs_sync() {
            self.schedule_sync();
        }
        let wake = lock(&self.wake).clone();
        if let Some(wake) = wake {
            wake();
        }
        if self.shared.word(Word::DiskFull).swap(0, Ordering::SeqCst) != 0 {
            self.status_changed();
        }
        self.counts_changed();
    }

    /// Removes the unconfirmed record durably, if there is one.
    /// # Errors
    /// Any I/O error, which also stops the database.
    pub fn cut(&self) -> io::Result<()> {
        if lock(&self.commit).change.take().is_none() {
            return Ok(());
        }
        let _committing = self.shared.lock(Lock::Commit);
        self.log.cut().map_err(|error| self.fail("cannot remove an uncommitted record from the commit log", error))
    }

    /// The end of the last confirmed record.
    #[must_use]
    pub fn confirmed_end(&self) -> LogPosition {
        self.log.confirmed().position
    }

    pub(crate) fn max_pending_bytes(&self) -> u64 {
        match self.shared.get(Word::BacklogMax) {
            0 => self.options.max_pending_bytes,
            bytes => bytes,
        }
    }

    /// Unreplicated bytes, including the initial image that bind logged.
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.confirmed_end().since(self.meta().acknowledged)
    }

    /// Bytes that a reset would discard: the unreplicated bytes without the initial image.
    fn backlog_bytes(&self) -> u64 {
        let end = self.confirmed_end();
        let meta = self.meta();
        end.since(meta.acknowledged.max(meta.image_end))
    }

    /// Marks the database unusable in this process, as after `fork` in the child; nothing is written.
    pub fn abandon(&self, text: &str) {
        let mut stop = lock(&self.stop);
        stop.get_or_insert_with(|| StopReason::new(StopCode::Closed, text));
        self.stopped.store(true, Ordering::Release);
    }
}
