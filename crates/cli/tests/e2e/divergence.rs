//! Tests that acknowledged data which only one node still holds is served again or kept for export.
//!
//! A node keeps a replica that has diverged from the cluster in its `divergent/` directory, where `export-lost` reads
//! it.

use crate::cluster::{corrupt, get, recover, send};
use crate::fixture::{Server, copy_folder, disk_folder, highwater, highwater_with, text, wait_for};
use crate::lab::Lab;
use std::fs;
use std::path::{Path, PathBuf};

fn append(lab: &Lab, node: u64, body: &str) {
    let url = lab.stream(node, "a/s");
    wait_for("the stream", || send("PUT", &url, "", "").status().is_success().then_some(()));
    highwater_with(["stream", "append", &url], body.as_bytes()).ok();
}

/// The replica in `divergent/` whose name begins with `prefix`.
fn divergent_replica(data: &Path, prefix: &str) -> Option<PathBuf> {
    let mut entries = fs::read_dir(data.join("divergent")).ok()?.map_while(Result::ok);
    entries.find(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(|entry| entry.path())
}

#[test]
fn writes_lost_to_a_rollback_are_reported_and_can_be_exported() {
    let folder = disk_folder();
    let (lab, snapshot) = (Lab::with(folder.path(), &[], &["--groups", "1"]), folder.path().join("snapshot"));
    append(&lab, 1, "old");
    lab.act("stop", 3);
    lab.act("pause", 2);
    copy_folder(&lab.data(2), &snapshot);
    lab.act("resume", 2);
    (0..3).for_each(|_| append(&lab, 1, " lost"));
    (1..=2).for_each(|node| lab.act("kill", node));
    copy_folder(&snapshot, &lab.data(2));
    (2..=3).for_each(|node| lab.act("start", node));
    append(&lab, 2, " new");
    lab.act("start", 1);

    wait_for("the report", || {
        (lab.run(3, &["status"]).status == 5 && divergent_replica(&lab.data(1), "g0-").is_some()).then_some(())
    });
    lab.healthy();
    assert_eq!(get(&lab.stream(1, "a/s")), "old new");
    wait_for("the count", || get(&format!("{}/metrics", lab.url(3))).contains("divergent_copies 1\n").then_some(()));
    // While leadership moves back to node 1, the first problem may be a group without a leader.
    let status = wait_for("the warning", || Some(lab.run(3, &["status"])).filter(|ran| ran.stderr.contains("node 1")));
    status.fails(5, &["node 1", "divergent/"]);
    assert!(fs::read_to_string(lab.data(1).with_extension("log")).expect("a log").contains("replica_diverged"));

    let (copy, mut export) = (divergent_replica(&lab.data(1), "g0-").expect("kept"), Server::new(folder.path()));
    highwater(["cluster", "export-lost", text(&lab.data(1)), "--to", text(&export.data)])
        .fails(1, &["not a kept group"]);
    highwater(["cluster", "export-lost", text(&copy), "--to", text(&export.data)]).ok();
    export.restart();
    assert_eq!(get(&export.url("a/s")), "old lost lost lost");
    fs::remove_dir_all(copy).expect("removable");
    wait_for("a healthy status", || (lab.run(3, &["status"]).status == 0).then_some(()));
}

#[test]
fn diverged_group_without_streams_is_not_kept() {
    let folder = disk_folder();
    let (lab, snapshot) = (Lab::with(folder.path(), &[], &["--groups", "1"]), folder.path().join("snapshot"));
    let create_and_delete = |node, path: &str| {
        let url = lab.stream(node, path);
        wait_for("the stream", || send("PUT", &url, "", "").status().is_success().then_some(()));
        wait_for("its deletion", || (send("DELETE", &url, "", "").status() == 404).then_some(()));
    };
    lab.act("stop", 3);
    create_and_delete(1, "a/first");
    lab.act("pause", 2);
    copy_folder(&lab.data(2), &snapshot);
    lab.act("resume", 2);
    (0..3).for_each(|_| create_and_delete(1, "a/lost"));
    (1..=2).for_each(|node| lab.act("kill", node));
    copy_folder(&snapshot, &lab.data(2));
    (2..=3).for_each(|node| lab.act("start", node));
    create_and_delete(2, "a/new");
    lab.act("start", 1);

    let log = lab.data(1).with_extension("log");
    wait_for("the divergence", || fs::read_to_string(&log).expect("a log").contains("divergent/g0-").then_some(()));
    lab.healthy();
    assert_eq!(divergent_replica(&lab.data(1), "g0-"), None);
}

#[test]
#[first_tier(SendsAreDurable)]
fn older_disk_under_a_spools_primary_loses_no_send() {
    let folder = disk_folder();
    let (lab, snapshot) = (Lab::with(folder.path(), &[], &["--groups", "1"]), folder.path().join("snapshot"));
    lab.run(1, &["spool", "create", "three", "--replicas", "3", "--sync", "1"]).ok();
    lab.run(1, &["queue", "create", "jobs", "--spool", "three"]).ok();
    let caught_up_primary = || {
        lab.healthy();
        wait_for("three equal copies", || {
            let spool = lab.run(1, &["spool", "show", "three", "--json"]).json();
            let equal = spool["copies"].as_array()?.iter().filter(|copy| copy["state"] == "active" && copy["lag"] == 0);
            spool["primary"].as_u64().filter(|_| equal.count() == 3)
        })
    };
    // A slow copy can pause the primary for long enough to depose it.
    let primary = wait_for("a snapshot of the primary", || {
        let primary = caught_up_primary();
        drop(fs::remove_dir_all(&snapshot));
        lab.act("pause", primary);
        copy_folder(&lab.data(primary), &snapshot);
        lab.act("resume", primary);
        (caught_up_primary() == primary).then_some(primary)
    });
    let mut bodies = Vec::from_iter((0..20).map(|number| format!("job {number}")));
    for body in &bodies {
        lab.run(primary, &["queue", "send", "jobs", body]).ok();
    }
    caught_up_primary();

    // The primary stops last and starts first, so that the others elect no successor without it.
    let nodes = [primary, primary % 3 + 1, (primary + 1) % 3 + 1];
    nodes.iter().rev().for_each(|node| lab.act("kill", *node));
    copy_folder(&snapshot, &lab.data(primary));
    nodes.iter().for_each(|node| lab.act("start", *node));
    caught_up_primary();
    lab.run(primary, &["queue", "send", "jobs", "later"]).ok();
    bodies.push("later".to_owned());

    let page = get(&format!("{}/v1/queues/jobs/messages?limit=100", lab.url(primary)));
    let page: serde_json::Value = serde_json::from_str(&page).expect("JSON");
    let messages = page["messages"].as_array().expect("a page of messages");
    assert_eq!(Vec::from_iter(messages.iter().filter_map(|message| message["body"].as_str())), bodies);
}

#[test]
fn loss_that_only_a_late_copy_reveals_is_recorded_in_the_spools_history() {
    let folder = disk_folder();
    let (lab, snapshot) = (Lab::with(folder.path(), &[], &["--groups", "1"]), folder.path().join("snapshot"));
    lab.run(1, &["spool", "create", "three", "--replicas", "3", "--sync", "1"]).ok();
    lab.run(1, &["queue", "create", "jobs", "--spool", "three"]).ok();
    lab.healthy();
    lab.act("stop", 3);
    let send_job =
        |node| wait_for("a send", || (lab.run(node, &["queue", "send", "jobs", "job"]).status == 0).then_some(()));
    send_job(1);
    lab.act("pause", 2);
    copy_folder(&lab.data(2), &snapshot);
    lab.act("resume", 2);
    // Each write stores that the one before it is committed.
    (0..10).for_each(|_| send_job(1));
    (1..=2).for_each(|node| lab.act("kill", node));
    copy_folder(&snapshot, &lab.data(2));
    (2..=3).for_each(|node| lab.act("start", node));
    send_job(2);
    let shows_loss = || get(&format!("{}/v1/spools/three", lab.url(3))).contains(r#""possibleLoss":true"#);
    assert!(!shows_loss(), "no running node can know of the loss");

    lab.act("start", 1);
    wait_for("the kept copy", || divergent_replica(&lab.data(1), "s"));
    wait_for("the corrected history", || shows_loss().then_some(()));
}

#[test]
fn a_backup_and_a_recovery_pass_over_a_corrupt_replica() {
    let folder = disk_folder();
    let lab = Lab::with(folder.path(), &[], &["--groups", "1", "--scrub-bytes-per-second", "0"]);
    let backup = |name: &str| highwater(["backup", lab.url(1), text(&folder.path().join(name))]);
    let corrupt_store = |node| assert!(corrupt(&lab.data(node).join("store"), b"precious") > 0);
    append(&lab, 1, "precious");
    // A backup moves the leader's bytes into a data file.
    backup("first").ok();
    let leader = lab.leader("a/s");
    corrupt_store(leader);
    let second = backup("second");
    second.ok();
    assert!(second.stderr.contains("from other replicas"));
    lab.healthy();

    let other = leader % 3 + 1;
    lab.act("stop", other);
    append(&lab, leader, " tail");
    let (data, from) = (lab.data(leader), lab.data(other));
    lab.act("kill", leader);
    corrupt_store(leader);
    drop(lab);
    let recovered = recover(&data, &["--from", text(&from)]);
    assert_eq!(get(&recovered.url("a/s")), "precious");
    assert!(corrupt(&divergent_replica(&data, "g0-").expect("the divergent replica should be kept"), b" tail") > 0);
}

#[test]
fn the_only_copy_of_a_spool_on_a_restored_member_is_kept_for_export() {
    let folder = disk_folder();
    let lab = Lab::with(folder.path(), &[], &["--groups", "1"]);
    lab.run(1, &["spool", "create", "one", "--replicas", "1", "--sync", "0"]).ok();
    lab.run(1, &["queue", "create", "jobs", "--spool", "one"]).ok();
    lab.run(1, &["queue", "send", "jobs", "precious"]).ok();
    let node = lab.run(1, &["spool", "show", "one", "--json"]).json()["primary"].as_u64().expect("a primary");
    lab.act("kill", node);
    highwater(["mark-restored", "--data", text(&lab.data(node))]).ok();
    lab.act("start", node);
    wait_for("the election", || {
        (lab.run(node, &["spool", "promote", "one", "--accept-loss"]).status == 0).then_some(())
    });
    lab.healthy();
    let copy = divergent_replica(&lab.data(node), "s").expect("the copy is kept");
    assert!(highwater(["spool", "export-lost", text(&copy)]).ok().contains("precious"));
}
