//! Which members a round waits for while the program keeps replacing a database.

use crate::machine::{Changes, Decision, Input, Machine, Member, Origin, Output, Round};
use std::path::Path;

const SAVED: &str = "saved.db";
const OTHER: &str = "other.db";

/// A round that waits for the members 1 and 2.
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

    fn replace(&mut self, is_stored: bool) {
        let id = self.machine.members()[Path::new(SAVED)].id;
        self.machine.step(0, Input::Removed(SAVED.into()));
        self.machine.step(0, Input::Joined(SAVED.into(), Origin::Created, ()));
        self.machine.step(0, Input::Concluded { id, is_stored });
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
    for removal in [Input::Moved, Input::Renamed] {
        let mut waiting = Waiting::new();
        waiting.replace(false);
        waiting.machine.step(0, removal(OTHER.into()));
        waiting.machine.step(0, Input::Concluded { id: 2, is_stored: true });
        waiting.replace(true);
        assert_eq!(waiting.retry(), [4]);
        // It is the member 4 at the latest, and the program has then replaced it.
        for awaited in [&[5][..], &[]] {
            waiting.replace(true);
            assert_eq!(waiting.retry(), awaited);
        }
    }
}
