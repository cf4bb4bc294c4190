//! The server's shutdown signal.

use std::sync::Arc;
use tokio::sync::watch;

/// Signals shutdown to long polls and SSE responses, which then end at once so that only active requests delay it.
/// Clones share the signal.
#[derive(Debug, Clone)]
pub struct Closing(Arc<watch::Sender<bool>>);

impl Default for Closing {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(false)))
    }
}

impl Closing {
    /// Starts the shutdown.
    pub fn begin(&self) {
        self.0.send_replace(true);
    }

    /// Whether the shutdown has started.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the shutdown to start.
    pub async fn wait(&self) {
        // The sender lives as long as `self`, so this wait cannot fail.
        let mut begun = self.0.subscribe();
        let _changed = begun.wait_for(|begun| *begun).await;
    }
}
