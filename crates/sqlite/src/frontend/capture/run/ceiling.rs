//! Keeps a commit from its stream until the files that it may name are stored (`docs/internals/files.md`).

use super::handle::Capture;
use crate::frontend::capture::mirror::Mirror;
use crate::local::engine::{Ceiling, Engine};
use crate::sys::guard::lock;
use std::time::{Duration, Instant};

/// A worker that does nothing for this long has paused, and will not log a ticket soon.
const PAUSED: Duration = Duration::from_millis(200);
const LOG_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_POLL: Duration = Duration::from_millis(20);

impl Capture {
    /// Waits until the mirror has the ticket's commits. `false` if capture has paused or stopped.
    #[must_use]
    pub fn await_logged(&self, ticket: u64) -> bool {
        self.await_logged_until(ticket, Instant::now() + LOG_TIMEOUT)
    }

    /// Like [`Self::await_logged`], and also `false` after `deadline`.
    #[must_use]
    pub fn await_logged_until(&self, ticket: u64, deadline: Instant) -> bool {
        let mut worked_at = Instant::now();
        loop {
            let queue = lock(&self.shared.queue);
            let progress = self.local_progress(&queue);
            if progress.is_working {
                worked_at = Instant::now();
            }
            if progress.logged_ticket >= ticket {
                return !progress.is_stopped;
            }
            if progress.is_stopped || worked_at.elapsed() >= PAUSED || Instant::now() >= deadline {
                return false;
            }
            drop(self.shared.logged.wait_timeout(queue, LOG_POLL));
        }
    }

    /// The mirror's last commit, or 0.
    #[must_use]
    pub fn logged_commit(&self) -> u64 {
        self.shared.mirror.get().map_or(0, |mirror| mirror.engine.last_lsn())
    }

    /// The stream's last commit, or 0.
    #[must_use]
    pub fn acknowledged_commit(&self) -> u64 {
        self.shared.mirror.get().map_or(0, |mirror| mirror.engine.meta().acknowledged_lsn)
    }

    /// When the first commit that the stream lacks was logged, which may have been in an earlier run.
    #[must_use]
    pub fn first_unsent_ms(&self) -> Option<u64> {
        Some(self.shared.mirror.get()?.engine.first_unsent_time()?.0)
    }

    /// Sends the commits up to this one, although later files may not be stored.
    pub fn release(&self, commit: u64) {
        let Some(mirror) = self.shared.mirror.get() else { return };
        mirror.engine.ceilings.files.get().into_iter().for_each(|ceiling| raise(mirror, ceiling, commit));
    }

    /// Sends every commit, whatever it waits for.
    pub(super) fn release_all(&self) {
        let Some(mirror) = self.shared.mirror.get() else { return };
        mirror.engine.ceilings.all().for_each(|ceiling| raise(mirror, ceiling, u64::MAX));
    }
}

fn raise(mirror: &Mirror, ceiling: &Ceiling<Engine>, commit: u64) {
    ceiling.raise(commit);
    if mirror.engine.pending_bytes() > 0 {
        mirror.replication.push();
    }
}
