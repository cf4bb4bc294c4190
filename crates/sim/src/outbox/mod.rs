//! Simulates the transactional outbox: two application machines share a replicated database, and a *relay* on each
//! sends its outbox rows (*jobs*) to queues. An inbox worker commits a *marker* for each job before it acks it, so that
//! it can detect duplicates.
//!
//! It runs the production relay and queue state machines. The database, its replication and the inbox worker are
//! models: the main world checks the engine and the replicator, and the workers are written in Python and TypeScript.

mod database;
pub(crate) mod spool;

use crate::detection::{assert_state, begin_final_check};
use crate::invariants::{Checked, Invariant, hold};
use crate::run::{Failure, Report};
use crate::trace::Trace;
use database::{Database, History};
use highwater_base::Random;
use highwater_base::planted::{self, Bug};
use highwater_base::random::SplitMix;
use highwater_sqlite::outbox::machine::{Action, Batch, Cause, Machine};
use spool::{Job, QUEUES, Spool};
use std::collections::BTreeSet;
use std::rc::Rc;

const STEPS: u64 = 400;
/// Relay steps within which everything must arrive once the faults stop.
const HEAL_STEPS: u64 = 2_000;
/// Relay steps before `HEAL_STEPS`, during which queues may still be missing or full.
const BLOCKED_QUEUE_STEPS: u64 = 60;
const DAY_MS: u64 = 24 * 3_600_000;

/// Coverage events.
pub const COVERAGE_EVENTS: [&str; 11] = [
    "a row was pruned after its backup",
    "a row was pruned",
    "a row was cancelled",
    "a duplicate was dropped",
    "a queue rejected a batch",
    "a request arrived late",
    "a database was fenced",
    "a standby relayed",
    "the database went back in time",
    "a power loss undid commits",
    "a worker met a duplicate",
];

/// One of the application's machines.
struct Site {
    database: Database,
    relay: Machine,
    /// An earlier state of the relay, which is all that a crash leaves.
    saved_relay: Machine,
    in_flight: Option<(Batch, Vec<Job>)>,
    /// The job that the worker will ack once this commit is acknowledged.
    handled: Option<(u64, u64)>,
}

/// The newest point of the server's off-site backup.
#[derive(Default)]
struct Backup {
    taken_at_ms: u64,
    jobs: BTreeSet<u64>,
}

struct World {
    random: SplitMix,
    trace: Trace,
    now_ms: u64,
    stream: History,
    spool: Spool,
    /// Every fourth seed has one.
    backup: Option<Backup>,
    /// Of this many requests, one is delayed and one loses its response.
    requests_per_fault: usize,
    sites: Vec<Site>,
    /// Requests that timed out or lost their sender, and may still reach the queue.
    late: Vec<Vec<Job>>,
    last_job: u64,
    /// Jobs in the stream, and those of them that the application cancelled or undid.
    replicated: BTreeSet<u64>,
    withdrawn: BTreeSet<u64>,
    /// Jobs whose marker has reached the stream, and jobs that were acked.
    marked: BTreeSet<u64>,
    acked: BTreeSet<u64>,
}

/// Runs one seed to completion. `print` streams the trace.
/// # Errors
/// The first invariant violation.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let mut world = World::new(seed, print);
    if let Err(violation) = (0..STEPS).try_for_each(|_| world.step()).and_then(|()| world.heal()) {
        let replay = format!("replay: HIGHWATER_SIM_OUTBOX_SEED={seed} cargo test -p highwater-sim outbox::random");
        return Err(Box::new(Failure { seed, violation, lines: world.trace.lines(), replay }));
    }
    Ok(Report {
        seed,
        hash: world.trace.hash(),
        events: world.trace.events(),
        elapsed_ms: world.now_ms,
        commits: world.stream.len() as u64 - 1,
        met: world.trace.coverage().clone(),
        verified_bytes: 0,
    })
}

