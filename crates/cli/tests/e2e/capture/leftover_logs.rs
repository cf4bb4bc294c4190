//! The log that a killed writer has left. A restore may delete it, but the database must not go on without its commits.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert, write_unclosed};
use super::vacated::{LIVE, rename};
use crate::content::stock_write;
use crate::fixture::{text, wait_for};
use crate::session::Session;
use rusqlite::Connection;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

pub const BACKUP: &str = "backup.db";
pub const WAL_FILES: [&str; 2] = ["data/app.db-wal", "data/app.db-shm"];

/// The ways in which the backup takes the place of the database.
const RESTORES: [fn(&Place, &mut Gated); 3] = [
    |place, _| rename(place, BACKUP, LIVE),
    |place, gated| _ = unseen(gated, || fs::copy(place.path(BACKUP), place.path(LIVE))).expect("it can be copied"),
    |place, gated| {
        fs::remove_file(place.path(LIVE)).expect("it can be removed");
        gated.capture.wait_for("was deleted or renamed");
        fs::copy(place.path(BACKUP), place.path(LIVE)).expect("it can be copied");
    },
];

/// The database has the row 1, and the backup 7. `backup_sql` may make their structures differ.
pub fn start(mode: &str, backup_sql: &str) -> (Place, Gated) {
    let place = Place::new(Kind::Folder);
    for (file, row) in [(LIVE, 1), (BACKUP, 7), ("data/other.db", 9)] {
        create(&place, file, row);
        stock_write(&place.path(file), &format!("PRAGMA journal_mode = {mode}; CREATE TABLE u AS SELECT {row} AS n"));
    }
    stock_write(&place.path(BACKUP), backup_sql);
    let gated = place.gated("URL data/");
    (place, gated)
}

pub fn copy(place: &Place, from: &str, to: &str) {
    fs::copy(place.path(from), place.path(to)).expect("it can be copied");
}

pub fn remove(place: &Place, names: &[&str]) {
    names.iter().for_each(|name| fs::remove_file(place.path(name)).expect("it can be removed"));
}

#[track_caller]
pub fn assert_backup_is_protected(place: &Place, gated: Gated, case: &str) {
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "7", "{case}");
    wait_for("the verdict", || (place.run("db status data/ --check").status == 0).then_some(()));
    gated.capture.stop();
    assert_eq!(place.sql("URL data/", LIVE, ROWS).ok(), "7\n", "{case}");
}

