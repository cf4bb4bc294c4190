//! Injects random faults into the single-server simulation: crashes, disk errors, clock jumps, partitions, restores of
//! old files, and takeovers of a SQLite database by a new process. `network.rs` has the faults of single messages.
//!
//! `swarm` is the run's random configuration, which lists the enabled faults.

use crate::database::Database;
use crate::database::retention::check_nothing_expires;
use crate::invariants::Checked;
use crate::message::Party;
use crate::server::CrashKind;
use crate::swarm::{FaultKind, REQUEST_LIMITS};
use crate::world::{Event, World};
use highwater_base::Random;
use highwater_disk::SimDisk;
use highwater_disk::sim::{EIO, Operation};
use highwater_sqlite::bind::BoundStream;

/// The most processes that one stream's database has during a run.
const TAKEOVERS_MAX: usize = 8;

/// The mean number of faults of a run's focus kind.
const FOCUS_FAULTS: u64 = 4;

/// The most free bytes that a nearly full disk has.
const FREE_BYTES_MAX: u64 = 64 << 10;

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

impl World {
    /// Injects a fault, and schedules the next one.
    /// # Errors
    /// An invariant violation that the fault caused.
    pub(crate) fn inject_fault(&mut self) -> Checked {
        if self.healed {
            return Ok(());
        }
        let next_ms = 1 + self.random.below(2 * self.swarm.fault_every_ms);
        self.schedule.after(next_ms, Event::Fault);
        let kind = self.swarm.kinds[self.random.below(self.swarm.kinds.len() as u64) as usize];
        self.inject(kind)
    }

    /// Called after each step.
    /// # Errors
    /// An invariant violation that the fault caused.
    pub(crate) fn maybe_inject_focus(&mut self) -> Checked {
        match self.swarm.focus {
            Some(kind) if self.random.below(self.swarm.steps) < FOCUS_FAULTS => self.inject(kind),
            _ => Ok(()),
        }
    }

    fn inject(&mut self, kind: FaultKind) -> Checked {
        self.trace.note(self.schedule.now_ms(), format_args!("fault: {kind:?}"));
        match kind {
            FaultKind::ServerCrash => self.server_crash(CrashKind::Process),
            FaultKind::ServerPowerLoss => self.server_crash(CrashKind::Power),
            FaultKind::ServerStop => {
                if self.server.is_up() {
                    self.server.stop();
                    self.server_is_down();
                }
                Ok(())
            }
            FaultKind::ServerEio => {
                self.inject_eio(None);
                Ok(())
            }
            FaultKind::ServerFull => {
                self.fill_disk(None);
                Ok(())
            }
            FaultKind::ClockJump => {
                let hours = self.random.below(400) as i64 - 100;
                self.server.jump_clock(hours * 3_600_000);
                self.oracle.clock_jumped();
                Ok(())
            }
            FaultKind::ServerOldFiles => self.back_up_or_restore(),
            FaultKind::RequestLimit => {
                self.swarm.request_bytes_max = REQUEST_LIMITS[self.random.below(REQUEST_LIMITS.len() as u64) as usize];
                Ok(())
            }
            FaultKind::Cut => {
                if let Some(party) = self.random_party() {
                    let until_ms = self.schedule.now_ms() + self.random.below(20_000);
                    self.network.cut(party, until_ms);
                }
                Ok(())
            }
            _ => self.database_fault(kind),
        }
    }

    fn server_crash(&mut self, crash_kind: CrashKind) -> Checked {
        if self.server.is_up() && self.random.below(3) == 0 {
            return self.handle_server_crash(crash_kind, "now");
        }
        // Dies during an upcoming write, sync or rename. If the server is down, that is during its next start.
        self.server.death_at_stop = crash_kind;
        let operation = self.server.disk.operations() + 1 + self.random.below(30);
        self.server.disk.stop_at(operation);
        Ok(())
    }

    /// Backs up the server's files, or restores an earlier backup and marks it as restored.
    fn back_up_or_restore(&mut self) -> Checked {
        let backup = match &self.backup {
            Some(backup) if self.random.below(3) > 0 => backup,
            _ => {
                // The oracle's state must match the files.
                if self.oracle.has_seen_all_restores() && !self.verify_due && !self.server.disk.stopped() {
                    self.backup = Some((self.server.copy(), self.oracle.save_state()));
                }
                return Ok(());
            }
        };
        self.trace.mix(self.server.disk.trace_hash());
        self.server.restore(&backup.0)?;
        self.oracle.rewind(&backup.1);
        self.trace.cover("the server's files were old");
        self.trace.note(self.schedule.now_ms(), format_args!("the server's files are those of before"));
        self.server_is_down();
        Ok(())
    }

