//! The replication state machine of one replica of a spool's queue log, as its primary or as a follower.
//!
//! The control group starts a new *epoch* for each election. A replica then *seals*: it durably promises to reject
//! messages of older epochs, which fences the old primary. The new primary *inherits* the entries that earlier epochs
//! left in its log. See `docs/internals/spools.md`.

mod invariants;

use crate::follower::Follower;
use crate::log::{Log, PendingBatch};
use crate::message::{Append, Body, EntryId, Message};
use crate::primary::{Directive, Primary};
use highwater_base::NodeId;
use highwater_base::planted::{Bug, active};
use highwater_cluster::spool::LogEnd;
use highwater_cluster::{ReplicaId, ReplicaReport};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_consensus::{
    Archive, Base, Batch, ConfState, Entry, EntryKind, HardState, RaftStatus, ReadConfirmed, Ready, RecoveredLog, Role,
};
use std::collections::VecDeque;
use std::sync::Arc;

const HEARTBEAT_TICKS: u64 = 3;

/// The most responses that wait for a sync. Older ones are dropped; the primary repeats what they would have confirmed.
const HELD_RESPONSES_MAX: usize = 1_024;

/// A response that may be sent once a batch is durable.
#[derive(Clone)]
struct HeldResponse {
    batch: u64,
    to: ReplicaId,
    message: Message,
}

/// One replica of one spool. The node drives it in the same way as a Raft replica.
pub struct SpoolCopy {
    id: ReplicaId,
    log: Log,
    /// The epoch below which it rejects all messages.
    promised: u64,
    /// The promise in the latest batch.
    promised_submitted: u64,
    batch_latest: u64,
    /// The last entry handed out to be applied.
    delivered: u64,
    follower: Follower,
    primary: Option<Primary>,
    /// The primary of the promised epoch, once known.
    leader: Option<ReplicaId>,
    /// The replica that this one was ready to hand over to when it was sealed.
    successor: Option<ReplicaId>,
    replicas: usize,
    copies: Vec<ReplicaId>,
    /// Proposals that have a waiting caller.
    proposals: VecDeque<u64>,
    ready: Ready,
    outbox: Vec<(ReplicaId, Message)>,
    held: VecDeque<HeldResponse>,
    now: u64,
    ticks: u64,
}

