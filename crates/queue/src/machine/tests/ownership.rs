//! Tests that a request with an outdated queue number creates and deletes nothing.

use super::*;
use crate::api::Ownership;
use crate::machine::ownership::RESERVATIONS_MAX;

fn own(spool: &mut Spool, name: &str, request: Ownership) -> Result<Response, Error> {
    spool.manage(name, Manage::Ownership(request))
}

fn reserve(spool: &mut Spool, name: &str) -> u64 {
    match own(spool, name, Ownership::Reserve(Settings::default())) {
        Ok(Response::Count(number)) => number,
        other => panic!("{other:?}"),
    }
}

/// Whether the queue was created, rather than found.
fn create(spool: &mut Spool, name: &str, number: u64) -> Result<bool, Error> {
    let response = own(spool, name, Ownership::Create { number, settings: Settings::default() })?;
    Ok(matches!(response, Response::Queue(_, true)))
}

#[test]
fn reservation_takes_no_sends_and_survives_a_failover() {
    // The primary has not heard that the cluster supports version 4.
    let mut spool = Spool::empty(Version::Three);
    let number = reserve(&mut spool, "q");
    assert_eq!(spool.send(&[Message::default()]), Err(Error::QueueNotFound));
    spool.fail_over();
    assert_eq!(reserve(&mut spool, "q"), number);
    assert_eq!((create(&mut spool, "q", number), create(&mut spool, "q", number)), (Ok(true), Ok(false)));
    assert_eq!(reserve(&mut spool, "q"), number);
    spool.fill(1);
}

#[test]
fn late_requests_neither_restore_a_queue_nor_delete_its_successor() {
    let mut spool = Spool::empty(Version::Four);
    let old = reserve(&mut spool, "q");
    create(&mut spool, "q", old).expect("created");
    own(&mut spool, "q", Ownership::Delete { number: old }).expect("deleted");
    assert_eq!(create(&mut spool, "q", old), Err(Error::QueueNotFound));
    assert_eq!(create(&mut spool, "q", 0), Err(Error::QueueNotFound));
    for request in [Request::Tasks, Request::List] {
        assert_eq!(spool.run("q", request), Err(Error::QueueNotFound));
    }

    let new = reserve(&mut spool, "q");
    create(&mut spool, "q", new).expect("created");
    spool.fill(1);
    assert_eq!(own(&mut spool, "q", Ownership::Delete { number: old }), Err(Error::QueueNotFound));
    assert_eq!(spool.counts("q"), [1, 0, 0, 0]);
}

#[test]
fn reservations_are_limited_and_end_with_a_deletion() {
    let mut spool = Spool::empty(Version::Four);
    let numbers = Vec::from_iter((0..=RESERVATIONS_MAX).map(|index| reserve(&mut spool, &format!("q{index}"))));
    assert_eq!(spool.copy.meta.reservations.len(), RESERVATIONS_MAX);
    assert_eq!(create(&mut spool, "q0", numbers[0]), Err(Error::QueueNotFound));
    assert_eq!(own(&mut spool, "q1", Ownership::Delete { number: numbers[1] }), Err(Error::QueueNotFound));
    assert_eq!(create(&mut spool, "q1", numbers[1]), Err(Error::QueueNotFound));
    assert_eq!(create(&mut spool, "q2", numbers[2]), Ok(true));
}

#[test]
fn queue_that_is_set_aside_keeps_its_messages_beyond_their_retention() {
    let mut spool = Spool::in_version(Version::Four, Settings { retention_seconds: 60, ..Settings::default() });
    spool.fill(3);
    let number = spool.primary.names["q"];
    own(&mut spool, "q", Ownership::SetAside { number, name: "kept".to_owned() }).expect("renamed");
    spool.fail_over();
    for _ in 0..20 {
        spool.advance_and_commit(10);
    }
    assert_eq!(spool.counts("kept"), [3, 0, 0, 0]);
    assert_eq!(spool.send(&[Message::default()]), Err(Error::QueueNotFound));
}
