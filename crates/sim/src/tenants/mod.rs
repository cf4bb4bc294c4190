//! Simulates one process with a database for each of many tenants, through outages that outlast every timeout.
//!
//! It runs the production engine, replicator, outbox relay and server, and the scheduler that decides which closed
//! databases are attached. The outbox table is a model. Once the faults stop, the application does nothing more, and
//! every commit and job must still be sent.

mod service;
mod tenant;

use crate::database::{Context, Database};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use crate::oracle::Oracle;
use crate::run::{Failure, Report};
use crate::trace::Trace;
use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_sqlite::pending::{Limits, Scheduler, Work};
use service::{Link, Service};
use tenant::Tenant;

/// Actions of the application and faults in one run.
const STEPS: u64 = 120;
/// The time between the steps of each background task.
const TICK_MS: u64 = 250;
/// Outages last up to this long, which exceeds the request timeout, every backoff and the scheduler's longest turn.
const OUTAGE_MS_MAX: u64 = 200_000;
/// A clock step that also outlasts the server's memory of producers.
const MONTH_MS: u64 = 30 * 24 * 3_600_000;
/// The time within which everything must be sent once the faults stop.
const HEAL_MS: u64 = 120_000;

/// Coverage events.
pub const COVERAGE_EVENTS: [&str; 7] = [
    "a database was detached with unsent work",
    "a turn sent everything",
    "a turn met an outage",
    "a turn met a rejection",
    "the application opened a resumed database",
    "an outage lasted a month",
    "the default limits were exceeded",
];

struct World {
    random: SplitMix,
    trace: Trace,
    oracle: Oracle,
    now_ms: u64,
    service: Service,
    limits: Limits,
    scheduler: Scheduler<usize>,
    tenants: Vec<Tenant>,
    last_job: u64,
}

/// Runs one seed to completion. `print` streams the trace.
/// # Errors
/// The first invariant violation.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let replay = format!("replay: HIGHWATER_SIM_TENANTS_SEED={seed} cargo test -p highwater-sim tenants::random");
    let failed = |violation, lines| Box::new(Failure { seed, violation, lines, replay: replay.clone() });
    let mut world = World::new(seed, print).map_err(|violation| failed(violation, Vec::new()))?;
    let result = (0..STEPS).try_for_each(|_| world.step()).and_then(|()| world.heal());
    let commits = result.map_err(|violation| failed(violation, world.trace.lines()))?;
    Ok(Report {
        seed,
        hash: world.trace.hash(),
        events: world.trace.events(),
        elapsed_ms: world.now_ms,
        commits,
        met: world.trace.coverage().clone(),
        verified_bytes: 0,
    })
}

impl World {
    fn new(seed: u64, print: bool) -> Checked<Self> {
        let mut random = SplitMix::new(seed);
        let small = Limits { idle_max: random.below(4) as usize, resumed_max: 1 + random.below(3) as usize };
        let limits = if seed.is_multiple_of(4) { Limits::default() } else { small };
        let mut service = Service::start(&mut random)?;
        let mut oracle = Oracle::default();
        let mut tenants = Vec::new();
        for index in 0..limits.idle_max + 3 * limits.resumed_max + 4 {
            let path = format!("tenants/{index}");
            let stream = service.create_stream(&path, &mut random)?;
            tenants.push(Tenant::new(Database::bind_new(index, &path, &stream, 512, random.next_u64(), &mut oracle)));
        }
        let scheduler = Scheduler::new(limits);
        let trace = Trace::new(print);
        let mut world = Self { random, trace, oracle, now_ms: 0, service, limits, scheduler, tenants, last_job: 0 };
        // Binding logs a first commit, which the first open sends.
        for index in 0..world.tenants.len() {
            world.open(index)?;
            world.close(index);
        }
        Ok(world)
    }