impl SpoolCopy {
    /// Opens a replica from its recovered log. It is a follower until the control group elects this process.
    #[must_use]
    pub fn open(id: ReplicaId, log: RecoveredLog, archive: Arc<dyn Archive>) -> Self {
        let last = log.last();
        let (base, entries) = log.into_parts();
        let promised = base.hard_state.term;
        Self {
            id,
            log: Log {
                applied: EntryId { epoch: base.term, lsn: base.index },
                entries,
                archive,
                visible: base.index,
                commit: base.hard_state.commit.min(base.index),
                submitted: last,
                durable: last,
                pending_batches: VecDeque::new(),
            },
            promised,
            promised_submitted: promised,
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

    /// Applies the control group's decisions: seals for a new epoch, or takes over as its primary.
    pub fn direct(&mut self, directive: &Directive<'_>) {
        let spool = directive.spool;
        self.replicas = spool.replicas;
        self.copies.clone_from(&spool.copies);
        self.promise(spool.epoch);
        if let Some(elected) = spool.elected().filter(|elected| elected.epoch == self.promised) {
            self.leader = Some(elected.primary);
            self.successor = None;
            let EntryId { epoch, lsn } = self.log.last();
            let end = LogEnd { epoch, lsn, commit: self.log.commit };
            self.follower.is_tail_dropped = Some(spool.may_lack_writes_of(end));
            let same_process = elected.process == directive.process || active(Bug::ResumeEpoch);
            if elected.primary == self.id && same_process && self.primary.is_none() {
                self.become_primary(directive.now + elected.hold_ms);
            }
        }
        if let Some(primary) = &mut self.primary {
            primary.direct(self.id, &self.log, directive);
            let mut reports =
                directive.peers.up().filter_map(|(_, peer)| peer.report.replicas.get(&directive.partition));
            primary.superseded |= reports.any(|other| other.term > self.promised);
        }
        self.set_time(directive.now);
    }

    fn become_primary(&mut self, hold_end: u64) {
        let inherited = self.log.last();
        assert!(inherited.epoch <= self.promised, "a log holds no entry of an epoch above its promise");
        // Everything inherited is visible at once, so that receives go on while confirmations are missing.
        self.log.visible = inherited.lsn;
        self.primary = Some(Primary::new(inherited, hold_end));
        self.append(EntryKind::Noop, vec![0; ENTRY_HEADER_BYTES]);
    }

    /// Moves to a newer epoch, giving up any role in the old one. The promised epoch never decreases.
    fn promise(&mut self, epoch: u64) {
        if epoch <= self.promised {
            return;
        }
        self.successor = self.primary.as_ref().and_then(|primary| primary.ready_successor(&self.log));
        self.primary = None;
        self.promised = epoch;
        self.follower = Follower::default();
        self.leader = None;
        self.abandon_proposals();
    }

    fn abandon_proposals(&mut self) {
        self.ready.proposals_lost.extend(std::mem::take(&mut self.proposals));
    }

    /// Sets the monotonic time. Without a lease, waiting writes become unconfirmed.
    pub fn set_time(&mut self, now: u64) {
        self.now = now;
        if self.leased().is_none() {
            self.abandon_proposals();
        }
    }

    fn leased(&self) -> Option<&Primary> {
        self.primary.as_ref().filter(|primary| primary.has_lease(self.now))
    }

    /// The epoch in which this replica takes requests, if it does.
    #[must_use]
    pub fn serving_epoch(&self) -> Option<u64> {
        let has_applied_inherited = self.log.applied.lsn >= self.leased()?.inherited.lsn;
        has_applied_inherited.then_some(self.promised)
    }

    /// The epoch of which this replica is the primary, with or without a lease, until it learns of a later one.
    #[must_use]
    pub fn last_known_epoch(&self) -> Option<u64> {
        let primary = self.primary.as_ref()?;
        (!primary.superseded).then_some(self.promised)
    }

    /// The monotonic time from which no earlier primary hands out messages.
    #[must_use]
    pub fn exclusive_from(&self) -> u64 {
        self.primary.as_ref().map_or(0, |primary| primary.hold_end)
    }

    /// Proposes a record that begins with room for the entry header. Returns its LSN.
    pub fn propose(&mut self, record: Vec<u8>) -> Option<u64> {
        let is_handing_over = self.leased()?.successor.is_some();
        if is_handing_over {
            return None;
        }
        let lsn = self.append(EntryKind::Command, record);
        self.proposals.push_back(lsn);
        Some(lsn)
    }

    fn append(&mut self, kind: EntryKind, mut record: Vec<u8>) -> u64 {
        let term = self.promised;
        let index = self.log.last().lsn + 1;
        record[..ENTRY_HEADER_BYTES].copy_from_slice(&Entry::header(kind, term));
        self.log.put(Entry { index, term, kind, record: record.into() });
        index
    }

    /// Confirms a read by the lease.
    pub fn read_index(&mut self, context: u64) -> bool {
        if self.serving_epoch().is_none() {
            return false;
        }
        self.ready.reads.push(ReadConfirmed { context, index: self.log.applied.lsn });
        true
    }

    /// Lets a tenth of a second pass.
    pub fn tick(&mut self) {
        self.tick_in_phase(self.ticks + 1);
    }

    /// As [`Self::tick`]. Replicas that are given the same count send their heartbeats together.
    pub fn tick_in_phase(&mut self, ticks: u64) {
        self.ticks = ticks;
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS)
            && let Some(primary) = &mut self.primary
        {
            primary.heartbeat(&self.log);
        }
    }

    /// Takes a message of another replica.
    pub fn step(&mut self, from: ReplicaId, Message { epoch, round, body }: Message) {
        if epoch < self.promised && !active(Bug::SealIgnored) {
            return;
        }
        self.promise(epoch);
        match (&mut self.primary, body) {
            (Some(primary), body) => {
                if let Some(body) = primary.take_response(&self.log, from, round, &body) {
                    self.outbox.push((from, Message { epoch, round, body }));
                }
            }
            (None, Body::Append(append)) => self.take_append(from, epoch, round, append),
            (None, Body::Compacted(lsn)) => self.follower.note_compacted(&mut self.log, lsn),
            (None, Body::Confirm(_) | Body::Reject(_)) => {}
        }
    }

    fn take_append(&mut self, from: ReplicaId, epoch: u64, round: u64, append: Append) {
        let Some(body) = self.follower.append(&mut self.log, epoch, append) else { return };
        let batch = if self.has_batch() { self.batch_latest + 1 } else { self.batch_latest };
        if matches!(body, Body::Confirm(_)) {
            // A confirmation replaces an earlier response that waits for the same batch.
            self.held.pop_back_if(|held| held.batch == batch && held.message.round <= round);
        }
        self.held.push_back(HeldResponse { batch, to: from, message: Message { epoch, round, body } });
        if self.held.len() > HELD_RESPONSES_MAX {
            self.held.pop_front();
        }
    }

    fn has_batch(&self) -> bool {
        self.promised != self.promised_submitted || self.log.submitted < self.log.last().lsn
    }

    /// The last LSN that may be applied.
    fn applicable_lsn(&self) -> u64 {
        self.log.visible.min(self.log.durable)
    }

    /// Whether [`Self::ready`] has anything.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let has_work =
            |primary: &Primary| primary.quorum_lsn(&self.log) > primary.commit || primary.has_messages(&self.log);
        self.has_batch()
            || self.delivered < self.applicable_lsn()
            || !self.ready.proposals_lost.is_empty()
            || !self.ready.reads.is_empty()
            || self.primary.as_ref().is_some_and(has_work)
    }

