//! Paces the checks of the PDS's leadership: often just after the routes have changed, and seldom otherwise.

use highwater_base::Backoff;
use highwater_node::pds::Link;
use highwater_node::shard::Routes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const PAUSE_MS: Backoff = Backoff { min: 10, max: 1_000 };

pub(super) struct Poll {
    routes: Option<watch::Receiver<Arc<Routes>>>,
    stopping: watch::Receiver<bool>,
    pause_ms: u64,
}

impl Poll {
    pub fn new(link: &Link, stopping: &watch::Receiver<bool>) -> Self {
        Self { routes: link.watch_routes(), stopping: stopping.clone(), pause_ms: 0 }
    }

    /// Waits until the next check is due, or the server stops.
    pub async fn wait(&mut self) {
        self.pause_ms = PAUSE_MS.after(self.pause_ms);
        let pause = tokio::time::sleep(Duration::from_millis(self.pause_ms));
        tokio::select! {
            Some(()) = async { self.routes.as_mut()?.changed().await.ok() } => self.pause_ms = 0,
            Ok(()) = self.stopping.changed() => {}
            () = pause => {}
        }
    }
}
