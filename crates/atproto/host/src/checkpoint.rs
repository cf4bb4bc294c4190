//! Schedules checkpoints, spare segments and other background work. Without background threads, the writer runs the
//! jobs itself.

use crate::background::{Background, Job, run};
use crate::queue::Message;
use crate::shared::{EVENTS, blobs_object, private_object, row_object, with_object};
use crate::slot::lock;
use crate::worker::Worker;
use highwater_base::OwnerId;
use highwater_store::{CheckpointDone, CheckpointError};
use highwater_wal::log::SpareDone;
use std::sync::atomic::Ordering;

/// The most bytes that one checkpoint relocates from mostly dead data files.
const COMPACTION_BYTES_MAX: u64 = 16 << 20;
/// Delay before retrying a failed checkpoint.
const RETRY_MS: u64 = 5_000;

/// Interval between account cache trims.
const TRIM_MS: u64 = 1_000;

impl Worker {
    /// Runs a job on a background thread, or inline if there is none.
    pub(crate) fn dispatch(&mut self, job: Job) {
        match &self.helper {
            Some(helper) => helper.dispatch(job),
            None => match run(&self.shared, job, false) {
                Some(Message::Spare(done)) => self.take_spare(done),
                Some(Message::Checkpointed(result)) => self.end_checkpoint(result),
                Some(Message::Checkpoint(_)) | None => {}
            },
        }
    }

    pub(crate) fn take_spare(&mut self, done: SpareDone) {
        self.making_spare = false;
        if let Err(poisoned) = self.log.take_spare(done) {
            self.fail(&poisoned.reason);
        }
    }

    /// Starts the background work that is due.
    pub(crate) fn run_maintenance(&mut self) {
        if self.shared.queue.ended().is_some() {
            return;
        }
        let now = self.shared.clock.monotonic();
        if now.saturating_sub(self.trimmed) >= TRIM_MS {
            self.trimmed = now;
            self.retry_disk_space();
            let memory = self.shared.slots.trim(self.shared.options.memory_bytes_max);
            lock(&self.shared.stats).memory_bytes = memory;
        }
        if !self.making_spare
            && let Some(job) = self.log.prepare()
        {
            self.making_spare = true;
            self.dispatch(Job::Spare(job));
        }
        for account in std::mem::take(&mut self.compaction_candidates) {
            self.dispatch(Job::Compact(account));
        }
        self.shared.log_long.store(self.is_log_long(), Ordering::Release);
        if self.is_checkpoint_due() {
            self.begin_checkpoint();
        }
    }

    /// Lets writes resume once a full disk has space for a WAL segment again.
    fn retry_disk_space(&mut self) {
        let (disk, options) = (&self.shared.disk, &self.shared.options);
        // An attempt that must fail would take the remaining space from other services for a moment.
        let too_little = || disk.free_bytes(&options.directory).is_ok_and(|free| free < options.log.segment_bytes);
        if self.log.room().is_some() && !too_little() {
            self.log.retry_space();
        }
    }

    /// WAL space is reclaimed only after a checkpoint, so one must start well before the WAL is full.
    fn is_log_long(&self) -> bool {
        self.log.bytes() > self.shared.options.log.log_bytes_max / 2
    }

    fn is_checkpoint_due(&self) -> bool {
        let store = lock(&self.shared.store);
        if store.checkpoint_running() {
            return false;
        }
        if !self.next_checkpoint_waiters.is_empty() {
            return true;
        }
        let since = self.shared.clock.monotonic().saturating_sub(self.checkpointed.1);
        let changed = self.lsn > self.checkpointed.0;
        let options = &self.shared.options;
        let due = self.is_log_long()
            || store.unmoved_bytes() >= options.checkpoint_bytes
            || since >= options.checkpoint_seconds * 1_000;
        changed && due && !(self.checkpoint_failed && since < RETRY_MS)
    }

