//! The state machine of the outbox relay: decides when to read the table, which rows to send to their queues, and which
//! rows may be deleted.
//!
//! It keeps a few values per queue and none per row. Any earlier state of it, or an empty one, is safe to continue
//! from: that only sends some rows again. A queue's rows are held while sending to it fails.
//!
//! `planted::active` switches on a deliberate bug, to test that the simulator finds it. It is false in production.

use super::ages::Ages;
use super::schema::{Row, Sequence, Stamp};
use highwater_api::problem::Kind;
use highwater_base::planted::{self, Bug};
use highwater_base::{Backoff, Broken, Incarnation, require};
use highwater_client::{Answer, Head, Outcome};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The most rows in one send. Each row becomes a message, and a queue accepts no more messages per request.
pub const BATCH_ROWS_MAX: usize = 100;
/// The most rows in one scan. This bounds its memory and the length of its read transaction.
const SCAN_ROWS_MAX: usize = 5_000;
/// Time between scans while rows wait for replication. Those scans only keep the status current.
const SCAN_PAUSE_MS: u64 = 100;
/// With more unacknowledged commits than this, the application is busy and replication keeps its own pace.
const HURRY_COMMITS_MAX: u64 = 2;
/// For this long after a confirmed send began, the server cannot have been restored without a request failing.
pub const SAME_HISTORY_MS: u64 = 500;
const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 2_000;

/// One snapshot of the outbox table.
pub trait Table {
    /// Why it cannot be read.
    type Error;

    /// Up to `limit` rows with these IDs, in order; only those for `queue` if it is given.
    /// # Errors
    /// The table cannot be read.
    fn rows(&self, ids: RangeInclusive<i64>, queue: Option<&str>, limit: usize) -> Result<Vec<Row>, Self::Error>;

    /// No commit in the snapshot has a higher number.
    fn commit(&self) -> u64;

    /// Whether rows may be sent. A branch (a database forked from another) sends none until its outbox is enabled.
    fn is_enabled(&self) -> bool;
}

/// The clock and the database's progress.
#[derive(Debug, Clone, Copy)]
pub struct View {
    /// The wall clock, which all processes share. A jump only ends a pause early.
    pub now_ms: u64,
    /// The last commit that may have inserted rows.
    pub changed_commit: u64,
    /// The last commit that the stream has acknowledged.
    pub acknowledged_commit: u64,
    /// Whether the database only follows another machine's commits.
    pub standby: bool,
}

/// What the relay does next.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Call [`Machine::scan`].
    Scan,
    /// Call [`Machine::batch`] for this queue, send the rows, and report the result.
    Send(String),
    /// Wait for an acknowledgement.
    AwaitCommit {
        /// The commit that rows wait for.
        commit: u64,
        /// Ask the replicator to send it now.
        hurry: bool,
    },
    /// Wait for a retry or a new commit.
    Backoff,
    /// Wait for a new commit.
    Idle,
}

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// An error code, such as `queue_not_found`.
    pub code: String,
    /// The explanation.
    pub text: String,
    /// The same request will fail until something is changed. An outage is not a rejection.
    pub rejected: bool,
}

pub(crate) fn cause(code: &str, text: &str, rejected: bool) -> Cause {
    /// Characters of an error that are kept for the status.
    const ERROR_CHARS_MAX: usize = 400;
    let printable = |text: &str| text.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    Cause { code: printable(code), text: printable(text), rejected }
}

/// Consecutive failed attempts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Why the last one failed.
    pub cause: Cause,
    /// How many there were.
    pub attempts: u32,
    failed_at_ms: u64,
    pause_ms: u64,
}

impl Failure {
    fn after(earlier: Option<&Self>, cause: Cause, now_ms: u64, took_ms: u64) -> Self {
        let attempts = earlier.map_or(0, |earlier| earlier.attempts);
        let backoff_ms = Backoff { min: BACKOFF_MS_MIN, max: BACKOFF_MS_MAX }.delay(attempts);
        // A queue whose requests time out leaves at least half of the time to the others.
        Self { cause, attempts: attempts.saturating_add(1), failed_at_ms: now_ms, pause_ms: backoff_ms.max(took_ms) }
    }
}