    fn with_tenant<T>(
        &mut self,
        index: usize,
        action: impl FnOnce(&mut Tenant, &mut Service, &mut Context<'_>) -> T,
    ) -> T {
        let mut context = Context {
            now_ms: self.now_ms,
            server_time: self.service.server.wall(self.now_ms),
            oracle: &mut self.oracle,
            trace: &mut self.trace,
            asks: &mut Vec::new(),
        };
        action(&mut self.tenants[index], &mut self.service, &mut context)
    }

    fn step(&mut self) -> Checked {
        let index = self.random.below(self.tenants.len() as u64) as usize;
        let choice = self.random.below(100);
        self.trace.note(self.now_ms, format_args!("choice {choice}, tenant {index}, link {:?}", self.service.link));
        match choice {
            0..65 => {
                self.write(index)?;
                self.close(index);
            }
            65..70 => self.write(index)?,
            // `highwater_detach`.
            70..78 if self.tenants[index].is_attached() && !self.tenants[index].is_open => drop(self.detach(index)),
            78..86 => {
                let outages = [Link::Refused, Link::Silent, Link::LosesResponses];
                self.service.set_link(outages[self.random.below(3) as usize])?;
            }
            86..94 => self.service.set_link(Link::Up)?,
            94..96 => {
                let duration_ms = self.random.below(OUTAGE_MS_MAX);
                return self.run_for(if self.service.link == Link::Up { duration_ms / 20 } else { duration_ms });
            }
            96 if self.service.link != Link::Up => {
                self.trace.count("an outage lasted a month");
                self.now_ms += MONTH_MS;
            }
            _ => {}
        }
        let duration_ms = self.random.below(4 * TICK_MS);
        self.run_for(duration_ms)
    }

    fn open(&mut self, index: usize) -> Checked {
        if self.scheduler.resumed().contains(&index) {
            self.trace.count("the application opened a resumed database");
        }
        self.with_tenant(index, |tenant, _, context| tenant.attach(context))?;
        self.tenants[index].is_open = true;
        self.scheduler.opened(&index);
        Ok(())
    }

    fn write(&mut self, index: usize) -> Checked {
        self.open(index)?;
        self.last_job += 1;
        // The queue `late` is missing until the faults stop.
        let queue = match self.random.below(20) {
            0 => Some("late"),
            1..12 => Some("large"),
            _ => None,
        };
        let job = queue.map(|queue| (queue, self.last_job));
        self.with_tenant(index, |tenant, _, context| tenant.commit(job, context))
    }

    fn close(&mut self, index: usize) {
        self.tenants[index].is_open = false;
        if let Some(oldest) = self.scheduler.closed(index)
            && self.detach(oldest) != Work::Done
        {
            self.trace.count("a database was detached with unsent work");
            if self.limits.idle_max == Limits::default().idle_max {
                self.trace.count("the default limits were exceeded");
            }
        }
    }

    fn detach(&mut self, index: usize) -> Work {
        let work = self.tenants[index].detach(&mut self.oracle);
        self.trace.note(self.now_ms, format_args!("tenant {index} is detached: {work:?}"));
        self.scheduler.detached(index, work, self.now_ms);
        work
    }

    /// Runs the process's background tasks.
    fn run_for(&mut self, duration_ms: u64) -> Checked {
        for _ in 0..duration_ms / TICK_MS {
            self.now_ms += TICK_MS;
            self.take_turns()?;
            for index in 0..self.tenants.len() {
                if self.tenants[index].is_attached() {
                    self.with_tenant(index, Tenant::run)?;
                }
            }
            let attached = self.tenants.iter().filter(|tenant| tenant.is_attached() && !tenant.is_open).count();
            let is_bounded = attached <= self.limits.idle_max + self.limits.resumed_max;
            hold(Invariant::AttachedAreLimited, is_bounded, || format!("{attached} with {:?}", self.limits))?;
        }
        Ok(())
    }

    /// What the registry's background task does.
    fn take_turns(&mut self) -> Checked {
        for index in self.scheduler.resumed() {
            if self.scheduler.is_turn_over(&index, self.tenants[index].work(), self.now_ms) {
                let event = match self.detach(index) {
                    Work::Done => "a turn sent everything",
                    Work::Rejected => "a turn met a rejection",
                    _ => "a turn met an outage",
                };
                self.trace.count(event);
            }
        }
        while let Some(index) = self.scheduler.resume_next(self.now_ms) {
            self.with_tenant(index, |tenant, _, context| tenant.attach(context))?;
        }
        Ok(())
    }

    /// Ends the faults, and returns the number of commits.
    fn heal(&mut self) -> Checked<u64> {
        begin_final_check();
        self.trace.note(self.now_ms, format_args!("the faults are over"));
        self.service.set_link(Link::Up)?;
        self.service.spool.create("late");
        self.run_for(HEAL_MS)?;
        let mut commits = 0;
        for index in 0..self.tenants.len() {
            commits += self.with_tenant(index, |tenant, service, context| tenant.check_sent(service, context))?;
        }
        Ok(commits)
    }
}
