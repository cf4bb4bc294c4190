//! Validates a recovered log before the `raft` crate sees it.
//!
//! `raft` panics on a state that breaks its invariants ("hs.commit is out of range", "to_commit is out of range"). Here
//! such a state is a typed error, so the group rejects requests and the process keeps running.

use crate::entry::{Base, ConfState, Entry, EntryKind, HardState};
use crate::message::NUMBER_END;
use highwater_base::NodeId;
use std::collections::{BTreeSet, VecDeque};
use thiserror::Error;

/// Why a replica's stored state is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RecoveryError {
    /// The index and term of the base (the snapshot metadata that the log starts from) must be at least 1.
    #[error("the log's base is at index 0 or term 0")]
    BaseUnset,
    /// A term or an index is implausibly large.
    #[error("the log has a term or an index that is out of range")]
    Range,
    /// The log has a gap.
    #[error("entry {expected} is missing: the next one found is {found}")]
    Gap {
        /// The expected index.
        expected: u64,
        /// The index found.
        found: u64,
    },
    /// Terms must never decrease along a log (Raft paper, section 5.3).
    #[error("entry {index} has term {term}, after an entry of term {previous}")]
    TermFell {
        /// The entry.
        index: u64,
        /// Its term.
        term: u64,
        /// The term before it.
        previous: u64,
    },
    /// An entry replaces one that was committed (Raft paper, figure 3, Leader Completeness).
    #[error("entry {index} replaces a committed one; the log is committed up to {commit}")]
    CommittedReplaced {
        /// The entry.
        index: u64,
        /// The commit index.
        commit: u64,
    },
    /// Committed entries are missing.
    #[error("the log was committed up to {commit} and ends at {last}")]
    CommitBeyondLog {
        /// The commit index.
        commit: u64,
        /// The last entry found.
        last: u64,
    },
    /// A replica's own term is at least that of every entry it stored.
    #[error("the replica's term is {term}, and its log holds an entry of term {log_term}")]
    TermBehindLog {
        /// The replica's term.
        term: u64,
        /// The greatest term in its log.
        log_term: u64,
    },
    /// The membership contradicts itself.
    #[error("the membership is invalid: {0}")]
    Membership(&'static str),
    /// The replica is not part of its own group.
    #[error("node {} is not a member of the group", .0.0)]
    NotAMember(NodeId),
}

/// Collects a replica's records in write order.
///
/// Committed entries can be removed during replay, so that a long log is never in memory in full.
#[derive(Debug, Clone)]
pub struct RecoveredLog {
    base: Base,
    entries: VecDeque<Entry>,
}

impl RecoveredLog {
    /// A log that begins at a checkpoint or a bootstrap.
    #[must_use]
    pub fn new(base: Base) -> Self {
        Self { base, entries: VecDeque::new() }
    }

    /// The last index.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    /// The snapshot metadata that the log starts from. [`Self::take_committed`] advances it.
    #[must_use]
    pub fn base(&self) -> &Base {
        &self.base
    }

    /// Adds the next stored entry. An entry at or below the base is ignored, since the checkpoint covers it. An entry
    /// inside the log truncates it first, because an index is stored twice only when a leader replaced the tail.
    /// # Errors
    /// `Gap`, `TermFell` or `CommittedReplaced`; the log is unchanged.
    pub fn entry(&mut self, entry: Entry) -> Result<(), RecoveryError> {
        if entry.index <= self.base.index {
            return Ok(());
        }
        let expected = self.last() + 1;
        if entry.index > expected {
            return Err(RecoveryError::Gap { expected, found: entry.index });
        }
        let commit = self.base.hard_state.commit;
        if entry.index < expected && entry.index <= commit {
            return Err(RecoveryError::CommittedReplaced { index: entry.index, commit });
        }
        let keep = usize::try_from(entry.index - self.base.index - 1).expect("entries in memory fit its size");
        let previous = match keep.checked_sub(1) {
            Some(before) => self.entries[before].term,
            None => self.base.term,
        };
        if entry.term < previous {
            return Err(RecoveryError::TermFell { index: entry.index, term: entry.term, previous });
        }
        self.entries.truncate(keep);
        self.entries.push_back(entry);
        Ok(())
    }

