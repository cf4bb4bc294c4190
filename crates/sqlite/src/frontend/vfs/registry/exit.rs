//! Sends what a process's databases have pending when it exits, and reports their trouble to the application's log.

use super::{OpenDatabase, Registry};
use crate::frontend::vfs::notices::{self, Observation};
use crate::local::engine::StopCode;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use highwater_base::Clock;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Time for syncing and closing files at exit, after the drain.
const EXIT_MARGIN: Duration = Duration::from_secs(5);

impl OpenDatabase {
    /// The state of its replication, unless there can be nothing to report.
    fn news(&self) -> Option<Observation> {
        // A standby has requests, which can fail, even while it is idle.
        if self.replication.as_ref().is_some_and(|replication| replication.is_idle())
            && self.database.standby().is_none()
        {
            return None;
        }
        let seen = self.observe();
        let was_just_detached = seen.stop.as_ref().is_some_and(|reason| reason.code == StopCode::Closed);
        (!was_just_detached).then_some(seen)
    }
}

impl Registry {
    /// Lines for the application's log, each returned once. With `exiting` it first waits for replication as an exit does.
    pub(crate) fn notices(&self, exiting: bool) -> Vec<String> {
        if exiting {
            self.drain_detached(*self.exit_started.get_or_init(Instant::now));
        }
        let mut maps = lock(&self.maps);
        let mut lines = Vec::from(std::mem::take(&mut maps.notices));
        let mut attached = maps.attached();
        let unsent = &maps.closed().unsent;
        // A resumed database was reported when it was detached.
        attached.retain(|open| !unsent.contains_key(open.database.path().as_os_str()));
        if exiting {
            for (path, unsent) in unsent {
                let path = Path::new(path).display();
                lines.push(format!("{path}: exiting with {}; `highwater db push` sends them", unsent.description));
            }
        }
        drop(maps);
        let now_ms = self.clock.monotonic();
        for open in attached {
            let line = if exiting {
                self.drain_at_exit(&open)
            } else if let Some(seen) = open.news() {
                lock(&open.watch).observe(now_ms, &seen)
            } else {
                continue;
            };
            let outbox_lines = match open.database.relay.get() {
                Some(relay) if exiting => Vec::from_iter(relay.notice_at_exit()),
                Some(relay) => relay.notices(),
                None => Vec::new(),
            };
            for line in line.into_iter().chain(outbox_lines) {
                lines.push(format!("{}: {line}", open.database.path().display()));
            }
        }
        lines
    }

    /// Returns the line to log, if commits stay unsent.
    fn drain_at_exit(&self, open: &OpenDatabase) -> Option<String> {
        // Commits that other processes make during the wait are not this one's concern.
        let own_end = open.database.engine.confirmed_end();
        open.drain(open.drain.saturating_sub(self.exit_started.get_or_init(Instant::now).elapsed()));
        let seen = open.observe();
        notices::at_exit(&seen).filter(|_| seen.acknowledged < own_end)
    }

    /// Waits for the work of detached databases. Attached ones go on sending meanwhile.
    fn drain_detached(&self, started: Instant) {
        let mut maps = lock(&self.maps);
        let closed = maps.closed();
        // With `sync_close_ms`, the last close has already waited.
        if closed.unsent.values().all(|unsent| unsent.settings.sync_close_ms.is_some()) {
            return;
        }
        closed.scheduler.hurry();
        closed.wake();
        drop(maps);
        let limit = Duration::from_millis(self.options.sync_close_ms);
        while started.elapsed() < limit && !lock(&self.maps).closed().scheduler.is_drained() {
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// At process exit: drains and detaches every database.
    pub(crate) fn exit(&'static self) {
        self.exiting.store(true, Ordering::Relaxed);
        if self.maps.try_lock().is_ok_and(|mut maps| maps.attached().is_empty() && maps.closed().unsent.is_empty()) {
            return;
        }
        let started = *self.exit_started.get_or_init(Instant::now);
        // On another thread, because a signal handler may call exit() while this one holds a lock.
        let Ok(thread) = spawn("highwater-exit", move || self.detach_all(started)) else { return };
        let limit = Duration::from_millis(self.drain_ms_max.load(Ordering::Relaxed)) + EXIT_MARGIN;
        while !thread.is_finished() && started.elapsed() < limit {
            std::thread::sleep(Duration::from_micros(500));
        }
    }

    fn detach_all(&self, started: Instant) {
        self.drain_detached(started);
        let mut maps = lock(&self.maps);
        maps.closed().has_exited = true;
        let attached = maps.attached();
        drop(maps);
        for open in attached {
            let left = || open.drain.saturating_sub(started.elapsed());
            // With `sync_close_ms`, the last close has already waited.
            let waited = open.settings.sync_close_ms.is_some() && !open.database.is_connected();
            let drained = open.drain(if waited { Duration::ZERO } else { left() });
            open.database.engine.tick();
            if drained
                && open.replication.as_ref().is_some_and(|replication| replication.has_sent())
                && let Some(snapshots) = &open.snapshots
            {
                snapshots.finish(left());
            }
            drop(self.slot(open.database.path()).detach_if(|_| true));
        }
    }
}
