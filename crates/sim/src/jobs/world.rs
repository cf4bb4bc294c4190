//! One run of the jobs simulation: the application, its relay, an operator, and the faults.

use super::database::Database;
use super::draws::{DEAD_LETTERS, Draws, QUEUE, unique_key};
use super::ledger::Ledger;
use super::spool::Spool;
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_queue::api::{Caller, Delivery, Manage, State, Task, TaskKind};
use highwater_queue::format::Version;
use highwater_queue::message::Origin;
use highwater_queue::schedule::Definition;
use highwater_queue::transfer::{Listing, Mover, Step};
use highwater_queue::{Batch, Content, Error, Message, Request, Response, Setting, Settings, retake};
use highwater_sqlite::outbox::machine::{self as relay, Action, Cause, View};
use std::collections::BTreeMap;

const STEP_MS: u64 = 500;
const FAULT_STEPS: u64 = 400;
const DRAIN_STEPS_MAX: u64 = 40_000;
const SCHEDULE: &str = "tick";

/// Who waits for a record.
pub(super) enum Waiter {
    Nobody,
    /// An operator who deletes messages.
    Deletion,
    /// A worker that acks this message.
    Ack(u64),
    /// The relay with this number, for these jobs.
    Relay(u64, Vec<usize>),
}

/// The job that a worker runs.
pub(super) struct Running {
    pub message: Delivery,
    pub saw_commit: u64,
    pub ends_at: u64,
    /// The primary has changed since it got its lease.
    pub must_retake: bool,
}

pub(super) struct World {
    pub draws: Draws,
    pub trace: Trace,
    pub now: u64,
    pub has_faults: bool,
    pub database: Database,
    pub ledger: Ledger,
    pub workers: Vec<Option<Running>>,
    pub workers_return_at: u64,
    /// The longest that a usual job takes.
    pub job_ms: u64,
    /// When a limit last withheld messages, until the primary has had the chance to log that.
    pub unlogged_withheld_at: Option<u64>,
    settings: Settings,
    pub retake_seconds: u64,
    /// No message may be delivered before this time.
    pub retakes_until: u64,
    spools: [Spool<Waiter>; 2],
    /// The index of each queue's spool.
    directory: BTreeMap<String, usize>,
    mover: Option<Mover>,
    relay: relay::Machine,
    relay_number: u64,
    relay_batch: Option<relay::Batch>,
}

impl World {
    pub fn new(seed: u64, trace: Trace, version: Version) -> Self {
        let mut draws = Draws(SplitMix::new(seed));
        Self {
            trace,
            now: 0,
            has_faults: true,
            database: Database::default(),
            ledger: Ledger::default(),
            workers: (0..draws.between(1..5)).map(|_| None).collect(),
            workers_return_at: 0,
            job_ms: draws.between(500..4_000),
            unlogged_withheld_at: None,
            settings: draws.settings(),
            retake_seconds: if version >= Version::Eight { draws.sometimes(50, 2..10).unwrap_or(0) } else { 0 },
            retakes_until: 0,
            spools: [1, 2].map(|number| Spool::new(number, version)),
            directory: [QUEUE, DEAD_LETTERS].map(|queue| (queue.to_owned(), 0)).into(),
            mover: None,
            relay: relay::Machine::default(),
            relay_number: 0,
            relay_batch: None,
            draws,
        }
    }

    pub fn run(&mut self) -> Checked {
        self.create_queues()?;
        let commit_percent = self.draws.between(10..60);
        for _ in 0..FAULT_STEPS {
            if self.draws.chance(commit_percent) {
                self.database.commit += 1;
                for _ in 0..self.draws.between(1..3) {
                    let message = self.draws.message();
                    self.enqueue(message);
                }
            }
            self.disturb()?;
            self.step()?;
        }
        self.has_faults = false;
        begin_final_check();
        self.drain()?;
        for (queue, spool) in &self.directory {
            self.spools[*spool].messages(queue).iter().for_each(|dead| self.ledger.dropped(dead.id));
        }
        self.spools.iter().try_for_each(Spool::check_replicas)?;
        self.ledger.check(&self.database)?;
        self.ledger.check_repeats(&self.database, &self.settings)
    }

    fn create_queues(&mut self) -> Checked {
        self.trace.note(0, format_args!("{:?}", self.settings));
        for (queue, settings) in [(DEAD_LETTERS, Settings::default()), (QUEUE, self.settings.clone())] {
            self.manage(queue, Manage::Put { settings, unlisted: false });
            self.commit_all(0)?;
        }
        if self.retake_seconds > 0 {
            self.request(QUEUE, retake::set_seconds(self.retake_seconds).expect("within the limit"), Waiter::Nobody);
            self.commit_all(0)?;
        }
        if self.draws.chance(25) {
            let content = Content { unique_key: Some(unique_key(0)), ..Content::default() };
            let (cron, time_zone) = ("*/15 * * * * *".to_owned(), "UTC".to_owned());
            let definition = Box::new(Definition { cron, time_zone, content, ttl_seconds: None });
            self.request(QUEUE, Request::PutSchedule(SCHEDULE.to_owned(), definition), Waiter::Nobody);
        }
        Ok(())
    }

