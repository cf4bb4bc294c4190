//! One copy of one spool, in either role.

use crate::follower::Follower;
use crate::log::Log;
use crate::message::{Body, Message};
use crate::primary::{Directive, Primary};
use highwater_base::NodeId;
use highwater_base::planted::{Bug, active};
use highwater_cluster::{ReplicaId, ReplicaReport};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_consensus::{
    Archive, Base, Batch, ConfState, Entry, EntryKind, HardState, ReadConfirmed, Ready, RecoveredLog, Role, Standing,
};
use std::collections::VecDeque;
use std::sync::Arc;

const HEARTBEAT_TICKS: u64 = 3;

/// One copy of one spool. Its host drives it as it drives a Raft replica.
pub struct SpoolCopy {
    id: ReplicaId,
    log: Log,
    promised: u64,
    /// The promise in the latest batch.
    promised_handed: u64,
    batch_latest: u64,
    /// The last entry handed out to be applied.
    delivered: u64,
    follower: Follower,
    primary: Option<Primary>,
    /// The primary of the promised epoch, once known.
    leader: Option<ReplicaId>,
    /// The copy that this one was ready to hand over to when it was sealed.
    successor: Option<ReplicaId>,
    replicas: usize,
    copies: Vec<ReplicaId>,
    /// Proposals that have a waiting caller.
    proposals: VecDeque<u64>,
    ready: Ready,
    outbox: Vec<(ReplicaId, Message)>,
    /// Responses that wait for the batch with this number.
    held: VecDeque<(u64, ReplicaId, Message)>,
    now: u64,
    ticks: u64,
}

impl SpoolCopy {
    /// A copy as it was found on disk. It follows until the control group elects this process.
    #[must_use]
    pub fn open(id: ReplicaId, log: RecoveredLog, archive: Arc<dyn Archive>) -> Self {
        let (last, (base, entries)) = (log.last(), log.into_parts());
        let (applied, promised) = ((base.term, base.index), base.hard_state.term);
        Self {
            id,
            log: Log {
                applied,
                entries,
                archive,
                visible: base.index,
                handed: last,
                durable: last,
                batches: VecDeque::new(),
            },
            promised,
            promised_handed: promised,
            batch_latest: 0,
            delivered: base.index,
            follower: Follower::default(),
            primary: None,
            leader: None,
            successor: None,
            replicas: 1,
            copies: Vec::new(),
            proposals: VecDeque::new(),
            ready: Ready::default(),
            outbox: Vec::new(),
            held: VecDeque::new(),
            now: 0,
            ticks: 0,
        }
    }

    /// Follows the control group: seals for a new epoch, or takes over as its primary.
    pub fn direct(&mut self, directive: &Directive<'_>) {
        let spool = directive.spool;
        self.replicas = spool.replicas;
        self.copies.clone_from(&spool.copies);
        self.promise(spool.epoch);
        if let Some(elected) = spool.elected().filter(|elected| elected.epoch == self.promised) {
            (self.leader, self.successor) = (Some(elected.primary), None);
            let chosen =
                elected.primary == self.id && (elected.process == directive.process || active(Bug::ResumeEpoch));
            if chosen && self.primary.is_none() {
                // Everything inherited is visible at once, so that receives go on while confirmations are missing.
                self.log.visible = self.log.last().1;
                self.primary = Some(Primary::new(self.log.last(), directive.now + elected.hold_ms));
                self.append(EntryKind::Noop, vec![0; ENTRY_HEADER_BYTES]);
            }
        }
        if let Some(primary) = &mut self.primary {
            primary.direct(self.id, &self.log, directive);
        }
        self.set_time(directive.now);
    }

    fn promise(&mut self, epoch: u64) {
        if epoch > self.promised {
            self.successor = self.primary.take().and_then(|primary| primary.ready_successor(&self.log));
            (self.promised, self.follower, self.leader) = (epoch, Follower::default(), None);
            self.ready.proposals_lost.extend(self.proposals.drain(..));
        }
    }

    /// Sets the monotonic time. Without a lease, waiting writes become unconfirmed.
    pub fn set_time(&mut self, now: u64) {
        self.now = now;
        if self.leased().is_none() {
            self.ready.proposals_lost.extend(self.proposals.drain(..));
        }
    }

    fn leased(&self) -> Option<&Primary> {
        self.primary.as_ref().filter(|primary| self.now < primary.lease_end)
    }

