//! Changes to a running cluster: a node's addresses and zone, re-replication, and single-copy writes.

use super::{ClusterError, NodeInfo, Rejection, conflict, peering};
use crate::api::Unavailable;
use crate::data_dir::member::Member;
use crate::handle::Handle;
use crate::network::Network;
use crate::shard::Input;
use highwater_cluster::{Change, topology};
use std::io;

/// The shortest delay before re-replication: a restart must not move data.
const REPLACE_AFTER_MS_MIN: u64 = 5_000;

/// Attempts to record a new address.
const ATTEMPTS: u32 = 3;

impl Handle {
    /// Moves this member to another peer address while it serves. `listen` defaults to that address; without `url`, the old one stays.
    /// # Errors
    /// [`ClusterError`]. Without a majority, the node has the new peer address, and the cluster records it later.
    pub async fn set_address(
        &self,
        peer_address: String,
        listen: Option<String>,
        url: Option<String>,
    ) -> Result<(), ClusterError> {
        let network = self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        let (id, routes) = (self.identity().node_id, self.routes());
        let known = routes.topology.nodes.get(&id).cloned().ok_or(Unavailable::NoLeader { group: self.groups() })?;
        let node = NodeInfo { peer_address, url: url.unwrap_or(known.url), ..known };
        topology::check_node(&node)?;
        if let Some((other, _)) = routes.addresses.iter().find(|(_, address)| **address == node.peer_address) {
            return conflict(format!("node {other} already has the peer address {}", node.peer_address));
        }
        self.move_listener(network, &node.peer_address, listen.as_ref().unwrap_or(&node.peer_address))?;
        // The peers reconnect to the new address, which can cut the call off. Repeating it is harmless.
        for _ in 1..ATTEMPTS {
            match self.change_topology(Change::Replace(id, node.clone())).await {
                Err(Unavailable::OutcomeUnknown { .. }) => {}
                result => return Ok(result?.map(drop)?),
            }
        }
        Ok(self.change_topology(Change::Replace(id, node)).await?.map(drop)?)
    }

    fn move_listener(&self, network: &Network, address: &str, listen: &str) -> Result<(), ClusterError> {
        let failed = |error: io::Error| Unavailable::Internal(format!("cannot change the address: {error}"));
        let (mut member, transport) = (network.member(), &network.transport);
        if listen != member.listen {
            // The two addresses may share a port.
            transport.close_listener();
            match peering::bind(listen) {
                Ok(listener) => transport.set_listener(listener).map_err(failed)?,
                Err(why) => {
                    let old = peering::bind(&member.listen).map_err(Unavailable::Internal)?;
                    transport.set_listener(old).map_err(failed)?;
                    return conflict(why);
                }
            }
            listen.clone_into(&mut member.listen);
        }
        member.addresses.insert(self.identity().node_id, address.to_owned());
        Member::write(&member, &*self.shared.disk, &self.shared.data).map_err(failed)?;
        Ok(self.send(Input::Member(member.addresses.clone()))?)
    }

    /// Sets a node's zone; an empty name removes it. Replicas then move so that each partition spans as many zones as it can.
    /// # Errors
    /// [`ClusterError`].
    pub async fn set_zone(&self, id: u64, zone: String) -> Result<(), ClusterError> {
        if !self.is_member() && id != self.identity().node_id {
            return Err(Rejection::NotInitialized.into());
        }
        Ok(self.change_topology(Change::SetZone(id, zone)).await?.map(drop)?)
    }

    /// Sets how long a node may be down before its replicas move to other nodes. `None` is never.
    /// # Errors
    /// [`ClusterError`].
    pub async fn set_replace_after(&self, milliseconds: Option<u64>) -> Result<(), ClusterError> {
        self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        if milliseconds.is_some_and(|delay| delay < REPLACE_AFTER_MS_MIN) {
            return Err(
                Rejection::Invalid(format!("the delay must be at least {} s", REPLACE_AFTER_MS_MIN / 1_000)).into()
            );
        }
        Ok(self.change_topology(Change::SetReplaceAfter(milliseconds)).await?.map(drop)?)
    }

    /// Lets a single node confirm writes to spools that want more copies, until they have them. Returns how many spools that affects.
    /// # Errors
    /// [`ClusterError`], also if there are several data nodes.
    pub async fn accept_single_copy(&self) -> Result<u64, ClusterError> {
        Ok(self.change_topology(Change::AcceptSingleCopy).await??)
    }
}
