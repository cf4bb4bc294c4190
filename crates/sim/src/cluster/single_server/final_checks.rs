//! The end of a single-server run. The faults stop, and all pending work must finish. Then the power fails everywhere,
//! and all acknowledged data must survive. Last, everything that can expire must do so.

use super::server::{self, NODE};
use super::workload::{Event, SingleServer};
use crate::cluster::faults::end_faults;
use crate::cluster::world::Cluster;
use crate::crash::CrashKind;
use crate::database::Database;
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::Party;

/// Virtual milliseconds allowed for convergence. A blocked replicator retries every 30 seconds.
const HEAL_MS: u64 = 240_000;
/// Events after which a fault-free run that has not converged counts as stuck.
const HEAL_EVENTS: u64 = 60_000;

/// Milliseconds after which every expiring stream has expired. This exceeds any backward clock jump in a run.
const EXPIRE_ALL_MS: i64 = 10 * 365 * 24 * 3_600_000;
/// The time that the server gets to remove all expired streams.
const EXPIRY_PASS_MS: u64 = 3_000;

impl SingleServer {
    pub(super) fn check_final_state(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.heal(cluster)?;
        self.converge(cluster)?;
        self.restart_idle_databases(cluster)?;
        self.converge(cluster)?;
        self.durability_scan(cluster)?;
        for database in &self.databases {
            cluster.trace.mix(database.disk.trace_hash());
        }
        cluster.trace.note(cluster.now(), format_args!("{} bytes were verified again", self.oracle.verified_bytes));
        Ok(())
    }

    /// From here on, only the server runs.
    fn stop_clients(&mut self) {
        self.timers.clear();
    }

    /// Restarts each database, which has nothing left to replicate, and calls `synced()` as a health check would.
    fn restart_idle_databases(&mut self, cluster: &mut Cluster) -> Checked {
        for index in 0..self.databases.len() {
            self.databases[index].close(&mut self.oracle);
            self.forget_request(Party::Database(index));
            self.with_database(cluster, index, |database, context| {
                database.start(context)?;
                database.synced(context);
                Ok(())
            })?;
            self.after(cluster, 1, Event::DatabaseStart(index));
        }
        Ok(())
    }

    /// Ends all faults: restarts processes, frees disks and heals partitions.
    fn heal(&mut self, cluster: &mut Cluster) -> Checked {
        self.healed = true;
        self.network.heal();
        end_faults(cluster);
        for index in 0..self.databases.len() {
            let database = &mut self.databases[index];
            database.disk.set_capacity(None);
            database.disk.clear_faults();
            database.paused_until_ms = 0;
            self.after(cluster, 1, Event::DatabaseStart(index));
            self.after(cluster, 2, Event::Replicate(index));
        }
        self.notice_crash(cluster)
    }

    /// Runs until no work is pending.
    fn converge(&mut self, cluster: &mut Cluster) -> Checked {
        let deadline_ms = cluster.now() + HEAL_MS;
        for _ in 0..HEAL_EVENTS {
            if self.converged(cluster) {
                return Ok(());
            }
            if cluster.now() > deadline_ms {
                break;
            }
            self.replace_stopped_databases(cluster)?;
            cluster.run_event(self)?;
        }
        let databases = Vec::from_iter(self.databases.iter().map(Database::describe));
        violated(Invariant::Heals, format!("work is still pending at {} ms; {databases:#?}", cluster.now()))
    }

    /// Restores a database into a new process if all its processes have stopped permanently, as an operator would.
    fn replace_stopped_databases(&mut self, cluster: &mut Cluster) -> Checked {
        if !server::probe(cluster).serves() {
            return Ok(());
        }
        for stream in self.database_streams.clone() {
            let processes = || self.databases.iter().filter(|database| database.stream == stream.url);
            if processes().all(|database| database.is_stopped())
                && let Some(index) = processes().map(|database| database.index).max()
                && self.oracle.batches(&stream.url).is_some_and(|batches| batches.lsn() > 0)
            {
                self.take_over(cluster, index)?;
            }
        }
        Ok(())
    }

    fn converged(&self, cluster: &mut Cluster) -> bool {
        let mut clients = self.clients.iter().enumerate();
        let idle =
            clients.all(|(index, client)| client.is_done() && !self.outstanding.contains_key(&Party::Client(index)));
        let drained = self.databases.iter().all(|database| database.is_stopped() || database.is_drained());
        let owned = self.database_streams.iter().all(|stream| {
            let mut processes = self.databases.iter().filter(|database| database.stream == stream.url);
            processes.any(|database| !database.is_stopped())
                || self.oracle.batches(&stream.url).is_none_or(|batches| batches.lsn() == 0)
        });
        let is_synced = cluster.up.get(&NODE).is_some_and(|process| process.threadless.appends_waiting() == 0);
        idle && drained && owned && is_synced && !self.verify_due && server::probe(cluster).serves()
    }

    /// Cuts the power everywhere, then checks all acknowledged data.
    fn durability_scan(&mut self, cluster: &mut Cluster) -> Checked {
        cluster.trace.note(cluster.now(), format_args!("the durability scan"));
        cluster.crash(NODE, true, 1);
        self.notice_crash(cluster)?;
        self.stop_clients();
        self.await_server(cluster)?;
        for index in 0..self.databases.len() {
            self.databases[index].crash(CrashKind::Power);
            self.with_database(cluster, index, |database, context| database.start(context))?;
            let database = &self.databases[index];
            hold(Invariant::Heals, database.is_up() || database.retired().is_some(), || database.describe())?;
            self.redeploy_if_fenced(cluster, index)?;
        }
        for index in 0..self.database_streams.len() {
            self.take_over(cluster, index)?;
        }
        self.expire_everything(cluster)
    }

    /// Lets a fenced database with nothing unsent catch up. The random faults rarely get to that.
    fn redeploy_if_fenced(&mut self, cluster: &mut Cluster, index: usize) -> Checked {
        if !self.databases[index].redeploy() {
            return Ok(());
        }
        self.with_database(cluster, index, |database, context| database.start(context))?;
        if !self.databases[index].is_drained() {
            return Ok(());
        }
        let stream = self.download(cluster, index);
        self.with_database(cluster, index, |database, context| database.follow(stream.as_deref(), context))
    }

    /// Advances time until every stream with an expiry and every unpublished snapshot part has expired, then checks what
    /// remains.
    fn expire_everything(&mut self, cluster: &mut Cluster) -> Checked {
        self.stop_clients();
        server::jump_clock(cluster, EXPIRE_ALL_MS);
        self.oracle.clock_jumped();
        cluster.run_for(EXPIRY_PASS_MS, self)?;
        let verified = self.oracle.verify(&mut server::probe(cluster))?;
        hold(Invariant::AcknowledgedIsThere, verified, || {
            "the server's data cannot be read back for verification".to_owned()
        })?;
        self.oracle.check_all_expired(&server::probe(cluster))
    }
}