/// Regression: the stream kept a mix of the backup and the old `-wal`, which the next start put in the backup's place.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_wal_can_be_deleted_after_the_file_is_replaced() {
    for (number, restore) in RESTORES.into_iter().enumerate() {
        for backup_sql in ["UPDATE u SET n = 8", "CREATE TABLE large AS SELECT randomblob(50000)"] {
            let (place, mut gated) = start("WAL", backup_sql);
            write_unclosed(&place.path(LIVE), &insert(2));
            confirm(&gated);
            restore(&place, &mut gated);
            // Long enough for capture to read the two together.
            std::thread::sleep(Duration::from_secs(1));
            remove(&place, &WAL_FILES);
            assert_backup_is_protected(&place, gated, &format!("{number} {backup_sql}"));
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_journal_can_be_deleted_after_the_file_is_replaced() {
    for (number, restore) in RESTORES.into_iter().enumerate() {
        let (place, mut gated) = start("DELETE", "UPDATE u SET n = 8");
        let open = Connection::open(place.path(LIVE)).unwrap();
        open.execute_batch("BEGIN; UPDATE t SET n = 2").and_then(|()| open.cache_flush()).unwrap();
        let journal = place.path("data/app.db-journal");
        let hot = fs::read(&journal).unwrap();
        drop(open);
        fs::write(&journal, hot).unwrap();
        confirm(&gated);
        restore(&place, &mut gated);
        // Long enough for capture to read the two together.
        std::thread::sleep(Duration::from_secs(1));
        remove(&place, &["data/app.db-journal"]);
        assert_backup_is_protected(&place, gated, &number.to_string());
    }
}

/// Its commits are then the new file's own.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_that_the_new_file_has_used_must_not_be_deleted() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    write_unclosed(&place.path(LIVE), "UPDATE u SET n = 2");
    confirm(&gated);
    rename(&place, BACKUP, LIVE);
    wait_for("the backup", || (place.restored("URL/app.db") == "7").then_some(()));
    write_unclosed(&place.path(LIVE), &insert(8));
    confirm(&gated);
    remove(&place, &WAL_FILES);
    stock_write(&place.path(LIVE), &insert(9));
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/app.db"), "7,8");
}

/// Regression: that `-wal` passed for a connection's, so the program was stopped and the next start undid the restore.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_can_bring_its_own_wal_before_its_database() {
    for (transfer, pause_ms) in [(copy as fn(&Place, &str, &str), 0), (copy, 700), (rename, 700)] {
        let (place, gated) = start("WAL", "UPDATE t SET n = 6");
        write_unclosed(&place.path(BACKUP), "UPDATE t SET n = 7");
        write_unclosed(&place.path(LIVE), &insert(2));
        confirm(&gated);
        remove(&place, &WAL_FILES);
        for suffix in ["-wal", "-shm"] {
            transfer(&place, &format!("{BACKUP}{suffix}"), &format!("{LIVE}{suffix}"));
        }
        std::thread::sleep(Duration::from_millis(pause_ms));
        transfer(&place, BACKUP, LIVE);
        assert_backup_is_protected(&place, gated, &pause_ms.to_string());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_that_stays_open_without_the_deleted_wal_is_stopped() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    write_unclosed(&place.path(LIVE), &insert(2));
    confirm(&gated);
    remove(&place, &WAL_FILES);
    let open = Connection::open(place.path(LIVE)).unwrap();
    open.execute_batch(&insert(3)).unwrap();
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/app.db"), "1,2");
}

/// Regression: the new change time passed for a checkpoint, so the loss of the confirmed row was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_of_a_wal_is_noticed_after_a_chmod_of_its_database() {
    for is_new in [false, true] {
        let (place, gated) = start("WAL", "UPDATE t SET n = 1");
        let change_mode = || fs::set_permissions(place.path(LIVE), fs::Permissions::from_mode(0o640)).unwrap();
        if is_new {
            unseen(&gated, || {
                rename(&place, BACKUP, LIVE);
                write_unclosed(&place.path(LIVE), &insert(2));
                change_mode();
            });
        } else {
            write_unclosed(&place.path(LIVE), &insert(2));
            confirm(&gated);
            change_mode();
        }
        confirm(&gated);
        remove(&place, &WAL_FILES);
        stock_write(&place.path(LIVE), &insert(3));
        gated.capture.ends(1, "file_replaced");
        assert_eq!(place.restored("URL/app.db"), "1,2", "{is_new}");
    }
}

/// Regression: any checkpoint counted as a whole one, so the file without the confirmed row was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_of_a_wal_is_noticed_after_a_checkpoint_that_a_reader_has_limited() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    let [mut writer, mut reader] = [(); 2].map(|()| Session::python());
    for session in [&mut writer, &mut reader] {
        session.open("main", text(&place.path(LIVE))).unwrap();
    }
    writer.all(&["UPDATE u SET n = 2"]);
    reader.all(&["BEGIN", "SELECT n FROM t"]);
    writer.all(&[&insert(2)]);
    confirm(&gated);
    writer.all(&["PRAGMA wal_checkpoint(PASSIVE)"]);
    confirm(&gated);
    // That kills them.
    drop((writer, reader));
    remove(&place, &WAL_FILES);
    stock_write(&place.path(LIVE), &insert(3));
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/app.db"), "1,2");
}

pub const EXCLUSIVE: &str = "PRAGMA locking_mode = EXCLUSIVE";
const CHECKPOINT: &str = "PRAGMA wal_checkpoint";

/// Runs the statements, lets the gate confirm them, and kills their connection.
pub fn confirm_and_kill(place: &Place, gated: &Gated, statements: &[&str]) {
    let mut writer = Session::python();
    writer.open("main", text(&place.path(LIVE))).expect("it opens");
    for statement in statements {
        writer.all(&[statement]);
        confirm(gated);
    }
}

