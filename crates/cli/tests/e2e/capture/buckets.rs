//! Databases in a bucket: a directory, and the strict S3 bucket.

mod counts;
mod first_copy;
mod providers;
mod settings;
mod trouble;

use super::gate::{Gated, assert_silent, line, respond};
use super::site::{CREATE, ROWS, Running, Site, insert};
use crate::content::{SHELL, assert_integrity, stock, stock_write};
use crate::fixture::{ProcessOutput, copy_folder, folder, program, signal, text, wait_for};
use crate::strict_bucket::StrictBucket;
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What stays of a deleted database in rollback mode.
const ROOTS: [&str; 3] = ["a b+é/app/.protect/writer/root", "a b+é/app/file-access/root", "a b+é/app/root"];

/// A machine's directory, and the settings of its commands.
struct Machine {
    folder: tempfile::TempDir,
    url: String,
    environment: Vec<(&'static str, &'static str)>,
    flags: Vec<String>,
}

impl Machine {
    fn with_directory() -> Self {
        let folder = folder();
        let url = format!("file://{}/replica/app", folder.path().display());
        Self { folder, url, environment: Vec::new(), flags: Vec::new() }
    }

    /// The prefix has characters that a path and a query must encode.
    fn with_bucket(bucket: &StrictBucket) -> Self {
        Self {
            url: "s3://bucket/a b+é/app".to_owned(), environment: bucket.environment(&[]), ..Self::with_directory()
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn use_key(&mut self, name: &str) {
        fs::write(self.path(name), format!("{name:-<40}\n")).expect("it can be written");
        self.flags = vec![format!("--key-file={name}")];
    }

    /// `URL` stands for the database's.
    fn command(&self, words: &[&str]) -> Command {
        let words = Vec::from_iter(words.iter().map(|word| if *word == "URL" { self.url.as_str() } else { word }));
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.arg(words[0]).args(&self.flags).args(&words[1..]);
        command.envs(self.environment.iter().copied()).current_dir(self.folder.path());
        command
    }

    fn run(&self, words: &[&str]) -> ProcessOutput {
        ProcessOutput::of(&mut self.command(words), b"")
    }

    fn sql(&self, file: &str, sql: &str) -> ProcessOutput {
        self.run(&["protect", "URL", file, "--", SHELL, "-bail", "-cmd", ".timeout 10000", file, sql])
    }

    fn gated(&self, file: &str) -> Gated {
        Gated::of(|gate| Running::ready(&mut self.command(&[&["protect", "URL", file], gate].concat())))
    }

    /// Commits a row, and waits until the gate confirms it.
    fn confirm(&self, gated: &Gated, file: &str, row: u64) {
        stock_write(&self.path(file), &insert(row));
        assert_eq!(line(&respond(gated)).expect("a response"), "saved\n");
    }

    fn restored(&self, options: &[&str]) -> String {
        let folder = folder();
        let copy = folder.path().join("copy.db");
        self.run(&[&["db", "restore", "URL", text(&copy)], options].concat()).ok();
        assert_integrity(&copy);
        stock(&copy, ROWS).trim().to_owned()
    }

    /// The files of one kind of the database's objects, in order.
    fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let mut files = files_below(&self.path("replica"));
        files.retain(|file| file.parent().is_some_and(|folder| folder.ends_with(kind)));
        files.retain(|file| !text(file).contains(".protect/") && !text(file).contains("/file-access/"));
        files
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = path.read_dir() else { return vec![path.to_owned()] };
    let mut files = Vec::from_iter(entries.flat_map(|entry| files_below(&entry.expect("readable").path())));
    files.sort();
    files
}

fn rows(last: u64) -> String {
    Vec::from_iter((1..=last).map(|row| row.to_string())).join(",")
}

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn confirmed_writes_in_s3_survive_faults_an_outage_and_the_loss_of_the_machine() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", CREATE).ok();
    let gated = machine.gated("app.db");
    bucket.control(json!({ "conflict_every": 3, "lose_response_every": 4 }));
    for row in 2..=9 {
        machine.confirm(&gated, "app.db", row);
    }
    bucket.control(json!({ "conflict_every": 0, "lose_response_every": 0, "down": true }));
    stock_write(&machine.path("app.db"), &insert(10));
    let client = respond(&gated);
    wait_for("the outage to show", || (machine.run(&["db", "status", "app.db", "--check"]).status == 5).then_some(()));
    assert_silent(&client);
    bucket.control(json!({ "down": false }));
    assert_eq!(line(&client).unwrap(), "saved\n");
    let status = machine.run(&["db", "status", "app.db", "--json"]).json();
    assert!(status["replication"]["bucket_requests_per_minute"]["put_or_list"].as_u64() > Some(0), "{status}");
    machine.run(&["db", "snapshot", "app.db"]).ok();
    machine.confirm(&gated, "app.db", 11);
    drop(gated);

    assert_eq!(machine.sql("other.db", ROWS).ok().trim(), rows(11));
    let listed = machine.run(&["db", "list", "s3://bucket", "--json"]).json();
    assert!(listed["databases"][0]["snapshot"]["commit"].is_u64() && listed["databases"][1].is_null(), "{listed}");
    machine.run(&["db", "delete", "URL", "--yes"]).ok();
    assert_eq!(bucket.control(json!({}))["objects"], json!(ROOTS));
    assert_eq!(bucket.violations(), json!([]));
}

#[test]
#[first_tier(OneMachineConfirms)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn provider_without_conditional_writes_is_refused_before_the_program_starts() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    for conditions in ["ignored", "rejected"] {
        bucket.control(json!({ "conditions": conditions }));
        machine.sql("app.db", CREATE).fails(2, &["127.0.0.1 cannot hold a database", "--offsite"]);
        assert!(!machine.path("app.db").exists());
        assert_eq!(bucket.control(json!({}))["objects"], json!([]));
    }
    // An outage is no refusal.
    bucket.control(json!({ "conditions": "enforced" }));
    machine.sql("app.db", CREATE).ok();
    bucket.control(json!({ "down": true }));
    let started = machine.run(&["protect", "URL", "app.db", "--timeout-s=1", "--", SHELL, "app.db", ROWS]);
    assert_eq!(started.ok(), "1\n");
    // An earlier pass does not hide a change.
    bucket.control(json!({ "down": false, "conditions": "ignored" }));
    machine.sql("app.db", ROWS).fails(2, &["cannot hold a database"]);
}

