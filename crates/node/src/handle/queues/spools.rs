//! Creates spools and reports their status.
//!
//! A spool is a replicated log that stores queues. A spool is first registered in the control group, and then
//! *activated*, which assigns its replicas to nodes.

use super::{QueueError, check_name};
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use crate::services::control::plan_replicas;
use crate::shard::{ShardCore, Token};
use highwater_cluster::PartitionId;
use highwater_cluster::{Change, Rejection, Spool, SpoolChange, Topology};
use highwater_control::Resource;
use std::collections::BTreeSet;
use std::time::Duration;

pub use highwater_cluster::spool::DEFAULT_SPOOL;

/// A spool across the cluster, from the nodes' latest reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolStatus {
    /// Its record. Its epoch is 0 until its first queue is created.
    pub spool: Spool,
    /// The node that serves it.
    pub primary: Option<u64>,
    /// The replicas that must be up for writes or, without a primary, for an election.
    pub need_copies: usize,
    /// The replicas that are up and count towards a quorum.
    pub have_copies: usize,
    /// Whether it has yet to reach the number of replicas, or the `numSync`, that the cluster has enough nodes for.
    pub growing: bool,
    /// Its replicas.
    pub copies: Vec<CopyStatus>,
}

/// One replica of a spool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyStatus {
    /// Its node.
    pub node: u64,
    /// Its state.
    pub state: CopyState,
    /// The last LSN that the primary knows it to hold.
    pub confirmed_lsn: u64,
    /// Acknowledged entries that it has not confirmed.
    pub lag: u64,
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// It confirms writes.
    Active,
    /// It is being copied from the primary or loaded after a restart, and does not count yet.
    Rebuilding,
    /// Corruption was found in its files.
    Corrupt,
    /// Its node is down, cut off, or has a stalled disk.
    Unreachable,
}

impl<T: Token> ShardCore<T> {
    pub(super) fn spool_status(&self, partition: u32, spool: Spool) -> SpoolStatus {
        let peers = self.peers();
        let primary = self.routes().leaders.get(&partition).copied();
        let leader = peers.leader(partition);
        // A node without a majority still reaches its own replica.
        let is_here = |node: u64| node == self.own_node() && !peers.health(node).is_some_and(|health| health.stalled);
        let copy = |node: u64| {
            let known = peers.last_known(node, partition).filter(|copy| spool.copies.contains(&copy.id));
            let confirmed_lsn = known.map_or(0, |copy| {
                leader.and_then(|leader| leader.confirmed.get(&copy.id)).map_or(copy.commit, |lsn| *lsn)
            });
            let state = match known {
                _ if !self.is_working(node) && !is_here(node) => CopyState::Unreachable,
                None => CopyState::Rebuilding,
                Some(copy) if copy.corrupt => CopyState::Corrupt,
                Some(copy) if crate::shard::awaits_snapshot(copy) => CopyState::Rebuilding,
                Some(_) => CopyState::Active,
            };
            CopyStatus {
                node,
                state,
                confirmed_lsn,
                lag: leader.map_or(0, |leader| leader.commit.saturating_sub(confirmed_lsn)),
            }
        };
        let nodes = BTreeSet::from_iter(spool.copies.iter().map(|id| id.node()).chain(spool.nodes.iter().copied()));
        let (have_copies, need_copies) = self.spool_quorum(partition, &spool);
        let growing = self.is_growing(partition, &spool.account);
        SpoolStatus { copies: nodes.into_iter().map(copy).collect(), growing, spool, primary, need_copies, have_copies }
    }

    /// The change that gives a spool its replicas, on nodes whose limit on open files allows another.
    fn activation_change(&self, number: u32) -> Result<SpoolChange, Rejection> {
        let topology = &self.routes().topology;
        let limit_reached = |node: &u64| {
            let max = self.peers().get(*node)?.health()?.spools_max?;
            let copies =
                topology.spools.active().filter(|(other, spool)| *other != number && spool.nodes.contains(node));
            (copies.count() >= max as usize).then(|| {
                Rejection::Limit(format!(
                    "node {node} has open files for {max} spools. Delete a spool, or raise its limit (LimitNOFILE, ulimit -n)"
                ))
            })
        };
        let up = &self.routes().up;
        let preferred = Vec::from_iter(up.iter().copied().filter(|node| limit_reached(node).is_none()));
        let change = SpoolChange::Activate(number, preferred.clone());
        let chosen = if preferred.is_empty() {
            Vec::from_iter(up.iter().copied())
        } else {
            let mut planned = Topology::clone(topology);
            // The control leader decides, and may know more than this node.
            drop(planned.apply(Change::Spool(change.clone())));
            planned.spools.by_number.get(&number).map(|spool| spool.nodes.clone()).unwrap_or_default()
        };
        chosen.iter().find_map(limit_reached).map_or(Ok(change), Err)
    }
}

impl Handle {
    /// The `replicas` limit of an account's plan, if it has one.
    #[must_use]
    pub fn plan_replicas(&self, account: &str) -> Option<usize> {
        let view = self.shared.control.borrow().clone()?;
        plan_replicas(&view, account)
    }

