//! The invariants of a Raft replica.

use super::Group;
use highwater_base::{Broken, require};

impl Group {
    /// Checks the log's positions, that votes are stored, and that a leader commits only what a majority holds.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let log = &self.raw.raft.raft_log;
        require!(log.applied <= log.committed && log.applied <= log.persisted, "{self:?}");
        require!((self.hard_state.term, self.hard_state.vote) == self.vote_submitted, "{:?}", self.hard_state);
        require!(self.batches.back().is_none_or(|last| *last <= self.batch_latest), "{:?}", self.batches);
        let Some(term) = self.leader_term else {
            require!(self.proposals.is_empty() && self.queued.is_empty() && self.reads_pending.is_empty(), "{self:?}");
            return Ok(());
        };
        require!(term == self.raw.raft.term, "{self:?} leads term {term}");
        if log.committed > self.commit_at_membership && log.match_term(log.committed, term) {
            let holders = self.voters_persisted(log.committed) as usize;
            require!(2 * holders > self.voters().len(), "{self:?} has committed with {holders} voters");
        }
        Ok(())
    }
}
