//! A program that archives its rows in another database and then removes them, before the archive is replicated.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{Gated, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{insert, write_unclosed};
use super::unsent_rotations::{ARCHIVE, assert_waits_for_refused_archive};
use super::vacated::LIVE;
use crate::content::stock_write;
use crate::fixture::wait_for;
use std::fs;
use std::io::Write as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const TEMPLATE: &str = "template.db";
const DELETE_SOME: &str = "BEGIN; DELETE FROM large WHERE id <= 6; UPDATE t SET n = 7; COMMIT";
const LARGE_TABLE: &str = "CREATE TABLE large AS WITH RECURSIVE ids(id) AS \
    (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < 12) SELECT id, randomblob(200000) FROM ids";

/// The streams have the row 1 in a large database. A template with the row 7 looks like a later state of that.
fn with_large_database(mode: &str, has_archive: bool) -> Place {
    let place = Place::new(Kind::S3);
    for (file, row) in [(LIVE, 1), (TEMPLATE, 7)] {
        create(&place, file, row);
        stock_write(&place.path(file), &format!("PRAGMA journal_mode = {mode}; {LARGE_TABLE}"));
    }
    stock_write(&place.path(TEMPLATE), "CREATE TABLE later (n); DROP TABLE later");
    if has_archive {
        create(&place, ARCHIVE, 9);
    }
    place.run("protect URL data/ -- true").ok();
    place
}

/// Copies the rows into the archive, whose uploads the bucket refuses.
fn archive(place: &Place) {
    place.control_bucket(serde_json::json!({ "denied_part": "archive.db" }));
    let copy = "DROP TABLE IF EXISTS main.t; CREATE TABLE main.t AS SELECT * FROM live.t";
    stock_write(&place.path(ARCHIVE), &format!("ATTACH '{}' AS live; {copy}", place.path(LIVE).display()));
}

fn run_and_archive(place: &Place, arguments: &str) -> Gated {
    let gated = place.gated(arguments);
    confirm(&gated);
    archive(place);
    gated
}

/// Regression: only a new file under the name took a turn, so the loss of the machine left the rows under no name.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn large_deletion_waits_for_the_archive() {
    for (mode, has_archive, arguments) in [
        ("WAL", false, "URL data/"),
        ("WAL", true, "URL data/ --files"),
        ("DELETE", true, "URL data/"),
        ("DELETE", false, "URL data/ --files"),
    ] {
        let place = with_large_database(mode, has_archive);
        let gated = run_and_archive(&place, arguments);
        stock_write(&place.path(LIVE), DELETE_SOME);
        assert_waits_for_refused_archive(&place, &gated, "1", &format!("{mode} {has_archive} {arguments}"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletion_in_small_commits_waits_for_the_archive_once_it_is_large() {
    let place = with_large_database("WAL", true);
    let gated = run_and_archive(&place, "URL data/");
    let deletions = String::from_iter((1..=12).map(|id| format!("DELETE FROM large WHERE id = {id};")));
    stock_write(&place.path(LIVE), &format!("{deletions} UPDATE t SET n = 7"));
    assert_waits_for_refused_archive(&place, &gated, "1", "in batches");
}

/// Each table is archived and emptied in turn. The first deletion must not take the second along.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn second_deletion_waits_for_its_own_archive() {
    let place = with_large_database("WAL", true);
    let gated = run_and_archive(&place, "URL data/");
    stock_write(&place.path(LIVE), DELETE_SOME);
    let _held = respond(&gated);
    // Long enough for the first turn to be placed.
    std::thread::sleep(Duration::from_secs(1));
    create(&place, "data/later-archive.db", 7);
    stock_write(&place.path(LIVE), "BEGIN; DELETE FROM large; UPDATE t SET n = 8; COMMIT");
    place.control_bucket(serde_json::json!({ "denied_part": "later" }));
    wait_for("the first deletion", || (place.restored("URL/app.db") != "1").then_some(()));
    assert_eq!(place.restored("URL/app.db"), "7");
}

/// The archive has a large table of its own, and small requests reach the server while large ones are held.
fn with_large_archive() -> (Place, Gated) {
    let place = Place::new(Kind::Server);
    for (file, row) in [(LIVE, 1), (ARCHIVE, 9)] {
        create(&place, file, row);
        stock_write(&place.path(file), &format!("PRAGMA journal_mode = WAL; {LARGE_TABLE}"));
    }
    place.run("protect URL data/ -- true").ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.link.holds_uploads.store(true, SeqCst);
    (place, gated)
}

/// Regression: the archive's own turn made the deletion forget the rows that the archive had gained.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletion_waits_for_an_archive_that_is_pruned_before_or_afterwards() {
    let gain = (ARCHIVE, "UPDATE t SET n = 1; CREATE TABLE moved AS SELECT randomblob(1500000)");
    let (prune, delete) = ((ARCHIVE, DELETE_SOME), (LIVE, DELETE_SOME));
    for (number, steps) in [[gain, delete, prune], [prune, gain, delete]].into_iter().enumerate() {
        let (place, gated) = with_large_archive();
        for (file, sql) in steps {
            write_unclosed(&place.path(file), &format!("PRAGMA secure_delete = OFF; {sql}"));
        }
        let client = respond(&gated);
        // Long enough for an upload that does not wait.
        std::thread::sleep(Duration::from_millis(1_500));
        assert_eq!(place.restored("URL/app.db"), "1", "{number}");
        place.link.holds_uploads.store(false, SeqCst);
        assert_eq!(line(&client), Ok("saved\n".to_owned()));
        assert_eq!(place.restored("URL/app.db"), "7");
    }
}

/// Regression: tenants that deleted large rows at the same time were sent one after the other.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletion_waits_for_no_other_deletion() {
    let place = with_large_database("WAL", true);
    stock_write(&place.path(ARCHIVE), &format!("PRAGMA journal_mode = WAL; {LARGE_TABLE}"));
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.control_bucket(serde_json::json!({ "denied_part": "archive.db" }));
    let delete = |file| write_unclosed(&place.path(file), &format!("PRAGMA secure_delete = OFF; {DELETE_SOME}"));
    delete(ARCHIVE);
    gated.capture.wait_for("lack a permission");
    delete(LIVE);
    wait_for("the second deletion", || (place.restored("URL/app.db") == "7").then_some(()));
}

