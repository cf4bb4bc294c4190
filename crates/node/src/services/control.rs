//! The control group's service. It applies changes to API keys, accounts, plans and the cluster topology, and on the
//! leader makes cluster-wide decisions, such as electing spool primaries.

use crate::api::{ControlAnswer, Durability, Unavailable};
use crate::runtime::answer::Answer;
use crate::runtime::error::PartitionError;
use crate::runtime::input::{Now, Output};
use crate::runtime::partition::Partition;
use crate::runtime::proposal::Proposal;
use crate::runtime::replay::{Changes, StateMachine};
use crate::runtime::request::Request;
use crate::runtime::service::{Applied, Context, Service};
use bytes::Bytes;
use highwater_base::{Broken, Millis, NodeId};
use highwater_cluster::election::Elections;
use highwater_cluster::lease::Granter;
use highwater_cluster::spool::REPLICAS_MAX;
use highwater_cluster::topology::{self, TAG, Topology};
use highwater_cluster::upkeep::AbsenceWatch;
use highwater_cluster::version::V8;
use highwater_cluster::{Change, NodeState, PartitionId, Peers, ReplicaId};
use highwater_consensus::{Entry, EntryKind, ReadConfirmed};
use highwater_control::limits::EXPIRED_KEY_KEPT_MS;
use highwater_control::{Command, Machine, Operation, View};
use highwater_store::{Keep, Opening, Store};
use highwater_wal::Location;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a drain waits for a running node to give up its replicas. A faulty node must not hold the drain back.
const DRAIN_CLEANUP_MS_MAX: u64 = 5_000;

/// The time between two searches for expired keys.
const KEY_SWEEP_MS: u64 = 60_000;

/// The `replicas` limit of an account's plan, if it has one.
pub(crate) fn plan_replicas(view: &View, account: &str) -> Option<usize> {
    let limit = view.plan_of(view.account(account)?)?.limits.replicas?;
    Some(limit.clamp(1, REPLICAS_MAX as u64) as usize)
}

pub(crate) struct ControlState {
    keys: Machine,
    pub topology: Arc<Topology>,
    /// The keys changed since they were last published.
    unpublished: bool,
    /// The last entry since the checkpoint that could take a permission away, or 0.
    pub last_revocation: u64,
}

/// Whether a change can make a request fail that was authorized before it. The first key ends open mode.
fn can_revoke(operation: &Operation, before: &View) -> bool {
    match operation {
        Operation::CreateKey(_) => !before.is_keyed(),
        Operation::CreateAccount(_) | Operation::CreatePlan { .. } | Operation::PatchPlan { .. } => false,
        Operation::SetTokenKey { .. } | Operation::RemoveExpiredKeys { .. } => false,
        _ => true,
    }
}

impl ControlState {
    pub fn check_invariants(&self) -> Result<(), Broken> {
        self.keys.check_invariants()?;
        self.topology.check_invariants()
    }

    /// The `numReplicas` that an account's default spool should have, given enough nodes. A deleted account wants none.
    pub fn wanted_replicas(&self, account: &str) -> usize {
        let view = self.keys.view();
        if !account.is_empty() && view.account(account).is_none() {
            return 0;
        }
        plan_replicas(&view, account).unwrap_or(self.topology.replicas())
    }

    pub fn load(meta: &[u8], opening: Opening) -> Result<(Self, Store), PartitionError> {
        let corrupt = PartitionError::CorruptCheckpoint;
        let mut objects = Vec::new();
        let store = opening.load(&mut |visited| {
            objects.push((visited.key, visited.state));
            Ok(Keep::Resident)
        });
        let store = store?;
        let topology =
            if meta.is_empty() { Arc::default() } else { Arc::new(Topology::decode(meta).map_err(corrupt)?) };
        Ok((
            Self { keys: Machine::load(objects).map_err(corrupt)?, topology, unpublished: true, last_revocation: 0 },
            store,
        ))
    }

