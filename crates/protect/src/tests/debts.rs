//! Which members a round waits for while the program keeps replacing, renaming and deleting its databases.

use crate::machine::{Changes, Decision, Input, Machine, Member, Origin, Output, Removal, Round};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const SAVED: &str = "saved.db";
const OTHER: &str = "other.db";
const STAGED: &str = "saved.db.tmp";

/// A round that has begun with the members 1 and 2.
struct Waiting {
    machine: Machine<()>,
    round: Round,
    first: Member<()>,
}

/// Answers the examinations that follow `input`, none of which finds a change.
fn examine(machine: &mut Machine<()>, mut input: Input<()>) -> (Round, Vec<Member<()>>) {
    loop {
        input = match machine.step(0, input).pop() {
            Some(Output::Examine { purpose, .. }) => Input::Examined(purpose, Changes::default()),
            Some(Output::Settle(purpose)) => Input::Settled(purpose),
            Some(Output::Decide(Decision::AwaitReplication(round, members))) => return (round, members),
            other => panic!("{other:?}"),
        };
    }
}

impl Waiting {
    fn new() -> Self {
        let mut machine = Machine::new(true);
        for file in [SAVED, OTHER] {
            machine.step(0, Input::Joined(file.into(), Origin::Found, ()));
        }
        let (round, _) = examine(&mut machine, Input::Responses);
        Self { round, first: machine.members()[Path::new(SAVED)].clone(), machine }
    }

    fn id(&self, file: &str) -> u64 {
        self.machine.members()[Path::new(file)].id
    }

    fn join(&mut self, file: &str) {
        self.machine.step(0, Input::Joined(file.into(), Origin::Created, ()));
    }

    fn remove(&mut self, file: &str, last_path: Option<&str>) -> u64 {
        let (id, last_path) = (self.id(file), last_path.map(Into::into));
        self.machine.step(0, Input::Removed(Removal { file: file.into(), last_path, is_rename: false }));
        id
    }

    fn end(&mut self, file: &str, last_path: Option<&str>, is_stored: bool) {
        let id = self.remove(file, last_path);
        self.machine.step(0, Input::Concluded { id, is_stored });
    }

    fn replace(&mut self, is_stored: bool) {
        self.end(SAVED, Some(SAVED), is_stored);
        self.join(SAVED);
    }

    /// The IDs that it waits for after its wait for the first member has failed.
    fn retry(&mut self) -> Vec<u64> {
        let failed = Input::Replicated(self.round, Some(self.first.clone()));
        let (round, members) = examine(&mut self.machine, failed);
        self.round = round;
        members.iter().map(|member| member.id).collect()
    }
}

#[test]
fn only_a_stored_file_that_has_joined_after_the_responses_ends_the_wait_for_its_name() {
    let mut waiting = Waiting::new();
    // The state of the first one may precede a commit that the responses confirm.
    for (is_stored, awaited) in [(true, &[2, 3][..]), (false, &[2, 4]), (true, &[2]), (false, &[2])] {
        waiting.replace(is_stored);
        assert_eq!(waiting.retry(), awaited);
    }
    let (_, next_round) = examine(&mut waiting.machine, Input::Responses);
    assert_eq!(Vec::from_iter(next_round.iter().map(|member| member.id)), [2, 6]);
}

#[test]
fn member_that_may_have_moved_to_that_name_is_awaited_there() {
    for last_path in [Some(SAVED), None] {
        let mut waiting = Waiting::new();
        waiting.replace(false);
        waiting.end(OTHER, last_path, true);
        waiting.replace(true);
        assert_eq!(waiting.retry(), [4]);
        // It is the member 4, and the program has then replaced it.
        waiting.replace(false);
        assert_eq!(waiting.retry(), [5]);
        waiting.replace(true);
        assert!(waiting.retry().is_empty());
    }
}

