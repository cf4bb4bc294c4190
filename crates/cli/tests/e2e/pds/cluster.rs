//! Tests the PDS on a cluster: failover, rebuilding and draining replicas, and restoring a backup through one node.

use super::consumer::Consumer;
use super::{Account, base, create, newest, operate};
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text, wait_for};
use crate::lab::Lab;
use highwater_consumer::follower::Output;
use serde_json::json;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A node of the lab, for the helpers that take a server.
pub fn node(lab: &Lab, node: u64) -> Server {
    let mut server = Server::new(&lab.dir);
    server.port = lab.url(node).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    server
}

/// Waits until every node has a replica, and returns the leader.
pub fn replicated(lab: &Lab, through: u64) -> u64 {
    wait_for("three replicas of the PDS", || {
        let pds = lab.run(through, &["cluster", "status", "--json"]).json()["pds"].clone();
        pds["leader"].as_u64().filter(|_| pds["healthy"] == true && pds["voters"] == json!([1, 2, 3]))
    })
}

/// Uploads a blob of several parts, refers to it, and returns the path that serves it.
pub fn publish_blob(server: &Server, account: &Account, bytes: &[u8]) -> String {
    let upload = ureq::post(format!("{}/xrpc/com.atproto.repo.uploadBlob", base(server)));
    let (_, uploaded) = super::answer(upload.header("authorization", format!("Bearer {}", account.access)).send(bytes));
    let record = json!({ "repo": account.did, "collection": super::NOTES, "rkey": "blob", "record": { "file": uploaded["blob"] } });
    assert_eq!(account.call(server, "com.atproto.repo.putRecord", &record).0, 200);
    format!(
        "/xrpc/com.atproto.sync.getBlob?did={}&cid={}",
        account.query(),
        uploaded["blob"]["ref"]["$link"].as_str().expect("a CID")
    )
}

pub fn download(server: &Server, path: &str) -> Vec<u8> {
    ureq::get(format!("{}{path}", base(server))).call().expect("served").body_mut().read_to_vec().expect("complete")
}

/// Uploads a blob, calls `interrupt` before its last byte, and returns the response.
fn interrupted_upload(server: &Server, account: &Account, interrupt: impl FnOnce()) -> String {
    // More than the socket buffers hold, so that the leader has received a part.
    let bytes = vec![0; 16 << 20];
    let mut socket = TcpStream::connect(("127.0.0.1", server.port)).expect("connected");
    let head = format!(
        "POST /xrpc/com.atproto.repo.uploadBlob HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Authorization: Bearer {}\r\nContent-Length: {}\r\n\r\n",
        account.access,
        bytes.len() + 1
    );
    socket.write_all(&[head.as_bytes(), &bytes].concat()).expect("sent");
    interrupt();
    socket.write_all(&[0]).expect("sent");
    let lines = BufReader::new(socket).lines().map(|line| line.expect("a response"));
    Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n")
}

/// Kills the leader while the first follower among `entries` forwards an upload to it. Returns that follower.
fn kill_leader_during_upload(lab: &Lab, entries: [u64; 2], account: &Account) -> u64 {
    for _ in 0..5 {
        let leader = replicated(lab, entries[1]);
        let follower = if leader == entries[0] { entries[1] } else { entries[0] };
        let response = interrupted_upload(&node(lab, follower), account, || lab.act("kill", leader));
        if !response.starts_with("HTTP/1.1 200") {
            assert!(response.starts_with("HTTP/1.1 503") && response.contains("retry-after"), "{response}");
            return follower;
        }
        // Leadership had just moved, so nothing was interrupted.
        lab.act("start", leader);
    }
    panic!("the killed node never led the PDS");
}

