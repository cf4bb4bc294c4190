//! Property tests: no firehose sequence number is reused, under any series of backups, restores and clock changes.
//!
//! The *lost run* is what the server did after the backup was taken, which a restore discards. A restore raises the
//! *floor* of new sequence numbers to skip those that the lost run may have issued. A *witness* is a file that records
//! the highest number issued, and is stored outside the PDS directory.

use highwater_pds::boot::{self, Warning};
use highwater_pds::restore::{self, Lost, Marker, Plan, RestoreError};
use highwater_pds::sequence::{PASSED_MICROS_MAX, RESTORE_RAISE, SEQ_MAX};
use highwater_pds::{Draft, Fact, Micros, Record, Seq, State, Witness};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

const BEGIN: u64 = 1_796_000_000_000_000;
/// An upper limit on the events sent between two witness writes.
const SENT_MAX: u64 = 1_000_000_000;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Send this many firehose events.
    Send(u64),
    Backup,
    /// Restore one of the backups.
    Restore(usize),
    /// A checkpoint, at which a witness is written.
    Checkpoint,
    /// Advance the clock by this many microseconds.
    AdvanceClock(u64),
    /// Set the clock back by this many microseconds.
    SetClockBack(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let passes = prop_oneof![1..1_000_000u64, 1..86_400_000_000u64, 1..40 * 86_400_000_000u64];
    prop_oneof![
        6 => (1..SENT_MAX).prop_map(Step::Send),
        2 => Just(Step::Backup),
        3 => any::<usize>().prop_map(Step::Restore),
        1 => Just(Step::Checkpoint),
        3 => passes.prop_map(Step::AdvanceClock),
        1 => (1..30 * 86_400_000_000u64).prop_map(Step::SetClockBack),
    ]
}

/// Where a restore learns the highest sequence number that the lost run issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HighWaterMark {
    /// A file outside the volume.
    Witness,
    /// A file in the data directory, which survives if only `pds` is restored.
    Beside,
    /// An operator who asked a relay that was lagging slightly.
    Operator,
    None,
}

struct Server {
    state: State,
    witness: Witness,
    backups: Vec<State>,
    now: u64,
    restores: u64,
    /// The highest number ever issued.
    newest: u64,
}

impl Server {
    fn new() -> Self {
        let state = State::default();
        let witness = Witness::default();
        Self { backups: vec![state.clone()], state, witness, now: BEGIN, restores: 0, newest: 0 }
    }

    fn append(&mut self, draft: &Draft) {
        let payload = draft.number(&mut self.state.sequence.clone()).expect("sequence numbers remain");
        self.state.apply(&Record::decode(payload).expect("a record")).expect("it fits");
    }

    /// Issues `count` numbers, and fails if one is reused.
    fn send(&mut self, count: u64) -> Result<(), String> {
        let first = self.state.sequence.ceiling() + 1;
        if first <= self.newest {
            return Err(format!("{first} is given out again: {} was given out before", self.newest));
        }
        self.newest = first + count - 1;
        self.state.sequence.note(Seq(self.newest));
        self.state.newest = self.state.newest.max(Micros(self.now));
        Ok(())
    }

    fn write_witness(&mut self) {
        self.witness = Witness::of(&self.state, Some(self.witness));
    }

    fn restore(&mut self, backup: usize, source: HighWaterMark) -> Result<(), String> {
        self.state = self.backups[backup % self.backups.len()].clone();
        self.restores += 1;
        let seq_min = (source == HighWaterMark::Operator).then_some(self.newest.saturating_sub(SENT_MAX / 2));
        let outside = (source == HighWaterMark::Witness).then_some(self.witness);
        let beside = (source == HighWaterMark::Beside).then_some(self.witness);
        let lost = Lost::new(&self.state, &Marker { seq_min, ..Marker::default() }, outside, beside);
        let before = self.state.sequence.ceiling();
        match Plan::new(&self.state, self.restores, lost, Micros(self.now)).map_err(|error| error.to_string())? {
            Plan::Begin { floor, rev_min } if floor >= before + RESTORE_RAISE => {
                self.append(&restore::begin(self.restores, floor, rev_min, Micros(self.now)));
            }
            plan => return Err(format!("{plan:?} above {before}")),
        }
        self.write_witness();
        // The restore's own events.
        self.send(3)
    }

    fn act(&mut self, step: Step, source: HighWaterMark) -> Result<(), String> {
        match step {
            Step::Send(count) => {
                self.send(count)?;
                // A checkpoint occurs at least this often.
                self.write_witness();
            }
            Step::Backup => self.backups.push(self.state.clone()),
            Step::Restore(backup) => self.restore(backup, source)?,
            Step::Checkpoint => self.write_witness(),
            Step::AdvanceClock(micros) => self.now += micros,
            Step::SetClockBack(micros) => self.now -= micros,
        }
        Ok(())
    }
}

fn run_histories(source: HighWaterMark) -> Result<(), String> {
    let config = ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, random);
    let result = runner.run(&proptest::collection::vec(step(), 1..40), |steps| {
        let mut server = Server::new();
        for step in steps {
            server.act(step, source).map_err(TestCaseError::fail)?;
        }
        Ok(())
    });
    result.map_err(|error| error.to_string())
}

/// Restores backups of any run, in any order and repeatedly, with clocks that are weeks behind.
#[test]
fn no_number_is_reused_given_a_high_water_mark() {
    for source in [HighWaterMark::Witness, HighWaterMark::Beside, HighWaterMark::Operator] {
        assert_eq!(run_histories(source), Ok(()), "{source:?}");
    }
    // Control: without a high-water mark, the test finds reuse.
    let found = run_histories(HighWaterMark::None).expect_err("numbers are reused without a high-water mark");
    assert!(found.contains("given out again"), "{found}");
}

