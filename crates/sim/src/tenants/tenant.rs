//! One tenant's database: its engine and replicator, its outbox table and its relay.

use super::service::{Link, Service};
use crate::database::{Context, Database};
use crate::invariants::{Checked, Invariant, hold};
use crate::message::Reply;
use crate::network::TIMEOUT_MS;
use crate::oracle::Oracle;
use crate::outbox::spool::Job;
use highwater_sqlite::outbox::machine::{Action, Batch, Cause, Machine, Table, View};
use highwater_sqlite::outbox::schema::{Row, Stamp};
use highwater_sqlite::pending::Work;
use std::convert::Infallible;
use std::ops::RangeInclusive;

/// A model of the outbox table. Its rows are never pruned.
#[derive(Default)]
struct Outbox {
    jobs: Vec<Job>,
    last_commit: u64,
}

impl Table for Outbox {
    type Error = Infallible;

    fn rows(&self, ids: RangeInclusive<i64>, queue: Option<&str>, limit: usize) -> Result<Vec<Row>, Infallible> {
        let rows = self.jobs.iter().map(|(row, _)| row);
        let wanted = rows.filter(|row| ids.contains(&row.id) && queue.is_none_or(|queue| row.queue == queue));
        Ok(wanted.take(limit).cloned().collect())
    }

    fn commit(&self) -> u64 {
        self.last_commit
    }

    fn is_enabled(&self) -> bool {
        true
    }
}

/// A send of the relay whose result has not arrived yet.
struct Sending {
    queue: String,
    batch: Batch,
    result: Result<(), Cause>,
    took_ms: u64,
    ends_at_ms: u64,
}

pub struct Tenant {
    database: Database,
    /// Whether the application has a connection.
    pub is_open: bool,
    outbox: Outbox,
    relay: Machine,
    /// The replicator's next reply, and when it arrives.
    reply: Option<(u64, Reply)>,
    sending: Option<Sending>,
}

/// How long a request takes.
fn latency_ms(link: Link) -> u64 {
    if matches!(link, Link::Silent | Link::LosesResponses) { TIMEOUT_MS } else { 1 }
}

impl Tenant {
    pub fn new(database: Database) -> Self {
        Self {
            database,
            is_open: false,
            outbox: Outbox::default(),
            relay: Machine::default(),
            reply: None,
            sending: None,
        }
    }

    pub fn is_attached(&self) -> bool {
        self.database.is_up()
    }

    pub fn attach(&mut self, context: &mut Context<'_>) -> Checked {
        if !self.is_attached() {
            self.database.start(context)?;
            hold(Invariant::Heals, self.is_attached(), || self.database.describe())?;
            self.database.send_pending(context);
            self.outbox.last_commit = self.database.progress().map_or(0, |progress| progress.last_lsn);
            self.relay.restart();
        }
        Ok(())
    }

    /// Returns the state of the work that it leaves. Results in flight are lost.
    pub fn detach(&mut self, oracle: &mut Oracle) -> Work {
        let work = self.work();
        self.database.close(oracle);
        self.reply = None;
        self.sending = None;
        work
    }

    pub fn work(&self) -> Work {
        let commits = self.database.commit_work().expect("it is attached");
        commits.and_outbox(&self.relay, self.changed_commit())
    }

    fn changed_commit(&self) -> u64 {
        self.outbox.jobs.last().map_or(0, |(row, _)| row.stamp.commit)
    }

    /// Runs a transaction that enqueues `job`, if there is one.
    pub fn commit(&mut self, job: Option<(&str, u64)>, context: &mut Context<'_>) -> Checked {
        let before = self.outbox.last_commit;
        self.database.commit(context);
        if !self.is_attached() {
            // The engine failed in the commit, and the application opens it again.
            self.reply = None;
            self.sending = None;
            self.attach(context)?;
        }
        self.outbox.last_commit = self.database.progress().map_or(before, |progress| progress.last_lsn);
        if let Some((queue, job)) = job.filter(|_| self.outbox.last_commit > before) {
            let stamp = Stamp { source: Stamp::source_of(self.database.lineage()), commit: self.outbox.last_commit };
            let row = Row { id: self.outbox.jobs.len() as i64 + 1, queue: queue.to_owned(), stamp, created_at: 0 };
            self.outbox.jobs.push((row, job));
        }
        Ok(())
    }

