//! Short scripted simulations of a PDS that crash at a chosen disk operation. Tests try the operations in turn, so that
//! coverage does not depend on chance.

use super::backup_model::Files;
use super::clients::Clients;
use super::convergence::{Driver as _, converge, settle, write_to_all_accounts};
use super::swarm::{EVENTS_BYTES_UNBOUND, Swarm};
use super::world::World;
use crate::crash::CrashKind;
use crate::invariants::{Checked, Invariant, hold, violated};
use highwater_host::files;
use highwater_pds::AccountId;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::restore::MARKER_NAME;
use highwater_repo::key::Curve;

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
/// The limit on startup attempts.
const STARTS_MAX: usize = 3;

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

impl World {
    /// Starts the server, crashing first if operation `last` falls within startup.
    fn ensure_started(&mut self, last: Option<u64>) -> Checked {
        for _ in 0..STARTS_MAX {
            self.stop_at(last);
            if self.server.process.is_some() {
                return Ok(());
            }
            self.start()?;
        }
        self.stop_at(last);
        hold(Invariant::Heals, self.server.process.is_some(), || format!("it does not start, having died at {last:?}"))
    }

    /// Ends the faults, checks convergence, and checks everything that was acknowledged after a power cut.
    fn finish(&mut self) -> Checked {
        self.end_if_failed()?;
        self.server.disk.clear_faults();
        self.ensure_started(None)?;
        converge(self)?;
        self.restart_idle(CrashKind::Power)
    }

    fn stop_at(&mut self, last: Option<u64>) {
        if let Some(last) = last.filter(|last| self.server.disk.operations() < *last) {
            self.server.disk.stop_at(last);
        }
    }
}

/// Creates, writes and changes accounts while consumers read. The server crashes at disk operation `last`, counted from
/// its first startup, and continues. Returns the number of operations.
/// # Errors
/// A violated invariant.
pub fn mixed_workload(last: Option<u64>, crash_kind: CrashKind) -> Checked<u64> {
    let mut world = World::with(fault_free(3, false), 5, false);
    world.server.death_at_stop = crash_kind;
    let begin = world.server.disk.operations();
    let last = last.map(|last| begin + last);
    for round in 0..ROUNDS {
        world.ensure_started(last)?;
        world.server.clocks.pass(ROUND_MS);
        if round < 3 {
            world.with_clients(Clients::create);
        }
        for _ in 0..world.clients.accounts.len() {
            world.with_clients(Clients::write)?;
        }
        if round > 2 && !world.clients.accounts.is_empty() {
            world.with_clients(Clients::change)?;
        }
        world.work()?;
        world.with_clients(Clients::observe)?;
        world.with_clients(Clients::observe)?;
        world.end_if_failed()?;
    }
    let operations = world.server.disk.operations() - begin;
    world.finish()?;
    Ok(operations)
}

/// Writes to an account until just after it is compacted, crashing at disk operation `last`. Returns the number of
/// operations.
/// # Errors
/// A violated invariant.
pub fn compaction(last: Option<u64>, crash_kind: CrashKind) -> Checked<u64> {
    let swarm = Swarm { record_bytes_max: 60 << 10, segment_bytes: 512 << 10, ..fault_free(1, false) };
    let mut world = World::with(swarm, 7, false);
    world.server.death_at_stop = crash_kind;
    let begin = world.server.disk.operations();
    let last = last.map(|last| begin + last);
    let (mut compacted_at, mut left) = (None, WRITES_AFTER);
    for _ in 0..WRITES_MAX {
        world.ensure_started(last)?;
        world.with_clients(Clients::create);
        world.work()?;
        if !world.clients.accounts.is_empty() {
            world.with_clients(Clients::write)?;
        }
        world.work()?;
        let has_compacted = world.server.host().is_some_and(|host| host.status().compactions > 0);
        compacted_at = compacted_at.or(has_compacted.then(|| world.server.disk.operations() - begin));
        world.end_if_failed()?;
        left -= u64::from(compacted_at.is_some());
        if left == 0 {
            break;
        }
    }
    world.finish()?;
    match compacted_at {
        Some(operations) => Ok(operations),
        None => violated(Invariant::Heals, "the account was never compacted"),
    }
}

/// Restores a backup with `active` active accounts and one each that is locked, erased, decommissioned and not
/// activated. The first startups crash at the operations in `crash_points`. The next one succeeds, and the server restarts
/// again before any consumer reads. Returns the number of operations of the successful startup.
/// # Errors
/// A violated invariant.
pub fn restore(active: u64, crash_points: &[u64], crash_kind: CrashKind) -> Checked<u64> {
    let mut world = World::with(fault_free(active as usize + 4, true), 9, false);
    world.start()?;
    accounts(&mut world, active)?;
    world.with_clients(|clients, _| clients.catch_up_consumers())?;
    world.stop()?;
    let (volume, contents) = (world.server.copy(), world.clients.backup_contents());
    world.clients.keep_backup(Files::Volume(volume.clone()), contents);
    world.start()?;
    lost_run(&mut world)?;
    world.with_clients(|clients, _| clients.catch_up_consumers())?;
    world.crash(CrashKind::Power)?;
    world.with_clients(|clients, trace| clients.begin_restore(0, trace));
    world.server.restore_backup(&volume).expect("a healthy disk");
    world.server.clocks.pass(RESTORE_MS);
    files::replace(&world.server.disk, &world.server.options().directory.join(MARKER_NAME), b"")
        .expect("a healthy disk");
    for operation in crash_points {
        world.server.death_at_stop = crash_kind;
        world.server.disk.stop_at(world.server.disk.operations() + operation);
        world.start()?;
        hold(Invariant::Heals, world.server.process.is_none(), || {
            format!("startup did not reach operation {operation}")
        })?;
    }
    world.start()?;
    let operations = world.server.start_operations;
    world.restart_idle(crash_kind)?;
    world.finish()?;
    Ok(operations)
}

fn accounts(world: &mut World, active: u64) -> Checked {
    for number in 0..active + 4 {
        world.with_clients(|clients, trace| clients.create_account(trace, number > 0, Curve::K256));
        world.work()?;
    }
    for _ in 0..active + 4 {
        world.with_clients(Clients::write)?;
    }
    let ids: Vec<AccountId> = world.clients.accounts.keys().copied().collect();
    for (id, change) in ids.into_iter().skip(1).zip([Change::Lock, Change::Erase, Change::Decommission]) {
        world.with_clients(|clients, trace| clients.submit_change(trace, id, change))?;
    }
    settle(world)
}

/// The history that the restore will discard: the locked account is unlocked, and every writable account writes.
fn lost_run(world: &mut World) -> Checked {
    for id in Vec::from_iter(world.clients.accounts.keys().copied()) {
        world.with_clients(|clients, trace| clients.submit_change(trace, id, Change::Lift))?;
    }
    settle(world)?;
    write_to_all_accounts(world)
}
