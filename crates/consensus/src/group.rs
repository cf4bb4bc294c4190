//! One replica of one Raft group.
//!
//! A `Group` does no I/O. Its caller, the driver, feeds it ticks, messages and proposals, and then does the work in
//! each `Ready`: it persists a batch, sends messages and applies committed entries.

mod cluster;
mod invariants;
mod window;

use crate::entry::{Base, ConfState, ENTRY_HEADER_BYTES, Entry, EntryKind, HardState};
use crate::log::{Archive, MemoryLog};
use crate::message::{Message, StepError};
use crate::recovery::{RecoveredLog, RecoveryError};
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_base::Random;
use highwater_base::planted::{Bug, active};
use highwater_base::random::SplitMix;
use raft::eraftpb::{self, MessageType};
use raft::{RawNode, StateRole};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use thiserror::Error;

/// Applied entries that a leader without an archive keeps in memory for a lagging follower.
const LAG_ENTRIES_MAX: u64 = 1_024;

/// A group's timeouts, in ticks.
#[derive(Debug, Clone, Copy)]
pub struct GroupOptions {
    /// The minimum election timeout. The actual one is randomized, up to twice as long.
    pub election_ticks_min: usize,
    /// Ticks between two heartbeats.
    pub heartbeat_ticks: usize,
}

impl Default for GroupOptions {
    /// An election after one to two seconds and a heartbeat every 300 ms, at a tick of 100 ms.
    fn default() -> Self {
        Self { election_ticks_min: 10, heartbeat_ticks: 3 }
    }
}

/// The request was rejected: this replica is not the leader, or has not yet committed an entry of its own term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this replica does not lead its group")]
pub struct NotLeader;

/// A replica's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Takes entries from a leader.
    Follower,
    /// Requests votes.
    Candidate,
    /// Appends entries.
    Leader,
}

/// A replica's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// Its role.
    pub role: Role,
    /// The leader, as far as it knows.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index that the driver has applied.
    pub applied: u64,
    /// The last entry of its log, stored or not.
    pub last: u64,
}

/// A confirmed read, which can be served once `index` is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadConfirmed {
    /// The context passed to [`Group::read_index`].
    pub context: u64,
    /// The state must have applied this entry.
    pub index: u64,
}

/// Work for the driver. Everything except `messages_persisted` may be done immediately.
#[derive(Debug, Default)]
pub struct Ready {
    /// State to persist, if any.
    pub batch: Option<Batch>,
    /// Entries to apply: committed, and stored here.
    pub committed: Vec<Entry>,
    /// Messages that may be sent before the batch is durable.
    pub messages: Vec<Message>,
    /// Messages to send only once the latest batch is durable: this one or, if there is none, the previous one.
    pub messages_persisted: Vec<Message>,
    /// Reads confirmed since the previous [`Ready`].
    pub reads: Vec<ReadConfirmed>,
    /// Contexts of reads that will never be confirmed.
    pub reads_lost: Vec<u64>,
    /// Indexes of proposals whose outcome is now unknown to this replica. They may still be committed.
    pub proposals_lost: Vec<u64>,
}

/// State to persist. Persist batches in order, and call [`Group::persisted`] once all of a batch is durable.
#[derive(Debug)]
pub struct Batch {
    /// The batch's sequence number.
    pub number: u64,
    /// Hard state. Store it before the entries: a crash may keep only a prefix, and the stored term must not be lower
    /// than the log's.
    pub hard_state: Option<HardState>,
    /// Entries to store; the first may replace a stored tail.
    pub entries: Vec<Entry>,
}

/// One replica of one Raft group.
pub struct Group {
    node: NodeId,
    raw: RawNode<MemoryLog>,
    seed: u64,
    election_ticks_min: usize,
    /// Proposals of this replica's own leadership that are not yet committed: index and term, oldest first.
    proposals: VecDeque<(u64, u64)>,
    reads_pending: BTreeSet<u64>,
    reads_lost: Vec<u64>,
    proposals_lost: Vec<u64>,
    /// The term in which this replica leads. Pending proposals and reads depend on it.
    leader_term: Option<u64>,
    /// The hard state of the latest [`Ready`] that had one, and whether it has yet to be returned.
    hard_state: HardState,
    hard_state_dirty: bool,
    /// Numbers of the batches that were returned to the caller and are not yet durable, oldest first.
    batches: VecDeque<u64>,
    /// The number of the latest batch, durable or not, empty or not.
    batch_latest: u64,
    /// The latest batch that changed the term or the vote.
    batch_vote: u64,
    /// Proposals not yet given to `raft`. They go together, as one message per follower.
    queued: Vec<eraftpb::Entry>,
    /// The leader's log begins after this index, which this replica does not have.
    snapshot_needed: Option<u64>,
    /// Committed entries from a membership change on. They are handed out once their commit index is durable.
    withheld: Vec<Entry>,
    /// The batch that stores that commit index.
    batch_membership: u64,
    /// The latest term and vote that were handed out for storage.
    vote_submitted: (u64, u64),
    /// The commit index when the members last changed. Other voters may have committed the entries up to it.
    commit_at_membership: u64,
    /// By follower.
    windows: BTreeMap<u64, window::Window>,
}

