//! What a database should hold, and the checks of what its copies and its queues confirm.
//!
//! SQLite does not run here. Each commit stores the number of a *version* in page 1, and the ledger has its tables.

use crate::invariants::{Checked, Invariant, hold};
use highwater_sqlite::bind::BoundStream;
use highwater_sqlite::outbox::machine::Table;
use highwater_sqlite::outbox::schema::{Row, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::RangeInclusive;

/// An outbox row, with the number that identifies its message throughout a run.
pub(super) type Job = (Row, u64);

/// The tables after one commit.
#[derive(Debug, Clone, Default)]
pub(super) struct Version {
    pub parent: usize,
    pub commit: u64,
    pub outbox: BTreeMap<i64, Job>,
    /// The job that this commit marks as handled.
    pub marker: Option<u64>,
}

impl Table for Version {
    type Error = Infallible;

    fn rows(&self, ids: RangeInclusive<i64>, queue: Option<&str>, limit: usize) -> Result<Vec<Row>, Infallible> {
        let rows = self.outbox.range(*ids.start()..).map(|(_, (row, _))| row).take_while(|row| ids.contains(&row.id));
        Ok(rows.filter(|row| queue.is_none_or(|queue| row.queue == queue)).take(limit).cloned().collect())
    }

    fn commit(&self) -> u64 {
        self.commit
    }

    fn is_enabled(&self) -> bool {
        true
    }
}

/// The newest point of the server's off-site backup.
#[derive(Default)]
pub(super) struct Backup {
    pub taken_at_ms: u64,
    pub jobs: BTreeSet<u64>,
}

pub(super) struct Ledger {
    pub stream: BoundStream,
    pub versions: Vec<Version>,
    /// The version of each commit that any copy has seen acknowledged. The first commit is at index 0.
    pub history: Vec<usize>,
    pub jobs: Jobs,
    pub backup: Option<Backup>,
    /// Its machines have the role `failover`, and not `single`.
    pub has_roles: bool,
}

#[derive(Default)]
pub(super) struct Jobs {
    pub last: u64,
    /// Those in the stream, and those of them that the application cancelled or undid.
    pub replicated: BTreeSet<u64>,
    pub withdrawn: BTreeSet<u64>,
    pub stored: BTreeSet<u64>,
    /// Those whose marker is in the stream, and those that were acked.
    pub marked: BTreeSet<u64>,
    pub acked: BTreeSet<u64>,
    /// Sends without a definite result, by token.
    pub undecided: BTreeMap<u64, Vec<Job>>,
    /// By queue and source: the message ID of each row.
    ids: BTreeMap<(String, String), BTreeMap<Sequence, u64>>,
}

impl Ledger {
    pub fn new(stream: BoundStream) -> Self {
        let versions = vec![Version { commit: 1, ..Version::default() }];
        Self { stream, versions, history: Vec::new(), jobs: Jobs::default(), backup: None, has_roles: true }
    }

    /// A version and those before it, newest first.
    pub fn ancestors(&self, version: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(version), |version| (*version > 0).then(|| self.versions[*version].parent))
    }

    pub fn is_in_history(&self, version: usize) -> bool {
        self.history.get(self.versions[version].commit as usize - 1) == Some(&version)
    }

    /// A copy that shows `version` knows that the stream has its commits up to `commit`.
    pub fn acknowledged(&mut self, version: usize, commit: u64) -> Checked {
        let acknowledged = self.ancestors(version).skip_while(|version| self.versions[*version].commit > commit);
        for version in
            Vec::from_iter(acknowledged.take_while(|version| !self.is_in_history(*version))).into_iter().rev()
        {
            let Version { commit, outbox, marker, .. } = &self.versions[version];
            hold(Invariant::SyncedIsSerial, *commit as usize == self.history.len() + 1, || {
                format!("two versions of commit {commit} were acknowledged")
            })?;
            self.jobs.replicated.extend(outbox.values().map(|(_, job)| *job));
            let is_first = marker.is_none_or(|job| self.jobs.marked.insert(job));
            hold(Invariant::AckFollowsMarker, is_first, || format!("job {marker:?} was handled twice"))?;
            self.history.push(version);
        }
        Ok(())
    }
}

impl Jobs {
    /// The queue has confirmed a send, with the ID of each message and whether it was a duplicate.
    pub fn record_sent(&mut self, token: u64, sent: &[(u64, bool)]) -> Checked {
        for ((row, job), (id, is_duplicate)) in self.undecided.remove(&token).unwrap_or_default().into_iter().zip(sent)
        {
            if *is_duplicate {
                // Unless an earlier send may have stored it, the job is lost.
                if self.undecided.values().flatten().any(|(_, other)| *other == job) {
                    self.stored.insert(job);
                }
                continue;
            }
            self.stored.insert(job);
            let ids = self.ids.entry((row.queue.clone(), row.stamp.source.clone())).or_default();
            let is_new = ids.insert(row.sequence(), *id).is_none();
            hold(Invariant::JobsOnceInOrder, is_new && ids.values().is_sorted(), || {
                format!("{row:?} is message {id}")
            })?;
        }
        Ok(())
    }

    pub fn missing(&self) -> Option<u64> {
        self.replicated.difference(&self.stored).find(|job| !self.withdrawn.contains(job)).copied()
    }
}
