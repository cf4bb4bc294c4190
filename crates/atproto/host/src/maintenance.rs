//! The PDS writer's periodic work (event expiry, cache trimming, compaction, timed checkpoints) and its shutdown.
//!
//! Without background threads, the writer runs the jobs itself.

use crate::background::{Background, Job, checkpoint, run};
use crate::queue::Message;
use crate::slot::lock;
use crate::worker::Worker;
use crate::{files, indexer};
use highwater_node::pds::{Command, Link, Space};
use highwater_pds::State;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Interval between account cache trims.
const TRIM_MS: u64 = 1_000;
/// Interval between attempts to import blob files.
const IMPORT_RETRY_MS: u64 = 30_000;

impl Worker {
    /// Runs a job on a background thread, or inline if there is none.
    pub(crate) fn dispatch(&self, job: Job) {
        match &self.background {
            Some(background) => background.dispatch(job),
            None => run(&self.shared, job, false),
        }
    }

    pub(crate) fn handle_messages(&mut self, messages: Vec<Message>) {
        for Message::Checkpoint(done) in messages {
            self.expire_events();
            self.dispatch(Job::Checkpoint(done));
        }
    }

    /// Starts the background work that is due.
    pub(crate) fn run_maintenance(&mut self) {
        let shared = Arc::clone(&self.shared);
        let Some(link) = shared.storage.link().filter(|_| shared.queue.ended().is_none()) else { return };
        if link.is_embedded() && !self.maintaining.swap(true, Ordering::AcqRel) {
            self.dispatch(Job::Maintain(Arc::clone(&self.maintaining)));
        }
        let now = shared.clock.monotonic();
        let is_trim_due = now.saturating_sub(self.trimmed) >= TRIM_MS;
        if is_trim_due {
            self.trimmed = now;
            let memory = shared.slots.trim(shared.options.memory_bytes_max);
            lock(&shared.stats).memory_bytes = memory;
        }
        // After every batch, because a compaction can fill a small WAL within a second.
        let is_long = link.metrics().log_bytes > shared.options.log.log_bytes_max / 2;
        shared.is_wal_long.store(is_long, Ordering::Release);
        if is_trim_due || link.is_embedded() {
            self.follow_checkpoints(link);
        }
        let is_import_due = !shared.is_ready.load(Ordering::Acquire) && now >= self.import_at_ms;
        if is_import_due && !self.importing.swap(true, Ordering::AcqRel) {
            self.import_at_ms = now + IMPORT_RETRY_MS;
            self.dispatch(Job::ImportBlobs(Arc::clone(&self.importing)));
        }
        for account in std::mem::take(&mut self.compaction_candidates) {
            self.dispatch(Job::Compact(account));
        }
        let is_indexing = Arc::strong_count(&self.indexer) > 1;
        if !is_indexing && now >= self.indexed_ms + indexer::PASS_MS {
            self.indexed_ms = now;
            self.dispatch(Job::Index(Arc::clone(&self.indexer)));
        }
        if self.has_changes && now.saturating_sub(self.checkpointed_ms) >= shared.options.checkpoint_seconds * 1_000 {
            self.has_changes = false;
            self.checkpointed_ms = now;
            self.handle_messages(vec![Message::Checkpoint(Box::new(|_| ()))]);
        }
    }

    /// After each of the node's checkpoints, expires events and records the high-water marks.
    fn follow_checkpoints(&mut self, link: &Link) {
        if self.shared.storage.inspect(|_, _| ()).is_none() {
            return self.shared.step_down();
        }
        let checkpoints = link.inspect(|replica| replica.checkpoints).unwrap_or(self.checkpoints_seen);
        if checkpoints != self.checkpoints_seen {
            self.checkpoints_seen = checkpoints;
            self.expire_events();
            self.dispatch(Job::WriteMarks);
        }
    }

    /// Logs the expiry of old events, so that every replica drops the same ones. A failure only delays it.
    fn expire_events(&mut self) {
        let shared = &self.shared;
        let now = shared.now();
        let window_seconds = shared.options.retention_seconds;
        let bytes_max = shared.options.events_bytes_max;
        let mut trial = State::default();
        trial.events = shared.state().events.clone();
        trial.restore = shared.state().restore.clone();
        if trial.expire(now, window_seconds, bytes_max).is_none() || shared.queue.ended().is_some() {
            return;
        }
        let expire = Command::Expire { now: now.0, window_seconds, bytes_max };
        if shared.propose(|| vec![expire.entry(&[])], Space::Urgent).is_ok() {
            shared.state_mut().expire(now, window_seconds, bytes_max);
        }
    }

    /// Shuts down cleanly: commits queued transactions and takes a checkpoint, so that the PDS directory is complete.
    /// # Errors
    /// The shutdown was not clean. The next startup recovers from the WAL.
    pub fn stop(mut self) -> Result<(), String> {
        let shared = Arc::clone(&self.shared);
        shared.queue.stop();
        shared.is_wal_long.store(false, Ordering::Release);
        shared.indexing_deadline_ms.store(shared.clock.monotonic() + indexer::SHUTDOWN_MS, Ordering::Relaxed);
        self.dispatch(Job::Index(Arc::clone(&self.indexer)));
        if let Some(background) = &mut self.background {
            background.close();
        }
        loop {
            // Keep committing while background threads finish, because a compaction waits for its own transactions.
            let ended = self.background.as_ref().is_none_or(Background::has_ended);
            let batch = shared.queue.take();
            self.commit(batch.transactions);
            for Message::Checkpoint(done) in batch.messages {
                done(checkpoint(&shared));
            }
            if ended && batch.last || shared.queue.ended().is_some() {
                break;
            }
            if !ended {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        self.background = None;
        if let Some(why) = shared.queue.ended() {
            return Err(why);
        }
        self.expire_events();
        shared.queue.end("it was stopped");
        shared.ring.close("the server is shutting down");
        let Some(link) = shared.storage.link() else { return Ok(()) };
        let checkpointed = checkpoint(&shared);
        // The other replicas of a cluster go on without this one.
        if checkpointed.is_ok()
            && link.membership().is_none()
            && let Err(error) = files::replace(&*shared.disk, &shared.paths.closed(), b"")
        {
            tracing::warn!(event = "pds_not_closed", %error, "cannot record the clean shutdown in the PDS directory");
        }
        link.close(true).map_err(|error| error.to_string())?;
        checkpointed
    }
}
