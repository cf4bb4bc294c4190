//! What a simulator provides, so that a PDS writer can run on one of its nodes.

use super::error::LinkError;
use crate::api::Unavailable;
use crate::shard::{Answer, Input};
use crate::threadless::ThreadlessNode;
use highwater_cluster::Change;
use std::time::Duration;

/// Builds a request from its reply handle.
pub type BuildRequest = Box<dyn FnOnce(u64) -> Input<u64> + Send>;

/// A node that a simulator drives. Methods that block do so in virtual time.
pub trait SimulatedNode: Send + Sync {
    /// The node's ID.
    fn id(&self) -> u64;

    /// Calls `visit` with the node, unless it has stopped.
    fn inspect(&self, visit: &mut dyn FnMut(&ThreadlessNode<u64>));

    /// Sends a request and blocks for its response.
    /// # Errors
    /// The node has stopped.
    fn call(&self, request: BuildRequest) -> Result<Answer, Unavailable>;

    /// Blocks until the node has taken an input that has no response.
    fn post(&self, input: Input<u64>);

    /// Sends a change to the leader of the control group, and blocks for the result.
    /// # Errors
    /// It was rejected, or its outcome is unknown.
    fn change_topology(&self, change: Change) -> Result<(), LinkError>;

    /// Blocks for this long.
    fn sleep(&self, duration: Duration);
}

impl dyn SimulatedNode {
    pub(super) fn with_node<R>(&self, visit: impl FnOnce(&ThreadlessNode<u64>) -> R) -> Option<R> {
        let mut visit = Some(visit);
        let mut result = None;
        self.inspect(&mut |node| {
            if let Some(visit) = visit.take() {
                result = Some(visit(node));
            }
        });
        result
    }
}
