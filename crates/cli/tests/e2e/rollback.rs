//! Tests `highwater db rollback` and `highwater db delete`, and the replacement and expiry of branches.

use crate::chunks::{filled, listed, restored, rewrite, snapshot, summary};
use crate::fixture::{ProcessOutput, Server, folder, highwater, highwater_with, program, signal, text, wait_for};
use crate::session::{Session, bound};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Child, Command, Stdio};

fn rollback(url: &str, commit: &Value) -> Value {
    highwater(["db", "rollback", url, "--commit", &commit.to_string(), "--yes", "--json"]).json()
}

fn with_key(key: &str, arguments: &[&str]) -> ProcessOutput {
    ProcessOutput::of(program(env!("CARGO_BIN_EXE_highwater")).env("HIGHWATER_TOKEN", key).args(arguments), b"")
}

/// Closes the server with an admin key, and returns a function that creates further keys.
fn keys(server: &Server) -> impl Fn(&[&str]) -> String + use<> {
    let url = format!(":{}", server.port);
    let admin = highwater(["key", "create", "--scopes", "admin", "--url", &url]).ok();
    move |options| with_key(admin.trim(), &[&["key", "create", "--url", &url], options].concat()).ok().trim().to_owned()
}

#[test]
#[first_tier(HistoryIsRestorable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_is_a_commit_that_standbys_follow_and_that_can_be_undone() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut owner = filled(file, 3);
    let good = summary(&mut owner);
    snapshot(file);
    let time = highwater(["db", "history", "--json", url]).json()["commits"][1]["time"].take();
    owner.all(&["CREATE TABLE later (x)"]);
    let bad = rewrite(&mut owner, file, "1");
    let copy = &folder.path().join("standby.db");
    highwater(["db", "restore", url, text(copy)]).ok();
    let mut standby = Session::on(copy);
    assert_eq!(summary(&mut standby), bad);

    highwater(["db", "rollback", url, "--yes"]).fails(2, &["--commit", "--at"]);
    highwater(["db", "rollback", url, "--commit", "9", "--yes"]).fails(3, &["no commit 9"]);
    highwater(["db", "rollback", url, "--commit", "2"]).fails(1, &["2 so far", "fenced", "nothing was changed"]);
    assert_eq!(rollback(url, &json!(4))["changed"], false);
    // None of these has fenced the owner.
    owner.synced(file);

    let printed = highwater_with(["db", "rollback", url, "--at", time.as_str().expect("a time")], b"app\n").ok();
    assert!(printed.contains("as commit 5") && printed.contains("--commit 4`"), "{printed}");
    assert_eq!(restored(url, &[]), good);
    wait_for("the standby to follow", || (summary(&mut standby) == good).then_some(()));
    assert!(standby.run("SELECT * FROM later").is_err(), "the schema goes back too");
    let fenced = owner.run(&format!("SELECT highwater_synced('{}', 30000)", file.display()));
    assert!(format!("{fenced:?}").contains("fenced"), "{fenced:?}");
    owner.finish();

    let repeated = rollback(url, &json!(2));
    assert_eq!((&repeated["changed"], &repeated["commit"]), (&json!(false), &json!(5)));
    assert_eq!(rollback(url, &json!(4))["commit"], 6);
    assert_eq!(restored(url, &[]), bad);
    highwater(["db", "exec", url, text(file), "--", "true"]).ok();
    let mut restarted = Session::on(file);
    assert_eq!(summary(&mut restarted), bad);
    let latest = rewrite(&mut restarted, file, "1");
    assert_eq!(restored(url, &[]), latest);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_fences_a_busy_owner_and_keeps_its_synced_commits_in_the_history() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut owner = filled(file, 2);
    let good = summary(&mut owner);
    rewrite(&mut owner, file, "1");
    let synced = format!("SELECT highwater_synced('{}', 30000)", file.display());
    let (done, last_synced) = std::thread::scope(|scope| {
        let command = scope.spawn(|| rollback(url, &json!(2)));
        let mut last_synced = 3;
        while owner.run("UPDATE t SET n = n + 1 WHERE rowid = 1").is_ok() && owner.run(&synced).is_ok() {
            last_synced += 1;
            if command.is_finished() {
                break;
            }
        }
        (command.join().expect("the rollback succeeds"), last_synced)
    });
    assert_eq!(restored(url, &[]), good);
    assert!(last_synced > 3 && done["previous"].as_u64() >= Some(last_synced), "{done} after {last_synced}");
}