/// The guarantee without a witness: the backup is of the previous run or was restored before, and the clock advances.
/// Startup warns of these limits.
#[test]
fn repeated_restore_without_witness_reuses_no_number() {
    let mut server = Server::new();
    server.act(Step::Send(1_000), HighWaterMark::None).expect("sent");
    for _ in 0..3 {
        server.act(Step::Backup, HighWaterMark::None).expect("copied");
        let backup = server.backups.len() - 1;
        for _ in 0..3 {
            server.act(Step::Send(1_000_000), HighWaterMark::None).expect("sent");
            // Each second adds a million numbers, more than this run issued.
            server.act(Step::AdvanceClock(2_000_000), HighWaterMark::None).expect("passed");
            server.act(Step::Restore(backup), HighWaterMark::None).expect("restored");
        }
    }
    let is_known = |lost: Lost| lost.is_told;
    let (state, marker) = (&server.state, Marker::default());
    let witness = Witness::of(state, None);
    assert!(!is_known(Lost::new(state, &marker, None, None)));
    assert!(is_known(Lost::new(state, &marker, Some(witness), None)));
    assert!(is_known(Lost::new(state, &Marker { seq_min: Some(1), ..marker }, None, None)));
    // A witness in the data directory that is not ahead may have been restored with it.
    assert!(!is_known(Lost::new(state, &marker, None, Some(witness))));
    assert!(is_known(Lost::new(state, &marker, None, Some(Witness { seq: witness.seq + 1, ..witness }))));
    let message = Warning::NumbersUntold.to_string();
    assert!(message.contains("--min-seq") && message.contains("pds.witness_path"), "{message}");
}

/// Without a limit, one restore with the clock set to 2106 would use a third of all numbers.
#[test]
fn far_future_clock_does_not_exhaust_numbers() {
    let mut server = Server::new();
    server.send(10).expect("sent");
    let later = Micros(BEGIN + 80 * 365 * 86_400_000_000);
    let refused = Plan::new(&server.state, 1, Lost::default(), later).expect_err("the backup is implausibly old");
    assert!(matches!(refused, RestoreError::Age { days: 29_200 }), "{refused}");
    assert!(refused.to_string().contains("--min-seq"), "{refused}");
    let known = Lost { seq: 5_000, is_told: true, ..Lost::default() };
    let plan = Plan::new(&server.state, 1, known, later);
    assert_eq!(plan, Ok(Plan::Begin { floor: 5_000 + RESTORE_RAISE + PASSED_MICROS_MAX, rev_min: None }));
    // An empty backup can also be restored twice without exhausting the numbers.
    let floor = |now| match Plan::new(&State::default(), 1, Lost::default(), now) {
        Ok(Plan::Begin { floor, .. }) => floor,
        other => panic!("{other:?}"),
    };
    let (first, second) = (floor(Micros(BEGIN)), floor(Micros(BEGIN + 2_000_000)));
    assert_eq!(second, first + 2_000_000);
    assert!(floor(later) < SEQ_MAX / 8, "{}", floor(later));
}

#[test]
fn floor_above_the_maximum_is_rejected() {
    let mut server = Server::new();
    server.send(10).expect("sent");
    let lost = |seq| Lost { seq, is_told: true, ..Lost::default() };
    let plan = |seq| Plan::new(&server.state, 1, lost(seq), Micros(BEGIN));
    assert_eq!(plan(SEQ_MAX - RESTORE_RAISE - 1), Ok(Plan::Begin { floor: SEQ_MAX - 1, rev_min: None }));
    assert!(matches!(plan(SEQ_MAX - RESTORE_RAISE), Err(RestoreError::Exhausted(_))));
}

/// With a witness, restored revisions exceed the lost run's even if the clock is behind.
#[test]
fn witness_never_moves_backwards() {
    let mut server = Server::new();
    server.send(10).expect("sent");
    server.append(&Draft::new(Micros(BEGIN)).fact(Fact::Booted(7)));
    let before = Witness { nonce: 1, seq: 99, rev: Some(highwater_repo::Tid::new(BEGIN, 3)), account: 4 };
    let after = Witness::of(&server.state, Some(before));
    assert_eq!(after, Witness { nonce: 7, ..before });
    assert!(!after.knows(&server.state), "the witness is ahead of the directory");
    assert_eq!(boot::warnings(&server.state, [after], Micros(BEGIN)), [Warning::WitnessDiffers]);
    let lost = Lost::new(&server.state, &Marker::default(), Some(after), None);
    assert_eq!((lost.seq, lost.rev), (99, before.rev));
    // A completed restore drops the lost run's account ID but keeps its revision.
    let mut restored = server.state.clone();
    restored.sequence.raise(lost.seq + RESTORE_RAISE);
    let after = Witness::of(&restored, Some(before));
    assert_eq!(after, Witness { nonce: 7, seq: 99 + RESTORE_RAISE, rev: before.rev, account: 0 });
    assert!(after.knows(&restored));
    let named = highwater_repo::Tid::new(BEGIN - 1, 0);
    let marker = Marker { rev_min: Some(named), ..Marker::default() };
    assert_eq!(
        Lost::new(&server.state, &marker, Some(before), None).rev,
        Some(named),
        "the operator's value takes precedence"
    );
}