impl Group {
    /// Creates a replica from its recovered log. `random` seeds its election timeouts.
    ///
    /// Entries up to the log's base count as applied. The first [`Ready`]s deliver the rest.
    /// # Errors
    /// [`RecoveryError`] if the stored state is invalid.
    pub fn open(
        node: NodeId,
        log: RecoveredLog,
        options: GroupOptions,
        random: &mut dyn Random,
    ) -> Result<Self, RecoveryError> {
        Self::new(node, log.validate(Some(node))?, options, random)
    }

    /// As [`Self::open`], with an archive of applied entries. The replica need not be a member yet.
    /// # Errors
    /// As [`Self::open`].
    pub fn open_archived(
        node: NodeId,
        log: RecoveredLog,
        archive: Arc<dyn Archive>,
        random: &mut dyn Random,
    ) -> Result<Self, RecoveryError> {
        let mut group = Self::new(node, log.validate(None)?, GroupOptions::default(), random)?;
        group.raw.mut_store().archive = Some(archive);
        Ok(group)
    }

    fn new(
        node: NodeId,
        (base, entries): (Base, VecDeque<Entry>),
        options: GroupOptions,
        random: &mut dyn Random,
    ) -> Result<Self, RecoveryError> {
        let entries = entries.iter().map(Entry::to_raft).collect();
        let storage = MemoryLog::new((base.index, base.term), base.hard_state, base.conf_state, entries);
        let config = raft::Config {
            id: node.0,
            applied: base.index,
            election_tick: options.election_ticks_min,
            heartbeat_tick: options.heartbeat_ticks,
            max_size_per_msg: window::MESSAGE_BYTES as u64,
            max_inflight_msgs: window::MESSAGES_MAX,
            max_committed_size_per_ready: 16 << 20,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, storage, &logger)
            .map_err(|_| RecoveryError::Membership("the consensus library refuses it"))?;
        let mut group = Self {
            node,
            raw,
            seed: random.next_u64(),
            election_ticks_min: options.election_ticks_min,
            proposals: VecDeque::new(),
            reads_pending: BTreeSet::new(),
            reads_lost: Vec::new(),
            proposals_lost: Vec::new(),
            leader_term: None,
            hard_state: base.hard_state,
            hard_state_dirty: false,
            batches: VecDeque::new(),
            batch_latest: 0,
            batch_vote: 0,
            queued: Vec::new(),
            snapshot_needed: None,
            withheld: Vec::new(),
            batch_membership: 0,
            vote_submitted: (base.hard_state.term, base.hard_state.vote),
            commit_at_membership: 0,
            windows: BTreeMap::new(),
        };
        group.update_role_state();
        Ok(group)
    }

    /// Starts an election. A single voter becomes the leader at once; otherwise pre-vote runs first (Raft thesis 9.6).
    pub fn campaign(&mut self) {
        // The library fails only for a local message that arrived from the network, which this is not.
        let campaign = self.raw.campaign();
        debug_assert!(campaign.is_ok());
        self.update_role_state();
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        self.flush();
        self.raw.tick();
        self.update_role_state();
    }

    /// Processes a message from another replica.
    /// # Errors
    /// [`StepError`] if the message is invalid for this replica. The state is unchanged.
    pub fn step(&mut self, mut message: Message) -> Result<(), StepError> {
        self.flush();
        let notice = message.take_snapshot_notice();
        let log = &self.raw.raft.raft_log;
        let message = message.admit(self.node, log.committed, log.last_index(), |index| log.term(index).ok())?;
        let from = message.from;
        if let Some((index, term)) = notice
            && index > log.committed
            && !log.match_term(index, term)
        {
            if message.term >= self.raw.raft.term {
                self.snapshot_needed = Some(index);
            }
            return Ok(());
        }
        self.raw.store().may_read.set(true);
        let (kind, term) = (message.get_msg_type(), message.term);
        let accepted = (kind == MessageType::MsgAppendResponse && !message.reject).then_some(message.index);
        // A new term or a closed connection gives up the appends in flight.
        self.update_window(from);
        self.raw.step(message).map_err(|_| StepError::Stranger(from))?;
        self.update_role_state();
        if self.leader_term == Some(term) {
            self.continue_appends(from, kind, accepted);
        }
        Ok(())
    }

