//! Tests PDS startup (firehose events, warnings and errors), unlocking, and eviction of idle accounts.
//!
//! To *announce* an account's status is to send it on the firehose, and to *lift* a lock is to unlock the account. The
//! *zone* is the domain that accounts are named under. A *witness* is a file outside the PDS directory that records the
//! highest numbers issued, so that a rollback can be detected.

use crate::support::{self, ManualClock, Message, Server, options, put, try_open};
use highwater_disk::SimDisk;
use highwater_host::files;
use highwater_host::{Change, Options};
use highwater_pds::{Fact, StatusFlags};
use std::path::Path;

#[test]
fn startup_announces_only_changed_accounts() {
    let mut server = Server::new(1);
    let (changed, same) = (server.account(), server.account());
    // Simulate a lock whose event did not fit into the WAL, by changing only the account's stored status.
    let flags = server.host.state(|state| state.accounts[&changed].standing);
    let pending = server.host.note(Fact::Standing(changed, StatusFlags { suspended: true, ..flags }));
    assert_eq!(server.settle(pending), Ok(()));
    let (frames, head) = (server.frames(), server.host.head(same));
    let server = server.crash();
    assert_eq!((server.boot.announced, server.boot.frames), (1, 1));
    let all = server.frames();
    assert_eq!(all[..frames.len()], frames[..]);
    let last = Message::of(all.last().expect("a frame"));
    assert_eq!((last.kind.as_str(), last.text("status").as_deref()), ("#account", Some("suspended")));
    assert_eq!(server.host.head(same), head, "nothing is signed");
    let server = server.restart();
    assert_eq!((server.boot.announced, server.boot.frames, server.frames()), (0, 0, all));
}

#[test]
fn lift_creates_a_fresh_commit_for_the_next_write() {
    let mut server = Server::new(2);
    let account = server.account();
    server.put(account, "a", "one");
    for change in [Change::Lock, Change::Lift] {
        let pending = server.host.change(account, change);
        assert_eq!(server.settle(pending), Ok(true));
        let again = server.host.change(account, change);
        assert_eq!(server.settle(again), Ok(false), "a repeated change should do nothing");
    }
    let kinds: Vec<_> = server.frames().iter().map(|frame| Message::of(frame).kind).collect();
    assert_eq!(kinds[3..], ["#commit", "#account", "#account", "#sync"]);
    server.put(account, "b", "two");
    support::check_chains(&server.frames());
    assert!(server.text(account, "a").is_some());
}

/// Regression: with a mistyped zone, the server sent commits that could not be verified and no account resolved.
#[test]
fn startup_in_another_zone_is_rejected() {
    for (theirs, others) in [
        ("pds.example", &["pds.example.net", "example.pds.example", "localhost:4437"][..]),
        ("localhost:4437", &["pds.example"]),
    ] {
        let settings = |zone: &str| Options { zone: zone.to_owned(), ..options() };
        let (disk, clock) = (SimDisk::new(8), ManualClock::new());
        // Without accounts, the zone can still change.
        drop(Server::with(&disk, &clock, settings(others[0])).worker);
        let mut server = Server::with(&disk.fork(1), &clock, settings(theirs));
        let account = server.account();
        server.put(account, "a", "one");
        let frames = server.frames();
        let disk = server.disk.fork(2);
        drop(server);
        for other in others {
            let refused = try_open(&disk, &clock, settings(other), 3).err().expect("it is refused").to_string();
            for phrase in ["1 accounts", &theirs.replace("4437", "PORT"), other, "nothing was changed", "pds.zone"] {
                assert!(refused.contains(phrase), "{phrase}: {refused}");
            }
            assert_eq!(refused.contains("a listener on 127.0.0.1:PORT"), theirs == "localhost:4437", "{refused}");
        }
        let server = try_open(&disk, &clock, settings(theirs), 4).expect("it should open in its original zone");
        assert_eq!((server.boot.frames, server.frames()), (0, frames));
    }
}

fn with_external_witness() -> Options {
    Options { witness_path: Some("/outside/witness".into()), ..options() }
}

#[test]
fn rollback_is_detected_by_witness_and_clock() {
    let (disk, clock) = (SimDisk::new(3), ManualClock::new());
    highwater_disk::create_directory_durably(&disk, Path::new("/outside")).expect("created");
    let mut server = Server::with(&disk, &clock, with_external_witness());
    let account = server.account();
    server.put(account, "a", "one");
    let mut server = server.restart();
    assert_eq!(server.boot.warnings, Vec::<String>::new());
    let copy = server.disk.fork(4);
    server.put(account, "b", "two");
    clock.advance(60_000);
    let server = server.restart();
    assert_eq!(server.boot.warnings, Vec::<String>::new());
    let witness = files::read(&server.disk, Path::new("/outside/witness")).expect("read").expect("a witness");
    files::replace(&copy, Path::new("/outside/witness"), &witness).expect("written");
    let restored =
        try_open(&copy.fork(5), &clock, with_external_witness(), 9).expect("warnings do not prevent startup");
    assert!(restored.boot.warnings.iter().any(|warning| warning.contains("mark-restored")), "{:?}", restored.boot);
    assert_eq!(restored.boot.frames, 0);
    clock.0.fetch_sub(600_000, std::sync::atomic::Ordering::Relaxed);
    let slow_clock = try_open(&copy.fork(6), &clock, options(), 10).expect("it opens");
    assert!(slow_clock.boot.warnings.iter().any(|warning| warning.contains("behind")), "{:?}", slow_clock.boot);
    clock.advance(30 * 3_600_000);
    let away = try_open(&copy.fork(7), &clock, options(), 11).expect("it opens");
    assert!(away.boot.warnings.iter().any(|warning| warning.contains("the newest PDS write is")), "{:?}", away.boot);
}

/// Regression: an unwritable witness was only logged, and went unnoticed until a restore.
#[test]
fn witness_write_error_shows_in_status() {
    let (disk, clock) = (SimDisk::new(9), ManualClock::new());
    let mut server = Server::with(&disk, &clock, with_external_witness());
    server.account();
    let status = server.host.status();
    assert_eq!(status.witness.as_deref(), Some(Path::new("/outside/witness")));
    assert!(status.witness_error.expect("the folder is not there").contains("/outside/witness"));
    highwater_disk::create_directory_durably(&server.disk, Path::new("/outside")).expect("created");
    let server = server.restart();
    assert_eq!(server.host.status().witness_error, None);
    assert!(files::read(&server.disk, Path::new("/outside/witness")).expect("read").is_some());
}

#[test]
fn evicting_idle_accounts_changes_no_result() {
    let mut few = options();
    few.memory_bytes_max = 200_000;
    few.log.log_bytes_max = 64 << 20;
    let mut server = Server::with(&SimDisk::new(5), &ManualClock::new(), few);
    let accounts: Vec<_> = (0..20).map(|_| server.account()).collect();
    for account in &accounts {
        server.write(*account, (0..100).map(|n| put(&format!("k{n}"), "text")).collect());
        server.clock.advance(2_000);
        server.worker.run_once();
    }
    let kept = server.host.status().memory_bytes;
    assert!(kept <= 200_000 && kept > 0, "{kept}");
    for account in &accounts {
        assert!(server.text(*account, "k77").is_some());
        server.put(*account, "k101", "more");
    }
}