    /// What to store and to apply. Messages come from [`Self::take_messages`].
    pub fn ready(&mut self) -> Ready {
        let mut ready = std::mem::take(&mut self.ready);
        if let Some(primary) = &mut self.primary {
            primary.advance_commit(&self.log);
            self.log.commit_to(primary.commit);
            primary.send(&self.log, self.promised, &mut self.outbox);
        }
        assert!(self.log.visible <= self.log.last().lsn, "the commit position is within the log");
        if self.has_batch() {
            ready.batch = Some(self.take_batch());
        }
        ready.committed = self.log.slice(self.delivered, self.applicable_lsn());
        self.delivered += ready.committed.len() as u64;
        while self.proposals.front().is_some_and(|lsn| *lsn <= self.delivered) {
            self.proposals.pop_front();
        }
        ready
    }

    fn take_batch(&mut self) -> Batch {
        let log = &mut self.log;
        let last_lsn = log.last().lsn;
        // A crash may keep the hard state and lose the entries of its batch.
        let hard_state = HardState { term: self.promised, vote: 0, commit: log.commit.min(log.submitted) };
        let entries = log.slice(log.submitted, last_lsn);
        self.batch_latest += 1;
        self.promised_submitted = self.promised;
        log.submitted = last_lsn;
        log.pending_batches.push_back(PendingBatch { number: self.batch_latest, last_lsn });
        Batch { number: self.batch_latest, hard_state: Some(hard_state), entries }
    }

    /// Takes the messages that are ready to send.
    pub fn take_messages(&mut self) -> Vec<(ReplicaId, Message)> {
        let durable_batch = self.log.pending_batches.front().map_or(self.batch_latest, |batch| batch.number - 1);
        while let Some(held) = self.held.pop_front_if(|held| held.batch <= durable_batch) {
            if let Body::Confirm(lsn) = held.message.body {
                // A later epoch may have truncated the entry since.
                assert!(
                    lsn <= self.log.durable || held.message.epoch < self.promised,
                    "only durable entries are confirmed"
                );
            }
            self.outbox.push((held.to, held.message));
        }
        std::mem::take(&mut self.outbox)
    }