#[test]
#[first_tier(OneMachineConfirms)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn paused_owner_confirms_nothing_after_a_takeover_and_its_cleanup() {
    let machine = Machine::with_directory();
    machine.sql("old.db", CREATE).ok();
    let old = machine.gated("old.db");
    machine.confirm(&old, "old.db", 2);
    signal(&old.capture.process, Signal::STOP);
    machine.sql("new.db", &insert(3)).ok();
    machine.run(&["db", "retention", "new.db", "0"]).ok();
    machine.sql("new.db", &insert(4)).ok();
    machine.run(&["db", "snapshot", "new.db"]).ok();
    assert!(machine.objects("log").len() <= 1, "the old owner's next name is free again");
    signal(&old.capture.process, Signal::CONT);
    stock_write(&machine.path("old.db"), &insert(99));
    old.capture.ends(100, "fenced");
    assert_eq!(machine.restored(&[]), rows(4));
}

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn db_commands_work_on_an_encrypted_bucket() {
    let mut machine = Machine::with_directory();
    machine.use_key("key");
    machine.sql("app.db", &format!("{CREATE}; CREATE TABLE confidential (n)")).ok();
    let history = machine.run(&["db", "history", "URL", "--json"]).json();
    let first = history["commits"].as_array().unwrap().last().unwrap()["commit"].to_string();
    let _follower = Running::spawn(&mut machine.command(&["db", "follow", "URL", "follower.db"]));
    machine.sql("app.db", &insert(2)).ok();
    let followed =
        || ProcessOutput::of(program(SHELL).args(["-readonly", text(&machine.path("follower.db")), ROWS]), b"");
    wait_for("the follower", || (followed().stdout.trim_ascii() == b"1,2").then_some(()));
    machine.run(&["db", "verify", "app.db", "URL"]).ok();
    assert_eq!(machine.restored(&["--commit", &first]), "1");
    assert_eq!(machine.restored(&["--at", "0s ago"]), "1,2");
    machine.run(&["db", "rollback", "URL", "--commit", &first, "--yes"]).ok();
    assert_eq!(machine.sql("app.db", ROWS).ok(), "1\n");
    for file in files_below(&machine.path("replica")) {
        assert!(!fs::read(file).unwrap().windows(12).any(|window| window == b"confidential"));
    }

    machine.run(&["db", "branch", "URL", "file:///other"]).fails(2, &["a branch needs a server"]);
    machine.run(&["db", "bind", "bound.db", "URL"]).fails(2, &["the extension needs a server"]);
    machine.run(&["db", "exec", "URL", "bound.db", "--", "true"]).fails(2, &["the extension needs a server"]);
    machine.run(&["protect", "http://127.0.0.1:1/v1/stream/a", "app.db"]).fails(2, &["--key-file", "on a server"]);
    machine.use_key("other");
    machine.sql("app.db", ROWS).fails(2, &["wrong key"]);
    machine.flags.clear();
    machine.run(&["db", "restore", "URL", "copy.db"]).fails(2, &["is encrypted", "--key-file"]);
}

