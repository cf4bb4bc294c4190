//! A program moves the lines of a file into a database, and its machine is lost before that commit is stored.

use super::busy::await_protection;
use super::damage::slots;
use super::disks::reboot;
use super::{noise, read, write};
use crate::capture::directories::confirm;
use crate::capture::gate::{Gated, assert_silent, line, respond};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, WAL_MODE, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{copy_folder, signal, wait_for};
use rustix::process::Signal;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

const BEFORE: (&str, &str) = ("1", "2");
const AFTER: (&str, &str) = ("1,2", "none");

/// The file `inbox` has a confirmed line, and the commits of `app.db` no longer reach the store.
pub(super) fn confirm_a_line(kind: Kind) -> (Place, Gated) {
    let place = Place::new(kind);
    write(&place, "data/inbox", "");
    stock_write(&place.path("data/other.db"), CREATE);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    await_protection(&place);
    write(&place, "data/inbox", "2");
    confirm(&gated);
    place.link.refuses_commits.store(true, SeqCst);
    (place, gated)
}

/// Returns once the store has the overwritten file.
fn import(place: &Place) {
    stock_write(&place.path("data/app.db"), &insert(2));
    store(place, "inbox", "none");
}

fn store(place: &Place, name: &str, contents: &str) {
    write(place, &format!("data/{name}"), contents);
    await_size(place, name, contents.len());
}

fn await_size(place: &Place, name: &str, bytes: usize) {
    wait_for("the cut", || {
        let page = place.run("ls URL --json").json();
        page["paths"].as_array()?.iter().any(|it| it["path"] == name && it["bytes"] == bytes).then_some(())
    });
}

pub(super) fn kill(place: &Place, gated: Gated) {
    drop(gated);
    place.link.refuses_commits.store(false, SeqCst);
}

fn killed_during_an_import(kind: Kind) -> Place {
    let (place, gated) = confirm_a_line(kind);
    import(&place);
    kill(&place, gated);
    place
}