fn may_retry(failure: Option<&Failure>, now_ms: u64) -> bool {
    let Some(failure) = failure else { return true };
    if failure.cause.rejected && planted::active(Bug::RelayGivesUp) {
        return false;
    }
    now_ms.abs_diff(failure.failed_at_ms) >= failure.pause_ms
}

/// The unsent rows of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The oldest.
    pub first: Row,
    /// How many there are.
    pub rows: u64,
    /// Why they are held.
    pub failure: Option<Failure>,
    last_id: i64,
    batch_rows: usize,
}

/// Consecutive unsent rows of one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// At least one.
    pub rows: Vec<Row>,
    /// The queue's next unsent row.
    next: Option<Row>,
}

impl Batch {
    /// Keeps the first `count` rows.
    pub fn truncate(&mut self, count: usize) {
        if let Some(next) = self.rows.get(count) {
            self.next = Some(next.clone());
        }
        self.rows.truncate(count);
    }
}

/// The rows up to `last_id` may be sent once `commit` is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Unreplicated {
    last_id: i64,
    commit: u64,
}

/// The relay's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// By queue and source (the commit log that inserted the row): the last row that the queue confirmed.
    confirmed: BTreeMap<String, BTreeMap<String, Sequence>>,
    /// The IDs of the first and the last confirmed row that may still be in the table.
    sent_ids: Option<(i64, i64)>,
    #[serde(default)]
    ages: Ages,
    backlogs: BTreeMap<String, Backlog>,
    /// The last row scanned. While the table has it, no ID up to it was reused.
    newest: Option<Row>,
    /// The rows up to this ID are in acknowledged commits.
    replicated_id: i64,
    /// The oldest and the newest scan whose rows are not acknowledged yet. Waiting only for the newest could last for
    /// ever under load.
    unreplicated: Vec<Unreplicated>,
    /// Every row of the commits up to here was scanned.
    scanned_commit: u64,
    scanned_at_ms: u64,
    /// Scans and sends take turns, and so do the queues.
    scanned_last: bool,
    last_queue: String,
    disabled: bool,
    /// Why the table cannot be read.
    failure: Option<Failure>,
    /// When the last send began, if it was confirmed. Another process checks the history for itself.
    #[serde(skip)]
    confirmed_at_ms: Option<u64>,
}

impl Machine {
    /// Whether [`Self::check_history`] must pass before the batch that is about to be sent.
    pub fn begin_send(&mut self, now_ms: u64) -> bool {
        self.confirmed_at_ms.take().is_none_or(|at| now_ms.abs_diff(at) > SAME_HISTORY_MS)
    }

    /// Takes the head of the database's stream. A restored queue that got a later row first would drop the earlier ones
    /// as duplicates, when `db rejoin` sends them again.
    /// # Errors
    /// The server may not have the history that acknowledged the rows. Report it with [`Self::send_failed`].
    pub fn check_history(head: &Answer<Head>, incarnation: Incarnation) -> Result<(), Cause> {
        const REPLACED: &str = "the database's stream was restored, recreated or deleted; see `highwater db rejoin`";
        match (&head.outcome, head.status) {
            (Outcome::Done(head), _) if head.incarnation == incarnation => Ok(()),
            (Outcome::Done(_), _) | (_, 404 | 410) => Err(cause("history", REPLACED, true)),
            // The send says what is wrong with the key.
            (_, 401..=403) => Ok(()),
            (_, 0) => Err(cause("unreachable", &head.describe(), false)),
            (_, 429) => Err(cause(&Kind::RateLimited.name(), &head.describe(), false)),
            _ => Err(cause("unavailable", &head.describe(), false)),
        }
    }

    /// The queue has confirmed the send that began at `began_ms`. See [`Self::note_backup_lag`] for the lag.
    pub fn confirmed(&mut self, queue: &str, batch: Batch, backup_lag_ms: Option<u64>, began_ms: u64) {
        self.confirmed_at_ms = Some(began_ms);
        self.note_backup_lag(backup_lag_ms, began_ms);
        self.sent(queue, batch);
    }