    /// Proposes a command. Returns the term and index that it will have if it commits.
    ///
    /// `record` begins with [`ENTRY_HEADER_BYTES`] bytes of any value, which become the entry's header; the command
    /// follows. So a body is encoded once and never copied again.
    /// # Errors
    /// [`NotLeader`]: nothing was proposed.
    pub fn propose(&mut self, mut record: Vec<u8>) -> Result<(u64, u64), NotLeader> {
        assert!(record.len() >= ENTRY_HEADER_BYTES, "a command's record must include space for the header");
        let term = self.leader_term.filter(|_| self.accepts_proposals()).ok_or(NotLeader)?;
        record[..ENTRY_HEADER_BYTES].copy_from_slice(&Entry::header(EntryKind::Command, term));
        self.queued.push(eraftpb::Entry { data: Bytes::from(record), ..Default::default() });
        let index = self.raw.raft.raft_log.last_index() + self.queued.len() as u64;
        debug_assert_eq!(self.raw.raft.term, term);
        self.proposals.push_back((index, term));
        Ok((term, index))
    }

    /// Whether this replica leads and is not handing its leadership over.
    #[must_use]
    pub fn accepts_proposals(&self) -> bool {
        self.leader_term.is_some() && self.raw.raft.lead_transferee.is_none() && self.raw.raft.promotable()
    }

    /// Appends the queued proposals. Runs before anything that could end the leadership.
    fn flush(&mut self) {
        if self.queued.is_empty() {
            return;
        }
        let appended = self.raw.raft.append_entry(&mut self.queued);
        assert!(appended && self.leader_term.is_some(), "a leader accepts its own proposals");
        self.queued.clear();
        self.raw.raft.bcast_append();
    }

    /// Requests a confirmation that this replica still leads (ReadIndex, Raft thesis 6.4). `context` comes back in a
    /// [`Ready`], in `reads` or in `reads_lost`.
    /// # Errors
    /// [`NotLeader`], also while no entry of the leader's own term is committed.
    pub fn read_index(&mut self, context: u64) -> Result<(), NotLeader> {
        if !self.reads_possible() {
            return Err(NotLeader);
        }
        self.reads_pending.insert(context);
        if active(Bug::StaleLeaderRead) {
            let index = self.raw.raft.raft_log.committed;
            self.raw.raft.read_states.push(raft::ReadState { index, request_ctx: context.to_le_bytes().to_vec() });
            return Ok(());
        }
        self.raw.read_index(context.to_le_bytes().to_vec());
        Ok(())
    }

    /// Whether this replica leads and has committed an entry of its own term, which it needs to confirm reads.
    #[must_use]
    pub fn reads_possible(&self) -> bool {
        self.leader_term.is_some() && self.raw.raft.commit_to_current_term()
    }

