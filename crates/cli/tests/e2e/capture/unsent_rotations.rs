//! A program that moves its database over an archive and creates a new one, before either is replicated.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{Gated, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{Running, insert};
use super::vacated::{LIVE, databases, rename};
use crate::content::{SHELL, stock_write};
use crate::fixture::{signal, wait_for};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

pub(super) const ARCHIVE: &str = "data/archive.db";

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
fn rotation_is_undone_as_a_whole_if_another_machine_has_started_since() {
    for (written, expected) in [
        (Some("archive.db"), ["app.db 1", "archive.db 9,2"]),
        (Some("app.db"), ["app.db 1,2", "archive.db 9"]),
        (None, ["app.db 1", "archive.db 9"]),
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

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn tenant_keeps_its_new_database_if_that_of_another_is_set_aside() {
    let mut place = Place::new(Kind::Server);
    create(&place, ARCHIVE, 9);
    create(&place, LIVE, 1);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    let replace = |name, row| {
        create(&place, "new.db", row);
        rename(&place, "new.db", name);
    };
    for (name, joined) in [(ARCHIVE, "archive.db to"), (LIVE, "app.db to")] {
        replace(name, 7);
        gated.capture.wait_for(joined);
    }
    drop(gated);
    replace(ARCHIVE, 8);
    place.set_down(false);
    assert_start_gives(&place, ["app.db 7", "archive.db 9"]);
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

/// Regression: the start in the outage knew of no earlier claim, and so took the streams from the running machine.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machine_that_has_restarted_in_the_outage_is_fenced_by_one_that_has_started_since() {
    let (mut place, gated) = rotated_in_outage();
    drop(gated);
    let old = place.gated("URL data/");
    signal(&old.capture.process, Signal::STOP);
    place.set_down(false);
    let new = place.gated("URL other/");
    stock_write(&place.path("other/app.db"), &insert(2));
    confirm(&new);
    signal(&old.capture.process, Signal::CONT);
    old.capture.ends(100, "fenced");
    stock_write(&place.path("other/archive.db"), &insert(3));
    confirm(&new);
    assert_eq!([place.restored("URL/app.db"), place.restored("URL/archive.db")], ["1,2", "9,3"]);
}

/// The ways in which a program puts the rows of its database into an archive that exists, besides a rename.
const ARCHIVINGS: [fn(&Place); 3] = [
    |place| _ = fs::copy(place.path(LIVE), place.path(ARCHIVE)).expect("it can be copied"),
    |place| {
        stock_write(&place.path(LIVE), &format!("VACUUM INTO '{}'", place.path("copy.db").display()));
        rename(place, "copy.db", ARCHIVE);
    },
    |place| {
        let copy = "CREATE TABLE main.large AS SELECT * FROM live.large; UPDATE t SET n = (SELECT n FROM live.t)";
        stock_write(&place.path(ARCHIVE), &format!("ATTACH '{}' AS live; {copy}", place.path(LIVE).display()));
    },
];

/// The streams have the row 1 in a large database, and 9 in the archive.
fn with_large_database(arguments: &str) -> (Place, Gated) {
    let place = Place::new(Kind::Server);
    create(&place, ARCHIVE, 9);
    create(&place, LIVE, 1);
    stock_write(&place.path(LIVE), "CREATE TABLE large AS SELECT randomblob(500000)");
    // In a run of its own, because the link holds each connection that has sent as much.
    place.run(&format!("protect {arguments} -- true")).ok();
    let gated = place.gated(arguments);
    confirm(&gated);
    (place, gated)
}

/// Returns once the new database has joined the run.
fn archive_and_create(place: &Place, gated: &mut Gated, archive: fn(&Place)) {
    archive(place);
    fs::remove_file(place.path(LIVE)).expect("it can be removed");
    create(place, LIVE, 7);
    gated.capture.wait_for("app.db to");
}

/// `replace` puts the rows of the database into the archive, and a database with the row 7 in its place. It returns once the
/// run has noticed that.
fn assert_existing_archive_comes_first(arguments: &str, replace: fn(&Place, &mut Gated, fn(&Place))) {
    for (number, archive) in ARCHIVINGS.into_iter().enumerate() {
        for restarts in [false, true] {
            let (place, mut gated) = with_large_database(arguments);
            place.link.holds_uploads.store(true, SeqCst);
            replace(&place, &mut gated, archive);
            if restarts {
                drop(gated);
                gated = place.gated(arguments);
            }
            let client = respond(&gated);
            // Long enough for an upload that does not wait.
            std::thread::sleep(Duration::from_secs(1));
            assert_eq!(place.restored("URL/app.db"), "1", "{number} {restarts}");
            place.link.holds_uploads.store(false, SeqCst);
            assert_eq!(line(&client), Ok("saved\n".to_owned()));
            assert_eq!([place.restored("URL/archive.db"), place.restored("URL/app.db")], ["1", "7"]);
        }
    }
}

/// Regression: the new database replaced the old rows while the archive was still on its way.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_is_replicated_after_a_copy_of_the_old_one() {
    assert_existing_archive_comes_first("URL data/", archive_and_create);
}

/// Regression: a cut released the commits of both at once.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_is_replicated_after_a_copy_of_the_old_one_with_files() {
    assert_existing_archive_comes_first("URL data/ --files", archive_and_create);
}