    fn apply(&mut self, entry: &Entry, durability: Durability) -> Result<Answer, PartitionError> {
        let (data, invalid) = (entry.data(), |source| PartitionError::InvalidCommand { index: entry.index, source });
        if data.starts_with(&TAG) {
            let change = topology::decode(&data).map_err(invalid)?;
            return Ok(Answer::Topology(Ok(Arc::make_mut(&mut self.topology).apply(change))));
        }
        let command = Command::decode(data).map_err(invalid)?;
        let can_revoke = can_revoke(&command.operation, &self.keys.view());
        let applied = self.keys.apply(&command);
        if can_revoke && applied.changed {
            self.last_revocation = entry.index;
        }
        self.unpublished |= applied.changed;
        Ok(Answer::Control(Ok(ControlAnswer { result: applied.result, durability })))
    }
}

impl StateMachine for ControlState {
    fn replay(&mut self, entry: &Entry, _: Location, _: &mut Store) -> Result<(), PartitionError> {
        self.apply(entry, Durability { synced: 0, of: 0 }).map(drop)
    }

    fn checkpoint(&mut self) -> Changes {
        let unused = *self.topology == Topology::default();
        (if unused { Bytes::new() } else { self.topology.encode().into() }, self.keys.take_changed())
    }

    fn stores_replica_ids(&self) -> bool {
        *self.topology != Topology::default()
    }

    fn detach(&mut self, node: NodeId) {
        self.topology = Arc::new(self.topology.restored(node.0));
    }
}

pub(crate) struct Control<T> {
    pub partition: Partition<T>,
    pub state: ControlState,
    /// On a follower: whether it has recently been caught up with the leader.
    current: bool,
    /// Whether another node has applied a revocation that this one lacks.
    lacks_revocation: bool,
    /// On the leader: the callers that wait for the commit index, by the context of its confirmation.
    index_queries: BTreeMap<u64, T>,
    elections: Elections,
    pub granter: Granter,
    granted: bool,
    absences: AbsenceWatch,
    /// On the leader: since when no partition has needed each draining node.
    vacated_at: BTreeMap<u64, u64>,
    /// The applied index and the running nodes for which no default spool had to grow. Saves a pass over all accounts.
    growth_checked: Option<(u64, Vec<u64>)>,
    /// The monotonic time of the last search for expired keys.
    keys_swept_at: u64,
}

impl<T> Control<T> {
    pub fn new(partition: Partition<T>, state: ControlState) -> Self {
        Self {
            partition,
            state,
            current: false,
            lacks_revocation: false,
            index_queries: BTreeMap::new(),
            elections: Elections::new(0),
            granter: Granter::default(),
            granted: false,
            absences: AbsenceWatch::default(),
            vacated_at: BTreeMap::new(),
            growth_checked: None,
            keys_swept_at: 0,
        }
    }

    /// On the leader: renews leases, elects primaries, grows default spools and ends drains.
    pub fn run_leader_duties(&mut self, peers: &Peers, now: Now, uncommitted: &mut u64) {
        if self.partition.rejection().is_some() {
            return;
        }
        if self.state.topology.spools.active().any(|(_, spool)| spool.replicas > 1) {
            self.granter.renew(peers, now.monotonic, || self.partition.confirm());
        }
        // Make no new decision until the earlier ones, which are the proposals without a caller, are applied.
        if self.partition.proposals.values().any(|waiting| waiting.caller.is_none()) {
            return;
        }
        let groups = self.partition.id.0;
        let mut changes = self.node_changes(peers, now);
        let topology = &self.state.topology;
        changes.extend(topology.sync_changes(groups, peers));
        let decisions = self.elections.decide(topology, groups, peers, now.monotonic, now.wall);
        changes.extend(decisions.into_iter().map(Change::Spool));
        changes.extend(self.growth_changes(peers));
        for change in changes {
            self.partition.propose(Proposal::topology(&change).record, &mut None, uncommitted);
        }
    }

