//! Injects random faults into the single-server scenario: crashes, disk errors, clock jumps, partitions, restores of
//! old files, and takeovers of a SQLite database by a new process. `network.rs` has the faults of single messages.
//!
//! `swarm` is the run's random configuration, which lists the enabled faults.

use super::server::{self, NODE};
use super::workload::{Event, SingleServer};
use crate::cluster::faults::shut_down;
use crate::cluster::world::{Cluster, DATA};
use crate::crash::CrashKind;
use crate::database::retention::check_nothing_expires;
use crate::database::{Context, Database, restore};
use crate::invariants::{Checked, Invariant};
use crate::message::Party;
use crate::swarm::{FaultKind, REQUEST_LIMITS};
use highwater_base::Random;
use highwater_disk::SimDisk;
use highwater_disk::sim::{EIO, Operation};
use highwater_node::data_dir::restore_marker;
use highwater_sqlite::bind::BoundStream;
use std::ops::Range;
use std::path::Path;

/// The most processes that one stream's database has during a run.
const TAKEOVERS_MAX: usize = 8;

/// The mean number of faults of a run's focus kind.
const FOCUS_FAULTS: u64 = 4;

/// The most free bytes that a nearly full disk has.
const FREE_BYTES_MAX: u64 = 64 << 10;

/// How long the server is down after a sudden crash or a restore.
const DOWN_MS: Range<u64> = 20..2_000;

/// The operations that can fail with EIO, weighted by how common they are.
const FALLIBLE_OPERATIONS: [Operation; 14] = [
    Operation::Write,
    Operation::Write,
    Operation::Write,
    Operation::Sync,
    Operation::Sync,
    Operation::Sync,
    Operation::Read,
    Operation::Open,
    Operation::SetLength,
    Operation::Reserve,
    Operation::CreateDirectory,
    Operation::SyncDirectory,
    Operation::Rename,
    Operation::Remove,
];

impl SingleServer {
    /// Injects a fault, and schedules the next one.
    /// # Errors
    /// An invariant violation that the fault caused.
    pub(super) fn inject_fault(&mut self, cluster: &mut Cluster) -> Checked {
        if self.healed {
            return Ok(());
        }
        let next_ms = 1 + cluster.random.below(2 * self.swarm.fault_every_ms);
        self.after(cluster, next_ms, Event::Fault);
        let kind = self.swarm.kinds[cluster.random.below(self.swarm.kinds.len() as u64) as usize];
        self.inject(cluster, kind)
    }