#[test]
#[first_tier(PdsWritesSurvive)]
fn wiping_the_leader_under_load_loses_and_repeats_nothing() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let leader = replicated(&lab, 1);
    let entry_id = leader % 3 + 1;
    let entry = node(&lab, entry_id);
    let account = create(&entry, &[]);
    let blob = Vec::from_iter((0..1_500_000u32).map(|n| (n % 251) as u8));
    let blob_path = publish_blob(&entry, &account, &blob);
    let mut consumer = Consumer::new(&entry);
    consumer.connect();
    consumer.read_to(newest(&entry));
    let (events_before, seq_before) = (consumer.found.len(), consumer.cursor());

    let (count, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for number in (0..5_000).take_while(|_| !done.load(Ordering::Relaxed)) {
                if account.try_write(&entry, &format!("k{number}"), "text").0 == 200 {
                    acknowledged.push(number);
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
            acknowledged
        });
        let more_writes = || {
            let goal = count.load(Ordering::Relaxed) + 10;
            wait_for("more writes", || (count.load(Ordering::Relaxed) >= goal).then_some(()));
        };
        more_writes();
        lab.act("wipe", leader);
        more_writes();
        done.store(true, Ordering::Relaxed);
        writer.join().expect("no panic")
    });

    // The consumer still uses the socket that it opened before the failover.
    let last = newest(&entry);
    consumer.read_to(last);
    let held = consumer.account_state(&account.did).0;
    assert!(acknowledged.iter().all(|number| held.contains_key(&format!("{}/k{number}", super::NOTES))));
    assert_eq!(held.len() as u64 - 1, last - seq_before, "each event is one new record");
    let is_reset = |found: &Output| matches!(found, Output::Desynchronized { .. } | Output::Outdated);
    assert!(!consumer.found[events_before..].iter().any(is_reset));

    lab.act("start", leader);
    let rebuilt = node(&lab, kill_leader_during_upload(&lab, [leader, entry_id], &account));
    wait_for("a write", || (account.try_write(&rebuilt, "last", "text").0 == 200).then_some(()));
    assert!(download(&rebuilt, &blob_path) == blob);
    assert_eq!(newest(&rebuilt), last + 1);

    // Starts the rebuilt replica as a single node, to check what its own disk holds.
    lab.act("kill", leader);
    let alone = crate::cluster::recover(&lab.data(leader), &[]);
    assert!(download(&alone, &blob_path) == blob);
    assert!(operate(&alone, &["status"])["restore"]["done"] == true && newest(&alone) > last + 1_000_000);
}

#[test]
fn only_a_restore_of_the_pds_is_announced() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let leader = replicated(&lab, 1);
    let follower_id = leader % 3 + 1;
    let follower = node(&lab, follower_id);
    let account = create(&follower, &[]);
    account.write(&follower, "kept", "kept");
    let backup = folder.path().join("backup");
    assert_eq!(highwater(["backup", lab.url(follower_id), text(&backup), "--json"]).json()["pds_included"], 1);
    let (separate, restored) = (folder.path().join("separate"), folder.path().join("restored"));
    lab.run(follower_id, &["pds", "backup", text(&separate)]).ok();
    std::fs::create_dir(&restored).expect("a folder");
    assert_eq!(
        highwater(["pds", "restore", text(&separate), "--data", text(&restored), "--json"]).json()["records"],
        1
    );
    account.write(&follower, "lost", "lost");
    let seq = newest(&follower);

    lab.act("stop", leader);
    for minimum in [["--min-seq", "5000000"], ["--min-rev", "3k2aaaaaaaaaa"]] {
        let marked = highwater(["pds", "mark-restored", "--data", text(&lab.data(leader)), minimum[0], minimum[1]]);
        marked.fails(1, &["nothing was changed", "highwater pds restore", &minimum.join(" ")]);
        assert!(!lab.data(leader).join("pds/pds.restored").exists());
    }
    highwater(["mark-restored", "--data", text(&lab.data(leader))]).ok();
    lab.act("start", leader);
    replicated(&lab, follower_id);
    assert_eq!(newest(&follower), seq);

    lab.act("stop", follower_id);
    let data = lab.data(follower_id);
    std::fs::rename(data.join("pds"), folder.path().join("aside")).expect("moved");
    highwater(["pds", "restore", text(&backup.join("pds")), "--data", text(&data)]).ok();
    lab.act("start", follower_id);
    let other = node(&lab, leader);
    let restore = || highwater(["pds", "status", "--json", "--url", &base(&other)]);
    wait_for("the restore", || Some(restore()).filter(|ran| ran.status == 0 && ran.json()["restore"]["done"] == true));
    replicated(&lab, follower_id);
    lab.act("kill", follower_id);
    wait_for("a write", || (account.try_write(&other, "after", "text").0 == 200).then_some(()));
    assert_eq!((account.note(&other, "kept").as_deref(), account.note(&other, "lost")), (Some("kept"), None));
    assert!(newest(&other) > seq + 1_000_000);

    // The third node never stopped, so the lost record was only in its WAL.
    let third = lab.data(6 - leader - follower_id);
    let kept = entries_named(&third.join("pds"), "replaced-");
    assert_eq!(kept.len(), 1);
    let log = std::fs::read_to_string(third.with_extension("log")).expect("a log");
    assert!(log.contains(text(&kept[0])));
    let rescued = folder.path().join("rescued");
    std::fs::create_dir(&rescued).expect("created");
    std::fs::rename(&kept[0], rescued.join("store")).expect("moved");
    std::fs::copy(backup.join("pds/pds.layout"), rescued.join("pds.layout")).expect("copied");
    let restored = highwater(["pds", "restore", text(&rescued), "--data", text(&folder.path().join("new")), "--json"]);
    assert_eq!(restored.json()["records"], 2);
}

