//! Short scripts for a PDS on a single node that crashes at a chosen disk operation. Tests try the operations in turn,
//! so that coverage does not depend on chance.

use super::faults::{heal, shut_down};
use super::pds_scenarios::{configure_single_node, install_backup};
use super::pds_workload::{Pds, Running};
use super::world::{Cluster, Workload as _};
use crate::crash::CrashKind;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::pds::backup_model::Files;
use crate::pds::clients::Clients;
use crate::pds::convergence::{Driver as _, settle, write_to_all_accounts};
use crate::pds::swarm::{EVENTS_BYTES_UNBOUND, Swarm};
use highwater_base::Random as _;
use highwater_host::files;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_repo::key::Curve;
use std::ops::RangeInclusive;

const NODE: u64 = 1;
/// Rounds per scenario.
const ROUNDS: u64 = 8;
/// The time between rounds, long enough that some include a checkpoint.
const ROUND_MS: u64 = 2_000;
/// The most writes needed to trigger a compaction.
const WRITES_MAX: usize = 400;
/// Writes after the compaction.
const WRITES_AFTER: u64 = 3;
/// The time between the crash and the start of a restored server.
const RESTORE_MS: u64 = 120_000;
/// The time within which the node starts, and its PDS serves.
const START_MS: u64 = 10_000;

/// Parameters with no random faults.
fn fault_free(accounts_max: usize, witness: bool) -> Swarm {
    Swarm {
        steps: 0,
        accounts_max,
        observers: 2,
        keys: 3,
        record_bytes_max: 200,
        announce: Announce::OnActivation,
        retention_seconds: 72 * 3_600,
        events_bytes_max: EVENTS_BYTES_UNBOUND,
        checkpoint_bytes: 64 << 10,
        checkpoint_seconds: 5,
        memory_bytes_max: 64 << 20,
        segment_bytes: 128 << 10,
        log_segments: 16,
        step_ms_max: 50,
        witness,
        fault_every: 0,
        kinds: Vec::new(),
    }
}

/// A node and its PDS clients, which do only what the script says.
struct Script {
    cluster: Cluster,
    pds: Pds,
}

impl Script {
    /// The node runs, and its PDS has yet to start.
    fn new(swarm: Swarm, seed: u64, crash_kind: CrashKind) -> Checked<Self> {
        let mut script = Self { cluster: Cluster::new(seed, false), pds: Pds::default() };
        configure_single_node(&mut script.cluster, &mut script.pds, swarm);
        script.cluster.disk_stop_is_power_loss = crash_kind == CrashKind::Power;
        script.pds.is_paused = true;
        script.run_until("the node starts", |script| script.cluster.up.contains_key(&NODE))?;
        Ok(script)
    }

    fn running(&mut self) -> Running<'_> {
        Running(&mut self.cluster, &mut self.pds)
    }

    /// Runs until the PDS serves and every request has a result, through a crash if one is due.
    fn settle(&mut self) -> Checked {
        settle(&mut self.running())
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Checked {
        let deadline_ms = self.cluster.now() + START_MS;
        while !is_done(self) {
            hold(Invariant::Heals, self.cluster.now() < deadline_ms, || format!("waited in vain until {what}"))?;
            self.cluster.run_event(&mut self.pds)?;
        }
        Ok(())
    }

    /// The node's disk operations so far.
    fn operations(&self) -> u64 {
        self.cluster.disks[&NODE].operations()
    }

    /// Schedules a crash in this disk operation, counted from now.
    fn crash_at(&self, operation: u64) {
        self.cluster.disks[&NODE].stop_at(self.operations() + operation);
    }

    fn crashes(&self) -> u64 {
        ["power cut", "process killed"].iter().filter_map(|what| self.cluster.trace.coverage().get(what)).sum()
    }

    /// Ends the faults, checks convergence, and checks everything that was acknowledged after a power cut.
    fn finish(mut self) -> Checked {
        heal(&mut self.cluster, &mut self.pds)?;
        self.pds.finish(&mut self.cluster)
    }
}

/// Creates, writes and changes accounts while consumers read. The node crashes at disk operation `last`, counted from
/// the first start of its PDS, and continues. Returns the number of operations.
/// # Errors
/// A violated invariant.
pub fn mixed_workload(last: Option<u64>, crash_kind: CrashKind) -> Checked<u64> {
    let mut script = Script::new(fault_free(3, false), 5, crash_kind)?;
    let begin = script.operations();
    if let Some(last) = last {
        script.crash_at(last);
    }
    script.settle()?;
    for round in 0..ROUNDS {
        script.cluster.pds.skipped_ms += ROUND_MS;
        script.running().with_clients(|clients, trace| {
            if round < 3 {
                clients.create(trace);
            }
            for _ in 0..clients.accounts.len() {
                clients.write(trace)?;
            }
            if round > 2 && !clients.accounts.is_empty() { clients.change(trace) } else { Ok(()) }
        })?;
        script.settle()?;
        script.running().with_clients(Clients::observe)?;
        script.running().with_clients(Clients::observe)?;
    }
    let operations = script.operations() - begin;
    hold(Invariant::Heals, last.is_none() || script.crashes() > 0, || format!("operation {last:?} was not reached"))?;
    script.finish()?;
    Ok(operations)
}

