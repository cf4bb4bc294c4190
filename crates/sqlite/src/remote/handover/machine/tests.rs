//! Transcripts of the paths that the simulator reaches seldom or never: limits, stalls and unusual responses.

use super::FileState;
use super::claim::ClaimReply;
use crate::local::engine::{ClaimWon, LogPosition, Progress, Role};
use highwater_api::copies::{self, CopyStatus, Report, View};
use highwater_base::Offset;

const WON_AT_END: ClaimReply = ClaimReply::Won { start: Offset(100), end: Offset(150) };
const WON_AFTER_A_COMMIT: ClaimReply = ClaimReply::Won { start: Offset(120), end: Offset(150) };

/// A standby that has read the stream up to `stream_end`.
fn standby(stream_end: u64) -> FileState {
    let progress = Progress {
        acknowledged: LogPosition(stream_end),
        acknowledged_lsn: 3,
        stream_end: Offset(stream_end),
        epoch: 0,
        next_seq: 0,
        in_flight: None,
        last_lsn: 3,
        confirmed_end: LogPosition(stream_end),
    };
    FileState { progress, role: Role::Single, is_standby: true, is_stopped: false, has_seen_owner: false }
}

fn won(epoch: u64, resume: u64) -> ClaimWon {
    ClaimWon { epoch, stream_end: Offset(150), resume: LogPosition(resume), next_seq: 1 }
}

fn held_by(role: copies::Role) -> Option<View> {
    let writer = CopyStatus { id: "other".into(), role, writer: true, live: true, ..CopyStatus::default() };
    Some(View { epoch: 7, copies: vec![writer], ..View::default() })
}

mod takeover {
    use super::*;
    use crate::remote::handover::machine::takeover::Output::*;
    use crate::remote::handover::machine::takeover::{Cause, Input, NotAcquired, Takeover};

    const COMPLETE: Input = Input::Applied { is_complete: true };

    fn failed(cause: Cause, outage_ms: u64, pause_ms: u64) -> Input {
        Input::Failed { cause, outage_ms, pause_ms }
    }

    fn catching_up() -> Takeover {
        let mut machine = Takeover::new(Report { role: copies::Role::Failover, ..Report::default() }, 0);
        assert_eq!(machine.step(0, Input::Start, &standby(100)), [CatchUp]);
        machine
    }

    fn claiming() -> Takeover {
        let mut machine = catching_up();
        assert_eq!(machine.step(0, COMPLETE, &standby(100)), [RequestTurn]);
        let free = Input::Turn(Some(View { epoch: 7, ..View::default() }));
        assert_eq!(machine.step(0, free, &standby(100)), [Claim { epoch: 8, retry_ms: 3_000 }]);
        machine
    }

    #[test]
    fn catches_up_between_requests_for_the_turn() {
        let (mut machine, file) = (catching_up(), standby(100));
        assert_eq!(machine.step(0, Input::Applied { is_complete: false }, &file), [ClearFailure, CatchUp]);
        assert_eq!(machine.step(0, COMPLETE, &file), [RequestTurn]);
        assert_eq!(machine.step(250, Input::Turn(held_by(copies::Role::Failover)), &file), [ClearFailure, CatchUp]);
        let too_late = machine.step(120_000, Input::Applied { is_complete: false }, &file);
        assert_eq!(too_late, [ClearFailure, Done(Err(NotAcquired::Unavailable))]);
    }

    #[test]
    fn owns_only_after_reading_up_to_its_claim() {
        let at_once = claiming().step(0, Input::Claimed(WON_AT_END), &standby(100));
        assert_eq!(at_once, [BecomeOwner(won(8, 100)), ClearFailure, Done(Ok(()))]);

        let mut machine = claiming();
        let outputs = machine.step(1_000, Input::Claimed(WON_AFTER_A_COMMIT), &standby(100));
        assert_eq!(outputs, [ApplyUpTo { end: Offset(150), retry_ms: 2_000 }]);
        assert_eq!(
            machine.step(1_000, COMPLETE, &standby(150)),
            [BecomeOwner(won(8, 150)), ClearFailure, Done(Ok(()))]
        );
    }

    #[test]
    fn does_not_own_a_stream_that_lost_what_the_file_has_read() {
        let mut machine = claiming();
        machine.step(0, Input::Claimed(ClaimReply::Won { start: Offset(40), end: Offset(90) }), &standby(100));
        assert_eq!(machine.step(0, COMPLETE, &standby(100)), [ClearFailure, CatchUp]);
    }

