//! Ends a capture: logs its last commits, sends them, and closes the mirror.

use super::handle::{Capture, Finished};
use super::worker::Exit;
use crate::frontend::capture::context::Result;
use crate::frontend::capture::decide::machine::Input;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::{advice, closed};
use crate::remote::replicator::errors::cause_suffix;
use crate::sys::guard::lock;
use highwater_client::code::Code;
use std::time::{Duration, Instant};

/// How long a snapshot that is due may delay the end.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
const OWNERSHIP_INTERVAL: Duration = Duration::from_secs(1);

impl Capture {
    /// Has it capture its last commits now, unless it sleeps. [`Self::finish`] must follow.
    pub fn begin_finish(&self) {
        let mut queue = lock(&self.shared.queue);
        queue.finish_by = queue.finish_by.or(Instant::now().checked_add(self.context.options.timeout));
        queue.step(Input::Finish);
        self.shared.work.notify_one();
    }

    /// Captures the last commits, checkpoints the file unless it is open, and waits until the stream has everything.
    /// # Errors
    /// Why capture stopped, or `synced_timeout`. Unsent commits stay in the mirror.
    pub fn finish(&self) -> Result<Finished> {
        self.finish_within(self.context.options.timeout)
    }

    /// Like [`Self::finish`], with another limit on the time without progress.
    /// # Errors
    /// As [`Self::finish`].
    pub fn finish_within(&self, timeout: Duration) -> Result<Finished> {
        // A sidecar can end before the program closes a database that it has deleted. No awaited commit is missing then.
        let captured = self.end_worker().or_else(|error| if self.lingers() { Ok(()) } else { Err(error) });
        let sent = self.send(&captured, timeout, &|| true);
        self.close(captured, sent)
    }

    /// After this, the mirror gets no further commit.
    pub(super) fn end_worker(&self) -> Result<()> {
        self.begin_finish();
        match self.run_to_end() {
            Some(Exit::Ended(result)) => result,
            _ => Err(self.context.error(Code::Internal, "is no longer captured")),
        }
    }

    /// It waits out an outage beyond `timeout`, until `gives_up` says otherwise.
    pub(super) fn send(&self, captured: &Result<()>, timeout: Duration, gives_up: &dyn Fn() -> bool) -> Result<()> {
        let Some(mirror) = self.shared.mirror.get() else { return Ok(()) };
        let mut sent = self.send_pending(mirror, timeout, gives_up);
        if captured.is_ok() && sent.is_ok() {
            sent = self.repair_bucket(mirror);
        }
        // Responses wait for the end of a database that has left its name, so that makes no snapshot which is merely due.
        let may_be_due = mirror.replication.has_sent() && self.shared.end.get().is_none();
        if sent.is_ok() && (mirror.replication.needs_repair() || may_be_due) {
            mirror.snapshots.finish(SNAPSHOT_TIMEOUT);
        }
        sent
    }

    /// Takes the results of [`Self::end_worker`] and [`Self::send`].
    pub(super) fn close(&self, captured: Result<()>, sent: Result<()>) -> Result<Finished> {
        let Some(mirror) = self.shared.mirror.get() else {
            return captured.map(|()| Finished { commits: 0, lsn: 0 });
        };
        // After a failure the application may go on without protection, which the server must report.
        if captured.is_ok() && sent.is_ok() {
            mirror.owner.close();
        }
        // After a failure, the next start replays the log.
        drop(mirror.checkpoint());
        let lsn = mirror.engine.last_lsn();
        let last = mirror.engine.last_commit();
        let is_intact = captured.is_ok() && mirror.require_running().is_ok();
        let claim = mirror.own_claim();
        mirror.engine.close();
        // A new database is claimed after its start. Without this, the next start makes a few more requests.
        if is_intact && claim.is_some() && self.shared.end.get().is_none() {
            drop(State::update(&self.context, |state| state.claim = claim));
        }
        if is_intact {
            closed::record(&self.context, last);
        }
        captured
            .and(sent)
            .map_err(|error| self.context.naming_file(error))
            .map(|()| Finished { commits: lsn - self.first_lsn, lsn })
    }

    fn repair_bucket(&self, mirror: &Mirror) -> Result<()> {
        let is_restorable = mirror.snapshots.repair(self.context.options.timeout);
        if is_restorable {
            return Ok(());
        }
        let start = advice::plain_start(&self.context, &mirror.engine.binding().url);
        let text =
            format!("cannot be restored, because its bucket has lost objects. Keep this disk until {start} succeeds");
        Err(self.context.error(Code::SyncedTimeout, text))
    }

    fn send_pending(&self, mirror: &Mirror, timeout: Duration, gives_up: &dyn Fn() -> bool) -> Result<()> {
        let total = mirror.engine.pending_bytes();
        let mut pending = total;
        let mut awaited_bytes = None;
        let (mut progressed_at, mut asked_at) = (Instant::now(), Instant::now());
        while pending > 0 {
            self.await_stream(mirror.engine.last_lsn());
            mirror.require_running()?;
            // A replacement follows other uploads, so their progress is its own.
            let guard = self.context.overwrite_guard().or(self.context.replacement_guard());
            let guard = guard.filter(|_| mirror.engine.ceilings.turn.get().is_some());
            let now_awaited = guard.and_then(|guard| guard.awaited_bytes());
            if std::mem::replace(&mut awaited_bytes, now_awaited) != now_awaited {
                progressed_at = Instant::now();
            }
            // After a takeover its turn never comes, and only a request of its own shows that.
            if now_awaited.is_some() && progressed_at.max(asked_at).elapsed() >= OWNERSHIP_INTERVAL {
                asked_at = Instant::now();
                drop(mirror.replication.sync_point());
                mirror.replication.push();
            }
            if mirror.engine.pending_bytes() < pending {
                pending = mirror.engine.pending_bytes();
                progressed_at = Instant::now();
                self.context.progress("sending", total.saturating_sub(pending), total);
            } else if self.context.claim_guard().is_some_and(|guard| guard.has_refused()) {
                let text = "has unsent commits, which stay in the file, because it may not claim its stream";
                return Err(self.context.error(Code::SyncedTimeout, text));
            } else if self.is_held_for_good(mirror) {
                let text = "has unsent commits, because the files that they may name are not stored; the next start sends them";
                return Err(self.context.error(Code::SyncedTimeout, text));
            } else if mirror.replication.is_stream_closed() {
                let text = "has unsent commits, and its stream is closed to writes. After `highwater db move`, a start \
                    with the new URL and --adopt keeps them, unless another machine has started there: it would \
                    replace that machine's writes";
                return Err(self.context.error(Code::SyncedTimeout, text));
            } else if progressed_at.elapsed() >= timeout && (mirror.is_refused() || gives_up()) {
                let cause = cause_suffix(&mirror.replication.trouble());
                let push = advice::on_file(&self.context, "push", &[]);
                let text = format!("has unsent commits{cause}; {push} or the next start sends them");
                return Err(self.context.error(Code::SyncedTimeout, text));
            }
        }
        Ok(())
    }
}
