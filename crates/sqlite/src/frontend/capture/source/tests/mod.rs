//! Runs the production reader against a simulated program, which can act or die between any two system calls.
//!
//! `HIGHWATER_SEEDS` multiplies the number of runs.

mod bytes;
mod deletions;
mod kernel;
mod lost_logs;
mod program;

use super::*;
use crate::frontend::capture::platform::Event;
use crate::frontend::capture::platform::os::SHARED;
use bytes::{Database, PAGE, offset, write};
use highwater_base::Random as _;
use kernel::{Kernel, Schedule};
use program::{Action, Mode, Step};

impl Target for Database {
    fn begin(&mut self, _: &View, _: bool) -> io::Result<u32> {
        Ok(PAGE as u32)
    }

    fn put(&mut self, offset: u64, block: &mut [u8]) -> io::Result<()> {
        write(&mut self.0, offset as usize, block);
        Ok(())
    }
}

/// Stands in for the worker and the gate.
struct Run {
    seed: u64,
    kernel: Arc<Kernel>,
    source: Source,
    mirror: Database,
    /// The mirror's place in the program's history, counting from 1.
    position: usize,
    transactions: u32,
    comparisons: u32,
    scans: u32,
    /// How often a running transaction without a journal has needed no comparison.
    passed_transactions: u32,
}

impl Run {
    fn new(seed: u64, mode: Mode) -> Self {
        let kernel = Arc::new(Kernel::new(seed));
        Self::act_until(&kernel, Action::Rename { is_wal: mode.is_wal() }, |_| false);
        let source = Source::open(kernel.clone()).unwrap().unwrap();
        let mirror = Database::default();
        let mut run = Self {
            seed,
            kernel,
            source,
            mirror,
            position: 1,
            transactions: 0,
            comparisons: 0,
            scans: 0,
            passed_transactions: 0,
        };
        run.confirm();
        run.act(&[Action::Open(mode)]);
        Self { comparisons: 0, scans: 0, ..run }
    }

    fn act_until(kernel: &Kernel, action: Action, stops_at: impl Fn(&Step) -> bool) {
        let world = &mut *kernel.world();
        world.program.begin(action, &world.disk);
        world.run_until(stops_at);
    }

    fn act(&self, actions: &[Action]) {
        for action in actions {
            Self::act_until(&self.kernel, *action, |_| false);
        }
    }

    #[track_caller]
    fn require(&self, holds: bool, rule: &str) {
        let world = self.kernel.world();
        let actions = &world.program.actions;
        let last = &actions[actions.len().saturating_sub(12)..];
        let trace = &world.disk.trace[world.disk.trace.len().saturating_sub(200)..];
        assert!(holds, "seed {}: {rule}\n{:?}\n{last:?}\n{}", self.seed, world.schedule, trace.join(", "));
    }

    /// A frame that reached another database would make a state that never existed.
    fn store(&mut self, mut state: Database, pages: u32) {
        state.0.resize(pages as usize * PAGE, 0);
        let contents = state.clone().contents();
        let ahead = self.kernel.world().program.history[self.position - 1..].iter().position(|it| *it == contents);
        self.require(ahead.is_some(), "every stored state was committed, and in this order");
        self.position += ahead.unwrap();
        self.mirror = state;
    }

    fn log(&mut self, spans: &[Span]) -> bool {
        self.source.sync_frames().unwrap();
        for span in spans {
            for transaction in &span.transactions {
                let mut next = self.mirror.clone();
                let mut is_read = true;
                for (number, frame) in &transaction.frames {
                    let mut page = [0; PAGE];
                    is_read &= span.read_page(*frame, &mut page).is_ok();
                    write(&mut next.0, offset(*number), &page);
                }
                if !is_read || !span.is_intact() {
                    self.source.give_back(spans);
                    return false;
                }
                self.store(next, transaction.pages_after);
                self.transactions += 1;
            }
        }
        true
    }

