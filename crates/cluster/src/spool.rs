//! The control group's record of each spool, and of which spool holds each queue.
//!
//! A spool stores queues on `numReplicas` replicas. A write commits once the primary and `numSync` other
//! replicas have it. Each epoch has at most one primary. During an election a replica seals: it durably promises to
//! reject older epochs. An LSN is a position in the spool's log. See `docs/internals/spools.md`.

mod directory;

pub use directory::QueueHome;

use crate::rejection::Rejection;
use crate::report::ReplicaId;
use crate::zones::Zones;
use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The spool that every account has. Users cannot create one of this name.
pub const DEFAULT_SPOOL: &str = "default";

/// The limit on spools that have replicas. Each is part of every report of its nodes.
pub const ACTIVE_SPOOLS_MAX: usize = 1_024;

/// The limit on a cluster's spools, including default spools that were never used.
pub const SPOOLS_MAX: usize = 32_768;

/// The limit on a cluster's queues.
pub const QUEUES_MAX: usize = 20_000;

/// The limit on one spool's replicas.
pub const REPLICAS_MAX: usize = 7;

/// Elections that a spool's history keeps. Those with possible loss are dropped last.
const HISTORY_MAX: usize = 32;

/// The result of an election.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elected {
    /// The epoch.
    pub epoch: u64,
    /// Its primary.
    pub primary: ReplicaId,
    /// The process that was elected. A restarted one needs a new election.
    pub process: u64,
    /// The last LSN that the primary inherited. If its log skips an earlier election's epoch, at most that election's
    /// LSN, because the two logs differ from there on.
    pub lsn: u64,
    /// When.
    pub at: Millis,
    /// Whether acknowledged writes after `lsn` may be lost.
    pub possible_loss: bool,
    /// How long the primary hands out no messages, because its predecessor's lease may still run.
    pub hold_ms: u64,
}

/// How far a replica's log goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The epoch of its last entry, or of any entry from `commit` on.
    pub epoch: u64,
    /// The LSN of its last entry.
    pub lsn: u64,
    /// The last LSN that it knows to be committed.
    pub commit: u64,
}

/// One spool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spool {
    /// Its account; empty for callers without one.
    pub account: String,
    /// Its name within the account.
    pub name: String,
    /// `numReplicas`.
    pub replicas: usize,
    /// `numSync`.
    pub sync: usize,
    /// The nodes that should hold it, the preferred primary first.
    pub nodes: Vec<u64>,
    /// The replicas that elections count. Every acknowledged write is, or was until a disk was lost, on `sync + 1` of
    /// them.
    pub copies: Vec<ReplicaId>,
    /// Those of them that are leaving. Their confirmations no longer count.
    pub retiring: Vec<ReplicaId>,
    /// The current epoch; 0 until the spool is activated.
    pub epoch: u64,
    /// Its latest elections, oldest first.
    pub history: Vec<Elected>,
    /// An operator accepted loss for the current election.
    pub forced: bool,
    /// Its data was restored from a backup or given up since the last election.
    pub rewound: bool,
}

impl Spool {
    /// The election of the current epoch, unless that is still running.
    #[must_use]
    pub fn elected(&self) -> Option<&Elected> {
        self.history.last().filter(|last| last.epoch == self.epoch)
    }

    /// How many replicas must seal to guarantee that one of them holds every acknowledged write.
    #[must_use]
    pub fn seals_needed(&self) -> usize {
        self.copies.len().saturating_sub(self.sync).max(1)
    }

    /// Whether an election that accepted loss may have dropped entries of a log that ends here.
    #[must_use]
    pub fn may_have_dropped(&self, epoch: u64, lsn: u64) -> bool {
        self.history.iter().any(|past| past.possible_loss && past.epoch > epoch && past.lsn < lsn)
    }

    /// Whether an election dropped committed entries of a log that ends in `epoch` and is committed up to `commit`.
    /// Unless that election accepted loss, it counted a replica whose disk was rolled back.
    #[must_use]
    pub fn dropped_committed(&self, epoch: u64, commit: u64) -> bool {
        self.history.iter().any(|past| past.epoch > epoch && past.lsn < commit)
    }

    /// Whether a replica with this log must be kept for the operator before it is replaced or removed.
    #[must_use]
    pub fn may_lack_writes_of(&self, LogEnd { epoch, lsn, commit }: LogEnd) -> bool {
        // The history no longer reaches back that far, or the control group lost that election. LSN 1 holds no write.
        let is_unknown = commit > 1 && self.history.iter().all(|past| past.epoch != epoch);
        is_unknown || self.dropped_committed(epoch, commit) || self.may_have_dropped(epoch, lsn)
    }