    /// The queues that recent rows were sent to.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &String> {
        self.confirmed.keys()
    }

    /// Forgets what it knows of the table. What the queues have confirmed stays true.
    pub fn restart(&mut self) {
        *self = Self { confirmed: std::mem::take(&mut self.confirmed), ages: self.ages, ..Self::default() };
    }

    /// Checks that backlogs and acknowledgements cover only rows that were scanned.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let newest_id = self.newest.as_ref().map_or(0, |newest| newest.id);
        require!(self.replicated_id <= newest_id, "row {} of {newest_id}", self.replicated_id);
        require!(self.unreplicated.iter().all(|rows| rows.last_id <= newest_id), "{:?}", self.unreplicated);
        for (queue, backlog) in &self.backlogs {
            require!(backlog.first.queue == *queue && backlog.last_id <= newest_id, "{backlog:?}");
            require!(backlog.rows > 0 && (1..=BATCH_ROWS_MAX).contains(&backlog.batch_rows), "{backlog:?}");
        }
        Ok(())
    }

    /// The next action.
    #[must_use]
    pub fn next(&self, view: View) -> Action {
        if !may_retry(self.failure.as_ref(), view.now_ms) {
            return Action::Backoff;
        }
        let awaited = self.unreplicated.iter().find(|rows| rows.commit > view.acknowledged_commit);
        let paused = awaited.is_some() && view.now_ms.abs_diff(self.scanned_at_ms) < SCAN_PAUSE_MS;
        let scan_due = view.changed_commit > self.scanned_commit && !paused;
        match self.ready_queue(view) {
            Some(queue) if self.scanned_last || !scan_due => return Action::Send(queue.clone()),
            _ if scan_due => return Action::Scan,
            _ => {}
        }
        if self.disabled || self.backlogs.is_empty() {
            // Without these scans, a database with a few jobs between restores would never prune, and its table and
            // `confirmed` would gain a source at each restore.
            let is_aging = self.sent_ids.is_some_and(|(_, last)| self.ages.is_due(last, view.now_ms));
            return if is_aging && awaited.is_none() { Action::Scan } else { Action::Idle };
        }
        match awaited {
            Some(&Unreplicated { commit, .. }) => {
                // Never hurry a standby. To send, its replicator would take ownership of the database's stream, and the
                // server would then reject the writes of the machine that owns it now.
                let owns_commit = !view.standby || planted::active(Bug::RelayClaims);
                let hurry = owns_commit && commit - view.acknowledged_commit <= HURRY_COMMITS_MAX;
                Action::AwaitCommit { commit, hurry }
            }
            None => Action::Backoff,
        }
    }

    fn ready_queue(&self, view: View) -> Option<&String> {
        if self.disabled {
            return None;
        }
        let replicated_id = self.replicated_id(view);
        let is_ready = |(_, backlog): &(&String, &Backlog)| {
            backlog.first.id <= replicated_id && may_retry(backlog.failure.as_ref(), view.now_ms)
        };
        let mut ready = self.backlogs.iter().filter(is_ready).map(|(queue, _)| queue);
        ready.clone().find(|queue| **queue > self.last_queue).or_else(|| ready.next())
    }

    fn replicated_id(&self, view: View) -> i64 {
        let is_acknowledged =
            |rows: &&Unreplicated| rows.commit <= view.acknowledged_commit || planted::active(Bug::RelayUnacknowledged);
        self.unreplicated.iter().filter(is_acknowledged).map(|rows| rows.last_id).fold(self.replicated_id, i64::max)
    }

    /// Finds new rows. `view` must be older than the snapshot.
    /// # Errors
    /// The table's. Report it with [`Self::read_failed`].
    pub fn scan<T: Table>(&mut self, table: &T, view: View) -> Result<(), T::Error> {
        if !self.has_newest(table)? {
            self.restart();
        }
        let from = self.newest.as_ref().map_or(1, |newest| newest.id.saturating_add(1));
        let rows = table.rows(from..=i64::MAX, None, SCAN_ROWS_MAX)?;
        let is_complete = rows.len() < SCAN_ROWS_MAX;
        // If the server is lost, its backup may lack the last sent rows. They stay until it acknowledges again.
        let is_stalled = self.unreplicated.first().is_some_and(|rows| rows.commit > view.acknowledged_commit);
        self.replicated_id = self.replicated_id(view);
        self.unreplicated.retain(|rows| rows.commit > view.acknowledged_commit);
        if let Some(last) = rows.last() {
            self.unreplicated.truncate(1);
            self.unreplicated.push(Unreplicated { last_id: last.id, commit: table.commit() });
            self.newest = Some(last.clone());
        }
        for row in rows {
            self.add(row);
        }
        if is_complete {
            self.forget_deleted(table)?;
            if !is_stalled {
                self.ages.advance(self.sent_ids.map_or(0, |(_, last)| last), view.now_ms);
            }
            self.scanned_commit = view.changed_commit;
            self.scanned_at_ms = view.now_ms;
        }
        self.scanned_last = true;
        self.disabled = !table.is_enabled();
        self.failure = None;
        Ok(())
    }

    fn has_newest<T: Table>(&self, table: &T) -> Result<bool, T::Error> {
        let Some(newest) = &self.newest else { return Ok(true) };
        let found = table.rows(newest.id..=newest.id, None, 1)?;
        Ok(found.first() == Some(newest) || planted::active(Bug::RelayTrustsRowIds))
    }

    fn add(&mut self, row: Row) {
        if self.is_sent(row.id, &row.queue, &row.stamp) {
            self.note_sent(row.id);
        } else if let Some(backlog) = self.backlogs.get_mut(&row.queue) {
            backlog.rows += 1;
            backlog.last_id = row.id;
        } else {
            let backlog = Backlog { rows: 1, failure: None, last_id: row.id, batch_rows: BATCH_ROWS_MAX, first: row };
            self.backlogs.insert(backlog.first.queue.clone(), backlog);
        }
    }

    fn note_sent(&mut self, id: i64) {
        let (first, last) = self.sent_ids.unwrap_or((id, id));
        self.sent_ids = Some((first.min(id), last.max(id)));
    }

    /// Moves the start of `sent_ids` past deleted and held rows, so that pruning does not read them again and again.
    fn forget_deleted<T: Table>(&mut self, table: &T) -> Result<(), T::Error> {
        let first = self.first_sent_id(table)?;
        self.sent_ids = first.zip(self.sent_ids).map(|(first, (_, last))| (first, last));
        for sources in self.confirmed.values_mut() {
            sources.retain(|_, (_, id)| first.is_some_and(|first| *id >= first));
        }
        self.confirmed.retain(|_, sources| !sources.is_empty());
        Ok(())
    }

    fn first_sent_id<T: Table>(&self, table: &T) -> Result<Option<i64>, T::Error> {
        let Some((mut from, last)) = self.sent_ids else { return Ok(None) };
        // Unless a queue is held, the first row in the range was sent.
        let mut limit = 1;
        loop {
            let rows = table.rows(from..=last, None, limit)?;
            if let Some(sent) = rows.iter().find(|row| self.is_sent(row.id, &row.queue, &row.stamp)) {
                return Ok(Some(sent.id));
            }
            let Some(held) = rows.last().filter(|row| row.id < last) else { return Ok(None) };
            from = held.id + 1;
            limit = SCAN_ROWS_MAX;
        }
    }

    /// The rows to send to a queue. `None` if the application has deleted rows, after which the table is scanned again.
    /// # Errors
    /// The table's. Report it with [`Self::read_failed`].
    pub fn batch<T: Table>(&mut self, table: &T, queue: &str, view: View) -> Result<Option<Batch>, T::Error> {
        let Some(backlog) = self.backlogs.get(queue) else { return Ok(None) };
        let rows = table.rows(backlog.first.id..=backlog.last_id, Some(queue), backlog.batch_rows + 1)?;
        if rows.first() != Some(&backlog.first) || !self.has_newest(table)? {
            self.restart();
            return Ok(None);
        }
        let replicated_id = self.replicated_id(view);
        let count = rows.partition_point(|row| row.id <= replicated_id).min(backlog.batch_rows);
        let mut batch = Batch { rows, next: None };
        batch.truncate(count);
        self.scanned_last = false;
        queue.clone_into(&mut self.last_queue);
        self.failure = None;
        Ok((count > 0).then_some(batch))
    }

    /// The queue has stored the batch, now or earlier.
    pub fn sent(&mut self, queue: &str, batch: Batch) {
        for rows in batch.rows.chunk_by(|a, b| a.stamp.source == b.stamp.source) {
            let sources = self.confirmed.entry(queue.to_owned()).or_default();
            let last = sources.entry(rows[0].stamp.source.clone()).or_default();
            *last = rows.iter().map(Row::sequence).fold(*last, Ord::max);
        }
        for row in &batch.rows {
            self.note_sent(row.id);
            self.ages.note_sent(row.id);
        }
        let (Some(backlog), Some(next)) = (self.backlogs.remove(queue), batch.next) else { return };
        let rest = Backlog {
            first: next,
            rows: backlog.rows.saturating_sub(batch.rows.len() as u64).max(1),
            failure: None,
            last_id: backlog.last_id,
            batch_rows: backlog.batch_rows.saturating_mul(2).min(BATCH_ROWS_MAX),
        };
        self.backlogs.insert(queue.to_owned(), rest);
    }

    /// The server's off-site backup has every message that was confirmed over `lag_ms` before the request that began
    /// at `began_ms`. `None` if the server has no such backup.
    pub fn note_backup_lag(&mut self, lag_ms: Option<u64>, began_ms: u64) {
        if !planted::active(Bug::RelayIgnoresBackup) {
            self.ages.note_backup_lag(lag_ms, began_ms);
        }
    }

    /// The queue has not confirmed the batch. The attempt lasted `took_ms`.
    pub fn send_failed(&mut self, queue: &str, batch: Batch, cause: Cause, now_ms: u64, took_ms: u64) {
        if planted::active(Bug::RelayForgetsFailure) && !cause.rejected {
            return self.sent(queue, batch);
        }
        let Some(backlog) = self.backlogs.get_mut(queue) else { return };
        if cause.rejected && batch.rows.len() > 1 {
            // A batch is stored whole or not at all. A smaller one may fit into the queue, or leave out the row that
            // was rejected.
            backlog.batch_rows = 1;
        } else {
            backlog.failure = Some(Failure::after(backlog.failure.as_ref(), cause, now_ms, took_ms));
        }
    }

    /// The table could not be read.
    pub fn read_failed(&mut self, cause: Cause, now_ms: u64) {
        let failure = Failure::after(self.failure.as_ref(), cause, now_ms, 0);
        self.failure = Some(failure);
    }

    /// Whether a row's queue has confirmed it.
    #[must_use]
    pub fn is_sent(&self, id: i64, queue: &str, stamp: &Stamp) -> bool {
        let last = self.confirmed.get(queue).and_then(|sources| sources.get(&stamp.source));
        last.is_some_and(|last| (stamp.commit, id) <= *last)
    }

    /// The IDs among which sent rows are deleted. The newest row stays, so that the next scan can continue from it.
    #[must_use]
    pub fn prunable_ids(&self) -> Option<RangeInclusive<i64>> {
        let ids = match &self.newest {
            Some(newest) => self.sent_ids?.0..=self.ages.old_id.min(newest.id - 1),
            // A short-lived process may make its only commit before the first scan.
            None => 1..=self.ages.old_id,
        };
        (!ids.is_empty()).then_some(ids)
    }

    /// The unsent rows, by queue.
    #[must_use]
    pub fn backlogs(&self) -> &BTreeMap<String, Backlog> {
        &self.backlogs
    }

    /// Why the table cannot be read.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// Whether rows are sent at all.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.disabled
    }

    /// Records that the commits after `changed_commit`, up to `last_commit`, inserted no rows. Returns whether that
    /// is news.
    pub(crate) fn skip_commits(&mut self, changed_commit: u64, last_commit: u64) -> bool {
        let skips = (changed_commit..last_commit).contains(&self.scanned_commit);
        if skips {
            self.scanned_commit = last_commit;
        }
        skips
    }

    /// The ID of the last row, once the commits up to `commit` are scanned.
    #[must_use]
    pub fn last_id_at(&self, commit: u64) -> Option<i64> {
        (self.scanned_commit >= commit).then(|| self.newest.as_ref().map_or(0, |newest| newest.id))
    }

    /// Whether there is no point in waiting for the rows up to this ID: each is sent, or is held because its queue
    /// rejected a send, or the outbox is disabled.
    #[must_use]
    pub fn is_drained(&self, id: i64) -> bool {
        let is_rejected = |backlog: &Backlog| backlog.failure.as_ref().is_some_and(|failure| failure.cause.rejected);
        self.disabled || self.backlogs.values().all(|backlog| backlog.first.id > id || is_rejected(backlog))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Table for Vec<Row> {
        type Error = std::convert::Infallible;

        fn rows(&self, ids: RangeInclusive<i64>, _: Option<&str>, limit: usize) -> Result<Vec<Row>, Self::Error> {
            Ok(self.iter().filter(|row| ids.contains(&row.id)).take(limit).cloned().collect())
        }

        fn commit(&self) -> u64 {
            1
        }

        fn is_enabled(&self) -> bool {
            true
        }
    }

    #[test]
    fn sent_rows_stay_while_the_server_is_down() {
        let stamp = Stamp { source: "0".repeat(32), commit: 1 };
        let row = |id: i64| Row { id, queue: "jobs".to_owned(), stamp: stamp.clone(), created_at: 0 };
        let view = |second: u64, acknowledged_commit| View {
            now_ms: second * 1_000,
            changed_commit: 1,
            acknowledged_commit,
            standby: false,
        };
        let mut table = vec![row(1), row(2)];
        let mut machine = Machine::default();
        let Ok(()) = machine.scan(&table, view(100, 1));
        let Ok(batch) = machine.batch(&table, "jobs", view(100, 1));
        machine.sent("jobs", batch.expect("rows"));
        for second in 101..200 {
            table.push(row(second as i64));
            let Ok(()) = machine.scan(&table, view(second, 0));
        }
        assert_eq!(machine.prunable_ids(), None);
        for second in [200, 210] {
            let Ok(()) = machine.scan(&table, view(second, 1));
        }
        assert_eq!(machine.prunable_ids(), Some(1..=2));
    }

    #[test]
    fn rows_of_earlier_restores_become_prunable_without_a_commit() {
        let row = |id: i64| {
            let stamp = Stamp { source: format!("{id:032x}"), commit: 1 };
            Row { id, queue: "jobs".to_owned(), stamp, created_at: 0 }
        };
        let table = Vec::from_iter((1..=50).map(row));
        let mut machine = Machine::default();
        let mut scans = 0;
        for second in 100..200 {
            let view = View { now_ms: second * 1_000, changed_commit: 1, acknowledged_commit: 1, standby: false };
            match machine.next(view) {
                Action::Scan => {
                    let Ok(()) = machine.scan(&table, view);
                    scans += 1;
                }
                Action::Send(queue) => {
                    let Ok(batch) = machine.batch(&table, &queue, view);
                    machine.sent(&queue, batch.expect("rows"));
                }
                _ => {}
            }
            assert!(second > 111 || machine.prunable_ids().is_none(), "sent rows must stay for 10 s");
        }
        assert_eq!(machine.prunable_ids(), Some(1..=49));
        assert_eq!(scans, 3);

        let view = View { now_ms: 200_000, changed_commit: 2, acknowledged_commit: 2, standby: false };
        let Ok(()) = machine.scan(&vec![row(50)], view);
        assert_eq!(machine.confirmed["jobs"].len(), 1);
    }
}