/// The entries of a directory whose names start with `prefix`.
fn entries_named(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(|entry| entry.path()).collect()
}

#[test]
fn a_drained_node_deletes_its_replicas() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "4"], &[]);
    let leader = wait_for("three replicas of the PDS", || {
        let pds = lab.run(1, &["cluster", "status", "--json"]).json()["pds"].take();
        let has_three = pds["voters"].as_array().is_some_and(|voters| voters.len() == 3);
        pds["leader"].as_u64().filter(|_| has_three && pds["healthy"] == true)
    });
    let other_id = leader % 4 + 1;
    let other = node(&lab, other_id);
    let account = create(&other, &[]);
    account.write(&other, "kept", "kept");

    lab.run(other_id, &["cluster", "drain", &leader.to_string()]).ok();
    let data = lab.data(leader);
    let stores = || [entries_named(&data.join("pds"), "store"), entries_named(&data.join("store"), "g")].concat();
    wait_for("the deletion", || stores().is_empty().then_some(()));
    assert!(entries_named(&data.join("pds"), "replaced-").is_empty());
    assert_eq!(account.note(&other, "kept").as_deref(), Some("kept"));
}

/// Restoring a backup with another PDS zone (the DNS domain of the accounts) must not delete the cluster's accounts.
#[test]
fn a_backup_of_another_zone_does_not_replace_the_pds() {
    let folder = folder();
    let backup = folder.path().join("backup");
    let lab = Lab::with(folder.path(), &["--nodes", "4"], &[]);
    let voters = wait_for("three replicas of the PDS", || {
        let pds = lab.run(1, &["cluster", "status", "--json"]).json()["pds"].take();
        pds["voters"].as_array().filter(|voters| voters.len() == 3 && pds["healthy"] == true).cloned()
    });
    let outsider = (1..=4).find(|id| !voters.contains(&json!(id))).expect("a node without a replica");
    let account = create(&node(&lab, outsider), &[]);
    account.write(&node(&lab, outsider), "kept", "kept");
    let through_outsider = highwater(["backup", lab.url(outsider), text(&folder.path().join("all")), "--json"]);
    assert_eq!(through_outsider.json()["pds_included"], 1);

    let mut other = Server::new(folder.path());
    other.options = vec!["--pds-zone".into(), "other.example.com".into()];
    let key = highwater(["key", "create", "--data", text(&other.data), "--scopes", "admin"]).ok();
    other.restart();
    for words in [["account", "create"], ["backup", text(&backup)]] {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.env("HIGHWATER_TOKEN", key.trim()).env("HIGHWATER_URL", base(&other));
        ProcessOutput::of(command.arg("pds").args(words), b"").ok();
    }

    lab.act("stop", outsider);
    let data = lab.data(outsider);
    // It exists if the node had a replica before the others joined.
    drop(std::fs::remove_dir_all(data.join("pds")));
    highwater(["pds", "restore", text(&backup), "--data", text(&data)]).ok();
    lab.act("start", outsider);
    let status = || String::from_utf8_lossy(&lab.run(outsider, &["status"]).stdout).into_owned();
    wait_for("the rejection", || status().contains("other.example.com").then_some(()));
    assert_eq!(account.note(&node(&lab, outsider), "kept").as_deref(), Some("kept"));
}

