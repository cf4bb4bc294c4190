//! A program that renames its database over an archive and creates a new one, all during an outage.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{Running, insert};
use super::vacated::{LIVE, databases, rename};
use crate::content::SHELL;
use crate::fixture::wait_for;
use std::fs;

const ARCHIVE: &str = "data/archive.db";

/// Returns once both names have joined the run again.
fn rotate(place: &Place, gated: &Gated, row: u32) {
    let joins = || ["app.db to", "archive.db to"].map(|line| gated.capture.log().matches(line).count());
    let expected = joins().map(|count| count + 1);
    unseen(gated, || {
        rename(place, LIVE, ARCHIVE);
        create(place, LIVE, row);
    });
    wait_for("both new files to be captured", || (joins() == expected).then_some(()));
}

/// The streams have the row 1 in the database and 9 in the archive. The disk has 7 and 1.
fn rotated_after(begin_outage: fn(&mut Place)) -> (Place, Gated) {
    let mut place = Place::new(Kind::Server);
    create(&place, ARCHIVE, 9);
    create(&place, LIVE, 1);
    let gated = place.gated("URL data/ --timeout-s 300");
    confirm(&gated);
    begin_outage(&mut place);
    rotate(&place, &gated, 7);
    let has_mirror = |name| place.path(&format!("{name}-capture/mirror-highwater")).exists();
    wait_for("the end of both old databases", || (!has_mirror(LIVE) && !has_mirror(ARCHIVE)).then_some(()));
    (place, gated)
}

fn rotated_in_outage() -> (Place, Gated) {
    rotated_after(|place| place.set_down(true))
}

#[track_caller]
fn assert_start_gives(place: &Place, expected: [&str; 2]) {
    for folder in ["data", "new"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        assert_eq!(databases(place, folder), expected, "{folder}");
    }
}

/// Regression: the archive was set aside and the new database kept, so that no name had the confirmed row 1.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_is_undone_as_a_whole_if_another_machine_has_written_to_one_of_its_names() {
    for (written, expected) in [
        (Some("archive.db"), ["app.db 1", "archive.db 9,2"]),
        (Some("app.db"), ["app.db 1,2", "archive.db 9"]),
        (None, ["app.db 7", "archive.db 1"]),
    ] {
        let (mut place, gated) = rotated_in_outage();
        drop(gated);
        place.set_down(false);
        match written {
            Some(name) => place.sql("URL other/", &format!("other/{name}"), &insert(2)).ok(),
            None => place.run("protect URL other/ -- true").ok(),
        };
        assert_start_gives(&place, expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_is_undone_as_a_whole_if_one_of_its_files_was_replaced_unseen() {
    let (mut place, gated) = rotated_in_outage();
    drop(gated);
    place.set_down(false);
    fs::copy(place.path(ARCHIVE), place.path("copy.db")).unwrap();
    rename(&place, "copy.db", ARCHIVE);
    assert_start_gives(&place, ["app.db 1", "archive.db 9"]);
}

/// Regression: a capture that was waiting for the server did not leave, so the next start set both files aside.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn second_rotation_in_the_same_outage_outlasts_a_kill() {
    // Requests to a server that hangs last longest.
    let (mut place, gated) = rotated_after(|place| place.server().pause());
    rotate(&place, &gated, 8);
    drop(gated);
    place.server().resume();
    assert_start_gives(&place, ["app.db 8", "archive.db 7"]);
}

/// Regression: the files had not joined the run yet, so their successors were taken for another application's.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_can_rotate_again_as_soon_as_it_starts_in_the_outage() {
    let (mut place, gated) = rotated_in_outage();
    drop(gated);
    let script = format!(
        "mv {LIVE} {ARCHIVE} && {SHELL} {LIVE} 'CREATE TABLE t AS SELECT 8 AS n' && echo rotated >&2 && \
         until [ -e stop ]; do sleep 0.1; done"
    );
    let mut running = Running::spawn(place.command("protect URL data/ -- sh -c").arg(script));
    running.wait_for("rotated");
    place.set_down(false);
    fs::write(place.path("stop"), "").unwrap();
    assert!(!running.ends(0, "all changes").contains("starts empty"));
    assert_start_gives(&place, ["app.db 8", "archive.db 7"]);
}
