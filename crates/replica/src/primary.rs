//! The primary of one epoch: streams its log, counts confirmations, and hands over.

use crate::log::Log;
use crate::message::{Append, Body, Message, Point, Record};
use highwater_cluster::{Peers, ReplicaId, Spool};
use std::collections::{BTreeMap, VecDeque};

/// A message takes no further entry once it has this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;

/// Unconfirmed messages for each copy.
const IN_FLIGHT_MAX: usize = 32;

/// How long a handover may stop writes, and how soon after its start the next one may begin.
const HANDOVER_MS_MAX: u64 = 2_000;
const HANDOVER_RETRY_MS: u64 = 10_000;

/// The same pause for a primary that is impaired or shutting down.
const YIELD_RETRY_MS: u64 = 3_000;

/// What a copy is told by its node.
#[derive(Clone, Copy)]
pub struct Directive<'a> {
    /// The spool, as this node's control replica has it.
    pub spool: &'a Spool,
    /// The spool's partition number.
    pub partition: u32,
    /// All nodes.
    pub peers: &'a Peers,
    /// The ID of this process.
    pub process: u64,
    /// When this node's lease ends.
    pub lease_end: u64,
    /// Whether this copy should stop being the primary.
    pub yielding: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

#[derive(Default)]
struct Progress {
    sent: u64,
    confirmed: u64,
    round: u64,
    /// Whether the copy has accepted this round. Until then it gets empty appends only.
    streaming: bool,
    in_flight: VecDeque<u64>,
    /// Each response allows one read of the archive, so that a copy paces its own catch-up.
    may_read: bool,
    heartbeat_due: bool,
    live: bool,
    /// For a retiring copy: the last LSN that its confirmations can have counted for.
    retired_at: Option<u64>,
}

impl Progress {
    fn may_send(&self, log: &Log) -> bool {
        let readable = self.may_read || self.sent >= log.applied.1;
        self.live && self.streaming && self.sent < log.last().1 && self.in_flight.len() < IN_FLIGHT_MAX && readable
    }
}

#[derive(Default)]
pub(crate) struct Primary {
    pub inherited: Point,
    /// The last committed LSN; 0 until the epoch's first entry is committed.
    pub commit: u64,
    pub lease_end: u64,
    pub hold_end: u64,
    sync: usize,
    lossy_epoch: u64,
    copies: BTreeMap<ReplicaId, Progress>,
    retiring: bool,
    /// The last LSN at the last two heartbeats, the older first.
    recent: [u64; 2],
    pub successor: Option<ReplicaId>,
    handover_at: Option<u64>,
}

impl Primary {
    pub fn new(inherited: Point, hold_end: u64) -> Self {
        Self { inherited, hold_end, recent: [inherited.1 + 1; 2], ..Self::default() }
    }

    pub fn direct(&mut self, own: ReplicaId, log: &Log, directive: &Directive<'_>) {
        let Directive { spool, partition, peers, yielding, now, .. } = *directive;
        (self.sync, self.retiring) = (spool.sync, spool.retiring.contains(&own));
        self.lease_end = if spool.replicas == 1 { u64::MAX } else { self.lease_end.max(directive.lease_end) };
        self.lossy_epoch = spool.history.iter().rfind(|past| past.possible_loss).map_or(0, |past| past.epoch);
        self.copies.retain(|id, _| spool.copies.contains(id));
        for id in spool.copies.iter().filter(|id| **id != own) {
            let (copy, live) = (self.copies.entry(*id).or_default(), peers.live(*id, partition).is_some());
            copy.heartbeat_due = live && (copy.heartbeat_due || !copy.live);
            copy.retired_at = spool.retiring.contains(id).then(|| copy.retired_at.unwrap_or(log.last().1));
            copy.live = live;
        }

        let since = self.handover_at.map_or(u64::MAX, |at| now - at);
        self.successor.take_if(|_| since > HANDOVER_MS_MAX);
        let leaves = yielding || self.retiring || !spool.nodes.contains(&own.node());
        let nodes = spool.nodes.iter().take(if leaves { usize::MAX } else { 1 });
        let nodes = nodes.filter(|node| peers.may_take_over(own.node(), **node, now));
        let others = nodes.filter_map(|node| peers.replica(*node, partition)).filter(|copy| !copy.corrupt);
        let able = |copy: &Progress| copy.retired_at.is_none() && copy.confirmed >= self.recent[0];
        let others = others.filter(|other| self.copies.get(&other.id).is_some_and(able));
        let retry_ms = if yielding { YIELD_RETRY_MS } else { HANDOVER_RETRY_MS };
        if since > retry_ms
            && let Some(next) = others.min_by_key(|other| peers.fitness(other.id.node()))
        {
            (self.successor, self.handover_at) = (Some(next.id), Some(now));
        }
    }