    /// Runs without faults until only dead messages are left.
    fn drain(&mut self) -> Checked {
        for _ in 0..DRAIN_STEPS_MAX {
            self.step()?;
            let queue = self.spools[self.directory[QUEUE]].describe(QUEUE);
            if queue.paused {
                self.manage(QUEUE, Manage::SetPaused(false));
            }
            if queue.schedules > 0 {
                self.manage(QUEUE, Manage::DeleteSchedule(SCHEDULE.to_owned()));
            }
            let is_relayed = self.relay_batch.is_none() && self.relay.next(self.view()) == Action::Idle;
            let is_quiet = |spool: &Spool<Waiter>| spool.is_idle() && !spool.primary.tasks().any(Task::has_work_left);
            if is_relayed && queue.ready + queue.delayed + queue.leased == 0 && self.spools.iter().all(is_quiet) {
                return Ok(());
            }
        }
        Err(Invariant::Heals.violation(format!("{:?}", self.spools[self.directory[QUEUE]].describe(QUEUE))))
    }

    fn step(&mut self) -> Checked {
        self.now += STEP_MS;
        for spool in 0..self.spools.len() {
            let was_idle = self.spools[spool].is_idle();
            self.spools[spool].tick(self.now);
            if spool == self.directory[QUEUE] && !self.is_moving() {
                self.spools[spool].check_reports(QUEUE)?;
            }
            // Otherwise the records wait while workers and the relay act.
            if !self.has_faults || self.draws.chance(70) {
                self.commit_all(spool)?;
                if was_idle && spool == self.directory[QUEUE] && !self.is_moving() {
                    self.ledger.withheld_at = self.unlogged_withheld_at.take().unwrap_or(self.ledger.withheld_at);
                }
            }
        }
        self.run_relay();
        self.run_workers()?;
        self.run_mover()
    }

    pub fn request(&mut self, queue: &str, request: Request, waiter: Waiter) -> Option<Result<Response, Error>> {
        self.spools[self.directory[queue]].request(queue, request, waiter)
    }

    fn manage(&mut self, queue: &str, manage: Manage) {
        let is_deletion = matches!(manage, Manage::Purge { .. } | Manage::DeleteMessage(_));
        self.request(queue, Request::Manage(manage), if is_deletion { Waiter::Deletion } else { Waiter::Nobody });
    }

    /// Adds a job to the database's latest commit.
    pub fn enqueue(&mut self, message: Message) {
        let job = self.ledger.add(message, self.database.commit);
        self.trace.note(self.now, format_args!("commit {} enqueues job {job}", self.database.commit));
        self.database.enqueue(QUEUE, job);
    }

    /// Returns the result of the last record.
    fn commit_all(&mut self, spool: usize) -> Checked<Option<Result<Response, Error>>> {
        let mut last = None;
        while let Some(result) = self.commit_next(spool)? {
            last = Some(result);
        }
        Ok(last)
    }

    fn commit_next(&mut self, spool: usize) -> Checked<Option<Result<Response, Error>>> {
        let Some((record, waiter)) = self.spools[spool].next_record() else { return Ok(None) };
        let is_deletion = matches!(waiter, Some(Waiter::Deletion));
        let removes = is_deletion || record.expires_messages_of() == Some(QUEUE);
        let before = removes.then(|| (self.spools[spool].messages(QUEUE), self.spools[spool].describe(QUEUE).expired));
        let acks = |world: &Self| world.spools[spool].describe(QUEUE).acked;
        let acks_before = matches!(waiter, Some(Waiter::Ack(_))).then(|| acks(self));
        let (result, waiter) = self.spools[spool].commit(record);
        if let Some(Waiter::Ack(id)) = waiter
            && acks_before < Some(acks(self))
        {
            self.ledger.acked.insert(id);
        }
        if let Some((messages, expired)) = before {
            self.note_removals(spool, &messages, (!is_deletion).then_some(expired))?;
        }
        if let Some(Waiter::Relay(number, jobs)) = waiter {
            if let Ok(Response::Sent(sent)) = &result {
                self.note_arrivals(spool, &jobs, sent)?;
            }
            let is_lost = self.has_faults && self.draws.chance(10);
            self.end_relay_request(number, (!is_lost).then_some(result.is_ok()));
        }
        Ok(Some(result))
    }

