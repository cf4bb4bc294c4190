//! An application on two machines, whose load balancer keeps moving the writes while machines, links and nodes fail.

use super::ledger::{Backup, Ledger};
use super::link::{Reply, State};
use super::process::{Context, bind};
use super::site::Site;
use super::{relay, requests};
use crate::cluster::world::{Cluster, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use highwater_node::shard::Answer;
use highwater_sqlite::outbox::machine::Machine;
use highwater_stream::Operation;

const SWITCHES: usize = 4;
/// The longest time after the writer's death until a job is acked again.
const JOBS_RESUME_MS: u64 = 15_000;
/// The time within which everything must arrive once the faults stop.
const HEAL_MS: u64 = 120_000;

/// The workload. Without roles, each machine claims the stream with its first commit, and fences the other.
#[derive(Default)]
pub struct Databases<const HAS_ROLES: bool = true> {
    ledger: Option<Ledger>,
    sites: Vec<Site>,
    /// The machine that gets the writes, if there are any.
    writer: Option<usize>,
    has_faults: bool,
    is_idle: bool,
    /// How far the applications' clocks have jumped. Sent rows must get old enough to be pruned.
    skipped_ms: u64,
}

impl<const HAS_ROLES: bool> Databases<HAS_ROLES> {
    fn ledger(&mut self) -> &mut Ledger {
        self.ledger.as_mut().expect("it has begun")
    }

    fn inject_fault(&mut self, cluster: &mut Cluster) -> Checked {
        let now_ms = cluster.now() + self.skipped_ms;
        let Some(ledger) = self.ledger.as_mut().filter(|ledger| !ledger.history.is_empty()) else { return Ok(()) };
        let number = cluster.between(0..2) as usize;
        let site = &mut self.sites[number];
        site.link().fault_percent = 1;
        match cluster.between(0..1_000) {
            0..10 => self.writer = Some(number),
            10..12 => self.writer = None,
            12..17 => site.crash(&mut Context { cluster, ledger, now_ms })?,
            17 => *site = Site::empty(),
            18..24 => {
                site.link().state = [State::Refused, State::Silent, State::LosesResponses, State::QueuesOnly]
                    [cluster.between(0..4) as usize];
                // The balancer notices.
                self.writer = cluster.chance(60).then_some(1 - number).or(self.writer);
            }
            24..44 => site.link().state = State::Up,
            44..70 => self.skipped_ms += 6_000,
            70..76 if ledger.backup.is_some() => {
                ledger.backup = Some(Backup { taken_at_ms: now_ms, jobs: ledger.jobs.stored.clone() });
            }
            76 if ledger.backup.is_none() => self.skipped_ms += 30 * 86_400_000,
            77 => requests::post(cluster, requests::put_queue("late", None)),
            _ => {}
        }
        Ok(())
    }

    fn run_until(
        &mut self,
        cluster: &mut Cluster,
        (invariant, what): (Invariant, &str),
        timeout_ms: u64,
        is_done: impl Fn(&mut Self) -> bool,
    ) -> Checked {
        let deadline = cluster.now() + timeout_ms;
        while !is_done(self) {
            hold(invariant, cluster.now() < deadline, || format!("waited {timeout_ms} ms for {what}"))?;
            cluster.run_for(100, self)?;
        }
        Ok(())
    }

    /// Moves the writes to a machine, and waits until it is the only writer and has one acknowledged.
    fn switch_to(&mut self, number: usize, cluster: &mut Cluster, timeout_ms: u64) -> Checked {
        self.writer = Some(number);
        let first_version = self.ledger().versions.len();
        self.run_until(cluster, (Invariant::Heals, "a switch"), timeout_ms, |this| {
            let is_settled = |(index, site): (usize, &mut Site)| {
                site.running().is_some_and(|site| {
                    site.switch.is_steady() && site.process.engine.is_standby() == (index != number)
                })
            };
            this.sites.iter_mut().enumerate().all(is_settled) && this.ledger().history.last() >= Some(&first_version)
        })
    }

    fn check_planned_switches(&mut self, cluster: &mut Cluster) -> Checked {
        let state = |this: &mut Self| {
            let engines = this.sites.iter_mut().filter_map(Site::running).map(|site| &site.process.engine);
            Vec::from_iter(engines.map(|engine| (engine.binding().lineage, engine.depositions())))
        };
        self.switch_to(0, cluster, HEAL_MS)?;
        let before = state(self);
        for number in 1..=SWITCHES {
            self.switch_to(number % 2, cluster, JOBS_RESUME_MS)?;
            hold(Invariant::SwitchIsClean, state(self) == before, || format!("switch {number}"))?;
        }
        Ok(())
    }

    /// The first machine, which is the writer, dies, and no request follows.
    fn check_jobs_resume(&mut self, cluster: &mut Cluster) -> Checked {
        self.writer = None;
        self.sites.remove(0);
        let acked = self.ledger().jobs.acked.len();
        self.run_until(cluster, (Invariant::Heals, "jobs to resume"), JOBS_RESUME_MS, |this| {
            let jobs = &this.ledger().jobs;
            jobs.acked.len() > acked || jobs.acked == jobs.stored
        })
    }

    /// A job waits for its queue while the stream is deleted and created again. It must not be sent.
    fn check_other_history(&mut self, cluster: &mut Cluster) -> Checked {
        self.switch_to(0, cluster, HEAL_MS)?;
        self.is_idle = true;
        let now_ms = cluster.now() + self.skipped_ms;
        let ledger = self.ledger.as_mut().expect("it has begun");
        let process = &mut self.sites[0].running().expect("it is the writer").process;
        let mut transaction = process.begin(ledger);
        process.enqueue(&mut transaction, "last", ledger);
        process.commit(transaction, &mut Context { cluster, ledger, now_ms })?;
        let (job, stream) = (ledger.jobs.last, ledger.stream.clone());
        self.run_until(cluster, (Invariant::JobsArrive, "every job"), HEAL_MS, |this| {
            this.ledger().jobs.missing() == Some(job)
                && this.sites[0].running().is_some_and(|site| site.process.waiters.is_empty())
        })?;
        requests::call(cluster, self, || requests::write(&stream, Operation::Delete { incarnation: None }))?;
        requests::create_database(cluster, stream.url)?;
        cluster.run_for(1_000, self)?;
        requests::call(cluster, self, || requests::put_queue("last", None))?;
        cluster.run_for(5_000, self)?;
        hold(Invariant::JobsAreReplicated, !self.ledger().jobs.stored.contains(&job), || {
            "a job of a deleted stream was sent".to_owned()
        })
    }
}

impl<const HAS_ROLES: bool> Workload for Databases<HAS_ROLES> {
    fn configure(&mut self, cluster: &mut Cluster) {
        cluster.size = 3;
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Checked {
        requests::set_up(cluster)?;
        let ledger = self.ledger.insert(requests::create_database(cluster, "apps/shop".to_owned())?);
        ledger.has_roles = HAS_ROLES;
        ledger.backup = cluster.chance(40).then(Backup::default);
        let (disk, now_ms) = (bind(cluster, ledger), cluster.now());
        self.sites =
            vec![Site::start(disk, Machine::default(), &mut Context { cluster, ledger, now_ms })?, Site::empty()];
        self.writer = Some(0);
        self.has_faults = true;
        // The application's faults also need time on a cluster that serves.
        cluster.run_for(20_000, self)
    }

    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        if self.has_faults {
            self.inject_fault(cluster)?;
        }
        let Some(ledger) = &mut self.ledger else { return Ok(()) };
        if cluster.chance(if self.has_faults { 2 } else { 20 }) {
            requests::post(cluster, requests::purge("small"));
        }
        let cx = &mut Context { now_ms: cluster.now() + self.skipped_ms, cluster, ledger };
        for (number, site) in self.sites.iter_mut().enumerate() {
            site.run(cx)?;
            let Some(site) = site.running().filter(|_| !self.is_idle) else { continue };
            match cx.cluster.between(0..100) {
                0..12 if self.writer == Some(number) => site.write(cx)?,
                12..20 => site.read(cx)?,
                // A machine that is cut off gets no message.
                20..24 if site.process.link.state == State::Up => site.work(cx)?,
                // Chance alone must not use up `JOBS_RESUME_MS`.
                24..50 if site.process.link.state == State::Up && site.switch.view.vacant => site.work(cx)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let Some(ledger) = &mut self.ledger else { return Ok(()) };
        let reply = Reply::decode(cluster, node, answer);
        relay::record(token, &reply, cluster, ledger)?;
        if let Some((task, link)) =
            self.sites.iter_mut().map(Site::link).find_map(|link| Some((link.task_of(token)?, link)))
        {
            link.receive(cluster, task, reply);
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.has_faults = false;
        self.writer = None;
        for link in self.sites.iter_mut().map(Site::link) {
            link.state = State::Up;
            link.fault_percent = 0;
        }
        // Late requests arrive, and leaderships return to their preferred nodes.
        cluster.run_for(20_000, self)?;
        requests::call(cluster, self, || requests::put_queue("late", None))?;
        self.run_until(cluster, (Invariant::JobsArrive, "every job"), HEAL_MS, |this| {
            this.ledger().jobs.missing().is_none()
        })?;
        if HAS_ROLES {
            self.check_planned_switches(cluster)?;
            self.check_jobs_resume(cluster)?;
        }
        // A machine with nothing but the stream must continue the acknowledged history.
        self.sites = vec![Site::empty()];
        self.check_other_history(cluster)
    }
}
