//! A restore of a directory without `--files`, while its program moves rows from one name to another.

use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::insert;
use super::vacated::{databases, rename};
use crate::content::stock_write;
use crate::fixture::{text, wait_for};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;

const FIRST: &str = "data/a.db";
const LAST: &str = "data/z.db";

/// Restores `a.db` with the row 1 and `z.db` with 2 into `copy`. `act` runs between the two.
fn restore_around(act: impl FnOnce(&Place, &Gated)) -> Place {
    restore_after(|_, _| (), act)
}

/// The same after `prepare`, which must leave those two.
fn restore_after(prepare: impl FnOnce(&Place, &Gated), act: impl FnOnce(&Place, &Gated)) -> Place {
    let place = Place::new(Kind::Server);
    create(&place, FIRST, 1);
    create(&place, LAST, 2);
    std::fs::set_permissions(place.path(FIRST), PermissionsExt::from_mode(0o640)).expect("a file");
    let gated = place.gated("URL data/");
    confirm(&gated);
    prepare(&place, &gated);
    // As a new volume has.
    std::fs::create_dir_all(place.path("copy/lost+found")).expect("a folder");
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some(("GET /v1/stream/apps/app/z.db/file-access", false));
    let output = std::thread::scope(|scope| {
        let restore = scope.spawn(|| place.run("db restore --json URL copy/"));
        wait_for("the request", || held().filter(|(_, has_come)| *has_come));
        act(&place, &gated);
        confirm(&gated);
        *held() = None;
        restore.join().expect("no panic")
    });
    assert!(!output.stderr.contains("warning"), "{}", output.stderr);
    let page = output.json();
    let path = |entry: &Value| entry["path"].as_str().expect("a path").to_owned();
    let listed = Vec::from_iter(page["databases"].as_array().expect("a list").iter().map(path));
    std::fs::remove_dir(place.path("copy/lost+found")).expect("it is empty");
    let entries = place.path("copy").read_dir().expect("a folder");
    let mut written = Vec::from_iter(entries.map(|entry| text(&entry.expect("an entry").path()).to_owned()));
    written.sort();
    assert_eq!(listed, written);
    place
}

/// Regression: it exited with 0, and no file had the row 2, which was confirmed before it began.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rows_that_are_rotated_during_a_restore_are_in_the_archive() {
    for (archive, expected) in [(FIRST, &["a.db 2", "z.db 3"][..]), ("data/new.db", &["a.db 1", "new.db 2", "z.db 3"])]
    {
        let place = restore_around(|place, _| {
            rename(place, LAST, archive);
            create(place, LAST, 3);
        });
        assert_eq!(databases(&place, "copy"), expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn busy_databases_are_restored_to_one_moment() {
    let place = restore_around(|place, gated| {
        for (file, row) in [(FIRST, 3), (LAST, 4), (FIRST, 5)] {
            // No two commits may share a millisecond.
            std::thread::sleep(std::time::Duration::from_millis(2));
            stock_write(&place.path(file), &insert(row));
            confirm(gated);
        }
    });
    assert_eq!(databases(&place, "copy"), ["a.db 1,3", "z.db 2,4"]);
    assert_eq!(place.path("copy/a.db").metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_renamed_during_a_restore_has_one_name() {
    let place = restore_around(|place, gated| {
        rename(place, FIRST, "data/new.db");
        confirm(gated);
        stock_write(&place.path(LAST), &insert(3));
    });
    assert_eq!(databases(&place, "copy"), ["new.db 1", "z.db 2,3"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rows_that_return_to_a_vacant_name_during_a_restore_are_there() {
    const STAGED: &str = "data/staged.db";
    for moves_on in [false, true] {
        let vacate = |place: &Place, gated: &Gated| {
            create(place, STAGED, 7);
            confirm(gated);
            rename(place, STAGED, LAST);
            confirm(gated);
        };
        let place = restore_after(vacate, |place, gated| {
            if moves_on {
                stock_write(&place.path(LAST), &insert(8));
            }
            rename(place, LAST, STAGED);
            create(place, LAST, 3);
            confirm(gated);
            if moves_on {
                rename(place, STAGED, "data/new.db");
            }
        });
        let staged = if moves_on { "staged.db 7,8" } else { "staged.db 7" };
        assert_eq!(databases(&place, "copy"), ["a.db 1", staged, "z.db 3"]);
    }
}

/// Regression: it removed the file that it had restored, and exited with 6.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn failure_of_the_second_download_keeps_the_first_and_warns() {
    let place = Place::new(Kind::Server);
    create(&place, FIRST, 1);
    create(&place, LAST, 2);
    let gated = place.gated("URL data/");
    confirm(&gated);
    let hold = |request| *place.link.held_request.lock().expect("no panic") = request;
    hold(Some(("GET /v1/stream/apps/app/z.db/file-access", false)));
    let output = std::thread::scope(|scope| {
        let restore = scope.spawn(|| place.run("db restore URL copy/"));
        wait_for("the request", || place.link.held_request.lock().unwrap().filter(|(_, has_come)| *has_come));
        for file in [FIRST, LAST] {
            stock_write(&place.path(file), &insert(3));
            confirm(&gated);
        }
        drop(gated);
        // The check of its stream still passes.
        *place.link.refused_request.lock().unwrap() = Some("GET /v1/stream/apps/app/a.db/");
        hold(None);
        restore.join().expect("no panic")
    });
    output.fails(0, &["different moments"]);
    assert_eq!(databases(&place, "copy"), ["a.db 1", "z.db 2,3"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn repeated_restore_removes_the_second_download_of_a_killed_one() {
    let place = Place::new(Kind::Folder);
    create(&place, FIRST, 1);
    place.run("protect URL data/ -- true").ok();
    place.run("db restore URL copy/").ok();
    create(&place, "copy/.highwater-restoring-again/copy.db", 2);
    place.run("db restore URL copy/").ok();
    assert_eq!(place.path("copy").read_dir().expect("a folder").count(), 1);
}
