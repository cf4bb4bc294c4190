//! Tests message expiry, dead letters, redrives (moving dead letters back to a queue) and paused queues.

use super::*;
use crate::api::Failure;

fn short_retention() -> Settings {
    Settings { retention_seconds: 60, lease_seconds: 600, ..Settings::default() }
}

fn with_dead_letter_queue() -> Settings {
    Settings { dead_letter: Some("dead".into()), ..short_retention() }
}

fn nack_for(seconds: u64) -> Settle {
    Settle::Nack { delay_seconds: Some(seconds), reason: None }
}

#[test]
fn leased_message_does_not_expire() {
    let mut spool = Spool::new(short_retention());
    spool
        .send(&[Message::default(), Message { ttl_seconds: Some(5), ..Message::default() }, Message::default()])
        .expect("sent");
    let leased = spool.receive("q", 2);
    spool.advance_and_commit(100);
    assert_eq!((spool.counts("q"), spool.describe("q").expired), ([0, 0, 2, 0], 1));
    assert!(leased.iter().all(|message| spool.settle(message, Settle::Ack)));
    assert_eq!(spool.describe("q").acked, 2);
}

#[test]
fn message_is_not_delivered_while_its_expiry_is_in_the_log() {
    let mut spool = Spool::new(short_retention());
    spool.fill(2);
    let longer =
        spool.propose("q", Request::Manage(Manage::Patch(vec![Setting::RetentionSeconds(600)]))).expect("valid");
    let expiry = spool.advance(61);
    assert_eq!((expiry.len(), spool.ids("q")), (1, vec![]));
    for record in [longer].into_iter().chain(expiry) {
        spool.commit(record).expect("applied");
    }
    assert_eq!(spool.ids("q"), [1, 2], "the new retention came first");
}

#[test]
fn accepted_retry_is_delivered() {
    let mut spool = Spool::new(short_retention());
    spool.send(&[Message::default(), Message { ttl_seconds: Some(30), ..Message::default() }]).expect("sent");
    for message in spool.receive("q", 2) {
        assert!(spool.settle(&message, nack_for(200)));
    }
    spool.advance_and_commit(199);
    spool.fail_over();
    spool.advance_and_commit(20);
    assert_eq!(spool.ids("q"), [1, 2]);
}

#[test]
fn ordered_group_keeps_messages_behind_a_slow_one() {
    let mut spool = Spool::new(Settings { ordered: true, ..short_retention() });
    spool.fill(3);
    let first = spool.receive("q", 1);
    assert!(spool.settle(&first[0], nack_for(500)));
    spool.advance_and_commit(499);
    let stuck = spool.describe("q");
    assert_eq!((stuck.ready, stuck.blocked, stuck.delayed, stuck.oldest_ready_seconds), (2, 2, 1, 499));
    for id in 1..=3 {
        spool.advance_and_commit(30);
        let next = spool.receive("q", 1);
        assert!(next[0].id == id && spool.settle(&next[0], Settle::Ack));
    }
}

#[test]
fn abandoned_ordered_group_expires_whole() {
    let mut spool = Spool::new(Settings { ordered: true, ..short_retention() });
    spool.fill(100);
    spool.advance_and_commit(30);
    spool.fill(1);
    spool.advance_and_commit(31);
    assert_eq!((spool.describe("q").expired, spool.ids("q")), (100, vec![101]));
}

#[test]
fn expired_message_can_become_a_dead_letter() {
    for (settings, holder) in [(with_dead_letter_queue(), "dead"), (short_retention(), "q")] {
        let mut spool = Spool::new(Settings { dead_letter_expired: true, ..settings });
        spool.fill(1);
        spool.advance_and_commit(61);
        let dead = spool.browse(holder, None).remove(0);
        assert_eq!(dead.reason.as_deref(), Some("retention ended"));
        assert_eq!(dead.failure.as_deref(), Some(&Failure { queue: "q".into(), attempts: Some(0) }));
        assert_eq!(spool.describe("q").expired, 1);
        spool.advance_and_commit(5 * 86_400);
        assert_eq!(spool.counts(holder), [0; 4], "dead letters have a retention too");
    }
}

#[test]
fn dead_messages_do_not_fill_max_messages() {
    let mut spool = Spool::new(Settings { max_messages: Some(1), ..short_retention() });
    spool.fill(1);
    let message = spool.receive("q", 1);
    assert!(spool.settle(&message[0], Settle::DeadLetter(None)));
    spool.fill(1);
    assert_eq!(spool.send(&[Message::default()]), Err(Error::QueueFull("maxMessages".into())));
}

#[test]
fn redrive_finds_the_source_by_name_or_says_why_not() {
    let mut spool = Spool::new(with_dead_letter_queue());
    assert_eq!(
        spool.run_task("dead", redrive(None)).details.reason.as_deref(),
        Some("the queue holds no dead letters")
    );
    spool.fill(3);
    for message in spool.receive("q", 3) {
        assert!(spool.settle(&message, Settle::DeadLetter(None)));
    }
    spool.manage("q", Manage::Delete).expect("deleted");
    let task = spool.run_task("dead", redrive(None));
    assert_eq!((task.state, task.moved, task.details.skipped), (TaskState::Done, 0, 3));
    assert!(task.details.reason.is_some_and(|reason| reason.contains("q is not in this spool")));

    spool.create("q", with_dead_letter_queue());
    let of = |ids: &[u64]| TaskKind::Redrive { to: None, max: None, rate: None, ids: ids.to_vec() };
    let outsider = Caller { key: None, prefixes: vec!["dead".into()] };
    assert_eq!(spool.run_task("dead", Manage::Start(of(&[]), outsider)).details.skipped, 3);
    assert_eq!(spool.manage("dead", Manage::Start(of(&[9]), Caller::default())), Err(Error::MessageNotFound));
    assert_eq!(spool.run_task("dead", Manage::Start(of(&[2]), Caller::default())).moved, 1);
    assert_eq!(spool.ids("q"), [2]);
}

#[test]
fn pause_stops_deliveries_and_retention() {
    let mut spool = Spool::new(short_retention());
    spool.manage("q", Manage::SetPaused(true)).expect("paused");
    spool.fill(2);
    spool.advance_and_commit(600);
    spool.fail_over();
    spool.create("q", short_retention());
    assert_eq!((spool.ids("q"), spool.counts("q")), (vec![], [2, 0, 0, 0]));
    spool.manage("q", Manage::SetPaused(false)).expect("resumed");
    spool.advance_and_commit(59);
    assert_eq!(ids_of(&spool.receive("q", 1)), [1]);
    spool.advance_and_commit(2);
    assert_eq!(spool.describe("q").expired, 1);
}
