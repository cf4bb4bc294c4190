//! An operator deletes the files in any order, at any step of the program and at any call of capture.

use super::*;

impl Run {
    /// Does what the worker does after a deletion. Returns whether it takes the mirror to have every commit.
    pub(super) fn log_last_commits(&mut self) -> bool {
        if self.log_last_frames() {
            return true;
        }
        let mut next = self.mirror.clone();
        let Ok(snapshot) = self.source.compare_deleted(&mut next) else { return false };
        self.store(next, snapshot.view.pages);
        self.source.mark_logged();
        self.log_last_frames()
    }

    fn log_last_frames(&mut self) -> bool {
        let Some((spans, mark)) = self.source.take_last_frames(PAGE as u32).unwrap() else { return false };
        self.log(&spans) && mark.is_last(&*self.source.database).unwrap()
    }

    pub(super) fn has_found_deletion(&self) -> bool {
        self.source.reader().state.ending().is_some() && !self.kernel.world().disk.unlinked.is_empty()
    }

    fn delete(&self, parts: &[Part]) {
        parts.iter().for_each(|part| self.kernel.world().disk.unlink(*part));
    }
}

/// Returns whether the last read has stored a commit.
fn simulate_deletion(seed: u64, modes: &[Mode]) -> bool {
    let mut run = Run::new(seed, modes[0]);
    let kernel = run.kernel.clone();
    kernel.world().program.replaces_file = false;
    run.interleave(modes, 3 + seed as usize % 10);
    {
        let mut world = kernel.world();
        let mut parts = vec![Part::Database];
        for part in Part::LOGS {
            let place = world.random.below(parts.len() as u64 + 1) as usize;
            parts.insert(place, part);
        }
        if world.chance(25) {
            parts = vec![Part::Database];
        }
        world.removals = parts;
    }
    while kernel.world().disk.names.contains_key(&Part::Database) {
        kernel.world().run(20);
        run.capture(Depth::Thorough);
    }
    let before = run.position;
    for _ in 0..3 {
        let seen = kernel.world().program.seen;
        let is_complete = run.log_last_commits();
        run.require(!is_complete || run.position >= seen, "no response passes an unseen commit");
        kernel.world().run(40);
    }
    run.position > before
}

#[test]
fn deleted_database_gives_only_its_own_commits_in_any_interleaving() {
    use Mode::*;
    for modes in [&[Wal, PrivateWal][..], &[Wal], &[Delete], &[Truncate, Persist, Delete, Exclusive, Memory]] {
        let stored = (0..200 * seed_factor()).filter(|seed| simulate_deletion(*seed, modes)).count();
        assert!(stored > 5, "{modes:?}: {stored}");
    }
}

#[test]
fn commit_just_before_a_deletion_is_stored() {
    use Part::*;
    for mode in [Mode::Wal, Mode::Delete, Mode::Truncate, Mode::Persist, Mode::Memory] {
        for parts in [&[Database][..], &[Database, Wal, Index, Journal], &[Journal, Wal, Index, Database]] {
            for actions in [&[Action::Commit][..], &[Action::Commit, Action::Close]] {
                let mut run = Run::new(1, mode);
                run.act(actions);
                run.delete(parts);
                assert!(run.log_last_commits() && run.position == 2, "{mode:?}, {parts:?}, {actions:?}");
            }
        }
    }
}

#[test]
fn transaction_that_outlasts_a_deletion_is_stored_at_its_end() {
    for (mode, log) in [(Mode::Wal, Part::Wal), (Mode::Delete, Part::Database)] {
        let mut run = Run::new(1, mode);
        Run::act_until(&run.kernel, Action::Commit, |step| matches!(step, Step::Write(part, ..) if *part == log));
        run.delete(&[Part::Wal, Part::Index, Part::Database]);
        run.log_last_commits();
        assert_eq!(run.position, 1);
        run.kernel.world().run_until(|_| false);
        assert!(run.log_last_commits() && run.position == 2, "{mode:?}");
    }
}

/// Regression: the journal passed for that of the last commit, and a part of the next transaction was stored.
#[test]
fn writer_that_is_killed_with_a_deleted_journal_which_it_had_kept_gives_no_state() {
    use Mode::*;
    simulate_deletion(10_048, &[Truncate, Persist, Delete, Exclusive, Memory]);
}

/// Regression: the wal-index that an earlier connection had left passed for the count of its commits.
#[test]
fn writer_with_exclusive_locking_hides_no_commit_behind_an_unused_wal_index() {
    let mut run = Run::new(1, Mode::Wal);
    run.kill(Part::Wal);
    run.confirm();
    run.act(&[Action::Open(Mode::PrivateWal)]);
    run.delete(&[Part::Database]);
    run.act(&[Action::Commit, Action::TruncatingCheckpoint]);
    run.kill(Part::Wal);
    assert!(!run.log_last_commits());
}

#[test]
fn wal_that_the_next_file_of_that_name_can_have_used_is_not_read() {
    let mut run = Run::new(1, Mode::Wal);
    let replacement = Action::Rename { is_wal: true };
    run.act(&[Action::Commit, Action::CloseKeepingWal, replacement, Action::Open(Mode::Wal), Action::Commit]);
    assert!(!run.log_last_commits());
    assert_eq!(run.position, 1);
}