    fn compare(&mut self) -> bool {
        let mut next = self.mirror.clone();
        match self.source.compare(&mut next) {
            Ok(snapshot) if snapshot.view.pages > 0 => {
                self.source.sync_all().unwrap();
                self.store(next, snapshot.view.pages);
                self.source.mark_logged();
                self.comparisons += 1;
                self.scans += u32::from(snapshot.changes.needs_scan());
                return true;
            }
            Ok(_) => self.reopen(|action| matches!(action, Action::Copy { .. })),
            Err(ReadError::Ended) if self.has_found_deletion() => {}
            Err(ReadError::Ended) => {
                self.log_last_commits();
                self.reopen(|action| matches!(action, Action::Rename { .. }));
            }
            Err(error) => self.require(!matches!(error, ReadError::Io(_)), &error.to_string()),
        }
        false
    }

    fn reopen(&mut self, is_cause: impl Fn(&Action) -> bool) {
        let has_cause = self.kernel.world().program.actions[1..].iter().any(is_cause);
        let has_lost_wal = self.source.reader().state.ending() == Some(Ending::LogLost);
        self.require(has_cause && !has_lost_wal, "only a replacement ends a capture");
        self.kernel.distrust_events();
        self.source = Source::open(self.kernel.clone()).unwrap().unwrap();
    }

    /// Returns whether the mirror has everything that the poll has found.
    fn capture(&mut self, depth: Depth) -> bool {
        let confirmed = self.kernel.world().program.confirmed;
        self.source.reader().poll(depth).unwrap();
        let spans = self.source.reader().take_spans();
        let is_logged = match spans {
            Some(spans) => self.log(&spans),
            None if self.has_found_deletion() => return false,
            None if self.source.has_only_uncommitted_writes().unwrap_or(false) => {
                self.passed_transactions += 1;
                true
            }
            None => self.compare(),
        };
        if !is_logged {
            self.source.give_back(&[]);
        } else if depth == Depth::Thorough {
            self.require(self.position >= confirmed, "no response passes an unseen commit");
        }
        is_logged
    }

    /// With the program at rest, the mirror becomes exact, in its free pages too.
    fn confirm(&mut self) {
        let is_current = (0..5).any(|_| self.capture(Depth::Thorough) && self.source.is_current());
        self.require(is_current, "capture catches up");
        let expected = {
            let world = self.kernel.world();
            world.program.current(&world.disk)
        };
        let has_journal = !self.kernel.world().disk.bytes(Part::Journal).is_empty();
        self.require(has_journal || self.mirror == expected, "the mirror equals the database");
    }

    /// Leaves the program in the middle of its work after this many actions.
    fn interleave(&mut self, modes: &[Mode], actions: usize) {
        let (seed, kernel) = (self.seed, self.kernel.clone());
        let pick = |choices: &[u64]| choices[kernel.world().random.below(choices.len() as u64) as usize];
        let schedule = Schedule {
            step_percent: pick(&[1, 5, 20]),
            steps_max: pick(&[2, 10, 60]),
            late_percent: pick(&[0, 50, 95]),
            overflow_percent: pick(&[0, 0, 0, 0, 3, 100]),
            has_leases: !seed.is_multiple_of(4),
            has_unused_connection: seed.is_multiple_of(3),
        };
        kernel.world().schedule = schedule;
        kernel.world().program.modes = modes.to_vec();
        while kernel.world().program.actions.len() < actions {
            let steps = pick(&[0, 3, 10, 30, 150]);
            kernel.world().run(steps);
            self.source.reader().copy_bytes_max = pick(&[0, u64::MAX, u64::MAX]);
            match pick(&[0, 1, 2, 3]) {
                0 => self.source.reader().poll(Depth::Quick).unwrap(),
                1 => _ = self.capture(Depth::Quick),
                _ => _ = self.capture(Depth::Thorough),
            }
        }
    }
}

fn simulate(seed: u64, modes: &[Mode]) -> Run {
    finish(Run::new(seed, modes[0]), modes)
}

fn finish(mut run: Run, modes: &[Mode]) -> Run {
    run.interleave(modes, 60);
    run.kernel.world().program.modes.clear();
    run.kernel.world().run_until(|_| false);
    run.confirm();
    run
}

/// What shows that the runs have taken the paths which they are meant to test.
#[derive(Default)]
struct Coverage {
    /// Transactions that were logged from frames.
    transactions: u32,
    /// Comparisons that read only named pages.
    partial_comparisons: u32,
    leases: u32,
    kills: u32,
}

