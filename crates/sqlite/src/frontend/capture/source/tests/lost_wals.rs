//! The program is killed at any step, and its `-wal` is then deleted or emptied.

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removal {
    /// The next connection follows before capture has seen the deletion.
    DeletedAndReopened,
    /// Capture has not seen the kill either.
    DeletedAtOnce,
    Emptied,
}

impl Run {
    /// Returns whether the database file lacks commits of the `-wal`, or `None` if there is no `-wal`.
    fn kill(&self) -> Option<bool> {
        let world = &mut *self.kernel.world();
        world.program.modes.clear();
        world.schedule.step_percent = 0;
        world.run_until(|step| !matches!(step, Step::Report(_)));
        if world.program.is_connected() {
            world.program.die(&mut world.disk);
            world.run_until(|_| false);
        }
        let current = world.program.current(&world.disk);
        world.disk.number(Part::Wal).map(|_| !world.disk.bytes(Part::Database).starts_with(&current.0))
    }

    fn await_next_tick(&self) {
        self.kernel.sleep(Default::default());
    }
}

/// Returns whether capture has reported the loss of commits.
fn simulate_removal(seed: u64, modes: &[Mode], removal: Removal) -> bool {
    let mut run = Run::new(seed, modes[0]);
    run.kernel.world().program.replaces_file = false;
    run.interleave(modes, 3 + seed as usize % 20);
    let Some(is_needed) = run.kill() else { return false };
    run.await_next_tick();
    if removal != Removal::DeletedAtOnce {
        run.confirm();
    }
    // Lost events may have shown a restore, or a checkpoint before the deletion.
    let must_notice =
        is_needed && removal != Removal::DeletedAtOnce && run.kernel.world().schedule.overflow_percent == 0;
    {
        let world = &mut *run.kernel.world();
        world.program.steps.extend(match removal {
            Removal::Emptied => vec![Step::Truncate(Part::Wal, 0), Step::Report(Event::Closed(Part::Wal))],
            _ => vec![Step::Remove(Part::Wal)],
        });
        world.run_until(|_| false);
    }
    // The program cannot open what an unfinished checkpoint has left.
    let is_whole = {
        let world = run.kernel.world();
        world.program.history.contains(&world.program.current(&world.disk).contents())
    };
    if removal == Removal::DeletedAndReopened && is_whole {
        run.act(&[Action::Open(modes[0]), Action::Commit, Action::Close]);
    }
    let is_noticed = run.source.ending() == Some(Ending::WalLost);
    run.require(is_needed || !is_noticed, "a -wal that the file does not need can be removed");
    run.require(is_noticed || !must_notice, "the loss of a confirmed commit ends the capture");
    is_noticed
}

#[test]
fn removal_of_a_wal_ends_the_capture_exactly_if_the_file_lacks_its_commits() {
    for removal in [Removal::DeletedAndReopened, Removal::DeletedAtOnce, Removal::Emptied] {
        for modes in [&[Mode::Wal][..], &[Mode::PrivateWal], &[Mode::Wal, Mode::PrivateWal]] {
            let noticed = (0..100 * seed_factor()).filter(|seed| simulate_removal(*seed, modes, removal)).count();
            assert!(noticed > 10, "{removal:?}, {modes:?}: {noticed}");
        }
    }
}