    /// Builds a checkpoint job for the current state.
    fn checkpoint(&mut self) -> Job {
        let now = self.shared.now();
        let options = &self.shared.options;
        let mut state = self.shared.state_mut();
        let mut store = lock(&self.shared.store);
        if let Some(front) = state.expire(now, options.retention_seconds, options.events_bytes_max) {
            with_object(&mut store, EVENTS).release_front(EVENTS, front);
        }
        let changed = state.take_changed();
        let rows = changed.rows.into_iter().map(|(account, row)| (row_object(account), Some(row)));
        let lists = changed.blobs.into_iter().map(|(account, list)| (blobs_object(account), list));
        let private =
            state.private.take_changed().into_iter().map(|(account, values)| (private_object(account), values));
        let changed = rows.chain(lists).chain(private).collect();
        let (meta, floor) = (state.encode_rest(), state.sequence.ceiling());
        let checkpoint = store.begin_compaction(self.lsn, meta, changed, COMPACTION_BYTES_MAX);
        Job::Checkpoint(Box::new(checkpoint), self.log.reader(), floor)
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        self.checkpointed.1 = self.shared.clock.monotonic();
        // Later requests wait for the next checkpoint, because this one may lack writes already acknowledged to them.
        self.checkpoint_waiters.append(&mut self.next_checkpoint_waiters);
        let job = self.checkpoint();
        self.dispatch(job);
    }

    pub(crate) fn end_checkpoint(&mut self, result: Result<CheckpointDone, CheckpointError>) {
        let result = match result {
            Ok(done) => {
                self.checkpointed.0 = done.applied();
                let reclaim = lock(&self.shared.store).finish_checkpoint(done);
                self.dispatch(Job::Reclaim(reclaim));
                // If the disk is full the segments stay, and the next checkpoint retries.
                if let Err(highwater_wal::ReleaseError::Poisoned(poisoned)) =
                    self.log.release(OwnerId::PDS, self.checkpointed.0 + 1)
                {
                    self.fail(&poisoned.reason);
                }
                self.log.retry_space();
                Ok(())
            }
            Err(error) => {
                let why = error.to_string();
                if error.is_damage() {
                    tracing::error!(event = "checkpoint_failed", why, "stored PDS data is corrupt; restore a backup");
                } else {
                    tracing::warn!(
                        event = "checkpoint_failed",
                        why,
                        "PDS checkpoint failed and will be retried; the WAL still has all data"
                    );
                }
                lock(&self.shared.store).fail_checkpoint(error);
                Err(why)
            }
        };
        self.checkpoint_failed = result.is_err();
        let mut stats = lock(&self.shared.stats);
        stats.checkpoints += u64::from(result.is_ok());
        stats.checkpoint_error = result.clone().err();
        stats.log = self.log.metrics();
        drop(stats);
        for done in std::mem::take(&mut self.checkpoint_waiters) {
            done(result.clone());
        }
    }

    /// Shuts down cleanly: commits queued transactions, takes a checkpoint and closes the WAL.
    /// # Errors
    /// The shutdown was not clean. The next startup recovers from the WAL.
    pub fn stop(mut self) -> Result<(), String> {
        self.shared.queue.stop();
        self.shared.log_long.store(false, Ordering::Release);
        if let Some(helper) = &mut self.helper {
            helper.close();
        }
        loop {
            // Keep committing while background threads finish, because a compaction waits for its own transactions.
            let ended = self.helper.as_ref().is_none_or(Background::has_ended);
            let batch = self.shared.queue.take();
            let last = batch.last;
            self.handle_messages(batch.messages);
            self.commit(batch.transactions);
            if ended && last || self.shared.queue.ended().is_some() {
                break;
            }
            if !ended {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        self.helper = None;
        if let Some(why) = self.shared.queue.ended() {
            return Err(why);
        }
        if self.lsn > self.checkpointed.0 || !self.next_checkpoint_waiters.is_empty() {
            self.begin_checkpoint();
        }
        let failed = lock(&self.shared.stats).checkpoint_error.clone();
        self.shared.queue.end("it was stopped");
        self.shared.ring.close("the server is shutting down");
        let Self { log, .. } = self;
        log.close().map_err(|poisoned| poisoned.reason)?;
        failed.map_or(Ok(()), Err)
    }
}
