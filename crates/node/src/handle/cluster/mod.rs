//! Creating a cluster, changing its nodes, and its status.

mod catch_up;
mod drain;
mod identity;
mod large_writes;
pub(crate) mod peering;
mod problems;
mod quotas;
mod rescue;
mod rotation;
mod settings;
mod sponsor;
mod status;
mod verify;

pub use crate::api::cluster::{ClusterStatus, NodeStatus, PartitionStatus, ReplicaStatus, SpoolSummary, ZoneStatus};
pub use highwater_cluster::{Node as NodeInfo, NodeState, PartitionId, Rejection, Spool, SpoolChange};

use crate::api::usage::RateLimiter;
use crate::api::{ClockState, Durability, GroupState, LossEffect, Unavailable};
use crate::data_dir;
use crate::data_dir::member::{Invitation, Member};
use crate::handle::Handle;
use crate::handle::forward::{Request, Retry};
use crate::problems::losses;
use crate::shard::{Input, Proposal, Routes, ShardCore, request};
use crate::threads::{Reply, ShardMessage};
use highwater_cluster::version::V7;
use highwater_cluster::{Change, topology};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

const UPGRADE_FIRST: &str =
    "this needs a newer release on every node. Finish the upgrade first; see docs/operations/upgrades.md";

/// Why the cluster was not changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ClusterError {
    /// The request is invalid, or conflicts with the cluster's state.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The control group did not respond. The request can be repeated.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

fn conflict<T>(message: impl Into<String>) -> Result<T, ClusterError> {
    Err(Rejection::Conflict(message.into()).into())
}

