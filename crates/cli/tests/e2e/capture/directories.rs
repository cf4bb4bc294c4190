//! `protect` on a directory.

use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Running, Site, insert};
use crate::content::{SHELL, stock, stock_write};
use crate::fixture::{ProcessOutput, highwater, program, text, wait_for};
use crate::tcp_proxy::{self, Verdict};
use rusqlite::Connection;
use std::fs;
use std::sync::Once;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

/// Covers the uncertainty of commit times.
const CLOCK_MARGIN: Duration = Duration::from_millis(1_200);

pub fn gated(site: &Site, directory: &str) -> Gated {
    Gated::of(|gate| Running::ready(&mut site.protect(directory, gate)))
}

pub fn prepare(site: &Site, directory: &str, options: &[&str]) -> ProcessOutput {
    ProcessOutput::of(site.protect(directory, options).args(["--", "true"]), b"")
}

pub fn create(site: &Site, name: &str) {
    let file = site.path(name);
    fs::create_dir_all(file.parent().expect("a parent")).expect("it can be created");
    stock_write(&file, CREATE);
}

pub fn rows(site: &Site, name: &str) -> String {
    assert!(site.path(name).exists(), "{name} is missing");
    stock(&site.path(name), ROWS).trim().to_owned()
}

#[track_caller]
pub fn confirm(gated: &Gated) {
    assert_eq!(line(&respond(gated)).expect("a response"), "saved\n");
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_database_comes_back_and_other_files_are_named() {
    let site = Site::empty();
    let covered = ["main.db", "tenants/é 1%/store", "screen-capture/shots.sqlite"];
    for name in covered.into_iter().chain(["cache/big.db", "old.bak"]) {
        create(&site, &format!("data/{name}"));
    }
    fs::create_dir(site.path("data/uploads")).unwrap();
    for name in ["uploads/a.png", "uploads/b.png", "secret.key"] {
        fs::write(site.path("data").join(name), "content").unwrap();
    }
    for _ in 0..2 {
        let started = prepare(&site, "data", &["--exclude", "cache", "--exclude", "*.bak"]);
        started.ok();
        assert!(started.stderr.contains("yourself: secret.key, uploads/\n"), "{}", started.stderr);
    }
    fs::remove_dir_all(site.path("data")).unwrap();
    prepare(&site, "data/", &[]).ok();
    assert_eq!(covered.map(|name| rows(&site, &format!("data/{name}"))), ["1"; 3]);
    assert!(!site.path("data/cache").exists() && !site.path("data/old.bak").exists());
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_waits_for_a_database_that_its_request_created() {
    let site = Site::empty();
    let gated = gated(&site, "data/");
    create(&site, "template.db");
    let template = fs::read(site.path("template.db")).unwrap();
    let names = ["new/deep/a.db", "unjournaled.db", "copied.db", "moved/b.db"];
    // They are seen before they are databases.
    let unjournaled = Connection::open(site.path("data/unjournaled.db")).unwrap();
    fs::write(site.path("data/copied.db"), &template[..4096]).unwrap();
    confirm(&gated);
    for name in names {
        site.server.pause();
        match name {
            "unjournaled.db" => unjournaled.execute_batch(&format!("PRAGMA journal_mode = OFF; {CREATE}")).unwrap(),
            "copied.db" => fs::write(site.path("data/copied.db"), &template).unwrap(),
            "moved/b.db" => {
                create(&site, name);
                fs::rename(site.path("moved"), site.path("data/moved")).unwrap();
            }
            _ => create(&site, &format!("data/{name}")),
        }
        let client = respond(&gated);
        assert_silent(&client);
        site.server.resume();
        assert_eq!(line(&client).unwrap(), "saved\n", "{name}");
    }
    drop(gated);
    prepare(&site, "elsewhere/", &[]).ok();
    assert_eq!(names.map(|name| rows(&site, &format!("elsewhere/{name}"))), ["1"; 4]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleted_or_renamed_database_keeps_its_stream() {
    let site = Site::empty();
    for name in ["data/a.db", "data/b.db", "data/c/c.db"] {
        create(&site, name);
    }
    let gated = gated(&site, "data");
    stock_write(&site.path("data/b.db"), &insert(2));
    confirm(&gated);
    fs::remove_file(site.path("data/a.db")).unwrap();
    fs::rename(site.path("data/b.db"), site.path("data/renamed.db")).unwrap();
    fs::rename(site.path("data/c"), site.path("removed")).unwrap();
    confirm(&gated);
    assert!(!site.path("data/a.db-capture").exists());

    // A name can be used again, with or without its stream.
    highwater(["db", "delete", &format!("{}/a.db", site.url), "--yes"]).ok();
    stock_write(&site.path("data/a.db"), "CREATE TABLE t AS SELECT 7 AS n");
    confirm(&gated);
    stock_write(&site.path("data/b.db"), "CREATE TABLE t AS SELECT 8 AS n");
    confirm(&gated);
    drop(gated);
    prepare(&site, "elsewhere/", &[]).ok();
    let restored = ["a.db", "b.db", "renamed.db", "c/c.db"].map(|name| rows(&site, &format!("elsewhere/{name}")));
    assert_eq!(restored, ["7", "8", "1,2", "1"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn nothing_is_confirmed_after_the_loss_of_an_open_database_or_of_the_directory() {
    let site = Site::empty();
    create(&site, "data/a.db");
    for loses_directory in [false, true] {
        let mut gated = gated(&site, "data/");
        let application = Connection::open(site.path("data/a.db")).unwrap();
        application.execute_batch("PRAGMA journal_mode = WAL; UPDATE t SET n = 1").unwrap();
        confirm(&gated);
        let (client, mut response) = gated.connection();
        if loses_directory {
            fs::rename(site.path("data"), site.path("gone")).unwrap();
            create(&site, "data/b.db");
        } else {
            fs::remove_file(site.path("data/a.db")).unwrap();
            // An earlier commit would be replicated as one of those before the deletion.
            gated.capture.wait_for("was deleted");
            application.execute_batch(&insert(2)).unwrap();
        }
        drop(std::io::Write::write_all(&mut response, b"saved\n"));
        assert_ne!(line(&client), Ok("saved\n".to_owned()));
        gated.capture.ends(1, "file_replaced");
        fs::remove_dir_all(site.path("data")).unwrap();
    }
    prepare(&site, "data/", &[]).ok();
    assert_eq!(rows(&site, "data/a.db"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_instance_confirms_no_new_database() {
    let site = Site::empty();
    create(&site, "old/a.db");
    let old = gated(&site, "old");
    confirm(&old);
    let (client, mut response) = old.connection();
    prepare(&site, "new/", &[]).ok();
    create(&site, "old/b.db");
    drop(std::io::Write::write_all(&mut response, b"saved\n"));
    assert_ne!(line(&client), Ok("saved\n".to_owned()));
    old.capture.ends(100, "fenced");
}

/// Regression: it held the response for the whole timeout, and advised a kill and a restart, which would fence the new one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_instance_ends_without_waiting_for_its_new_database() {
    let place = Place::new(Kind::Folder);
    super::programs::create(&place, "old/a.db", 1);
    // Only the stop of a command waits for its last responses.
    let old =
        Gated::of(|gate| place.sidecar(&format!("URL old/ --gate-timeout-s 3600 {} -- sleep 3600", gate.join(" "))));
    confirm(&old);
    place.run("protect URL new/ -- true").ok();
    super::programs::create(&place, "old/b.db", 2);
    assert_ne!(line(&super::gate::respond(&old)), Ok("saved\n".to_owned()));
    let log = old.capture.ends(100, "fenced");
    assert!(!log.contains("SIGKILL"), "{log}");
}

/// A start lists a stream that has no commit yet. Another machine confirms the first one before the start fences it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_restores_a_database_whose_first_commit_overlaps_it() {
    let mut site = Site::empty();
    for name in ["late.db", "never.db"] {
        let url = format!("{}/{name}", site.url);
        highwater(["stream", "create", &url, "--content-type", highwater_sqlite::batch::CONTENT_TYPE]).ok();
    }
    create(&site, "old/late.db");
    let (url, file, commit) = (format!("{}/late.db", site.url), site.path("old/late.db"), Once::new());
    let before_the_fence = move |(): &mut (), request: &mut [u8]| {
        if request.starts_with(b"PUT ") && String::from_utf8_lossy(request).contains("/.protect") {
            let mut old = program(env!("CARGO_BIN_EXE_highwater"));
            old.args(["protect", &url, text(&file), "--", "true"]);
            commit.call_once(|| drop(ProcessOutput::of(&mut old, b"").ok()));
        }
        Verdict::Pass
    };
    let port = tcp_proxy::start(site.server.port, before_the_fence, |_, _| Verdict::Pass);
    site.url = format!("http://127.0.0.1:{port}/v1/stream/apps/site");
    let gated = gated(&site, "new/");
    assert_eq!(rows(&site, "new/late.db"), "1");

    create(&site, "new/never.db");
    confirm(&gated);
    drop(gated);
    site.url += "/never.db";
    assert_eq!(site.restored(ROWS), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn one_conflict_among_many_databases_fences_no_machine() {
    let site = Site::empty();
    for n in 0..20 {
        create(&site, &format!("data/{n}.db"));
    }
    let production = gated(&site, "data");
    confirm(&production);
    fs::create_dir(site.path("second")).unwrap();
    stock_write(&site.path("second/9.db"), "CREATE TABLE other (n)");
    prepare(&site, "second", &[]).fails(1, &["not_empty"]);
    for n in 0..20 {
        stock_write(&site.path(&format!("data/{n}.db")), &insert(2));
    }
    confirm(&production);
    let check = || highwater(["db", "status", text(&site.path("data")), "--check"]);
    // Until these writes, no database had been opened, and that warning ends within a second.
    wait_for("protection", || (check().status == 0).then_some(()));
    production.capture.stop();
    check().fails(5, &["20 of 20"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_starts_without_the_server_only_if_it_was_protected_here() {
    let mut site = Site::empty();
    ProcessOutput::of(&mut site.protect("data/", &["--", SHELL, "-cmd", ".timeout 10000", "data/a.db", CREATE]), b"")
        .ok();
    site.server.kill();
    let read = ["--timeout-s", "1", "--", SHELL, "data/a.db", ROWS];
    std::thread::scope(|scope| {
        let empty = scope.spawn(|| prepare(&site, "empty/", &[]));
        assert_eq!(ProcessOutput::of(&mut site.protect("data", &read), b"").ok(), "1\n");
        empty.join().unwrap().fails(5, &["no response"]);
    });
}

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn one_command_restores_a_directory_to_a_time() {
    let site = Site::empty();
    create(&site, "data/a.db");
    create(&site, "data/t/b.db");
    prepare(&site, "data", &[]).ok();
    sleep(CLOCK_MARGIN);
    let before = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    sleep(CLOCK_MARGIN);
    stock_write(&site.path("data/a.db"), &insert(2));
    create(&site, "data/later.db");
    prepare(&site, "data", &[]).ok();
    let target = format!("{}/", text(&site.path("before")));
    highwater(["db", "restore", &site.url, &target, "--at", &before]).ok();
    assert_eq!(["before/a.db", "before/t/b.db"].map(|name| rows(&site, name)), ["1", "1"]);
    assert!(!site.path("before/later.db").exists());
    // `t/b.db` has not changed since.
    highwater(["db", "restore", &site.url, &target]).fails(6, &["a.db already exists", "1 of 3"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn url_of_one_database_is_not_taken_for_a_directory() {
    let site = Site::start();
    prepare(&site, "data/", &[]).fails(2, &["is one database"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn later_start_fences_a_directory_that_was_empty() {
    let site = Site::empty();
    let old = gated(&site, "old/");
    let (client, mut response) = old.connection();
    let idle = Running::ready(&mut site.protect("idle/", &[]));
    create(&site, "old/a.db");
    drop(std::io::Write::write_all(&mut response, b"saved\n"));
    assert_ne!(line(&client), Ok("saved\n".to_owned()));
    old.capture.ends(100, "fenced");

    // It has no database and no response, and still notices.
    prepare(&site, "new/", &[]).ok();
    idle.ends(100, "fenced");
}

// It was taken for a file, so the program started without its databases.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_directory_is_restored_without_its_final_slash() {
    let site = Site::empty();
    create(&site, "data/a.db");
    prepare(&site, "data", &[]).ok();
    fs::remove_dir_all(site.path("data")).unwrap();
    // A database at the directory's URL would keep it from starting again.
    prepare(&site, "app.db", &[]).fails(2, &["belongs to a directory"]);
    highwater(["db", "restore", &site.url, text(&site.path("copy.db"))]).fails(3, &["end the target with a slash"]);
    highwater(["db", "restore", &site.url, text(&site.path("copy"))]).ok();
    assert_eq!(rows(&site, "copy/a.db"), "1");
    prepare(&site, "data", &[]).ok();
    assert_eq!(rows(&site, "data/a.db"), "1");
}

// The errors said that the stream does not exist, and advised binding the directory.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_for_one_database_explain_a_directory() {
    let site = Site::empty();
    create(&site, "data/a.db");
    prepare(&site, "data", &[]).ok();
    highwater(["db", "rollback", &site.url, "--commit", "1", "--yes"]).fails(3, &["Name one of them"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_named_like_a_journal_or_a_part_of_a_stream_is_protected() {
    let site = Site::empty();
    let names = [
        "trade/a.db",
        "trade-journal",
        "snapshot/a.db",
        "snapshot~",
        "retention/a.db",
        "incarnation/1/snapshot",
        ".protect",
        "typed\n/5%\t.db",
    ];
    for name in names {
        create(&site, &format!("data/{name}"));
    }
    prepare(&site, "data", &[]).ok();
    prepare(&site, "started/", &[]).ok();
    highwater(["db", "restore", &site.url, &format!("{}/", text(&site.path("restored")))]).ok();
    for directory in ["started", "restored"] {
        assert_eq!(names.map(|name| rows(&site, &format!("{directory}/{name}"))), ["1"; 8]);
    }
}

// The check passed, and the push said nothing, because they saw only databases with a stream.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_without_a_stream_shows_in_the_check_and_the_push() {
    let mut site = Site::empty();
    create(&site, "data/a.db");
    let directory = site.path("data");
    let mut capture = Running::ready(&mut site.protect("data", &[]));
    let check = || highwater(["db", "status", text(&directory), "--check"]);
    wait_for("protection", || (check().status == 0).then_some(()));
    site.server.kill();
    create(&site, "data/new.db");
    capture.wait_for("new.db to");
    check().fails(5, &["new.db"]);

    drop(capture);
    site.server.restart();
    let pushed = highwater(["db", "push", text(&directory)]);
    assert!(
        pushed.stderr.contains("1 database without a stream") && pushed.stderr.contains("new.db"),
        "{}",
        pushed.stderr
    );
}

// Each database added 4 s to the time after which the server missed any of them.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn server_expects_a_directory_as_often_as_one_database_also_after_a_restart() {
    const DATABASES: usize = 30;
    let mut site = Site::empty();
    for n in 1..DATABASES {
        create(&site, &format!("data/{n}.db"));
    }
    let (url, server) = (site.url.clone(), format!("http://127.0.0.1:{}", site.server.port));
    let count = |is_live: bool| {
        let listed = highwater(["db", "list", &url, "--json"]).json();
        let databases = listed["databases"].as_array().expect("a list");
        databases.iter().filter(|database| database["copies"][0]["live"] == is_live).count()
    };
    let capture = Running::ready(&mut site.protect("data", &[]));
    wait_for("every other report", || (count(true) == DATABASES - 1).then_some(()));
    // This one reports by itself, ahead of the directory's next report.
    create(&site, "data/0.db");
    wait_for("every report", || (count(true) == DATABASES).then_some(()));
    drop(capture);
    // The server allows for two missed reports.
    sleep(Duration::from_secs(20));
    let is_reported = || String::from_utf8_lossy(&highwater(["status", &server]).stdout).contains("is not protected");
    wait_for("the problem", || (count(false) == DATABASES && is_reported()).then_some(()));

    site.server.kill();
    site.server.restart();
    // If the server had not stored the silence yet, it allows for those reports again.
    let restarted = Instant::now();
    wait_for("their time", || (count(false) == DATABASES || restarted.elapsed().as_secs() >= 20).then_some(()));
    wait_for("the problem to return", || (count(false) == DATABASES && is_reported()).then_some(()));
    highwater(["db", "dismiss", &url]).ok();
    site.server.kill();
    site.server.restart();
    // A report makes the server read what it has stored.
    let capture = Running::ready(&mut site.protect("data", &["--exclude", "[1-9]*"]));
    wait_for("one report", || (count(true) > 0).then_some(()));
    assert_eq!((count(true), count(false)), (1, 0));
    capture.stop();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn link_that_leaves_the_directory_is_named_when_it_appears() {
    let site = Site::empty();
    create(&site, "outside/a.db");
    let mut capture = Running::ready(&mut site.protect("data/", &[]));
    std::os::unix::fs::symlink(site.path("outside"), site.path("data/tenant")).unwrap();
    capture.wait_for("tenant is a symbolic link");
}
