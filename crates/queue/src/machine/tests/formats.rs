//! Golden tests of the spool formats: replaying a stored log of each version must produce the checkpoint stored with
//! it.

use super::*;
use crate::format::Version1;
use highwater_base::wire;

/// A log, and the metadata and objects of the checkpoint after it.
type Golden = (Vec<Vec<u8>>, Vec<u8>, Vec<(u64, Vec<u8>)>);

fn golden_of(spool: &mut Spool) -> Golden {
    spool.fail_over();
    let objects = spool.objects.iter().map(|(object, state)| (*object, state.to_vec())).collect();
    (spool.log.clone(), spool.copy.checkpoint().0.to_vec(), objects)
}

fn compare_with_golden(spool: &mut Spool, path: &str) -> Vec<u8> {
    let bytes = wire::encode(&[], &golden_of(spool));
    let golden = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
        std::fs::write(&golden, &bytes).expect("the folder is there");
    }
    let file = std::fs::read(golden).expect("the fixture exists");
    assert!(bytes == file);
    file
}

fn replay(file: &[u8]) -> Spool {
    let golden: Golden = wire::decode(file).expect("a golden file");
    let mut spool = Spool::empty(Version::One);
    for bytes in &golden.0 {
        assert_eq!(Record::decode(bytes.clone().into()).expect("a record").encode_after(&[]), *bytes);
        drop(spool.apply(bytes.clone()));
    }
    assert!(golden_of(&mut spool) == golden);
    spool
}

#[test]
fn version_1_keeps_its_bytes_and_upgrades() {
    let mut spool = replay(include_bytes!("../../../golden/spool-1.bin"));
    assert_eq!(spool.manage("q", Manage::SetPaused(true)), Err(Error::UpgradeNeeded));
    let bodies = |spool: &Spool| {
        ["q", "dead"].map(|queue| Vec::from_iter(spool.browse(queue, None).into_iter().map(|one| one.content)))
    };
    let before = bodies(&spool);
    spool.primary.set_cluster_version(Version::Two);
    spool.manage("q", Manage::SetPaused(true)).expect("paused");
    spool.fail_over();
    assert!(spool.describe("q").paused && bodies(&spool) == before && before.iter().any(|bodies| !bodies.is_empty()));
}

#[test]
fn version_2_keeps_its_bytes() {
    for file in
        [&include_bytes!("../../../golden/spool-2.bin")[..], include_bytes!("../../../golden/spool-2-target.bin")]
    {
        assert_eq!(replay(file).primary.version, Version::Two);
    }
}

#[test]
fn version_3_takes_an_outbox_message_above_max_bytes_unless_the_queue_is_full() {
    let mut spool = Spool::new(Settings { max_bytes: Some(100), ..Settings::default() });
    let message = |bytes, row: Option<u64>| {
        let origin = row.map(|row| Box::new(Origin { source: "shop".into(), sequence: (7, row) }));
        [with(Content { body: vec![b'x'; bytes].into(), origin, ..Content::default() })]
    };
    let full = Err(Error::QueueFull("maxBytes".to_owned()));
    spool.send(&message(1, Some(1))).expect("it fits");
    assert_eq!(spool.send(&message(200, Some(2))), full, "version 2 must replay as it did");
    spool.version = Version::Three;
    spool.fail_over();
    assert_eq!(spool.send(&message(200, None)), full);
    spool.send(&message(200, Some(2))).expect("the queue is not full");
    assert_eq!(spool.send(&message(200, Some(3))), full);
    for received in spool.receive("q", 2) {
        assert!(spool.settle(&received, Settle::Ack));
    }
    spool.send(&message(1, Some(3))).expect("later messages follow");

    let file = include_bytes!("../../../golden/spool-3.bin");
    assert!(wire::encode(&[], &golden_of(&mut spool)) == file);
    assert_eq!(replay(file).primary.version, Version::Three);
}

#[test]
fn version_4_keeps_reservations_outages_retired_sources_and_message_moves() {
    let replayed = replay(include_bytes!("../../../golden/spool-4.bin"));
    let Description { ready, overdue, sources, .. } = replayed.describe("q");
    assert_eq!((replayed.primary.version, ready, overdue, sources), (Version::Four, 1, 1, 0));
}