    fn database_fault(&mut self, kind: FaultKind) -> Checked {
        let count = self.databases.len() as u64;
        if count == 0 {
            return Ok(());
        }
        let index = self.random.below(count) as usize;
        match kind {
            FaultKind::DatabaseCrash => self.database_crash(index, CrashKind::Process),
            FaultKind::DatabasePowerLoss => self.database_crash(index, CrashKind::Power),
            FaultKind::DatabaseEio => self.inject_eio(Some(index)),
            FaultKind::DatabaseFull => self.fill_disk(Some(index)),
            FaultKind::DatabasePause => {
                self.databases[index].paused_until_ms = self.schedule.now_ms() + self.random.below(30_000);
            }
            FaultKind::DatabaseOldFiles => {
                let database = &mut self.databases[index];
                database.crash(CrashKind::Process);
                let old = database.restore_backup(&mut self.oracle);
                if old {
                    self.trace.cover("a database's files were old");
                }
                self.trace.note(self.schedule.now_ms(), format_args!("database {index}: old files {old}"));
                self.database_is_down(index);
            }
            _ if self.random.below(2) == 0 && self.databases[index].redeploy() => self.database_is_down(index),
            _ => return self.take_over(index),
        }
        Ok(())
    }

    fn database_crash(&mut self, index: usize, crash_kind: CrashKind) {
        let database = &mut self.databases[index];
        match self.random.below(4) {
            0 | 1 if !database.is_up() => return,
            0 if crash_kind == CrashKind::Process => database.close(&mut self.oracle),
            0 | 1 => database.crash(crash_kind),
            _ => {
                database.death_at_stop = crash_kind;
                let operation = database.disk.operations() + 1 + self.random.below(20);
                database.disk.stop_at(operation);
                return;
            }
        }
        self.database_is_down(index);
    }

    fn database_is_down(&mut self, index: usize) {
        self.forget_request(Party::Database(index));
        self.schedule.after(20 + self.random.below(500), Event::DatabaseStart(index));
    }

    /// Another process restores the database and continues writing, while the old one may still run.
    pub(crate) fn take_over(&mut self, index: usize) -> Checked {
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
        let server_time = self.server.wall(self.schedule.now_ms());
        if !self.swarm.kinds.contains(&FaultKind::ClockJump)
            && let Some(bytes) = self.download(index)
        {
            check_nothing_expires(&bytes, server_time)?;
        }
        let number = self.databases.len();
        let parameters = (number, self.swarm.page_size, self.random.next_u64());
        let mut requests = Vec::new();
        let mut context = crate::database::Context {
            now_ms: self.schedule.now_ms(),
            server_time,
            oracle: &mut self.oracle,
            trace: &mut self.trace,
            asks: &mut requests,
        };
        if let Some(database) = Database::restored(parameters, &binding, &mut self.server, &mut context)? {
            self.trace.cover("a database was restored");
            self.trace.note(self.schedule.now_ms(), format_args!("database {number} is restored from {stream}"));
            self.databases.push(database);
            // In a rolling deploy, write traffic leaves the old instance first.
            self.databases[index].reads_only |= self.random.below(3) == 0;
            self.schedule.after(0, Event::DatabaseStart(number));
            // Some only read for a while; others write at once, and race the owner for the stream.
            let idle_ms = if self.random.below(3) == 0 { 2_000 } else { 30 };
            self.schedule.after(1 + self.random.below(idle_ms), Event::Act(Party::Database(number)));
        }
        Ok(())
    }

    fn random_party(&mut self) -> Option<Party> {
        let (clients, databases) = (self.clients.len(), self.databases.len());
        let chosen = self.random.below((clients + databases) as u64) as usize;
        match chosen {
            _ if clients + databases == 0 => None,
            index if index < clients => Some(Party::Client(index)),
            index => Some(Party::Database(index - clients)),
        }
    }

    fn disk(&self, database: Option<usize>) -> SimDisk {
        database.map_or_else(|| self.server.disk.clone(), |index| self.databases[index].disk.clone())
    }

    fn inject_eio(&mut self, database: Option<usize>) {
        let operation = FALLIBLE_OPERATIONS[self.random.below(FALLIBLE_OPERATIONS.len() as u64) as usize];
        let (disk, after) = (self.disk(database), self.random.below(20));
        if operation == Operation::Read {
            // A single failed read is transient. Two in a row would be a lost sector, which is a different fault.
            disk.clear_faults();
        }
        disk.fail(operation, "", after, 1, EIO);
    }

    fn fill_disk(&mut self, database: Option<usize>) {
        let disk = self.disk(database);
        disk.set_capacity(Some(disk.used_bytes() + self.random.below(FREE_BYTES_MAX)));
        self.schedule.after(self.random.below(10_000), Event::Space(database));
    }
}
