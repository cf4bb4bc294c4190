//! Tests administrative changes to a cluster: addresses, new nodes, zones, API keys and the cluster secret.

use crate::cluster::{get, recover, send};
use crate::fixture::{Server, copy_folder, folder, free_port, highwater, highwater_with, text, wait_for};
use crate::lab::Lab;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

pub fn peer() -> String {
    format!("127.0.0.1:{}", free_port())
}

pub fn url(server: &Server) -> String {
    format!("http://127.0.0.1:{}", server.port)
}

/// Runs `highwater cluster` against a server, and returns the JSON that it prints.
#[track_caller]
pub fn cluster(server: &Server, arguments: &[&str]) -> Value {
    highwater([&["cluster"], arguments, &["--json", "--url", &url(server)]].concat()).json()
}

/// A server in its own folder that is not started yet.
pub fn server(folder: &Path, name: &str) -> Server {
    std::fs::create_dir(folder.join(name)).expect("a folder");
    Server::new(&folder.join(name))
}

pub fn join(first: &Server, mut new: Server, flags: &[&str]) -> Server {
    cluster(first, &[&["join", "--peer-address", &peer(), "--data", text(&new.data)], flags].concat());
    new.restart();
    new
}

#[test]
fn addresses_change_and_the_data_stays() {
    let folder = folder();
    let (mut first, listen) = (server(folder.path(), "1"), peer());
    first.restart();
    assert_eq!(send("PUT", &first.url("a/s"), "", "kept").status(), 201);
    cluster(&first, &["init", "--peer-address", &peer(), "--peer-listen", &peer(), "--zone", "typo"]);
    wait_for("the protocol", || (cluster(&first, &["status"])["protocol"] == 10).then_some(()));
    cluster(
        &first,
        &["init", "--peer-address", &listen, "--advertise-url", &format!("http://localhost:{}", first.port)],
    );
    let corrected = &cluster(&first, &["status"])["nodes"][0];
    assert_eq!(corrected["peer_address"], listen);
    assert_eq!(corrected["zone"], Value::Null);
    assert_eq!(corrected["url"], format!("http://localhost:{}", first.port));
    let mut second = join(&first, server(folder.path(), "2"), &[]);
    cluster(&first, &["status", "--wait", "30"]);

    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("bound").to_string();
    highwater(["cluster", "set-address", "--peer-address", &taken, "--url", &url(&second)])
        .fails(1, &["cannot listen"]);
    highwater(["cluster", "set-address", "--peer-address", &listen, "--url", &url(&second)])
        .fails(1, &["node 1 already"]);
    highwater(["cluster", "set-address", "--peer-address", &peer(), "--peer-listen", &peer(), "--url", &url(&second)])
        .fails(1, &["cannot connect", "Nothing was changed"]);
    cluster(&first, &["status", "--wait", "30"]);
    let moved = peer();
    cluster(&second, &["set-address", "--peer-address", &moved]);
    wait_for("the new address", || (cluster(&first, &["status"])["nodes"][1]["peer_address"] == moved).then_some(()));

    // Every node moves at once, so none finds another at its old address.
    let (one, two) = (peer(), peer());
    let offline = |server: &Server, own: &str, other: &str| {
        highwater(["cluster", "set-address", "--data", text(&server.data), "--peer-address", own, "--peer", other])
    };
    offline(&first, &one, &format!("2={two}")).fails(5, &["in use"]);
    first.kill();
    second.kill();
    offline(&first, &one, &format!("7={two}")).fails(1, &["not a member"]);
    offline(&first, &two, &format!("2={two}")).fails(1, &["node 2 already"]);
    offline(&first, &one, &format!("2={two}")).ok();
    offline(&second, &two, &format!("1={one}")).ok();
    first.launch();
    second.restart();
    assert_eq!(cluster(&second, &["status", "--wait", "30"])["nodes"][0]["peer_address"], one);
    assert_eq!(get(&second.url("a/s")), "kept");
}

