//! Workers run several jobs each, and one job crashes every worker that runs it. Primaries fail meanwhile.

use super::draws::{Draws, QUEUE};
use super::fairness::call;
use super::spool::Spool;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_queue::api::{Delivery, Manage, Receive, Settle};
use highwater_queue::format::Version;
use highwater_queue::{Batch, Message, Request, Response, Settings, retake};

const STEP_MS: u64 = 500;
const STEPS_MAX: u64 = 4_000;

struct Job {
    message: Delivery,
    runs_alone: bool,
    remaining_steps: u64,
}

struct Worker {
    slots: usize,
    /// In the order of their receipt. One that runs alone is the last, and waits for the others.
    jobs: Vec<Job>,
    restarts_at: u64,
}

pub(super) struct World {
    pub trace: Trace,
    pub spool: Spool<()>,
    draws: Draws,
    runs_alone: bool,
    lease_seconds: u64,
    retake_seconds: u64,
    /// The ID of the job that crashes.
    culprit: u64,
    /// The deliveries that no worker settled. Their tokens come back, as those of a stalled worker would.
    abandoned: Vec<Delivery>,
}

fn token(message: &Delivery) -> &str {
    &message.lease.as_ref().expect("a received message has a lease").0
}

impl World {
    pub fn new(seed: u64, trace: Trace, runs_alone: bool) -> Self {
        let mut draws = Draws(SplitMix::new(seed));
        Self {
            trace,
            spool: Spool::new(1, Version::Eight),
            runs_alone,
            lease_seconds: draws.between(2..8),
            retake_seconds: draws.sometimes(70, 1..5).unwrap_or(0),
            culprit: draws.between(1..8),
            abandoned: Vec::new(),
            draws,
        }
    }

    pub fn run(&mut self) -> Checked {
        let mut failovers = self.draws.between(0..4);
        // A failover can lose the count of one of the culprit's attempts, which then costs the others one more.
        let settings =
            Settings { lease_seconds: self.lease_seconds, max_attempts: 3 + failovers, ..Settings::default() };
        call(&mut self.spool, Request::Manage(Manage::Put { settings, unlisted: false }));
        call(&mut self.spool, retake::set_seconds(self.retake_seconds).expect("within the limit"));
        let messages = vec![Message::default(); self.draws.between(8..40) as usize];
        call(&mut self.spool, Request::Send(Batch::new(messages).expect("valid messages")));
        let mut workers = Vec::new();
        for _ in 0..self.draws.between(1..4) {
            workers.push(Worker { slots: self.draws.between(2..9) as usize, jobs: Vec::new(), restarts_at: 0 });
        }
        for step in 1..STEPS_MAX {
            self.spool.tick(step * STEP_MS);
            while let Some((record, _)) = self.spool.next_record() {
                drop(self.spool.commit(record));
            }
            for worker in workers.iter_mut().filter(|worker| worker.restarts_at <= step * STEP_MS) {
                self.work(worker)?;
            }
            if failovers > 0 && self.draws.chance(8) {
                failovers -= 1;
                self.fail_over(&mut workers)?;
            }
            let queue = self.spool.describe(QUEUE);
            if queue.ready + queue.delayed + queue.leased == 0 {
                let dead = Vec::from_iter(self.spool.messages(QUEUE).iter().map(|message| message.id));
                return hold(Invariant::JobsAreAccountedFor, dead == [self.culprit], || {
                    format!("job {} crashes, and the dead letters are {dead:?}", self.culprit)
                });
            }
        }
        violated(Invariant::Heals, format!("{:?}", self.spool.describe(QUEUE)))
    }

    fn work(&mut self, worker: &mut Worker) -> Checked {
        let is_shared = worker.jobs.len() > 1;
        for job in worker.jobs.iter_mut().filter(|job| !(job.runs_alone && is_shared)) {
            job.remaining_steps -= 1;
        }
        if worker.jobs.iter().any(|job| job.remaining_steps == 0 && job.message.id == self.culprit) {
            self.trace.count(if is_shared { "a crash ended other jobs" } else { "a job crashed alone" });
            self.trace.note(self.spool.now, format_args!("a worker with {} jobs crashed", worker.jobs.len()));
            self.abandoned.extend(worker.jobs.drain(..).map(|job| job.message));
            worker.restarts_at = self.spool.now + self.draws.between(1..10_000);
            return Ok(());
        }
        for job in &worker.jobs {
            let how = if job.remaining_steps == 0 { Settle::Ack } else { Settle::Extend(self.lease_seconds) };
            let is_leased = self.settle(&job.message, how);
            hold(Invariant::JobsOnceInOrder, is_leased, || {
                format!("the running job {} lost its lease", job.message.id)
            })?;
        }
        worker.jobs.retain(|job| job.remaining_steps > 0);
        while worker.jobs.len() < worker.slots && !worker.jobs.iter().any(|job| job.runs_alone) {
            let Some(message) = self.take(Request::Receive(Receive { max: 1, ..Receive::default() })) else { break };
            self.trace.note(self.spool.now, format_args!("attempt {} of job {}", message.attempts, message.id));
            let runs_alone = self.runs_alone && message.should_run_alone();
            worker.jobs.push(Job { message, runs_alone, remaining_steps: self.draws.between(1..8) });
        }
        Ok(())
    }

    /// With retakes, every running job goes on, whichever older tokens of its message arrive before and after its own.
    fn fail_over(&mut self, workers: &mut [Worker]) -> Checked {
        self.trace.note(self.spool.now, format_args!("the primary failed"));
        self.spool.fail_over(self.draws.chance(50))?;
        if self.retake_seconds == 0 {
            for worker in workers {
                worker.jobs.clear();
            }
            return Ok(());
        }
        for job in workers.iter_mut().flat_map(|worker| &mut worker.jobs) {
            let id = job.message.id;
            self.retake_abandoned(id);
            let Some(message) = self.take(retake::request(id, token(&job.message), None)) else {
                return violated(Invariant::JobsOnceInOrder, format!("the running job {id} was not retaken"));
            };
            job.message = message;
            self.retake_abandoned(id);
        }
        Ok(())
    }

    fn retake_abandoned(&mut self, id: u64) {
        for old in Vec::from_iter(self.abandoned.iter().filter(|old| old.id == id).cloned()) {
            let retaken = self.take(retake::request(id, token(&old), None));
            self.trace.count(if retaken.is_some() {
                "an ended lease was retaken first"
            } else {
                "an ended lease was refused"
            });
        }
    }

    fn take(&mut self, request: Request) -> Option<Delivery> {
        let Response::Messages(mut messages, _) = call(&mut self.spool, request) else {
            unreachable!("a receive returns messages")
        };
        messages.pop()
    }

    fn settle(&mut self, message: &Delivery, how: Settle) -> bool {
        let response = call(&mut self.spool, Request::Settle(vec![(token(message).to_owned(), how)]));
        matches!(response, Response::Settled(results) if results == [true])
    }
}
