//! Brings this node's copy of the control group's state up to date, for a caller that is about to report something as
//! missing or forbidden.

use crate::api::Unavailable;
use crate::handle::Handle;
use crate::handle::forward::{Request, Retry};
use crate::network::CallError;
use crate::shard::request;
use highwater_cluster::version::V7;
use highwater_cluster::{PartitionId, Rejection, Topology};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// Longer than most elections take.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);

/// Shorter, because a list is also served without a majority.
const LIST_WAIT: Duration = Duration::from_secs(1);

impl Handle {
    /// The topology, once this node has applied every change that the control group committed before this call. Its
    /// keys and accounts are then as recent.
    /// # Errors
    /// `NoLeader` if that takes more than three seconds.
    pub async fn current_topology(&self) -> Result<Arc<Topology>, Unavailable> {
        let caught_up = async {
            let index = self.shared_control_index().await?;
            let mut routes = self.shared.routes.subscribe();
            let routes = routes.wait_for(|routes| routes.control_applied >= index).await;
            routes.map(|routes| Arc::clone(&routes.topology)).map_err(|_| Unavailable::GroupRestarting)
        };
        timeout(CATCH_UP_WAIT, caught_up).await.unwrap_or(Err(self.control_unavailable()))
    }

    /// The topology for a list of queues: the current one or, without a majority, the newest that any reachable node has.
    /// # Errors
    /// `NoLeader` on a node that is behind another and cannot catch up.
    pub async fn topology_for_list(&self) -> Result<Arc<Topology>, Unavailable> {
        if let Ok(Ok(topology)) = timeout(LIST_WAIT, self.current_topology()).await {
            return Ok(topology);
        }
        let newest = self.newest_reported_control_index().await?;
        let routes = self.routes();
        if routes.control_applied >= newest {
            Ok(Arc::clone(&routes.topology))
        } else {
            Err(self.control_unavailable())
        }
    }

    fn control_unavailable(&self) -> Unavailable {
        Unavailable::NoLeader { group: self.number_of(PartitionId::Control) }
    }

    /// As [`Self::control_index`], with one query in flight for all callers. Clients without a key can cause these.
    async fn shared_control_index(&self) -> Result<u64, Unavailable> {
        let queries = &self.shared.control_queries;
        let begun_earlier = queries.begun.load(Ordering::SeqCst);
        let mut latest = queries.latest.lock().await;
        if latest.query > begun_earlier {
            return Ok(latest.index);
        }
        let query = queries.begun.fetch_add(1, Ordering::SeqCst) + 1;
        latest.index = self.control_index().await?;
        latest.query = query;
        Ok(latest.index)
    }

    /// The control group's commit index, which its leader confirms with a majority.
    async fn control_index(&self) -> Result<u64, Unavailable> {
        let remote = |node| async move {
            let network = self.forwarding().ok_or(CallError::NotSent)?;
            if network.transport.version(node).ok_or(CallError::NotSent)? < V7 {
                // An older leader lacks the call, but sends a report after every change.
                return Ok(self.newest_reported_control_index().await);
            }
            network.call(node, &Request::ControlIndex).await
        };
        self.at_leader(self.number_of(PartitionId::Control), Retry::READ, remote, || self.control_index_here()).await
    }

    pub(super) async fn control_index_here(&self) -> Result<u64, Unavailable> {
        let index: Result<u64, Rejection> = self.call(request::ControlIndex {}).await?;
        index.map_err(|rejection| Unavailable::Internal(rejection.to_string()))
    }

    async fn newest_reported_control_index(&self) -> Result<u64, Unavailable> {
        let control = self.number_of(PartitionId::Control);
        self.query_core(move |core| {
            let replicas = core.peers().up().filter_map(|(_, peer)| peer.report.replicas.get(&control));
            replicas.map(|replica| replica.applied).max().unwrap_or(0)
        })
        .await
    }
}