impl Handle {
    /// Whether this node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.shared.network.get().is_some()
    }

    /// The topology, the leaders and the nodes that are up, as this node sees them.
    #[must_use]
    pub fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.shared.routes.borrow())
    }

    /// Makes a limiter count what accounts spend on other nodes too. Only the first call has an effect.
    pub fn share_rates(&self, limiter: Arc<dyn RateLimiter>) {
        self.shared.usage.limiter.get_or_init(|| limiter);
    }

    /// The minimum durability of every committed write to a stream: a majority of its group's voters.
    /// # Errors
    /// `GroupRestarting` after a shutdown.
    pub async fn committed_durability(&self, path: &str) -> Result<Durability, Unavailable> {
        let group = self.group(path);
        let voters = self.query_core(move |core| core.partition_status(group).voters.len().max(1)).await?;
        Ok(Durability { synced: (voters / 2 + 1) as _, of: voters as _ })
    }

    pub(crate) async fn change_topology(&self, change: Change) -> Result<Result<u64, Rejection>, Unavailable> {
        if !self.routes().topology.supports(change.version()) {
            return Ok(Err(Rejection::Conflict(UPGRADE_FIRST.to_owned())));
        }
        let local = || self.control_here(request::ChangeTopology { proposal: Proposal::topology(&change) });
        self.routed(self.number_of(PartitionId::Control), Retry::WRITE, || Request::Topology(change.clone()), local)
            .await
    }

    /// Checks a zone before a node is admitted to it.
    /// # Errors
    /// If the name is invalid, or not every node supports zones.
    pub fn check_zone(&self, zone: &str) -> Result<(), ClusterError> {
        highwater_cluster::zones::check_name(zone)?;
        if self.routes().topology.supports(highwater_cluster::version::V3) { Ok(()) } else { conflict(UPGRADE_FIRST) }
    }

    /// Asks the spool itself, because the directory does not list a queue that is arriving or has yet to be recovered.
    async fn check_spool_empty(&self, spool: u32) -> Result<(), ClusterError> {
        let group = self.number_of(PartitionId::Spool(spool));
        if self.query_core(move |core| core.awaits_load(group)).await? {
            return Err(Unavailable::NoLeader { group }.into());
        }
        if self.holds_messages(spool).await {
            return Err(Rejection::SpoolNotEmpty.into());
        }
        Ok(())
    }

    /// Changes a spool or a queue's assignment to one. Returns the spool's number once every running node has the
    /// change.
    /// # Errors
    /// [`ClusterError`].
    pub async fn change_spool(&self, change: SpoolChange) -> Result<u32, ClusterError> {
        if let SpoolChange::Delete(spool) = change {
            self.check_spool_empty(spool).await?;
        }
        let change = match self.check_account_limit(&change)? {
            Some(limit) if self.supports_account_limits() => Change::SpoolWithin(change, limit),
            _ => Change::Spool(change),
        };
        Ok(self.change_topology(change).await?? as u32)
    }

    /// Makes this single node the first member of a cluster, while it serves. `listen` defaults to the peer address.
    /// # Errors
    /// [`ClusterError`]. Until another node joins, repeating the call corrects the addresses.
    pub async fn init_cluster(&self, node: NodeInfo, listen: Option<String>) -> Result<(), ClusterError> {
        let shared = &self.shared;
        let id = self.identity().node_id;
        let node = NodeInfo { witness: false, ..node };
        let mut runtime = shared.peer_runtime.lock().await;
        if self.is_member() {
            let topology = Arc::clone(&self.routes().topology);
            return if topology.members().count() == 1 {
                self.set_address(node.peer_address, listen, Some(node.url)).await
            } else if topology.nodes.get(&id) == Some(&node) {
                Ok(())
            } else {
                conflict("this node is already a cluster member. To move it, use `highwater cluster set-address`")
            };
        }
        if !self.query_core(is_serving).await? {
            return conflict("not every group is serving. Check /v1/admin/status before creating a cluster");
        }
        if crate::data_dir::rehearsal::is_on() {
            return conflict("this server is a rehearsal, and connects to no other node");
        }
        if shared.looks_restored {
            return conflict(
                "the data directory looks like a copy. Stop the server and run `highwater mark-restored` first",
            );
        }
        topology::check_node(&node)?;
        let listen = listen.unwrap_or_else(|| node.peer_address.clone());
        let listener = peering::bind(&listen).map_err(|error| Rejection::Conflict(error.to_string()))?;
        let secret = std::array::from_fn(|_| self.draw() as u8);
        let addresses = [(id, node.peer_address.clone())].into();
        let member = Member { secret, listen, addresses, pds_node: id, generation: 0 };
        self.change_topology(Change::Init { id, node, groups: self.groups() }).await??;
        let failed = |error| Unavailable::Internal(format!("cannot create the cluster: {error}"));
        member.write(&*shared.disk, &shared.data).map_err(failed)?;
        self.check_running()?;
        // Not batched, so that it precedes the first packet.
        self.shard.post(ShardMessage::Input(Input::Member(member.addresses.clone())));
        *runtime = Some(peering::start(self, member, listener).map_err(failed)?);
        Ok(())
    }

    /// Admits a new node, or one that `replaces` a node that is down. [`crate::open::join`] takes the result.
    /// # Errors
    /// [`ClusterError`].
    pub async fn invite(&self, node: NodeInfo, replaces: Option<u64>) -> Result<Invitation, ClusterError> {
        self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        let routes = self.routes();
        let listen = node.peer_address.clone();
        let known = routes.topology.members().find(|(_, known)| known.peer_address == listen).map(|(id, _)| id);
        if let Some(id) = replaces.or(known).filter(|id| routes.up.contains(id)) {
            return conflict(format!(
                "node {id} is running. Stop it before another node takes its ID or its peer address"
            ));
        }
        // A repeated join gets the same ID, so the directory of the earlier one must be fenced.
        let rejoins = known.filter(|id| replaces.is_none() && routes.topology.nodes[id] == node);
        if let Some(id) = rejoins {
            self.check_rejoin(id).await?;
        }
        let (id, generation) = match replaces.or(rejoins) {
            Some(id) if routes.topology.supports(V7) => (id, self.change_topology(Change::Supersede(id, node)).await??),
            Some(id) => (self.change_topology(Change::Replace(id, node)).await??, 0),
            None => {
                // This returns an existing ID if this node has yet to hear of an earlier join.
                let id = self.change_topology(Change::Join(node)).await??;
                (id, self.routes().topology.v7.generations.get(&id).copied().unwrap_or(0))
            }
        };
        self.invitation(id, generation, listen)
    }

    fn invitation(&self, id: u64, generation: u64, listen: String) -> Result<Invitation, ClusterError> {
        let secret = self.shared.network.get().ok_or(Rejection::NotInitialized)?.member().secret;
        let accepted_secrets = data_dir::rotation::load(&*self.shared.disk, &self.shared.data)
            .map_err(|error| Unavailable::Internal(format!("cannot read the accepted secrets: {error}")))?;
        let routes = self.routes();
        let others = routes.topology.members().map(|(id, node)| (id, node.peer_address.clone()));
        let addresses: BTreeMap<_, _> = others.chain([(id, listen.clone())]).collect();
        let member = Member { secret, listen, addresses, pds_node: routes.topology.pds_node, generation };
        Ok(Invitation {
            cluster_id: self.identity().cluster_id.clone(),
            node: id,
            groups: self.groups(),
            member,
            accepted_secrets,
        })
    }

    /// Only `cluster replace` may fence a node that has data which no other node has.
    async fn check_rejoin(&self, id: u64) -> Result<(), ClusterError> {
        let losses = losses(&self.cluster_status().await?, &[id]);
        match losses.iter().find(|loss| matches!(loss.effect, LossEffect::DataLost | LossEffect::RecentWritesLost)) {
            None => Ok(()),
            Some(loss) => conflict(format!(
                "node {id} has this peer address, and data that other nodes lack. {} Start it, or run `highwater \
                 cluster replace {id} --url MEMBER_URL --data DIR --peer-address ADDRESS` if its disk is lost",
                loss.message
            )),
        }
    }

    /// Accepts the system clock as correct after it jumped, and returns how far the time moved. Data may expire at
    /// once.
    /// # Errors
    /// `Conflict` if the node has peers, because the majority of their clocks then sets the time.
    pub async fn accept_clock(&self) -> Result<i64, ClusterError> {
        let clock = self.query_core(|core| core.health().clock).await?;
        if clock.state == ClockState::Jumped {
            self.shard.post(ShardMessage::Input(Input::AcceptClock));
            // Returns after the shard has taken the input.
            self.query_core(|_| ()).await?;
            return Ok(clock.skew_ms);
        }
        if self.routes().addresses.is_empty() {
            return Ok(0);
        }
        conflict("a cluster follows the majority of its clocks. Correct the system clocks instead")
    }

    /// Returns a draining node to service.
    /// # Errors
    /// [`ClusterError`]. Repeating a successful call changes nothing.
    pub async fn cancel_drain(&self, id: u64) -> Result<(), ClusterError> {
        self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        Ok(self.change_topology(Change::CancelDrain(id)).await?.map(drop)?)
    }

    /// Begins to move every replica off a node, up or down. Its state becomes `removed` when that is done.
    /// # Errors
    /// [`ClusterError`]. Without `force`, also if too few nodes would remain, or if the node has the only replica of the PDS.
    pub async fn drain(&self, id: u64, force: bool) -> Result<(), ClusterError> {
        self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        let topology = Arc::clone(&self.routes().topology);
        if topology.nodes.get(&id).is_some_and(|node| node.state == NodeState::Removed) {
            return Ok(());
        }
        if !force && topology.pds_node == id && !topology.replicates_pds() {
            return conflict(format!(
                "node {id} runs the PDS, which is not replicated yet. Back it up and use `highwater cluster replace`, or pass --force"
            ));
        }
        Ok(self.change_topology(Change::Drain { id, force }).await?.map(drop)?)
    }
}

fn is_serving(core: &ShardCore<Reply>) -> bool {
    !core.history_pending() && core.status().iter().all(|group| group.state == GroupState::Serving)
}