    /// Whether a primary inherited a log that ended here. It applies such entries before they are confirmed.
    #[must_use]
    pub fn was_inherited(&self, epoch: u64, lsn: u64) -> bool {
        self.history.iter().any(|past| past.epoch > epoch && past.lsn == lsn)
    }

    /// The decision that records a loss which only shows now: a replica whose log ends at this epoch and LSN had to be
    /// kept for the operator. `None` if the history already says so, or no longer reaches back that far.
    #[must_use]
    pub fn correction_for(&self, epoch: u64, lsn: u64) -> Option<Decision> {
        let mut later = self.history.iter().filter(|past| past.epoch > epoch);
        let dropped_entries = later.clone().find(|past| past.lsn < lsn);
        // Otherwise the control group was rolled back too, and has issued that epoch again.
        let repeated_epoch = self.history.iter().find(|past| past.epoch == epoch);
        let past = dropped_entries.or(repeated_epoch.filter(|_| !later.any(|past| past.possible_loss)))?;
        (!past.possible_loss).then(|| Decision::Elect(Elected { possible_loss: true, ..*past }, Vec::new()))
    }

    fn prefer(&mut self, node: u64) {
        self.nodes.sort_by_key(|other| *other != node);
    }

    fn decide(&mut self, decision: Decision) -> Result<(), Rejection> {
        if let Decision::Elect(corrected @ Elected { possible_loss: true, .. }, _) = decision
            && let Some(past) =
                self.history.iter_mut().find(|past| **past == Elected { possible_loss: false, ..corrected })
        {
            *past = corrected;
            return Ok(());
        }
        let has_primary = self.elected().is_some();
        match decision {
            Decision::Begin(epoch) if epoch > self.epoch => self.epoch = epoch,
            Decision::Elect(elected, first_copies) if !has_primary => self.record_election(elected, first_copies),
            Decision::Reset if !has_primary => {
                self.copies.clear();
                self.retiring.clear();
                self.rewound = true;
            }
            Decision::Add(id) if has_primary && !self.copies.contains(&id) => self.copies.push(id),
            Decision::Retire(id) if has_primary => self.retiring.push(id),
            Decision::Drop(id) if has_primary => {
                self.copies.retain(|other| *other != id);
                self.retiring.retain(|other| *other != id);
            }
            _ => return Err(outdated()),
        }
        assert!(self.sync < self.replicas, "numSync is less than numReplicas");
        Ok(())
    }

    fn record_election(&mut self, elected: Elected, first_copies: Vec<ReplicaId>) {
        assert!(self.history.last().is_none_or(|last| last.epoch < self.epoch), "an epoch has one election");
        if self.copies.is_empty() {
            self.copies = first_copies;
        }
        if self.history.len() >= HISTORY_MAX {
            let oldest_without_loss = self.history.iter().position(|past| !past.possible_loss);
            self.history.remove(oldest_without_loss.unwrap_or(0));
        }
        self.history.push(Elected { possible_loss: elected.possible_loss || self.rewound, ..elected });
        self.forced = false;
        self.rewound = false;
        self.prefer(elected.primary.node());
    }

    fn check_placed_on(&self, node: u64) -> Result<(), Rejection> {
        if self.nodes.contains(&node) {
            return Ok(());
        }
        Err(Rejection::Conflict(format!("node {node} holds no copy of this spool")))
    }

    fn move_copy(&mut self, from: u64, to: u64, data_nodes: &[u64]) -> Result<(), Rejection> {
        self.check_placed_on(from)?;
        if !data_nodes.contains(&to) || self.nodes.contains(&to) {
            return Err(Rejection::Conflict(format!("node {to} is not an active data node, or already holds a copy")));
        }
        self.nodes.retain(|node| *node != from);
        self.nodes.push(to);
        Ok(())
    }

    fn force_election(&mut self) -> Result<(), Rejection> {
        if self.epoch == 0 || self.elected().is_some() {
            let message = "the spool is not waiting for an election. If its only node is lost, replace that node first";
            return Err(Rejection::Conflict(message.to_owned()));
        }
        self.forced = true;
        Ok(())
    }

    /// Whether it has too few nodes, or two in one zone. A spool with a single replica is not moved off an absent node.
    fn is_misplaced(&self, present: &[u64], absent: &[u64], zones: &Zones) -> bool {
        if self.replicas == 1 && self.nodes.iter().any(|node| absent.contains(node)) {
            return false;
        }
        let holders = || self.nodes.iter().filter(|node| present.contains(node));
        holders().count() < self.replicas || holders().any(|node| zones.shared(*node, &self.nodes) > 0)
    }
}