/// The files after it are replaced while it is being sent.
#[test]
fn stored_file_ends_the_wait_although_later_ones_are_concluded_first() {
    let mut waiting = Waiting::new();
    waiting.replace(false);
    let id = waiting.remove(SAVED, Some(SAVED));
    waiting.join(SAVED);
    waiting.replace(false);
    waiting.replace(false);
    assert_eq!(waiting.retry(), [3, 2, 6]);
    waiting.machine.step(0, Input::Concluded { id, is_stored: true });
    assert_eq!(waiting.retry(), [2]);
}

/// Regression: each rename of a temporary file began the wait for every name again.
#[test]
fn later_files_do_not_prolong_the_wait_by_their_renames() {
    let mut waiting = Waiting::new();
    waiting.replace(false);
    waiting.replace(true);
    for _ in 0..3 {
        waiting.join(STAGED);
        assert_eq!(waiting.retry(), [2]);
        waiting.end(STAGED, Some(SAVED), false);
        waiting.replace(false);
        assert_eq!(waiting.retry(), [2]);
    }
}

/// It needs proof that no other machine has started once it is replicated.
#[test]
fn round_confirms_no_new_database_that_it_has_not_waited_for() {
    let mut waiting = Waiting::new();
    waiting.replace(true);
    waiting.join("new.db");
    assert_eq!(waiting.retry(), [2, 3]);
    waiting.machine.step(0, Input::Owned(waiting.round, true));
    let (round, _) = examine(&mut waiting.machine, Input::Responses);
    let outputs = waiting.machine.step(0, Input::Replicated(round, None));
    assert!(matches!(outputs[..], [Output::Decide(Decision::AwaitOwnership(..))]), "{outputs:?}");
}

/// The rows of a file go with it when it is renamed, to the file that replaces it, and to a copy before its deletion.
#[test]
fn round_waits_for_each_file_that_has_its_unstored_rows() {
    const NAMES: [&str; 5] = [SAVED, OTHER, STAGED, "a.db", "b.db"];
    let mut spared = 0;
    for seed in 0..2_000 {
        let (mut waiting, mut random) = (Waiting::new(), SplitMix::new(seed));
        // The rows of the responses that each member has, unless an earlier state with them is stored.
        let mut unstored = BTreeMap::from([(SAVED, BTreeSet::from([1])), (OTHER, BTreeSet::from([2]))]);
        let mut stored = BTreeSet::new();
        let mut ending = Vec::new();
        for step in 0..12 {
            let mut pick = || NAMES[random.below(NAMES.len() as u64) as usize];
            let (name, other) = if step == 0 { (SAVED, SAVED) } else { (pick(), pick()) };
            let Some(rows) = unstored.remove(name) else {
                waiting.join(name);
                unstored.insert(name, BTreeSet::new());
                continue;
            };
            let is_copied = name != other && random.below(3) == 0;
            let last_path = if is_copied { Some(name) } else { (random.below(4) > 0).then_some(other) };
            let replaced = unstored.remove(other).unwrap_or_default();
            let mut removals = vec![(name, last_path, rows.clone())];
            if name != other && waiting.machine.members().contains_key(Path::new(other)) {
                removals.insert(random.below(2) as usize, (other, Some(other), replaced.clone()));
            }
            for (file, last_path, rows) in removals {
                ending.push((waiting.remove(file, last_path), rows));
            }
            waiting.join(other);
            unstored.insert(other, &rows | &replaced);
            for (id, rows) in Vec::from_iter(ending.extract_if(.., |_| random.below(2) == 0)) {
                let is_stored = random.below(2) == 0;
                waiting.machine.step(0, Input::Concluded { id, is_stored });
                // The states of the first two members may precede the responses.
                stored.extend(rows.into_iter().filter(|_| is_stored && id > 2));
            }
            let awaited = waiting.retry();
            for (name, rows) in unstored.iter().filter(|(name, _)| !awaited.contains(&waiting.id(name))) {
                assert!(rows.is_subset(&stored), "seed {seed}: {name} has {rows:?}");
                spared += 1;
            }
        }
    }
    assert!(spared > 2_000, "{spared}");
}