#[test]
fn version_5_keeps_limits_unique_keys_snoozes_compactions_and_purges() {
    let mut spool = replay(include_bytes!("../../../golden/spool-5.bin"));
    assert_eq!((spool.counts("q"), spool.counts("dead")), ([1, 1, 0, 0], [0; 4]));
    assert_eq!(spool.describe("q").settings.delivery.max_in_flight, Some(7));
    assert_eq!(spool.send(&[unique("a")]), Ok(Response::Sent(vec![(2, true)])));
    spool.advance_and_commit(0);
    assert!(spool.payload_bytes() < 100);
}

#[test]
fn version_6_keeps_follow_ups_commits_withholding_and_undelivered_expiries() {
    let mut spool = Spool::in_version(Version::Five, Settings { dedup_window_seconds: 600, ..Settings::default() });
    spool.set(Setting::MaxInFlight(Some(1)));
    spool.send(&[committed("shop", 1, unique("a")), keyed("direct", "body")]).expect("sent");
    spool.version = Version::Six;
    spool.fail_over();
    spool.send(&[committed("shop", 3, unique("a")), committed("shop", 4, keyed("k", "body"))]).expect("sent");
    spool.send_after_rollback(2..=2, committed("shop", 5, unique("a"))).expect("merged");
    spool.send(&[Message { ttl_seconds: Some(1), ..Message::default() }]).expect("sent");
    spool.receive("q", 10);
    spool.advance_and_commit(2);

    let file = include_bytes!("../../../golden/spool-6.bin");
    assert!(wire::encode(&[], &golden_of(&mut spool)) == file);
    let mut replayed = replay(file);
    assert_eq!((replayed.describe("q").blocked, replayed.primary.troubles()[0].expired_undelivered), (1, 1));
    assert!(replayed.primary.queues.values().any(|queue| queue.stored.withheld_at > 0));
    assert_eq!(replayed.send_after_rollback(3..=5, committed("shop", 7, keyed("k", "body"))), sent(&[(6, false)]));
    assert_eq!(replayed.send_after_rollback(3..=5, committed("shop", 8, unique("a"))), sent(&[(7, false)]));
}

#[test]
fn version_7_keeps_dropped_messages() {
    let mut spool = Spool::in_version(Version::Six, Settings { dedup_window_seconds: 600, ..Settings::default() });
    let job = |commit, key| committed("shop", commit, keyed(key, "body"));
    spool.send(&[job(1, "earlier"), job(2, "deleted"), job(3, "pending")]).expect("sent");
    spool.manage("q", Manage::DeleteMessage(1)).expect("deleted");
    assert_eq!(spool.send(&[job(4, "earlier")]), sent(&[(1, true)]), "version 6 must replay as it did");
    spool.version = Version::Seven;
    spool.fail_over();
    spool.manage("q", Manage::DeleteMessage(2)).expect("deleted");

    let file = compare_with_golden(&mut spool, "golden/spool-7.bin");
    assert_eq!(replay(&file).send(&[job(5, "deleted"), job(6, "pending")]), sent(&[(4, false), (3, true)]));
}

#[test]
fn version_8_expedites_merged_jobs_and_counts_every_expiry() {
    let mut spool = Spool::in_version(Version::Seven, Settings::default());
    for (version, key, commit) in [(Version::Seven, "a", 1), (Version::Eight, "b", 3)] {
        spool.primary.set_cluster_version(version);
        spool.send(&[Message { ttl_seconds: Some(1), ..Message::default() }]).expect("sent");
        let failing = spool.receive("q", 1).remove(0);
        assert!(spool.settle(&failing, NACK));
        spool.advance_and_commit(2);
        spool
            .send(&[
                committed("shop", commit, tomorrow(unique(key))),
                committed("shop", commit + 1, urgent(unique(key))),
            ])
            .expect("sent");
    }
    let replayed = replay(&compare_with_golden(&mut spool, "golden/spool-8.bin"));
    assert_eq!((replayed.counts("q"), replayed.primary.troubles()[0].expired_undelivered), ([1, 1, 0, 0], 1));
}

#[test]
fn request_of_version_1_keeps_its_bytes() {
    let receive = Request::Receive(Receive { max: 3, wait_seconds: 20, ..Receive::default() });
    assert_eq!(wire::encode(&[], &Version1(&receive)), [1, 3, 20, 0, 0, 0]);
    assert!(receive.is_in_version_1());
    assert!(!Request::Receive(Receive { sqs: true, ..Receive::default() }).is_in_version_1());
}
