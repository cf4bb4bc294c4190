//! Operations on a group of several replicas: membership, leadership transfer, snapshots and failure hints.

use super::{Group, NotLeader};
use crate::entry::{ConfState, Entry};
use crate::membership::MembershipChange;
use highwater_base::NodeId;
use raft::{StateRole, eraftpb};

impl Group {
    /// Proposes a membership change.
    /// # Errors
    /// [`NotLeader`], also while an earlier change is not applied or no entry of this term is committed.
    pub fn propose_membership(&mut self, change: MembershipChange) -> Result<(), NotLeader> {
        if !self.accepts_proposals() || !self.reads_possible() || self.raw.raft.has_pending_conf() {
            return Err(NotLeader);
        }
        let entry_type = eraftpb::EntryType::EntryConfChangeV2;
        self.queued.push(eraftpb::Entry { entry_type, data: change.encode(), ..Default::default() });
        self.flush();
        self.raw.raft.pending_conf_index = self.raw.raft.raft_log.last_index();
        Ok(())
    }

    /// Applies a committed membership entry.
    /// # Errors
    /// Why the entry is invalid.
    pub fn apply_membership(&mut self, entry: &Entry) -> Result<(), String> {
        self.flush();
        let invalid = |error: String| format!("entry {} is not a valid membership change: {error}", entry.index);
        let change = MembershipChange::decode(entry.data()).map_err(|error| invalid(error.to_string()))?;
        let state = self.raw.apply_conf_change(&change.to_raft()).map_err(|error| invalid(error.to_string()))?;
        let mut state = ConfState::from_raft(&state);
        state.voters.sort_unstable();
        state.learners.sort_unstable();
        self.raw.mut_store().set_conf_state(state);
        self.commit_at_membership = self.raw.raft.raft_log.committed;
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower && !raft.promotable() {
            raft.become_follower(raft.term, 0);
        }
        self.update_role_state();
        Ok(())
    }

    /// Hands the leadership to another voter. Proposals are rejected until that succeeds or times out.
    pub fn transfer_leadership(&mut self, to: NodeId) {
        if self.leader_term.is_some() {
            self.flush();
            self.raw.transfer_leader(to.0);
        }
    }

    /// Notes that the connection to a replica closed. If it led, the election starts without the usual wait; pre-vote
    /// keeps a wrong hint harmless.
    pub fn unreachable(&mut self, replica: NodeId) {
        self.raw.report_unreachable(replica.0);
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && raft.leader_id == replica.0 {
            raft.election_elapsed = raft.election_elapsed.max(self.election_ticks_min);
        }
    }

    /// As [`Self::tick`]. Groups that are given the same count send their heartbeats together: a new leader skips
    /// ticks until it is in phase.
    pub fn tick_in_phase(&mut self, ticks: u64) {
        let raft = &self.raw.raft;
        let interval = raft.heartbeat_timeout() as u64;
        let is_in_phase = (raft.heartbeat_elapsed() as u64 + 1) % interval == ticks % interval;
        if is_in_phase || self.leader_term.is_none() {
            self.tick();
        }
    }

    /// Takes back one tick of the time for which a follower has not heard its leader, or a leader has waited for a
    /// majority. Elections, handovers and the reaction to a closed connection keep their pace.
    pub fn delay_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let is_settled = raft.leader_id != 0 && raft.lead_transferee.is_none();
        if is_settled && raft.election_elapsed < self.election_ticks_min {
            raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
        }
    }

    /// Lets followers learn the commit index from the next append or heartbeat, which halves the messages per write.
    pub fn piggyback_commits(&mut self) {
        self.raw.skip_bcast_commit(true);
    }

    /// The term that this replica leads, once an entry of that term is applied.
    #[must_use]
    pub fn applied_own_term(&self) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        self.leader_term.filter(|term| log.match_term(log.applied, *term))
    }

    /// On the leader: the last entry that a member is known to have stored.
    #[must_use]
    pub fn matched(&self, replica: NodeId) -> u64 {
        self.raw.raft.prs().get(replica.0).map_or(0, |progress| progress.matched)
    }

    /// Whether the leader no longer has the entries that this replica lacks.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.snapshot_needed.is_some_and(|index| index > self.raw.raft.raft_log.committed)
    }

    /// Whether a snapshot ending at this committed entry may replace the whole log (Raft paper, figure 13).
    #[must_use]
    pub fn accepts_snapshot(&self, index: u64, term: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        index > log.committed && !log.match_term(index, term)
    }

    /// The entries that were handed out for storage and are not applied.
    #[must_use]
    pub fn unapplied(&self) -> Vec<Entry> {
        self.raw.store().after(self.raw.raft.raft_log.applied).cloned().map(Entry::from_raft).collect()
    }
}