pub(crate) fn outdated() -> Rejection {
    Rejection::Conflict("the spool's epoch has changed".to_owned())
}

/// What the control leader decided for a spool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// Begin the election of this epoch.
    Begin(u64),
    /// End it. A new spool's first election also names its replicas.
    ///
    /// Since protocol version 9, it may instead repeat a past election with `possible_loss` set, which corrects that.
    Elect(Elected, Vec<ReplicaId>),
    /// Start again from empty replicas: all were lost, and an operator accepted that.
    Reset,
    /// Count a replica that has installed a snapshot.
    Add(ReplicaId),
    /// Stop counting a replica's confirmations.
    Retire(ReplicaId),
    /// Stop counting it in elections.
    Drop(ReplicaId),
}

/// A change to the spools. Each returns the spool's number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpoolChange {
    /// Records a spool. It uses no resources until it is activated.
    Create {
        /// Its account.
        account: String,
        /// Its name.
        name: String,
        /// `numReplicas`.
        replicas: usize,
        /// `numSync`.
        sync: usize,
    },
    /// Places a spool, preferably on these nodes, which are up. Repeating it changes nothing.
    Activate(u32, Vec<u64>),
    /// Deletes a spool that has no queues.
    Delete(u32),
    /// Changes which spool a queue is assigned to, if that is still `from`. `None` means that the queue does not exist.
    Bind {
        /// The queue's account.
        account: String,
        /// Its name.
        queue: String,
        /// Its spool now.
        from: Option<u32>,
        /// Its spool afterwards.
        to: Option<u32>,
    },
    /// Asks the primary to hand over to the replica on this node.
    HandOver(u32, u64),
    /// Ends the running election with the replicas that respond, accepting loss.
    Promote(u32),
    /// Moves the replica on the first node to the second.
    MoveCopy(u32, u64, u64),
    /// A decision of the control leader, made in this epoch.
    Decide(u32, u64, Decision),
    /// Since protocol version 7: as `Bind`, but also compares and records the queue's number in its spool.
    Assign {
        /// The queue's account.
        account: String,
        /// Its name.
        queue: String,
        /// Its entry now.
        from: Option<QueueHome>,
        /// Its entry afterwards.
        to: Option<QueueHome>,
    },
}

/// All spools of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spools {
    /// The spools by number, from 1. Numbers are not reused.
    pub by_number: BTreeMap<u32, Arc<Spool>>,
    /// The highest number given out.
    pub last_number: u32,
    /// The spool of each queue, by account and name.
    pub queues: Arc<BTreeMap<String, BTreeMap<String, u32>>>,
    /// Since protocol version 7: each queue's number in its spool, where that is known, by account and name.
    #[serde(skip)]
    pub queue_numbers: Arc<BTreeMap<String, BTreeMap<String, u64>>>,
}

impl Spools {
    /// The spools that have replicas.
    pub fn active(&self) -> impl Iterator<Item = (u32, &Spool)> {
        self.by_number.iter().filter(|(_, spool)| spool.epoch > 0).map(|(number, spool)| (*number, &**spool))
    }

    /// An account's spools.
    pub fn of_account(&self, account: &str) -> impl Iterator<Item = (u32, &Spool)> {
        self.by_number
            .iter()
            .filter(move |(_, spool)| spool.account == account)
            .map(|(number, spool)| (*number, &**spool))
    }

