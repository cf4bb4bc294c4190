//! A model of a database: its commits, its outbox, and its inbox's markers.

use highwater_queue::UndoneCommits;
use highwater_queue::message::Origin;
use highwater_sqlite::outbox::machine::Table;
use highwater_sqlite::outbox::schema::{Row, Stamp};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;

#[derive(Default)]
pub(super) struct Database {
    pub commit: u64,
    /// The number of the current writer. Each has a source of its own.
    pub writer: u64,
    /// Each row with the number of its job.
    pub outbox: BTreeMap<i64, (Row, usize)>,
    /// By message ID, the commit that marks it as handled.
    markers: BTreeMap<u64, u64>,
    undone: Vec<RangeInclusive<u64>>,
}

fn source(writer: u64) -> String {
    format!("{writer:032x}")
}

impl Database {
    /// Adds a row to the latest commit.
    pub fn enqueue(&mut self, queue: &str, job: usize) {
        let id = self.outbox.keys().next_back().map_or(1, |id| id + 1);
        let stamp = Stamp { source: source(self.writer), commit: self.commit };
        self.outbox.insert(id, (Row { id, queue: queue.to_owned(), stamp, created_at: 0 }, job));
    }

    /// Commits a marker, unless the inbox skips the message.
    pub fn mark(&mut self, id: u64, origin: Option<&Origin>) -> bool {
        if self.markers.contains_key(&id) || origin.is_some_and(|origin| self.is_undone(origin.sequence.0)) {
            return false;
        }
        self.commit += 1;
        self.markers.insert(id, self.commit);
        true
    }

    pub fn is_undone(&self, commit: u64) -> bool {
        self.undone.iter().any(|commits| commits.contains(&commit))
    }

    /// Undoes up to `count` commits, but no earlier rollback.
    pub fn roll_back(&mut self, count: u64) {
        let last_rollback = self.undone.last().map_or(0, |commits| commits.end() + 1);
        let target = self.commit.saturating_sub(count).max(last_rollback);
        self.outbox.retain(|_, (row, _)| row.stamp.commit <= target);
        self.markers.retain(|_, commit| *commit <= target);
        self.undone.push(target + 1..=self.commit);
        self.commit += 1;
    }

    /// What the relay tells the queue.
    pub fn undone_commits(&self) -> Vec<UndoneCommits> {
        let of_writer =
            |writer| self.undone.iter().map(move |commits| UndoneCommits::new(&source(writer), commits.clone()));
        (0..=self.writer).flat_map(of_writer).collect()
    }
}

impl Table for Database {
    type Error = Infallible;

    fn rows(&self, ids: RangeInclusive<i64>, _: Option<&str>, limit: usize) -> Result<Vec<Row>, Infallible> {
        let rows = self.outbox.range(*ids.start()..).map(|(_, (row, _))| row).take_while(|row| ids.contains(&row.id));
        Ok(rows.take(limit).cloned().collect())
    }

    fn commit(&self) -> u64 {
        self.commit
    }

    fn is_enabled(&self) -> bool {
        true
    }
}