impl World {
    fn new(seed: u64, print: bool) -> Self {
        let mut world = Self {
            random: SplitMix::new(seed),
            trace: Trace::new(print),
            now_ms: 0,
            stream: vec![Rc::default()],
            spool: Spool::new(),
            backup: seed.is_multiple_of(4).then(Backup::default),
            requests_per_fault: 0,
            sites: Vec::new(),
            late: Vec::new(),
            last_job: 0,
            replicated: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            marked: BTreeSet::new(),
            acked: BTreeSet::new(),
        };
        world.requests_per_fault = 3 + world.pick(8);
        world.sites = vec![world.restore_site(), world.restore_site()];
        world
    }

    fn restore_site(&mut self) -> Site {
        let database = Database::restore(&self.stream, self.random.next_u64().into());
        Site { database, relay: Machine::default(), saved_relay: Machine::default(), in_flight: None, handled: None }
    }

    fn pick(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn step(&mut self) -> Checked {
        // Backups must be further apart than the time for which sent rows stay in any case.
        self.now_ms += self.random.below(if self.backup.is_some() { 2_000 } else { 80 });
        let any = self.pick(2);
        // Mostly one machine writes, so that the other stays a standby for a while.
        let writer = usize::from(self.pick(25) == 0);
        let choice = self.pick(100);
        self.trace.note(self.now_ms, format_args!("choice {choice}, machine {any}, writer {writer}"));
        match choice {
            0..20 => return self.enqueue(writer),
            20..35 => self.replicate(any),
            35..78 => return self.relay(any, true),
            78..86 => return self.run_inbox_worker(writer),
            86..88 => self.cancel(writer),
            88..90 => self.crash(any),
            90 => self.replace(any),
            91 => self.restore_earlier_commit(writer),
            92 => self.sites[any].saved_relay = self.sites[any].relay.clone(),
            93..95 => return self.deliver_late(),
            95 => self.spool.fail_over(),
            96 if self.backup.is_some() => {
                self.backup = Some(Backup { taken_at_ms: self.now_ms, jobs: self.spool.stored.clone() });
            }
            96 => self.now_ms += 30 * DAY_MS,
            97 => self.spool.create("late"),
            _ => self.spool.purge("small"),
        }
        Ok(())
    }

    /// A transaction inserts rows, and its trigger prunes.
    fn enqueue(&mut self, site_id: usize) -> Checked {
        let mut contents = self.sites[site_id].database.contents().clone();
        for _ in 0..=self.pick(4) {
            self.last_job += 1;
            let queue = QUEUES[self.pick(QUEUES.len())];
            self.sites[site_id].database.insert(&mut contents, queue, self.last_job);
        }
        let relay = &self.sites[site_id].relay;
        let newest_id = contents.outbox.keys().next_back().copied();
        for id in relay.prunable_ids().into_iter().flatten().filter(|id| Some(*id) < newest_id) {
            if let Some((row, job)) = contents.outbox.get(&id)
                && relay.is_sent(id, &row.queue, &row.stamp)
            {
                let stored = self.backup.as_ref().map_or(&self.spool.stored, |backup| &backup.jobs);
                let is_done = stored.contains(job) || self.withdrawn.contains(job);
                hold(Invariant::PrunedIsStored, is_done, || format!("{row:?}"))?;
                contents.outbox.remove(&id);
                self.trace.count(if self.backup.is_some() {
                    "a row was pruned after its backup"
                } else {
                    "a row was pruned"
                });
            }
        }
        let rolls_back = self.pick(10) == 0;
        if !rolls_back {
            self.sites[site_id].database.commit(contents);
        }
        Ok(())
    }

    /// The application deletes the newest rows, whose IDs are then reused.
    fn cancel(&mut self, site_id: usize) {
        let mut contents = self.sites[site_id].database.contents().clone();
        for _ in 0..=self.pick(8) {
            if let Some((_, (_, job))) = contents.outbox.pop_last() {
                self.withdrawn.insert(job);
                self.trace.count("a row was cancelled");
            }
        }
        self.sites[site_id].database.commit(contents);
    }

    /// A point-in-time restore, adopted as the next commit.
    fn restore_earlier_commit(&mut self, site_id: usize) {
        let commit = self.pick(self.sites[site_id].database.acknowledged as usize + 1);
        let site = &mut self.sites[site_id];
        let earlier = (*site.database.log[commit]).clone();
        for (id, row) in &site.database.contents().outbox {
            if earlier.outbox.get(id) != Some(row) {
                self.withdrawn.insert(row.1);
            }
        }
        self.trace.count("the database went back in time");
        site.database.commit(earlier);
        site.relay.restart();
    }

    /// One round of a standby or of the replicator.
    fn replicate(&mut self, site_id: usize) {
        let database = &mut self.sites[site_id].database;
        if database.standby {
            // A standby's commits look unacknowledged until its round ends.
            database.acknowledged = database.last_commit();
            database.log.clone_from(&self.stream);
        } else if !database.continues(&self.stream) {
            self.trace.count("a database was fenced");
            self.replace(site_id);
        } else if let Some(contents) = database.log.get(self.stream.len()) {
            self.replicated.extend(contents.outbox.values().map(|(_, job)| *job));
            self.marked.extend(&contents.inbox);
            self.stream.push(contents.clone());
            database.acknowledged = self.stream.len() as u64 - 1;
        }
    }

    /// The machine is lost, and the database is restored on another.
    fn replace(&mut self, site_id: usize) {
        self.abandon_request(site_id);
        self.sites[site_id] = self.restore_site();
    }

    fn crash(&mut self, site_id: usize) {
        self.abandon_request(site_id);
        let loses_power = self.pick(2) == 0;
        let site = &mut self.sites[site_id];
        if loses_power && site.database.last_commit() > site.database.acknowledged {
            site.database.log.truncate(site.database.acknowledged as usize + 1);
            self.trace.count("a power loss undid commits");
        }
        site.relay = site.saved_relay.clone();
        site.relay.restart();
        site.handled = None;
    }

    fn abandon_request(&mut self, site_id: usize) {
        if let Some((_, jobs)) = self.sites[site_id].in_flight.take() {
            self.late.push(jobs);
        }
    }

    fn relay(&mut self, site_id: usize, with_faults: bool) -> Checked {
        if let Some((batch, jobs)) = self.sites[site_id].in_flight.take() {
            return self.finish_send(site_id, batch, jobs, with_faults);
        }
        let Site { database, relay, in_flight, .. } = &mut self.sites[site_id];
        assert_state(relay.check_invariants())?;
        let view = database.view(self.now_ms);
        let action = relay.next(view);
        self.trace.note(self.now_ms, format_args!("relay {site_id}: {action:?}"));
        match action {
            Action::Scan => {
                let Ok(()) = relay.scan(database, view);
            }
            Action::Send(queue) => {
                let Ok(Some(batch)) = relay.batch(database, &queue, view) else { return Ok(()) };
                let jobs = Vec::from_iter(batch.rows.iter().map(|row| database.contents().outbox[&row.id].clone()));
                *in_flight = Some((batch, jobs));
                if database.standby {
                    self.trace.count("a standby relayed");
                }
            }
            Action::AwaitCommit { hurry: true, .. } => {
                hold(Invariant::OnlyWritersClaim, !database.standby, || {
                    format!("the relay of standby {site_id} pushed")
                })?;
                self.replicate(site_id);
            }
            _ => {}
        }
        Ok(())
    }

    fn finish_send(&mut self, site_id: usize, batch: Batch, jobs: Vec<Job>, with_faults: bool) -> Checked {
        let queue = jobs[0].0.queue.clone();
        let cause = |text: &str, rejected| Cause { code: String::new(), text: text.to_owned(), rejected };
        let result = match if with_faults { self.pick(self.requests_per_fault) } else { usize::MAX } {
            0 => {
                self.late.push(jobs);
                Err(cause("the request is delayed", false))
            }
            1 => {
                self.store(&jobs)?;
                Err(cause("the response is lost", false))
            }
            _ if self.store(&jobs)? => Ok(()),
            _ => Err(cause("rejected", true)),
        };
        self.trace
            .note(self.now_ms, format_args!("relay {site_id}: {} row(s) for {queue}: {result:?}", batch.rows.len()));
        match result {
            Ok(()) => {
                let lag_ms = self.backup.as_ref().map(|backup| self.now_ms - backup.taken_at_ms);
                self.sites[site_id].relay.note_backup_lag(lag_ms, self.now_ms);
                self.sites[site_id].relay.sent(&queue, batch);
            }
            Err(cause) => self.sites[site_id].relay.send_failed(&queue, batch, cause, self.now_ms, 0),
        }
        Ok(())
    }

    fn deliver_late(&mut self) -> Checked {
        if self.late.is_empty() {
            return Ok(());
        }
        let index = self.pick(self.late.len());
        let jobs = self.late.swap_remove(index);
        self.trace.count("a request arrived late");
        self.store(&jobs).map(drop)
    }

    /// Returns whether the queue took the batch.
    fn store(&mut self, jobs: &[Job]) -> Checked<bool> {
        for (row, job) in jobs {
            hold(Invariant::JobsAreReplicated, self.replicated.contains(job), || format!("{row:?}"))?;
        }
        let result = self.spool.send(jobs)?;
        match result {
            Ok(0) => {}
            Ok(_) => self.trace.count("a duplicate was dropped"),
            Err(_) => self.trace.count("a queue rejected a batch"),
        }
        Ok(result.is_ok())
    }

    /// The inbox worker commits a marker, or acks once that commit is acknowledged.
    fn run_inbox_worker(&mut self, site_id: usize) -> Checked {
        let gives_up = self.pick(3) == 0;
        let site = &mut self.sites[site_id];
        if let Some((job, commit)) = site.handled {
            if commit <= site.database.acknowledged {
                hold(Invariant::AckFollowsMarker, self.marked.contains(&job), || format!("job {job}"))?;
                self.acked.insert(job);
                site.handled = None;
            } else if gives_up {
                site.handled = None;
            }
            return Ok(());
        }
        let Some(&job) = self.spool.stored.difference(&self.acked).next() else { return Ok(()) };
        let mut contents = site.database.contents().clone();
        let is_new = contents.inbox.insert(job);
        if is_new {
            site.database.commit(contents);
        } else {
            self.trace.count("a worker met a duplicate");
        }
        let waits = is_new || !planted::active(Bug::AckUnsyncedDuplicate);
        site.handled = Some((job, if waits { site.database.last_commit() } else { 0 }));
        Ok(())
    }

    /// One machine keeps the database open. After a while the queues accept everything.
    fn heal(&mut self) -> Checked {
        begin_final_check();
        let site_id = self.pick(2);
        for _ in 0..BLOCKED_QUEUE_STEPS {
            self.now_ms += 500;
            self.replicate(site_id);
            self.relay(site_id, false)?;
        }
        self.spool.create("late");
        for _ in 0..HEAL_STEPS {
            self.now_ms += 500;
            self.spool.purge("small");
            self.replicate(site_id);
            self.relay(site_id, false)?;
            let database = &self.sites[site_id].database;
            if database.acknowledged == database.last_commit() && self.missing_job().is_none() {
                return Ok(());
            }
        }
        let missing = self.missing_job();
        hold(Invariant::JobsArrive, missing.is_none(), || format!("job {missing:?} is in no queue"))
    }

    fn missing_job(&self) -> Option<u64> {
        self.replicated.difference(&self.spool.stored).find(|job| !self.withdrawn.contains(job)).copied()
    }
}
