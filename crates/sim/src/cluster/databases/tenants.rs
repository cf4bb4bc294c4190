//! One process with a database for each of many tenants, through outages that outlast every timeout.
//!
//! The production scheduler decides which closed databases are attached. Once the faults stop, the application does
//! nothing more, and every commit and job must still be sent.

use super::ledger::Ledger;
use super::link::{Reply, State};
use super::process::{Context, Process, bind};
use super::{relay, requests};
use crate::cluster::world::{Cluster, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use highwater_disk::SimDisk;
use highwater_node::shard::Answer;
use highwater_sqlite::outbox::machine::Machine;
use highwater_sqlite::pending::{Limits, Scheduler, Work};

/// It exceeds the request timeout, every backoff and the scheduler's longest turn.
const OUTAGE_MS_MAX: u64 = 200_000;
const MONTH_MS: u64 = 30 * 86_400_000;
/// The time within which everything must be sent once the faults stop.
const HEAL_MS: u64 = 120_000;

struct Tenant {
    ledger: Ledger,
    disk: SimDisk,
    saved_relay: Machine,
    attached: Option<Process>,
    /// Whether the application has a connection.
    is_open: bool,
}

impl Tenant {
    fn work(&self) -> Work {
        let process = self.attached.as_ref().expect("it is attached");
        let progress = process.engine.progress();
        let commits = Work::of_commits(progress.last_lsn - progress.acknowledged_lsn, &process.replicator.snapshot());
        commits.and_outbox(&process.relay.machine, progress.last_lsn)
    }

    fn is_sent(&self) -> bool {
        self.ledger.history.len() == self.ledger.versions.len() && self.ledger.jobs.missing().is_none()
    }
}

/// The workload.
pub struct Tenants {
    tenants: Vec<Tenant>,
    limits: Limits,
    scheduler: Scheduler<usize>,
    link: State,
    is_active: bool,
    /// The time of outages that only the process has lived through.
    skipped_ms: u64,
}

impl Default for Tenants {
    fn default() -> Self {
        let limits = Limits::default();
        Self {
            tenants: Vec::new(),
            limits,
            scheduler: Scheduler::new(limits),
            link: State::Up,
            is_active: false,
            skipped_ms: 0,
        }
    }
}

impl Tenants {
    fn now_ms(&self, cluster: &Cluster) -> u64 {
        cluster.now() + self.skipped_ms
    }

    fn attach<'a>(&'a mut self, index: usize, cluster: &'a mut Cluster) -> Checked<(&'a mut Process, Context<'a>)> {
        let now_ms = self.now_ms(cluster);
        let Tenant { ledger, disk, saved_relay, attached, .. } = &mut self.tenants[index];
        let mut cx = Context { cluster, ledger, now_ms };
        let process = match attached {
            Some(process) => process,
            None => attached.insert(Process::start(disk, saved_relay.clone(), &mut cx)?),
        };
        process.link.state = self.link;
        Ok((process, cx))
    }

    fn detach(&mut self, index: usize, cluster: &Cluster) -> Work {
        let tenant = &mut self.tenants[index];
        let work = tenant.work();
        if let Some(process) = tenant.attached.take() {
            process.engine.close();
            tenant.saved_relay = process.relay.machine;
        }
        tenant.disk.crash_process();
        self.scheduler.detached(index, work, self.now_ms(cluster));
        work
    }

    fn write(&mut self, index: usize, cluster: &mut Cluster) -> Checked {
        if self.scheduler.resumed().contains(&index) {
            cluster.trace.count("the application opened a resumed database");
        }
        self.scheduler.opened(&index);
        let (process, mut cx) = self.attach(index, cluster)?;
        let mut transaction = process.begin(cx.ledger);
        match cx.cluster.between(0..20) {
            0 => process.enqueue(&mut transaction, "late", cx.ledger),
            1..12 => process.enqueue(&mut transaction, "large", cx.ledger),
            _ => {}
        }
        process.commit(transaction, &mut cx)?;
        self.tenants[index].is_open = cluster.chance(7);
        if !self.tenants[index].is_open
            && let Some(oldest) = self.scheduler.closed(index)
            && self.detach(oldest, cluster) != Work::Done
        {
            cluster.trace.count("a database was detached with unsent work");
            if self.limits.idle_max == Limits::default().idle_max {
                cluster.trace.count("the default limits were exceeded");
            }
        }
        Ok(())
    }

    fn run_application(&mut self, cluster: &mut Cluster) -> Checked {
        let index = cluster.between(0..self.tenants.len() as u64) as usize;
        match cluster.between(0..1_000) {
            0..65 => self.write(index, cluster)?,
            // `highwater_detach`.
            65..73 if self.tenants[index].attached.is_some() && !self.tenants[index].is_open => {
                self.detach(index, cluster);
            }
            73..77 => {
                self.link = [State::Refused, State::Silent, State::LosesResponses][cluster.between(0..3) as usize];
            }
            77..83 => self.link = State::Up,
            83..90 if self.link != State::Up => self.skipped_ms += cluster.between(0..OUTAGE_MS_MAX),
            90..92 if self.link != State::Up => {
                cluster.trace.count("an outage lasted a month");
                self.skipped_ms += MONTH_MS;
            }
            _ => {}
        }
        Ok(())
    }

    /// What the registry's background task does.
    fn take_turns(&mut self, cluster: &mut Cluster) -> Checked {
        for index in self.scheduler.resumed() {
            if self.scheduler.is_turn_over(&index, self.tenants[index].work(), self.now_ms(cluster)) {
                let work = self.detach(index, cluster);
                cluster.trace.count(match work {
                    Work::Done => "a turn sent everything",
                    Work::Rejected => "a turn met a rejection",
                    _ => "a turn met an outage",
                });
            }
        }
        while let Some(index) = self.scheduler.resume_next(self.now_ms(cluster)) {
            self.attach(index, cluster)?;
        }
        Ok(())
    }
}

