//! Distinguishes a replica that is stuck from one that is a moment behind. Under load, lag in entries never reaches zero.

use crate::peers::Peers;
use std::collections::{BTreeMap, VecDeque};

/// A replica is stale if it lacks what was committed this long ago.
const STALE_MS: u64 = 5_000;

const SAMPLE_MS: u64 = 1_000;

/// The commit index of every partition over the last seconds.
#[derive(Debug, Default)]
pub struct CommitHistory {
    /// Oldest first. Only the first can be older than [`STALE_MS`].
    samples: VecDeque<Sample>,
    now: u64,
}

#[derive(Debug)]
struct Sample {
    at: u64,
    /// The commit index of each partition.
    commits: BTreeMap<u32, u64>,
}

impl CommitHistory {
    /// Notes what the leaders report, if a sample is due.
    pub fn observe(&mut self, peers: &Peers, now: u64) {
        self.now = now;
        if self.samples.back().is_some_and(|sample| now < sample.at + SAMPLE_MS) {
            return;
        }
        let replicas = peers.up().flat_map(|(_, peer)| &peer.report.replicas);
        let commits = replicas.filter(|(_, replica)| replica.leads).map(|(number, leader)| (*number, leader.commit));
        self.samples.push_back(Sample { at: now, commits: commits.collect() });
        while self.samples.get(1).is_some_and(|sample| now >= sample.at + STALE_MS) {
            self.samples.pop_front();
        }
    }

    /// Whether a replica that holds the log up to `index` is stale. `commit` is the partition's commit index now, which
    /// falls if a spool election accepts loss.
    #[must_use]
    pub fn is_stale(&self, partition: u32, index: u64, commit: u64) -> bool {
        let old = self.samples.front().filter(|sample| self.now >= sample.at + STALE_MS);
        old.and_then(|sample| sample.commits.get(&partition)).is_some_and(|then| index < commit.min(*then))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{NodeReport, ReplicaReport};

    #[test]
    fn a_replica_is_stale_by_time_and_not_by_entries() {
        let mut history = CommitHistory::default();
        let mut peers = Peers::default();
        for second in 1..=8 {
            let commit = second * 10_000;
            let leader = ReplicaReport { leads: true, commit, ..ReplicaReport::default() };
            peers.admit(1, 1, Some(NodeReport { replicas: [(0, leader)].into(), ..NodeReport::default() }), 0);
            history.observe(&peers, second * 1_000);
            assert!(!history.is_stale(0, commit - 10_000, commit));
            assert_eq!(history.is_stale(0, 9_999, commit), second >= 6);
        }
    }
}
