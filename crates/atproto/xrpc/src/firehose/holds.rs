//! Delays a resumed subscription until the relays have been checked for an unmarked restore.

use highwater_base::Lock as _;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// A check begins within a second, and makes a few requests. A silent relay must not stop the firehose.
const HOLD_MAX: Duration = Duration::from_secs(3);
/// The subscriptions that can wait for one check. Further ones start at once.
const HELD_MAX: usize = 1_024;

/// Keeps one subscription from being sent events, until it is dropped.
#[derive(Debug)]
pub struct SubscriptionHold {
    _sender: mpsc::Sender<()>,
}

/// For each relay, the cursor above which subscriptions wait, and where their holds go.
#[derive(Default)]
pub(crate) struct Holds(Mutex<Vec<(u64, SyncSender<SubscriptionHold>)>>);

impl Holds {
    pub(crate) fn above(&self, cursor: u64) -> Receiver<SubscriptionHold> {
        let (sender, receiver) = sync_channel(HELD_MAX);
        self.0.locked().push((cursor, sender));
        receiver
    }

    /// What a subscription with this cursor must wait for, if anything.
    pub(super) fn begin(&self, cursor: u64) -> Option<Release> {
        let (sender, receiver) = mpsc::channel(1);
        let mut is_held = false;
        for (_, holder) in self.0.locked().iter().filter(|(above, _)| cursor > *above) {
            is_held |= holder.try_send(SubscriptionHold { _sender: sender.clone() }).is_ok();
        }
        is_held.then(|| Release { receiver, deadline: Instant::now() + HOLD_MAX })
    }
}

/// The end of a subscription's holds.
pub(super) struct Release {
    receiver: mpsc::Receiver<()>,
    deadline: Instant,
}

impl Release {
    /// Cancelling it does not move the deadline.
    pub(super) async fn wait(&mut self) {
        let _elapsed = timeout_at(self.deadline, self.receiver.recv()).await;
    }
}
