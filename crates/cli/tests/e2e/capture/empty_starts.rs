//! Starts that find no database, or the wrong one. Each follows the advice that it gets.

use super::forms::verdicts;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Running, insert};
use crate::content::stock_write;
use crate::fixture::{free_port, wait_for};
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

const BIG: &str = "CREATE TABLE big AS SELECT randomblob(2000000)";

#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn must_exist_refuses_an_empty_start_and_writes_nothing() {
    for path in ["data/a.db", "data/"] {
        let place = Place::new(Kind::Folder);
        place.sql(&format!("URL {path} --must-exist"), "data/a.db", CREATE).fails(3, &["database_missing"]);
        assert_eq!(fs::read_dir(place.path("")).unwrap().count(), 0);
        place.sql(&format!("URL {path}"), "data/a.db", CREATE).fails(0, &["starts empty"]);
        fs::remove_dir_all(place.path("data")).unwrap();
        assert_eq!(place.sql(&format!("URL {path} --must-exist"), "data/a.db", ROWS).ok(), "1\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn litestream_replica_refuses_an_empty_start() {
    for (path, below, has_restored) in [("data/a.db", "", true), ("data/a.db", "", false), ("data/", "/a.db", true)] {
        let place = Place::new(Kind::Folder);
        let object = place.path(&format!("replica/app{below}/ltx/0/0000000000000001-0000000000000001.ltx"));
        fs::create_dir_all(object.parent().unwrap()).unwrap();
        fs::write(&object, "LTX1").unwrap();
        place.sql(&format!("URL {path}"), "data/a.db", CREATE).fails(3, &["Litestream", "--start-empty"]);
        if has_restored {
            stock_write(&place.path("data/a.db"), CREATE);
            place.sql(&format!("URL {path}"), "data/a.db", ROWS).fails(0, &["uploading"]);
        } else {
            place.sql(&format!("URL {path} --start-empty"), "data/a.db", CREATE).ok();
        }
        fs::remove_dir_all(place.path("data")).unwrap();
        assert_eq!(place.sql(&format!("URL {path}"), "data/a.db", ROWS).ok(), "1\n");
        assert!(object.exists());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unfinished_first_upload_is_not_protected_and_refuses_an_empty_start() {
    for (kind, name, copies) in [(Kind::S3, "a.db", false), (Kind::Server, "", false), (Kind::S3, "", true)] {
        let place = Place::new(kind);
        fs::create_dir(place.path("old")).unwrap();
        stock_write(&place.path("old/a.db"), &format!("{CREATE}; {BIG}"));
        place.link.stalls_uploads.store(true, SeqCst);
        let port = free_port();
        let uploading = place.sidecar(&format!("URL old/{name} --metrics {port}"));
        assert_eq!(verdicts(&place, &format!("old/{name}"), port), [false; 4]);
        drop(uploading);
        place.link.stalls_uploads.store(false, SeqCst);
        place.sql(&format!("URL new/{name} --timeout-s 2"), "new/a.db", CREATE).fails(3, &["has not finished"]);
        if copies {
            fs::copy(place.path("old/a.db"), place.path("new/a.db")).unwrap();
        }
        place.run(&format!("protect URL {}/{name} -- true", if copies { "new" } else { "old" })).ok();
        assert_eq!(place.sql(&format!("URL third/{name}"), "third/a.db", ROWS).ok(), "1\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_whose_first_commit_was_cut_short_starts_empty() {
    for (name, stream) in [("a.db", "URL"), ("", "URL/a.db")] {
        let place = Place::new(Kind::Server);
        place.link.stalls_uploads.store(true, SeqCst);
        let running = place.sidecar(&format!("URL old/{name}"));
        stock_write(&place.path("old/a.db"), BIG);
        wait_for("a part", || (place.run(&format!("stream read {stream}")).stdout.len() > 1_000).then_some(()));
        drop(running);
        place
            .sql(&format!("URL new/{name} --timeout-s 2 --must-exist"), "new/a.db", CREATE)
            .fails(3, &["--must-exist"]);
        let start = place.sql(&format!("URL new/{name} --timeout-s 3"), "new/a.db", CREATE);
        assert_eq!(start.fails(0, &["starts empty"]).contains("its first upload never finished"), name.is_empty());
        assert_eq!(place.restored(stream), "1");
    }
}

/// Regression: the start took the late part for the upload of a running machine, and failed with `empty`.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn part_of_a_first_commit_can_arrive_after_its_machine_was_lost() {
    let place = Place::new(Kind::Server);
    let stored_bytes = || place.run("stream read URL/app.db").stdout.len();
    let allow_one_write = || place.link.commit_writes_max.fetch_add(1, SeqCst);
    allow_one_write();
    let old = place.sidecar("URL old/");
    stock_write(&place.path("old/app.db"), "CREATE TABLE big AS SELECT randomblob(8000000)");
    let is_write_held = || place.link.commit_writes.load(SeqCst) > place.link.commit_writes_max.load(SeqCst);
    let first_part = wait_for("a part", || {
        let bytes = is_write_held().then(stored_bytes)?;
        if bytes <= 1_000 {
            allow_one_write();
        }
        (bytes > 1_000).then_some(bytes)
    });
    let mut new = Running::spawn(&mut place.command("protect URL new/ --timeout-s 4"));
    wait_for("its download", || place.path("new/app.db-capture/state.json").exists().then_some(()));
    allow_one_write();
    wait_for("another part", || (stored_bytes() > first_part).then_some(()));
    drop(old);
    new.wait_for("its first upload never finished");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn interrupted_move_refuses_an_empty_start() {
    let place = Place::new(Kind::Server);
    place.sql("URL a.db", "a.db", &format!("{CREATE}; {BIG}")).ok();
    place.link.stalls_uploads.store(true, SeqCst);
    let moving = Running::spawn(place.command("db move URL URL-new --yes").env("TMPDIR", place.path("")));
    wait_for("a part", || (place.run("stream read URL-new").stdout.len() > 1_000).then_some(()));
    drop(moving);
    place.link.stalls_uploads.store(false, SeqCst);
    place.sql("URL-new b.db --timeout-s 2", "b.db", CREATE).fails(3, &["db move"]);
    place.run("db move URL URL-new --yes").ok();
    assert_eq!(place.sql("URL-new b.db", "b.db", ROWS).ok(), "1\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn advice_after_a_mistyped_url_begins_with_the_choices_that_keep_the_rows() {
    let place = Place::new(Kind::Folder);
    place.sql("URL old.db", "old.db", CREATE).ok();
    let refusals = ["a.db", "b.db"].map(|file| {
        place.sql(&format!("URL-{file} {file}"), file, "CREATE TABLE t AS SELECT 7 AS n").ok();
        place.sql(&format!("URL {file}"), file, ROWS).fails(1, &["bound_elsewhere"]).to_owned()
    });
    let order = [" away", "To replace that database", "--adopt"].map(|words| refusals[0].find(words).unwrap());
    assert!(order.is_sorted(), "{}", refusals[0]);
    assert!(!refusals[0].contains("set-url"), "{}", refusals[0]);
    place.run("db set-url a.db URL").fails(1, &["other_stream"]);
    for name in ["a.db", "a.db-capture"] {
        fs::rename(place.path(name), place.path(&format!("kept-{name}"))).unwrap();
    }
    assert_eq!(place.sql("URL a.db", "a.db", ROWS).ok(), "1\n");
    place.follow(&refusals[1], "--adopt").ok();
    assert_eq!(place.restored("URL"), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn adopt_refills_a_bucket_that_was_emptied_under_its_writer() {
    for (path, stream) in [("data/a.db", "URL"), ("data/", "URL/a.db")] {
        let place = Place::new(Kind::Folder);
        place.sql(&format!("URL {path}"), "data/a.db", CREATE).ok();
        // The writer's next upload leaves an object without a root.
        fs::remove_file(place.path(&stream.replace("URL", "replica/app")).join("root")).unwrap();
        stock_write(&place.path("data/a.db"), &insert(2));
        place.run(&format!("protect URL other-{path} --adopt -- true")).fails(1, &["root is missing"]);
        place.run(&format!("protect URL {path} --adopt -- true")).ok();
        assert_eq!(place.restored(stream), "1,2");

        fs::remove_dir_all(place.path("replica")).unwrap();
        let refused = place.run(&format!("protect URL {path} -- true"));
        place.follow(refused.fails(1, &["any mount", "replaces nothing"]), "--adopt").ok();
        assert_eq!(place.restored(stream), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_machine_waits_for_the_bucket_of_its_directory() {
    let mut place = Place::new(Kind::S3);
    place.sql("URL old/", "old/a.db", CREATE).ok();
    place.set_down(true);
    let mut running = Running::spawn(&mut place.command("protect URL new/ -- true"));
    running.wait_for("waiting up to 60 s");
    place.set_down(false);
    running.ends(0, "restored 1 database (");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn empty_start_leaves_its_url_free_for_a_key_and_advice_names_that_key() {
    let place = Place::new(Kind::Folder);
    fs::write(place.path("key"), "k".repeat(40)).unwrap();
    place.run("protect URL a.db -- true").ok();
    place.sql("URL a.db --key-file key --deployment production", "a.db", CREATE).ok();
    fs::rename(place.path("replica/app"), place.path("replica/app-renamed")).unwrap();
    let start = || place.sql("URL-renamed a.db --key-file key --deployment production", "a.db", ROWS);
    place.follow(start().fails(1, &["bound_elsewhere"]), "set-url").ok();
    assert_eq!(start().ok(), "1\n");
}

/// Runs the command up to its first request that begins so.
fn hold_at(place: &Place, request: &'static str, command: &str) -> Running {
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some((request, false));
    let running = Running::spawn(&mut place.command(command));
    wait_for("the request", || held().filter(|(_, has_come)| *has_come));
    running
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_machine_that_has_started_empty_leaves_a_later_first_upload_alone() {
    let place = Place::new(Kind::S3);
    let empty = place.sidecar("URL new/a.db --timeout-s 2");
    fs::create_dir(place.path("old")).unwrap();
    stock_write(&place.path("old/a.db"), &format!("{CREATE}; {BIG}"));
    let mut uploading = hold_at(&place, "PUT /bucket/app/_", "protect URL old/a.db");
    stock_write(&place.path("new/a.db"), "CREATE TABLE t (n); INSERT INTO t VALUES (2)");
    empty.ends(100, "fenced");
    *place.link.held_request.lock().unwrap() = None;
    uploading.wait_for("highwater: capturing");
    uploading.stop();
    assert_eq!(place.restored("URL"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_empty_start_is_refused_if_a_first_upload_begins_before_its_claim() {
    for (held, has_fenced) in [("PUT /bucket/app/.protect/writer/", false), ("PUT /bucket/app/.protect/root", true)] {
        let place = Place::new(Kind::S3);
        let empty = hold_at(&place, held, "protect URL new/");
        fs::create_dir(place.path("old")).unwrap();
        stock_write(&place.path("old/a.db"), &format!("{CREATE}; {BIG}"));
        place.link.holds_uploads.store(true, SeqCst);
        let uploading = place.sidecar("URL old/");
        *place.link.held_request.lock().unwrap() = None;
        empty.ends(3, "has just begun the transfer");
        place.link.holds_uploads.store(false, SeqCst);
        if has_fenced {
            drop(uploading);
            place.run("protect URL old/ -- true").ok();
        } else {
            uploading.stop();
        }
        assert_eq!(place.restored("URL/a.db"), "1");
    }
}
