//! Tests that firehose consumers end up with the backup's records after the PDS is restored from an older backup.
//!
//! The *lost run* is what the server did after the backup was taken, which the restore discards.

use super::consumer::Consumer;
use super::{Account, base, create, get, newest, operate};
use crate::fixture::{Server, copy_folder, disk_folder, highwater, text};
use highwater_base::random::SplitMix;
use highwater_consumer::follower::Output;
use highwater_disk::{OsDisk, SystemClock};
use highwater_host::{Dependencies, Host, NewAccount, Options};
use highwater_repo::key::Curve;
use serde_json::Value;
use std::fs;
use std::sync::Arc;

/// A server that kept running after a backup, and a consumer that saw all of it.
struct RestoreScenario {
    server: Server,
    consumer: Consumer,
    accounts: Vec<Account>,
    copy: std::path::PathBuf,
    /// Each account's records in the backup.
    kept: Vec<std::collections::BTreeMap<String, bytes::Bytes>>,
    /// Where the lost run ended.
    cursor: u64,
}

fn restore_scenario(folder: &std::path::Path) -> RestoreScenario {
    let mut server = Server::start(folder);
    let accounts: Vec<Account> = (0..3).map(|_| create(&server, &[])).collect();
    for (number, account) in accounts.iter().enumerate() {
        account.write(&server, "kept", &format!("kept {number}"));
        account.write(&server, "kept-too", "to be deleted by the lost run");
    }
    operate(&server, &["account", "lock", &accounts[2].did]);
    let mut consumer = Consumer::new(&server);
    consumer.connect();
    consumer.read_to(newest(&server));
    let kept = accounts.iter().map(|account| consumer.account_state(&account.did).0).collect();
    server.terminate();
    let copy = folder.join("copy");
    copy_folder(&server.data, &copy);
    server.restart();
    for account in &accounts[..2] {
        account.write(&server, "lost", "lost");
        account.write(&server, "kept", "changed by the lost run");
        account.delete(&server, "kept-too");
    }
    consumer.connect();
    consumer.read_to(newest(&server));
    let cursor = consumer.cursor();
    let held = consumer.account_state(&accounts[0].did).0;
    assert!(held.keys().any(|key| key.ends_with("/lost")) && held.len() == 2, "{held:?}");
    server.kill();
    fs::remove_dir_all(&server.data).expect("it is lost");
    copy_folder(&copy, &server.data);
    RestoreScenario { server, consumer, accounts, copy, kept, cursor }
}

/// Restores a backup under a live consumer, which must converge. With `again`, the server restarts before the consumer
/// reads the restore's events.
fn check_restore_converges(again: bool) {
    let folder = disk_folder();
    let RestoreScenario { mut server, mut consumer, accounts, copy, kept, cursor } = restore_scenario(folder.path());
    let before: Vec<_> = accounts.iter().map(|account| consumer.account_state(&account.did).1).collect();
    let marked = highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    assert!(marked.contains("marked as restored") && marked.contains("highwater pds announce"), "{marked}");
    server.restart();
    assert!(server.log().contains("highwater pds announce"), "the start says what is left to do");
    if again {
        server.kill();
        server.restart();
        server.terminate();
        server.restart();
    }
    assert!(!server.data.join("pds/pds.restored").exists(), "the mark is gone");
    let status = operate(&server, &["status"]);
    let first = status["stream"]["gaps"][0][1].as_u64().expect("a gap");
    assert!(first >= 1_000_000_000_000 && first > cursor, "the first number is above all of the lost run's: {status}");
    assert_eq!((&status["restore"]["done"], &status["restore"]["accounts"]), (&true.into(), &3.into()), "{status}");
    let report = fs::read_to_string(status["restore"]["report"].as_str().expect("a file")).expect("the report");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    let listed: Vec<_> = report["active"].as_array().expect("a list").iter().map(|one| one["did"].clone()).collect();
    assert!(listed.contains(&accounts[0].did.clone().into()) && listed.len() == 2, "{report}");

    let events_before = consumer.found.len();
    consumer.connect();
    consumer.read_to(newest(&server));
    assert_eq!(consumer.found[events_before], Output::Outdated, "never FutureCursor");
    for ((account, kept), before) in accounts.iter().zip(&kept).zip(&before) {
        let (held, rev) = consumer.account_state(&account.did);
        if account.did != accounts[2].did {
            assert_eq!(held, *kept, "the restored records");
            assert!(rev > *before, "a newer revision");
        }
    }
    assert_eq!(consumer.position(&accounts[2].did), (false, Some("suspended")));
    // A session from before the backup still works, and its write follows the restore's commit.
    let events_before = consumer.found.len();
    accounts[0].write(&server, "after", "after the restore");
    operate(&server, &["account", "lift", &accounts[2].did]);
    accounts[2].write(&server, "after", "after the lift");
    consumer.read_to(newest(&server));
    let torn = consumer.found[events_before..]
        .iter()
        .find(|found| matches!(found, Output::Desynchronized { did, .. } if did.as_str() == accounts[0].did));
    assert!(torn.is_none(), "{torn:?}");
    assert!(consumer.account_state(&accounts[0].did).0.contains_key(&format!("{}/after", super::NOTES)));
    assert!(consumer.account_state(&accounts[2].did).0.contains_key(&format!("{}/after", super::NOTES)));
    assert_eq!(accounts[0].note(&server, "lost"), None);
    assert_eq!(accounts[0].note(&server, "kept").as_deref(), Some("kept 0"));
    highwater(["pds", "verify", text(&copy)]).ok();
}