    /// Rejects a new spool or queue of an account at its limit, without a write. Returns the limit, which the control
    /// group checks again in the order of its log.
    pub(crate) fn check_account_limit(&self, change: &SpoolChange) -> Result<Option<u64>, Rejection> {
        let limit = match change {
            SpoolChange::Create { account, name, .. } if name != DEFAULT_SPOOL => self.limit(account, Resource::Spools),
            SpoolChange::Bind { account, from: None, .. } | SpoolChange::Assign { account, from: None, .. } => {
                self.limit(account, Resource::Queues)
            }
            _ => None,
        };
        if let Some(limit) = limit {
            self.routes().topology.spools.check_account_limit(change, limit)?;
        }
        Ok(limit)
    }

    /// How many nodes can hold spools.
    #[must_use]
    pub fn data_nodes(&self) -> usize {
        self.routes().topology.data_nodes().len().max(1)
    }

    /// The default spool that an account gets now: its plan's replicas, or the cluster's, as far as there are nodes.
    fn default_spool(&self, account: &str) -> Spool {
        let routes = self.routes();
        let replicas = self.plan_replicas(account).unwrap_or(routes.topology.replicas()).min(self.data_nodes());
        Spool {
            account: account.to_owned(),
            name: DEFAULT_SPOOL.to_owned(),
            replicas,
            sync: routes.topology.default_sync(replicas),
            ..Spool::default()
        }
    }

    async fn register_spool(&self, Spool { account, name, replicas, sync, .. }: Spool) -> Result<u32, ClusterError> {
        self.change_spool(SpoolChange::Create { account, name, replicas, sync }).await
    }

    /// The number of a spool. The default spool is registered on first use.
    /// # Errors
    /// `SpoolNotFound`, or the control group's.
    pub async fn spool_number(&self, account: &str, name: &str) -> Result<u32, QueueError> {
        let find = |topology: &Topology| {
            topology.spools.of_account(account).find(|(_, spool)| spool.name == name).map(|(number, _)| number)
        };
        let mut found = find(&self.routes().topology);
        if found.is_none() && name != DEFAULT_SPOOL {
            found = find(&*self.current_topology().await.map_err(ClusterError::from)?);
        }
        match found {
            Some(number) => Ok(number),
            None if name != DEFAULT_SPOOL => Err(Rejection::SpoolNotFound.into()),
            None => match self.register_spool(self.default_spool(account)).await {
                Ok(number) | Err(ClusterError::Rejected(Rejection::SpoolExists(number))) => Ok(number),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Like [`Self::spool_number`], but first assigns replicas to a spool that has none.
    pub(super) async fn active_spool(&self, account: &str, name: &str) -> Result<u32, QueueError> {
        let number = self.spool_number(account, name).await?;
        if self.routes().topology.spools.by_number.get(&number).is_none_or(|spool| spool.epoch == 0) {
            let guard = self.shared.spool_activation.lock().await;
            let activation_change = self.query_core(move |core| core.activation_change(number)).await??;
            self.change_spool(activation_change).await?;
            drop(guard);
            let partition = self.number_of(PartitionId::Spool(number));
            let mut routes = self.shared.routes.subscribe();
            let has_primary = routes.wait_for(|routes| routes.leaders.contains_key(&partition));
            // The spool exists even if its first election takes longer.
            drop(tokio::time::timeout(Duration::from_secs(3), has_primary).await);
        }
        Ok(number)
    }

    /// Creates a spool and returns its number.
    /// # Errors
    /// [`QueueError`].
    pub async fn create_spool(
        &self,
        account: &str,
        name: &str,
        replicas: usize,
        sync: usize,
    ) -> Result<u32, QueueError> {
        check_name("name", name)?;
        if name == DEFAULT_SPOOL {
            return Err(Rejection::SpoolExists(self.spool_number(account, name).await?).into());
        }
        if let Some(limit) = self.plan_replicas(account).filter(|limit| replicas > *limit) {
            return Err(QueueError::PlanLimit(limit));
        }
        if self.limit(account, Resource::Spools).is_some() {
            // Register the default spool first: it counts towards the limit, but is never rejected.
            self.spool_number(account, DEFAULT_SPOOL).await?;
        }
        let number = self
            .register_spool(Spool {
                account: account.to_owned(),
                name: name.to_owned(),
                replicas,
                sync,
                ..Spool::default()
            })
            .await?;
        let activated = self.active_spool(account, name).await;
        if matches!(activated, Err(QueueError::Control(ClusterError::Rejected(Rejection::Limit(_))))) {
            // A spool that was refused must not keep its name.
            self.change_spool(SpoolChange::Delete(number)).await?;
        }
        activated
    }

    /// An account's spools, by name. Needs no quorum.
    /// # Errors
    /// `Spool` after a shutdown.
    pub async fn spools(&self, account: &str) -> Result<Vec<SpoolStatus>, QueueError> {
        let default = self.default_spool(account);
        let listed = self.query_core(move |core| {
            let spools = core.routes().topology.spools.of_account(&default.account);
            let partition = |spool| core.number_of(PartitionId::Spool(spool));
            let mut spools =
                Vec::from_iter(spools.map(|(number, spool)| core.spool_status(partition(number), spool.clone())));
            if spools.iter().all(|status| status.spool.name != DEFAULT_SPOOL) {
                spools.push(core.spool_status(u32::MAX, default));
            }
            spools.sort_by(|a, b| a.spool.name.cmp(&b.spool.name));
            spools
        });
        Ok(listed.await?)
    }
}