    /// Lets the replicator and the relay take a step.
    pub fn run(&mut self, service: &mut Service, context: &mut Context<'_>) -> Checked {
        let now_ms = context.now_ms;
        if let Some((_, reply)) = self.reply.take_if(|(at_ms, _)| *at_ms <= now_ms) {
            self.database.answered(reply, context);
        }
        self.database.perform(context)?;
        if let Some(request) = context.asks.pop() {
            let arrives = matches!(service.link, Link::Up | Link::LosesResponses);
            let reply = if arrives { Some(service.execute(&request, now_ms)?) } else { None };
            let reply = reply.filter(|_| service.link == Link::Up).unwrap_or_else(|| request.unanswered("an outage"));
            self.reply = Some((now_ms + latency_ms(service.link), reply));
        }
        self.relay(service, now_ms)
    }

    fn relay(&mut self, service: &mut Service, now_ms: u64) -> Checked {
        if let Some(Sending { queue, batch, result, took_ms, .. }) =
            self.sending.take_if(|sending| sending.ends_at_ms <= now_ms)
        {
            match result {
                Ok(()) => self.relay.sent(&queue, batch),
                Err(cause) => self.relay.send_failed(&queue, batch, cause, now_ms, took_ms),
            }
        }
        if self.sending.is_some() {
            return Ok(());
        }
        let acknowledged_commit = self.database.progress().map_or(0, |progress| progress.acknowledged_lsn);
        let view = View { now_ms, changed_commit: self.changed_commit(), acknowledged_commit, standby: false };
        match self.relay.next(view) {
            Action::Scan => {
                let Ok(()) = self.relay.scan(&self.outbox, view);
            }
            Action::Send(queue) => {
                let Ok(Some(batch)) = self.relay.batch(&self.outbox, &queue, view) else { return Ok(()) };
                let jobs = Vec::from_iter(batch.rows.iter().map(|row| self.outbox.jobs[row.id as usize - 1].clone()));
                let is_replicated = batch.rows.iter().all(|row| row.stamp.commit <= acknowledged_commit);
                hold(Invariant::JobsAreReplicated, is_replicated, || format!("{:?}", batch.rows))?;
                let arrives = matches!(service.link, Link::Up | Link::LosesResponses);
                let is_stored = arrives && service.spool.send(&jobs)?.is_ok();
                let cause = Cause { code: String::new(), text: String::new(), rejected: service.link == Link::Up };
                let result = if is_stored && service.link == Link::Up { Ok(()) } else { Err(cause) };
                let took_ms = latency_ms(service.link);
                self.sending = Some(Sending { queue, batch, result, took_ms, ends_at_ms: now_ms + took_ms });
            }
            _ => {}
        }
        Ok(())
    }

    /// The first job that no queue has stored.
    pub fn missing_job(&self, service: &Service) -> Option<&Row> {
        self.outbox.jobs.iter().find(|(_, job)| !service.spool.stored.contains(job)).map(|(row, _)| row)
    }

    /// Checks from its files that every commit and job was sent, and returns the number of commits.
    pub fn check_sent(&mut self, service: &Service, context: &mut Context<'_>) -> Checked<u64> {
        self.attach(context)?;
        hold(Invariant::NothingStaysPending, self.database.is_drained(), || self.database.describe())?;
        let missing = self.missing_job(service);
        hold(Invariant::NothingStaysPending, missing.is_none(), || format!("{}: {missing:?}", self.database.name()))?;
        Ok(self.outbox.last_commit)
    }
}