#[test]
fn copy_of_a_joined_member_does_not_displace_it_or_share_its_objects() {
    let folder = folder();
    let [mut first, mut second, mut copy] = ["1", "2", "copy"].map(|name| server(folder.path(), name));
    let objects = folder.path().join("objects");
    std::fs::create_dir(&objects).expect("a folder");
    for server in [&mut first, &mut second, &mut copy] {
        server.options = vec!["--groups=1".to_owned(), format!("--object-store=file://{}", text(&objects))];
    }
    first.restart();
    cluster(&first, &["init", "--peer-address", &peer()]);
    let mut second = join(&first, second, &[]);
    let status = cluster(&first, &["status", "--wait", "30"]);
    let address = status["nodes"][1]["peer_address"].as_str().expect("an address");
    second.terminate();
    copy_folder(&second.data, &copy.data);
    highwater(["mark-restored", "--moved", "--data", text(&copy.data)]).ok();

    // It starts first, with the member's address, which does not lead to it.
    let data = text(&copy.data).to_owned();
    highwater(["cluster", "set-address", "--data", &data, "--peer-address", address, "--peer-listen", &peer()]).ok();
    copy.launch();
    wait_for("the copy", || ureq::get(format!("{}/healthz", url(&copy))).call().ok());
    second.restart();
    let object_store = |server: &Server| {
        let status: Value = serde_json::from_str(&get(&format!("{}/v1/admin/status", url(server)))).ok()?;
        Some(status["node"]["object_store"].clone()).filter(|store| store["erasures_held"].is_boolean())
    };
    wait_for("the verdict", || get(&format!("{}/readyz", url(&copy))).contains("a copy of node 2").then_some(()));
    wait_for("held deletions", || object_store(&copy).filter(|store| store["erasures_held"] == true));
    let status = cluster(&first, &["status", "--wait", "30"]);
    assert!(status["problems"].to_string().contains("identity_conflict"), "{status}");

    copy.kill();
    highwater(["cluster", "set-address", "--data", &data, "--peer-address", &peer()]).ok();
    copy.launch();
    wait_for("the copy", || ureq::get(format!("{}/healthz", url(&copy))).call().ok());
    let [original, copied] = [&second, &copy].map(|server| wait_for("the status", || object_store(server)));
    assert_ne!(original["life"], copied["life"]);
}

/// The copy has the original's address, as in an isolated network, so only the object store can tell it.
#[test]
fn copy_that_cannot_reach_the_original_deletes_none_of_its_objects() {
    let folder = folder();
    let [mut original, mut copy] = ["1", "copy"].map(|name| server(folder.path(), name));
    let objects = folder.path().join("objects");
    std::fs::create_dir(&objects).expect("a folder");
    for server in [&mut original, &mut copy] {
        server.options = vec!["--groups=1".to_owned(), format!("--object-store=file://{}", text(&objects))];
    }
    original.restart();
    let address = peer();
    cluster(&original, &["init", "--peer-address", &address]);
    let life = crate::cold::status(&original)["life"].clone();
    let claim = objects.join(life.as_str().expect("a prefix").replace("life", "holder"));
    wait_for("the claim", || claim.exists().then_some(()));
    original.pause();
    copy_folder(&original.data, &copy.data);
    original.resume();
    let data = text(&copy.data);
    highwater(["mark-restored", "--moved", "--data", data]).ok();
    highwater(["cluster", "set-address", "--data", data, "--peer-address", &address, "--peer-listen", &peer()]).ok();

    copy.restart();
    wait_for("held deletions", || (crate::cold::status(&copy)["erasures_held"] == true).then_some(()));
    assert_eq!(crate::cold::status(&original)["erasures_held"], false);
    copy.terminate();
    copy.restart();
    assert_ne!(crate::cold::status(&copy)["life"], life);
}

