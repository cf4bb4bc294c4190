//! Repeats the steps of `backup take-over` until its outcome is known, so that an election or a short outage does not
//! fail a takeover that the uploader then completes.

use super::error::Error;
use super::round::FAULT_GRACE_MS;
use super::source::Source;
use super::uploader::Uploader;

/// How long failures are retried. A round goes on without a partition after half of this.
const RETRY_MS: u64 = 2 * FAULT_GRACE_MS;

/// What one attempt has achieved.
pub(super) enum Progress {
    /// The takeover is recorded, and has a restore point.
    Done,
    /// Try again after a pause.
    Pending,
    /// Another node uploads, and must repeat the takeover.
    Deposed,
    /// The message says whether the takeover is recorded.
    Failed(String),
}

/// One `backup take-over` on one node. The uploader must do nothing else between its steps.
#[derive(Default)]
pub(super) struct Takeover {
    has_ended_run: bool,
    failing_since: Option<u64>,
}

impl Takeover {
    pub fn step(&mut self, uploader: &mut Uploader, source: &mut dyn Source) -> Progress {
        let error = match self.attempt(uploader, source) {
            Ok(()) => return Progress::Done,
            Err(Error::Deposed) => return Progress::Deposed,
            Err(error) => error,
        };
        let may_pass = matches!(error, Error::Bucket { .. } | Error::Partition { .. } | Error::Backup(_));
        let now = source.monotonic();
        if (may_pass || error.is_damage()) && now < *self.failing_since.get_or_insert(now) + RETRY_MS {
            Progress::Pending
        } else if self.has_ended_run && uploader.has_run() {
            Progress::Failed(format!(
                "the takeover is recorded, but has no restore point yet: {error}. The server goes on trying; see \
                 `highwater status`"
            ))
        } else {
            Progress::Failed(format!("the takeover is not complete: {error}. Correct that, and repeat the command"))
        }
    }

    fn attempt(&mut self, uploader: &mut Uploader, source: &mut dyn Source) -> Result<(), Error> {
        if !self.has_ended_run {
            uploader.end_run(source)?;
            self.has_ended_run = true;
        }
        uploader.run_takeover_round(source)
    }
}
