//! Decides when the gate may release response bytes. It does no I/O.
//!
//! A *ticket* stands for every commit that the application had published when it was issued. Tickets only grow.

/// Local work, such as logging a huge transaction, shows no progress until it ends. It gets this many timeouts.
const LOCAL_WORK_TIMEOUTS: u64 = 10;

/// How far one database is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last ticket whose commits are all in the mirror.
    pub logged_ticket: u64,
    /// The mirror's last commit at that time.
    pub logged_lsn: u64,
    /// The last commit that the stream has.
    pub acknowledged_lsn: u64,
    /// Log bytes that the stream has. They also grow in the middle of a large commit.
    pub acknowledged_bytes: u64,
    /// Capture is reading or writing local files.
    pub is_working: bool,
    /// Capture has ended, as when it was fenced.
    pub is_stopped: bool,
}

/// What happens to the held bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Forward them.
    Release,
    /// Wait until the ticket is logged.
    AwaitLog,
    /// Wait until the stream has this commit.
    AwaitStream(u64),
    /// Drop them, and reset the connection.
    Reset,
}

/// The wait of bytes that were read from the application before their ticket was issued.
#[derive(Debug, Clone, Copy)]
pub struct Hold {
    ticket: u64,
    timeout_ms: u64,
    /// Fixed once the ticket is logged, so that later commits do not extend the wait.
    lsn: Option<u64>,
    /// What the last step saw.
    seen: Option<Progress>,
    progressed_at_ms: u64,
}

impl Hold {
    /// `timeout_ms` limits the time without progress, not the whole wait.
    #[must_use]
    pub fn new(ticket: u64, timeout_ms: u64) -> Self {
        Self { ticket, timeout_ms, lsn: None, seen: None, progressed_at_ms: 0 }
    }

    /// Decides at `now_ms`, on a monotonic clock.
    /// # Panics
    /// If a ticket or a commit goes back.
    pub fn step(&mut self, now_ms: u64, progress: Progress) -> Decision {
        if progress.is_stopped {
            return Decision::Reset;
        }
        if self.lsn.is_none() && progress.logged_ticket >= self.ticket {
            self.lsn = Some(progress.logged_lsn);
        }
        if self.seen.is_none_or(|seen| self.has_progressed(seen, progress)) {
            self.progressed_at_ms = now_ms;
        }
        self.seen = Some(progress);
        let timeouts = if self.lsn.is_none() && progress.is_working { LOCAL_WORK_TIMEOUTS } else { 1 };
        match self.lsn {
            Some(lsn) if progress.acknowledged_lsn >= lsn => {
                assert!(progress.logged_ticket >= self.ticket, "a response leaves only after its ticket is logged");
                Decision::Release
            }
            _ if now_ms - self.progressed_at_ms >= self.timeout_ms.saturating_mul(timeouts) => Decision::Reset,
            Some(lsn) => Decision::AwaitStream(lsn),
            None => Decision::AwaitLog,
        }
    }

    /// Later tickets do not count, or a busy application would keep the wait going.
    fn has_progressed(&self, before: Progress, now: Progress) -> bool {
        assert!(now.logged_ticket >= before.logged_ticket, "tickets went back: {before:?}, {now:?}");
        assert!(now.logged_lsn >= before.logged_lsn, "the mirror went back: {before:?}, {now:?}");
        assert!(now.acknowledged_lsn >= before.acknowledged_lsn, "the stream went back: {before:?}, {now:?}");
        now.logged_ticket.min(self.ticket) > before.logged_ticket || now.acknowledged_bytes != before.acknowledged_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOGGED: Progress = Progress {
        logged_ticket: 3,
        logged_lsn: 7,
        acknowledged_lsn: 6,
        acknowledged_bytes: 0,
        is_working: true,
        is_stopped: false,
    };

    #[test]
    fn only_progress_toward_the_ticket_extends_the_wait() {
        let mut hold = Hold::new(3, 10);
        for now_ms in 0..=100 {
            assert_eq!(hold.step(now_ms, Progress { acknowledged_bytes: now_ms, ..LOGGED }), Decision::AwaitStream(7));
        }
        let later = Progress { logged_ticket: 9, logged_lsn: 20, acknowledged_bytes: 100, ..LOGGED };
        assert_eq!(hold.step(110, later), Decision::Reset);
        assert_eq!(hold.step(110, Progress { acknowledged_lsn: 7, ..later }), Decision::Release);
    }

    #[test]
    fn local_work_gets_longer_but_not_forever() {
        let mut hold = Hold::new(4, 10);
        let decisions = [0, 99, 100].map(|now_ms| hold.step(now_ms, Progress { acknowledged_lsn: 7, ..LOGGED }));
        assert_eq!(decisions, [Decision::AwaitLog, Decision::AwaitLog, Decision::Reset]);
    }
}