/// The command goes to another node's advertised URL, which in a copy is the original's.
#[test]
fn drain_in_a_copy_leaves_the_original_alone() {
    let folder = folder();
    let [mut first, mut second, mut one, mut two] = ["1", "2", "one", "two"].map(|name| server(folder.path(), name));
    for server in [&mut first, &mut second, &mut one, &mut two] {
        server.options = vec!["--groups=1".to_owned()];
    }
    first.restart();
    cluster(&first, &["init", "--peer-address", &peer(), "--advertise-url", &url(&first)]);
    let second = join(&first, second, &[]);
    cluster(&first, &["status", "--wait", "30"]);
    let addresses = [peer(), peer()];
    for (index, (original, copy)) in [(&first, &mut one), (&second, &mut two)].into_iter().enumerate() {
        original.pause();
        copy_folder(&original.data, &copy.data);
        original.resume();
        let (data, other) = (text(&copy.data), format!("{}={}", 2 - index, addresses[1 - index]));
        highwater(["mark-restored", "--moved", "--data", data]).ok();
        highwater(["cluster", "set-address", "--data", data, "--peer-address", &addresses[index], "--peer", &other])
            .ok();
        copy.launch();
    }
    wait_for("the copy", || ureq::get(format!("{}/readyz", url(&two))).call().ok());
    let address_of_first = || cluster(&two, &["status", "--wait", "30"])["nodes"][0]["peer_address"].clone();
    wait_for("its addresses", || (address_of_first() == addresses[0]).then_some(()));

    highwater(["cluster", "drain", "2", "--force", "--url", &url(&two)]).fails(2, &["this is node 2 itself"]);
    assert_eq!(cluster(&first, &["status", "--wait", "30"])["nodes"][1]["state"], "active");
}

#[test]
fn the_default_spool_grows_with_the_cluster_while_sends_continue() {
    let folder = folder();
    let mut first = server(folder.path(), "1");
    first.restart();
    let base = url(&first);
    let run = |arguments: &[&str]| highwater([arguments, &["--url", &base]].concat());
    let numbers = |spool: &str| {
        let shown = run(&["spool", "show", spool, "--json"]).json();
        json!([shown["numReplicas"], shown["numSync"], shown["growing"]])
    };
    run(&["queue", "create", "jobs"]).ok();
    run(&["spool", "create", "own", "--replicas", "1", "--sync", "0"]).ok();

    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let messages = format!("{base}/v1/queues/jobs/messages");
    let sender = std::thread::spawn(move || {
        let mut sent = 0;
        while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
            assert_eq!(send("POST", &messages, "", r#"{"body":"job"}"#).status(), 201, "send {sent}");
            sent += 1;
        }
        sent
    });
    cluster(&first, &["init", "--peer-address", &peer()]);
    let mut joined = ["2", "3"].map(|name| server(folder.path(), name));
    for new in &joined {
        cluster(&first, &["join", "--peer-address", &peer(), "--data", text(&new.data)]);
    }
    assert_eq!(numbers("default"), json!([1, 0, true]));
    assert!(run(&["cluster", "status"]).ok().contains("spool default is short of copies"));
    for new in &mut joined {
        new.restart();
    }
    cluster(&first, &["status", "--wait", "40"]);
    assert_eq!(numbers("default"), json!([3, 1, false]));
    assert_eq!(numbers("own"), json!([1, 0, false]));
    drop(stop);
    let sent = sender.join().expect("no send fails");

    first.kill();
    let survivor = url(&joined[0]);
    let stats = wait_for("a new primary", || {
        serde_json::from_str::<Value>(&get(&format!("{survivor}/v1/queues/jobs/stats"))).ok()?["ready"].as_u64()
    });
    assert_eq!(stats, sent);
    assert!(!get(&format!("{survivor}/v1/spools/default")).contains(r#""possibleLoss":true"#));
}

#[test]
fn a_key_created_on_a_stopped_member_works_everywhere() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &[], &["--groups", "1"]);
    lab.run(1, &["key", "create", "--scopes", "admin"]).ok();
    let create = || highwater(["key", "create", "--scopes", "admin", "--data", text(&lab.data(2))]);
    create().fails(5, &["in use"]);
    lab.act("kill", 2);
    let key = create().ok();
    lab.act("start", 2);
    let status = |key: &str| send("GET", &format!("{}/v1/keys", lab.url(3)), key, "").status();
    wait_for("the key", || (status(key.trim()) == 200).then_some(()));
    assert_eq!(status(""), 401);
}

#[test]
fn a_rotation_locks_out_a_replaced_node() {
    let folder = folder();
    let (lab, old) = (Lab::with(folder.path(), &[], &["--groups", "1"]), folder.path().join("old"));
    lab.act("kill", 3);
    wait_for("node 3 to be down", || lab.run(1, &["cluster", "status"]).ok().contains("3 is down").then_some(()));
    lab.run(1, &["cluster", "rotate-secret"]).fails(1, &["node 3 is down"]);
    copy_folder(&lab.data(3), &old);
    lab.act("wipe", 3);
    lab.act("start", 3);
    lab.healthy();
    lab.run(2, &["cluster", "rotate-secret"]).ok();
    lab.act("kill", 1);
    lab.act("start", 1);
    lab.healthy();
    highwater(["stream", "create", &lab.stream(3, "a/s")]).ok();

    lab.act("wipe", 3);
    copy_folder(&old, &lab.data(3));
    highwater(["mark-restored", "--moved", "--data", text(&lab.data(3))]).ok();
    lab.act("start", 3);
    let shown = wait_for("the rejection", || {
        Some(lab.run(1, &["cluster", "status"]).ok()).filter(|shown| shown.contains("wrong certificate"))
    });
    assert!(shown.contains("node 3 is down"), "{shown}");
}

#[test]
fn replicas_span_zones_and_move_to_a_spare_node() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "4"], &["--groups", "2"]);
    lab.run(1, &["cluster", "set-zone", "1", "no spaces"]).fails(1, &["zone's name"]);
    lab.run(1, &["cluster", "set-replace-after", "1s"]).fails(1, &["at least 5 s"]);
    for (node, zone) in [("1", "a"), ("2", "a"), ("3", "b"), ("4", "c")] {
        lab.run(1, &["cluster", "set-zone", node, zone]).ok();
    }
    lab.run(1, &["cluster", "set-replace-after", "5s"]).ok();
    let all_groups = |expected: &dyn Fn(&[Value]) -> bool| {
        let status = lab.run(1, &["cluster", "status", "--json"]).json();
        let groups = status["groups"].as_array()?.iter().chain([&status["control"]]);
        groups.filter_map(|group| group["voters"].as_array()).all(|voters| expected(voters)).then_some(())
    };
    wait_for("one voter in each zone", || all_groups(&|voters| voters.len() == 3 && voters[1..] == [3, 4]));
    highwater(["stream", "create", &lab.stream(1, "a/s")]).ok();
    highwater_with(["stream", "append", &lab.stream(1, "a/s")], b"kept").ok();

    lab.act("wipe", 4);
    wait_for("re-replication", || all_groups(&|voters| *voters == [1, 2, 3]));
    lab.act("kill", 3);
    assert_eq!(highwater(["stream", "read", &lab.stream(1, "a/s")]).ok(), "kept");
}

