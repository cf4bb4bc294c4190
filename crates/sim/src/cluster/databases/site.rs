//! One machine of an application: its transactions, its inbox worker, and its restarts.

use super::link::{Link, Reply, Task};
use super::process::{Context, Observation, Process, SOUND, ack};
use super::requests::{self, QUEUES};
use super::switch::Switch;
use crate::database::FILE;
use crate::database::restore::install;
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::planted::{self, Bug};
use highwater_base::{Offset, Random as _};
use highwater_disk::SimDisk;
use highwater_sqlite::engine::{Role, StopCode};
use highwater_sqlite::handover::set_role;
use highwater_sqlite::outbox::machine::Machine;
use std::path::Path;
use std::sync::Arc;

pub(super) enum Site {
    /// A new machine downloads the stream.
    Restoring(Link, Vec<u8>),
    Running(Box<Running>),
}

pub(super) struct Running {
    disk: SimDisk,
    pub process: Process,
    pub switch: Switch,
    /// An earlier state of the relay, which is all that a crash leaves.
    saved_relay: Machine,
    /// A read whose `synced()` call comes later.
    unconfirmed: Option<Observation>,
}

impl Site {
    pub fn empty() -> Self {
        Self::Restoring(Link::default(), Vec::new())
    }

    pub fn start(disk: SimDisk, saved_relay: Machine, cx: &mut Context<'_>) -> Checked<Self> {
        set_role(&disk, Path::new(FILE), if cx.ledger.has_roles { Role::Failover } else { Role::Single }).expect(SOUND);
        let process = Process::start(&disk, saved_relay.clone(), cx)?;
        Ok(Self::Running(Box::new(Running {
            disk,
            process,
            switch: Switch::default(),
            saved_relay,
            unconfirmed: None,
        })))
    }

    pub fn running(&mut self) -> Option<&mut Running> {
        if let Self::Running(running) = self { Some(running) } else { None }
    }

    pub fn link(&mut self) -> &mut Link {
        match self {
            Self::Restoring(link, _) => link,
            Self::Running(running) => &mut running.process.link,
        }
    }

    /// Runs its background tasks.
    pub fn run(&mut self, cx: &mut Context<'_>) -> Checked {
        match self {
            Self::Running(running) => {
                running.switch.run(&mut running.process, cx)?;
                if std::mem::take(&mut running.switch.must_commit) {
                    running.write(cx)?;
                }
                running.process.run(cx)?;
                if let Some(reason) = running.process.engine.stop_reason() {
                    hold(Invariant::StopHasACause, reason.code == StopCode::Fenced, || reason.to_string())?;
                    cx.cluster.trace.count("a database was fenced");
                    *self = Self::empty();
                }
            }
            Self::Restoring(link, bytes) => {
                if let Some(Reply::Read(read)) = link.take(Task::Follower, cx.cluster.now())
                    && let Some(read) = read.done()
                {
                    bytes.extend_from_slice(&read.body);
                    if read.up_to_date {
                        let disk = SimDisk::new(cx.cluster.random.next_u64());
                        let installed =
                            install(Arc::new(disk.clone()), bytes, &cx.ledger.stream, &mut cx.cluster.random);
                        installed.map_err(|why| Invariant::RestoreEqualsDatabase.violation(why))?;
                        *self = Self::start(disk, Machine::default(), cx)?;
                        return Ok(());
                    }
                }
                if !link.is_waiting(Task::Follower) && !cx.ledger.history.is_empty() {
                    link.send(
                        cx.cluster,
                        Task::Follower,
                        requests::read(&cx.ledger.stream, Offset(bytes.len() as u64), 1 << 20),
                        0,
                    );
                }
            }
        }
        Ok(())
    }

    /// Kills its process or cuts its power, and starts it again.
    pub fn crash(&mut self, cx: &mut Context<'_>) -> Checked {
        let Self::Running(running) = std::mem::replace(self, Self::empty()) else { return Ok(()) };
        let Running { disk, process, saved_relay, .. } = *running;
        let version = process.version;
        drop(process);
        if cx.cluster.chance(50) {
            disk.power_loss();
        } else {
            disk.crash_process();
        }
        *self = Self::start(disk, saved_relay, cx)?;
        if self.running().is_some_and(|running| running.process.version != version) {
            cx.cluster.trace.count("a power loss undid commits");
        }
        Ok(())
    }
}

impl Running {
    /// Reads, and confirms the read before that.
    pub fn read(&mut self, cx: &mut Context<'_>) -> Checked {
        if !self.switch.may_confirm() {
            return Ok(());
        }
        let earlier = self.unconfirmed.replace(self.process.observe(cx.ledger));
        earlier.map_or(Ok(()), |seen| self.process.synced(seen, cx))
    }

    /// Runs a write transaction, or begins the takeover that it needs.
    pub fn write(&mut self, cx: &mut Context<'_>) -> Checked {
        let process = &mut self.process;
        self.switch.request(process, cx);
        if !self.switch.may_write(process) {
            return Ok(());
        }
        let mut transaction = process.begin(cx.ledger);
        match cx.cluster.between(0..40) {
            // The IDs of the newest rows are then reused.
            0..4 => {
                let cancelled =
                    std::iter::from_fn(|| transaction.outbox.pop_last()).take(cx.cluster.between(1..6) as usize);
                cx.ledger.jobs.withdrawn.extend(cancelled.map(|(_, (_, job))| job));
                cx.cluster.trace.count("a row was cancelled");
            }
            4 => {
                let earlier = cx.ledger.ancestors(process.version).nth(cx.cluster.between(0..30) as usize).unwrap_or(0);
                let undone = std::mem::replace(&mut transaction.outbox, cx.ledger.versions[earlier].outbox.clone());
                let undone = undone.into_iter().filter(|(id, job)| transaction.outbox.get(id) != Some(job));
                cx.ledger.jobs.withdrawn.extend(undone.map(|(_, (_, job))| job));
                cx.cluster.trace.count("the database went back in time");
            }
            5 => self.saved_relay = process.relay.machine.clone(),
            _ => {
                for _ in 0..cx.cluster.between(1..3) {
                    let queue = QUEUES.get(cx.cluster.between(0..8) as usize).unwrap_or(&QUEUES[0]);
                    process.enqueue(&mut transaction, queue, cx.ledger);
                }
                process.relay.prune(&mut transaction, cx.cluster, cx.ledger)?;
            }
        }
        process.commit(transaction, cx)?;
        process.synced(process.observe(cx.ledger), cx)
    }

    /// The inbox worker commits the marker of the oldest job, and acks once `synced()` succeeds.
    pub fn work(&mut self, cx: &mut Context<'_>) -> Checked {
        let process = &mut self.process;
        let Some(&job) = cx.ledger.jobs.stored.difference(&cx.ledger.jobs.acked).next() else { return Ok(()) };
        if self.switch.view.vacant && process.engine.is_standby() {
            cx.cluster.trace.count("a worker took a vacant database over");
            self.switch.request(process, cx);
        }
        if !self.switch.may_write(process) {
            return Ok(());
        }
        if cx.ledger.ancestors(process.version).any(|version| cx.ledger.versions[version].marker == Some(job)) {
            cx.cluster.trace.count("a worker met a duplicate");
            if planted::active(Bug::AckUnsyncedDuplicate) {
                return ack(job, cx.ledger);
            }
        } else {
            let mut transaction = process.begin(cx.ledger);
            transaction.marker = Some(job);
            process.commit(transaction, cx)?;
        }
        let mut seen = process.observe(cx.ledger);
        seen.job = Some(job);
        process.synced(seen, cx)
    }
}
