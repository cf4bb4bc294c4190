use super::*;

const FRAME: Input = Input::Queued { bytes: 4_120, is_copied: true };
const READY: Input = Input::Ready { evidence: Evidence::Explained, has_room: true };

fn logged(lsn: u64) -> Input {
    Input::Done(Outcome::Logged { lsn, needs_checkpoint: false })
}

/// Each row has the time, an input and its output.
#[track_caller]
fn check(machine: &mut Machine, rows: &[(u64, Input, Option<Output>)]) {
    for (now_ms, input, output) in rows {
        assert_eq!(machine.step(*now_ms, *input), *output, "{input:?} at {now_ms}");
    }
}

fn run(job: Job) -> Option<Output> {
    Some(Output::Run(job))
}

#[test]
fn frames_linger_unless_a_response_waits() {
    let mut machine = Machine::following(1);
    check(&mut machine, &[(5, FRAME, None), (24, READY, None), (25, READY, run(Job::Log)), (26, logged(2), None)]);
    check(&mut machine, &[(30, FRAME, None), (30, Input::Response(Evidence::Explained), Some(Output::Ticket(2)))]);
    check(&mut machine, &[(30, Input::Offer { has_room: true }, run(Job::Log)), (30, READY, None)]);
    check(&mut machine, &[(31, logged(3), None)]);
    assert_eq!((machine.progress().logged_ticket, machine.deadline_ms()), (2, MAINTENANCE_INTERVAL_MS));
}

#[test]
fn unexplained_change_blocks_for_good_and_fails_the_end() {
    let mut machine = Machine::following(1);
    let report = run(Job::Report(Obstacle::Seen(Evidence::DatabaseChanged)));
    let failed = Input::Done(Outcome::Failed { is_temporary: false });
    check(
        &mut machine,
        &[
            (0, Input::Response(Evidence::DatabaseChanged), Some(Output::Ticket(1))),
            (0, READY, run(Job::Compare(Comparison::Verify))),
            (1, Input::Done(Outcome::Unexplained), Some(Output::Detach)),
            (900, READY, None),
            (901, Input::Finish, None),
            (901, READY, report),
            (901, failed, Some(Output::Detach)),
            (901, READY, report),
            (901, failed, Some(Output::Detach)),
        ],
    );
    assert!(machine.is_stopped());
    assert_eq!(machine.progress().logged_ticket, 0);
}

#[test]
fn end_takes_one_comparison_beside_a_writer_that_never_pauses() {
    let mut machine = Machine::following(1);
    let changed = Input::Ready { evidence: Evidence::DatabaseChanged, has_room: false };
    check(&mut machine, &[(0, Input::Finish, None), (0, changed, run(Job::Compare(Comparison::Verify)))]);
    check(&mut machine, &[(1, logged(2), None), (1, changed, run(Job::End))]);
}

#[test]
fn job_that_began_before_the_end_is_not_the_last() {
    let mut machine = Machine::following(1);
    check(&mut machine, &[(0, FRAME, None), (LINGER_MS, READY, run(Job::Log)), (LINGER_MS, Input::Finish, None)]);
    check(&mut machine, &[(900, logged(2), None), (900, FRAME, None), (900, READY, run(Job::Log))]);
    check(&mut machine, &[(901, logged(3), None), (901, READY, run(Job::End))]);
}

#[test]
fn machine_rests_only_while_every_frame_is_logged() {
    let mut machine = Machine::following(1);
    let steps = [(FRAME, false), (READY, false), (logged(2), true), (Input::Interrupted(Evidence::Failed), false)];
    for (n, (input, is_at_rest)) in (0..).zip(steps) {
        machine.step(n * LINGER_MS, input);
        assert_eq!(machine.is_at_rest(), is_at_rest, "after {input:?}");
    }
    assert!(!Machine::unopened().is_at_rest());
}

#[test]
fn nothing_is_logged_before_the_source_is_checked() {
    let mut machine = Machine::checking(1);
    let response = Input::Response(Evidence::Explained);
    let checked = Input::Done(Outcome::Maintained { epoch: 1, acknowledged_lsn: 1 });
    check(
        &mut machine,
        &[(0, response, Some(Output::Ticket(0))), (1, FRAME, None), (1, response, Some(Output::Ticket(1)))],
    );
    check(&mut machine, &[(1, Input::Offer { has_room: true }, None), (2, Input::Finish, None), (90, READY, None)]);
    check(&mut machine, &[(99, checked, None), (99, READY, run(Job::Log))]);
}

#[test]
fn no_ticket_is_logged_while_a_log_is_hidden() {
    let mut machine = Machine::following(1);
    machine.note_hidden_log(0, true);
    check(&mut machine, &[(0, Input::Response(Evidence::Explained), Some(Output::Ticket(1))), (40, READY, None)]);
    assert_eq!(machine.deadline_ms(), 50);
    // A checkpoint of that log has written the file, and later commits may follow it.
    let changed = Input::Ready { evidence: Evidence::DatabaseChanged, has_room: true };
    check(&mut machine, &[(50, changed, run(Job::Compare(Comparison::Verify))), (51, logged(2), None)]);
    assert_eq!(machine.progress().logged_ticket, 0);
    machine.note_hidden_log(60, false);
    check(&mut machine, &[(60, READY, run(Job::Log)), (61, logged(2), None)]);
    assert_eq!(machine.progress().logged_ticket, 1);
}
