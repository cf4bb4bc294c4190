//! The handover as state machines: inputs in, outputs out; no clock, no entropy, no I/O of their own. The extension and
//! the simulator both run them. See `docs/internals/handover.md`.
//!
//! A machine serves one handover, and begins with the input `Start`. Its driver performs the outputs of a step in
//! order. The last one either ends the machine, or has a result that is the next input.

pub mod claim;
pub mod first_commit;
pub mod step_down;
pub mod takeover;

use crate::local::engine::{Engine, Progress, Role};

/// The local database at the time of a step.
#[derive(Debug, Clone, Copy)]
pub struct FileState {
    progress: Progress,
    role: Role,
    is_standby: bool,
    is_stopped: bool,
    /// Another machine has written to the stream recently.
    has_seen_owner: bool,
}

impl FileState {
    #[must_use]
    pub fn of(engine: &Engine) -> Self {
        Self {
            progress: engine.progress(),
            role: engine.role(),
            is_standby: engine.is_standby(),
            is_stopped: engine.stop_reason().is_some(),
            has_seen_owner: engine.has_seen_owner(),
        }
    }

    fn pending_bytes(&self) -> u64 {
        self.progress.confirmed_end.since(self.progress.acknowledged)
    }
}

/// The LSNs at a machine's last step.
#[derive(Debug, Default)]
struct Lsns {
    last: u64,
    acknowledged: u64,
}

impl Lsns {
    /// Only opening a file can lower them, and a machine ends before its file is closed.
    fn advance(&mut self, file: &FileState) {
        let Progress { last_lsn, acknowledged_lsn, .. } = file.progress;
        assert!(last_lsn >= self.last, "an open file is never rewound");
        assert!(acknowledged_lsn >= self.acknowledged, "the acknowledged LSN must never decrease");
        *self = Self { last: last_lsn, acknowledged: acknowledged_lsn };
    }
}

#[cfg(test)]
mod tests;