impl Workload for Tenants {
    fn configure(&mut self, cluster: &mut Cluster) {
        // Every third seed, which would have five nodes, has the default limits instead.
        if std::mem::replace(&mut cluster.size, 3) == 3 {
            self.limits =
                Limits { idle_max: cluster.between(0..4) as usize, resumed_max: cluster.between(1..4) as usize };
            self.scheduler = Scheduler::new(self.limits);
        }
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Checked {
        requests::set_up(cluster)?;
        for index in 0..self.limits.idle_max + 3 * self.limits.resumed_max + 4 {
            let ledger = requests::create_database(cluster, format!("tenants/{index}"))?;
            self.tenants.push(Tenant {
                disk: bind(cluster, &ledger),
                ledger,
                saved_relay: Machine::default(),
                attached: None,
                is_open: false,
            });
        }
        self.is_active = true;
        (0..self.tenants.len()).try_for_each(|index| self.write(index, cluster))
    }

    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        if self.is_active {
            self.run_application(cluster)?;
        }
        self.take_turns(cluster)?;
        for index in 0..self.tenants.len() {
            if self.tenants[index].attached.is_some() {
                let (process, mut cx) = self.attach(index, cluster)?;
                process.run(&mut cx)?;
            }
        }
        let attached = self.tenants.iter().filter(|tenant| tenant.attached.is_some() && !tenant.is_open).count();
        let is_bounded = attached <= self.limits.idle_max + self.limits.resumed_max;
        hold(Invariant::AttachedAreLimited, is_bounded, || format!("{attached} with {:?}", self.limits))
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let reply = Reply::decode(cluster, node, answer);
        if let Some(tenant) = self.tenants.iter_mut().find(|tenant| tenant.ledger.jobs.undecided.contains_key(&token)) {
            relay::record(token, &reply, cluster, &mut tenant.ledger)?;
        }
        let mut links = self.tenants.iter_mut().filter_map(|tenant| Some(&mut tenant.attached.as_mut()?.link));
        if let Some((task, link)) = links.find_map(|link| Some((link.task_of(token)?, link))) {
            link.receive(cluster, task, reply);
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.is_active = false;
        self.link = State::Up;
        requests::call(cluster, self, || requests::put_queue("late", None))?;
        let deadline = cluster.now() + HEAL_MS;
        while let Some(index) = self.tenants.iter().position(|tenant| !tenant.is_sent()) {
            hold(Invariant::NothingStaysPending, cluster.now() < deadline, || format!("tenant {index}"))?;
            cluster.run_for(500, self)?;
        }
        Ok(())
    }
}
