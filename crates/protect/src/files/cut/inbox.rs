//! The changes that no cut has taken yet, and how far the cuts have come. The gate and the replicators ask here.
//!
//! Each time that a cut takes the changes is a *pass*. A *ticket* is the number of the pass that a response waits for.

use super::logs::{TextLog, Touch};
use crate::files::entry::{Attributes, Pinned, Stat};
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

/// More changed paths are found by a scan instead, as during a long outage.
const CHANGED_MAX: usize = 100_000;

/// What a pass has to examine.
#[derive(Debug, Default)]
pub(crate) struct Events {
    pub changed: BTreeSet<Name>,
    /// Events were lost after this time.
    pub lost_since_ms: Option<u64>,
    /// A database has come or gone.
    pub has_new_members: bool,
}

impl Events {
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.lost_since_ms.is_none() && !self.has_new_members
    }
}

/// The commits of a stored cut, which may not be stored themselves.
#[derive(Debug, Clone)]
pub(crate) struct CutCommits {
    /// No earlier ticket waits for them.
    pub first_ticket: u64,
    pub commits: Arc<[Unsent]>,
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    pub events: Events,
    /// Capture follows their writes.
    pub(super) databases: BTreeSet<Name>,
    /// The files of `--files-log` that the catalog has.
    pub(super) named_logs: BTreeSet<Name>,
    /// The other logs, for as long as only text is appended to them.
    pub(super) text_logs: BTreeMap<Name, TextLog>,
    /// Stored files that are empty and have been touched, as lock files are by each request.
    pub(super) empty_files: BTreeMap<Name, Attributes>,
    /// The files of these three kinds whose changes lag.
    pub(super) changed_logs: BTreeSet<Name>,
    pub(super) pass: u64,
    /// The last pass that found a change.
    busy_pass: u64,
    /// The catalog has the contents that were written before this pass.
    pub(super) stored_pass: u64,
    /// It also has the deletions.
    pub(super) covered_pass: u64,
    /// The oldest comes first.
    pub(super) unsent: VecDeque<CutCommits>,
    /// When the directory was last known to have nothing that the catalog lacks.
    pub(super) equal_ms: u64,
}

impl Inbox {
    /// Nothing is settled before the first cut has looked at every path.
    pub fn new(now_ms: u64) -> Self {
        let events = Events { changed: [Name::root()].into(), ..Events::default() };
        Self { events, equal_ms: now_ms, ..Self::default() }
    }

    pub fn is_database(&self, name: &Name) -> bool {
        self.databases.contains(name)
    }

    /// Notes an event. `open` is called only for a text log or an empty file.
    pub fn add<P: Pinned>(&mut self, name: Name, touch: Touch, open: impl FnOnce(&Name) -> io::Result<(Stat, P)>) {
        if name.belongs_to(|it| self.is_database(it)) {
            return;
        }
        let mut may_lag = self.named_logs.contains(&name);
        if let Some(stored) = self.empty_files.get(&name) {
            may_lag |= open(&name).is_ok_and(|(it, _)| it.stamp.bytes == 0 && it.attributes.equal_but_for_time(stored));
        } else if let Some(before) = self.text_logs.remove(&name)
            && let Ok((stat, file)) = open(&name)
            && let Some(log) = before.follow(&stat, &file)
        {
            may_lag = touch == Touch::Changed || log.was_closed();
            self.text_logs.insert(name.clone(), if touch == Touch::Closed { log.closed() } else { log });
        }
        // Invariant 9: a program that logs each request would otherwise pay an upload for every read.
        if may_lag && !active(Bug::FilesCutForLogs) {
            self.changed_logs.insert(name);
        } else if self.events.changed.len() < CHANGED_MAX {
            self.events.changed.insert(name);
        } else {
            self.overflow();
        }
    }

    pub fn overflow(&mut self) {
        if !active(Bug::FilesIgnoreOverflow) {
            self.events.lost_since_ms.get_or_insert(self.equal_ms);
        }
    }

    /// Notes that every event before `time_ms` has been added.
    pub fn mark_drained(&mut self, time_ms: u64) {
        if self.is_settled() {
            self.equal_ms = time_ms;
        }
    }

    /// Invariant 1: a change that no pass has taken needs the next one, even if a cut is running.
    pub fn ticket(&self) -> u64 {
        if self.events.is_empty() || active(Bug::FilesReleaseEarly) { self.busy_pass } else { self.next_pass() }
    }

    pub fn next_pass(&self) -> u64 {
        self.pass + 1
    }

    pub fn covers(&self, ticket: u64) -> bool {
        self.covered_pass >= ticket
    }

    /// Invariant 14: a ticket that is covered also needs one of these two lists of commits, if there are any. The first is
    /// that of its own cut, which may wait for a database that has left. The other is the latest.
    pub fn unsent_commits(&self, ticket: u64) -> Option<[CutCommits; 2]> {
        let own = self.unsent.partition_point(|cut| cut.first_ticket <= ticket).checked_sub(1)?;
        let lists = [self.unsent[own].clone(), self.unsent.back()?.clone()];
        (!active(Bug::FilesConfirmProvisional)).then_some(lists)
    }

    /// Notes that the streams have the commits for which this ticket was the first to wait.
    pub fn note_sent(&mut self, first_ticket: u64) {
        self.unsent.retain(|cut| cut.first_ticket > first_ticket);
    }

    /// Notes a stored cut. Even without a change it has commits to wait for: the program may have imported a file, and
    /// removed it before the cut could read it.
    pub(super) fn note_cut(&mut self, stored_pass: u64, unsent: &[Unsent]) {
        if unsent.is_empty() {
            self.unsent.clear();
        } else if stored_pass > self.stored_pass {
            self.unsent.push_back(CutCommits { first_ticket: self.stored_pass + 1, commits: unsent.into() });
        }
        self.stored_pass = self.stored_pass.max(stored_pass);
    }

    /// Whether every file that a commit so far can name is stored.
    pub fn is_settled(&self) -> bool {
        self.events.is_empty() && self.stored_pass >= self.busy_pass
    }

    /// How long the oldest change that is not stored may have waited.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        if self.is_settled() { 0 } else { now_ms.saturating_sub(self.equal_ms) }
    }

    /// The paths with events that no pass has taken. `None` if any may have one.
    pub fn changed(&self) -> Option<BTreeSet<Name>> {
        self.events.lost_since_ms.is_none().then(|| &self.events.changed | &self.changed_logs)
    }

    pub(super) fn begin_pass(&mut self) -> (u64, Events) {
        self.pass += 1;
        if !self.events.is_empty() {
            self.busy_pass = self.pass;
        }
        (self.pass, std::mem::take(&mut self.events))
    }
}
