//! Tests that single-node features work on a cluster, and the runbooks for lost disks.

use crate::fixture::{
    ProcessOutput, Server, copy_folder, folder, free_port, highwater, highwater_with, text, wait_for,
};
use crate::lab::Lab;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use ureq::http::{Request, Response};

pub fn send(method: &str, url: &str, key: &str, body: &str) -> Response<ureq::Body> {
    let config =
        ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(crate::fixture::WAIT_TIMEOUT));
    let mut request = Request::builder().method(method).uri(url).header("content-type", "text/plain");
    if !key.is_empty() {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    config.build().new_agent().run(request.body(body).expect("a request")).expect("a response")
}

pub fn get(url: &str) -> String {
    send("GET", url, "", "").body_mut().read_to_string().expect("a body")
}

/// One stream path in the bucket `a` for each of the test cluster's four Raft groups.
fn paths() -> [String; 4] {
    let in_group =
        |group| (0..99).map(|n| format!("a/{n}")).find(|path| highwater_node::api::route::group_of(path, 4).0 == group);
    [0, 1, 2, 3].map(|group| in_group(group).expect("a path"))
}

fn append_to_all(lab: &Lab, node: u64, body: &str) {
    for url in paths().map(|path| lab.stream(node, &path)) {
        wait_for("the stream", || send("PUT", &url, "", "").status().is_success().then_some(()));
        highwater_with(["stream", "append", &url], body.as_bytes()).ok();
    }
}

fn create_key(lab: &Lab, node: u64, flags: &[&str]) -> String {
    lab.run(node, &[&["key", "create", "--json"], flags].concat()).json()["key"].as_str().expect("a key").to_owned()
}

/// Recovers a stopped member as a single node, which shows what its own disk holds.
pub fn recover(data: &Path, flags: &[&str]) -> Server {
    highwater([&["cluster", "recover", "--accept-loss", "--data", text(data)], flags].concat()).ok();
    let mut server = Server::new(data);
    server.data = data.to_owned();
    server.restart();
    server
}

#[test]
#[first_tier(KeysAreRestricted)]
fn keys_and_quotas_hold_on_every_node() {
    let folder = folder();
    let mut lab = Lab::with(folder.path(), &["--nodes", "4", "--witnesses", "1"], &[]);
    append_to_all(&lab, 5, &"x".repeat(100));
    (1..=5).for_each(|node| wait_for("a healthy status", || (lab.run(node, &["status"]).status == 0).then_some(())));
    lab.key = Some(create_key(&lab, 2, &["--scopes", "admin"]));
    lab.run(3, &["plan", "create", "small", "--storage-bytes-max", "400"]).ok();
    lab.run(4, &["account", "create", "acme", "--plan", "small", "--bucket", "a"]).ok();
    let key = create_key(&lab, 1, &["--scopes", "read,append", "--account", "acme"]);
    let status = |method, node, key: &str, body| send(method, &lab.stream(node, &paths()[0]), key, body).status();
    for node in 1..=5 {
        assert_eq!([status("GET", node, "", ""), status("GET", node, &key, "")], [401, 200]);
        assert_eq!(send("POST", &format!("{}/v1/admin/nodes", lab.url(node)), &key, "{}").status(), 403);
        let listed = || lab.run(node, &["account", "list", "--json"]).ok();
        wait_for("the bytes of all groups", || listed().contains("\"stored_bytes\":400").then_some(()));
        assert_eq!(status("POST", node, &key, "x"), 402);
    }

    lab.run(1, &["plan", "set", "small", "--storage-bytes-max", "9000", "--append-bytes-per-second", "10"]).ok();
    let large = "x".repeat(5_000);
    assert_eq!(status("POST", 1, &key, &large), 204);
    for node in 2..=5 {
        // An empty body spends nothing, so only the other node's append can cause the 429.
        wait_for("the shared rate limit", || (status("POST", node, &key, "") == 429).then_some(()));
    }
    lab.run(5, &["key", "revoke", &key[3..15]]).ok();
    (1..=5).for_each(|node| assert_eq!(status("GET", node, &key, ""), 401));

    lab.run(2, &["cluster", "drain", "9"]).fails(3, &["NODE_NOT_FOUND"]);
    assert_eq!(lab.run(4, &["cluster", "drain", "4", "--json"]).json()["nodes"][3]["state"], "removed");
}

