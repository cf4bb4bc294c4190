//! Verifies a leader's files on request, after a snapshot or a backup of them turned out to be corrupt.

use crate::api::Unavailable;
use crate::handle::Handle;
use crate::handle::forward::{Request, Retry};
use crate::network::CallError;
use crate::threads::scrub_now;
use highwater_base::GroupId;
use highwater_cluster::version::V3;
use std::sync::Arc;
use std::time::Duration;

/// How long a corrupt leader may take to hand over.
const HANDOVER_WAIT: Duration = Duration::from_secs(15);

impl Handle {
    /// Scrubs this node's replica of a partition and returns whether it is corrupt. A corrupt replica hands its
    /// leadership over and is rebuilt.
    pub(crate) async fn verify_here(&self, partition: u32) -> Result<bool, Unavailable> {
        let shared = Arc::clone(&self.shared);
        let shard = Arc::clone(&self.shard);
        let scrub = tokio::task::spawn_blocking(move || scrub_now(&shared, shard, GroupId(partition)));
        scrub.await.map_err(|error| Unavailable::Internal(error.to_string()))
    }

    /// Has the leader of the partition `name` (such as `g3`) verify its files. Returns whether they were corrupt and
    /// another replica leads now.
    /// # Errors
    /// If the partition has no leader.
    pub async fn replace_corrupt_leader(&self, name: &str) -> Result<bool, Unavailable> {
        let routes = self.routes();
        let named = routes.leaders.iter().find(|(number, _)| self.id_of(**number).owner().to_string() == name);
        let (Some((&partition, &leader)), Some(network)) = (named, self.forwarding()) else { return Ok(false) };
        let remote = |node| async move {
            if network.transport.version(node) < Some(V3) {
                return Ok::<_, CallError>(Ok(false));
            }
            network.call(node, &Request::Verify(partition)).await
        };
        if !self.at_leader(partition, Retry::SNAPSHOT, remote, || self.verify_here(partition)).await? {
            return Ok(false);
        }
        let mut routes = self.shared.routes.subscribe();
        let replaced = routes.wait_for(|routes| routes.leaders.get(&partition).is_some_and(|node| *node != leader));
        Ok(tokio::time::timeout(HANDOVER_WAIT, replaced).await.is_ok())
    }
}
