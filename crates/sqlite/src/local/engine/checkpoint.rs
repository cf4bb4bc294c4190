//! Records checkpoints, deletes the log segments that are no longer needed, and closes the database.
//!
//! The log is kept until its commits are both synced in the database file and acknowledged by the stream.

use super::{Engine, LogPosition, StopCode, StopReason};
use crate::formats::record::{Event, pages_of};
use crate::local::engine::apply::Applier;
use crate::local::engine::integrity::other_log;
use crate::local::engine::open::{self, fingerprint};
use crate::local::shared::{Lock, Word};
use crate::sys::guard::lock;
use highwater_disk::File;
use std::io;
use std::time::Duration;

/// Limit on the log kept for a database file that is never synced (`synchronous=OFF`). Beyond it, the engine syncs the
/// file.
///
/// It equals the default backlog limit. Without it, the log would grow for as long as the process runs.
const UNSYNCED_LOG_BYTES_MAX: u64 = 64 << 20;

impl Engine {
    /// Records that the database file is synced and contains every record below `upto`, which must end a confirmed
    /// record. The file must have no concurrent writer. Releases the log up to there, as far as it is replicated.
    /// # Errors
    /// `InvalidInput` if no record ends there, or an I/O error. The log is then kept.
    pub fn checkpointed(&self, upto: LogPosition) -> io::Result<()> {
        // A connection's checkpoint and a background one may end at different positions. The later one must win.
        let _one = self.shared.lock(Lock::Checkpoint);
        if self.meta().checkpoint.position >= upto {
            return Ok(());
        }
        let checkpoint = self.with_index(upto, |index| index.checkpoint_at(upto)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("no retained commit record ends at {upto}"))
        })?;
        // A loss of power must not leave the file ahead of the log.
        self.sync_log()?;
        assert!(upto <= self.log.synced(), "a checkpoint covers only durable records");
        if !self.zero_gaps(upto)? {
            return Ok(());
        }
        let fingerprint = fingerprint(&*self.database)?;
        self.shared.set(Word::Reserved, fingerprint.length);
        self.update_meta(false, |meta| {
            meta.checkpoint = checkpoint;
            meta.fingerprint = Some(fingerprint);
        })?;
        self.release()?;
        self.counts_changed();
        Ok(())
    }

    /// The database file holds every record below `upto` but was not synced (`synchronous=OFF`): the engine syncs it
    /// before it deletes that part of the log, at the latest at close.
    /// # Errors
    /// As [`Engine::checkpointed`].
    pub fn backfilled(&self, upto: LogPosition) -> io::Result<()> {
        self.shared.raise(Word::Backfilled, upto.0);
        // SQLite truncated the file.
        self.shared.set(Word::Reserved, self.database.length()?);
        if upto.since(self.meta().checkpoint.position) < UNSYNCED_LOG_BYTES_MAX {
            return Ok(());
        }
        self.sync_backfilled()
    }

    pub(crate) fn sync_backfilled(&self) -> io::Result<()> {
        let upto = LogPosition(self.shared.get(Word::Backfilled));
        if upto <= self.meta().checkpoint.position {
            return Ok(());
        }
        self.sync_log()?;
        self.database.sync_all().map_err(|error| self.fail("the database file cannot be synced", error))?;
        self.checkpointed(upto)
    }

    /// Checkpoints from the log, for a database that SQLite does not have open.
    pub(crate) fn replay_log(&self) -> io::Result<()> {
        self.sync_log()?;
        let from = self.meta().checkpoint;
        let last = self.last_commit();
        let end = last.position;
        let replay = || {
            let mut applier = Applier::new(self.database(), self.page_size(), from.pages)?;
            let mut reached = (from.lsn, from.checksum);
            self.log.decode((from.position, end), &mut pages_of(&*self.database), &mut |event| {
                if let Event::Commit { header, checksum, .. } = event {
                    reached = (header.lsn, checksum);
                }
                applier.event(&event)
            })?;
            if reached != (last.lsn, last.checksum) {
                return Err(other_log());
            }
            applier.finish()
        };
        replay().map_err(|error| self.fail("cannot write the log to the database file", error))?;
        self.checkpointed(end)
    }

    /// Zeroes the pages that were added without being written before `upto`, since an earlier shrink may have left data
    /// in them.
    ///
    /// Returns `false` if the unconfirmed record writes one of them. A checkpoint may already have copied that page, so
    /// it is left alone and the log is kept until a later checkpoint.
    fn zero_gaps(&self, upto: LogPosition) -> io::Result<bool> {
        if self.shared.get(Word::FirstGap) == 0 {
            return Ok(true);
        }
        let _committing = self.shared.lock(Lock::Commit);
        if self.log.has_unconfirmed() && self.shared.get(Word::WritesGap) != 0 {
            return Ok(false);
        }
        let sync = || self.database.sync_all().map_err(|error| self.fail("the database file cannot be synced", error));
        self.hashes().zero_gaps(upto, sync).map(|()| true)
    }

    /// Lets a segment of at least this size end early, once none of its records is needed. An idle database would
    /// otherwise keep it, and it can hold every page.
    pub(crate) fn end_spent_segments_from(&self, bytes: u64) {
        assert!(bytes > 0, "an empty segment never ends");
        self.spent_segment_bytes.get_or_init(|| bytes);
    }

    fn end_spent_segment(&self, needed: LogPosition) -> io::Result<()> {
        let Some(&bytes_min) = self.spent_segment_bytes.get() else { return Ok(()) };
        let is_spent = || needed == self.log.written().position && self.log.tail_bytes() >= bytes_min;
        if !is_spent() || self.writable().is_err() || !self.is_at_original_path() {
            return Ok(());
        }
        // A commit that is being logged needs the segment anyway.
        let Some(_committing) = self.shared.try_lock(Lock::Commit).filter(|_| is_spent()) else { return Ok(()) };
        // On a full disk, the records go on in the old segment.
        if self.log.begin_segment().is_err()
            && let Err(error) = self.log.abandon_segment()
        {
            self.stop(StopReason::new(StopCode::LogFailed, format!("cannot remove an unused log segment: {error}")));
            return Err(error);
        }
        Ok(())
    }

    /// Releases the log that neither recovery nor the stream needs.
    pub(super) fn release(&self) -> io::Result<()> {
        let needed = {
            let meta = self.meta();
            meta.checkpoint.position.min(meta.acknowledged_record)
        };
        self.refresh()?;
        self.log.forget(needed);
        self.end_spent_segment(needed)?;
        if self.log.can_release(needed) && self.is_at_original_path() {
            // Before a segment is deleted, both the next segment and the `meta` that makes it obsolete must be durable.
            self.sync_meta()?;
            self.sync_log()?;
            assert!(needed <= self.log.synced(), "the log that remains starts at a durable position");
            self.log.release(needed)?;
        }
        Ok(())
    }

    /// Drains replication for at most `sync_close_ms`, syncs, records the file's fingerprint, and unlocks. Pending
    /// commits stay in the log. A second call does nothing.
    pub fn close(&self) {
        let drain = lock(&self.drain).take();
        if let Some(drain) = drain {
            // A stopped database sends nothing more, but its replicator still has to end.
            let stopped = self.stop_reason().is_some();
            drain(Duration::from_millis(if stopped { 0 } else { self.options.sync_close_ms }));
        }
        *lock(&self.owned) = false;
        let Some(locks) = lock(&self.locks).take() else { return };
        let reset = self.stop_reason().is_some_and(|reason| reason.code.is_reset());
        // Failures from here on only leave work for the next recovery.
        drop(self.cut().and_then(|()| self.sync_log()));
        let (attach_lock, last) = self.begin_detach(&locks);
        let healthy = self.writable().is_ok();
        if last {
            if healthy {
                drop(self.leave());
                drop(self.save_cache());
            }
            for scratch in [self.layout.shared(), self.layout.wal.clone()] {
                drop(self.disk.remove(&scratch));
            }
        }
        self.stop(StopReason::new(StopCode::Closed, "the database was closed"));
        if last && self.options.timer {
            self.publish_now();
        }
        // The hooks belong to a replicator that holds this engine.
        *lock(&self.wake) = None;
        self.forget_status_source();
        // Once the file locks are gone, other processes take over any mutex that a thread of this one still holds.
        for lock in [Lock::Commit, Lock::Sync, Lock::Meta] {
            drop(self.shared.lock(lock));
        }
        self.shared.members()[self.shared.slot].store(0, std::sync::atomic::Ordering::SeqCst);
        drop(locks);
        // A killed or read-only process leaves commits that no connection has checkpointed.
        let lagging = healthy && !self.shared.is_private() && self.meta().checkpoint.position < self.confirmed_end();
        if last && (reset || lagging) {
            // Recovery writes the rest of the log into the file.
            drop(open::open(&self.disk, &self.layout.database));
        }
        drop(attach_lock);
    }

    fn leave(&self) -> io::Result<()> {
        self.recover_commit(true)?;
        self.sync_log()?;
        self.sync_backfilled()?;
        let fingerprint = fingerprint(&*self.database)?;
        let checkpoint = self.meta().checkpoint.position;
        let unsynced = LogPosition(self.shared.get(Word::Backfilled)) > checkpoint;
        let same = {
            let meta = self.meta();
            meta.fingerprint == Some(fingerprint) && meta.unsynced == unsynced
        };
        if !same {
            self.update_meta(false, |meta| {
                meta.fingerprint = Some(fingerprint);
                meta.unsynced = unsynced;
            })?;
        }
        self.sync_meta()
    }
}