    pub fn heartbeat(&mut self, log: &Log) {
        self.recent = [self.recent[1], log.last().1];
        self.copies.values_mut().for_each(|copy| copy.heartbeat_due = copy.live);
    }

    /// Takes a copy's response, and returns a notice if it needs a snapshot.
    pub fn response(&mut self, log: &Log, from: ReplicaId, round: u64, body: &Body) -> Option<Body> {
        let copy = self.copies.get_mut(&from)?;
        match *body {
            Body::Confirm(lsn) if lsn <= log.last().1 => {
                copy.confirmed = copy.confirmed.max(lsn);
                copy.in_flight.retain(|end| *end > lsn);
                copy.sent = if copy.streaming { copy.sent.max(lsn) } else { lsn };
                (copy.streaming, copy.may_read) = (true, true);
            }
            Body::Reject(lsn) if round == copy.round => {
                (copy.round, copy.streaming, copy.sent) = (round + 1, false, lsn.min(log.last().1));
                copy.in_flight.clear();
                copy.heartbeat_due = log.epoch(copy.sent).is_some();
                return (!copy.heartbeat_due).then(|| Body::Compacted(log.archive.base().0));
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
            while std::mem::take(&mut copy.heartbeat_due) || copy.may_send(log) {
                let previous = log.epoch(copy.sent).map(|epoch| (epoch, copy.sent));
                copy.streaming &= previous.is_some();
                let (mut records, mut bytes) = (Vec::new(), 0);
                if copy.may_send(log) {
                    copy.may_read &= copy.sent >= log.applied.1;
                    while bytes < MESSAGE_BYTES
                        && let Some(entry) = log.entry(copy.sent + 1)
                    {
                        (bytes, copy.sent) = (bytes + entry.record.len(), entry.index);
                        records.push(Record(entry.record));
                    }
                    copy.in_flight.push_back(copy.sent);
                }
                let previous = previous.unwrap_or(log.last());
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

    /// The last LSN of this epoch that is durable here and on `numSync` copies that stay; 0 if there is none.
    pub fn quorum(&self, log: &Log) -> u64 {
        let counted = || self.copies.values().filter(|copy| copy.retired_at.is_none()).map(|copy| copy.confirmed);
        let enough = |lsn: &u64| *lsn > self.inherited.1 && counted().filter(|other| other >= lsn).count() >= self.sync;
        counted().filter(|lsn| *lsn < log.durable).chain([log.durable]).filter(enough).max().unwrap_or(0)
    }

    /// The LSN that each other copy has confirmed.
    pub fn confirmed(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        self.copies.iter().map(|(id, copy)| (*id, copy.confirmed))
    }

    pub fn dispensable(&self, log: &Log) -> Vec<ReplicaId> {
        let covered = |copy: &Progress| !self.retiring && copy.retired_at.is_some_and(|lsn| self.quorum(log) >= lsn);
        self.copies.iter().filter(|(_, copy)| covered(copy)).map(|(id, _)| *id).collect()
    }

    /// The successor, once it holds the whole log and every write has its response.
    pub fn ready_successor(&self, log: &Log) -> Option<ReplicaId> {
        self.successor.filter(|id| {
            log.entries.is_empty() && self.copies.get(id).is_some_and(|copy| copy.confirmed == log.applied.1)
        })
    }
}