/// Regression: no wal-index counts such commits, so their loss was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_of_a_wal_is_noticed_after_a_writer_with_exclusive_locking() {
    let row = insert(2);
    for statements in [&[EXCLUSIVE, &row][..], &[EXCLUSIVE, "UPDATE u SET n = 2", CHECKPOINT, &row]] {
        let (place, gated) = start("WAL", "UPDATE u SET n = 8");
        confirm_and_kill(&place, &gated, statements);
        remove(&place, &WAL_FILES[..1]);
        stock_write(&place.path(LIVE), &insert(3));
        gated.capture.ends(1, "file_replaced");
        assert_eq!(place.sql("URL data/", LIVE, ROWS).ok(), "1,2\n", "{statements:?}");
    }
}

/// Regression: no connection had built a wal-index for it, so the loss of its commit was replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_of_the_wal_that_a_backup_has_brought_is_noticed() {
    let (place, gated) = start("WAL", "UPDATE t SET n = 6");
    write_unclosed(&place.path(BACKUP), "UPDATE t SET n = 7");
    rename(&place, BACKUP, LIVE);
    rename(&place, "backup.db-wal", WAL_FILES[0]);
    confirm(&gated);
    remove(&place, &WAL_FILES[..1]);
    stock_write(&place.path(LIVE), &insert(8));
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/app.db"), "7");
}

/// Regression: only a connection that was still open made that a loss.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_that_is_cut_short_is_lost_like_a_deleted_one() {
    for bytes in [0, 1_000] {
        let (place, mut gated) = start("WAL", "UPDATE u SET n = 8");
        confirm_and_kill(&place, &gated, &[&insert(2)]);
        fs::File::options().write(true).open(place.path(WAL_FILES[0])).unwrap().set_len(bytes).unwrap();
        gated.capture.wait_for("until the file is replaced");
        stock_write(&place.path(LIVE), &insert(3));
        gated.capture.ends(1, "file_replaced");
        assert_eq!(place.sql("URL data/", LIVE, ROWS).ok(), "1,2\n", "{bytes}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_can_be_copied_over_the_wal_and_then_over_the_file() {
    let (place, gated) = start("WAL", "UPDATE t SET n = 6");
    write_unclosed(&place.path(BACKUP), "UPDATE t SET n = 7");
    confirm_and_kill(&place, &gated, &[&insert(2), &insert(3)]);
    for suffix in ["-wal", "-shm", ""] {
        fs::copy(place.path(&format!("{BACKUP}{suffix}")), place.path(&format!("{LIVE}{suffix}"))).unwrap();
        // Long enough for capture to see each step.
        std::thread::sleep(Duration::from_millis(500));
    }
    assert_backup_is_protected(&place, gated, "");
}

/// Regression: a commit that had changed nothing stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_whose_pages_the_file_has_can_be_deleted() {
    const SAME_VERSION: &str = "PRAGMA user_version = 0";
    for (statements, files) in [
        (&["UPDATE t SET n = 7", SAME_VERSION, CHECKPOINT, SAME_VERSION][..], 2),
        (&[EXCLUSIVE, "UPDATE t SET n = 7", CHECKPOINT], 1),
    ] {
        let (place, gated) = start("WAL", "UPDATE u SET n = 8");
        confirm_and_kill(&place, &gated, statements);
        remove(&place, &WAL_FILES[..files]);
        stock_write(&place.path(LIVE), "UPDATE u SET n = 3");
        assert_backup_is_protected(&place, gated, &format!("{statements:?}"));
    }
}

/// Regression: the deletion passed for a last close, so the stream kept the old `-wal`'s pages.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn checkpointed_wal_can_be_deleted_after_a_copy_over_the_file() {
    let (place, gated) = start("WAL", "UPDATE u SET n = 8");
    confirm_and_kill(&place, &gated, &[&insert(2), CHECKPOINT]);
    unseen(&gated, || fs::copy(place.path(BACKUP), place.path(LIVE))).unwrap();
    confirm(&gated);
    remove(&place, &[WAL_FILES[1], WAL_FILES[0]]);
    assert_backup_is_protected(&place, gated, "");
}