#[track_caller]
fn assert_state(place: &Place, root: &str, (rows, inbox): (&str, &str)) {
    let found = stock(&place.path(root).join("app.db"), ROWS);
    assert_eq!((found.trim(), read(place, &format!("{root}/inbox")).as_deref()), (rows, Some(inbox)));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_and_a_new_machine_keep_the_line() {
    for kind in [Kind::S3, Kind::Server] {
        let place = killed_during_an_import(kind);
        let restore = place.run("db restore URL copy/");
        assert_state(&place, "copy", BEFORE);
        place.follow(restore.fails(0, &["app.db", "inbox"]), "--only").ok();
        assert_eq!(read(&place, "later/inbox").unwrap(), "none");

        // Its commit gets the number of the lost one.
        let start = place.sql("URL new/", "new/app.db", &insert(3));
        assert_state(&place, "new", ("1,3", "2"));
        place.run("db restore URL again/").ok();
        assert_state(&place, "again", ("1,3", "2"));
        let advice = start.fails(0, &["app.db", "inbox"]);
        let time = advice.split("--at ").nth(1).and_then(|rest| rest.split('`').next()).unwrap();
        place.run(&format!("db rollback URL --at {time} --yes")).ok();
        place.run("db restore URL then/").ok();
        assert_state(&place, "then", BEFORE);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_move_and_a_backup_keep_the_line() {
    let place = killed_during_an_import(Kind::Server);
    place.run(&format!("backup {} backup", place.server_url)).ok();
    place.run("restore backup --database apps/app --to copy/").ok();
    assert_state(&place, "copy", BEFORE);
    place.run("restore backup --database apps/app --into apps/app-3").ok();
    place.run("db move URL URL-2 --yes").ok();
    for copy in ["2", "3"] {
        place.run(&format!("db restore URL-{copy} {copy}/")).ok();
        assert_state(&place, copy, BEFORE);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn undoing_a_rollback_keeps_the_line() {
    let place = killed_during_an_import(Kind::S3);
    let versions = place.run("db history URL --json").json();
    let time = versions["files"]["changes"][0]["time"].as_str().unwrap();
    let rollback = place.run(&format!("db rollback URL --at {time} --yes")).ok();
    place
        .run(&format!("{} --yes", rollback.split("`highwater ").nth(1).unwrap().trim_end().trim_end_matches('`')))
        .ok();
    place.run("db restore URL copy/").ok();
    assert_state(&place, "copy", BEFORE);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_disk_that_has_the_commit_keeps_its_file() {
    for is_rebooted in [false, true] {
        let place = killed_during_an_import(Kind::S3);
        if is_rebooted {
            reboot(&place);
        }
        assert!(!place.run("protect URL data/ -- true").fails(0, &[]).contains("not stored in time"));
        assert_state(&place, "data", AFTER);
        place.run("db restore URL copy/").ok();
        assert_state(&place, "copy", AFTER);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_disk_that_has_lost_the_commit_gets_the_line_back() {
    let (place, gated) = confirm_a_line(Kind::S3);
    fs::create_dir(place.path("synced")).unwrap();
    fs::copy(place.path("data/app.db"), place.path("synced/app.db")).unwrap();
    copy_folder(&place.path("data/app.db-capture"), &place.path("synced/app.db-capture"));
    import(&place);
    kill(&place, gated);
    fs::copy(place.path("synced/app.db"), place.path("data/app.db")).unwrap();
    fs::remove_dir_all(place.path("data/app.db-capture")).unwrap();
    copy_folder(&place.path("synced/app.db-capture"), &place.path("data/app.db-capture"));
    reboot(&place);
    place.run("protect URL data/ -- true").fails(0, &["not stored in time", "inbox"]);
    assert_state(&place, "data", BEFORE);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_commit_of_another_database_keeps_the_file_and_names_the_state_before() {
    let (place, gated) = confirm_a_line(Kind::S3);
    import(&place);
    stock_write(&place.path("data/other.db"), &insert(2));
    wait_for("the commit", || (place.restored("URL/other.db") == "1,2").then_some(()));
    kill(&place, gated);
    let restore = place.run("db restore URL copy/");
    assert_state(&place, "copy", ("1", "none"));
    place.follow(restore.fails(0, &["warning", "app.db", "inbox"]), "earlier/").ok();
    assert_state(&place, "earlier", BEFORE);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_commit_that_is_stored_late_keeps_its_file() {
    let (place, gated) = confirm_a_line(Kind::S3);
    import(&place);
    let client = respond(&gated);
    assert_silent(&client);
    place.link.refuses_commits.store(false, SeqCst);
    assert_eq!(line(&client).unwrap(), "saved\n");
    kill(&place, gated);
    assert!(!place.run("db restore URL copy/").fails(0, &[]).contains("not stored in time"));
    assert_state(&place, "copy", AFTER);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_time_has_the_cuts_that_a_start_has_undone() {
    let (place, gated) = confirm_a_line(Kind::S3);
    import(&place);
    let last_change = || {
        let history = place.run("db history URL --json").json();
        history["files"]["changes"].as_array().unwrap().last().unwrap()["time"].as_str().unwrap().to_owned()
    };
    let time = last_change();
    write(&place, "data/later", "file");
    wait_for("a further cut", || (last_change() != time).then_some(()));
    kill(&place, gated);
    place.run(&format!("db restore URL before/ --at {time}")).ok();
    place.run("protect URL new/ -- true").ok();
    place.run(&format!("db restore URL after/ --at {time}")).ok();
    for root in ["before", "new", "after"] {
        assert_state(&place, root, BEFORE);
        assert_eq!(read(&place, &format!("{root}/later")), None);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacing_the_database_confirms_no_cut() {
    let (place, gated) = confirm_a_line(Kind::S3);
    import(&place);
    fs::copy(place.path("data/app.db"), place.path("copy.db")).unwrap();
    fs::rename(place.path("copy.db"), place.path("data/app.db")).unwrap();
    store(&place, "later", "file");
    kill(&place, gated);
    place.run("db restore URL copy/").ok();
    assert_state(&place, "copy", BEFORE);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_has_displaced_a_database_stays_with_a_warning() {
    let (place, gated) = confirm_a_line(Kind::S3);
    stock_write(&place.path("data/app.db"), &insert(2));
    write(&place, "export", "rows");
    fs::rename(place.path("export"), place.path("data/other.db")).unwrap();
    await_size(&place, "other.db", 4);
    kill(&place, gated);
    place.run("db restore URL copy/").fails(0, &["warning", "app.db", "other.db"]);
    assert_eq!(read(&place, "copy/other.db").unwrap(), "rows");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleting_the_stream_of_a_new_database_costs_no_file() {
    let (place, gated) = confirm_a_line(Kind::Folder);
    // The new database and the file are of one cut.
    signal(&gated.capture.process, Signal::STOP);
    stock_write(&place.path("data/new.db"), CREATE);
    write(&place, "data/upload", "file");
    signal(&gated.capture.process, Signal::CONT);
    confirm(&gated);
    wait_for("a cut that no longer waits for it", || {
        let last = fs::read(slots(&place, "").last()?).ok()?;
        (!String::from_utf8_lossy(&last).contains("new.db")).then_some(())
    });
    kill(&place, gated);
    place.run("db delete URL/new.db --yes").ok();
    place.run("db restore URL copy/").ok();
    assert_eq!(read(&place, "copy/upload").unwrap(), "file");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_a_new_database_has_displaced_is_named() {
    let (place, gated) = confirm_a_line(Kind::S3);
    stock_write(&place.path("data/app.db"), &insert(2));
    signal(&gated.capture.process, Signal::STOP);
    fs::remove_file(place.path("data/inbox")).unwrap();
    stock_write(&place.path("data/inbox"), &format!("{WAL_MODE}; {CREATE}"));
    signal(&gated.capture.process, Signal::CONT);
    wait_for("its first commit", || {
        let history = place.run("db history URL/inbox --json");
        (history.status == 0 && history.json()["last"]["commit"].as_u64() > Some(0)).then_some(())
    });
    kill(&place, gated);
    let restore = place.run("db restore URL copy/");
    place.follow(restore.fails(0, &["warning", "app.db", "inbox"]), "earlier/").ok();
    assert_state(&place, "earlier", BEFORE);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_commits_of_one_cut_are_stored_together() {
    let (place, gated) = confirm_a_line(Kind::Server);
    let status = || place.run("db status data/app.db --json").json();
    let commit = |row: u64| {
        let logged = || status()["commits"]["logged"].as_u64();
        let before = logged();
        stock_write(&place.path("data/app.db"), &insert(row));
        wait_for("the commit", || logged().filter(|logged| Some(*logged) > before));
    };
    commit(2);
    wait_for("its request", || status()["replication"]["attempts"].as_u64().filter(|attempts| *attempts > 0));
    // The cut of this file keeps the next commit back, while the request for the one before it is repeated.
    place.link.holds_uploads.store(true, SeqCst);
    write(&place, "data/upload", noise(1, 1 << 20));
    commit(3);
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some(("POST /v1/stream/apps/app/app.db ", false));
    place.link.refuses_commits.store(false, SeqCst);
    wait_for("the request", || held().filter(|(_, has_come)| *has_come));
    commit(4);
    write(&place, "data/inbox", "none");
    place.link.holds_uploads.store(false, SeqCst);
    await_size(&place, "inbox", "none".len());

    let writes_before = place.link.commit_writes.load(SeqCst);
    *held() = None;
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "1,2,3,4");
    assert_eq!(place.link.commit_writes.load(SeqCst) - writes_before, 1);
}
