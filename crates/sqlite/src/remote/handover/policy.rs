//! Decides when a standby claims the stream, and when an owner steps down for it. The extension and the simulator both
//! use it. A wrong decision can cost a restart, but never a confirmed commit: epochs see to that.

use highwater_api::copies::{Report, Role, View};
use std::time::Duration;

/// How long a live owner may take without sending anything, for example to finish a transaction.
pub const STALL_MS: u64 = 5_000;
/// The same for an owner with unsent commits, whose link may be slow, and in a planned switch.
const LONG_STALL_MS: u64 = 20_000;
/// The longest wait for an owner that keeps sending, and for a command such as a rollback.
pub const WAIT_MS_MAX: u64 = 60_000;
/// How long a new owner keeps the stream in any case, so that the transactions that waited for it can run.
pub const TENURE_MS_MIN: u64 = 100;
/// Stream bytes that one round applies, so that the `-wal` can be checkpointed between rounds.
pub(super) const ROUND_BYTES: u64 = 16 << 20;

/// What a standby that wants to write does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Repeat the request.
    Wait,
    /// Claim the stream.
    Claim,
    /// Fail the write.
    GiveUp,
}

/// One standby's wait for its turn.
#[derive(Debug)]
pub struct Turn {
    began_ms: u64,
    progressed_ms: u64,
    offset: u64,
}

impl Turn {
    /// The wait begins.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self { began_ms: now_ms, progressed_ms: now_ms, offset: 0 }
    }

    /// Takes the response to `request`. It is `None` if the server does not track this database.
    pub fn next(&mut self, request: &Report, view: Option<&View>, now_ms: u64) -> Step {
        let Report { id, role, planned, .. } = request;
        let Some(view) = view else { return Step::Claim };
        if view.is_free_for(id) && (!view.settling || *role == Role::Single) {
            return Step::Claim;
        }
        let is_exclusive = view.live_writer().is_some_and(|writer| writer.role == Role::Exclusive);
        if std::mem::replace(&mut self.offset, view.offset) != view.offset || view.settling || is_exclusive {
            self.progressed_ms = now_ms;
        }
        let has_unsent = view.live_writer().is_some_and(|writer| writer.unsent);
        let is_stalled = now_ms >= self.progressed_ms + if *planned || has_unsent { LONG_STALL_MS } else { STALL_MS };
        let spares_writer = match role {
            // A rollback undoes the unsent commits anyway.
            Role::Exclusive => false,
            Role::Single => *planned,
            _ => *planned || !is_stalled,
        };
        if !is_stalled && now_ms < self.began_ms + WAIT_MS_MAX {
            Step::Wait
        } else if is_exclusive || spares_writer {
            Step::GiveUp
        } else {
            Step::Claim
        }
    }
}

/// Whether the copy `id`, which owns the stream under `epoch`, should step down.
#[must_use]
pub fn is_asked_to_resign(view: &View, id: &str, epoch: u64) -> bool {
    epoch > 0 && view.epoch == epoch && view.next_writer.as_deref().is_some_and(|next| next != id)
}

/// The pause before the next look at a lock or a backlog. Most waits are short, so it grows with the wait.
pub(crate) fn poll_interval(waited: Duration) -> Duration {
    (waited / 16).clamp(Duration::from_micros(500), Duration::from_millis(20))
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_api::copies::CopyStatus;

    /// The second in which the wait for a live writer ends, and how.
    fn outcome(planned: bool, unsent: bool, bytes_per_second: u64) -> Option<(u64, Step)> {
        let request = Report { id: "next".into(), role: Role::Failover, planned, ..Report::default() };
        let writer = CopyStatus { role: Role::Failover, writer: true, live: true, unsent, ..CopyStatus::default() };
        let mut turn = Turn::new(0);
        let step = |second| {
            let view = View { offset: second * bytes_per_second, copies: vec![writer.clone()], ..View::default() };
            (second, turn.next(&request, Some(&view), second * 1_000))
        };
        (0..100).map(step).find(|(_, step)| *step != Step::Wait)
    }

    #[test]
    fn only_a_write_fences_a_live_writer_and_only_a_stalled_one() {
        assert_eq!(outcome(false, false, 0), Some((5, Step::Claim)));
        assert_eq!(outcome(false, true, 0), Some((20, Step::Claim)));
        assert_eq!(outcome(false, true, 1), Some((60, Step::GiveUp)));
        assert_eq!(outcome(true, false, 0), Some((20, Step::GiveUp)));
        assert_eq!(outcome(true, true, 1), Some((60, Step::GiveUp)));
    }
}
