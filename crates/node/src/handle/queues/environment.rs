//! Connects the routing of queue requests to a running node.

use super::routing::{Environment, QueueName};
use crate::api::Unavailable;
use crate::api::queue::QueueAnswer;
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use highwater_cluster::{SpoolChange, Topology};
use highwater_queue::Request;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a request is repeated while its queue changes spools, unless the routes change first.
const SWITCH_POLL: Duration = Duration::from_millis(50);

/// One operation on a node.
pub(super) struct Operation<'a> {
    handle: &'a Handle,
    began: Instant,
    /// How long each write waits for its confirmations, and the whole operation for a move.
    wait: Duration,
}

impl<'a> Operation<'a> {
    pub fn begin(handle: &'a Handle, wait: Duration) -> Self {
        Self { handle, began: Instant::now(), wait }
    }
}

// The rare steps are boxed, so that the future of a send does not carry their state.
impl Environment for Operation<'_> {
    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.handle.shared.routes.borrow().topology)
    }

    fn current_topology(&self) -> impl Future<Output = Result<Arc<Topology>, Unavailable>> + Send {
        Box::pin(self.handle.current_topology())
    }

    fn request(
        &self,
        spool: u32,
        queue: &str,
        request: &Request,
    ) -> impl Future<Output = Result<QueueAnswer, Unavailable>> + Send {
        self.handle.spool_request_since(self.began, spool, queue, request, self.wait)
    }

    fn change(&self, change: SpoolChange) -> impl Future<Output = Result<u32, ClusterError>> + Send {
        Box::pin(self.handle.change_spool(change))
    }

    async fn wait_for_switch(&self, queue: QueueName<'_>, spool: u32) -> bool {
        if self.began.elapsed() >= self.wait {
            return false;
        }
        let mut routes = self.handle.shared.routes.subscribe();
        let moved = routes.wait_for(|routes| queue.spool(&routes.topology) != Some(spool));
        drop(timeout(SWITCH_POLL, moved).await);
        true
    }
}
