//! Reads a partition's confirmed position from its leader.

use super::Handle;
use super::forward::Request;
use crate::api::Unavailable;
use crate::api::offsite::Position;
use crate::shard::request;
use highwater_base::GroupId;
use highwater_cluster::version::V7;
use serde::de::DeserializeOwned;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

impl Handle {
    /// Unlike a routed request, it does not wait for an election.
    pub(crate) async fn position(&self, partition: u32) -> Result<Position, Unavailable> {
        let leads = self.routes().leaders.get(&partition) == Some(&self.identity().node_id);
        if leads || self.forwarding().is_none() {
            return self.position_here(partition).await;
        }
        self.ask_leader(partition, &Request::Position(partition)).await
    }

    pub(crate) async fn position_here(&self, partition: u32) -> Result<Position, Unavailable> {
        let no_leader = Unavailable::NoLeader { group: partition };
        let confirm = request::ConfirmLeader { group: GroupId(partition) };
        let confirmed = tokio::time::timeout(TIMEOUT, self.call(confirm)).await;
        confirmed.map_err(|_| no_leader.clone())?.map(drop)?;
        self.query_core(move |core| core.position(partition)).await?.ok_or(no_leader)
    }

    /// Sends a request of protocol version 7, once, to the other node that leads a partition.
    pub(crate) async fn ask_leader<R: DeserializeOwned>(
        &self,
        partition: u32,
        request: &Request,
    ) -> Result<R, Unavailable> {
        let no_leader = Unavailable::NoLeader { group: partition };
        let leader = self.routes().leaders.get(&partition).copied();
        let (Some(node), Some(network)) = (leader, self.forwarding()) else { return Err(no_leader) };
        match network.transport.version(node) {
            None => return Err(no_leader),
            Some(version) if version < V7 => {
                return Err(Unavailable::Internal(format!("node {node} runs an older release; upgrade it")));
            }
            Some(_) => {}
        }
        match tokio::time::timeout(TIMEOUT, network.call(node, request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Err(no_leader),
        }
    }
}