fn start_rollback(url: &str, scratch: &Path) -> Child {
    let mut command: Command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["db", "rollback", url, "--commit", "2", "--yes"]).env("TMPDIR", scratch);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn interrupted_rollback_leaves_one_state_and_can_be_repeated() {
    let (scratch, folder) = (folder(), folder());
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut owner = filled(file, 200);
    let good = summary(&mut owner);
    let bad = rewrite(&mut owner, file, "rowid = 1");
    owner.finish();
    let end = || highwater(["stream", "head", "--json", url]).json()["next_offset"].as_u64().expect("an offset");
    let files = || std::fs::read_dir(scratch.path()).expect("a directory").count();

    server.pause();
    let mut command = start_rollback(url, scratch.path());
    wait_for("the scratch directory", || (files() == 1).then_some(()));
    signal(&command, Signal::TERM);
    assert_eq!((command.wait().expect("it ends").code(), files()), (Some(143), 0));
    server.resume();

    let before = end();
    let mut command = start_rollback(url, scratch.path());
    wait_for("a part of the commit", || (end() > before + 1_000).then_some(()));
    command.kill().expect("it can be killed");
    command.wait().expect("it ends");
    assert!([&good, &bad].contains(&&restored(url, &[])));
    assert_eq!(rollback(url, &json!(2))["commit"], 4);
    assert_eq!(rollback(url, &json!(3))["commit"], 5);

    let before = end();
    let mut command = start_rollback(url, scratch.path());
    wait_for("the claim", || (end() > before).then_some(()));
    server.kill();
    server.restart();
    assert!(command.wait().expect("it ends").success());
    assert_eq!(restored(url, &[]), good);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn delete_asks_and_names_only_readable_branches() {
    let folder = folder();
    let server = Server::start(folder.path());
    let (url, other) = (&server.url("apps/app"), &server.url("apps/other"));
    let file = &bound(folder.path(), url);
    let mut owner = filled(file, 1);
    rewrite(&mut owner, file, "1");
    owner.finish();
    for branch in ["apps/preview", "secret/copy", "apps/other"] {
        highwater(["db", "branch", url, branch]).ok();
    }
    highwater(["stream", "create", &server.url("apps/plain")]).ok();
    highwater(["db", "delete", "--yes", &server.url("apps/plain")]).fails(3, &["no database", "stream delete"]);
    highwater_with(["db", "delete", url], b"y\n").fails(1, &["apps/preview", "secret/copy", "nothing was deleted"]);
    highwater_with(["db", "delete", other], b"other\n").ok();
    highwater(["db", "delete", "--yes", other]).fails(3, &["no database"]);

    let key = keys(&server);
    let reader = key(&["--scopes", "read"]);
    with_key(&reader, &["db", "delete", "--yes", url]).fails(1, &["scopes"]);
    with_key(&reader, &["db", "rollback", "--yes", "--commit", "2", url]).fails(1, &["forbidden"]);
    let creator = key(&["--scopes", "read,create"]);
    with_key(&creator, &["db", "branch", "--replace", url, "apps/preview"]).fails(1, &["forbidden"]);
    let limited = key(&["--scopes", "read,delete", "--prefix", "apps"]);
    let asked = with_key(&limited, &["db", "delete", url]);
    assert!(!asked.fails(1, &["apps/preview"]).contains("secret"));
    let deleted = with_key(&limited, &["db", "delete", "--yes", "--json", url]).json();
    assert_eq!(deleted, json!({ "url": url, "branches": ["apps/preview"], "data_kept": true }));
    with_key(&limited, &["db", "delete", "--yes", &server.url("apps/preview")]).ok();
    let repeated = with_key(&limited, &["db", "delete", "--yes", url]);
    assert!(!repeated.fails(3, &["already deleted", "may not read"]).contains("secret"));
    with_key(&reader, &["db", "restore", &server.url("secret/copy"), text(&folder.path().join("copy.db"))]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replace_deletes_only_a_branch_of_the_same_source_and_expiry_frees_the_path() {
    let folder = folder();
    let server = Server::start(folder.path());
    let (url, preview) = (&server.url("apps/app"), &server.url("previews/one"));
    let file = &bound(folder.path(), url);
    let mut owner = filled(file, 2);
    let first = summary(&mut owner);
    let branch = |arguments: &[&str]| highwater([&["db", "branch", "--json"], arguments].concat());
    assert_eq!(branch(&["--replace", url, preview]).json()["replaced"], false);
    let second = rewrite(&mut owner, file, "1");

    branch(&["--replace", preview, url]).fails(1, &["exists", "is not a branch of previews/one"]);
    branch(&["--replace", "--commit", "9", url, preview]).fails(3, &["no commit 9"]);
    branch(&["--replace", "--expires", "0s", url, preview]).fails(2, &["at least 1 second"]);
    branch(&["--replace", "--expires", "7", url, preview]).fails(2, &["a duration"]);
    branch(&[preview, "previews/nested"]).ok();
    branch(&["--replace", url, preview]).fails(1, &["branches of its own"]);
    highwater(["db", "delete", "--yes", &server.url("previews/nested")]).ok();
    assert_eq!((restored(url, &[]), restored(preview, &[])), (second.clone(), first));

    let replaced = branch(&["--replace", "--expires", "7d", url, preview]).json();
    assert!(replaced["replaced"] == true && replaced["expires_at"].is_string(), "{replaced}");
    assert_eq!(restored(preview, &[]), second);
    let entry = listed(preview);
    let lifetime_ms =
        entry["expires_at_ms"].as_u64().expect("a time") - entry["last"]["time_ms"].as_u64().expect("a time");
    assert_eq!(lifetime_ms / 3_600_000, 7 * 24);
    assert_eq!(branch(&["--replace", url, preview]).json()["expires_at"], Value::Null);

    branch(&["--replace", "--expires", "1s", url, preview]).ok();
    wait_for("the branch to expire", || (listed(url)["branches"] == json!([])).then_some(()));
    branch(&[url, preview]).ok();
}
