//! The primary's side of replication for one epoch: streams the log to the other replicas, advances the commit
//! position, and hands over to a successor.
//!
//! A write commits once it is durable here and on `numSync` other replicas. A *retiring* replica is being replaced, and
//! its confirmations no longer count.

use crate::log::Log;
use crate::message::{Append, Body, EntryId, Message, Record};
use highwater_cluster::{Peers, ReplicaId, Spool};
use std::collections::{BTreeMap, VecDeque};

/// A message takes no further entry once it has this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;

/// Unconfirmed messages for each replica.
const IN_FLIGHT_MAX: usize = 32;

/// How long a handover may stop writes, and how soon after its start the next one may begin.
const HANDOVER_MS_MAX: u64 = 2_000;
const HANDOVER_RETRY_MS: u64 = 10_000;

/// Replaces `HANDOVER_RETRY_MS` for a primary that is impaired or shutting down.
const YIELD_RETRY_MS: u64 = 3_000;

/// A replica's view of the cluster, from its node.
#[derive(Clone, Copy)]
pub struct Directive<'a> {
    /// The spool, as this node's control replica has it.
    pub spool: &'a Spool,
    /// The `numSync` that the spool gets once enough replicas hold its writes.
    pub pending_sync: Option<usize>,
    /// The spool's partition number.
    pub partition: u32,
    /// All nodes.
    pub peers: &'a Peers,
    /// The ID of this process.
    pub process: u64,
    /// When this node's lease ends.
    pub lease_end: u64,
    /// Whether this replica should stop being the primary.
    pub yielding: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

/// What the primary knows about one other replica.
#[derive(Default, Clone, Hash)]
struct Progress {
    sent: u64,
    confirmed: u64,
    round: u64,
    /// Whether the replica has accepted this round. Until then it gets empty appends only.
    streaming: bool,
    /// The last LSN of each unconfirmed message.
    in_flight: VecDeque<u64>,
    /// Each response allows one read of the archive, so that a replica paces its own catch-up.
    may_read_archive: bool,
    heartbeat_due: bool,
    live: bool,
    /// For a retiring replica: the last LSN that its confirmations can have counted for.
    retired_at: Option<u64>,
}

impl Progress {
    fn may_send(&self, log: &Log) -> bool {
        let readable = self.may_read_archive || self.sent >= log.applied.lsn;
        let has_window = self.in_flight.len() < IN_FLIGHT_MAX;
        self.live && self.streaming && self.sent < log.last().lsn && has_window && readable
    }

    /// The records of the next message.
    fn take_records(&mut self, log: &Log) -> Vec<Record> {
        if self.sent < log.applied.lsn {
            self.may_read_archive = false;
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(entry) = log.entry(self.sent + 1)
        {
            bytes += entry.record.len();
            self.sent = entry.index;
            records.push(Record(entry.record));
        }
        self.in_flight.push_back(self.sent);
        records
    }
}

/// A pending `numSync` that the primary has begun to require.
#[derive(Clone, Copy, Hash)]
struct RaisedSync {
    sync: usize,
    /// The last LSN that can have been acknowledged with fewer confirmations.
    since_lsn: u64,
}

#[derive(Default, Clone, Hash)]
pub(crate) struct Primary {
    /// The last entry of earlier epochs.
    pub inherited: EntryId,
    /// The last committed LSN; 0 until the epoch's first entry is committed.
    pub commit: u64,
    lease_end: u64,
    /// No other replica can be elected, so it serves without a lease.
    lease_exempt: bool,
    /// Another replica has reported a later epoch.
    pub superseded: bool,
    /// When the previous primary's lease has certainly ended.
    pub hold_end: u64,
    /// Confirmations that a write needs.
    sync: usize,
    raised: Option<RaisedSync>,
    /// The latest epoch whose election may have lost acknowledged writes.
    lossy_epoch: u64,
    copies: BTreeMap<ReplicaId, Progress>,
    retiring: bool,
    last_lsn_at_heartbeat: u64,
    /// The last LSN one heartbeat earlier. A replica that has confirmed it counts as caught up.
    caught_up_lsn: u64,
    pub successor: Option<ReplicaId>,
    handover_at: Option<u64>,
}

impl Primary {
    pub fn new(inherited: EntryId, hold_end: u64) -> Self {
        let first_lsn = inherited.lsn + 1;
        Self { inherited, hold_end, last_lsn_at_heartbeat: first_lsn, caught_up_lsn: first_lsn, ..Self::default() }
    }

