//! Tests that status names what is wrong and nothing else, and the repairs that it leads to.

use crate::cluster::{get, send};
use crate::cold::{self, part, read_at};
use crate::fixture::{Server, folder, highwater, highwater_with, text, wait_for};
use crate::lab::Lab;
use crate::operations::{cluster, join, peer, server, url};
use highwater_node::problems::kind;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

fn details(base: &str) -> Vec<Value> {
    let mut problems: Value = serde_json::from_str(&get(&format!("{base}/v1/admin/problems"))).expect("JSON");
    serde_json::from_value(problems["details"].take()).expect("a list")
}

#[track_caller]
fn wait_for_problem(base: &str, code: &str) -> Value {
    wait_for(code, || details(base).into_iter().find(|problem| problem["code"] == code))
}

fn offloading(archive: &Path) -> Vec<String> {
    fs::create_dir_all(archive).expect("a folder");
    let store = format!("file://{}", text(archive));
    ["--groups", "1", "--object-store", &store, "--object-store-local-bytes", "0"].map(String::from).into()
}

/// Writes a stream that fills more than one data file, and waits until the first is offloaded.
fn offload_a_file(server: &Server) {
    highwater(["stream", "create", &server.url("films")]).ok();
    for number in 0..4 {
        highwater_with(["stream", "append", &server.url("films")], &part(number)).ok();
    }
    wait_for("a file to move", || (cold::status(server)["moved_files"].as_u64()? > 0).then_some(()));
}

fn objects(archive: &Path, server: &Server) -> Vec<PathBuf> {
    let folder = archive.join(cold::status(server)["life"].as_str().expect("a name")).join("g0");
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("an entry").path()).collect()
}

#[test]
#[first_tier(StatusAndManualMatch)]
fn every_kind_of_problem_has_an_alert_and_advice() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let [page, rules] = ["docs/reference/problems.md", "packaging/monitoring/alerts.yml"]
        .map(|path| fs::read_to_string(root.join(path)).expect("the file exists"));
    for kind in kind::ALL {
        let section = page.split("\n## ").find(|section| section.contains(&format!("\n### `{}`\n", kind.code)));
        let heading = section.and_then(|section| section.lines().next()).map(str::to_lowercase);
        assert_eq!(heading.as_deref(), Some(kind.severity.name()), "the section of {}", kind.code);
        assert!(rules.contains(&format!("{{code=\"{}\"}}", kind.code)), "{} has no alert", kind.code);
    }
    assert_eq!([page.matches("\n### `").count(), rules.matches("{code=").count()], [kind::ALL.len(); 2]);
}

#[test]
#[first_tier(StatusAndManualMatch)]
fn status_metrics_and_log_show_one_list_for_all_accounts() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let run = |words: &str| lab.run(1, &Vec::from_iter(words.split(' '))).ok();
    run("plan create p");
    run("account create team --plan p --bucket team");
    run("spool create solo --replicas 1 --sync 0 --account team");
    run("queue create invoices --spool solo --account team");
    lab.healthy();
    wait_for("no fault", || (lab.run(1, &["status"]).status == 0).then_some(()));
    let status = lab.run(1, &["cluster", "status", "--json"]).json();
    assert_eq!(status["problems"][0]["code"], "single_copy");
    let nodes = status["nodes"].as_array().expect("a list");
    let holders = Vec::from_iter(nodes.iter().filter(|node| node["if_lost"] != json!([])));
    let [holder] = holders[..] else { panic!("{nodes:?}") };
    assert_eq!(holder["if_lost"][0]["effect"], "data_lost");

    let holder = holder["id"].as_u64().expect("an ID");
    let other = holder % 3 + 1;
    lab.act("kill", holder);
    let problem = wait_for_problem(lab.url(other), "spool_unavailable");
    assert_eq!(problem["scope"], "spool solo of account team");
    assert_eq!(problem["command"], "highwater spool show solo --account team");
    let log = || fs::read_to_string(lab.data(other).with_extension("log")).expect("a log");
    wait_for("the log line", || {
        log().lines().any(|line| line.contains("problem_began") && line.contains("solo")).then_some(())
    });
    for command in [&["status", "--json"][..], &["cluster", "status", "--json"]] {
        let printed: Value = serde_json::from_slice(&lab.run(other, command).stdout).expect("JSON");
        let listed = printed.get("details").unwrap_or(&printed["problems"]).as_array().expect("a list");
        assert!(listed.contains(&problem), "{printed}");
    }
    let metrics = get(&format!("{}/metrics", lab.url(other)));
    assert!(metrics.contains("highwater_problems{code=\"spool_unavailable\",severity=\"outage\"} 1"), "{metrics}");
    lab.act("start", holder);
    wait_for("the end in the log", || {
        log().lines().any(|line| line.contains("problem_ended") && line.contains("solo")).then_some(())
    });
}

#[test]
fn replaced_node_stays_out_and_says_why() {
    let folder = folder();
    let mut first = server(folder.path(), "1");
    first.options = vec!["--groups".into(), "1".into()];
    first.restart();
    cluster(&first, &["init", "--peer-address", &peer()]);
    let _second = join(&first, server(folder.path(), "2"), &[]);
    let old = join(&first, server(folder.path(), "3"), &[]);
    let mut drained = join(&first, server(folder.path(), "4"), &[]);
    cluster(&first, &["status", "--wait", "30"]);
    drained.kill();
    cluster(&first, &["drain", "4"]);

    old.pause();
    let (mut new, address) = (server(folder.path(), "new"), peer());
    wait_for("node 3 to be down", || (cluster(&first, &["status"])["nodes"][2]["up"] == false).then_some(()));
    cluster(&first, &["replace", "3", "--peer-address", &address, "--data", text(&new.data)]);
    old.resume();
    drained.launch();
    for (server, cause) in [(&old, "was replaced"), (&drained, "was removed")] {
        wait_for(cause, || {
            let status = highwater(["status", &url(server)]);
            (status.status == 5 && String::from_utf8_lossy(&status.stdout).contains(cause)).then_some(())
        });
        assert_eq!(send("GET", &format!("{}/readyz", url(server)), "", "").status(), 503);
    }
    new.restart();
    assert_eq!(cluster(&first, &["status", "--wait", "30"])["nodes"][2]["peer_address"], address);
}

