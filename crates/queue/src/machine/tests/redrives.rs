//! Redrives and SQS message move tasks move what they counted at their start, and say what they did not move.

use super::*;

/// `q` holds these messages, all leased, and its dead letters go to `dead`.
fn leased(version: Version, count: usize) -> (Spool, Vec<Delivery>) {
    let mut spool = Spool::in_version(version, Settings { dead_letter: Some("dead".into()), ..Settings::default() });
    spool.fill(count);
    let messages = spool.receive("q", count);
    (spool, messages)
}

fn dead_letter(spool: &mut Spool, messages: &[Delivery]) {
    for message in messages {
        assert!(spool.settle(message, Settle::DeadLetter(None)));
    }
}

fn send_to_dead(spool: &mut Spool, message: Message) {
    spool.run("dead", Request::Send(Batch::new(vec![message]).expect("valid"))).expect("sent");
}

fn finish(spool: &mut Spool) -> Task {
    for _ in 0..10 {
        spool.advance_and_commit(1);
    }
    let task = spool.primary.tasks().last().expect("started").clone();
    assert_eq!(task.state, TaskState::Done);
    task
}

#[test]
fn later_dead_letter_does_not_take_the_place_of_a_counted_one() {
    for (version, left) in [(Version::Three, 4), (Version::Four, 2)] {
        let (mut spool, messages) = leased(version, 4);
        dead_letter(&mut spool, &[&messages[..1], &messages[2..]].concat());
        spool.run_task("dead", redrive(Some(1)));
        dead_letter(&mut spool, &messages[1..2]);
        assert_eq!(finish(&mut spool).moved, 3);
        assert_eq!(ids_of(&spool.browse("dead", None)), [left], "version 3 must replay as it did");
    }
}

#[test]
fn redrive_says_that_its_messages_were_purged() {
    let (mut spool, messages) = leased(Version::Four, 4);
    dead_letter(&mut spool, &messages);
    spool.run_task("dead", redrive(Some(1)));
    assert!(matches!(spool.manage("dead", Manage::Purge { clear_dedup: false }), Ok(Response::Purged(3, _))));
    let task = finish(&mut spool);
    assert_eq!((task.moved, task.details.total), (1, 4));
    assert!(task.details.reason.is_some_and(|reason| reason.starts_with("3 of the messages left")));
}

#[test]
fn message_move_covers_messages_that_were_sent_to_the_dead_letter_queue() {
    let (mut spool, _) = leased(Version::Four, 1);
    send_to_dead(&mut spool, Message::default());
    send_to_dead(&mut spool, Message { delay_ms: Some(HOUR_MS), ..Message::default() });
    spool.create("late", Settings { dead_letter: Some("dead".into()), ..Settings::default() });
    spool.run("late", Request::Send(Batch::new(vec![Message::default()]).expect("valid"))).expect("sent");
    let failed = spool.receive("late", 1);
    spool.run("late", settle(&failed[0], Settle::DeadLetter(None))).expect("settled");

    spool.manage("dead", message_move(Some("q"), Some(1))).expect("started");
    assert!(matches!(spool.manage("dead", message_move(None, None)), Err(Error::Invalid { .. })), "one at a time");
    send_to_dead(&mut spool, Message::default());
    spool.fail_over();
    let task = finish(&mut spool);
    assert_eq!((task.moved, task.details.total), (3, 3));
    assert_eq!((spool.counts("q"), ids_of(&spool.browse("dead", None))), ([3, 1, 0, 0], vec![1_027]));

    let without_target = spool.run_task("dead", message_move(None, None));
    assert_eq!((without_target.moved, without_target.details.skipped), (0, 1));
}

#[test]
fn message_move_needs_a_dead_letter_queue_and_version_4() {
    let (mut spool, _) = leased(Version::Three, 1);
    assert_eq!(spool.manage("dead", message_move(None, None)), Err(Error::UpgradeNeeded));
    spool.primary.set_cluster_version(Version::Four);
    assert!(matches!(spool.manage("q", message_move(Some("dead"), None)), Err(Error::Invalid { .. })));
    assert_eq!(spool.run_task("dead", message_move(None, None)).state, TaskState::Done);
}