    /// Called after each step.
    /// # Errors
    /// An invariant violation that the fault caused.
    pub(super) fn maybe_inject_focus(&mut self, cluster: &mut Cluster) -> Checked {
        match self.swarm.focus {
            Some(kind) if cluster.random.below(self.swarm.steps) < FOCUS_FAULTS => self.inject(cluster, kind),
            _ => Ok(()),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, kind: FaultKind) -> Checked {
        cluster.trace.note(cluster.now(), format_args!("fault: {kind:?}"));
        match kind {
            FaultKind::ServerCrash => self.server_crash(cluster, CrashKind::Process),
            FaultKind::ServerPowerLoss => self.server_crash(cluster, CrashKind::Power),
            FaultKind::ServerStop => {
                if server::is_up(cluster) {
                    shut_down(cluster, self, NODE)?;
                }
                self.notice_crash(cluster)
            }
            FaultKind::ServerEio => {
                cluster.failing.insert(NODE);
                self.inject_eio(cluster, None);
                Ok(())
            }
            FaultKind::ServerFull => {
                cluster.full_disks.insert(NODE);
                self.fill_disk(cluster, None);
                Ok(())
            }
            FaultKind::ClockJump => {
                let hours = cluster.random.below(400) as i64 - 100;
                server::jump_clock(cluster, hours * 3_600_000);
                self.oracle.clock_jumped();
                Ok(())
            }
            FaultKind::ServerOldFiles => self.back_up_or_restore(cluster),
            FaultKind::RequestLimit => {
                self.swarm.request_bytes_max =
                    REQUEST_LIMITS[cluster.random.below(REQUEST_LIMITS.len() as u64) as usize];
                Ok(())
            }
            FaultKind::Cut => {
                if let Some(party) = self.random_party(cluster) {
                    let until_ms = cluster.now() + cluster.random.below(20_000);
                    self.network.cut(party, until_ms);
                }
                Ok(())
            }
            _ => self.database_fault(cluster, kind),
        }
    }

    /// A crash clears the disk's scheduled faults, so this sometimes schedules one for the recovery.
    pub(super) fn disturb_next_start(&mut self, cluster: &mut Cluster) -> Checked {
        match cluster.pick(self.swarm.kinds.clone()) {
            Some(kind @ (FaultKind::ServerCrash | FaultKind::ServerPowerLoss | FaultKind::ServerEio))
                if !self.healed =>
            {
                self.inject(cluster, kind)
            }
            _ => Ok(()),
        }
    }

    fn server_crash(&mut self, cluster: &mut Cluster, crash_kind: CrashKind) -> Checked {
        let power = crash_kind == CrashKind::Power;
        if server::is_up(cluster) && cluster.random.below(3) == 0 {
            let down_ms = cluster.between(DOWN_MS);
            cluster.crash(NODE, power, down_ms);
            return self.notice_crash(cluster);
        }
        // Dies during an upcoming write, sync or rename. If the server is down, that is during its next start.
        cluster.disk_stop_is_power_loss = power;
        let disk = &cluster.disks[&NODE];
        disk.stop_at(disk.operations() + 1 + cluster.random.below(30));
        Ok(())
    }

    /// Backs up the server's files, or restores an earlier backup and marks it as restored.
    fn back_up_or_restore(&mut self, cluster: &mut Cluster) -> Checked {
        let backup = match &self.backup {
            Some(backup) if cluster.random.below(3) > 0 => backup,
            _ => {
                // The oracle's state must match the files.
                if self.oracle.has_seen_all_restores() && !self.verify_due && !cluster.disks[&NODE].stopped() {
                    let files = cluster.disks[&NODE].fork(cluster.random.next_u64());
                    self.backup = Some((files, self.oracle.save_state()));
                }
                return Ok(());
            }
        };
        let down_ms = cluster.between(DOWN_MS);
        cluster.crash(NODE, false, down_ms);
        cluster.trace.mix(cluster.disks[&NODE].trace_hash());
        let disk = backup.0.fork(cluster.random.next_u64());
        disk.set_capacity(None);
        restore_marker::mark(&disk, Path::new(DATA), &mut cluster.random)
            .map_err(|error| Invariant::RestoreIsTold.violation(error.to_string()))?;
        cluster.disks.insert(NODE, disk);
        cluster.forget_terms();
        self.oracle.rewind(&backup.1);
        cluster.trace.cover("the server's files were old");
        cluster.trace.note(cluster.now(), format_args!("the server's files are those of before"));
        self.notice_crash(cluster)
    }

    fn database_fault(&mut self, cluster: &mut Cluster, kind: FaultKind) -> Checked {
        let count = self.databases.len() as u64;
        if count == 0 {
            return Ok(());
        }
        let index = cluster.random.below(count) as usize;
        match kind {
            FaultKind::DatabaseCrash => self.database_crash(cluster, index, CrashKind::Process),
            FaultKind::DatabasePowerLoss => self.database_crash(cluster, index, CrashKind::Power),
            FaultKind::DatabaseEio => self.inject_eio(cluster, Some(index)),
            FaultKind::DatabaseFull => self.fill_disk(cluster, Some(index)),
            FaultKind::DatabasePause => {
                self.databases[index].paused_until_ms = cluster.now() + cluster.random.below(30_000);
            }
            FaultKind::DatabaseOldFiles => {
                let database = &mut self.databases[index];
                database.crash(CrashKind::Process);
                let old = database.restore_backup(&mut self.oracle);
                if old {
                    cluster.trace.cover("a database's files were old");
                }
                cluster.trace.note(cluster.now(), format_args!("database {index}: old files {old}"));
                self.database_is_down(cluster, index);
            }
            _ if cluster.random.below(2) == 0 && self.databases[index].redeploy() => {
                self.database_is_down(cluster, index)
            }
            _ => return self.take_over(cluster, index),
        }
        Ok(())
    }

    fn database_crash(&mut self, cluster: &mut Cluster, index: usize, crash_kind: CrashKind) {
        let database = &mut self.databases[index];
        match cluster.random.below(4) {
            0 | 1 if !database.is_up() => return,
            0 if crash_kind == CrashKind::Process => database.close(&mut self.oracle),
            0 | 1 => database.crash(crash_kind),
            _ => {
                database.death_at_stop = crash_kind;
                let operation = database.disk.operations() + 1 + cluster.random.below(20);
                database.disk.stop_at(operation);
                return;
            }
        }
        self.database_is_down(cluster, index);
    }

    fn database_is_down(&mut self, cluster: &mut Cluster, index: usize) {
        self.forget_request(Party::Database(index));
        let delay_ms = 20 + cluster.random.below(500);
        self.after(cluster, delay_ms, Event::DatabaseStart(index));
    }

    /// Another process restores the database and continues writing, while the old one may still run.
    pub(super) fn take_over(&mut self, cluster: &mut Cluster, index: usize) -> Checked {
        let stream = self.databases[index].stream.clone();
        let processes = self.databases.iter().filter(|database| database.stream == stream).count();
        let Some(binding) = self.database_streams.iter().find(|binding| binding.url == stream).cloned() else {
            return Ok(());
        };
        // A server restore may have changed the stream's incarnation ID.
        let Some(incarnation) = self.oracle.incarnation(&stream) else { return Ok(()) };
        let binding = BoundStream { incarnation, ..binding };
        if processes >= TAKEOVERS_MAX && !self.healed {
            return Ok(());
        }
        let server_time = server::wall(cluster);
        if !self.swarm.kinds.contains(&FaultKind::ClockJump)
            && let Some(bytes) = self.download(cluster, index)
        {
            check_nothing_expires(&bytes, server_time)?;
        }
        let Some(bytes) = restore::download(&stream, incarnation, &mut server::probe(cluster)) else { return Ok(()) };
        let number = self.databases.len();
        let parameters = (number, self.swarm.page_size, cluster.random.next_u64());
        let mut requests = Vec::new();
        let mut context = Context {
            now_ms: cluster.now(),
            server_time,
            oracle: &mut self.oracle,
            trace: &mut cluster.trace,
            asks: &mut requests,
        };
        if let Some(database) = Database::restored(parameters, &binding, &bytes, &mut context)? {
            cluster.trace.cover("a database was restored");
            cluster.trace.note(cluster.now(), format_args!("database {number} is restored from {stream}"));
            self.databases.push(database);
            // In a rolling deploy, write traffic leaves the old instance first.
            self.databases[index].reads_only |= cluster.random.below(3) == 0;
            self.after(cluster, 0, Event::DatabaseStart(number));
            // Some only read for a while; others write at once, and race the owner for the stream.
            let idle_ms = if cluster.random.below(3) == 0 { 2_000 } else { 30 };
            let delay_ms = 1 + cluster.random.below(idle_ms);
            self.after(cluster, delay_ms, Event::Act(Party::Database(number)));
        }
        Ok(())
    }

    fn random_party(&self, cluster: &mut Cluster) -> Option<Party> {
        let (clients, databases) = (self.clients.len(), self.databases.len());
        let chosen = cluster.random.below((clients + databases) as u64) as usize;
        match chosen {
            _ if clients + databases == 0 => None,
            index if index < clients => Some(Party::Client(index)),
            index => Some(Party::Database(index - clients)),
        }
    }

    fn disk(&self, cluster: &Cluster, database: Option<usize>) -> SimDisk {
        database.map_or_else(|| cluster.disks[&NODE].clone(), |index| self.databases[index].disk.clone())
    }

    fn inject_eio(&self, cluster: &mut Cluster, database: Option<usize>) {
        let operation = FALLIBLE_OPERATIONS[cluster.random.below(FALLIBLE_OPERATIONS.len() as u64) as usize];
        let (disk, after) = (self.disk(cluster, database), cluster.random.below(20));
        if operation == Operation::Read {
            // A single failed read is transient. Two in a row would be a lost sector, which is a different fault.
            disk.clear_faults();
        }
        disk.fail(operation, "", after, 1, EIO);
    }

    fn fill_disk(&mut self, cluster: &mut Cluster, database: Option<usize>) {
        let disk = self.disk(cluster, database);
        disk.set_capacity(Some(disk.used_bytes() + cluster.random.below(FREE_BYTES_MAX)));
        let delay_ms = cluster.random.below(10_000);
        self.after(cluster, delay_ms, Event::Space(database));
    }
}