    /// Whether [`Self::ready`] has anything.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.queued.is_empty()
            || self.raw.has_ready()
            || !self.reads_lost.is_empty()
            || !self.proposals_lost.is_empty()
            || !self.withheld.is_empty() && self.membership_is_durable()
    }

    fn membership_is_durable(&self) -> bool {
        self.batches.front().is_none_or(|first| *first > self.batch_membership)
    }

    /// Takes the pending work. Call it until [`Self::has_ready`] is false.
    pub fn ready(&mut self) -> Ready {
        self.flush();
        let mut ready = Ready {
            reads_lost: std::mem::take(&mut self.reads_lost),
            proposals_lost: std::mem::take(&mut self.proposals_lost),
            ..Ready::default()
        };
        if self.membership_is_durable() {
            ready.committed = std::mem::take(&mut self.withheld);
        }
        if self.raw.has_ready() {
            self.take_raw_ready(&mut ready);
        }
        assert!(ready.committed.is_sorted_by(|a, b| a.index + 1 == b.index), "committed entries must be consecutive");
        if let Some(last) = ready.committed.last() {
            let log = &self.raw.raft.raft_log;
            assert!(last.index <= log.committed.min(log.persisted), "only committed, durable entries are applied");
        }
        for entry in &ready.committed {
            match self.proposals.pop_front_if(|(index, _)| *index == entry.index) {
                Some((_, term)) if term != entry.term => ready.proposals_lost.push(entry.index),
                _ => {}
            }
        }
        ready
    }

    /// Hands out or withholds committed entries, and returns whether they include a membership change.
    ///
    /// A replica that restarts without the commit index of such a change goes back to the members before it, and a majority
    /// of the new members may then be unable to elect a leader.
    fn release_committed(&mut self, entries: Vec<eraftpb::Entry>, ready: &mut Ready) -> bool {
        let mut membership = false;
        ready.committed.reserve(entries.len());
        for entry in entries.into_iter().map(Entry::from_raft) {
            membership |= entry.kind == EntryKind::Membership && !active(Bug::UnpersistedMembership);
            if membership || !self.withheld.is_empty() {
                self.withheld.push(entry);
            } else {
                ready.committed.push(entry);
            }
        }
        membership
    }

    fn take_raw_ready(&mut self, ready: &mut Ready) {
        let mut raw = self.raw.ready();
        self.batch_latest = raw.number();
        let replaced = raw.entries().first().filter(|first| first.index <= self.raw.store().last());
        assert!(
            replaced.is_none_or(|first| first.index > self.hard_state.commit),
            "committed entries are never replaced"
        );
        if let Some(state) = raw.hs() {
            assert!(state.term >= self.hard_state.term, "the term must never decrease");
            assert!(state.commit >= self.hard_state.commit, "the commit index must never decrease");
            let has_voted = state.term == self.hard_state.term && self.hard_state.vote != 0;
            assert!(!has_voted || state.vote == self.hard_state.vote, "a replica votes at most once per term");
            if (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote) {
                self.batch_vote = self.batch_latest;
            }
            self.hard_state = HardState::from_raft(state);
            self.hard_state_dirty = true;
        }
        // The library reads entries back from the log before they are durable, so they go there first.
        self.raw.mut_store().append(raw.entries());
        let membership = self.release_committed(raw.take_committed_entries(), ready);
        if membership {
            self.batch_membership = self.batch_latest;
            self.hard_state_dirty = true;
        }
        let notices = raw.messages().iter().filter(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        let notified: Vec<u64> = notices.map(|message| message.to).collect();
        let mut messages = raw.take_messages();
        for message in &mut messages {
            self.limit_append(message);
        }
        ready.messages = messages.into_iter().map(Message::from_raft).collect();
        ready.messages_persisted = raw.take_persisted_messages().into_iter().map(Message::from_raft).collect();
        for state in raw.take_read_states() {
            let context = <[u8; 8]>::try_from(&state.request_ctx[..]).map(u64::from_le_bytes);
            let Ok(context) = context else { continue };
            if self.reads_pending.remove(&context) {
                ready.reads.push(ReadConfirmed { context, index: state.index });
            }
        }
        if membership || raw.must_sync() && !(active(Bug::UnsyncedVote) && raw.entries().is_empty()) {
            let entries: Vec<_> = raw.take_entries().into_iter().map(Entry::from_raft).collect();
            // Any other commit index is not worth its own write, and goes with the next batch. It is capped below that
            // batch's entries, which a crash may lose.
            let dirty = std::mem::take(&mut self.hard_state_dirty);
            let commit_max = entries.first().map_or(u64::MAX, |first| first.index - 1);
            let commit = self.hard_state.commit.min(commit_max);
            let hard_state = dirty.then_some(HardState { commit, ..self.hard_state });
            if let Some(state) = hard_state {
                self.vote_submitted = (state.term, state.vote);
            }
            ready.batch = Some(Batch { number: self.batch_latest, hard_state, entries });
            self.batches.push_back(self.batch_latest);
        }
        self.raw.advance_append_async(raw);
        for follower in notified {
            // Back to probing: the notice repeats after each heartbeat until the follower has installed a snapshot.
            self.raw.report_snapshot(follower, raft::SnapshotStatus::Failure);
        }
        if self.batches.front().is_some_and(|first| *first <= self.batch_vote) {
            // A lone voter leads before its term is durable. After a crash it would reuse that term for other entries.
            ready.messages_persisted.append(&mut ready.messages);
        }
        if self.batches.is_empty() {
            // No batch is in flight, so these messages need not wait.
            ready.messages.append(&mut ready.messages_persisted);
            self.raw.on_persist_ready(self.batch_latest);
        }
    }

    /// Records that batch `number` and all earlier batches are durable.
    pub fn persisted(&mut self, number: u64) {
        while self.batches.front().is_some_and(|&n| n <= number) {
            self.batches.pop_front();
        }
        // An empty batch is durable once the batch before it is. The library treats a number as covering all lower
        // ones, so stop before the first batch in flight.
        self.raw.on_persist_ready(self.batches.front().map_or(self.batch_latest, |next| next - 1));
        if active(Bug::MinorityCommit) && self.leader_term.is_some() {
            let log = &mut self.raw.raft.raft_log;
            log.commit_to(log.persisted);
        }
        self.update_role_state();
    }

    /// Notes that the driver has applied every entry up to `index`, and releases their memory.
    pub fn applied(&mut self, index: u64) {
        assert!(index <= self.raw.raft.raft_log.persisted, "an entry leaves memory only once it is durable");
        self.raw.advance_apply_to(index);
        // A leader keeps the entries that a follower still lacks.
        let progress = self.raw.raft.prs().iter();
        let needed = progress.filter(|(id, _)| **id != self.node.0).map(|(_, p)| p.matched).min();
        let needed =
            needed.filter(|_| self.leader_term.is_some() && self.raw.store().archive.is_none()).unwrap_or(index);
        self.raw.mut_store().compact(needed.clamp(index.saturating_sub(LAG_ENTRIES_MAX), index));
    }

    /// The replica's status.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let raft = &self.raw.raft;
        RaftStatus {
            role: match raft.state {
                StateRole::Leader => Role::Leader,
                StateRole::Follower => Role::Follower,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            },
            leader: (raft.leader_id != 0).then_some(NodeId(raft.leader_id)),
            term: raft.term,
            commit: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            last: raft.raft_log.last_index() + self.queued.len() as u64,
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn standing(&self) -> RaftStatus {
        self.status()
    }

    /// Members that vote, and that therefore count for an acknowledgement.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        &self.conf_state().voters
    }

    /// Voters known to have the entry at `index` on disk.
    #[must_use]
    pub fn voters_persisted(&self, index: u64) -> u32 {
        let tracker = self.raw.raft.prs();
        let holds = |voter: &&NodeId| match voter {
            voter if **voter == self.node => self.raw.raft.raft_log.persisted >= index,
            voter => tracker.get(voter.0).is_some_and(|p| p.matched >= index),
        };
        u32::try_from(self.voters().iter().filter(holds).count()).unwrap_or(u32::MAX)
    }

    /// The record that a checkpoint of the state at the last applied entry must hold.
    #[must_use]
    pub fn base(&self) -> Base {
        let log = &self.raw.raft.raft_log;
        let index = log.applied;
        let term = log.term(index).unwrap_or_default();
        debug_assert_ne!(term, 0, "the applied entry's term is kept");
        let mut hard_state = HardState::from_raft(&self.raw.raft.hard_state());
        hard_state.commit = hard_state.commit.min(log.persisted);
        Base { index, term, hard_state, conf_state: self.conf_state().clone() }
    }

    /// The members as of the last applied entry.
    #[must_use]
    pub fn conf_state(&self) -> &ConfState {
        self.raw.store().conf_state()
    }

    /// Runs after anything that may change the role. Sets our own election timeout, and fails the proposals and reads
    /// of a lost leadership.
    fn update_role_state(&mut self) {
        let raft = &mut self.raw.raft;
        // The library draws a new timeout at every change of term or role, and we cannot observe when. So derive ours
        // from the seed, the term and the role. A new term gives a new timeout, which resolves split votes.
        let mut draw = SplitMix::new(self.seed ^ raft.term.rotate_left(8) ^ raft.state as u64);
        let spread = draw.below(self.election_ticks_min as u64);
        let spread = usize::try_from(spread).expect("below a usize");
        raft.set_randomized_election_timeout(self.election_ticks_min + spread);
        let leader_term = (raft.state == StateRole::Leader).then_some(raft.term);
        if leader_term != self.leader_term {
            self.proposals_lost.extend(std::mem::take(&mut self.proposals).into_iter().map(|(index, _)| index));
            self.reads_lost.extend(std::mem::take(&mut self.reads_pending));
            self.leader_term = leader_term;
        }
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("node", &self.node).field("standing", &self.status()).finish_non_exhaustive()
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::RaftStatus as Standing;
