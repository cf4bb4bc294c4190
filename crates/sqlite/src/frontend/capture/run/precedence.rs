//! Lets a file that replaces a database wait for the commits that other databases have had before it.

use super::handle::Capture;
use crate::frontend::capture::decide::hold::{Decision, Hold};
use crate::sys::guard::lock;
use highwater_client::code::{Class, Coded as _};

/// The commits of one capture up to some moment.
#[derive(Debug)]
pub struct EarlierCommits(Hold);

impl Capture {
    /// Those that the application has published so far. `None` if the stream has them all.
    #[must_use]
    pub fn earlier_commits(&self) -> Option<EarlierCommits> {
        let mut queue = lock(&self.shared.queue);
        if queue.is_asleep && self.shared.mirror.get().is_some_and(|mirror| mirror.engine.pending_bytes() == 0) {
            return None;
        }
        let mut earlier = EarlierCommits(Hold::new(self.issue_ticket(&mut queue), u64::MAX));
        self.shared.wake_worker(&mut queue);
        drop(queue);
        self.bytes_until(&mut earlier).map(|_| earlier)
    }

    /// The bytes that it has left to send, as far as they are logged. `None` once the stream has the `earlier` commits, or
    /// if a fault keeps them from being captured, which no wait changes.
    #[must_use]
    pub fn bytes_until(&self, earlier: &mut EarlierCommits) -> Option<u64> {
        let decision = earlier.0.step(0, self.progress(&lock(&self.shared.queue)));
        let health = self.health();
        let is_over = match decision {
            Decision::Release => true,
            Decision::AwaitLog => health.cause.is_some_and(|cause| cause.class() != Class::Outage) && !self.has_left(),
            Decision::AwaitStream(_) => false,
            // The next capture of its name has the rows of a file that was overwritten.
            Decision::Reset => health.pending_bytes == 0 && !self.has_left(),
        };
        (!is_over).then_some(health.pending_bytes)
    }
}