    /// Ends drains and upgrades, and records nodes that moved, failed or returned.
    fn node_changes(&mut self, peers: &Peers, now: Now) -> Vec<Change> {
        let groups = self.partition.id.0;
        let topology = &self.state.topology;
        let is_empty = |node: u64| {
            let elsewhere = |ids: &[ReplicaId]| ids.iter().all(|id| id.node() != node);
            let has_left =
                |id: PartitionId| peers.leader(id.number(groups)).is_some_and(|leader| elsewhere(&leader.voters));
            PartitionId::permanent(groups).chain(topology.replicates_pds().then_some(PartitionId::Pds)).all(has_left)
                && topology.spools.active().all(|(_, spool)| elsewhere(&spool.copies))
        };
        let vacated = topology.members().filter(|(id, node)| node.state == NodeState::Draining && is_empty(*id));
        let since = |node: u64| self.vacated_at.get(&node).copied().unwrap_or(now.monotonic);
        self.vacated_at = vacated.map(|(node, _)| (node, since(node))).collect();
        // A node deletes a replica only after the leader reports its move, and a removed node receives no more messages.
        let holds_replicas = |node: u64| {
            let reported = peers.get(node).into_iter().flat_map(|peer| peer.report.replicas.keys());
            let mut partitions = reported.map(|number| PartitionId::from_number(*number, groups));
            peers.is_up(node) && partitions.any(|id| id != PartitionId::Control)
        };
        let is_done = |node: u64, since: u64| !holds_replicas(node) || now.monotonic >= since + DRAIN_CLEANUP_MS_MAX;
        let drained = self.vacated_at.iter().filter(|(node, since)| is_done(**node, **since));
        let absence = self.absences.next_change(topology, peers, now.monotonic);
        if let Some(Change::SetAbsent(node, true)) = absence {
            tracing::warn!(
                event = "node_absent",
                node,
                "a node has been down for too long; its replicas move to other nodes"
            );
        }
        let upkeep = [topology.upgrade(peers), topology.address_change(peers), absence];
        drained.map(|(node, _)| Change::Drained(*node)).chain(upkeep.into_iter().flatten()).collect()
    }

    fn growth_changes(&mut self, peers: &Peers) -> Vec<Change> {
        let topology = &self.state.topology;
        let running = topology.running_data_nodes(peers);
        let applied = self.partition.replication.status().applied;
        let is_checked = self.growth_checked.as_ref().is_some_and(|(at, nodes)| *at == applied && *nodes == running);
        if is_checked || running.len() < 2 {
            return Vec::new();
        }
        let changes = topology.growth_changes(&running, |account| self.state.wanted_replicas(account));
        if changes.is_empty() {
            self.growth_checked = Some((applied, running));
        }
        changes
    }

    /// The keys after this replica's whole log. Without a majority it cannot learn how much of that is committed.
    pub fn logged_keys(&self) -> Arc<View> {
        let mut keys = self.state.keys.clone();
        for entry in self.partition.replication.unapplied() {
            let is_about_keys = entry.kind == EntryKind::Command && !entry.data().starts_with(&TAG);
            if is_about_keys && let Ok(command) = Command::decode(entry.data()) {
                keys.apply(&command);
            }
        }
        keys.view()
    }

    pub fn set_current(&mut self, current: bool, out: &mut Vec<Output<T>>) {
        self.state.unpublished |= current != self.current;
        self.current = current;
        self.publish(out);
    }

    /// Withdraws the keys while this replica lacks a revocation. Call [`Self::set_current`] afterwards.
    pub fn set_lacks_revocation(&mut self, lacks: bool, out: &mut Vec<Output<T>>) {
        if lacks && !self.lacks_revocation && self.current {
            tracing::warn!(
                event = "keys_stale",
                "this node has missed a change of keys or accounts, and accepts no key until it has caught up"
            );
        }
        if lacks && !self.lacks_revocation {
            self.state.unpublished = true;
            out.push(Output::Unpublish);
        }
        self.lacks_revocation = lacks;
    }