#[test]
fn a_recovered_node_confirms_queue_writes_until_it_has_peers_again() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &[], &["--groups", "1"]);
    lab.run(1, &["spool", "create", "orders", "--replicas", "3", "--sync", "1"]).ok();
    lab.run(1, &["queue", "create", "jobs", "--spool", "orders"]).ok();
    lab.run(1, &["cluster", "accept-single-copy"]).fails(1, &["several data nodes"]);
    lab.healthy();
    lab.act("kill", 1);
    let data = lab.data(1);
    drop(lab);

    let first = recover(&data, &[]);
    let sync = || highwater(["spool", "show", "orders", "--json", "--url", &url(&first)]).json()["numSync"].clone();
    assert_eq!(sync(), 1);
    assert_eq!(cluster(&first, &["accept-single-copy"])["spools"], 1);
    highwater(["queue", "send", "jobs", "confirmed", "--url", &url(&first)]).ok();
    cluster(&first, &["init", "--peer-address", &peer(), "--zone", "a"]);
    wait_for("the protocol", || (cluster(&first, &["status"])["protocol"] == 10).then_some(()));
    let _second = join(&first, server(folder.path(), "2"), &["--zone", "b"]);
    wait_for("numSync to return", || (sync() == 1).then_some(()));
    let nodes = cluster(&first, &["status"])["nodes"].clone();
    assert_eq!([&nodes[0]["zone"], &nodes[1]["zone"]], ["a", "b"]);
}