/// Regression: the copy was set aside and the new database kept, so that no name had the confirmed row 1.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_is_set_aside_together_with_a_copy_of_the_old_one() {
    for archive in ARCHIVINGS {
        let (mut place, mut gated) = with_large_database("URL data/");
        place.set_down(true);
        archive_and_create(&place, &mut gated, archive);
        drop(gated);
        place.set_down(false);
        place.sql("URL other/", "other/archive.db", &insert(2)).ok();
        assert_start_gives(&place, ["app.db 1", "archive.db 9,2"]);
    }
}

/// Regression: the file under its first name again and its successor waited for each other, and no response passed.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_is_rotated_back_to_its_name_after_a_restart_in_the_outage_is_sent() {
    let mut place = Place::new(Kind::Server);
    for (name, row) in [(LIVE, 1), (ARCHIVE, 2), ("data/other.db", 3)] {
        create(&place, name, row);
    }
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    rename(&place, ARCHIVE, LIVE);
    gated.capture.wait_for("app.db to");
    wait_for("the end of the old name", || (!place.path("data/archive.db-capture").exists()).then_some(()));
    drop(gated);
    let mut gated = place.gated("URL data/");
    unseen(&gated, || {
        rename(&place, LIVE, ARCHIVE);
        create(&place, LIVE, 4);
    });
    gated.capture.wait_for("archive.db to");
    place.set_down(false);
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert_eq!(databases(&place, "copy"), ["app.db 4", "archive.db 2", "other.db 3"]);
}

/// The bucket refuses the archive of `old_rows`, and a database with the row 7 has taken their place.
#[track_caller]
pub(super) fn assert_waits_for_refused_archive(place: &Place, gated: &Gated, old_rows: &str, case: &str) {
    let client = respond(gated);
    // Long enough for an upload that does not wait.
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(place.restored("URL/app.db"), old_rows, "{case}");
    place.control_bucket(serde_json::json!({ "denied_part": null }));
    assert_eq!(line(&client), Ok("saved\n".to_owned()), "{case}");
    assert_eq!([place.restored("URL/app.db"), place.restored("URL/archive.db")], ["7", old_rows], "{case}");
}

/// `overwrite` empties the database after its rows were copied to an archive, whose uploads are refused.
fn assert_archive_comes_first(arguments: &str, overwrite: impl FnOnce(&Place)) {
    let place = Place::new(Kind::S3);
    for (file, row) in [(LIVE, 1), ("empty.db", 7)] {
        create(&place, file, row);
    }
    stock_write(&place.path(LIVE), &insert(2));
    let mut gated = place.gated(arguments);
    confirm(&gated);
    place.control_bucket(serde_json::json!({ "denied_part": "archive.db" }));
    // With `--files`, a copy that SQLite has not written is a plain file.
    stock_write(&place.path(LIVE), &format!("VACUUM INTO '{}'", place.path(ARCHIVE).display()));
    gated.capture.wait_for("lack a permission");
    unseen(&gated, || overwrite(&place));
    assert_waits_for_refused_archive(&place, &gated, "1,2", arguments);
}

/// Regression: the archive counted as one that cannot be captured, so that no name had the confirmed rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_waits_for_an_archive_that_the_bucket_refuses() {
    for arguments in ["URL data/", "URL data/ --files"] {
        assert_archive_comes_first(arguments, |place| rename(place, "empty.db", LIVE));
    }
}

