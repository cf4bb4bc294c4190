//! Changes to a running cluster: a node's addresses and zone, re-replication, and single-replica writes.

use super::{ClusterError, NodeInfo, Rejection, conflict, peering};
use crate::api::Unavailable;
use crate::data_dir::member::Member;
use crate::handle::Handle;
use crate::network::Network;
use crate::shard::Input;
use highwater_cluster::{Change, topology};
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

/// The shortest delay before re-replication: a restart must not move data.
const REPLACE_AFTER_MS_MIN: u64 = 5_000;

/// Attempts to record a new address.
const ATTEMPTS: u32 = 3;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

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
        let id = self.identity().node_id;
        let routes = self.routes();
        let known = routes.topology.nodes.get(&id).cloned().ok_or(Unavailable::NoLeader { group: self.groups() })?;
        let changes_url = url.as_ref().is_some_and(|url| *url != known.url);
        let node = NodeInfo { peer_address, url: url.unwrap_or(known.url), ..known };
        topology::check_node(&node)?;
        if let Some((other, _)) = routes.addresses.iter().find(|(_, address)| **address == node.peer_address) {
            return conflict(format!("node {other} already has the peer address {}", node.peer_address));
        }
        let old_listen = network.member().listen.clone();
        let listen = listen.unwrap_or_else(|| node.peer_address.clone());
        move_listener(network, &old_listen, &listen)?;
        // A mistyped address would cut this node off, and with it the way to correct the mistake.
        if let Err(error) = probe(node.peer_address.clone()).await {
            move_listener(network, &listen, &old_listen)?;
            return conflict(format!(
                "this node cannot connect to {}: {error}. Nothing was changed. If only its peers can reach that address, \
                 stop it and use --data",
                node.peer_address
            ));
        }
        self.store_address(network, &node.peer_address, listen)?;
        self.record_node(id, &node).await?;
        // Record it again: the control leader also records a new peer address by itself, with the old URL, and may have
        // overwritten the first change.
        if changes_url {
            self.record_node(id, &node).await?;
        }
        Ok(())
    }

    async fn record_node(&self, id: u64, node: &NodeInfo) -> Result<(), ClusterError> {
        // The peers reconnect to the new address, which can cut the call off. Repeating it is harmless.
        for _ in 1..ATTEMPTS {
            match self.change_topology(Change::Replace(id, node.clone())).await {
                Err(Unavailable::OutcomeUnknown { .. }) => {}
                result => return Ok(result?.map(drop)?),
            }
        }
        Ok(self.change_topology(Change::Replace(id, node.clone())).await?.map(drop)?)
    }

    fn store_address(&self, network: &Network, address: &str, listen: String) -> Result<(), ClusterError> {
        let mut member = network.member();
        member.listen = listen;
        member.addresses.insert(self.identity().node_id, address.to_owned());
        Member::write(&member, &*self.shared.disk, &self.shared.data).map_err(change_failed)?;
        Ok(self.send(Input::Member(member.addresses.clone()))?)
    }

    /// Sets how many replicas each group and each default spool has: 3 or 5.
    /// # Errors
    /// [`ClusterError`].
    pub async fn set_replicas(&self, replicas: usize) -> Result<(), ClusterError> {
        Ok(self.change_topology(Change::SetReplicas(replicas)).await?.map(drop)?)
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

    /// Sets this node's zone for `cluster init`. Until another node joins, a repeated `init` without a zone removes it.
    /// # Errors
    /// [`ClusterError`].
    pub async fn set_initial_zone(&self, zone: Option<String>) -> Result<(), ClusterError> {
        let id = self.identity().node_id;
        let topology = &self.routes().topology;
        let is_alone = topology.members().count() <= 1;
        match zone {
            Some(zone) => self.set_zone(id, zone).await,
            None if is_alone && topology.v3.zones.get(id).is_some() => self.set_zone(id, String::new()).await,
            None => Ok(()),
        }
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

    /// Lets a single node confirm writes to spools that want more replicas, until they have them. Returns how many
    /// spools that affects.
    /// # Errors
    /// [`ClusterError`], also if there are several data nodes.
    pub async fn accept_single_copy(&self) -> Result<u64, ClusterError> {
        Ok(self.change_topology(Change::AcceptSingleCopy).await??)
    }
}

fn move_listener(network: &Network, from: &str, to: &str) -> Result<(), ClusterError> {
    if from == to {
        return Ok(());
    }
    // The two addresses may share a port.
    network.transport.close_listener();
    match peering::bind(to) {
        Ok(listener) => Ok(network.transport.set_listener(listener).map_err(change_failed)?),
        Err(why) => {
            let old = peering::bind(from).map_err(change_failed)?;
            network.transport.set_listener(old).map_err(change_failed)?;
            conflict(why.to_string())
        }
    }
}

/// Checks that something accepts connections at `address`.
async fn probe(address: String) -> io::Result<()> {
    let connect = move || {
        let mut result = Err(io::Error::other("the name has no address"));
        for socket in address.to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&socket, PROBE_TIMEOUT));
        }
        result.map(drop)
    };
    tokio::task::spawn_blocking(connect).await?
}

fn change_failed(error: io::Error) -> Unavailable {
    Unavailable::Internal(format!("cannot change the address: {error}"))
}
