//! The program is killed at any step, and its `-wal` or its journal is then deleted or emptied.

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// Capture has seen the kill, and sees the removal before anything else happens.
    Alone,
    /// The next connection comes and goes before capture has seen the removal.
    BeforeReopening,
    /// Capture has not seen the kill either.
    AtOnce,
}

impl Run {
    /// Returns whether the database file needs its log, or `None` if there is none.
    pub(super) fn kill(&self, log: Part) -> Option<bool> {
        let world = &mut *self.kernel.world();
        world.program.modes.clear();
        world.schedule.step_percent = 0;
        world.run_until(|step| !matches!(step, Step::Report(_)));
        if world.program.is_connected() {
            world.program.die(&mut world.disk);
            world.run_until(|_| false);
        }
        let current = world.program.current(&world.disk);
        world.disk.number(log).map(|_| !world.disk.bytes(Part::Database).starts_with(&current.0))
    }

    fn remove(&self, log: Part, deletes: bool) {
        let world = &mut *self.kernel.world();
        let emptying = vec![Step::Truncate(log, 0), Step::Report(Event::Closed(log))];
        world.program.steps.extend(if deletes { vec![Step::Remove(log)] } else { emptying });
        world.run_until(|_| false);
    }

    /// The program cannot open what an unfinished checkpoint or transaction has left.
    fn reopen_if_whole(&self, mode: Mode) {
        let world = self.kernel.world();
        let is_whole = world.program.history.iter().any(|state| {
            let file = world.disk.bytes(Part::Database);
            file.len() >= state.0.len() && Database(file[..state.0.len()].to_vec()).contents() == *state
        });
        drop(world);
        if is_whole {
            self.act(&[Action::Open(mode), Action::Commit, Action::Close]);
        }
    }
}

/// Returns whether capture has reported the loss of the log.
fn simulate_removal(seed: u64, modes: &[Mode], deletes: bool, moment: Moment) -> bool {
    let log = if modes[0].is_wal() { Part::Wal } else { Part::Journal };
    let mut run = Run::new(seed, modes[0]);
    run.kernel.world().program.replaces_file = false;
    run.interleave(modes, 3 + seed as usize % 20);
    let Some(is_needed) = run.kill(log) else { return false };
    // The file clock moves on.
    run.kernel.sleep(Default::default());
    if moment != Moment::AtOnce {
        run.confirm();
    }
    run.remove(log, deletes);
    if moment == Moment::BeforeReopening {
        run.reopen_if_whole(modes[0]);
    }
    let is_noticed = run.source.ending() == Some(Ending::LogLost);
    // Lost events may have shown a restore, or a checkpoint before the removal.
    let has_events = run.kernel.world().schedule.overflow_percent == 0;
    run.require(is_needed || !is_noticed, "a log that the file does not need can be removed");
    run.require(is_noticed || !is_needed || !has_events || moment == Moment::AtOnce, "its loss ends the capture");
    is_noticed
}

fn simulate_removals(all_modes: &[&[Mode]], removals: &[(bool, Moment)]) {
    for (deletes, moment) in removals {
        for modes in all_modes {
            let seeds = 0..100 * seed_factor();
            let noticed = seeds.filter(|seed| simulate_removal(*seed, modes, *deletes, *moment)).count();
            assert!(noticed > 2, "{modes:?}, {deletes}, {moment:?}: {noticed}");
        }
    }
}

#[test]
fn removal_of_a_wal_ends_the_capture_exactly_if_the_file_lacks_its_commits() {
    use Moment::*;
    let modes = [&[Mode::Wal][..], &[Mode::PrivateWal], &[Mode::Wal, Mode::PrivateWal]];
    simulate_removals(&modes, &[(true, BeforeReopening), (true, AtOnce), (false, Alone), (false, BeforeReopening)]);
}

#[test]
fn checksum_that_a_checkpoint_adds_to_a_page_is_no_lost_commit() {
    const RESERVED: u8 = 8;
    let run = Run::new(1, Mode::PrivateWal);
    run.kernel.world().disk.inode(Part::Database).bytes[crate::formats::reserved::RESERVED_BYTES] = RESERVED;
    run.act(&[Action::Commit, Action::Checkpoint]);
    for page in run.kernel.world().disk.inode(Part::Database).bytes.chunks_mut(PAGE) {
        page[PAGE - 1] ^= 1;
    }
    run.kernel.sleep(Default::default());
    assert_eq!(run.source.ending(), None);
    run.act(&[Action::Commit]);
    assert_eq!(run.source.ending(), None);
}

#[test]
fn removal_of_a_journal_ends_the_capture_exactly_if_the_file_has_a_part_of_its_transaction() {
    use Moment::*;
    let modes = [&[Mode::Delete][..], &[Mode::Truncate, Mode::Persist, Mode::Exclusive, Mode::Delete]];
    simulate_removals(&modes, &[(true, Alone), (true, AtOnce), (false, Alone)]);
}