    /// Publishes the keys only while they are current, or a revoked key could be accepted again after a restart.
    fn publish(&mut self, out: &mut Vec<Output<T>>) {
        let is_current = (self.current || self.partition.serving.is_some()) && !self.lacks_revocation;
        if is_current && std::mem::take(&mut self.state.unpublished) {
            out.push(Output::Publish(self.state.keys.view()));
        }
    }
}

impl<T> Service<T> for Control<T> {
    fn partition(&self) -> &Partition<T> {
        &self.partition
    }

    fn partition_mut(&mut self) -> &mut Partition<T> {
        &mut self.partition
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        &mut self.state
    }

    fn request(&mut self, token: T, request: Request, cx: &mut Context<'_, T>) -> bool {
        let failure = request.failure();
        match request {
            Request::ChangeControl { proposal } | Request::ChangeTopology { proposal } => {
                self.partition.propose_write((token, failure), proposal, cx.uncommitted, cx.out)
            }
            Request::ControlIndex {} => match self.partition.confirm() {
                Some(context) => drop(self.index_queries.insert(context, token)),
                None => cx.out.push(Output::Answer(token, Answer::Topology(Err(self.partition.no_leader())))),
            },
            other => cx.reject_misrouted(token, &other),
        }
        true
    }

    fn apply(&mut self, entry: &Entry, _: Location, _: &mut Context<'_, T>) -> Result<Applied, PartitionError> {
        Ok(Applied::Done(Some(self.state.apply(entry, self.partition.replication.durability(entry.index))?)))
    }

    fn lead(&mut self, _: u64, cx: &mut Context<'_, T>) -> bool {
        self.absences = AbsenceWatch::default();
        self.elections = Elections::new(cx.now.monotonic);
        self.granter = Granter::default();
        self.keys_swept_at = cx.now.monotonic;
        true
    }

    fn reads_confirmed(&mut self, confirmed: &[ReadConfirmed], lost: &[u64], out: &mut Vec<Output<T>>) {
        self.granted |= confirmed.iter().any(|read| self.granter.confirmed(read.context, read.index));
        for read in confirmed {
            if let Some(token) = self.index_queries.remove(&read.context) {
                out.push(Output::Answer(token, Answer::Topology(Ok(Ok(read.index)))));
            }
        }
        for context in lost {
            if let Some(token) = self.index_queries.remove(context) {
                out.push(Output::Answer(token, Answer::Topology(Err(self.partition.no_leader()))));
            }
        }
    }

    fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        for token in std::mem::take(&mut self.index_queries).into_values() {
            out.push(Output::Answer(token, Answer::Topology(Err(why.clone()))));
        }
    }

    fn tick(&mut self, _: u64, cx: &mut Context<'_, T>) -> bool {
        let is_due = cx.now.monotonic >= self.keys_swept_at + KEY_SWEEP_MS;
        if !(is_due && self.partition.serving.is_some() && cx.protocol >= V8 && cx.may_expire && cx.may_free) {
            return false;
        }
        self.keys_swept_at = cx.now.monotonic;
        let by = Millis(cx.now.wall.0.saturating_sub(EXPIRED_KEY_KEPT_MS));
        let count = self.state.keys.expired_keys(by).len();
        if count > 0 {
            tracing::info!(event = "keys_removed", count, "removing expired API keys");
            let proposal = Proposal::control(cx.now.wall, Operation::RemoveExpiredKeys { by });
            self.partition.propose(proposal.record, &mut None, cx.uncommitted);
        }
        count > 0
    }

    fn take_report_due(&mut self) -> bool {
        std::mem::take(&mut self.granted)
    }

    fn end_turn(&mut self, cx: &mut Context<'_, T>) {
        self.publish(cx.out);
    }
}