fn seed_factor() -> u64 {
    std::env::var("HIGHWATER_SEEDS").map_or(1, |factor| factor.parse().unwrap())
}

fn simulate_all(modes: &[Mode]) -> Coverage {
    let mut coverage = Coverage::default();
    for seed in 0..120 * seed_factor() {
        let run = simulate(seed, modes);
        coverage.transactions += run.transactions;
        coverage.partial_comparisons += run.comparisons - run.scans;
        coverage.leases += run.kernel.world().leases;
        coverage.kills += run.kernel.world().program.kills;
    }
    assert!(coverage.kills > 100);
    coverage
}

/// That pause is so rare that any change to capture's calls can take it out of the first hundred runs.
fn simulate_until_a_log_is_created(mode: Mode) {
    assert!((0..2_000).any(|seed| simulate(seed, &[mode]).kernel.world().created_logs > 0));
}

#[test]
fn wal_is_followed_in_any_interleaving() {
    assert!(simulate_all(&[Mode::Wal]).transactions > 200);
    simulate_until_a_log_is_created(Mode::Wal);
}

fn simulate_spills(seed: u64) {
    let run = Run::new(seed, Mode::Wal);
    run.kernel.world().program.spills = true;
    finish(run, &[Mode::Wal]);
}

#[test]
fn spilled_transactions_are_followed_in_any_interleaving() {
    (0..100 * seed_factor()).for_each(simulate_spills);
}

/// Regression: they passed for the published frames that they had overwritten.
#[test]
fn blank_frames_that_follow_a_reset_are_not_stored() {
    simulate_spills(13_308);
}

/// Regression: the commits that it published passed for those of a writer after the poll's start, which can wait.
#[test]
fn recovery_that_ends_during_a_poll_without_events_hides_no_commit() {
    simulate_spills(69_665);
}

/// Regression: a copy had emptied the file, and its event had not come yet. The missing pages were stored as zeros.
#[test]
fn file_that_is_truncated_during_a_comparison_is_not_stored() {
    simulate_spills(26_316);
}

#[test]
fn private_wal_index_is_followed_in_any_interleaving() {
    assert!(simulate_all(&[Mode::PrivateWal, Mode::Wal]).transactions > 100);
}

#[test]
fn deleted_journals_are_followed_in_any_interleaving() {
    assert!(simulate_all(&[Mode::Delete]).partial_comparisons > 200);
    simulate_until_a_log_is_created(Mode::Delete);
}

#[test]
fn mixed_journal_modes_are_compared_in_any_interleaving() {
    assert!(simulate_all(&[Mode::Delete, Mode::Truncate, Mode::Persist, Mode::Exclusive, Mode::Memory]).leases > 0);
}

#[test]
fn running_transactions_without_a_journal_pass_no_commit_in_any_interleaving() {
    // Other modes would make such transactions rare. Their mixes have the kills.
    let passed: u32 = (0..200 * seed_factor()).map(|seed| simulate(seed, &[Mode::Memory]).passed_transactions).sum();
    assert!(passed > 20, "{passed}");
}

#[test]
fn transactions_under_a_dot_lock_are_whole_in_any_interleaving() {
    simulate_all(&[Mode::DotLockedMemory, Mode::Delete]);
}

#[test]
fn rollbacks_cost_no_comparison_even_if_their_journals_are_missed() {
    for late_percent in [0, 100] {
        let mut run = Run::new(1, Mode::Delete);
        run.kernel.world().schedule.late_percent = late_percent;
        run.act(&[Action::Rollback; 20]);
        run.confirm();
        assert_eq!(run.comparisons, 0);
    }
}

#[test]
fn commit_count_shows_frames_that_a_size_limit_has_cut_off() {
    let mut run = Run::new(1, Mode::Wal);
    for _ in 0..20 {
        run.act(&[Action::Commit; 5]);
        run.confirm();
        run.act(&[Action::Commit, Action::Checkpoint, Action::Commit]);
        run.confirm();
    }
    assert!((5..=15).contains(&run.scans), "only the resets with a limit lose frames, but {} did", run.scans);
}

