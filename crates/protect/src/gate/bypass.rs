//! Runs [`MaxWait`]: gives it its clock and its probes, and shows its state in every view.

use super::max_wait::{Action, MaxWait, Standing};
use crate::captures::Captures;
use crate::metrics::Waits;
use highwater_base::{Lock as _, Millis};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The pause after a round that has failed.
const RETRY: Duration = Duration::from_millis(100);
/// How soon a database that wakes or is created shows the open gate in its own status.
const MARK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Bypass {
    machine: Mutex<MaxWait>,
    limit: Duration,
    /// Limits a probe's time without progress.
    timeout: Duration,
    opened: Notify,
    captures: Arc<Captures>,
    waits: Arc<Waits>,
    started: Instant,
}

fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64
}

impl Bypass {
    pub fn new(limit: Duration, captures: Arc<Captures>, waits: Arc<Waits>, timeout: Duration) -> Arc<Self> {
        let machine = Mutex::new(MaxWait::new(limit.as_millis() as u64));
        Arc::new(Self { machine, limit, timeout, opened: Notify::new(), captures, waits, started: Instant::now() })
    }

    /// Returns whether the response may go on. `join_round` adds it to the next round.
    pub async fn hold(self: &Arc<Self>, join_round: impl Fn() -> oneshot::Receiver<()>) -> bool {
        let arrived = Instant::now();
        loop {
            let is_open = self.machine.locked().is_open();
            if !is_open {
                tokio::select! {
                    biased;
                    released = join_round() => if released.is_ok() { return true },
                    () = self.opened.notified() => {}
                    () = self.await_limit(arrived) => {}
                }
            }
            match self.decide(arrived) {
                Action::Pass => return true,
                Action::Reset => return false,
                Action::Hold => sleep(RETRY).await,
            }
        }
    }

    /// After a crash, a start keeps the rows of a response that has passed, but only the files that were synced. So
    /// the sync begins before the gate opens.
    async fn await_limit(&self, arrived: Instant) {
        sleep((self.limit / 2).saturating_sub(arrived.elapsed())).await;
        if let Some(files) = &self.captures.files {
            files.sync_deletions();
        }
        sleep(self.limit.saturating_sub(arrived.elapsed())).await;
    }

    fn decide(self: &Arc<Self>, arrived: Instant) -> Action {
        let standing = self.standing();
        let mut machine = self.machine.locked();
        let was_protected = machine.is_protected();
        let action = machine.decide(elapsed_ms(arrived), standing);
        if action != Action::Pass {
            return action;
        }
        // A response may confirm rows of a database that the driver has yet to find under an old name.
        self.captures.record_successors();
        if let Some(files) = &self.captures.files {
            files.sync_deletions();
        }
        if was_protected {
            // The verdict changes before the first response leaves.
            let since = Millis(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
            self.show(Some(since));
            log!(
                "gate_open: not protected: a response has waited for {}, so responses pass until replication has caught \
                 up. Their commits exist only on this disk",
                humantime::format_duration(self.limit)
            );
            tokio::spawn(self.clone().close_when_caught_up(since));
        }
        self.opened.notify_waiters();
        action
    }

    /// It does without the driver's lock, because it runs on the event loop.
    fn standing(&self) -> Standing {
        let (view, databases) = (self.captures.view(), self.captures.list());
        if view.failure.is_some() || view.has_ended || databases.iter().any(|it| it.capture.has_lost_stream()) {
            Standing::Ended
        } else if databases.iter().any(|it| it.stop_reason().is_some() && !it.is_departing() && !it.capture.lingers()) {
            Standing::InDoubt
        } else {
            Standing::Running
        }
    }

    fn show(&self, open_since: Option<Millis>) {
        *self.waits.open_since.locked() = open_since;
        for (index, database) in self.captures.list().iter().enumerate() {
            // An idle database has nothing to lose, and the mark would wake it. One mark fails the directory's verdict.
            if open_since.is_none() || index == 0 || !database.capture.is_idle() {
                database.capture.show_open_gate(open_since);
            }
        }
    }

    async fn close_when_caught_up(self: Arc<Self>, since: Millis) {
        let mark = async {
            while !self.captures.view().has_ended {
                sleep(MARK_INTERVAL).await;
                self.show(Some(since));
            }
        };
        tokio::select! {
            () = self.probe_until_protected() => {}
            () = mark => return,
        }
        self.show(None);
        log!("replication has caught up, and the gate holds responses again");
    }

    async fn probe_until_protected(&self) {
        while !self.machine.locked().is_protected() {
            let probe = self.machine.locked().begin_probe(elapsed_ms(self.started));
            let (captures, timeout) = (self.captures.clone(), self.timeout);
            match spawn_blocking(move || captures.await_replication(timeout)).await {
                Ok(true) => self.machine.locked().probe_succeeded(elapsed_ms(self.started), probe),
                Ok(false) | Err(_) => sleep(RETRY).await,
            }
        }
    }
}