/// Regression: its capture went on, and so took no turn.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_overwritten_in_place_waits_for_its_archive() {
    for arguments in ["URL data/", "URL data/ --files"] {
        assert_archive_comes_first(arguments, |place| {
            fs::copy(place.path("empty.db"), place.path(LIVE)).expect("it can be copied");
        });
    }
}

/// Returns once the overwrite is logged.
fn archive_and_overwrite(place: &Place, gated: &mut Gated, archive: fn(&Place)) {
    let inode = || place.path(ARCHIVE).metadata().expect("it exists").ino();
    let old_inode = inode();
    create(place, "empty.db", 7);
    archive(place);
    // A start sets aside an archive that was renamed into place unseen.
    if inode() != old_inode {
        gated.capture.wait_for("archive.db to");
    }
    unseen(gated, || fs::copy(place.path("empty.db"), place.path(LIVE))).expect("it can be copied");
    gated.capture.wait_for("app.db: it replaces");
}

/// Regression: it waited only for new databases, and after a restart for none.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_overwritten_in_place_waits_for_an_archive_that_exists() {
    assert_existing_archive_comes_first("URL data/", archive_and_overwrite);
}

/// Regression: only its files could hold a commit back.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_overwritten_in_place_waits_for_an_archive_that_exists_with_files() {
    assert_existing_archive_comes_first("URL data/ --files", archive_and_overwrite);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stop_sends_an_overwritten_database_after_its_archive() {
    for arguments in ["URL data/", "URL data/ --files"] {
        let (place, mut gated) = with_large_database(arguments);
        place.link.holds_uploads.store(true, SeqCst);
        archive_and_overwrite(&place, &mut gated, ARCHIVINGS[0]);
        signal(&gated.capture.process, Signal::TERM);
        // Long enough for an upload that does not wait.
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(place.restored("URL/app.db"), "1", "{arguments}");
        place.link.holds_uploads.store(false, SeqCst);
        gated.capture.ends(0, "are stored");
        assert_eq!([place.restored("URL/archive.db"), place.restored("URL/app.db")], ["1", "7"]);
    }
}

/// Regression: a copy whose change counter was not lower passed for a commit without a journal, and took no turn.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_in_rollback_mode_that_is_overwritten_by_a_busier_one_waits_for_its_archive() {
    for mode in ["DELETE", "TRUNCATE", "PERSIST"] {
        let place = Place::new(Kind::S3);
        let write =
            |file: &str, sql: &str| stock_write(&place.path(file), &format!("PRAGMA journal_mode = {mode}; {sql}"));
        for (file, row) in [(LIVE, 1), ("template.db", 7)] {
            create(&place, file, row);
        }
        write("template.db", "UPDATE t SET n = 8; UPDATE t SET n = 7");
        let mut gated = place.gated("URL data/");
        write(LIVE, &insert(2));
        confirm(&gated);
        place.control_bucket(serde_json::json!({ "denied_part": "archive.db" }));
        fs::copy(place.path(LIVE), place.path(ARCHIVE)).unwrap();
        gated.capture.wait_for("lack a permission");
        unseen(&gated, || fs::copy(place.path("template.db"), place.path(LIVE))).unwrap();
        assert_waits_for_refused_archive(&place, &gated, "1,2", mode);
    }
}

/// Regression: within one tick of the file clock, the larger file was taken for the archive.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_right_after_the_copy_over_its_archive_waits_although_it_is_larger() {
    for arguments in ["URL data/", "URL data/ --files"] {
        let place = Place::new(Kind::S3);
        for (file, row) in [(LIVE, 1), (ARCHIVE, 9), ("larger.db", 7)] {
            create(&place, file, row);
        }
        stock_write(&place.path("larger.db"), "CREATE TABLE large AS SELECT randomblob(50000)");
        let gated = place.gated(arguments);
        confirm(&gated);
        place.control_bucket(serde_json::json!({ "denied_part": "archive.db" }));
        unseen(&gated, || {
            fs::copy(place.path(LIVE), place.path(ARCHIVE)).unwrap();
            rename(&place, "larger.db", LIVE);
        });
        assert_waits_for_refused_archive(&place, &gated, "1", arguments);
    }
}