#[test]
fn each_commit_of_a_short_connection_is_a_transaction() {
    let mut run = Run::new(1, Mode::Wal);
    run.act(&[Action::Commit, Action::Commit, Action::Close, Action::Open(Mode::Wal)].repeat(10));
    run.confirm();
    assert_eq!((run.transactions, run.comparisons), (20, 0));
}

#[test]
fn reused_free_pages_and_truncations_need_no_scan() {
    let mut run = Run::new(1, Mode::Delete);
    let mut reuses = 0;
    for _ in 0..50 {
        let before = run.mirror.free_pages().len();
        run.act(&[Action::Commit]);
        run.confirm();
        reuses += u32::from(run.mirror.free_pages().len() < before);
    }
    assert!(reuses > 3 && run.scans == 0, "{reuses} reuses, {} scans", run.scans);
}

#[test]
fn commit_that_deletes_no_journal_is_seen() {
    for mode in [Mode::Truncate, Mode::Persist, Mode::Memory, Mode::Exclusive] {
        let mut run = Run::new(1, mode);
        for _ in 0..10 {
            run.act(&[Action::Commit]);
            run.confirm();
        }
        assert_eq!(run.position, 11, "{mode:?}");
    }
}

#[test]
fn frames_after_a_swap_do_not_reach_the_old_database() {
    for close in [Action::Close, Action::CloseKeepingWal] {
        for swap in [Action::Copy { is_wal: true }, Action::Rename { is_wal: true }] {
            let mut run = Run::new(1, Mode::Wal);
            run.act(&[Action::Commit, close, swap, Action::Open(Mode::Wal), Action::Commit]);
            run.confirm();
            assert_eq!(run.position, 4, "{close:?}, {swap:?}");
        }
    }
}

/// The program never syncs, so only capture's own syncs count.
#[test]
fn power_cut_undoes_no_logged_commit() {
    use Action::{Checkpoint, Close, Commit, Open};
    for mode in [Mode::Wal, Mode::Delete, Mode::Persist, Mode::Truncate] {
        let mut run = Run::new(1, mode);
        let reset = if mode.is_wal() { Checkpoint } else { Commit };
        for actions in [&[][..], &[reset, Commit], &[Close, Open(mode)], &[]] {
            // A comparison during the transaction makes its journal durable.
            Run::act_until(&run.kernel, Commit, |step| matches!(step, Step::Write(Part::Database, ..)));
            run.capture(Depth::Thorough);
            run.kernel.world().run_until(|_| false);
            run.act(actions);
            run.confirm();
            let disk = &run.kernel.world().disk;
            let durable = |part| disk.synced_names.get(&part).map_or(&[][..], |inode| &disk.inodes[*inode].synced);
            let [file, wal, journal] = [Part::Database, Part::Wal, Part::Journal].map(durable);
            assert!(Database::recover(file, wal, journal, u32::MAX) == run.mirror, "{mode:?}: {actions:?}");
        }
    }
}

#[test]
fn exclusive_transaction_that_has_written_nothing_does_not_hold_a_scan_up() {
    let mut run = Run::new(1, Mode::Truncate);
    run.act(&[Action::Rollback, Action::Commit]);
    run.kernel.world().disk.inode(Part::Database).locks.insert(SHARED.start, Access::Exclusive);
    run.confirm();
    assert_eq!((run.position, run.scans), (2, 1));
}

/// Regression: a transaction without a journal passed for the truncation that can follow a journal's deletion.
#[test]
fn write_that_follows_a_journal_and_shrinks_nothing_may_be_uncommitted() {
    for seed in 0..10 {
        let mut run = Run::new(seed, Mode::Delete);
        run.act(&[Action::Fail, Action::Open(Mode::Memory)]);
        Run::act_until(&run.kernel, Action::Commit, |step| matches!(step, Step::Report(Event::Written(_))));
        run.kernel.world().run(1);
        // The transaction stays open for as long as the comparison lasts.
        run.kernel.world().program.steps.clear();
        assert!(!run.capture(Depth::Thorough), "seed {seed}");
    }
}

/// Regression: the recovery passed for a commit, and the next one, which had no journal, for its truncation.
#[test]
fn commit_without_a_journal_that_follows_a_recovery_is_compared() {
    simulate(11_390, &[Mode::Delete, Mode::Truncate, Mode::Persist, Mode::Exclusive, Mode::Memory]);
}

