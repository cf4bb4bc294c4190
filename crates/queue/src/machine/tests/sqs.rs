//! What differs for SQS receivers: runs of a FIFO group, old receipt handles and repeated receives.

use super::moves::World;
use super::*;

fn sqs(max: usize) -> Receive {
    Receive { max, sqs: true, ..Receive::default() }
}

fn fifo(groups: &[&str]) -> Spool {
    let mut spool = Spool::in_version(Version::Four, Settings { ordered: true, ..Settings::default() });
    spool.send(&Vec::from_iter(groups.iter().copied().map(grouped))).expect("sent");
    spool
}

fn ack_by_id(spool: &mut Spool, queue: &str, id: u64) -> bool {
    spool.run(queue, Request::AckById { epoch: spool.epoch.into(), id }) == Ok(Response::Settled(vec![true]))
}

#[test]
fn group_is_delivered_up_to_its_first_message_in_flight() {
    for (returned, expected) in [(&[0][..], &[2, 1][..]), (&[0, 1], &[2, 1, 3]), (&[1, 2], &[2]), (&[0, 2], &[2, 1])] {
        let mut spool = fifo(&["a", "b", "a", "a", "a"]);
        let run = spool.receive_with("q", sqs(3));
        assert_eq!(ids_of(&run), [1, 3, 4]);
        for index in returned {
            assert!(spool.settle(&run[*index], Settle::SetVisibility(0)));
        }
        assert_eq!(ids_of(&spool.receive_with("q", sqs(9))), expected, "after returning {returned:?}");
    }
}

#[test]
fn redriven_message_waits_for_a_later_one_in_flight() {
    let mut spool = fifo(&["a", "a"]);
    let first = spool.receive("q", 1);
    assert!(spool.settle(&first[0], Settle::DeadLetter(None)));
    let second = spool.receive("q", 1);
    assert_eq!(spool.run_task("q", redrive(None)).moved, 1);
    assert!(spool.ids("q").is_empty() && spool.settle(&second[0], Settle::Ack));
    assert_eq!(spool.ids("q"), [1]);
}

#[test]
fn expired_fifo_handle_deletes_nothing() {
    let mut spool = fifo(&["a", "b"]);
    let by_sqs = spool.receive_with("q", sqs(1));
    let native = spool.receive("q", 1);
    spool.advance_and_commit(30);
    assert!(!spool.settle(&by_sqs[0], Settle::Ack) && !ack_by_id(&mut spool, "q", 1));
    assert!(spool.settle(&native[0], Settle::Ack), "a native token is valid until redelivery");
    let earlier_epoch = Request::AckById { epoch: spool.epoch.into(), id: 1 };
    spool.fail_over();
    assert_eq!(spool.run("q", earlier_epoch), Err(Error::StaleToken));
    assert!(ack_by_id(&mut spool, "q", 1), "a failover must not fail the deletes of work that was done in time");
    assert_eq!(spool.counts("q"), [0; 4]);
}

#[test]
fn fifo_handle_expires_after_a_move_too() {
    let mut world = World::new(0, true);
    world.target.primary.set_cluster_version(Version::Four);
    world.source.send(&[grouped("a")]).expect("sent");
    let leased = world.source.receive_with("q", sqs(1));
    world.start();
    world.finish();
    world.target.advance_and_commit(30);
    assert!(!world.target.settle(&leased[0], Settle::Ack));
}

#[test]
fn earlier_handle_changes_visibility_only_in_a_standard_queue() {
    for ordered in [false, true] {
        let mut spool = Spool::in_version(Version::Four, Settings { ordered, ..Settings::default() });
        spool.fill(1);
        let earlier = spool.receive_with("q", Receive { lease_seconds: Some(0), ..sqs(1) });
        assert_eq!(ids_of(&spool.receive_with("q", sqs(1))), [1]);
        assert!(!spool.settle(&earlier[0], Settle::Extend(5)));
        assert_eq!(spool.settle(&earlier[0], Settle::SetVisibility(0)), !ordered);
        assert_eq!(spool.ids("q").is_empty(), ordered);
    }
}

#[test]
fn ack_by_id_fails_for_a_message_that_is_dead_lettered_meanwhile() {
    let mut spool = Spool::new(Settings { max_attempts: 1, dead_letter: Some("dead".into()), ..Settings::default() });
    spool.fill(1);
    spool.receive_with("q", sqs(1));
    let mut log = spool.advance(30);
    let ack = spool.propose("q", Request::AckById { epoch: spool.epoch.into(), id: 1 }).expect("proposed");
    spool.commit(log.remove(0)).expect("dead-lettered");
    assert_eq!(spool.commit(ack), Ok(Response::Settled(vec![false])));
    assert!(!ack_by_id(&mut spool, "q", 1));
    assert_eq!(spool.run("q", Request::Locate(1)), Ok(Response::Location { queue: "dead".into(), id: 1 }));
    assert!(ack_by_id(&mut spool, "dead", 1) && ack_by_id(&mut spool, "q", 1));
    assert_eq!(spool.run("q", Request::Locate(1)), Err(Error::MessageNotFound));
}

#[test]
fn repeated_receive_restarts_its_leases_unless_a_message_changed() {
    let again = |spool: &mut Spool| spool.receive_with("q", Receive { receive_id: Some("r".into()), ..sqs(2) });
    let mut spool = fifo(&["a", "a"]);
    let first = again(&mut spool);
    for _ in 0..14 {
        spool.advance_and_commit(20);
        assert_eq!(again(&mut spool), first);
    }
    spool.advance_and_commit(20);
    assert_eq!(again(&mut spool), [], "an attempt ID lasts five minutes");

    for how in [Settle::Ack, Settle::SetVisibility(60)] {
        let mut spool = fifo(&["a", "a", "b"]);
        let first = again(&mut spool);
        assert!(spool.settle(&first[0], how));
        assert_eq!(ids_of(&again(&mut spool)), [3]);
    }
}
