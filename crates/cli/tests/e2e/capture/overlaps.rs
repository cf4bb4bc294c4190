//! A start that has ended early, or has overlapped another, must not decide what a later one runs on.

use super::directories::confirm;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;
use std::time::SystemTime;

fn create(place: &Place, name: &str, sql: &str) {
    let file = place.path(name);
    fs::create_dir_all(file.parent().expect("a folder")).expect("it is created");
    stock_write(&file, &format!("{CREATE}; {sql}"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_existing_database_that_was_never_sent_does_not_give_way_to_a_new_one() {
    for name in ["a.db", ""] {
        let place = Place::new(Kind::S3);
        create(&place, "real/a.db", &format!("{}; CREATE TABLE big AS SELECT randomblob(2000000)", insert(2)));
        place.link.stalls_uploads.store(true, SeqCst);
        drop(place.sidecar(&format!("URL real/{name}")));
        place.link.stalls_uploads.store(false, SeqCst);
        place.sql(&format!("URL empty/{name} --start-empty --timeout-s 1"), "empty/a.db", CREATE).ok();
        for _ in 0..2 {
            place.run(&format!("protect URL real/{name} -- true")).fails(1, &["not_empty", "--adopt"]);
            assert_eq!(stock(&place.path("real/a.db"), ROWS), "1,2\n");
        }
        place.run(&format!("protect URL real/{name} --adopt -- true")).ok();
        assert_eq!(place.sql(&format!("URL empty/{name}"), "empty/a.db", ROWS).ok(), "1,2\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_existing_database_that_was_sent_gives_way_to_later_commits() {
    let place = Place::new(Kind::Folder);
    create(&place, "one/a.db", "");
    place.run("protect URL one/ -- true").ok();
    stock_write(&place.path("one/a.db"), &insert(2));
    // So much is downloaded instead of replayed, which replaces the mirror.
    place.sql("URL two/", "two/a.db", &format!("{}; CREATE TABLE big AS SELECT randomblob(20000000)", insert(3))).ok();
    assert_eq!(place.sql("URL one/", "one/a.db", ROWS).ok(), "1,3\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_the_fenced_machine_was_creating_can_be_created_again() {
    for flag in ["", "--files"] {
        let place = Place::new(Kind::Server);
        place.sql(&format!("URL old/ {flag}"), "old/a.db", CREATE).ok();
        // Like a fenced machine's, its stream exists at the takeover, and gets its first commit afterwards.
        create(&place, "late.db", "");
        place.run("db bind late.db URL/b.db").ok();
        let gated = place.gated("URL new/");
        place.run("db push late.db").ok();
        create(&place, "new/b.db", &insert(2));
        confirm(&gated);
        assert_eq!(place.restored("URL/b.db"), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_at_another_applications_url_leaves_nothing_that_blocks_the_right_one() {
    for flag in ["", "--files"] {
        let place = Place::new(Kind::Folder);
        place.sql(&format!("URL shop/ {flag}"), "shop/shop.db", CREATE).ok();
        create(&place, "office/2026/payroll.db", "");
        place.run(&format!("protect URL-2 office/ {flag} -- true")).ok();
        // The refusal can come before the download.
        crate::fixture::wait_for("a download", || {
            place.run("protect URL-2 shop/ -- true").fails(1, &["bound_elsewhere"]);
            place.path("shop/2026/payroll.db-capture/mirror").exists().then_some(())
        });
        place.run("protect URL shop/ -- true").ok();
        assert!(!place.path("shop/2026").exists());
        assert!(!place.run("ls URL").ok().contains("2026"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_on_a_restored_copy_names_the_databases_that_have_left_since() {
    for (flag, names) in [("--files", "gone.db, old.db"), ("", "old.db")] {
        let place = Place::new(Kind::Folder);
        ["main", "gone", "old"].into_iter().for_each(|name| create(&place, &format!("data/{name}.db"), ""));
        place.run(&format!("protect URL data/ {flag} -- true")).ok();
        place.run("db restore URL copy/").ok();
        place.run("protect URL data/ -- sh -c 'rm data/gone.db; mv data/old.db data/new.db'").ok();
        place.run("protect URL copy/ -- true").fails(0, &["were deleted or renamed", names]);
        assert!(!place.run("protect URL copy/ -- true").fails(0, &[]).contains("warning"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_refused_first_start_leaves_the_directory_as_it_was() {
    let place = Place::new(Kind::Folder);
    place.sql("URL other/", "other/z.db", CREATE).ok();
    create(&place, "data/a.db", "");
    create(&place, "data/z.db", &insert(2));
    // The program's own folders have the names of capture's.
    let shots = ["a.db", "z.db"].map(|name| place.path(&format!("data/{name}-capture/shot.png")));
    for shot in &shots {
        fs::create_dir(shot.parent().unwrap()).and_then(|()| fs::write(shot, "shot")).unwrap();
    }
    place.run("protect URL data/ -- true").fails(1, &["not_empty", "choose another URL"]);
    assert!(shots.iter().all(|shot| shot.exists()));
    assert_eq!(place.sql("URL-2 data/", "data/z.db", ROWS).ok(), "1,2\n");
    assert_eq!(place.restored("URL-2/a.db"), "1");
}

/// The names of the objects in the log of a stream in a `file://` bucket, with the times of their writes.
fn log_objects(place: &Place, stream: &str) -> BTreeMap<OsString, SystemTime> {
    let folders = place.path(stream).read_dir().expect("a stream").flatten();
    let objects = folders.filter_map(|folder| folder.path().join("log").read_dir().ok()).flatten().flatten();
    objects.map(|it| (it.file_name(), it.metadata().and_then(|it| it.modified()).expect("a time"))).collect()
}

/// Otherwise the old machine could store an emptied file, and be unable to send the commit that has its lines.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_takeover_fences_the_files_before_the_databases() {
    let place = Place::new(Kind::Folder);
    create(&place, "old/a.db", "CREATE TABLE big AS SELECT randomblob(2000000)");
    fs::write(place.path("old/inbox"), "line").unwrap();
    place.run("protect URL old/ --files -- true").ok();
    let before = ["replica/app", "replica/app/a.db"].map(|stream| (stream, log_objects(&place, stream)));
    place.run("protect URL new/ -- true").ok();
    let [files, database] = before.map(|(stream, before)| {
        log_objects(&place, stream).into_iter().find(|(name, _)| !before.contains_key(name)).expect("a claim").1
    });
    assert!(files <= database, "{files:?}, {database:?}");
}
