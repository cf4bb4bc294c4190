//! The phases of a run: faults, healing, convergence and the durability scan.

use super::starts::told;
use super::world::World;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::run::{Failure, Report};
use crate::server::Death;
use highwater_base::Millis;
use highwater_pds::{Account, Position};

/// The limit on messages read in the final phase.
const READ_MAX: usize = 1 << 20;

/// The command that replays a seed.
fn replay(seed: u64) -> String {
    format!("replay: HIGHWATER_SIM_PDS_SEED={seed} cargo test -p highwater-sim --test sim random -- --nocapture")
}

/// Prints the seed if a run panics.
struct SeedOnPanic(u64);

impl Drop for SeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {} of the accounts panicked; {}", self.0, replay(self.0));
        }
    }
}

/// Runs one seed to completion. `print` shows the trace as it is produced.
/// # Errors
/// The first violated invariant.
pub fn run(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let _named = SeedOnPanic(seed);
    let mut world = World::new(seed, print);
    let began = world.server.clocks.true_ms();
    match live(&mut world) {
        Ok(()) => Ok(Report {
            seed,
            hash: world.trace.hash(),
            events: world.trace.events(),
            elapsed_ms: world.server.clocks.true_ms() - began,
            commits: world.seen.numbers().len() as u64,
            met: world.trace.met().clone(),
            verified_bytes: 0,
        }),
        Err(violation) => Err(Box::new(Failure { seed, violation, lines: world.trace.lines(), replay: replay(seed) })),
    }
}

fn live(world: &mut World) -> Checked {
    world.start()?;
    for _ in 0..world.swarm.steps {
        world.step()?;
    }
    heal(world)?;
    converge(world)?;
    scan(world)
}

/// Ends all faults and makes sure that the server runs.
pub(crate) fn heal(world: &mut World) -> Checked {
    world.note(format_args!("the faults are over"));
    world.healed = true;
    for _ in 0..3 {
        world.server.disk.clear_faults();
        world.server.disk.set_capacity(None);
        world.server.clocks.set_clock_lag(0);
        world.end_if_failed()?;
        if world.server.process.is_none() {
            world.server.clocks.pass(10_000);
            world.start()?;
        }
    }
    if world.server.process.is_none() {
        return violated(Invariant::Heals, "the server does not start");
    }
    world.settle()?;
    if world.untold() {
        // A restart sends the events that did not fit on the full disk.
        world.stop()?;
        world.start()?;
        hold(Invariant::Heals, !world.untold(), || "a start leaves something untold".to_owned())?;
    }
    Ok(())
}

/// Checks that all consumers converge, before and after one more write to each account.
pub(crate) fn converge(world: &mut World) -> Checked {
    read_everything(world)?;
    for index in 0..world.observers.len() {
        let observer = &world.observers[index];
        if !observer.missed && !observer.is_partial() {
            agrees(world, index, true)?;
        }
    }
    world.activate_all()?;
    world.write_everywhere()?;
    world.settle()?;
    read_everything(world)?;
    for index in 0..world.observers.len() {
        let from_start = !world.observers[index].is_partial();
        agrees(world, index, from_start)?;
    }
    Ok(())
}

pub(crate) fn read_everything(world: &mut World) -> Checked {
    let Some(host) = world.server.host().cloned() else { return Ok(()) };
    let now = Millis(world.server.clocks.true_ms());
    for observer in &mut world.observers {
        if !observer.is_connected() {
            observer.connect(&host, true, now)?;
        }
        observer.read(&world.server, READ_MAX)?;
    }
    Ok(())
}

/// Checks that a consumer matches the server, for all accounts or only the active ones.
fn agrees(world: &World, index: usize, of_all: bool) -> Checked {
    let Some(host) = world.server.host() else { return Ok(()) };
    let rows: Vec<Account> = host.state(|state| state.accounts.values().cloned().collect());
    for row in rows {
        let Some(position) = row.position() else { continue };
        let active = position == Position::Active;
        // A restore does not announce decommissioned accounts, whatever the lost run sent.
        let elsewhere = row.standing.decommissioned && world.backups.is_restored();
        if elsewhere || !active && !of_all {
            continue;
        }
        let seen = |what: String| format!("consumer {index}, {} at {position:?}: {what}", row.did);
        let Some(held) = world.observers[index].follower.account(&row.did) else {
            return violated(Invariant::FollowersConverge, seen("it knows nothing of it".into()));
        };
        hold(Invariant::FollowersConverge, held.position() == Some(told(position)), || {
            seen(format!("it was told {:?}", held.position()))
        })?;
        if !active {
            continue;
        }
        hold(Invariant::FollowersConverge, held.is_synchronized(), || seen("it is not synchronized".into()))?;
        let (theirs, ours) = (held.head(), row.head);
        let same = theirs.map(|head| (head.rev, head.commit, head.data))
            == ours.map(|head| (head.rev, head.commit, head.data));
        hold(Invariant::FollowersConverge, same, || seen(format!("it holds {theirs:?} and the server {ours:?}")))?;
        let chained = world.observers[index].chained_rev(&row.did);
        hold(Invariant::FollowersConverge, !of_all || chained == ours.map(|head| head.rev), || {
            seen(format!("by #sync and #commit alone it reaches {chained:?}, and the server is at {ours:?}"))
        })?;
        let records = held.records().map(|records| {
            let records = records.iter().map(|(path, record)| (path, &record.cid));
            records.eq(world.accounts.get(&row.id).iter().flat_map(|known| &known.settled.records))
        });
        hold(Invariant::FollowersConverge, records == Some(true), || seen("it holds other records".into()))?;
    }
    Ok(())
}

/// Cuts power, then checks everything that was ever acknowledged.
pub(crate) fn scan(world: &mut World) -> Checked {
    world.note(format_args!("the durability scan"));
    let Some(before) = world.standing() else { return Ok(()) };
    world.die(Death::Power)?;
    match world.server.start() {
        Ok(boot) => {
            world.check_start(&boot)?;
            world.check_silence(&before, &boot)
        }
        Err(error) => violated(Invariant::Heals, format!("it does not start: {error}")),
    }
}