    #[test]
    fn epochs_rise_for_four_claims() {
        let (mut machine, file) = (claiming(), standby(100));
        for (taken, epoch) in [(8, 9), (20, 21), (5, 22)] {
            let outputs = machine.step(0, Input::Claimed(ClaimReply::Taken { epoch: taken }), &file);
            assert_eq!(outputs, [Claim { epoch, retry_ms: 3_000 }]);
        }
        assert_eq!(machine.step(0, Input::Claimed(ClaimReply::Taken { epoch: 22 }), &file), [ReportContention]);
        assert_eq!(machine.step(0, failed(Cause::Temporary, 0, 0), &file), [Sleep { ms: 200 }]);
        let last_epoch = Input::Claimed(ClaimReply::Taken { epoch: u64::MAX });
        assert_eq!(claiming().step(0, last_epoch, &file), [ReportContention]);
    }

    #[test]
    fn waits_only_for_a_short_outage() {
        let unavailable = Done(Err(NotAcquired::Unavailable));
        for (input, output) in [
            (failed(Cause::Temporary, 6_800, 0), Sleep { ms: 200 }),
            (failed(Cause::Temporary, 6_801, 0), unavailable),
            (failed(Cause::Temporary, 0, 1_000), Sleep { ms: 1_000 }),
            (failed(Cause::Temporary, 0, 30_000), unavailable),
            (failed(Cause::Other, 0, 0), unavailable),
            (failed(Cause::Forbidden, 0, 0), Done(Err(NotAcquired::Forbidden))),
        ] {
            assert_eq!(catching_up().step(0, input, &standby(100)), [output]);
        }

        // The count ends it too, if the status does not show the outage's age.
        let (mut machine, file) = (catching_up(), standby(100));
        for _ in 0..34 {
            assert_eq!(machine.step(0, failed(Cause::Temporary, 0, 0), &file), [Sleep { ms: 200 }]);
            assert_eq!(machine.step(0, Input::Woke, &file), [CatchUp]);
        }
        assert_eq!(machine.step(0, failed(Cause::Temporary, 0, 0), &file), [unavailable]);
    }

    #[test]
    #[should_panic(expected = "an open file is never rewound")]
    fn asserts_that_the_file_keeps_its_commits() {
        let mut file = standby(100);
        file.progress.last_lsn -= 1;
        catching_up().step(0, COMPLETE, &file);
    }
}

mod first_commit {
    use super::*;
    use crate::remote::handover::machine::first_commit::Output::*;
    use crate::remote::handover::machine::first_commit::{
        FirstCommit, HELD, Input, MISSED_COMMIT, NOT_CLAIMED, OWNER_UNKNOWN, Output,
    };

    /// The outputs of the last input. A minute passes before each input after the head.
    fn run<const N: usize>(file: FileState, inputs: [Input; N]) -> Vec<Output> {
        let mut machine = FirstCommit::new(Report::default(), 0);
        let mut outputs = machine.step(0, Input::Start, &file);
        for (minute, input) in (0..).zip(inputs) {
            outputs = machine.step(minute * 60_000, input, &file);
        }
        outputs
    }

    fn head(end: u64) -> Input {
        Input::Head(Offset(end))
    }

    #[test]
    fn commits_only_if_it_missed_nothing() {
        let file = standby(100);
        let claim = |reply| run(file, [head(100), Input::Turn(None), Input::Claimed(reply)]);
        assert_eq!(claim(WON_AT_END), [BecomeOwner(won(1, 100)), Done(Ok(()))]);
        assert_eq!(claim(WON_AFTER_A_COMMIT), [Done(Err(MISSED_COMMIT))]);
        assert_eq!(claim(ClaimReply::Taken { epoch: 7 }), [Claim { epoch: 8, retry_ms: 0 }]);
        assert_eq!(run(file, [head(1 << 30)]), [Done(Err(MISSED_COMMIT))]);
        assert_eq!(run(file, [head(120), Input::Failed, Input::Failed]), [Done(Err(MISSED_COMMIT))]);
        assert_eq!(run(file, [head(100), Input::Turn(held_by(copies::Role::Exclusive))]), [Done(Err(HELD))]);
        assert_eq!(run(FileState { role: Role::Failover, ..file }, []), [Done(Err(NOT_CLAIMED))]);
    }