#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_object_is_named_and_no_program_starts_on_older_data() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    machine.sql("app.db", &insert(2)).ok();
    let last = machine.objects("log").pop().unwrap();
    fs::rename(&last, machine.path("kept")).unwrap();
    let name = last.file_name().unwrap().to_str().unwrap();
    machine.sql("new.db", ROWS).fails(1, &[name, "is missing", "The last good commit is"]);
    fs::rename(machine.path("kept"), &last).unwrap();
    fs::rename(machine.path("replica/app/root"), machine.path("kept")).unwrap();
    machine.sql("new.db", ROWS).fails(1, &["the object root is missing"]);
    fs::rename(machine.path("kept"), machine.path("replica/app/root")).unwrap();
    assert_eq!(machine.sql("new.db", ROWS).ok(), "1,2\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn small_writes_are_packed_in_the_background() {
    let machine = Machine::with_directory();
    machine.sql("app.db", &format!("{CREATE}; CREATE TABLE blobs (b)")).ok();
    let gated = machine.gated("app.db");
    for _ in 0..25 {
        stock_write(&machine.path("app.db"), "INSERT INTO blobs VALUES (randomblob(200000))");
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    }
    machine.confirm(&gated, "app.db", 2);
    let first_slot_is_gone = || machine.objects("log").iter().all(|slot| !slot.ends_with("0000000000000000"));
    wait_for("a pack", || (first_slot_is_gone() && !machine.objects("pack").is_empty()).then_some(()));
    assert_eq!((machine.restored(&["--commit", "1"]).len() <= 1, machine.restored(&[])), (true, rows(2)));
}

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_of_databases_is_restored_from_a_bucket() {
    let machine = Machine::with_directory();
    let names = ["main.db", "tenants/a b.db", "root", ".lock", "4503599627370497", "_4503599627370497"];
    let script = format!("mkdir -p data/tenants; for name; do {SHELL} \"data/$name\" '{CREATE}'; done");
    machine.run(&[&["protect", "URL", "data/", "--", "sh", "-c", &script, "sh"], &names[..]].concat()).ok();
    fs::remove_dir_all(machine.path("data")).unwrap();
    machine.run(&["protect", "URL", "data/", "--", "true"]).ok();
    machine.run(&["db", "restore", "URL", "copy/", "--at", "0s ago"]).ok();
    for file in ["data", "copy"].iter().flat_map(|folder| names.map(|name| machine.path(folder).join(name))) {
        assert_eq!(stock(&file, ROWS).trim(), "1", "{}", file.display());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_moves_between_a_server_and_a_bucket_and_the_old_owner_confirms_nothing() {
    let site = Site::empty();
    let mut machine = Machine::with_directory();
    let (first, second) = (machine.url.clone(), format!("{}-again", machine.url));
    machine.sql("app.db", CREATE).ok();
    machine.run(&["db", "retention", "app.db", "forever"]).ok();
    for (row, to) in [(2, &site.url), (3, &second)] {
        let gated = Gated::of(|gate| {
            Running::ready(&mut machine.command(&[&["protect", "URL", "app.db", "--adopt"], gate].concat()))
        });
        machine.confirm(&gated, "app.db", row);
        // The second run finds its work done.
        for _ in 0..2 {
            machine.run(&["db", "move", "URL", to, "--yes"]).ok();
        }
        let (client, mut application) = gated.connection();
        stock_write(&machine.path("app.db"), "CREATE TABLE IF NOT EXISTS late (n); INSERT INTO late VALUES (1)");
        // The gate may have ended already.
        drop(application.write_all(b"saved\n"));
        let has_noticed = |status: String| status.contains("closed to writes") || status.contains("fenced");
        wait_for("the old owner", || has_noticed(machine.run(&["db", "status", "app.db"]).ok()).then_some(()));
        drop(gated);
        assert_eq!(line(&client).unwrap_or_default(), "");
        machine.url.clone_from(to);
        assert_eq!(machine.restored(&[]), rows(row));
        let listed = machine.run(&["db", "list", "URL", "--json"]).json();
        assert!(
            listed["databases"][0]["last"].is_object() && listed["databases"][0]["retention_ms"].is_null(),
            "{listed}"
        );
    }
    machine.run(&["db", "move", "URL", &first, "--yes"]).fails(1, &["not_empty", "nothing was moved"]);
    machine.sql("new.db", &insert(4)).ok();
    assert_eq!(machine.restored(&[]), rows(4));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stop_after_a_move_does_not_wait_for_the_closed_stream_and_adopt_keeps_its_commits() {
    let mut machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    let running = Running::ready(&mut machine.command(&["protect", "URL", "app.db"]));
    let moved = format!("{}-moved", machine.url);
    machine.run(&["db", "move", "URL", &moved, "--yes"]).ok();
    stock_write(&machine.path("app.db"), &insert(2));
    signal(&running.process, Signal::TERM);
    running.ends(5, "After `highwater db move`, a start with the new URL and --adopt keeps them");

    machine.url = moved;
    machine.run(&["protect", "URL", "app.db", "--adopt", "--", "true"]).ok();
    assert_eq!(machine.restored(&[]), rows(2));
}

#[test]
#[first_tier(ReleasedDataOpens)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_in_a_bucket_of_format_1_opens_whole() {
    let mut machine = Machine::with_directory();
    machine.use_key("key");
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/database-bucket-1");
    copy_folder(&fixture, &machine.path("replica"));
    assert_eq!(machine.restored(&["--commit", "2"]), "1,2");
    machine.sql("app.db", &insert(301)).ok();
    assert_eq!(machine.restored(&[]), rows(301));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn owner_replaces_a_lost_object_with_a_snapshot_before_it_confirms_a_write() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    machine.sql("app.db", &insert(2)).ok();
    fs::remove_file(machine.objects("log").pop().unwrap()).unwrap();
    let gated = machine.gated("app.db");
    machine.confirm(&gated, "app.db", 3);
    drop(gated);
    assert_eq!(machine.restored(&[]), rows(3));
}
