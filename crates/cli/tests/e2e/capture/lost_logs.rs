//! A log that the database needs is taken away in other ways than by the deletion of a `-wal`.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::Gated;
use super::leftover_logs::{
    BACKUP, EXCLUSIVE, WAL_FILES, assert_backup_is_protected, confirm_and_kill, copy, remove, start,
};
use super::place::Place;
use super::site::{ROWS, insert, write_unclosed};
use super::vacated::{LIVE, rename};
use crate::content::stock_write;
use crate::fixture::text;
use crate::session::Session;
use std::fs;
use std::time::Duration;

const JOURNAL: &str = "data/app.db-journal";
const NEW_NAME: &str = "data/new.db";
const FILL: &str = "CREATE TABLE large AS WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 300) \
    SELECT 'old' AS state, randomblob(2000) AS b FROM c";
/// It outgrows its cache, and leaves the structure intact.
const UNFINISHED: [&str; 3] = ["PRAGMA cache_size = 10", "BEGIN", "UPDATE large SET state = 'new'"];
const STATES: &str = "SELECT group_concat(DISTINCT state) FROM large";

fn start_with_hot_journal(setting: &str) -> (Place, Gated) {
    let (place, gated) = start("DELETE", "UPDATE u SET n = 8");
    stock_write(&place.path(LIVE), FILL);
    confirm_and_kill(&place, &gated, &[&[setting][..], &UNFINISHED].concat());
    confirm(&gated);
    (place, gated)
}

/// Regression: the deletion passed for a commit, so a part of the transaction was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn removal_of_a_hot_journal_is_no_commit() {
    for (setting, deletes) in [
        ("PRAGMA journal_mode = DELETE", true),
        ("PRAGMA journal_mode = DELETE", false),
        ("PRAGMA journal_mode = PERSIST", true),
        (EXCLUSIVE, true),
    ] {
        let (place, mut gated) = start_with_hot_journal(setting);
        if deletes {
            remove(&place, &[JOURNAL]);
        } else {
            fs::write(place.path(JOURNAL), "").unwrap();
            gated.capture.wait_for("until the file is replaced");
        }
        stock_write(&place.path(LIVE), &insert(2));
        gated.capture.ends(1, "-journal was deleted");
        assert_eq!(place.sql("URL data/", LIVE, STATES).ok(), "old\n", "{setting} {deletes}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hot_journal_can_be_deleted_before_the_file_is_replaced() {
    for transfer in [copy, rename] {
        let (place, mut gated) = start_with_hot_journal("PRAGMA journal_mode = DELETE");
        remove(&place, &[JOURNAL]);
        gated.capture.wait_for("until the file is replaced");
        transfer(&place, BACKUP, LIVE);
        assert_backup_is_protected(&place, gated, "");
    }
}

/// Regression: what the transaction had written so far was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_whose_journal_is_deleted_is_not_replicated_while_it_runs() {
    let (place, mut gated) = start("DELETE", "UPDATE u SET n = 8");
    stock_write(&place.path(LIVE), FILL);
    let mut writer = Session::python();
    writer.open("main", text(&place.path(LIVE))).unwrap();
    writer.all(&UNFINISHED);
    confirm(&gated);
    remove(&place, &[JOURNAL]);
    gated.capture.wait_for("has no journal that would show");
    place.run("db restore --detached URL/app.db copy.db").ok();
    assert_eq!(crate::content::stock(&place.path("copy.db"), STATES), "old\n");
}

/// Regression: the next connection's checkpoint passed for that of the lost commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_that_is_emptied_just_before_the_next_connection_is_lost() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    confirm_and_kill(&place, &gated, &[&insert(2)]);
    unseen(&gated, || {
        fs::write(place.path(WAL_FILES[0]), "").unwrap();
        stock_write(&place.path(LIVE), &insert(3));
    });
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.sql("URL data/", LIVE, ROWS).ok(), "1,2\n");
}

/// Regression: its commit was lost without a deletion.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_that_an_older_one_replaces_is_lost() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    confirm_and_kill(&place, &gated, &[&insert(2)]);
    fs::copy(place.path(WAL_FILES[0]), place.path("older-wal")).unwrap();
    confirm_and_kill(&place, &gated, &[&insert(3)]);
    rename(&place, "older-wal", WAL_FILES[0]);
    stock_write(&place.path(LIVE), &insert(4));
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.sql("URL data/", LIVE, ROWS).ok(), "1,2,3\n");
}

/// Regression: the program was stopped, although nothing was lost.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_can_return_before_the_next_connection() {
    for is_copy in [false, true] {
        let (place, mut gated) = start("WAL", "UPDATE u SET n = 8");
        confirm_and_kill(&place, &gated, &[&insert(2)]);
        rename(&place, WAL_FILES[0], "kept-wal");
        gated.capture.wait_for("until the file is replaced");
        if is_copy {
            fs::copy(place.path("kept-wal"), place.path(WAL_FILES[0])).unwrap();
        } else {
            rename(&place, "kept-wal", WAL_FILES[0]);
        }
        confirm_and_kill(&place, &gated, &[&insert(3)]);
        assert_eq!(place.restored("URL/app.db"), "1,2,3", "{is_copy}");
        gated.capture.stop();
    }
}