#[test]
fn live_readers_snapshots_expiry_and_backups_survive_a_leader_change() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let path = paths().into_iter().find(|path| lab.leader(path) == 1).expect("node 1 leads a group");
    let (url, snapshot) = (lab.stream(2, &path), format!("{}/snapshot/6", lab.stream(3, &path)));
    assert_eq!(send("PUT", &url, "", "before").status(), 201);
    let published = send("PUT", &snapshot, "", "state");
    let events = send("GET", &format!("{url}?offset=-1&live=sse"), "", "").into_body().into_reader();
    let mut lines = BufReader::new(events).lines().map(|line| line.expect("the connection stays open"));
    assert!(lines.any(|line| line.ends_with("before")));
    let expiring = Vec::from_iter((0..8).map(|n| lab.stream(2, &format!("ttl/{n}"))));
    for url in &expiring {
        highwater(["stream", "create", url, "--ttl", "1"]).ok();
    }

    lab.act("kill", 1);
    highwater_with(["stream", "append", &url], b"after").ok();
    assert!(lines.any(|line| line.ends_with("after")));
    assert_eq!(get(&snapshot), "state");
    let again = ureq::put(&snapshot).header("stream-snapshot-digest", &published.headers()["stream-snapshot-digest"]);
    let again = again.content_type("text/plain").send("state").expect("a duplicate succeeds");
    assert_eq!(again.headers()["highwater-durability"], "synced=2, of=3");
    for url in &expiring {
        wait_for("the stream to expire", || (send("HEAD", url, "", "").status() == 404).then_some(()));
    }

    // The PDS has an election of its own, which may end after those of the streams.
    let shown = wait_for("the end of the outage", || {
        Some(lab.run(2, &["cluster", "status"]).ok()).filter(|shown| !shown.contains("outage"))
    });
    assert!(
        ["node 1 is down", "NOT fully replicated", "cannot connect to node 1"].iter().all(|part| shown.contains(part)),
        "{shown}"
    );
    lab.run(2, &["cluster", "status", "--wait", "0"]).fails(5, &["node 1 is down"]);
    // A node omits the cluster metrics if its shard does not respond within half a second.
    let metrics = wait_for("the cluster's metrics", || {
        Some(get(&format!("{}/metrics", lab.url(2)))).filter(|metrics| metrics.contains("highwater_peer_up"))
    });
    assert!(metrics.contains("highwater_peer_up{node=\"1\"} 0\n"), "{metrics}");
    for name in
        metrics.split(' ').filter(|word| word.starts_with("highwater_cluster_") || word.starts_with("highwater_peer_"))
    {
        assert!(include_str!("../../../../docs/reference/cluster.md").contains(name), "{name} is not documented");
    }

    let (backup, mut single) = (folder.path().join("backup"), Server::new(folder.path()));
    highwater(["backup", "--data", text(&lab.data(1)), text(&backup)]).fails(2, &["cluster member"]);
    highwater(["key", "create", "--scopes", "read", "--data", text(&lab.data(1))]).fails(2, &["cluster member"]);
    highwater(["backup", lab.url(3), text(&backup)]).ok();
    highwater(["restore", text(&backup), "--data", text(&single.data)]).ok();
    single.restart();
    assert_eq!(send("POST", &single.url(&path), "", "!").headers()["highwater-durability"], "synced=1, of=1");
    assert_eq!(get(&single.url(&path)), "beforeafter!");
}

#[test]
#[first_tier(MinorityLossIsSafe)]
fn wiped_or_copied_member_needs_operator_confirmation() {
    let folder = folder();
    let (lab, copy) = (Lab::start(folder.path()), folder.path().join("copy"));
    let (data, status) = (lab.data(1), lab.run(1, &["cluster", "status", "--json"]).json());
    let serve = |id| ProcessOutput::of(Server::command(&data, free_port()).args(["--cluster-id", id]), b"");
    let (id, peer) = (status["cluster_id"].as_str().expect("an ID"), format!("127.0.0.1:{}", free_port()));
    lab.run(2, &["cluster", "join", "--peer-address", &peer, "--data", text(&data)]).fails(2, &["not empty"]);
    lab.run(2, &["cluster", "replace", "1", "--peer-address", &peer, "--data", text(&copy)]).fails(1, &["is running"]);
    append_to_all(&lab, 1, "old ");
    serve("other").fails(2, &["belongs to cluster", id]);

    lab.act("wipe", 1);
    serve(id).fails(2, &["holds no data", "cluster replace"]);
    lab.act("start", 1);
    lab.healthy();
    lab.run(1, &["pds", "account", "create"]).ok();

    lab.act("stop", 1);
    copy_folder(&data, &copy);
    fs::remove_dir_all(&data)
        .and_then(|()| fs::rename(&copy, &data))
        .expect("the copy should replace the data directory");
    append_to_all(&lab, 2, "new");
    serve(id).fails(1, &["is a copy", "mark-restored"]);
    assert!(highwater(["mark-restored", "--data", text(&data)]).ok().contains("rebuilt from the other nodes"));
    lab.act("start", 1);
    lab.healthy();
    lab.run(1, &["pds", "account", "create"]).ok();
    lab.act("kill", 1);
    let alone = recover(&data, &[]);
    paths().iter().for_each(|path| assert_eq!(get(&alone.url(path)), "old new"));
}

