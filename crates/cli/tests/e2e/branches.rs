//! Tests `highwater db branch` and `highwater db list`. A branch is a new database that starts at a commit of its
//! source and shares the source's snapshot chunks instead of copying them.

use crate::chunks::{filled, listed, restored, rewrite, snapshot, summary};
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text, wait_for};
use crate::lab::Lab;
use crate::session::{Session, bound};
use highwater_disk::OsDisk;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

fn source_of(file: &Path) -> Option<String> {
    highwater_sqlite::branch::source(&OsDisk::new(), file).expect("a readable directory")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn branch_copies_nothing_and_outlives_its_source() {
    let folder = folder();
    let server = Server::start(folder.path());
    let (url, preview) = (&server.url("apps/app"), &server.url("previews/a b"));
    let file = &bound(folder.path(), url);
    highwater(["db", "retention", text(file), "0"]).ok();
    let mut production = filled(file, 10);
    snapshot(file);
    let at_branch = rewrite(&mut production, file, "rowid = 1");
    assert_eq!(highwater(["db", "branch", "--json", url, preview]).json()["commit"], 3);
    highwater(["db", "branch", url, preview]).fails(1, &["exists"]);
    highwater(["db", "branch", url, url]).fails(1, &["differs from its source"]);

    let branch = listed(preview);
    assert!(branch["stored_bytes"].as_u64() < Some(1_000) && branch["database_bytes"].as_u64() > Some(1_000_000));
    assert_eq!((&branch["source"], &branch["last"]["commit"]), (&json!("apps/app"), &json!(3)), "{branch}");
    assert_eq!((&listed(url)["branches"], &listed(url)["retention_ms"]), (&json!(["previews/a b"]), &json!(0)));
    let table = highwater(["db", "list", &format!(":{}", server.port)]).ok();
    assert_eq!(table.lines().filter(|line| line.contains("apps/app")).count(), 2, "{table}");
    let count = |prefix| {
        let listed = highwater(["db", "list", "--json", prefix, "--url", &format!(":{}", server.port)]).json();
        listed["databases"].as_array().expect("a list").len()
    };
    assert_eq!(["app", "app/", "apps/"].map(count), [1, 0, 1]);

    let copy = &folder.path().join("preview.db");
    highwater(["db", "restore", preview, text(copy)]).ok();
    assert_eq!((source_of(copy).as_deref(), source_of(file)), (Some("/v1/stream/apps/app"), None));
    let mut session = Session::on(copy);
    assert_eq!(summary(&mut session), at_branch);
    let changed = rewrite(&mut session, copy, "rowid = 5");
    assert!(snapshot(copy)["uploaded_bytes"].as_u64() < Some(800_000));
    highwater(["db", "branch", preview, "previews/nested"]).ok();

    // The source database can still write. It replaces every chunk that the branches use.
    let mut latest = String::new();
    for _ in 0..3 {
        latest = rewrite(&mut production, file, "1");
        snapshot(file);
    }
    // The source keeps one snapshot and one commit for the branches, and none of its later history.
    assert!(listed(url)["stored_bytes"].as_u64() < Some(2_400_000), "{}", listed(url));
    assert_eq!((restored(url, &[]), restored(preview, &[])), (latest, changed.clone()));
    production.kill();
    session.kill();
    for deleted in [url, preview] {
        highwater(["stream", "delete", "--yes", deleted]).ok();
        assert_eq!(restored(&server.url("previews/nested"), &[]), changed);
    }
    let all = highwater(["db", "list", "--json", &server.url("")]).json();
    let fields = |database: &serde_json::Value| json!([database["path"], database["deleted"], database["branches"]]);
    assert_eq!(
        json!(Vec::from_iter(all["databases"].as_array().expect("a list").iter().map(fields))),
        json!([
            ["apps/app", true, ["previews/a b"]],
            ["previews/a b", true, ["previews/nested"]],
            ["previews/nested", false, []]
        ])
    );
    assert!(listed(url)["stored_bytes"].as_u64() > Some(1_000_000), "{}", listed(url));
    highwater(["db", "bind", text(&folder.path().join("new.db")), url]).fails(3, &["reserved until its branches"]);
    highwater(["stream", "delete", "--yes", &server.url("previews/nested")]).ok();
    wait_for("the source's path to be free", || (highwater(["stream", "create", url]).status == 0).then_some(()));
}

#[test]
#[first_tier(HistoryIsRestorable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn branch_starts_at_a_commit_or_a_time() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut session = filled(file, 2);
    snapshot(file);
    // Commits that wait for the server share a batch.
    server.kill();
    let mut states = Vec::new();
    for _ in 0..3 {
        session.all(&["UPDATE t SET n = n + 1"]);
        states.push(summary(&mut session));
        std::thread::sleep(Duration::from_millis(5));
    }
    server.restart();
    session.synced(file);
    snapshot(file);
    let history = highwater(["db", "history", "--json", url]).json();
    let time = history["commits"][3]["time"].as_str().expect("the time of commit 4");
    for (name, options, commit) in [("commit", ["--commit", "3"], 3), ("time", ["--at", time], 4)] {
        assert_eq!(highwater([&["db", "branch", "--json", url, name], &options[..]].concat()).json()["commit"], commit);
        let copy = &folder.path().join(name);
        highwater(["db", "restore", &server.url(name), text(copy)]).ok();
        let mut branch = Session::on(copy);
        assert_eq!(summary(&mut branch), states[commit - 3]);
        let changed = rewrite(&mut branch, copy, "rowid = 1");
        snapshot(copy);
        assert_eq!(restored(&server.url(name), &[]), changed);
        assert_eq!(restored(&server.url(name), &["--commit", "3"]), states[0]);
    }

    highwater(["db", "branch", "--commit", "9", url, "late"]).fails(3, &["no commit 9", "last commit is 5"]);
    highwater(["db", "branch", "--at", "1h ago", url, "early"]).fails(3, &["that old"]);
    highwater(["db", "branch", &server.url("missing"), "x"]).fails(3, &["not_found"]);
    highwater(["db", "branch", url, "http://127.0.0.1:1/v1/stream/x"]).fails(2, &["source's server"]);
    highwater(["db", "branch", url, "x/snapshot/1"]).fails(2, &["reserved"]);
    highwater(["stream", "create", &server.url("plain")]).ok();
    highwater(["db", "branch", &server.url("plain"), "x"]).fails(1, &["does not hold a database"]);
    highwater(["db", "retention", text(file), "0"]).ok();
    snapshot(file);
    highwater(["db", "branch", "--commit", "3", url, "gone"]).fails(3, &["retention has removed"]);
    assert_eq!(
        highwater(["db", "list", "--json", &server.url("")]).json()["databases"].as_array().map(Vec::len),
        Some(3)
    );
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn list_shows_a_window_that_was_set_before_a_large_commit() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut session = filled(file, 30);
    highwater(["db", "retention", text(file), "30d"]).ok();
    // The database grows with the stream, so no snapshot is taken that would record the retention window.
    session.all(&["INSERT INTO t SELECT 0, randomblob(100000) FROM t, (SELECT 1 FROM t LIMIT 8)"]);
    rewrite(&mut session, file, "rowid = 1");
    assert_eq!(listed(url)["snapshot"], json!(null));
    assert_eq!(listed(url)["retention_ms"], 30 * 86_400_000_u64);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn key_lists_and_branches_only_what_it_may_read() {
    let folder = folder();
    let server = Server::start(folder.path());
    let base = &format!("http://127.0.0.1:{}", server.port);
    for path in ["mine/app", "theirs/app"] {
        let file = &folder.path().join(path.replace('/', "-"));
        highwater(["db", "bind", text(file), &server.url(path)]).ok();
        highwater(["db", "push", text(file)]).ok();
    }
    highwater(["db", "branch", &server.url("mine/app"), "theirs/secret"]).ok();
    let with = |key: &str, arguments: &[&str]| {
        ProcessOutput::of(
            program(env!("CARGO_BIN_EXE_highwater")).env("HIGHWATER_TOKEN", key.trim()).args(arguments),
            b"",
        )
    };
    let admin = &with("", &["key", "create", "--scopes", "admin", "--url", base]).ok();
    with(admin, &["plan", "create", "p", "--url", base]).ok();
    with(admin, &["account", "create", "me", "--plan", "p", "--bucket", "mine", "--url", base]).ok();
    let key = |scopes| with(admin, &["key", "create", "--scopes", scopes, "--account", "me", "--url", base]).ok();
    let (reader, creator) = (&key("read"), &key("read,create"));

    let listed = with(reader, &["db", "list", "--json", base]).json();
    let fields = |database: &Value| json!([database["path"], database["owner"], database["branches"]]);
    assert_eq!(
        Vec::from_iter(listed["databases"].as_array().expect("a list").iter().map(fields)),
        [json!(["mine/app", "me", []])]
    );
    with("", &["db", "list", base]).fails(1, &["HIGHWATER_TOKEN"]);
    for (key, source, new) in
        [(reader, "mine/app", "mine/x"), (creator, "theirs/app", "mine/x"), (creator, "mine/app", "theirs/x")]
    {
        with(key, &["db", "branch", &server.url(source), new]).fails(1, &["forbidden"]);
    }
    with(creator, &["db", "branch", &server.url("mine/app"), "mine/x"]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn server_kills_during_snapshots_and_branches_lose_no_chunk() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    highwater(["db", "retention", text(file), "0"]).ok();
    let mut session = filled(file, 6);
    let mut states = vec![summary(&mut session)];
    let done = &AtomicBool::new(false);
    let base = &server.url("");
    let mut confirmed = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !done.load(SeqCst)) {
                let path = format!("branches/{number}");
                let is_confirmed = highwater(["db", "branch", url, &path]).status == 0;
                // A kill can interrupt any branch, so none is deleted before one has been confirmed.
                if number % 3 > 0 && !confirmed.is_empty() {
                    highwater(["stream", "delete", "--yes", &format!("{base}{path}")]);
                } else if is_confirmed {
                    confirmed.push(path);
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        for delay_ms in [20, 50, 80, 120, 200] {
            states.push(rewrite(&mut session, file, &format!("rowid % 3 = {}", states.len() % 3)));
            let snapshot = scope.spawn(|| highwater(["db", "snapshot", text(file)]));
            std::thread::sleep(Duration::from_millis(delay_ms));
            server.kill();
            server.restart();
            snapshot.join().expect("no panic");
        }
        done.store(true, SeqCst);
    });
    snapshot(file);
    let listed = highwater(["db", "list", "--json", base]).json();
    let databases = listed["databases"].as_array().expect("a list");
    let is_listed = |path: &String| databases.iter().any(|database| database["path"] == *path);
    assert!(!confirmed.is_empty() && confirmed.iter().all(is_listed), "{confirmed:?}: {listed}");
    // Checks only some, because a slow machine creates many branches.
    for database in databases.iter().take(8) {
        let expected = &states[database["last"]["commit"].as_u64().expect("a commit") as usize - 2];
        assert_eq!(&restored(&format!("{base}{}", database["path"].as_str().expect("a path")), &[]), expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn chunks_and_branches_survive_the_loss_of_their_leader() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let leader = lab.leader("apps/app");
    let survivor = leader % 3 + 1;
    let (url, preview) = (&lab.stream(survivor, "apps/app"), &lab.stream(survivor, "previews/one"));
    let file = &bound(folder.path(), url);
    highwater(["db", "retention", text(file), "0"]).ok();
    let mut session = filled(file, 5);
    let expected = summary(&mut session);
    wait_for("every node to support chunks", || (snapshot(file)["incremental"] == true).then_some(()));
    highwater(["db", "branch", url, preview]).ok();

    lab.act("kill", leader);
    let latest = rewrite(&mut session, file, "1");
    snapshot(file);
    assert_eq!((restored(url, &[]), restored(preview, &[])), (latest, expected));
    assert_eq!(listed(url)["branches"], json!(["previews/one"]));
    let (nodes, _) = url.split_once("/v1/").expect("a stream URL");
    let mut list = program(env!("CARGO_BIN_EXE_highwater"));
    list.env("HIGHWATER_NODES", nodes).args(["db", "list", &lab.stream(leader, "apps/app")]);
    assert!(ProcessOutput::of(&mut list, b"").ok().contains("apps/app"));
}