    pub fn direct(&mut self, own: ReplicaId, log: &Log, directive: &Directive<'_>) {
        let spool = directive.spool;
        assert!(spool.sync < spool.replicas, "numSync is less than numReplicas");
        self.retiring = spool.retiring.contains(&own);
        self.lease_end = self.lease_end.max(directive.lease_end);
        // A spool that grows from one replica keeps serving until its first lease arrives.
        self.lease_exempt = spool.replicas == 1 || self.lease_exempt && self.lease_end <= directive.now;
        self.lossy_epoch = spool.history.iter().rfind(|past| past.possible_loss).map_or(0, |past| past.epoch);
        self.update_copies(own, log, directive);
        self.update_sync(log, directive);
        self.update_handover(own, directive);
    }

    pub fn has_lease(&self, now: u64) -> bool {
        self.lease_exempt || now < self.lease_end
    }

    /// Requires a pending `numSync` as soon as enough replicas are caught up, so that writes hardly wait for them.
    fn update_sync(&mut self, log: &Log, directive: &Directive<'_>) {
        match directive.pending_sync {
            None => self.raised = None,
            Some(sync) => {
                let is_new = self.raised.is_none_or(|raised| raised.sync < sync);
                if is_new && !self.lease_exempt && self.is_on_copies(self.caught_up_lsn, sync) {
                    self.raised = Some(RaisedSync { sync, since_lsn: log.last().lsn });
                }
            }
        }
        self.sync = directive.spool.sync.max(self.raised.map_or(0, |raised| raised.sync));
    }

    /// Whether `sync` live replicas that are not retiring, and at least one, have confirmed an LSN.
    fn is_on_copies(&self, lsn: u64, sync: usize) -> bool {
        let holders =
            self.copies.values().filter(|copy| copy.live && copy.retired_at.is_none() && copy.confirmed >= lsn);
        holders.count() >= sync.max(1)
    }

    /// The raised `numSync`, once it also holds for everything that was written before.
    pub fn raised_sync(&self) -> Option<usize> {
        let RaisedSync { sync, since_lsn } = self.raised?;
        (self.commit >= since_lsn && self.is_on_copies(since_lsn, sync)).then_some(sync)
    }

    fn update_copies(&mut self, own: ReplicaId, log: &Log, directive: &Directive<'_>) {
        let Directive { spool, partition, peers, .. } = *directive;
        self.copies.retain(|id, _| spool.copies.contains(id));
        for id in spool.copies.iter().filter(|id| **id != own) {
            let copy = self.copies.entry(*id).or_default();
            let was_live = copy.live;
            copy.live = peers.live(*id, partition).is_some();
            copy.heartbeat_due = copy.live && (copy.heartbeat_due || !was_live);
            if !spool.retiring.contains(id) {
                copy.retired_at = None;
            } else if copy.retired_at.is_none() {
                copy.retired_at = Some(log.last().lsn);
            }
        }
    }

    /// Abandons a handover that takes too long, and begins one if another replica should be the primary.
    fn update_handover(&mut self, own: ReplicaId, directive: &Directive<'_>) {
        let elapsed_ms = self.handover_at.map_or(u64::MAX, |at| directive.now - at);
        if elapsed_ms > HANDOVER_MS_MAX {
            self.successor = None;
        }
        let retry_ms = if directive.yielding { YIELD_RETRY_MS } else { HANDOVER_RETRY_MS };
        if elapsed_ms > retry_ms
            && let Some(successor) = self.choose_successor(own, directive)
        {
            self.successor = Some(successor);
            self.handover_at = Some(directive.now);
        }
    }

    /// The healthiest replica that is caught up. A primary that need not step down hands over only to the preferred
    /// node.
    fn choose_successor(&self, own: ReplicaId, directive: &Directive<'_>) -> Option<ReplicaId> {
        let Directive { spool, partition, peers, yielding, now, .. } = *directive;
        let must_leave = yielding || self.retiring || !spool.nodes.contains(&own.node());
        let candidate_count = if must_leave { spool.nodes.len() } else { 1 };
        let is_caught_up = |copy: &Progress| copy.retired_at.is_none() && copy.confirmed >= self.caught_up_lsn;
        let candidates = spool.nodes.iter().take(candidate_count);
        candidates
            .filter(|node| peers.may_take_over(own.node(), **node, now))
            .filter_map(|node| peers.replica(*node, partition))
            .filter(|report| !report.corrupt && self.copies.get(&report.id).is_some_and(is_caught_up))
            .map(|report| report.id)
            .min_by_key(|id| peers.fitness(id.node()))
    }