/// Regression: the deletion waited out the timeout for an archive that was fenced, and then advised a push.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn takeover_ends_the_wait_of_a_deletion() {
    let place = with_large_database("WAL", true);
    let mut gated = run_and_archive(&place, "URL data/ --timeout-s 300");
    stock_write(&place.path(LIVE), DELETE_SOME);
    let _held = respond(&gated);
    gated.capture.wait_for("lack a permission");
    // Long enough for its turn to be placed.
    std::thread::sleep(Duration::from_secs(1));
    unseen(&gated, || {
        place.control_bucket(serde_json::json!({ "denied_part": null }));
        place.run("protect URL other/ -- true").ok();
    });
    assert!(!gated.capture.ends(100, "fenced").contains("db push"));
    assert_eq!(place.restored("URL/app.db"), "1");
}

/// Regression: SQLite's backup is a transaction like any other.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_through_sqlite_waits_for_the_archive() {
    for mode in ["WAL", "DELETE"] {
        let place = with_large_database(mode, false);
        let gated = run_and_archive(&place, "URL data/");
        stock_write(&place.path(LIVE), &format!(".restore '{}'", place.path(TEMPLATE).display()));
        assert_waits_for_refused_archive(&place, &gated, "1", mode);
    }
}

/// Regression: until its close, such a copy passed for a commit without a journal.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_through_a_descriptor_that_stays_open_waits_for_the_archive() {
    let place = with_large_database("DELETE", false);
    let gated = run_and_archive(&place, "URL data/");
    let mut file = fs::File::options().read(true).write(true).open(place.path(LIVE)).unwrap();
    file.write_all(&fs::read(place.path(TEMPLATE)).unwrap()).unwrap();
    // A writer that is recognized as a copier is followed only after its close.
    std::thread::sleep(Duration::from_millis(500));
    drop(file);
    assert_waits_for_refused_archive(&place, &gated, "1", "in place");
}

/// Regression: a start sent all that it had found at once.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletion_that_only_a_start_finds_waits_for_the_archive() {
    for (has_archive, arguments) in [(false, "URL data/"), (true, "URL data/"), (true, "URL data/ --files")] {
        let place = with_large_database("WAL", has_archive);
        let copy = "DROP TABLE IF EXISTS main.t; CREATE TABLE main.t AS SELECT * FROM live.t; \
            CREATE TABLE main.large AS SELECT * FROM live.large";
        stock_write(&place.path(ARCHIVE), &format!("ATTACH '{}' AS live; {copy}", place.path(LIVE).display()));
        stock_write(&place.path(LIVE), "DROP TABLE large; UPDATE t SET n = 7");
        place.control_bucket(serde_json::json!({ "bytes_per_second": 300_000 }));
        let gated = place.gated(arguments);
        // Long enough for an upload that does not wait, and too short for the archive's.
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(place.restored("URL/app.db"), "1", "{has_archive} {arguments}");
        place.control_bucket(serde_json::json!({ "bytes_per_second": 1_000_000_000 }));
        confirm(&gated);
        assert_eq!([place.restored("URL/app.db"), place.restored("URL/archive.db")], ["7", "1"]);
    }
}

/// Without a gate, the program confirms the later commits at once, so they must not wait.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn large_deletion_without_a_gate_is_sent_at_once() {
    let place = with_large_database("WAL", true);
    let _running = place.sidecar("URL data/");
    archive(&place);
    stock_write(&place.path(LIVE), &format!("DROP TABLE large; {}", insert(2)));
    wait_for("the deletion and the later commit", || (place.restored("URL/app.db") == "1,2").then_some(()));
}

/// Regression: each close right after a write passed for the end of a copy.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn small_commit_without_a_journal_waits_for_no_other_database() {
    let place = with_large_database("DELETE", true);
    let _running = place.sidecar("URL data/");
    archive(&place);
    stock_write(&place.path(LIVE), &format!("PRAGMA journal_mode = MEMORY; {}", insert(2)));
    wait_for("the commit", || (place.restored("URL/app.db") == "1,2").then_some(()));
}