    /// The epoch in which this copy takes requests, if it does.
    #[must_use]
    pub fn serving_epoch(&self) -> Option<u64> {
        self.leased().filter(|primary| self.log.applied.1 >= primary.inherited.1).map(|_| self.promised)
    }

    /// The monotonic time from which no earlier primary hands out messages.
    #[must_use]
    pub fn exclusive_from(&self) -> u64 {
        self.primary.as_ref().map_or(0, |primary| primary.hold_end)
    }

    /// Proposes a record that begins with room for the entry header. Returns its LSN.
    pub fn propose(&mut self, record: Vec<u8>) -> Option<u64> {
        self.leased().filter(|primary| primary.successor.is_none())?;
        let lsn = self.append(EntryKind::Command, record);
        self.proposals.push_back(lsn);
        Some(lsn)
    }

    fn append(&mut self, kind: EntryKind, mut record: Vec<u8>) -> u64 {
        let (term, index) = (self.promised, self.log.last().1 + 1);
        record[..ENTRY_HEADER_BYTES].copy_from_slice(&Entry::record(kind, term, &[]));
        self.log.put(Entry { index, term, kind, record: record.into() });
        index
    }

    /// Confirms a read by the lease.
    pub fn read_index(&mut self, context: u64) -> bool {
        let read = self.serving_epoch().map(|_| ReadConfirmed { context, index: self.log.applied.1 });
        self.ready.reads.extend(read);
        read.is_some()
    }

    /// Lets a tenth of a second pass.
    pub fn tick(&mut self) {
        self.ticks += 1;
        if let Some(primary) = self.primary.as_mut().filter(|_| self.ticks.is_multiple_of(HEARTBEAT_TICKS)) {
            primary.heartbeat(&self.log);
        }
    }

    /// Takes a message of another copy.
    pub fn step(&mut self, from: ReplicaId, Message { epoch, round, body }: Message) {
        if epoch < self.promised && !active(Bug::SealIgnored) {
            return;
        }
        self.promise(epoch);
        match (&mut self.primary, body) {
            (Some(primary), body) => {
                let notice = primary.response(&self.log, from, round, &body);
                self.outbox.extend(notice.map(|body| (from, Message { epoch, round, body })));
            }
            (None, Body::Append(append)) => {
                let response = self.follower.append(&mut self.log, epoch, append);
                let batch = self.batch_latest + u64::from(self.has_batch());
                // A later response replaces one that waits for the same batch.
                self.held.pop_back_if(|(number, _, held)| {
                    *number == batch && held.round <= round && matches!(response, Some(Body::Confirm(_)))
                });
                self.held.extend(response.map(|body| (batch, from, Message { epoch, round, body })));
                self.held.drain(..self.held.len().saturating_sub(1_024));
            }
            (None, Body::Compacted(lsn)) => self.follower.compacted(lsn),
            (None, Body::Confirm(_) | Body::Reject(_)) => {}
        }
    }

    fn has_batch(&self) -> bool {
        self.promised != self.promised_handed || self.log.handed < self.log.last().1
    }

