//! Detects replicas whose applied entries differ, and decides which of them is wrong.
//!
//! Two replicas in conflict exchange no messages, so neither counts toward the other's quorum. A replica is considered
//! wrong only when a majority agrees against it.

use crate::history::History;
use crate::peers::Peers;
use crate::report::{ReplicaId, ReplicaReport};
use highwater_base::planted::{Bug, active};

/// One replica's view of its partition.
pub struct Comparison<'a> {
    /// The partition.
    pub partition: u32,
    /// Whether it is a spool.
    pub spool: bool,
    /// This replica.
    pub id: ReplicaId,
    /// All nodes.
    pub peers: &'a Peers,
}

impl Comparison<'_> {
    /// Whether either replica has found that the other's history differs.
    #[must_use]
    pub fn conflicts_with(&self, history: &History, other: &ReplicaReport) -> bool {
        // A spool's replica may apply entries that a later epoch drops. Its protocol repairs that before the replica
        // reaches the epoch, unless a control group that lost an election has issued the same epoch twice.
        let same_epoch = other
            .v3
            .history
            .last()
            .is_some_and(|last| last.term == history.last().term || history.term_at(last.index) == Some(last.term));
        let differs = (same_epoch || !self.spool) && history.contradicts(&other.v3.history);
        (differs || other.v3.conflicts.contains(&self.id)) && !active(Bug::UncheckedHistory)
    }

    /// Whether another replica has applied entries of the epoch that this one leads, beyond the end of this log. They
    /// are from another primary of the same epoch.
    #[must_use]
    pub fn is_ahead_of_primary(&self, epoch: u64, last_lsn: u64, other: &ReplicaReport) -> bool {
        self.spool && other.v3.history.last().is_some_and(|last| last.term == epoch && last.index > last_lsn)
    }

    /// Whether a majority of the voters agree with each other and conflict with this replica.
    #[must_use]
    pub fn is_outvoted(&self, conflicts: &[ReplicaId]) -> bool {
        let Self { partition, peers, .. } = *self;
        let leader = peers.leader(partition);
        let Some(voters) = leader.or(peers.live(self.id, partition)).map(|replica| &replica.voters) else {
            return false;
        };
        let conflicting = voters.iter().filter(|id| conflicts.contains(id));
        let conflicting = Vec::from_iter(conflicting.filter_map(|id| peers.live(*id, partition)));
        let all_agree =
            conflicting.iter().all(|one| conflicting.iter().all(|other| !one.v3.conflicts.contains(&other.id)));
        // Two replicas have no majority. The control group's election of the primary decides.
        let loses_tie = self.spool && voters.len() == 2 && leader.is_some_and(|leader| conflicts.contains(&leader.id));
        all_agree && conflicting.len() > voters.len() / 2 || loses_tie
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::NodeReport;

    /// Whether replica 1 gives way, given the conflicts of each replica that is up.
    fn outvoted(conflicts: &[&[u64]]) -> bool {
        let ids = |nodes: &[u64]| Vec::from_iter(nodes.iter().copied().map(ReplicaId));
        let mut peers = Peers::default();
        for (node, conflicts) in (1..).zip(conflicts) {
            let mut replica = ReplicaReport { id: ReplicaId(node), voters: ids(&[1, 2, 3]), ..Default::default() };
            replica.leads = node == 2;
            replica.v3.conflicts = ids(conflicts);
            peers.admit(node, 1, Some(NodeReport { replicas: [(0, replica)].into(), ..NodeReport::default() }), 0);
        }
        Comparison { partition: 0, spool: false, id: ReplicaId(1), peers: &peers }.is_outvoted(&ids(conflicts[0]))
    }

    /// The history of entries with these epochs and contents, from LSN 2 on.
    fn history(entries: &[(u64, &str)]) -> History {
        let mut history = History::new(1, 1);
        for (lsn, (epoch, record)) in (2..).zip(entries) {
            history.apply(lsn, *epoch, record.as_bytes());
        }
        history
    }

    #[test]
    fn an_epoch_that_was_issued_twice_is_a_conflict() {
        let comparison = Comparison { partition: 0, spool: true, id: ReplicaId(1), peers: &Peers::default() };
        let report = |entries| {
            let mut report = ReplicaReport::default();
            report.v3.history = history(entries).summary();
            report
        };
        let own = history(&[(2, ""), (2, "a"), (2, "b"), (3, ""), (4, "")]);
        let other = report(&[(2, ""), (2, "x")]);
        assert!(comparison.conflicts_with(&own, &other));
        assert!(!comparison.conflicts_with(&own, &report(&[(2, ""), (2, "a")])), "it only lags");
        let inherited = report(&[(2, ""), (2, "a"), (2, "b"), (2, "c")]);
        assert!(!comparison.conflicts_with(&own, &inherited), "the protocol repairs a dropped tail");

        assert!(comparison.is_ahead_of_primary(2, 2, &other));
        assert!(!comparison.is_ahead_of_primary(2, 3, &other));
        assert!(!comparison.is_ahead_of_primary(3, 2, &other));
    }

    #[test]
    fn a_replica_gives_way_only_to_a_majority_that_agrees() {
        assert!(outvoted(&[&[2, 3], &[1], &[1]]));
        assert!(!outvoted(&[&[2], &[1]]), "the third replica is down");
        assert!(!outvoted(&[&[2], &[1, 3], &[2]]), "a leader that differs should not outvote its followers");
        assert!(!outvoted(&[&[2, 3], &[1, 3], &[1, 2]]), "all three differ");
    }
}