/// Stops a node and moves its PDS directory away.
fn stop_without_pds(lab: &Lab, node: u64) {
    lab.act("stop", node);
    let data = lab.data(node);
    std::fs::rename(data.join("pds"), data.with_extension("aside")).expect("moved");
}

#[test]
fn forgetting_on_one_member_loses_nothing_and_a_second_restore_still_raises_the_numbers() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    replicated(&lab, 1);
    let entry = node(&lab, 1);
    let account = create(&entry, &[]);
    account.write(&entry, "kept", "kept");
    let seq = newest(&entry);
    let backup = folder.path().join("backup");
    highwater(["backup", lab.url(1), text(&backup)]).ok();

    stop_without_pds(&lab, 2);
    highwater(["pds", "forget", "--yes", "--data", text(&lab.data(2))]).ok();
    lab.act("start", 2);
    lab.healthy();
    assert_eq!((account.note(&entry, "kept").as_deref(), newest(&entry)), (Some("kept"), seq));

    // Node 3 is down during the first restore, so its own files do not know that restore's sequence numbers.
    std::fs::remove_dir_all(lab.data(2).with_extension("aside")).expect("removed");
    let mut highest = seq;
    for (id, min_seq) in [(3, "1"), (2, "90000000000000")] {
        stop_without_pds(&lab, id);
        let data = lab.data(id);
        highwater(["pds", "restore", text(&backup.join("pds")), "--data", text(&data), "--min-seq", min_seq]).ok();
    }
    for id in [2, 3] {
        lab.act("start", id);
        let status = || highwater(["pds", "status", "--json", "--url", lab.url(id)]);
        let latest = || Some(status()).filter(|ran| ran.status == 0)?.json()["stream"]["newest"].as_u64();
        highest = wait_for("higher numbers", || latest().filter(|seq| *seq > highest.max(90_000_000_000_000)));
    }
}

#[test]
fn cluster_status_shows_when_no_node_can_open_the_pds() {
    let folder = folder();
    let password = folder.path().join("password");
    std::fs::write(&password, "a long admin password").expect("written");
    let lab = Lab::with(folder.path(), &[], &["--pds-admin-password-file", text(&password)]);
    let leader = replicated(&lab, 1);
    let survivor = leader % 3 + 1;
    let has_failed = || lab.run(survivor, &["cluster", "status", "--json"]).json()["pds_failed"] == true;

    std::fs::remove_file(&password).expect("removed");
    lab.act("kill", leader);
    wait_for("the failure", || has_failed().then_some(()));
    // The report is absent while the leadership changes.
    wait_for("its report", || {
        lab.run(survivor, &["cluster", "status"]).ok().contains("cannot open the PDS").then_some(())
    });

    std::fs::write(&password, "a long admin password").expect("written");
    wait_for("the recovery", || (!has_failed()).then_some(()));
}

#[test]
fn erasure_removes_the_index_file_of_a_former_leader_too() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let first = replicated(&lab, 1);
    let entry = node(&lab, first % 3 + 1);
    let account = create(&entry, &[]);
    account.write(&entry, "large", &"x".repeat(300_000));
    let holders = || Vec::from_iter((1..=3).filter(|id| lab.data(*id).join("pds/indexes/1").exists()));
    let former = wait_for("an index file", || holders().pop());
    lab.act("kill", former);
    wait_for("the next leader's file", || (holders().len() > 1).then_some(()));
    operate(&node(&lab, former % 3 + 1), &["account", "erase", &account.handle, "--yes"]);
    lab.act("start", former);
    wait_for("their removal", || holders().is_empty().then_some(()));
}