#[test]
fn five_replicas_survive_two_failures() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "5"], &[]);
    lab.run(1, &["queue", "create", "jobs"]).ok();
    for (node, zone) in ["a", "b", "c", "c", "c"].into_iter().enumerate() {
        lab.run(1, &["cluster", "set-zone", &(node + 1).to_string(), zone]).ok();
    }
    lab.healthy();
    assert_eq!(details(lab.url(1)), Vec::<Value>::new(), "three replicas survive the loss of any zone");

    lab.run(1, &["cluster", "set-replicas", "4"]).fails(2, &["3 or 5"]);
    lab.run(1, &["cluster", "set-replicas", "5"]).ok();
    lab.healthy();
    assert_eq!(wait_for_problem(lab.url(1), "zone_risk")["scope"], "zone c");
    lab.act("kill", 1);
    lab.act("kill", 2);
    wait_for("a send", || (lab.run(3, &["queue", "send", "jobs", "m"]).status == 0).then_some(()));
    for number in 0..8 {
        let stream = lab.stream(3, &format!("a/{number}"));
        wait_for("a write", || send("PUT", &stream, "", "").status().is_success().then_some(()));
    }

    lab.act("kill", 4);
    wait_for_problem(lab.url(3), "no_majority");
    let backup = folder.path().join("backup");
    highwater(["backup", lab.url(3), text(&backup), "--except-damaged"]).fails(5, &["Start a majority"]);
}

/// Opening a FIFO blocks as a hung network mount does, without an error.
#[test]
fn object_store_that_hangs_is_a_problem() {
    let folder = folder();
    let archive = folder.path().join("archive");
    let mut server = Server::new(folder.path());
    server.options = offloading(&archive);
    server.restart();
    let fifo = archive.join("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().expect("mkfifo runs").success());
    fs::rename(fifo, archive.join("highwater-cluster")).expect("renamed");
    let problem = wait_for_problem(&url(&server), "offload_failing");
    assert!(problem["message"].as_str().expect("text").contains("does not respond"), "{problem}");
}

#[test]
fn new_replica_is_offloaded_as_it_arrives_and_a_lost_object_is_repaired() {
    let folder = folder();
    let archive = folder.path().join("archive");
    let member = |name| {
        let mut server = server(folder.path(), name);
        server.options = offloading(&archive);
        server
    };
    let mut first = member("1");
    first.restart();
    offload_a_file(&first);
    cluster(&first, &["init", "--peer-address", &peer()]);
    let others = ["2", "3"].map(|name| join(&first, member(name), &[]));
    cluster(&first, &["status", "--wait", "60"]);
    for other in &others {
        // The offloader counts the files that it moves from a running replica.
        assert_eq!((objects(&archive, other).len(), &cold::status(other)["moved_files"]), (1, &json!(0)));
    }

    for object in objects(&archive, &first) {
        fs::remove_file(object).expect("removed");
    }
    let is_repaired = || read_at(&first, 0).0 == 200 && !objects(&archive, &first).is_empty();
    wait_for("the repair", || is_repaired().then_some(()));
    cluster(&first, &["status", "--wait", "60"]);

    let away = folder.path().join("away");
    fs::rename(&archive, &away).expect("renamed");
    wait_for("every node's failure", || {
        (details(&url(&first)).iter().filter(|problem| problem["code"] == "offload_failing").count() == 3).then_some(())
    });
    assert_eq!(read_at(&first, 0).0, 503);
    wait_for_problem(&url(&others[0]), "object_store_unreadable");
}

#[test]
fn backup_saves_the_rest_of_a_group_that_lost_an_object_and_deleting_frees_space() {
    let folder = folder();
    let archive = folder.path().join("archive");
    let mut server = Server::new(folder.path());
    server.options = offloading(&archive);
    server.restart();
    offload_a_file(&server);
    assert_eq!(send("PUT", &server.url("notes"), "", "kept").status(), 201);
    for object in objects(&archive, &server) {
        fs::remove_file(object).expect("removed");
    }
    let (whole, partial) = (folder.path().join("whole"), folder.path().join("partial"));
    highwater(["backup", &url(&server), text(&whole)]).fails(1, &["--except-damaged"]);
    highwater(["backup", &url(&server), text(&partial), "--except-damaged"])
        .fails(6, &["omits damaged data", "stream films"]);

    highwater(["stream", "delete", &server.url("films"), "--yes"]).ok();
    let stored = || highwater(["status", &url(&server), "--json"]).stdout;
    let stored_bytes = || serde_json::from_slice::<Value>(&stored()).ok()?["store_bytes"].as_u64();
    wait_for("the space", || stored_bytes().filter(|bytes| *bytes < 1 << 20));

    let mut restored = Server::new(folder.path());
    restored.data = folder.path().join("restored");
    highwater(["restore", text(&partial), "--data", text(&restored.data)]).fails(6, &["stream films: offsets 0 to"]);
    restored.restart();
    assert_eq!(get(&restored.url("notes")), "kept");
    assert_eq!([0, 90 << 20].map(|offset| read_at(&restored, offset).0), [500, 200]);
}
