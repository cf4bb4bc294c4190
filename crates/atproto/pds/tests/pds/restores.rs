//! Tests interrupted and repeated restores from backup, the *marker* file that signals a restore, and startup warnings.
//!
//! The *lost run* is what the server did after the backup was taken, which a restore discards. The *floor* is a number
//! that all later sequence numbers exceed. The *witness* records the highest numbers issued, outside the PDS directory.

use crate::server::{Server, StartError, follower};
use highwater_pds::Witness;
use highwater_pds::boot::{self, Warning};
use highwater_pds::frame::Kind;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::restore::{self, Lost, Marker, Plan, RestoreError};
use highwater_pds::sequence::SEQ_MAX;
use highwater_pds::{AccountId, Draft, Fact};
use highwater_repo::Tid;

/// A server with every kind of account, restored to a backup from before its last writes.
fn restored() -> Server {
    let mut server = Server::new();
    for name in ["a", "b", "c", "d", "e"] {
        server.create(name, Some(Announce::OnActivation));
        server.write(name, "x", 1).expect("written");
    }
    server.create("f", None);
    server.create("g", Some(Announce::OnFirstWrite));
    server.change("b", Change::Lock).expect("locked");
    server.change("c", Change::Erase).expect("erased");
    server.change("d", Change::Decommission).expect("moved");
    let copy = server.directory.clone();
    server.write("a", "y", 2).expect("written");
    server.write("e", "y", 2).expect("written");
    server.directory = copy;
    server.directory.marker = Some(Marker::default());
    server.now = server.now.plus_seconds(60);
    server
}

/// The restore's events, without sequence numbers or revisions.
fn sent(server: &Server) -> Vec<(AccountId, Kind)> {
    let events = server.directory.events.iter().filter(|sent| sent.seq > server.directory.floor);
    events.map(|sent| (sent.account, sent.kind)).collect()
}

/// Crashes before each record of the restore, and again during the next startup. In the end every event was sent once,
/// nothing was signed twice (the test server asserts this), and the marker is gone.
#[test]
fn interrupted_restore_sends_each_frame_once() {
    let mut uninterrupted = restored();
    uninterrupted.boot().expect("no crash is scheduled");
    let expected = sent(&uninterrupted);
    let frames = |name: &str| {
        let id = uninterrupted.id(name);
        expected.iter().filter(|(account, _)| *account == id).map(|(_, kind)| *kind).collect::<Vec<_>>()
    };
    assert_eq!(frames("a"), [Kind::Account, Kind::Sync]);
    assert_eq!(frames("b"), [Kind::Account]);
    assert_eq!(frames("c"), [Kind::Account]);
    for silent in ["d", "f", "g"] {
        assert_eq!(frames(silent), [], "{silent}");
    }
    let order: Vec<AccountId> = expected.iter().map(|(account, _)| *account).collect();
    assert!(order.is_sorted(), "accounts should be sent in DID order, which is ID order here");
    for first in 0..6 {
        for second in 0..6 {
            let mut server = restored();
            let newest_lost = *server.seen.last().expect("frames");
            for crash_after in [first, second] {
                server.crash_after = Some(crash_after);
                let ended = server.boot();
                assert_eq!(ended.is_err(), server.directory.marker.is_some());
            }
            server.crash_after = None;
            server.boot().expect("no crash is scheduled");
            assert_eq!(sent(&server), expected, "died before records {first} and {second}");
            assert_eq!(server.directory.marker, None);
            assert!(
                server
                    .directory
                    .events
                    .iter()
                    .filter(|sent| sent.seq > server.directory.floor)
                    .all(|sent| sent.seq > newest_lost)
            );
            let before = server.directory.log.len();
            server.boot().expect("no crash is scheduled");
            assert_eq!(server.directory.log.len(), before, "the next start stores nothing");
        }
    }
}