    /// Notes that a batch, and every one before it, is durable.
    pub fn persisted(&mut self, batch: u64) {
        while let Some(pending) = self.log.pending_batches.pop_front_if(|pending| pending.number <= batch) {
            assert!(pending.last_lsn <= self.log.submitted, "a truncated entry does not count as durable");
            self.log.durable = pending.last_lsn;
        }
    }

    /// Notes that the node has applied, and archived, every entry up to `lsn`.
    pub fn applied(&mut self, lsn: u64) {
        assert!(lsn <= self.delivered, "only committed entries are applied");
        assert!(lsn <= self.log.durable, "an entry leaves memory only once it is durable");
        while let Some(entry) = self.log.entries.pop_front_if(|entry| entry.index <= lsn) {
            self.log.applied = EntryId { epoch: entry.term, lsn: entry.index };
        }
    }

    /// Its role and positions.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        RaftStatus {
            role: if self.primary.is_some() { Role::Leader } else { Role::Follower },
            leader: self.leader.map(|id| NodeId(id.0)),
            term: self.promised,
            commit: self.log.visible,
            applied: self.log.applied.lsn,
            last: self.log.last().lsn,
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn standing(&self) -> RaftStatus {
        self.status()
    }

    /// How many replicas are known to hold an applied entry, and `numReplicas`.
    #[must_use]
    pub fn holders(&self, lsn: u64) -> (usize, usize) {
        let confirmations = self.primary.iter().flat_map(Primary::confirmed);
        let others = confirmations.filter(|(_, confirmed)| *confirmed >= lsn).count();
        ((1 + others).min(self.replicas), self.replicas)
    }

    /// This replica's input to an election: its last (epoch, LSN) once it has durably sealed, and the replica that it
    /// is ready to hand over to.
    #[must_use]
    pub fn ballot(&self) -> (Option<(u64, u64)>, Option<ReplicaId>) {
        let is_sealed = self.leader.is_none() && !self.has_batch() && self.log.pending_batches.is_empty();
        let last = self.log.last();
        let seal = is_sealed.then_some((last.epoch, last.lsn));
        let successor = match &self.primary {
            Some(primary) => primary.ready_successor(&self.log),
            None => self.successor,
        };
        (seal, successor)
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
            // What a diverged replica has applied is not the primary's log.
            applied: if self.needs_snapshot() { 0 } else { self.log.applied.lsn },
            voters: self.copies.clone(),
            confirmed: self.primary.iter().flat_map(Primary::confirmed).collect(),
            sealed,
            successor,
            dispensable: self.primary.as_ref().map(|primary| primary.dispensable(&self.log)).unwrap_or_default(),
            raised_sync: self.primary.as_ref().and_then(Primary::raised_sync),
            ..ReplicaReport::default()
        }
    }

    /// What a checkpoint at the last applied entry stores. The control group stores the members.
    #[must_use]
    pub fn base(&self) -> Base {
        let EntryId { epoch: term, lsn: index } = self.log.applied;
        let hard_state = HardState { term: self.promised, vote: 0, commit: self.log.commit.min(index) };
        Base { index, term, hard_state, conf_state: ConfState::lone(NodeId(self.id.0)) }
    }

    /// The entries that were submitted for storage and are not applied.
    #[must_use]
    pub fn unapplied(&self) -> Vec<Entry> {
        self.log.slice(self.log.applied.lsn, self.log.submitted)
    }

    /// Whether the primary cannot bring this replica up to date from its log.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.follower.needs_snapshot()
    }

    /// Whether this replica may hold acknowledged writes that the primary lacks.
    #[must_use]
    pub fn holds_lost_writes(&self) -> bool {
        self.follower.holds_lost_writes
    }

    /// Whether a snapshot is of the current primary's log, and holds every acknowledged write that this replica
    /// confirmed.
    #[must_use]
    pub fn accepts_snapshot(&self, epoch: u64, lsn: u64) -> bool {
        let last = self.log.last();
        let is_current = epoch == self.promised || self.follower.inherited == Some(EntryId { epoch, lsn });
        let covers_confirmed = last.epoch < self.promised || last.lsn <= lsn;
        self.needs_snapshot() && is_current && covers_confirmed
    }
}

#[cfg(test)]
mod tests;