    pub fn heartbeat(&mut self, log: &Log) {
        self.caught_up_lsn = self.last_lsn_at_heartbeat;
        self.last_lsn_at_heartbeat = log.last().lsn;
        for copy in self.copies.values_mut() {
            copy.heartbeat_due = copy.live;
        }
    }

    /// Takes a replica's response, and returns a notice if it needs a snapshot.
    pub fn take_response(&mut self, log: &Log, from: ReplicaId, round: u64, body: &Body) -> Option<Body> {
        let copy = self.copies.get_mut(&from)?;
        match *body {
            Body::Confirm(lsn) if lsn <= log.last().lsn => {
                copy.confirmed = copy.confirmed.max(lsn);
                copy.in_flight.retain(|end| *end > lsn);
                copy.sent = if copy.streaming { copy.sent.max(lsn) } else { lsn };
                copy.streaming = true;
                copy.may_read_archive = true;
            }
            Body::Reject(lsn) if round == copy.round => {
                copy.round += 1;
                copy.streaming = false;
                copy.sent = lsn.min(log.last().lsn);
                copy.in_flight.clear();
                let is_retained = log.epoch(copy.sent).is_some();
                copy.heartbeat_due = is_retained;
                if !is_retained {
                    let (compacted_lsn, _) = log.archive.base();
                    return Some(Body::Compacted(compacted_lsn));
                }
            }
            _ => {}
        }
        None
    }

    pub fn has_messages(&self, log: &Log) -> bool {
        self.copies.values().any(|copy| copy.heartbeat_due || copy.may_send(log))
    }

    pub fn send(&mut self, log: &Log, epoch: u64, out: &mut Vec<(ReplicaId, Message)>) {
        for (id, copy) in &mut self.copies {
            while copy.heartbeat_due || copy.may_send(log) {
                copy.heartbeat_due = false;
                let previous = match log.epoch(copy.sent) {
                    Some(epoch) => EntryId { epoch, lsn: copy.sent },
                    None => {
                        // The entry was compacted. Probe from the end of the log.
                        copy.streaming = false;
                        log.last()
                    }
                };
                let records = if copy.may_send(log) { copy.take_records(log) } else { Vec::new() };
                let append = Append {
                    inherited: self.inherited,
                    lossy_epoch: self.lossy_epoch,
                    previous,
                    commit: self.commit,
                    records,
                };
                out.push((*id, Message { epoch, round: copy.round, body: Body::Append(append) }));
            }
        }
    }

    /// Raises the commit position as far as the confirmations allow.
    pub fn advance_commit(&mut self, log: &Log) {
        self.commit = self.commit.max(self.quorum_lsn(log));
        assert!(self.commit <= log.durable, "a committed entry is durable on the primary");
        assert!(
            self.commit == 0 || self.commit > self.inherited.lsn,
            "inherited entries commit with the epoch's first"
        );
    }

    /// The last LSN of this epoch that is durable here and on `numSync` non-retiring replicas; 0 if there is none.
    pub fn quorum_lsn(&self, log: &Log) -> u64 {
        let confirmations = || self.copies.values().filter(|copy| copy.retired_at.is_none()).map(|copy| copy.confirmed);
        let has_quorum = |lsn: &u64| confirmations().filter(|confirmed| confirmed >= lsn).count() >= self.sync;
        let candidates = confirmations().filter(|lsn| *lsn < log.durable).chain([log.durable]);
        candidates.filter(|lsn| *lsn > self.inherited.lsn).filter(has_quorum).max().unwrap_or(0)
    }

    /// The LSN that each other replica has confirmed.
    pub fn confirmed(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        self.copies.iter().map(|(id, copy)| (*id, copy.confirmed))
    }

    /// The retiring replicas on which no acknowledged write depends.
    pub fn dispensable(&self, log: &Log) -> Vec<ReplicaId> {
        if self.retiring {
            return Vec::new();
        }
        let is_covered = |copy: &Progress| copy.retired_at.is_some_and(|lsn| self.quorum_lsn(log) >= lsn);
        self.copies.iter().filter(|(_, copy)| is_covered(copy)).map(|(id, _)| *id).collect()
    }

    /// The successor, once it holds the whole log and every write has its response.
    pub fn ready_successor(&self, log: &Log) -> Option<ReplicaId> {
        let successor = self.successor?;
        let has_whole_log = self.copies.get(&successor)?.confirmed == log.applied.lsn;
        (log.entries.is_empty() && has_whole_log).then_some(successor)
    }

    /// Rounds only tell responses apart, so the model checker restarts them when no message is in flight.
    #[cfg(test)]
    pub fn restart_rounds(&mut self) {
        for copy in self.copies.values_mut() {
            copy.round = 0;
        }
    }
}
