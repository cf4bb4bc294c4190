//! What a pending file costs when its machine is lost or replaced.

use super::earlier_times::now;
use super::{noise, read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, Running, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{signal, wait_for};
use rustix::process::Signal;
use std::fs;
use std::fs::File;
use std::io::Write as _;
use std::sync::atomic::Ordering::SeqCst;

fn start(place: &Place) -> Gated {
    write(place, "data/manifest", "old");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/ --files --files-wait 100kB");
    stock_write(&place.path("data/app.db"), &insert(2));
    confirm(&gated);
    gated
}

fn compact(place: &Place, gated: &Gated) {
    write(place, "merged", noise(1, 1 << 20));
    fs::rename(place.path("merged"), place.path("data/merged")).expect("it is renamed");
    write(place, "data/manifest", "merged");
    stock_write(&place.path("data/app.db"), &insert(3));
    confirm(gated);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_lost_upload_is_reported_with_the_way_back_until_it_is_dismissed() {
    let place = Place::new(Kind::Server);
    let gated = start(&place);
    let whole = tree(&place.path("data"));
    place.link.stalls_uploads.store(true, SeqCst);
    compact(&place, &gated);
    place.run("db status data --check").fails(5, &["files_pending"]);
    drop(gated);
    place.link.stalls_uploads.store(false, SeqCst);

    let incomplete = place.run("db restore URL copy/");
    assert_eq!(incomplete.status, 6);
    place.follow(&incomplete.stderr, "restore").ok();
    assert_eq!((tree(&place.path("whole")), &*stock(&place.path("whole/app.db"), ROWS)), (whole.clone(), "1,2\n"));

    let first = place.run("protect URL new/ -- true").stderr;
    assert!(first.contains("merged is missing"), "{first}");
    let gated = place.gated("URL new/");
    wait_for("the status", || place.run("db status new").ok().contains("merged is missing").then_some(()));
    wait_for("the verdict", || place.run("db status new --check").stderr.contains("accept the loss").then_some(()));
    place.run("db restore URL lacking/").fails(6, &["merged is missing"]);
    place.run("db dismiss new").ok();
    wait_for("protection", || (place.run("db status new --check").status == 0).then_some(()));
    place.run("db restore URL accepted/").ok();
    assert!(!place.run("db status new").ok().contains("merged"));
    assert_eq!(read(&place, "new/manifest").unwrap(), "merged");
    drop(gated);

    place.follow(&first.replace("db rollback", "db rollback --yes"), "rollback").ok();
    assert_eq!(place.sql("URL new/", "new/app.db", ROWS).ok(), "1,2\n");
    assert_eq!(tree(&place.path("new")), whole);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn after_a_second_lost_upload_the_way_back_still_leads_before_the_first() {
    let place = Place::new(Kind::Server);
    let gated = start(&place);
    let whole = tree(&place.path("data"));
    place.link.stalls_uploads.store(true, SeqCst);
    compact(&place, &gated);
    drop(gated);

    let gated = place.gated("URL new/ --files --files-wait 100kB");
    confirm(&gated);
    write(&place, "new/second", noise(2, 1 << 20));
    confirm(&gated);
    drop(gated);
    place.link.stalls_uploads.store(false, SeqCst);

    for command in ["db restore URL copy/", "protect URL third/ -- true"] {
        place.follow(&place.run(command).stderr, "restore").ok();
        assert_eq!(tree(&place.path("whole")), whole, "{command}");
        fs::remove_dir_all(place.path("whole")).unwrap();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rollback_into_an_upload_warns_of_the_deletions_that_waited_for_it() {
    let place = Place::new(Kind::Server);
    let gated = start(&place);
    place.link.stalls_uploads.store(true, SeqCst);
    compact(&place, &gated);
    fs::remove_file(place.path("data/manifest")).unwrap();
    confirm(&gated);
    let time = now();
    drop(gated);
    place.link.stalls_uploads.store(false, SeqCst);
    place.run("protect URL data/ -- true").ok();

    let rollback = place.run(&format!("db rollback URL --at {time} --yes"));
    rollback.fails(0, &["deleted or renamed during that upload may come back", "the last whole state"]);
    place.run("protect URL new/ -- true").ok();
    assert!(place.path("new/manifest").exists() && place.path("new/merged").exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deploy_waits_for_the_upload_of_the_old_machine() {
    let place = Place::new(Kind::Server);
    let gated = start(&place);
    stock_write(&place.path("data/tenant.db"), CREATE);
    confirm(&gated);
    place.link.holds_uploads.store(true, SeqCst);
    compact(&place, &gated);
    let mut new = Running::spawn(&mut place.command("protect URL new/"));
    new.wait_for("still uploading merged");
    // The second line follows the time after which a silent machine counts as gone.
    wait_for("a long wait", || (new.log().matches("still uploading").count() == 2).then_some(()));
    fs::remove_file(place.path("data/tenant.db")).unwrap();
    write(&place, "data/later", noise(2, 1 << 20));
    confirm(&gated);
    place.link.holds_uploads.store(false, SeqCst);
    new.wait_for("highwater: capturing");
    assert!(!place.path("new/tenant.db").exists());
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deploy_waits_for_an_upload_during_a_slow_cut() {
    let place = Place::new(Kind::Server);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/ --files --files-wait 500kB");
    confirm(&gated);
    place.link.holds_uploads.store(true, SeqCst);
    compact(&place, &gated);
    write(&place, "photo", noise(2, 400_000));
    fs::rename(place.path("photo"), place.path("data/photo")).unwrap();
    let mut new = Running::spawn(&mut place.command("protect URL new/"));
    wait_for("a long wait", || {
        assert!(!new.log().contains("highwater: capturing"), "the old machine was given up");
        (new.log().matches("still uploading").count() == 2).then_some(())
    });
    place.link.holds_uploads.store(false, SeqCst);
    new.wait_for("highwater: capturing");
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restart_keeps_the_deletions_and_renames_that_waited_for_an_upload() {
    let place = Place::new(Kind::Server);
    write(&place, "data/queue/job", "pay");
    let gated = start(&place);
    place.link.stalls_uploads.store(true, SeqCst);
    compact(&place, &gated);
    for (old, new) in [("data/queue", "data/done"), ("data/merged", "data/renamed")] {
        fs::rename(place.path(old), place.path(new)).unwrap();
    }
    fs::remove_file(place.path("data/manifest")).unwrap();
    confirm(&gated);
    let confirmed = tree(&place.path("data"));
    drop(gated);
    place.link.stalls_uploads.store(false, SeqCst);
    let start = place.run("protect URL data/ -- true");
    assert!(start.status == 0 && !start.stderr.contains("missing"), "{}", start.stderr);
    place.run("db restore URL copy/").ok();
    assert_eq!([tree(&place.path("data")), tree(&place.path("copy"))], [confirmed.clone(), confirmed]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rotated_log_keeps_its_stored_part() {
    let place = Place::new(Kind::Server);
    let stored = "one\n".repeat(50_000);
    write(&place, "data/app.log", &stored);
    let gated = start(&place);
    place.link.stalls_uploads.store(true, SeqCst);
    signal(&gated.capture.process, Signal::STOP);
    File::options().append(true).open(place.path("data/app.log")).unwrap().write_all(&noise(1, 1 << 20)).unwrap();
    fs::rename(place.path("data/app.log"), place.path("data/app.log.1")).unwrap();
    write(&place, "data/app.log", "two\n");
    signal(&gated.capture.process, Signal::CONT);
    confirm(&gated);
    assert_eq!(place.run("db restore URL copy/").status, 6);
    assert!(read(&place, "copy/app.log.1") == Some(stored));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_keeps_a_mark_until_its_last_commits_are_sent() {
    let place = Place::new(Kind::Server);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/ --files --files-wait 1kB");
    confirm(&gated);
    place.link.holds_uploads.store(true, SeqCst);
    signal(&gated.capture.process, Signal::STOP);
    write(&place, "data/index", noise(1, 2_000));
    stock_write(&place.path("data/app.db"), "CREATE TABLE large AS SELECT randomblob(1000000)");
    signal(&gated.capture.process, Signal::TERM);
    signal(&gated.capture.process, Signal::CONT);
    let record = || serde_json::from_str::<serde_json::Value>(&read(&place, "data/.highwater/files.json")?).ok();
    wait_for("the last cut", || record()?["closed_ms"].as_u64());
    assert_eq!(place.run("db status URL --json").json()["files"]["pending"], serde_json::json!(["index"]));
    // The file was first seen with that commit, so the state before both is whole.
    place.run("db restore URL early/").fails(0, &["not stored in time", "index"]);
    assert!(!place.path("early/index").exists());
    place.link.holds_uploads.store(false, SeqCst);
    gated.capture.ends(0, "all changes are stored");
    place.run("db restore URL late/").ok();
    assert!(place.path("late/index").exists());
}