/// Regression: earlier stalls of a comparison used up the time that the holder of a new lock gets to report its write.
#[test]
fn write_whose_event_is_late_is_not_stored_after_a_stall() {
    simulate(696, &[Mode::Delete, Mode::Truncate, Mode::Persist, Mode::Exclusive, Mode::Memory]);
    simulate(6_327, &[Mode::DotLockedMemory, Mode::Delete]);
}

/// Regression: the copy's writes had passed for those of a journal, so the transaction counted as the only writer.
#[test]
fn transaction_without_a_journal_hides_no_copy_that_has_brought_the_same_header() {
    let mut run = Run::new(1, Mode::Persist);
    run.act(&[Action::Commit, Action::Close]);
    run.confirm();
    {
        let world = &mut *run.kernel.world();
        let last_page = world.disk.bytes(Part::Database).len() - PAGE;
        let copy = [
            Step::Write(Part::Database, last_page, vec![7; PAGE]),
            Step::Report(Event::Closed(Part::Database)),
            Step::Remove(Part::Journal),
        ];
        world.program.steps.extend(copy);
        world.run_until(|_| false);
    }
    run.act(&[Action::Open(Mode::Memory)]);
    run.kernel.world().disk.inode(Part::Database).locks.insert(SHARED.start, Access::Exclusive);
    run.kernel.world().disk.report(Event::Written(Part::Database));
    run.source.reader().poll(Depth::Thorough).unwrap();
    assert!(!run.source.has_only_uncommitted_writes().unwrap());
    simulate(9_260, &[Mode::Delete, Mode::Truncate, Mode::Persist, Mode::Exclusive, Mode::Memory]);
}

/// Regression: without events, the lock of a recovery passed for that of a writer, whose commit can wait.
#[test]
fn commit_of_a_killed_writer_is_seen_during_its_recovery() {
    simulate(16_262, &[Mode::PrivateWal, Mode::Wal]);
}

/// Regression: the checkpoint of a killed connection explained that of the next, which has exclusive locking.
#[test]
fn wal_index_that_no_connection_uses_explains_no_write() {
    use Action::{Commit, Open, TruncatingCheckpoint};
    for seed in 0..50 {
        let mut run = Run::new(seed, Mode::Wal);
        run.act(&[Commit]);
        Run::act_until(
            &run.kernel,
            TruncatingCheckpoint,
            |step| matches!(step, Step::Publish(it) if it.end.frames == 0),
        );
        run.confirm();
        // The reset and the end of the connection fall somewhere into one poll.
        let unlocks = [(Part::Index, index::ATTACHED.start), (Part::Database, SHARED.start)];
        let end = unlocks.map(|(part, byte)| Step::Lock(part, byte, Access::Unlocked));
        run.kernel.world().program.steps.extend(end.into_iter().chain([Step::Report(Event::Closed(Part::Database))]));
        run.kernel.world().schedule = Schedule { step_percent: 20, steps_max: 100, ..Schedule::default() };
        run.capture(Depth::Quick);
        run.kernel.world().schedule = Schedule::default();
        run.kernel.world().run_until(|_| false);
        run.act(&[Open(Mode::PrivateWal), Commit, TruncatingCheckpoint, Commit]);
        run.confirm();
    }
}

/// Regression: after a poll during the recovery, capture waited for the `-wal` to reach its old length.
#[test]
fn commit_after_a_recovery_that_has_dropped_frames_is_seen() {
    let mut run = Run::new(1, Mode::Wal);
    run.act(&[Action::Commit]);
    let second_commit = run.kernel.world().disk.bytes(Part::Wal).len();
    run.act(&[Action::Commit; 5]);
    run.confirm();
    {
        let world = &mut *run.kernel.world();
        world.disk.inode(Part::Wal).bytes[second_commit + bytes::FRAME - 1] ^= 1;
        world.program.die(&mut world.disk);
        world.run_until(|_| false);
    }
    Run::act_until(&run.kernel, Action::Open(Mode::Wal), |step| matches!(step, Step::Publish(_)));
    run.source.reader().poll(Depth::Quick).unwrap();
    run.kernel.world().run_until(|_| false);
    run.act(&[Action::Commit]);
    run.confirm();
}
