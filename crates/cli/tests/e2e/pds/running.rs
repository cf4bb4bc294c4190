//! Tests routine PDS operation: restarts, kills, and locking, unlocking (`lift`) and erasing accounts.

use super::consumer::Consumer;
use super::{create, get, newest, operate};
use crate::fixture::{Server, folder, highwater, highwater_with};
use highwater_consumer::follower::Output;

/// Announcing every account at each startup would use up the relay's event limit.
#[test]
#[first_tier(RelaysAreNotified)]
fn restart_without_changes_sends_no_frame() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &[]);
    account.write(&server, "one", "one");
    let mut consumer = Consumer::new(&server);
    consumer.connect();
    consumer.read_to(newest(&server));
    let before = newest(&server);
    server.terminate();
    server.restart();
    assert_eq!(newest(&server), before);
    server.kill();
    server.restart();
    assert_eq!(newest(&server), before, "a restart after a crash should send no frame");
    let events_before = consumer.found.len();
    consumer.connect();
    assert!(consumer.is_quiet(), "{:?}", &consumer.found[events_before..]);
    account.write(&server, "two", "two");
    consumer.read_to(before + 1);
    assert!(matches!(consumer.found[events_before], Output::Committed { sequence, .. } if sequence == before + 1));
}

/// A lock must not wait for two-hour tokens to expire.
#[test]
#[first_tier(LocksAndErasuresHold)]
fn lock_is_immediate_and_lift_resynchronizes() {
    let folder = folder();
    let server = Server::start(folder.path());
    let account = create(&server, &["--handle", "Agent-Seven"]);
    assert_eq!(account.handle, "agent-seven.localhost");
    account.write(&server, "one", "one");
    let mut consumer = Consumer::new(&server);
    consumer.connect();
    let locked = operate(&server, &["account", "lock", &account.handle]);
    assert_eq!((locked["state"].as_str(), locked["position"]["status"].as_str()), (Some("locked"), Some("suspended")));
    assert_eq!(locked["position"], locked["announced"]);
    let (status, reply) = account.try_write(&server, "two", "two");
    assert!((400..500).contains(&status), "{reply}");
    for method in ["com.atproto.sync.getRepo", "com.atproto.sync.getLatestCommit"] {
        let (status, reply) = get(&server, &format!("{method}?did={}", account.query()));
        assert_eq!((status, reply["error"].as_str()), (400, Some("RepoSuspended")), "{method}");
    }
    let (_, repo_status) = get(&server, &format!("com.atproto.sync.getRepoStatus?did={}", account.query()));
    assert_eq!((&repo_status["active"], &repo_status["status"]), (&false.into(), &"suspended".into()));
    consumer.read_to(newest(&server));
    assert_eq!(consumer.position(&account.did), (false, Some("suspended")));
    operate(&server, &["account", "lift", &account.did]);
    account.write(&server, "two", "two");
    consumer.read_to(newest(&server));
    assert_eq!(consumer.position(&account.did), (true, None));
    assert_eq!(consumer.account_state(&account.did).0.len(), 2);
}

#[test]
#[first_tier(PdsWritesSurvive)]
fn kill_loses_no_acknowledged_or_published_write() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &[]);
    let mut consumer = Consumer::new(&server);
    let mut written = 0;
    for round in 0..4 {
        consumer.connect();
        for _ in 0..8 {
            account.write(&server, &format!("note-{written}"), &format!("round {round}"));
            written += 1;
        }
        consumer.read_to(newest(&server));
        server.kill();
        server.restart();
        for number in 0..written {
            assert!(account.note(&server, &format!("note-{number}")).is_some(), "note {number} was acknowledged");
        }
    }
    consumer.connect();
    account.write(&server, "last", "last");
    consumer.read_to(newest(&server));
    assert_eq!(consumer.account_state(&account.did).0.len(), written + 1);
    let torn = consumer.found.iter().any(|found| matches!(found, Output::Desynchronized { .. }));
    assert!(!torn, "no crash broke a chain");
}

#[test]
#[first_tier(LocksAndErasuresHold)]
fn erasure_needs_confirmation_and_is_permanent() {
    let folder = folder();
    let server = Server::start(folder.path());
    let account = create(&server, &["--handle", "gone"]);
    let url = super::base(&server);
    let erase = ["pds", "account", "erase", &account.handle, "--url", &url];
    highwater_with(erase, b"no\n").fails(1, &["permanently", "nothing was erased"]);
    assert_eq!(highwater_with(erase, format!("{}\n", account.handle).as_bytes()).status, 0);
    let listed = operate(&server, &["account", "list"]);
    assert_eq!(listed["accounts"][0]["state"], "erased");
    let (_, repo_status) = get(&server, &format!("com.atproto.sync.getRepoStatus?did={}", account.query()));
    assert_eq!(repo_status["status"], "deleted");
    highwater(["pds", "account", "lift", &account.did, "--url", &url]).fails(1, &["ACCOUNT_STATE"]);
    highwater(["pds", "account", "create", "--handle", "gone", "--url", &url]).fails(1, &["ALREADY_EXISTS"]);
    highwater(["pds", "account", "lock", "nobody", "--url", &url]).fails(3, &["ACCOUNT_NOT_FOUND"]);
    highwater(["pds", "account", "create", "--handle", "a.b.localhost", "--url", &url]).fails(1, &["INVALID_REQUEST"]);
}

#[test]
fn get_blocks_serves_a_record_only_while_a_key_refers_to_it() {
    let folder = folder();
    let server = Server::start(folder.path());
    let account = create(&server, &[]);
    let (_, written) = account.try_write(&server, "one", "same");
    account.write(&server, "two", "same");
    let query =
        format!("com.atproto.sync.getBlocks?did={}&cids={}", account.query(), written["cid"].as_str().expect("a CID"));
    account.write(&server, "one", "replaced");
    assert_eq!(get(&server, &query).0, 200);
    account.delete(&server, "two");
    assert_eq!(get(&server, &query).1["error"], "BlockNotFound");
}
