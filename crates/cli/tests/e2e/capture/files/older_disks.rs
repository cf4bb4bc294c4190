//! A disk that another machine has followed, and what it must not mix into the stored directory.

use super::{listed, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use std::fs;

/// `one/` has `a.db` and `b.db`.
fn two_databases(flag: &str) -> Place {
    let place = Place::new(Kind::Folder);
    write(&place, "one/photo", "tea");
    stock_write(&place.path("one/b.db"), CREATE);
    place.sql(&format!("{flag} URL one/"), "one/a.db", CREATE).ok();
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unsent_changes_are_kept_or_set_aside_together() {
    for (flag, other_write, rows) in [
        ("--files", insert(3), ["1,3", "1"]),
        ("--files", "SELECT 1".to_owned(), ["1,2", "1,2"]),
        ("", insert(3), ["1,3", "1,2"]),
    ] {
        let place = two_databases(flag);
        for file in ["one/a.db", "one/b.db"] {
            stock_write(&place.path(file), &insert(2));
        }
        place.sql("URL two/", "two/a.db", &other_write).ok();
        let start = place.run("protect URL one/ -- true");
        assert_eq!(start.fails(0, &[]).contains("half applied"), flag.is_empty(), "{}", start.stderr);
        assert_eq!(["URL/a.db", "URL/b.db"].map(|url| place.restored(url)), rows);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_older_database_does_not_stand_in_for_a_lost_one() {
    let place = two_databases("--files");
    place.sql("URL two/", "two/a.db", &insert(2)).ok();
    place.run("protect URL two/ -- touch two/later").ok();
    fs::remove_file(place.path("replica/app/a.db/root")).unwrap();
    place.run("protect URL one/ --timeout-s 2 -- true").fails(1, &["cannot be brought up to date"]);
    fs::remove_dir_all(place.path("replica/app/a.db")).unwrap();
    place.run("protect URL one/ -- true").fails(1, &["LACKS the later commits"]);
    place.run("protect URL two/ --adopt -- true").ok();
    assert_eq!(place.restored("URL/a.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deleted_database_that_had_set_changes_aside_leaves_the_verdict() {
    let place = two_databases("--files");
    stock_write(&place.path("one/b.db"), &insert(2));
    place.sql("URL two/", "two/b.db", &insert(3)).ok();
    place.run("protect URL one/ -- rm one/b.db").ok();
    let _running = place.sidecar("URL one/");
    wait_for("protection", || (place.run("db status --check one").status == 0).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_is_not_moved_into_another() {
    for (own, other) in [("--files", ""), ("", "--files")] {
        let place = two_databases(own);
        fs::create_dir(place.path("other")).unwrap();
        place.sql(&format!("{other} URL-2 other/"), "other/z.db", CREATE).ok();
        place.run("db move URL URL-2 --yes").fails(1, &["another protected directory; nothing was moved"]);
        assert_eq!(listed(&place, "URL-2"), "z.db");
        place.sql("URL one/", "one/a.db", &insert(2)).ok();
    }
}

/// Runs `change`, and rolls `URL` back to the time before it.
fn roll_back(place: &Place, change: &str) {
    let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    place.run(&format!("protect URL one/ -- sh -c '{change}'")).ok();
    place.run(&format!("db rollback URL --at {time} --yes")).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn whatever_has_taken_a_database_s_name_gives_way_after_a_rollback() {
    for change in [
        "mv one/a.db one/v2.db; ln -s v2.db one/a.db",
        "mv one/a.db outside.db; ln -s ../outside.db one/a.db",
        "rm one/a.db; echo note > one/a.db",
        "rm one/a.db; mkdir one/a.db; touch one/a.db/inner",
    ] {
        let place = two_databases("--files");
        roll_back(&place, change);
        place.sql("URL one/", "one/a.db", &insert(2)).fails(0, &["in the way of stored databases"]);
        assert!(!place.path("one/a.db").is_symlink(), "{change}");
        assert_eq!((place.restored("URL/a.db").as_str(), listed(&place, "URL").as_str()), ("1,2", "a.db b.db photo"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_a_start_reaches_through_a_link_is_in_the_verdict() {
    let place = two_databases("");
    fs::rename(place.path("one/a.db"), place.path("outside.db")).unwrap();
    std::os::unix::fs::symlink("../outside.db", place.path("one/a.db")).unwrap();
    fs::remove_dir_all(place.path("one/a.db-capture")).unwrap();
    let _running = place.sidecar("URL one/");
    assert_eq!(place.run("db status one --json").json()["databases"].as_array().unwrap().len(), 2);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_unfinished_start_leaves_no_mix_to_run_on() {
    let mut place = Place::new(Kind::Server);
    write(&place, "one/photo", "tea");
    place.sql("--files URL one/", "one/a.db", CREATE).ok();
    roll_back(&place, "echo later > one/photo");
    // The start fails when it sets that file aside, which follows the start of the databases.
    write(&place, "one/.highwater/lost", "");
    place.run("protect URL one/ -- true").fails(1, &["cannot write"]);
    fs::remove_file(place.path("one/.highwater/lost")).unwrap();
    place.set_down(true);
    place.run("protect URL one/ --timeout-s 1 -- true").fails(5, &["is older than the stored directory"]);
    place.set_down(false);
    assert_eq!(place.run("protect URL one/ -- cat one/photo").ok(), "tea");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_at_a_closed_url_replaces_nothing() {
    let place = two_databases("--files");
    stock_write(&place.path("one/a.db"), &insert(2));
    roll_back(&place, "true");
    place.run("db move URL URL-2 --yes").ok();
    place.run("protect URL one/ -- true").fails(1, &["has moved"]);
    assert_eq!(stock(&place.path("one/a.db"), ROWS), "1,2\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_program_at_a_closed_url_is_never_protected() {
    let place = two_databases("");
    place.run("db move URL URL-2 --yes").ok();
    let check = format!("{} db status --check one", env!("CARGO_BIN_EXE_highwater"));
    place.run(&format!("protect URL one/ -- {check}")).fails(5, &["not protected", "closed to writes"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_second_move_of_a_closed_url_says_that_it_is_outdated() {
    for flag in ["--files", ""] {
        let place = two_databases(flag);
        assert!(!place.run("db move URL URL-2 --yes").fails(0, &[]).contains("LACKS"));
        place.run("db move URL URL-3").fails(1, &["LACKS", "nothing was moved"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_a_fenced_program_creates_is_set_aside() {
    // `protect` checks for a takeover after two seconds, so on a busy machine it can exit before the database exists.
    let place = wait_for("a run that has found the database", || {
        let place = two_databases("--files");
        let running = place.sidecar("URL one/");
        place.run("protect URL two/ -- true").ok();
        stock_write(&place.path("one/new.db"), CREATE);
        write(&place, "one/upload", "tea");
        running.ends(100, "fenced").contains("new.db").then_some(place)
    });
    for _ in 0..2 {
        place.run("protect URL one/ -- true").ok();
        assert!(!place.path("one/new.db").exists());
        assert_eq!(listed(&place, "URL"), "a.db b.db photo");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_plain_file_gives_way_to_the_database_that_has_taken_its_name() {
    let place = two_databases("--files");
    stock_write(&place.path("upload.db"), "CREATE TABLE other (x)");
    place.run("protect URL one/ -- mv upload.db one/c.db").ok();
    assert!(!place.path("one/c.db-capture").exists());
    place.run("protect URL two/ -- rm two/c.db").ok();
    place.sql("URL two/", "two/c.db", CREATE).ok();
    assert_eq!(place.sql("URL one/", "one/c.db", ROWS).ok(), "1\n");
    place.run("db export-lost one/c.db").ok();
    assert_eq!(stock(&place.path("one/c.lost.db"), ".tables"), "other\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_that_has_rejoined_a_restored_server_keeps_its_later_files() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/page", "first");
    place.sql("URL data/ --files", "data/a.db", CREATE).ok();
    place.run(&format!("backup {} backup", place.server_url)).ok();
    write(&place, "data/page", "second");
    place.sql("URL data/", "data/a.db", &insert(2)).ok();
    place.server().terminate();
    let data = place.server().data.clone();
    fs::remove_dir_all(&data).unwrap();
    place.run(&format!("restore backup --data {}", data.display())).ok();
    place.server().restart();
    place.follow(place.run("db rejoin data/").fails(1, &["rejoined"]), "protect").ok();
    assert_eq!(place.sql("URL new/", "new/a.db", ROWS).ok(), "1,2\n");
    assert_eq!(super::read(&place, "new/page").unwrap(), "second");
}