/// Regression: no start restored the old name, although only its stream had the confirmed row.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_of_a_file_that_has_lost_its_wal_counts_as_a_deletion() {
    let moves: [fn(&Place); 5] = [
        |place| {
            remove(place, &WAL_FILES);
            rename(place, LIVE, NEW_NAME);
        },
        |place| {
            rename(place, LIVE, NEW_NAME);
            remove(place, &WAL_FILES);
        },
        |place| {
            for suffix in ["", "-wal", "-shm"] {
                rename(place, &format!("{LIVE}{suffix}"), &format!("{NEW_NAME}{suffix}"));
            }
            // The rename changes the file's time, which must precede that of the deletion.
            std::thread::sleep(Duration::from_millis(20));
            remove(place, &["data/new.db-wal", "data/new.db-shm"]);
        },
        |place| {
            rename(place, LIVE, NEW_NAME);
            fs::write(place.path(WAL_FILES[0]), "").expect("it can be emptied");
        },
        |place| {
            fs::write(place.path(WAL_FILES[0]), "").expect("it can be emptied");
            stock_write(&place.path(LIVE), "SELECT count(*) FROM t");
            rename(place, LIVE, NEW_NAME);
        },
    ];
    for (number, make_move) in moves.into_iter().enumerate() {
        let (place, gated) = start("WAL", "UPDATE u SET n = 8");
        confirm_and_kill(&place, &gated, &[&insert(2)]);
        unseen(&gated, || make_move(&place));
        if number == 2 {
            // After an earlier write, nothing would show that SQLite has not deleted it.
            confirm(&gated);
        }
        stock_write(&place.path(NEW_NAME), &insert(3));
        confirm(&gated);
        drop(gated);
        assert_eq!(place.sql("URL new/", "new/app.db", ROWS).ok(), "1,2\n", "{number}");
    }
}

/// Regression: the same, although the new name had a part of a transaction.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_of_a_file_without_its_hot_journal_counts_as_a_deletion() {
    let (place, gated) = start_with_hot_journal("PRAGMA journal_mode = DELETE");
    rename(&place, LIVE, NEW_NAME);
    confirm(&gated);
    drop(gated);
    assert_eq!(place.sql("URL new/", "new/app.db", STATES).ok(), "old\n");
}

#[track_caller]
fn assert_renamed(place: &Place, gated: Gated, rows: &str, case: &str) {
    confirm(&gated);
    drop(gated);
    assert_eq!(place.sql("URL new/", "new/new.db", ROWS).ok(), rows, "{case}");
    assert!(!place.path("new/app.db").exists(), "{case}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn log_that_sqlite_applies_under_the_new_name_is_not_lost() {
    for suffix in ["-journal", "-wal"] {
        let (place, gated) = if suffix == "-wal" {
            let (place, gated) = start("WAL", "UPDATE u SET n = 8");
            confirm_and_kill(&place, &gated, &[EXCLUSIVE, FILL]);
            (place, gated)
        } else {
            start_with_hot_journal("PRAGMA journal_mode = DELETE")
        };
        unseen(&gated, || {
            for suffix in ["", suffix] {
                rename(&place, &format!("{LIVE}{suffix}"), &format!("{NEW_NAME}{suffix}"));
            }
            stock_write(&place.path(NEW_NAME), &insert(2));
            stock_write(&place.path(NEW_NAME), &format!("{}; DROP TABLE large", insert(3)));
        });
        assert_renamed(&place, gated, "1,2,3\n", suffix);
    }
}

/// Regression: the old name came back at the next start.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_can_follow_its_database_after_a_response() {
    let (place, mut gated) = start("WAL", "UPDATE u SET n = 8");
    confirm_and_kill(&place, &gated, &[&insert(2)]);
    rename(&place, LIVE, NEW_NAME);
    gated.capture.wait_for("was deleted or renamed");
    confirm(&gated);
    for suffix in ["-wal", "-shm"] {
        rename(&place, &format!("{LIVE}{suffix}"), &format!("{NEW_NAME}{suffix}"));
    }
    assert_renamed(&place, gated, "1,2\n", "");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hot_journal_can_return_before_the_next_connection() {
    for is_noticed in [false, true] {
        let (place, mut gated) = start_with_hot_journal("PRAGMA journal_mode = DELETE");
        rename(&place, JOURNAL, "kept-journal");
        if is_noticed {
            gated.capture.wait_for("until the file is replaced");
        }
        rename(&place, "kept-journal", JOURNAL);
        stock_write(&place.path(LIVE), &insert(2));
        confirm(&gated);
        assert_eq!(place.restored("URL/app.db"), "1,2", "{is_noticed}");
        gated.capture.stop();
    }
}

/// Regression: the start deleted it, although the renamed file is whole only with it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_keeps_the_hot_journal_of_a_database_that_has_left() {
    let (place, gated) = start_with_hot_journal("PRAGMA journal_mode = DELETE");
    let journal = fs::read(place.path(JOURNAL)).unwrap();
    rename(&place, LIVE, "outside.db");
    confirm(&gated);
    gated.capture.stop();
    assert_eq!(place.sql("URL data/", LIVE, STATES).ok(), "old\n");
    let mut lost = fs::read_dir(place.path("data/app.db-capture/mirror-highwater/lost")).unwrap();
    assert!(lost.any(|entry| fs::read(entry.unwrap().path()).unwrap() == journal));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_without_a_wal_that_capture_has_not_read_counts_as_a_deletion() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    confirm(&gated);
    unseen(&gated, || {
        write_unclosed(&place.path(LIVE), &insert(2));
        rename(&place, LIVE, NEW_NAME);
    });
    confirm(&gated);
    drop(gated);
    place.sql("URL new/", "new/new.db", ROWS).ok();
    assert!(place.path("new/app.db").exists());
}