    /// Whether [`Self::ready`] has anything.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let (log, ready) = (&self.log, &self.ready);
        self.has_batch()
            || self.delivered < log.visible.min(log.durable)
            || !(ready.proposals_lost.is_empty() && ready.reads.is_empty())
            || self
                .primary
                .as_ref()
                .is_some_and(|primary| primary.quorum(log) > primary.commit || primary.has_messages(log))
    }

    /// What to store and to apply. Messages come from [`Self::take_messages`].
    pub fn ready(&mut self) -> Ready {
        let (mut ready, has_batch, log) = (std::mem::take(&mut self.ready), self.has_batch(), &mut self.log);
        if let Some(primary) = &mut self.primary {
            primary.commit = primary.commit.max(primary.quorum(log));
            log.visible = log.visible.max(primary.commit);
            primary.send(log, self.promised, &mut self.outbox);
        }
        if has_batch {
            (self.batch_latest, self.promised_handed) = (self.batch_latest + 1, self.promised);
            let hard_state = Some(HardState { term: self.promised, vote: 0, commit: log.visible.min(log.handed) });
            ready.batch =
                Some(Batch { number: self.batch_latest, hard_state, entries: log.slice(log.handed, log.last().1) });
            log.handed = log.last().1;
            log.batches.push_back((self.batch_latest, log.handed));
        }
        ready.committed = log.slice(self.delivered, log.visible.min(log.durable));
        self.delivered += ready.committed.len() as u64;
        while self.proposals.pop_front_if(|lsn| *lsn <= self.delivered).is_some() {}
        ready
    }

    /// The messages that may leave.
    pub fn take_messages(&mut self) -> Vec<(ReplicaId, Message)> {
        let durable = self.log.batches.front().map_or(self.batch_latest, |(number, _)| number - 1);
        while let Some((_, to, message)) = self.held.pop_front_if(|(number, ..)| *number <= durable) {
            self.outbox.push((to, message));
        }
        std::mem::take(&mut self.outbox)
    }

    /// Notes that a batch, and every one before it, is durable.
    pub fn persisted(&mut self, batch: u64) {
        while let Some((_, end)) = self.log.batches.pop_front_if(|(number, _)| *number <= batch) {
            self.log.durable = end;
        }
    }

    /// Notes that the host has applied, and archived, every entry up to `lsn`.
    pub fn applied(&mut self, lsn: u64) {
        while let Some(entry) = self.log.entries.pop_front_if(|entry| entry.index <= lsn) {
            self.log.applied = (entry.term, entry.index);
        }
    }

    /// Its role and positions.
    #[must_use]
    pub fn standing(&self) -> Standing {
        let (log, role) = (&self.log, if self.primary.is_some() { Role::Leader } else { Role::Follower });
        let leader = self.leader.map(|id| NodeId(id.0));
        Standing { role, leader, term: self.promised, commit: log.visible, applied: log.applied.1, last: log.last().1 }
    }

    /// How many copies are known to hold an applied entry, and `numReplicas`.
    #[must_use]
    pub fn holders(&self, lsn: u64) -> (usize, usize) {
        (
            self.primary
                .as_ref()
                .map_or(1, |primary| 1 + primary.confirmed().filter(|(_, confirmed)| *confirmed >= lsn).count())
                .min(self.replicas),
            self.replicas,
        )
    }

    /// What an election waits for: its seal, or the copy that it is ready to hand over to.
    #[must_use]
    pub fn ballot(&self) -> (Option<(u64, u64)>, Option<ReplicaId>) {
        let sealed = self.leader.is_none() && !self.has_batch() && self.log.batches.is_empty();
        let successor = self.primary.as_ref().map_or(self.successor, |primary| primary.ready_successor(&self.log));
        (sealed.then(|| self.log.last()), successor)
    }

    /// Its part of the node's report.
    #[must_use]
    pub fn report(&self) -> ReplicaReport {
        let (sealed, successor) = self.ballot();
        ReplicaReport {
            id: self.id,
            term: self.promised,
            leads: self.primary.is_some(),
            commit: self.log.visible,
            // What a diverged copy has applied is not the primary's log.
            applied: if self.needs_snapshot() { 0 } else { self.log.applied.1 },
            voters: self.copies.clone(),
            confirmed: self.primary.iter().flat_map(Primary::confirmed).collect(),
            sealed,
            successor,
            dispensable: self.primary.as_ref().map(|primary| primary.dispensable(&self.log)).unwrap_or_default(),
            ..ReplicaReport::default()
        }
    }

    /// What a checkpoint at the last applied entry stores. Members are the control group's business.
    #[must_use]
    pub fn base(&self) -> Base {
        let (term, index) = self.log.applied;
        let hard_state = HardState { term: self.promised, vote: 0, commit: index };
        Base { index, term, hard_state, conf_state: ConfState::lone(NodeId(self.id.0)) }
    }

    /// The entries that were handed out for storage and are not applied.
    #[must_use]
    pub fn unapplied(&self) -> Vec<Entry> {
        self.log.slice(self.log.applied.1, self.log.handed)
    }

    /// Whether the primary cannot bring this copy up to date from its log.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.follower.needs_snapshot()
    }

    /// Whether this copy may hold acknowledged writes that the primary lacks.
    #[must_use]
    pub fn holds_lost_writes(&self) -> bool {
        self.follower.holds_lost_writes
    }

    /// Whether a snapshot is of the current primary's log, and holds every acknowledged write that this copy confirmed.
    #[must_use]
    pub fn accepts_snapshot(&self, epoch: u64, lsn: u64) -> bool {
        let last = self.log.last();
        let current = epoch == self.promised || self.follower.inherited == Some((epoch, lsn));
        self.needs_snapshot() && current && (last.0 < self.promised || last.1 <= lsn)
    }
}
