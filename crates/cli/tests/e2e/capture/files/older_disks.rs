//! A disk that another machine has followed, and what it must not mix into the stored directory.

use super::{listed, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, insert};
use crate::content::stock_write;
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