    /// Checks that a change does not give an account more than `limit` spools, or queues.
    /// # Errors
    /// `Limit`.
    pub fn check_account_limit(&self, change: &SpoolChange, limit: u64) -> Result<(), Rejection> {
        let (account, count, what) = match change {
            SpoolChange::Create { account, name, .. }
                if self.of_account(account).all(|(_, spool)| spool.name != *name) =>
            {
                (account, self.of_account(account).count(), "spools")
            }
            SpoolChange::Bind { account, queue, to: Some(_), .. }
            | SpoolChange::Assign { account, queue, to: Some(_), .. }
                if self.of_queue(account, queue).is_none() =>
            {
                (account, self.queues.get(account).map_or(0, BTreeMap::len), "queues")
            }
            _ => return Ok(()),
        };
        if (count as u64) < limit {
            return Ok(());
        }
        Err(Rejection::Limit(format!(
            "the account {account} would exceed its limit of {limit} {what}. Use fewer, or raise {what}_max in its plan"
        )))
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Result<&mut Spool, Rejection> {
        self.by_number.get_mut(&number).map(Arc::make_mut).ok_or(Rejection::SpoolNotFound)
    }

    /// `nodes` are the data nodes; a single node has none listed.
    pub(crate) fn apply(&mut self, change: SpoolChange, nodes: &[u64], zones: &Zones) -> Result<u64, Rejection> {
        let number = match change {
            SpoolChange::Create { account, name, replicas, sync } => {
                self.create(Spool { account, name, replicas, sync, ..Spool::default() }, nodes.len().max(1))?
            }
            SpoolChange::Activate(number, up) => {
                self.activate(number, if nodes.is_empty() { &up } else { nodes }, &up, zones)?
            }
            SpoolChange::Delete(number) => {
                if self.queues.values().flat_map(BTreeMap::values).any(|spool| *spool == number) {
                    return Err(Rejection::SpoolNotEmpty);
                }
                self.by_number.remove(&number).ok_or(Rejection::SpoolNotFound)?;
                number
            }
            SpoolChange::Bind { account, queue, from, to } => self.bind(&account, &queue, from, to)?,
            SpoolChange::Assign { account, queue, from, to } => self.assign(&account, &queue, from, to)?,
            SpoolChange::HandOver(number, node) => {
                let spool = self.get_mut(number)?;
                spool.check_placed_on(node)?;
                spool.prefer(node);
                number
            }
            SpoolChange::MoveCopy(number, from, to) => {
                self.get_mut(number)?.move_copy(from, to, nodes)?;
                number
            }
            SpoolChange::Promote(number) => {
                self.get_mut(number)?.force_election()?;
                number
            }
            SpoolChange::Decide(number, epoch, decision) => {
                self.decide(number, epoch, decision)?;
                number
            }
        };
        Ok(number.into())
    }

    fn decide(&mut self, number: u32, epoch: u64, decision: Decision) -> Result<(), Rejection> {
        let spool = self.get_mut(number)?;
        if spool.epoch != epoch {
            return Err(outdated());
        }
        let deletes_queues = decision == Decision::Reset;
        spool.decide(decision)?;
        if deletes_queues {
            self.unlist_all_of(number);
        }
        Ok(())
    }

    fn create(&mut self, spool: Spool, nodes: usize) -> Result<u32, Rejection> {
        if spool.replicas > REPLICAS_MAX || spool.sync >= spool.replicas {
            return Err(Rejection::Invalid(format!(
                "numReplicas must be 1 to {REPLICAS_MAX}, and numSync less than numReplicas"
            )));
        }
        if let Some((number, _)) = self.of_account(&spool.account).find(|(_, other)| other.name == spool.name) {
            return Err(Rejection::SpoolExists(number));
        }
        if spool.replicas > nodes {
            return Err(Rejection::NotEnoughNodes { wanted: spool.replicas, nodes });
        }
        if self.by_number.len() >= SPOOLS_MAX {
            return Err(Rejection::Limit(format!("a cluster has at most {SPOOLS_MAX} spools")));
        }
        self.last_number += 1;
        self.by_number.insert(self.last_number, Arc::new(spool));
        Ok(self.last_number)
    }

    fn activate(&mut self, number: u32, nodes: &[u64], up: &[u64], zones: &Zones) -> Result<u32, Rejection> {
        let (running, down): (Vec<u64>, Vec<u64>) = self.by_load(nodes).into_iter().partition(|node| up.contains(node));
        let active = self.active().count();
        let primaries = Vec::from_iter(self.active().filter_map(|(_, spool)| spool.nodes.first().copied()));
        let spool = self.get_mut(number)?;
        if spool.epoch == 0 {
            if active >= ACTIVE_SPOOLS_MAX {
                return Err(Rejection::Limit(format!("a cluster has at most {ACTIVE_SPOOLS_MAX} spools in use")));
            }
            let mut nodes = Vec::new();
            zones.fill(&mut nodes, &running, spool.replicas);
            zones.fill(&mut nodes, &down, spool.replicas);
            nodes.sort_by_key(|node| (!up.contains(node), primaries.iter().filter(|other| *other == node).count()));
            spool.nodes = nodes;
            spool.epoch = 1;
        }
        Ok(number)
    }

    /// Raises a default spool's `numReplicas`, and places the new replicas, preferably on `running` nodes.
    pub(crate) fn grow(
        &mut self,
        number: u32,
        replicas: usize,
        nodes: &[u64],
        running: &[u64],
        zones: &Zones,
    ) -> Result<&mut Spool, Rejection> {
        let (up, down): (Vec<u64>, Vec<u64>) = self.by_load(nodes).into_iter().partition(|node| running.contains(node));
        let spool = self.get_mut(number)?;
        if spool.name != DEFAULT_SPOOL || replicas <= spool.replicas || replicas > REPLICAS_MAX {
            return Err(Rejection::Conflict(format!("spool {} cannot grow to {replicas} copies", spool.name)));
        }
        if replicas > nodes.len() {
            return Err(Rejection::NotEnoughNodes { wanted: replicas, nodes: nodes.len() });
        }
        spool.replicas = replicas;
        if spool.epoch > 0 {
            zones.fill(&mut spool.nodes, &up, replicas);
            zones.fill(&mut spool.nodes, &down, replicas);
        }
        Ok(spool)
    }

    /// The nodes with the fewest replicas, and then the fewest primaries, first.
    fn by_load(&self, nodes: &[u64]) -> Vec<u64> {
        let mut nodes = nodes.to_vec();
        nodes.sort_by_cached_key(|node| {
            let held = || self.active().filter(|(_, spool)| spool.nodes.contains(node));
            (held().count(), held().filter(|(_, spool)| spool.nodes[0] == *node).count())
        });
        nodes
    }

    /// Gives every spool as many of the `present` data nodes as it wants. Replicas on them stay, unless they share a
    /// zone. A replica on an `absent` node stays if it is the only one, or if there is no other node for it.
    pub(crate) fn place(&mut self, present: &[u64], absent: &[u64], zones: &Zones) {
        let misplaced = self.active().filter(|(_, spool)| spool.is_misplaced(present, absent, zones));
        for number in Vec::from_iter(misplaced.map(|(number, _)| number)) {
            let mut candidates = self.by_load(present);
            let mut chosen = Vec::new();
            let Ok(spool) = self.get_mut(number) else { continue };
            candidates.sort_by_key(|node| spool.nodes.iter().position(|held| held == node).unwrap_or(usize::MAX));
            zones.fill(&mut chosen, &candidates, spool.replicas);
            spool.nodes.retain(|node| absent.contains(node));
            zones.fill(&mut chosen, &spool.nodes, spool.replicas);
            spool.nodes = chosen;
        }
    }

    /// Sets `numSync` to 0 in every spool, and adds the values that it replaced to `suspended`.
    pub(crate) fn suspend_sync(&mut self, suspended: &mut BTreeMap<u32, usize>) {
        for (number, spool) in self.by_number.iter_mut().filter(|(_, spool)| spool.sync > 0) {
            // A spool that was growing keeps its higher target.
            suspended.entry(*number).or_insert(spool.sync);
            Arc::make_mut(spool).sync = 0;
        }
    }

    /// Restores `numSync` in the spools that have enough replicas again. Only before protocol 4, which waits for the
    /// primary.
    pub(crate) fn resume_sync(&mut self, suspended: &mut BTreeMap<u32, usize>) {
        for (number, spool) in &mut self.by_number {
            if let Some(sync) = suspended.get(number).copied().filter(|sync| spool.copies.len() > *sync) {
                Arc::make_mut(spool).sync = sync;
                suspended.remove(number);
            }
        }
    }

    /// Checks that the `left` data nodes are enough for every spool on `node`. `pending_sync` gives the `numSync` that
    /// a primary may already require.
    pub(crate) fn check_drain(
        &self,
        node: u64,
        left: usize,
        force: bool,
        pending_sync: impl Fn(u32) -> Option<usize>,
    ) -> Result<(), Rejection> {
        for (number, spool) in self.active().filter(|(_, spool)| spool.nodes.contains(&node)) {
            let sync = pending_sync(number).unwrap_or(spool.sync);
            let needed = if force { sync + 1 } else { spool.replicas };
            if needed > left {
                let name = &spool.name;
                return Err(Rejection::Conflict(format!(
                    "spool {name} needs {needed} data nodes, and {left} would remain. Join another node first"
                )));
            }
        }
        Ok(())
    }

    /// After a restore: each spool has one replica, on `node`, and its next election records possible loss.
    pub fn restore(&mut self, node: u64) {
        for spool in self.by_number.values_mut().filter(|spool| spool.epoch > 0).map(Arc::make_mut) {
            spool.nodes = vec![node];
            spool.copies = vec![ReplicaId(node)];
            spool.retiring.clear();
            spool.epoch += 1;
            spool.rewound = true;
        }
    }
}