    #[test]
    fn commits_without_the_server_only_if_the_stream_was_idle() {
        let idle = standby(100);
        let busy = FileState { has_seen_owner: true, ..idle };
        assert_eq!(run(idle, [Input::Failed]), [LeaveStandby, Done(Ok(()))]);
        assert_eq!(run(idle, [head(100), Input::Failed, Input::Failed]), [LeaveStandby, Done(Ok(()))]);
        assert_eq!(run(busy, [Input::Failed]), [Done(Err(OWNER_UNKNOWN))]);
        assert_eq!(run(busy, [head(100), Input::Failed, Input::Failed]), [Done(Err(OWNER_UNKNOWN))]);
        assert_eq!(run(busy, [Input::Discontinued]), [LeaveStandby, Done(Ok(()))]);
    }
}

mod step_down {
    use super::*;
    use crate::remote::handover::machine::step_down::Output::*;
    use crate::remote::handover::machine::step_down::{Input, Lock, Output, StepDown};
    use std::time::Duration;

    const UNLOCK_ALL: [Output; 5] =
        [Unlock(Lock::Handover), Unlock(Lock::Replicator), Unlock(Lock::StepDown), Unlock(Lock::Write), Done];

    fn owner(pending_bytes: u64) -> FileState {
        let mut file = FileState { role: Role::Failover, is_standby: false, ..standby(100) };
        file.progress.epoch = 7;
        file.progress.acknowledged.0 -= pending_bytes;
        file
    }

    /// Lets every output succeed until `output` is due.
    fn reach(output: Output) -> StepDown {
        let mut machine = StepDown::new(1_000);
        let mut outputs = machine.step(0, Input::Start, &owner(0));
        while outputs != [output] {
            outputs = machine.step(0, Input::Succeeded, &if outputs == [Resign] { standby(100) } else { owner(0) });
        }
        machine
    }

    #[test]
    fn a_new_owner_keeps_its_tenure() {
        let mut machine = StepDown::new(30);
        assert_eq!(machine.step(0, Input::Start, &owner(0)), [Sleep(Duration::from_millis(70))]);
        assert_eq!(machine.step(70, Input::Woke, &owner(0)), [TryLock(Lock::Handover)]);
        assert_eq!(machine.step(70, Input::Failed, &owner(0)), [Done]);
    }

    #[test]
    fn an_open_transaction_has_five_seconds() {
        let mut machine = reach(TryLock(Lock::Write));
        assert_eq!(machine.step(4_999, Input::Failed, &owner(0)), [Sleep(Duration::from_millis(20))]);
        assert_eq!(machine.step(5_019, Input::Woke, &owner(0)), [TryLock(Lock::Write)]);
        assert_eq!(machine.step(5_019, Input::Failed, &owner(0)), [Unlock(Lock::Handover), Done]);
    }

    #[test]
    fn sending_may_take_long_but_not_stall() {
        let push = [Push, Sleep(Duration::from_micros(500))];
        let sending = || {
            let mut machine = reach(RecoverCommit);
            assert_eq!(machine.step(0, Input::Succeeded, &owner(50)), push);
            assert_eq!(machine.step(4_000, Input::Woke, &owner(20)), push);
            assert_eq!(machine.step(8_000, Input::Woke, &owner(20)), [Sleep(Duration::from_millis(20))]);
            machine
        };
        assert_eq!(sending().step(9_000, Input::Woke, &owner(0)), [TryLock(Lock::StepDown)]);
        assert_eq!(sending().step(9_000, Input::Woke, &owner(20)), [Unlock(Lock::Handover), Unlock(Lock::Write), Done]);
    }

    #[test]
    fn a_fenced_owner_does_not_resign_again() {
        assert_eq!(reach(TryLock(Lock::Replicator)).step(0, Input::Succeeded, &standby(100)), UNLOCK_ALL);
    }

    #[test]
    fn reads_stay_valid_only_if_no_other_writer_came_first() {
        let prove = |input| reach(ReadStreamEnd).step(0, input, &standby(100));
        let deposed = [&[NoteDeposition][..], &UNLOCK_ALL].concat();
        assert_eq!(prove(Input::StreamEnd(Offset(100))), UNLOCK_ALL);
        assert_eq!(prove(Input::StreamEnd(Offset(150))), deposed);
        assert_eq!(prove(Input::Failed), deposed);
    }
}
