//! The outbox simulation's stand-in for a replicated SQLite database: its outbox and inbox tables after each commit,
//! and how many commits the server's stream has acknowledged.

use super::spool::Job;
use highwater_sqlite::outbox::machine::{Table, View};
use highwater_sqlite::outbox::schema::{Row, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::rc::Rc;

/// The tables after one commit.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    pub outbox: BTreeMap<i64, Job>,
    /// The jobs that the inbox worker has marked as handled.
    pub inbox: BTreeSet<u64>,
}

/// The contents after each commit, by its number. Commit 0 is the empty database.
pub type History = Vec<Rc<Contents>>;

/// The database on one machine.
pub struct Database {
    source: String,
    pub log: History,
    pub acknowledged: u64,
    pub standby: bool,
}

impl Database {
    pub fn restore(stream: &History, lineage: u128) -> Self {
        let source = Stamp::source_of(lineage.to_be_bytes());
        Self { source, log: stream.clone(), acknowledged: stream.len() as u64 - 1, standby: true }
    }

    pub fn last_commit(&self) -> u64 {
        self.log.len() as u64 - 1
    }

    pub fn contents(&self) -> &Contents {
        &self.log[self.log.len() - 1]
    }

    pub fn commit(&mut self, contents: Contents) {
        self.standby = false;
        self.log.push(Rc::new(contents));
    }

    /// Inserts a row into the open transaction, with the ID that SQLite would choose.
    pub fn insert(&self, contents: &mut Contents, queue: &str, job: u64) {
        let id = contents.outbox.keys().next_back().map_or(1, |id| id + 1);
        let stamp = Stamp { source: self.source.clone(), commit: self.last_commit() + 1 };
        contents.outbox.insert(id, (Row { id, queue: queue.to_owned(), stamp, created_at: 0 }, job));
    }

    /// Whether the stream ends with a commit of this log.
    pub fn continues(&self, stream: &History) -> bool {
        let last = stream.len() - 1;
        self.log.get(last).is_some_and(|contents| Rc::ptr_eq(contents, &stream[last]))
    }

    pub fn view(&self, now_ms: u64) -> View {
        View {
            now_ms,
            changed_commit: self.last_commit(),
            acknowledged_commit: self.acknowledged,
            standby: self.standby,
        }
    }
}

impl Table for Database {
    type Error = Infallible;

    fn rows(&self, ids: RangeInclusive<i64>, queue: Option<&str>, limit: usize) -> Result<Vec<Row>, Infallible> {
        let rows = self.contents().outbox.values().map(|(row, _)| row);
        let wanted = rows.filter(|row| ids.contains(&row.id) && queue.is_none_or(|queue| row.queue == queue));
        Ok(wanted.take(limit).cloned().collect())
    }

    fn commit(&self) -> u64 {
        self.last_commit()
    }

    fn is_enabled(&self) -> bool {
        true
    }
}