/// Writes to an account until just after it is compacted, crashing at disk operation `last`. Returns the operations
/// from the write before the compaction to the writes after it.
/// # Errors
/// A violated invariant.
pub fn compaction(last: Option<u64>, crash_kind: CrashKind) -> Checked<RangeInclusive<u64>> {
    let swarm = Swarm { record_bytes_max: 60 << 10, segment_bytes: 512 << 10, ..fault_free(1, false) };
    let mut script = Script::new(swarm, 7, crash_kind)?;
    let begin = script.operations();
    if let Some(last) = last {
        script.crash_at(last);
    }
    script.settle()?;
    script.running().with_clients(Clients::create);
    script.settle()?;
    for _ in 0..WRITES_MAX {
        let first = script.operations() - begin;
        script.running().with_clients(Clients::write)?;
        script.settle()?;
        let status = script.running().with_clients(|clients, _| clients.serving().map(|host| host.status()));
        if status.is_some_and(|status| status.compactions > 0) {
            for _ in 0..WRITES_AFTER {
                script.running().with_clients(Clients::write)?;
                script.settle()?;
            }
            let operations = first..=script.operations() - begin;
            script.finish()?;
            return Ok(operations);
        }
    }
    violated(Invariant::Heals, "the account was never compacted")
}

/// Restores a backup with `active` active accounts and one each that is locked, erased, decommissioned and not
/// activated. The first startups crash at the operations in `crash_points`. The next one succeeds, and the node restarts
/// again before any consumer reads. Returns the number of operations of the successful startup.
/// # Errors
/// A violated invariant.
pub fn restore(active: u64, crash_points: &[u64], crash_kind: CrashKind) -> Checked<u64> {
    let mut script = Script::new(fault_free(active as usize + 4, true), 9, crash_kind)?;
    create_accounts(&mut script, active)?;
    back_up(&mut script)?;
    lost_run(&mut script)?;
    restore_backup(&mut script)?;
    for operation in crash_points {
        let crashes = script.crashes();
        script.crash_at(*operation);
        script.run_until("the node crashes", |script| script.crashes() > crashes)?;
        hold(Invariant::Heals, script.pds.clients.restoring, || {
            format!("startup did not reach operation {operation}")
        })?;
    }
    let begin = script.operations();
    script.run_until("the restored PDS serves", |script| !script.pds.clients.restoring)?;
    let operations = script.operations() - begin;
    script.cluster.crash(NODE, crash_kind == CrashKind::Power, 1);
    script.finish()?;
    Ok(operations)
}

fn create_accounts(script: &mut Script, active: u64) -> Checked {
    script.settle()?;
    for number in 0..active + 4 {
        script.running().with_clients(|clients, trace| clients.create_account(trace, number > 0, Curve::K256));
        script.settle()?;
    }
    script.running().with_clients(|clients, trace| {
        for _ in 0..active + 4 {
            clients.write(trace)?;
        }
        let ids = Vec::from_iter(clients.accounts.keys().copied());
        let mut changes = ids.into_iter().skip(1).zip([Change::Lock, Change::Erase, Change::Decommission]);
        changes.try_for_each(|(id, change)| clients.submit_change(trace, id, change))
    })?;
    script.settle()?;
    script.running().with_clients(|clients, _| clients.catch_up_consumers().map(drop))
}

/// Stops the node and copies its volume.
fn back_up(Script { cluster, pds }: &mut Script) -> Checked {
    shut_down(cluster, pds, NODE)?;
    pds.disconnect(cluster)?;
    let volume = cluster.disks[&NODE].fork(cluster.random.next_u64());
    pds.clients.keep_backup(Files::Volume(volume), pds.clients.backup_contents());
    Ok(())
}

/// The history that the restore will discard: the locked account is unlocked, and every writable account writes.
fn lost_run(script: &mut Script) -> Checked {
    script.settle()?;
    for id in Vec::from_iter(script.pds.clients.accounts.keys().copied()) {
        script.running().with_clients(|clients, trace| clients.submit_change(trace, id, Change::Lift))?;
    }
    script.settle()?;
    write_to_all_accounts(&mut script.running())?;
    script.running().with_clients(|clients, _| clients.catch_up_consumers().map(drop))
}

/// Restores the backup with an empty marker, so that only the witness tells of the lost run.
fn restore_backup(Script { cluster, pds }: &mut Script) -> Checked {
    cluster.crash(NODE, true, 1);
    pds.disconnect(cluster)?;
    let paths = install_backup(cluster, pds, NODE, 0);
    files::replace(&cluster.disks[&NODE], &paths.marker(), b"").expect("a healthy disk");
    cluster.forget_terms();
    cluster.pds.skipped_ms += RESTORE_MS;
    Ok(())
}