/// The restore's events are in the WAL, not only in memory.
#[test]
fn restore_events_survive_a_second_restart() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    let copy = server.directory.clone();
    server.write("a", "x", 1).expect("written");
    let mut follower = follower();
    server.follow(&mut follower);
    server.directory = copy;
    server.directory.marker = Some(Marker::default());
    server.now = server.now.plus_seconds(60);
    server.boot().expect("no crash is scheduled");
    server.boot().expect("no crash is scheduled");
    server.checkpoint();
    server.boot().expect("no crash is scheduled");
    server.follow(&mut follower);
    let did = server.account("a").did.clone();
    let held = follower.account(&did).expect("it is held");
    assert_eq!(held.records().map(std::collections::BTreeMap::len), Some(0), "the follower drops the lost records");
    assert_eq!(held.head().map(|head| head.rev), server.account("a").head.map(|head| head.rev));
}

/// A backup may contain the marker of a finished restore. Startup only removes it.
#[test]
fn marker_of_finished_restore_is_ignored() {
    let mut server = restored();
    server.boot().expect("no crash is scheduled");
    let (log, id) = (server.directory.log.len(), server.state.restore.as_ref().expect("one").id);
    server.directory.marker = Some(Marker { id: Some(id), ..Marker::default() });
    server.boot().expect("no crash is scheduled");
    assert_eq!((server.directory.log.len(), server.directory.marker), (log, None));
    server.directory.marker = Some(Marker { id: Some(id + 1), ..Marker::default() });
    assert_eq!(Plan::new(&server.state, id, Lost::default(), server.now), Ok(Plan::AlreadyDone));
    server.boot().expect("no crash is scheduled");
    assert!(server.directory.log.len() > log, "a marker with a new ID should start a new restore");
}

/// The backup has no record of the first attempt. If both attempts chose the same floor, consumers of the first would
/// skip the events of the second.
#[test]
fn same_backup_can_be_restored_twice() {
    // The second attempt may follow the first at once.
    [600, 2].into_iter().for_each(restore_repeatedly);
}

fn restore_repeatedly(pause_seconds: u64) {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    let (copy, mut follower) = (server.directory.clone(), follower());
    for round in 0..3 {
        server.write("a", "lost", round).expect("written");
        server.follow(&mut follower);
        server.directory = copy.clone();
        server.directory.marker = Some(Marker::default());
        server.now = server.now.plus_seconds(pause_seconds);
        server.boot().expect("no crash is scheduled");
        server.follow(&mut follower);
        let did = server.account("a").did.clone();
        let held = follower.account(&did).expect("it is held");
        assert_eq!(held.head().map(|head| head.rev), server.account("a").head.map(|head| head.rev));
        assert_eq!(held.records().map(std::collections::BTreeMap::len), Some(0));
    }
}

#[test]
fn numbers_allow_thousands_of_restores() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    let floor = SEQ_MAX - highwater_pds::sequence::RESTORE_RAISE;
    server.append(&Draft::new(server.now).fact(Fact::Floor(floor - 1))).expect("no crash is scheduled");
    assert_eq!(
        Plan::new(&server.state, 1, Lost::default(), server.now),
        Ok(Plan::Begin { floor: SEQ_MAX - 1, rev_min: None })
    );
    server.append(&Draft::new(server.now).fact(Fact::Floor(floor))).expect("no crash is scheduled");
    server.directory.marker = Some(Marker::default());
    let log = server.directory.log.len();
    assert!(matches!(server.boot(), Err(StartError::Restore(RestoreError::Exhausted(_)))));
    assert_eq!(server.directory.log.len(), log, "nothing was begun");
    assert!(server.directory.marker.is_some_and(|marker| marker.id.is_some()), "the marker stays, with its number");
}

/// An account that is locked during the restore gets a new commit only when it is unlocked. That commit's revision must
/// also exceed those of the lost run.
#[test]
fn later_lift_respects_min_rev() {
    let mut server = restored();
    let rev_min = Tid::new(server.now.0 + 200_000_000, 0);
    server.directory.marker = Some(Marker { rev_min: Some(rev_min), ..Marker::default() });
    server.boot().expect("no crash is scheduled");
    assert!(server.account("a").head.expect("one").rev > rev_min);
    server.change("b", Change::Lift).expect("lifted");
    assert!(server.account("b").head.expect("one").rev > rev_min);
    server.change("g", Change::Lock).expect("locked");
}