/// Flips a bit in each file below `directory` that contains `needle`. Returns how many there were.
pub fn corrupt(directory: &Path, needle: &[u8]) -> usize {
    let one = |path: &Path| {
        let Ok(mut bytes) = fs::read(path) else { return corrupt(path, needle) };
        let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) else { return 0 };
        bytes[at] ^= 1;
        fs::write(path, bytes).map(|()| 1).expect("writable")
    };
    fs::read_dir(directory).expect("a directory").map(|entry| one(&entry.expect("an entry").path())).sum()
}

#[test]
#[first_tier(MinorityLossIsSafe)]
fn a_replica_with_a_corrupt_wal_or_data_file_is_rebuilt() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let log = || fs::read_to_string(lab.data(3).with_extension("log")).expect("a log");
    let path = paths().into_iter().find(|path| lab.leader(path) == 3).expect("node 3 leads a group");
    assert_eq!(send("PUT", &lab.stream(3, &path), "", "precious").status(), 201);
    append_to_all(&lab, 3, " bytes");
    // The first rebuild installs a snapshot, which puts the bytes into a data file for the second.
    for part in ["wal", "store"] {
        lab.act("kill", 3);
        assert!(corrupt(&lab.data(3).join(part), b"precious") > 0, "{part}");
        let before = log().len();
        lab.act("start", 3);
        wait_for("a rebuild", || {
            let mut read = send("GET", &lab.stream(3, &path), "", "");
            assert!(read.status() != 200 || read.body_mut().read_to_string().expect("a body") == "precious bytes");
            log()[before..].contains("replica_installed").then_some(())
        });
        lab.healthy();
    }
    lab.act("kill", 3);
    assert_eq!(get(&recover(&lab.data(3), &[]).url(&path)), "precious bytes");
}

#[test]
fn recovery_takes_each_group_from_the_furthest_survivor_and_the_result_grows_again() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "5"], &[]);
    let groups = lab.status()["groups"].clone();
    let holds = |node: u64, group: usize| groups[group]["voters"].as_array().expect("voters").contains(&node.into());
    // Two survivors that share a group, and both lack another.
    let mut pairs = (1..=5).flat_map(|a| (1..=5).map(move |b| (a, b))).filter(|(a, b)| a != b);
    let both = |a, b, held| (0..4).any(|group| holds(a, group) == held && holds(b, group) == held);
    let (behind, ahead) = pairs.find(|(a, b)| both(*a, *b, true) && both(*a, *b, false)).expect("such a pair");
    let caught_up = |node, expected| {
        wait_for("replication", || paths().iter().all(|path| get(&lab.stream(node, path)) == expected).then_some(()));
    };
    append_to_all(&lab, ahead, "old");
    caught_up(behind, "old");
    lab.act("stop", behind);
    append_to_all(&lab, ahead, " new");
    caught_up(ahead, "old new");
    let (data, from) = (lab.data(behind), lab.data(ahead));
    let plan = || highwater(["cluster", "recover", "--data", text(&data), "--from", text(&from)]);
    plan().fails(5, &["in use"]);
    lab.act("kill", ahead);
    drop(lab);
    let plan = plan();
    plan.fails(2, &["--accept-loss"]);
    assert!(String::from_utf8_lossy(&plan.stdout).contains("LOST") && !data.join("restored").exists());

    let (first, mut second) = (recover(&data, &["--from", text(&from)]), Server::new(folder.path()));
    let (url, peer) = (format!("http://127.0.0.1:{}", first.port), || format!("127.0.0.1:{}", free_port()));
    highwater(["cluster", "init", "--url", &url, "--peer-address", &peer()]).ok();
    highwater(["cluster", "join", "--url", &url, "--peer-address", &peer(), "--data", text(&second.data)]).ok();
    second.restart();
    highwater(["cluster", "status", "--wait", "30", "--url", &url]).ok();
    for (group, url) in paths().iter().map(|path| second.url(path)).enumerate() {
        match (holds(ahead, group), holds(behind, group)) {
            (true, _) => assert_eq!(get(&url), "old new"),
            (false, true) => assert_eq!(get(&url), "old"),
            (false, false) => assert_eq!(send("PUT", &url, "", "").status(), 201),
        }
    }
}