    /// Merges the next stored hard state into the base's. The term and the commit index never decrease.
    pub fn hard_state(&mut self, state: HardState) {
        let known = &mut self.base.hard_state;
        if state.term > known.term || (state.term == known.term && known.vote == 0) {
            known.term = state.term;
            known.vote = state.vote;
        }
        known.commit = known.commit.max(state.commit);
    }

    /// Removes the committed entries, oldest first, and advances the base. Stops before a membership change, which only
    /// the running group can apply.
    pub fn take_committed(&mut self) -> Vec<Entry> {
        let mut committed = Vec::new();
        let commit = self.base.hard_state.commit;
        while let Some(entry) =
            self.entries.pop_front_if(|entry| entry.index <= commit && entry.kind != EntryKind::Membership)
        {
            assert_eq!(entry.index, self.base.index + 1, "a recovered log has no gaps");
            self.base.index = entry.index;
            self.base.term = entry.term;
            committed.push(entry);
        }
        committed
    }

    /// The term of an entry after the base.
    #[must_use]
    pub fn term(&self, index: u64) -> Option<u64> {
        let position = usize::try_from(index.checked_sub(self.base.index + 1)?).ok()?;
        self.entries.get(position).map(|entry| entry.term)
    }

    /// The base and the entries after it.
    #[must_use]
    pub fn into_parts(self) -> (Base, VecDeque<Entry>) {
        (self.base, self.entries)
    }

    /// Checks everything that `raft` would panic about, and that `member` belongs to the group.
    pub(crate) fn validate(mut self, member: Option<NodeId>) -> Result<(Base, VecDeque<Entry>), RecoveryError> {
        let base = &mut self.base;
        if base.index == 0 || base.term == 0 {
            return Err(RecoveryError::BaseUnset);
        }
        let HardState { term, commit, .. } = base.hard_state;
        if [base.index, base.term, term, commit].iter().any(|n| *n >= NUMBER_END) {
            return Err(RecoveryError::Range);
        }
        // A leader proposes a membership change only after the previous one committed. The stored commit index may lag,
        // and a replica two configurations behind could form a disjoint majority.
        let mut changes = self.entries.iter().rev().filter(|entry| entry.kind == EntryKind::Membership);
        base.hard_state.commit = commit.max(changes.nth(1).map_or(base.index, |entry| entry.index));
        let commit = base.hard_state.commit;
        let last = base.index + self.entries.len() as u64;
        if commit > last {
            return Err(RecoveryError::CommitBeyondLog { commit, last });
        }
        let log_term = self.entries.back().map_or(base.term, |e| e.term);
        if base.hard_state.term < log_term {
            return Err(RecoveryError::TermBehindLog { term: base.hard_state.term, log_term });
        }
        check_membership(&base.conf_state, member)?;
        Ok((self.base, self.entries))
    }
}

fn check_membership(state: &ConfState, member: Option<NodeId>) -> Result<(), RecoveryError> {
    let set = |list: &[NodeId], what| -> Result<BTreeSet<NodeId>, RecoveryError> {
        let set: BTreeSet<_> = list.iter().copied().collect();
        if set.len() != list.len() || set.contains(&NodeId(0)) {
            return Err(RecoveryError::Membership(what));
        }
        Ok(set)
    };
    let voters = set(&state.voters, "a voter is listed twice or has id 0")?;
    let outgoing = set(&state.voters_outgoing, "an outgoing voter is listed twice or has id 0")?;
    let learners = set(&state.learners, "a learner is listed twice or has id 0")?;
    let next = set(&state.learners_next, "a next learner is listed twice or has id 0")?;
    if voters.is_empty() {
        return Err(RecoveryError::Membership("there is no voter"));
    }
    if learners.iter().any(|l| voters.contains(l) || outgoing.contains(l)) {
        return Err(RecoveryError::Membership("a learner is a voter too"));
    }
    if next.iter().any(|l| !outgoing.contains(l) || voters.contains(l)) {
        return Err(RecoveryError::Membership("a next learner is not an outgoing voter alone"));
    }
    if outgoing.is_empty() && state.auto_leave {
        return Err(RecoveryError::Membership("a joint change ends that never began"));
    }
    if let Some(node) = member
        && !(voters.contains(&node) || outgoing.contains(&node) || learners.contains(&node))
    {
        return Err(RecoveryError::NotAMember(node));
    }
    Ok(())
}