#[test]
#[first_tier(RelaysAreNotified)]
fn consumer_converges_at_newer_revisions_after_restore() {
    check_restore_converges(false);
}

/// Regression: a second startup before any consumer connected lost the restore's events.
#[test]
fn restore_events_survive_a_second_startup() {
    check_restore_converges(true);
}

/// Without the restore marker, a cursor from the lost run is in the future. It is rejected, and the log says what to
/// do.
#[test]
fn unmarked_restore_logs_advice_on_a_future_cursor() {
    let folder = disk_folder();
    let RestoreScenario { mut server, consumer, .. } = restore_scenario(folder.path());
    server.restart();
    let url = format!("{}/xrpc/com.atproto.sync.subscribeRepos?cursor={}", base(&server), consumer.cursor());
    let refused = highwater(["pds", "follow", &base(&server), "--cursor", &consumer.cursor().to_string()]);
    refused.fails(1, &["FutureCursor"]);
    assert!(server.log().contains("highwater pds mark-restored"), "{url}: {}", server.log());
}

/// One command writes the restore markers of both the streams and the PDS.
#[test]
fn marking_the_data_directory_marks_the_pds() {
    let folder = disk_folder();
    let RestoreScenario { mut server, mut consumer, accounts, .. } = restore_scenario(folder.path());
    let marked = highwater(["mark-restored", "--data", text(&server.data), "--json"]).json();
    assert!(marked["pds"].is_string(), "{marked}");
    server.restart();
    consumer.connect();
    consumer.read_to(newest(&server));
    assert_eq!(accounts[1].note(&server, "lost"), None);
    assert!(!consumer.account_state(&accounts[1].did).0.keys().any(|key| key.ends_with("/lost")));
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).fails(5, &["in use"]);
    highwater(["pds", "mark-restored", "--data", text(&folder.path().join("none"))]).fails(3, &["no PDS data"]);
    highwater(["pds", "mark-restored", "--data", text(&server.data), "--min-rev", "x"]).fails(2, &["--min-rev"]);
}

/// Startup events are replayed even if they overflow the firehose's ring buffer, and do not count as live lag.
#[test]
fn startup_events_beyond_the_ring_are_replayed() {
    const ACCOUNTS: usize = 2_100;
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    server.terminate();
    let directory = server.data.join("pds");
    let dependencies = Dependencies {
        disk: Arc::new(OsDisk::private_in(&directory)),
        clock: Arc::new(SystemClock::new()),
        random: Box::new(SplitMix::new(7)),
        sealer: None,
    };
    let options = Options::new(&directory, format!("localhost:{}", server.port));
    let (host, worker, _) = Host::open(options, dependencies).expect("it opens");
    let running = worker.spawn().expect("threads");
    let new = || NewAccount { handle: None, password_hash: None, curve: Curve::K256, activate: true };
    let waiting: Vec<_> = (0..ACCOUNTS).map(|_| host.create_account(new())).collect();
    for waiting in waiting {
        waiting.wait().expect("created");
    }
    drop(host);
    running.stop().expect("it stops");
    server.restart();
    let before = newest(&server);
    server.terminate();
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    let newest = newest(&server);
    let old_cursor = before.to_string();
    let read =
        highwater(["pds", "follow", &base(&server), "--cursor", &old_cursor, "--until", &newest.to_string(), "--json"])
            .ok();
    let count = |event: &str| read.lines().filter(|line| line.contains(&format!("\"event\":\"{event}\""))).count();
    assert_eq!(count("account"), ACCOUNTS);
    assert_eq!((count("violation"), count("refused")), (0, 0));
    assert!(server.log().contains("relays accept 100"), "exceeding the relay's account limit logs a warning");
}

/// Every listed repository has a newer commit and the backup's records.
#[test]
fn list_repos_shows_newer_heads_after_restore() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let accounts: Vec<Account> = (0..3).map(|_| create(&server, &[])).collect();
    accounts.iter().for_each(|account| account.write(&server, "kept", "kept"));
    let listed = |server: &Server| {
        let (status, reply) = get(server, "com.atproto.sync.listRepos");
        assert_eq!(status, 200, "{reply}");
        let repos = reply["repos"].as_array().cloned().unwrap_or_default();
        assert_eq!(repos.len(), accounts.len());
        let text = |repo: &Value, name: &str| repo[name].as_str().expect("exists").to_owned();
        repos.iter().map(|repo| (text(repo, "did"), text(repo, "head"), text(repo, "rev"))).collect::<Vec<_>>()
    };
    let records = |server: &Server, account: &Account| {
        let query = format!("com.atproto.repo.listRecords?repo={}&collection={}", account.query(), super::NOTES);
        get(server, &query).1["records"].clone()
    };
    let (before, held) =
        (listed(&server), accounts.iter().map(|account| records(&server, account)).collect::<Vec<_>>());
    server.terminate();
    let copy = folder.path().join("copy");
    copy_folder(&server.data, &copy);
    server.restart();
    accounts.iter().for_each(|account| account.write(&server, "lost", "lost"));
    let lost = listed(&server);
    server.kill();
    fs::remove_dir_all(&server.data).expect("it is lost");
    copy_folder(&copy, &server.data);
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    for (((did, head, rev), before), lost) in listed(&server).into_iter().zip(before).zip(lost) {
        assert!(did == before.0 && head != before.1 && head != lost.1, "another commit");
        assert!(rev > before.2 && rev > lost.2, "the revision should exceed the backup's and the lost one");
    }
    let now: Vec<_> = accounts.iter().map(|account| records(&server, account)).collect();
    assert!(now == held && now.iter().all(|records| records.as_array().is_some_and(|list| list.len() == 1)), "{now:?}");
}
