//! The order of delivery: neither a failing message nor a tenant's backlog starves other messages.

use super::moves::World;
use super::*;
use crate::limits::ATTEMPTS_MAX;

fn never_dead(ordered: bool) -> Spool {
    Spool::new(Settings { ordered, max_attempts: ATTEMPTS_MAX, ..Settings::default() })
}

/// Receives single messages, returns those for which `fails` holds, and acks the rest. Gives the IDs in order.
fn work(spool: &mut Spool, receive: &Receive, count: usize, how: &Settle, fails: impl Fn(u64) -> bool) -> Vec<u64> {
    let mut ids = Vec::new();
    for _ in 0..count {
        let message = spool.receive_with("q", Receive { max: 1, ..receive.clone() }).pop().expect("one is ready");
        assert!(spool.settle(&message, if fails(message.id) { how.clone() } else { Settle::Ack }));
        spool.advance_and_commit(0);
        ids.push(message.id);
    }
    ids
}

fn groups_of(messages: &[Delivery]) -> String {
    messages.iter().map(|message| message.content.group.as_deref().unwrap_or("-")).collect()
}

#[test]
fn returned_messages_starve_no_other() {
    let in_groups = Receive { groups: Vec::from_iter((1..=13).map(|id| id.to_string())), ..Receive::default() };
    for how in [Settle::Release, Settle::Lapse, NACK] {
        for priority in [0, 9] {
            for (ordered, has_groups, receive) in [
                (false, false, &Receive::default()),
                (false, true, &Receive::default()),
                (false, true, &in_groups),
                (true, true, &Receive::default()),
                (true, true, &in_groups),
            ] {
                let mut spool = never_dead(ordered);
                for id in 1..=13 {
                    let priority = if id <= 3 { priority } else { 0 };
                    let group = has_groups.then(|| id.to_string());
                    spool.send(&[with(Content { priority, group, ..Content::default() })]).expect("sent");
                }
                let ids = work(&mut spool, receive, 70, &how, |id| id <= 3);
                let case = format!("{how:?}, priority {priority}, ordered {ordered}, {receive:?}: {ids:?}");
                assert_eq!(spool.counts("q"), [3, 0, 0, 0], "{case}");
                assert!((1..=3).all(|id| ids[64..].contains(&id)), "failing messages take turns. {case}");
            }
        }
    }
}

#[test]
fn retry_does_not_wait_for_the_backlog() {
    let mut spool = never_dead(false);
    spool.fill(100);
    assert_eq!(work(&mut spool, &Receive::default(), 6, &NACK, |id| id == 1), [1, 1, 2, 1, 3, 1]);
    spool.fail_over();
    assert_eq!(work(&mut spool, &Receive::default(), 4, &NACK, |id| id == 1), [1, 4, 1, 5]);
}

#[test]
fn retries_go_on_while_every_new_message_fails_too() {
    let mut spool = never_dead(false);
    spool.fill(100);
    let ids = work(&mut spool, &Receive::default(), 100, &Settle::Release, |_| true);
    assert!(ids[20..].contains(&1), "{ids:?}");
}

#[test]
fn tenants_take_turns_also_after_a_failover_and_a_move() {
    let mut world = World::new(1, true);
    for _ in 0..30 {
        world.source.send(&vec![grouped("a"); 100]).expect("sent");
    }
    assert_eq!(groups_of(&world.source.receive("q", 3)), "aaa");
    world.source.send(&[grouped("b"), grouped("b"), Message::default()]).expect("sent");
    assert_eq!(groups_of(&world.source.receive("q", 7)), "b-baaaa");
    world.source.fail_over();
    assert_eq!(groups_of(&world.source.receive("q", 2)), "ab");
    world.start();
    world.finish();
    assert_eq!(groups_of(&world.target.receive("q", 5)), "-abaa");
}

#[test]
fn new_tenants_do_not_starve_a_backlog() {
    let mut spool = never_dead(false);
    spool.send(&vec![grouped("a"); 3]).expect("sent");
    let mut groups = String::new();
    for tenant in 0..6 {
        spool.send(&[grouped(&tenant.to_string())]).expect("sent");
        let received = spool.receive("q", 1);
        assert!(spool.settle(&received[0], Settle::Ack));
        groups += &groups_of(&received);
    }
    assert_eq!(groups, "a0a12a");
}

#[test]
fn ordered_queue_delivers_its_oldest_message_first() {
    let mut spool = never_dead(true);
    spool.send(&["a", "a", "b", "a"].map(grouped)).expect("sent");
    assert_eq!(work(&mut spool, &Receive::default(), 4, &NACK, |_| false), [1, 2, 3, 4]);
}

#[test]
fn slow_tenant_does_not_take_the_workers_of_a_fast_one() {
    for slow in [grouped("s"), Message::default()] {
        let mut spool = never_dead(false);
        spool.send(&vec![slow; 100]).expect("sent");
        let busy = spool.receive("q", 2);
        spool.send(&vec![grouped("f"); 50]).expect("sent");
        assert!(spool.settle(&busy[0], Settle::Ack));
        assert_eq!(work(&mut spool, &Receive::default(), 51, &NACK, |_| false), Vec::from_iter((101..=150).chain([3])));
    }
}

#[test]
fn message_in_a_backoff_does_not_starve_its_tenant() {
    let in_groups = Receive { groups: vec!["a".into(), "b".into()], ..Receive::default() };
    for (waiting, receive) in
        [(grouped("a"), Receive::default()), (grouped("a"), in_groups), (Message::default(), Receive::default())]
    {
        let mut spool = Spool::new(Settings { lease_seconds: 900, ..Settings::default() });
        spool.send(&vec![waiting; 100]).expect("sent");
        spool.receive("q", 3);
        spool.send(&vec![grouped("b"); 100]).expect("sent");
        let mut served = 0;
        for _ in 0..60 {
            let message = spool.receive_with("q", Receive { max: 1, ..receive.clone() }).remove(0);
            served += usize::from(message.id <= 100);
            spool.advance_and_commit(1);
            assert!(spool.settle(&message, Settle::Ack));
        }
        assert!((8..=15).contains(&served), "{served} of 60");
    }
}

#[test]
fn slow_tenant_gets_one_extra_delivery_while_its_workers_extend_their_leases() {
    let mut spool = never_dead(false);
    spool.send(&vec![grouped("s"); 100]).expect("sent");
    let mut slow = spool.receive("q", 1);
    for second in 1..=300 {
        spool.send(&[grouped("f")]).expect("sent");
        let message = spool.receive("q", 1).remove(0);
        if message.id <= 100 {
            slow.push(message);
        } else {
            assert!(spool.settle(&message, Settle::Ack));
        }
        spool.advance_and_commit(1);
        assert!(second % 10 != 0 || slow.iter().all(|message| spool.settle(message, Settle::Extend(30))));
    }
    assert_eq!(slow.len(), 2);
}
