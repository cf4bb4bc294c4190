//! Decides when a standby claims the stream, and when an owner steps down for it. The extension and the simulator both
//! use it. A wrong decision can cost a restart, but never a confirmed commit: epochs see to that.

use highwater_api::copies::{Role, View};

/// How long a live owner may take without sending anything, for example to finish a transaction.
pub const STALL_MS: u64 = 5_000;
/// The longest wait for an owner that keeps sending, and for a command such as a rollback.
pub const WAIT_MS_MAX: u64 = 60_000;
/// How long a new owner keeps the stream in any case, so that the transactions that waited for it can run.
pub const TENURE_MS_MIN: u64 = 100;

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

    /// Takes the response to a request of the copy `id`. It is `None` if the server does not track this database.
    pub fn next(&mut self, id: &str, role: Role, view: Option<&View>, now_ms: u64) -> Step {
        let Some(view) = view else { return Step::Claim };
        if view.is_free_for(id) && (!view.settling || role == Role::Single) {
            return Step::Claim;
        }
        let is_exclusive = view.live_writer().is_some_and(|writer| writer.role == Role::Exclusive);
        if std::mem::replace(&mut self.offset, view.offset) != view.offset || view.settling || is_exclusive {
            self.progressed_ms = now_ms;
        }
        if now_ms < (self.progressed_ms + STALL_MS).min(self.began_ms + WAIT_MS_MAX) {
            Step::Wait
        } else if is_exclusive {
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