    fn note_arrivals(&mut self, spool: usize, jobs: &[usize], sent: &[(u64, bool)]) -> Checked {
        let messages = self.spools[spool].messages(QUEUE);
        let pending =
            messages.iter().filter(|message| message.state != State::Dead).map(|message| message.id).collect();
        for (job, (id, is_duplicate)) in jobs.iter().zip(sent).filter(|(_, (id, _))| *id != 0) {
            self.trace.note(self.now, format_args!("job {job} is message {id}, duplicate: {is_duplicate}"));
            self.trace.count(if *is_duplicate { "a job was merged" } else { "a job was stored" });
            self.ledger.arrived(*job, (*id, *is_duplicate), &pending, self.now)?;
            if self.ledger.jobs[*job].repeats_a_dropped_job {
                self.trace.count("a dropped job was repeated");
            }
        }
        Ok(())
    }

    /// Accounts for what a deletion or an expiry took away. For an expiry, `expired` is the statistic before it.
    fn note_removals(&mut self, spool: usize, before: &[Delivery], expired: Option<u64>) -> Checked {
        let is_dead = |message: &Delivery| message.state == State::Dead;
        let after = BTreeMap::from_iter(self.spools[spool].messages(QUEUE).iter().map(|one| (one.id, is_dead(one))));
        let removed = Vec::from_iter(before.iter().filter(|one| after.get(&one.id) != Some(&is_dead(one))));
        let counted = self.spools[spool].describe(QUEUE).expired;
        let is_counted = expired.is_none_or(|expired| counted == expired + removed.len() as u64);
        hold(Invariant::JobsAreAccountedFor, is_counted, || format!("not all are counted as expired: {removed:?}"))?;
        for message in removed {
            self.trace
                .note(self.now, format_args!("message {} is removed, expired: {}", message.id, expired.is_some()));
            if expired.is_some() && !is_dead(message) {
                self.trace.count("a job expired");
                self.ledger.expired(message.id, &self.settings, self.now)?;
            } else {
                self.ledger.dropped(message.id);
            }
        }
        Ok(())
    }

    fn view(&self) -> View {
        let commit = self.database.commit;
        View { now_ms: self.now, changed_commit: commit, acknowledged_commit: commit, standby: false }
    }

    fn run_relay(&mut self) {
        let view = self.view();
        if self.relay_batch.is_some() {
            return;
        }
        if self.relay.next(view) == Action::Scan {
            let Ok(()) = self.relay.scan(&self.database, view);
        }
        let Action::Send(queue) = self.relay.next(view) else { return };
        let Ok(Some(rows)) = self.relay.batch(&self.database, &queue, view) else { return };
        let jobs = Vec::from_iter(rows.rows.iter().map(|row| self.database.outbox[&row.id].1));
        let messages = rows.rows.iter().zip(&jobs).map(|(row, job)| {
            let mut message = self.ledger.jobs[*job].message.clone();
            let origin = Origin { source: row.stamp.source.clone(), sequence: (row.stamp.commit, row.id as u64) };
            message.content.origin = Some(Box::new(origin));
            message
        });
        let mut batch = Batch::new(messages.collect()).expect("the relay keeps to the limits");
        batch.set_undone(&self.database.undone_commits());
        self.relay_batch = Some(rows);
        if self.request(QUEUE, Request::Send(batch), Waiter::Relay(self.relay_number, jobs)).is_some() {
            self.end_relay_request(self.relay_number, None);
        }
    }

    /// `is_accepted` is `None` if the relay got no response.
    fn end_relay_request(&mut self, number: u64, is_accepted: Option<bool>) {
        let Some(batch) = self.relay_batch.take_if(|_| number == self.relay_number) else { return };
        if is_accepted == Some(true) {
            return self.relay.confirmed(QUEUE, batch, None, self.now);
        }
        let cause = Cause { code: String::new(), text: String::new(), rejected: is_accepted.is_some() };
        self.relay.send_failed(QUEUE, batch, cause, self.now, 0);
    }

    fn restart_application(&mut self) {
        self.relay = relay::Machine::default();
        self.relay_number += 1;
        self.relay_batch = None;
        self.database.writer += u64::from(self.draws.chance(40));
    }

    fn running_move(&self) -> Option<(usize, Task)> {
        self.spools.iter().enumerate().find_map(|(index, spool)| {
            let task = spool.primary.tasks().find(|task| task.has_work_left() && task.target_spool().is_some())?;
            Some((index, task.clone()))
        })
    }

    pub fn is_moving(&self) -> bool {
        self.running_move().is_some()
    }

