//! Runs the single-server simulation for one seed, in three phases.
//!
//! The safety phase injects faults. In the liveness phase they stop, and all pending work must finish. The durability
//! scan cuts the power everywhere and checks all acknowledged data.
//!
//! The *world* is the whole simulated system: the server, its clients, the SQLite processes and the network.

use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, Violation, hold};
use crate::message::Party;
use crate::server::CrashKind;
use crate::world::{Event, World};
use std::collections::BTreeMap;
use std::fmt;

/// Virtual milliseconds allowed for convergence. A blocked replicator retries every 30 seconds.
const HEAL_MS: u64 = 240_000;
/// Events after which a fault-free world that has not converged counts as stuck.
const HEAL_EVENTS: u64 = 60_000;

/// Milliseconds after which every expiring stream has expired. This exceeds any backward clock jump in a run.
const EXPIRE_ALL_MS: i64 = 10 * 365 * 24 * 3_600_000;
/// The number of 100 ms ticks that the server gets to remove all expired streams.
const EXPIRE_ALL_TICKS: u32 = 30;

/// The summary of a successful run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The hash of everything that happened.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Virtual milliseconds.
    pub elapsed_ms: u64,
    /// Complete commits in the databases' streams.
    pub commits: u64,
    /// Coverage counts: how often the run met each rare situation, such as those in [`crate::COVERAGE_EVENTS`].
    pub met: BTreeMap<&'static str, u64>,
    /// Bytes that were compared again after restarts.
    pub verified_bytes: u64,
}

/// A run that violated an invariant.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation.
    pub violation: Violation,
    /// The end of the trace.
    pub lines: Vec<String>,
    /// The command that replays it.
    pub replay: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} broke {}", self.seed, self.violation)?;
        f.write_str(&self.replay)
    }
}

/// The command that replays a seed.
fn replay(seed: u64) -> String {
    format!("replay: HIGHWATER_SIM_SEED={seed} cargo test -p highwater-sim --test sim random -- --nocapture")
}

/// Prints the seed on a panic, since assertions in production code do not know it.
struct SeedOnPanic(u64);

impl Drop for SeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {} panicked; {}", self.0, replay(self.0));
        }
    }
}

/// Runs one seed to completion. `print` streams the trace.
/// # Errors
/// The first invariant violation.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let _guard = SeedOnPanic(seed);
    let failed = |violation, lines| Box::new(Failure { seed, violation, lines, replay: replay(seed) });
    let mut world = World::new(seed, print).map_err(|violation| failed(violation, Vec::new()))?;
    match run_steps(&mut world) {
        Ok(()) => Ok(Report {
            seed,
            hash: world.hash(),
            events: world.trace.events(),
            elapsed_ms: world.now_ms(),
            commits: world
                .database_streams
                .iter()
                .filter_map(|stream| world.oracle.batches(&stream.url))
                .map(|batches| batches.lsn())
                .sum(),
            met: world.trace.coverage().clone(),
            verified_bytes: world.oracle.verified_bytes,
        }),
        Err(violation) => Err(failed(violation, world.trace.lines())),
    }
}

fn run_steps(world: &mut World) -> Checked {
    for _ in 0..world.swarm.steps {
        if !world.step()? {
            break;
        }
        world.maybe_inject_focus()?;
    }
    begin_final_check();
    heal(world);
    converge(world)?;
    restart_idle_databases(world)?;
    converge(world)?;
    durability_scan(world)
}

/// Restarts each database, which has nothing left to replicate, and calls `synced()` as a health check would.
fn restart_idle_databases(world: &mut World) -> Checked {
    for index in 0..world.databases.len() {
        world.databases[index].close(&mut world.oracle);
        world.forget_request(Party::Database(index));
        world.with_database(index, |database, context| {
            database.start(context)?;
            database.synced(context);
            Ok(())
        })?;
        world.schedule.after(1, Event::DatabaseStart(index));
    }
    Ok(())
}

/// Ends all faults: restarts processes, frees disks and heals partitions.
fn heal(world: &mut World) {
    world.trace.note(world.schedule.now_ms(), format_args!("the faults are over"));
    world.healed = true;
    world.network.heal();
    world.server.disk.set_capacity(None);
    world.server.disk.clear_faults();
    world.schedule.after(1, Event::ServerStart);
    for index in 0..world.databases.len() {
        let database = &mut world.databases[index];
        database.disk.set_capacity(None);
        database.disk.clear_faults();
        database.paused_until_ms = 0;
        world.schedule.after(1, Event::DatabaseStart(index));
        world.schedule.after(2, Event::Replicate(index));
    }
}