/// Regression: a mistyped revision was accepted while no account was active, so relays would have rejected every later
/// commit. One with all bits set wrapped around and made the directory unopenable.
#[test]
fn far_future_min_rev_is_always_rejected() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    for lock in [false, true] {
        if lock {
            server.change("a", Change::Lock).expect("locked");
        }
        let ahead = Tid::new(server.now.0 + 301_000_000, 0);
        for rev in [ahead, Tid::from_bits(u64::MAX >> 1).expect("a revision"), Tid::new((1 << 53) - 1, 0)] {
            let lost = Lost { rev: Some(rev), ..Lost::default() };
            let refused = Plan::new(&server.state, 1, lost, server.now).expect_err("relays refuse it");
            assert!(matches!(refused, RestoreError::RevAhead { ahead_seconds: 301.. }), "{refused}");
            assert!(refused.to_string().contains("earlier --min-rev"), "{refused}");
        }
        let lost = Lost { rev: Some(Tid::new(server.now.0 + 290_000_000, 0)), ..Lost::default() };
        assert!(matches!(Plan::new(&server.state, 1, lost, server.now), Ok(Plan::Begin { .. })));
    }
}

#[test]
fn marker_round_trips_and_errors_give_advice() {
    let rev = Tid::new(1_796_000_000_000_000, 3);
    for marker in [
        Marker::default(),
        Marker { id: Some(0), ..Marker::default() },
        Marker { id: Some(u64::MAX), rev_min: Some(rev), seq_min: Some(SEQ_MAX) },
        Marker { rev_min: Some(rev), ..Marker::default() },
        Marker { seq_min: Some(0), ..Marker::default() },
    ] {
        assert_eq!(Marker::parse(marker.to_string().as_bytes()), Ok(marker), "{marker}");
    }
    let marker = Marker { id: Some(0x0123_4567_89ab_cdef), rev_min: Some(rev), seq_min: Some(77) };
    assert_eq!(marker.to_string(), format!("id=0123456789abcdef\nmin_rev={rev}\nmin_seq=77\n"));
    assert_eq!(Marker::parse(b"\n \n"), Ok(Marker::default()), "a blank marker should parse as the default");
    for invalid in [
        &b"id=1"[..],
        b"id=0123456789ABCDEF",
        b"id=+123456789abcdef",
        b"id=0123456789abcdef\nid=0123456789abcdef",
        b"min_rev=3jzfcijpj2z2",
        b"min_seq=",
        b"min_seq=07",
        b"min_seq=+7",
        b"min_seq=9007199254740992",
        b"min_seq=7\nmin_seq=7",
        b"yes",
        b"id",
        b"\xff\xfe",
        &[b'\n'; 300],
    ] {
        let error = Marker::parse(invalid).expect_err("invalid").to_string();
        assert!(error.contains("highwater pds mark-restored") && error.contains("nothing was sent"), "{error}");
    }
}

/// A suspected rollback causes only a warning. Startup does not act on it.
#[test]
fn external_witness_detects_rollback() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.append(&Draft::new(server.now).fact(Fact::Booted(7))).expect("no crash is scheduled");
    server.append(&Draft::new(server.now).fact(Fact::Booted(8))).expect("no crash is scheduled");
    let warnings =
        |nonce, seq| boot::warnings(&server.state, [Witness { nonce, seq, ..Witness::default() }], server.now);
    assert_eq!(warnings(8, 3), []);
    // Startup 8 crashed before writing the witness.
    assert_eq!(warnings(7, 3), []);
    assert_eq!(warnings(9, 3), [Warning::WitnessDiffers]);
    // The backup was taken during the lost run itself.
    assert_eq!(warnings(8, 4), [Warning::WitnessDiffers]);
    assert!(Warning::WitnessDiffers.to_string().contains("mark-restored"));
    let later = server.now.plus_seconds(boot::AWAY_SECONDS_MAX + 1);
    assert_eq!(boot::warnings(&server.state, None, later), [Warning::Away(boot::AWAY_SECONDS_MAX + 1)]);
}

#[test]
fn report_lists_accounts_announced_as_active() {
    let mut server = restored();
    server.boot().expect("no crash is scheduled");
    let rows = restore::report(&server.state);
    let names: Vec<&str> = rows.iter().map(|row| row.did.as_str()).collect();
    assert_eq!(names, ["did:web:a.pds.test", "did:web:e.pds.test"]);
    assert_eq!(rows[0].rev, server.account("a").head.expect("one").rev);
}