    fn run_mover(&mut self) -> Checked {
        let Some((source, task)) = self.running_move() else {
            self.mover = None;
            return Ok(());
        };
        let at_source = task.details.queues.iter().filter(|queue| self.directory[*queue] == source).cloned().collect();
        let mut mover = self.mover.take().unwrap_or_else(|| Mover::new(source as u32 + 1, task));
        let result = match mover.step(&Listing { target_exists: true, at_source }) {
            None => return Ok(()),
            Some(Step::Source(request)) => self.call(source, request)?,
            Some(Step::Target(request)) => self.call(1 - source, request)?,
            Some(Step::Bind(queue)) => {
                self.trace.count("a queue moved");
                self.retakes_until = 0;
                self.directory.insert(queue, 1 - source);
                Ok(Response::Done)
            }
            Some(step) => unreachable!("{step:?} is not simulated"),
        };
        match mover.advance(result) {
            Ok(()) => self.mover = Some(mover),
            Err(error) => drop(self.call(source, mover.give_up(error.to_string()))?),
        }
        Ok(())
    }

    fn call(&mut self, spool: usize, request: Request) -> Checked<Result<Response, Error>> {
        match self.spools[spool].request("", request, Waiter::Nobody) {
            Some(result) => Ok(result),
            None => Ok(self.commit_all(spool)?.expect("the request is the last record")),
        }
    }

    fn note(&mut self, what: &'static str) {
        self.trace.count(what);
        self.trace.note(self.now, format_args!("{what}"));
    }

    /// Injects a fault, or acts as an operator or another sender.
    fn disturb(&mut self) -> Checked {
        match self.draws.between(0..1_000) {
            0..15 => return self.fail_over(),
            15..30 => {
                self.note("a rollback");
                self.database.roll_back(self.draws.between(1..12));
                self.restart_application();
            }
            30..38 => {
                self.note("the application crashed");
                self.restart_application();
            }
            38..46 if !self.is_moving() && self.spools.iter().all(Spool::is_idle) => {
                let to = 2 - self.directory[QUEUE] as u32;
                self.manage(QUEUE, Manage::Start(TaskKind::LiveMove { to, linked: true }, Caller::default()));
            }
            46..60 => {
                self.note("a redrive");
                let redrive = TaskKind::Redrive { to: None, max: None, rate: None, ids: Vec::new() };
                let holder = if self.settings.dead_letter.is_some() { DEAD_LETTERS } else { QUEUE };
                self.manage(holder, Manage::Start(redrive, Caller::default()));
            }
            60..62 => {
                self.note("the workers stopped");
                self.workers_return_at = self.now + self.draws.between(10_000..120_000);
            }
            62..66 => self.manage(QUEUE, Manage::SetPaused(true)),
            66..120 => self.manage(QUEUE, Manage::SetPaused(false)),
            120 => self.manage(QUEUE, Manage::Purge { clear_dedup: false }),
            121..130 => {
                let messages = self.spools[self.directory[QUEUE]].messages(QUEUE);
                if let Some(message) = messages.get(self.draws.between(0..5) as usize) {
                    self.note("a message was deleted");
                    self.manage(QUEUE, Manage::DeleteMessage(message.id));
                }
            }
            130..133 => {
                let limits = self.draws.limits();
                let changes = vec![
                    Setting::MaxInFlight(limits.max_in_flight),
                    Setting::MaxInFlightPerGroup(limits.max_in_flight_per_group),
                    Setting::MaxDeliveriesPerSecond(limits.max_deliveries_per_second),
                ];
                self.manage(QUEUE, Manage::Patch(changes));
            }
            133..180 => {
                let mut message = self.draws.message();
                message.content.key = None;
                let mut batch = Batch::new(vec![message]).expect("a valid message");
                if self.draws.chance(50) {
                    batch.request_follow_up(0);
                }
                self.request(QUEUE, Request::Send(batch), Waiter::Nobody);
            }
            _ => {}
        }
        Ok(())
    }

    /// A primary fails with some of its records committed. Its spool may then be down for longer than the retention.
    fn fail_over(&mut self) -> Checked {
        self.note("a primary failed");
        let spool = if self.draws.chance(80) { self.directory[QUEUE] } else { 1 - self.directory[QUEUE] };
        while self.draws.chance(50) && self.commit_next(spool)?.is_some() {}
        let restarts = self.draws.chance(50);
        for waiter in self.spools[spool].fail_over(restarts)? {
            if let Waiter::Relay(number, _) = waiter {
                self.end_relay_request(number, None);
            }
        }
        self.mover = None;
        self.unlogged_withheld_at = None;
        if self.retake_seconds > 0 && spool == self.directory[QUEUE] {
            let queue = self.spools[spool].describe(QUEUE);
            let is_held = queue.ready + queue.delayed > 0;
            self.retakes_until = if is_held { self.spools[spool].now + self.retake_seconds * 1_000 } else { 0 };
            for running in self.workers.iter_mut().flatten() {
                running.must_retake = true;
            }
        }
        if !self.is_moving() && self.draws.chance(5) {
            self.note("an outage");
            self.now += self.draws.between(20_000..200_000);
        }
        Ok(())
    }
}