/// Runs until no work is pending.
fn converge(world: &mut World) -> Checked {
    let deadline_ms = world.now_ms() + HEAL_MS;
    for _ in 0..HEAL_EVENTS {
        if converged(world) {
            break;
        }
        if world.now_ms() > deadline_ms {
            return Err(world.not_converged("the world has not converged"));
        }
        replace_stopped_databases(world)?;
        world.step()?;
    }
    if converged(world) { Ok(()) } else { Err(world.not_converged("the world does not converge")) }
}

/// Restores a database into a new process if all its processes have stopped permanently, as an operator would.
fn replace_stopped_databases(world: &mut World) -> Checked {
    if !world.server.serves() {
        return Ok(());
    }
    for stream in world.database_streams.clone() {
        let processes = || world.databases.iter().filter(|database| database.stream == stream.url);
        if processes().all(|database| database.is_stopped())
            && let Some(index) = processes().map(|database| database.index).max()
            && world.oracle.batches(&stream.url).is_some_and(|batches| batches.lsn() > 0)
        {
            world.take_over(index)?;
        }
    }
    Ok(())
}

fn converged(world: &World) -> bool {
    let clients = world.clients.iter().enumerate();
    let idle =
        clients.clone().all(|(index, client)| client.is_done() && !world.has_outstanding_request(Party::Client(index)));
    let drained = world.databases.iter().all(|database| database.is_stopped() || database.is_drained());
    let owned = world.database_streams.iter().all(|stream| {
        let mut processes = world.databases.iter().filter(|database| database.stream == stream.url);
        processes.any(|database| !database.is_stopped())
            || world.oracle.batches(&stream.url).is_none_or(|batches| batches.lsn() == 0)
    });
    world.server.serves() && !world.server.has_unsynced_appends() && !world.verify_due && idle && drained && owned
}

/// Cuts the power everywhere, then checks all acknowledged data.
fn durability_scan(world: &mut World) -> Checked {
    world.trace.note(world.schedule.now_ms(), format_args!("the durability scan"));
    world.handle_server_crash(CrashKind::Power, "the durability scan")?;
    let started = world.server.start()?;
    hold(Invariant::Heals, started.is_ok(), || format!("the server does not start: {started:?}"))?;
    world.server.sync();
    let now_ms = world.now_ms();
    let verified = world.oracle.verify(&mut world.server, now_ms)?;
    hold(Invariant::AcknowledgedIsThere, verified, || {
        "the server's data cannot be read back for verification".to_owned()
    })?;
    for index in 0..world.databases.len() {
        world.databases[index].crash(CrashKind::Power);
        world.with_database(index, |database, context| database.start(context))?;
        let database = &world.databases[index];
        hold(Invariant::Heals, database.is_up() || database.retired().is_some(), || database.describe())?;
        redeploy_if_fenced(world, index)?;
    }
    for index in 0..world.database_streams.len() {
        world.take_over(index)?;
    }
    expire_everything(world)
}

/// Lets a fenced database with nothing unsent catch up. The random faults rarely get to that.
fn redeploy_if_fenced(world: &mut World, index: usize) -> Checked {
    if !world.databases[index].redeploy() {
        return Ok(());
    }
    world.with_database(index, |database, context| database.start(context))?;
    if !world.databases[index].is_drained() {
        return Ok(());
    }
    let stream = world.download(index);
    world.with_database(index, |database, context| database.follow(stream.as_deref(), context))
}

/// Advances time until every stream with an expiry and every unpublished snapshot part has expired, then checks what
/// remains.
fn expire_everything(world: &mut World) -> Checked {
    world.server.jump_clock(EXPIRE_ALL_MS);
    world.oracle.clock_jumped();
    for _ in 0..EXPIRE_ALL_TICKS {
        world.server.tick()?;
        world.server.sync();
        let answers = world.server.answers();
        world.handle_server_replies(answers)?;
    }
    let now_ms = world.now_ms();
    let verified = world.oracle.verify(&mut world.server, now_ms)?;
    hold(Invariant::AcknowledgedIsThere, verified, || {
        "the server's data cannot be read back for verification".to_owned()
    })?;
    world.oracle.check_all_expired(&world.server)
}
