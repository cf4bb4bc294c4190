//! The last close of a connection that has lasted, and what a program does right after it.

use super::directories::confirm;
use super::gate::{Gated, line};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert, write_unclosed};
use crate::content::{assert_integrity, stock, stock_write};
use crate::fixture::{program, signal, wait_for};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;

const FILE: &str = "data/a.db";
const WAL: &str = "data/a.db-wal";

/// A connection whose `-wal` has the confirmed row 2.
fn lasting(place: &Place) -> (Gated, Connection) {
    create(place, FILE, 1);
    stock_write(&place.path(FILE), "PRAGMA journal_mode = WAL");
    let gated = place.gated("URL data/");
    let open = Connection::open(place.path(FILE)).expect("a database");
    open.execute_batch(&insert(2)).expect("a commit");
    confirm(&gated);
    (gated, open)
}

/// The program is faster than capture.
pub fn unseen<T>(gated: &Gated, act: impl FnOnce() -> T) -> T {
    signal(&gated.capture.process, Signal::STOP);
    let result = act();
    signal(&gated.capture.process, Signal::CONT);
    result
}

fn await_unprotected(place: &Place) {
    wait_for("the verdict", || (place.run("db status data/ --check").status != 0).then_some(()));
}

/// Leaves the files as a kill would.
fn abandon(open: Connection) {
    open.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).expect("a setting");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_can_be_copied_and_replaced_right_after_the_close() {
    for (tool, mode) in [("/bin/mv", "DELETE"), ("/bin/mv", "WAL"), ("/bin/cp", "DELETE"), ("/bin/cp", "WAL")] {
        let place = Place::new(Kind::Folder);
        create(&place, "import.db", 7);
        stock_write(&place.path("import.db"), &format!("PRAGMA journal_mode = {mode}"));
        let (gated, open) = lasting(&place);
        let open = unseen(&gated, || {
            open.execute_batch(&insert(3)).unwrap();
            drop(open);
            fs::copy(place.path(FILE), place.path("backup.db")).unwrap();
            assert!(program(tool).args([place.path("import.db"), place.path(FILE)]).status().unwrap().success());
            let open = Connection::open(place.path(FILE)).unwrap();
            open.execute_batch(&insert(8)).unwrap();
            open
        });
        confirm(&gated);
        open.execute_batch(&insert(9)).unwrap();
        confirm(&gated);
        assert_eq!(stock(&place.path("backup.db"), ROWS), "1,2,3\n");
        assert_eq!(["URL/a.db --commit 2", "URL/a.db"].map(|url| place.restored(url)), ["1,2", "7,8,9"], "{tool}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_commit_around_a_close_stays_a_restore_point() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = lasting(&place);
    let open = unseen(&gated, || {
        open.execute_batch(&[3, 4].map(insert).join(";")).unwrap();
        drop(open);
        assert!(!place.path(WAL).exists());
        let open = Connection::open(place.path(FILE)).unwrap();
        open.execute_batch(&[5, 6].map(insert).join(";")).unwrap();
        open
    });
    confirm(&gated);
    drop(open);
    confirm(&gated);
    write_unclosed(&place.path(FILE), &[7, 8].map(insert).join(";"));
    confirm(&gated);
    for commit in 3..=8 {
        assert_eq!(place.restored(&format!("URL/a.db --commit {commit}")), "1,2,3,4,5,6,7,8"[..2 * commit - 1]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commits_that_bypass_the_followed_wal_are_replicated() {
    // The last commit changes other pages, so its frames do not make up for missed ones.
    let writes = "INSERT INTO t VALUES (3); PRAGMA wal_checkpoint; CREATE TABLE other (n)";
    for way in ["close", "kill", "PRAGMA locking_mode = EXCLUSIVE", "PRAGMA journal_mode = DELETE"] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = lasting(&place);
        let open = unseen(&gated, || {
            match way {
                "close" => drop(open),
                "kill" => abandon(open),
                pragma => return open.execute_batch(&format!("{pragma}; {writes}")).map(|()| open),
            }
            stock_write(&place.path(FILE), writes);
            Connection::open(place.path(FILE))
        });
        confirm(&gated);
        assert_eq!(place.restored("URL/a.db"), "1,2,3", "{way}");
        open.unwrap().execute_batch(&insert(4)).unwrap();
        gated.capture.stop();
        assert_eq!(place.restored("URL/a.db"), "1,2,3,4", "{way}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleted_wal_does_not_pass_for_a_close() {
    for (is_killed, is_reopened) in [(false, false), (true, false), (true, true)] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = lasting(&place);
        let mut open = Some(open);
        unseen(&gated, || {
            if let Some(open) = open.take_if(|_| is_killed) {
                abandon(open);
            }
            fs::remove_file(place.path(WAL)).unwrap();
            if is_reopened {
                stock_write(&place.path(FILE), &insert(9));
            }
        });
        if is_killed && !is_reopened {
            await_unprotected(&place);
            stock_write(&place.path(FILE), &insert(9));
        }
        gated.capture.ends(1, "file_replaced");
        assert_eq!(place.restored("URL/a.db"), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn power_loss_at_any_step_of_the_close_keeps_every_commit() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = lasting(&place);
    signal(&gated.capture.process, Signal::STOP);
    let copy = |to| assert!(program("/bin/cp").arg("-r").args([place.path("data"), to]).status().unwrap().success());
    let folders = ["open", "checkpointed", "closed", "unsynced"];
    for folder in folders {
        copy(place.path(folder));
    }
    drop((open, gated));
    for folder in ["checkpointed", "closed"] {
        fs::copy(place.path(FILE), place.path(folder).join("a.db")).unwrap();
    }
    for folder in ["closed", "unsynced"] {
        fs::remove_file(place.path(folder).join("a.db-wal")).unwrap();
    }
    for folder in folders {
        let file = format!("{folder}/a.db");
        assert_eq!(place.sql(&format!("URL {folder}/"), &file, ROWS).ok().trim(), "1,2", "{folder}");
        assert_integrity(&place.path(&file));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_copy_after_the_close_does_not_stop_the_program() {
    let place = Place::new(Kind::Folder);
    create(&place, "import.db", 7);
    stock_write(&place.path("import.db"), "PRAGMA journal_mode = WAL");
    let (gated, open) = lasting(&place);
    unseen(&gated, || {
        drop(open);
        fs::write(place.path(FILE), "").unwrap();
    });
    let state = place.path("data/a.db-capture/state.json");
    let has_noticed = || fs::read_to_string(&state).map_or(true, |state| state.contains("no longer"));
    wait_for("capture to find the empty file", || has_noticed().then_some(()));
    fs::copy(place.path("import.db"), place.path(FILE)).unwrap();
    let open = Connection::open(place.path(FILE)).unwrap();
    open.execute_batch(&insert(8)).unwrap();
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "7,8");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_does_not_pass_for_the_checkpoint_of_a_close_that_keeps_the_wal() {
    let place = Place::new(Kind::Folder);
    create(&place, "import.db", 7);
    let (gated, open) = lasting(&place);
    unseen(&gated, || {
        open.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN IMMEDIATE; COMMIT; PRAGMA wal_checkpoint").unwrap();
        abandon(open);
        fs::copy(place.path("import.db"), place.path(FILE)).unwrap();
        fs::write(place.path(WAL), "").unwrap();
    });
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn checkpoint_under_the_exclusive_lock_does_not_pass_for_a_copy() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = lasting(&place);
    open.execute_batch("PRAGMA locking_mode = EXCLUSIVE; CREATE TABLE other (n)").unwrap();
    confirm(&gated);
    unseen(&gated, || open.execute_batch(&format!("PRAGMA wal_checkpoint(TRUNCATE); {}", insert(3))).unwrap());
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "1,2,3");
}

/// The read drops the program's lock, so SQLite takes the other process's close for the last.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commit_to_a_wal_that_sqlite_has_deleted_is_not_confirmed() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = lasting(&place);
    fs::read(place.path(FILE)).unwrap();
    stock_write(&place.path(FILE), &insert(3));
    assert!(!place.path(WAL).exists());
    confirm(&gated);
    let (client, mut response) = gated.connection();
    open.execute_batch(&insert(4)).unwrap();
    drop(response.write_all(b"saved\n"));
    assert_ne!(line(&client), Ok("saved\n".to_owned()));
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/a.db"), "1,2,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_that_has_archived_its_folder_keeps_its_wal_when_capture_ends() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = lasting(&place);
    for name in [FILE, WAL, "data/a.db-shm"] {
        fs::read(place.path(name)).unwrap();
    }
    open.execute_batch(&insert(3)).unwrap();
    gated.capture.stop();
    open.execute_batch(&insert(4)).unwrap();
    confirm(&place.gated("URL data/"));
    assert_eq!(place.restored("URL/a.db"), "1,2,3,4");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn closed_database_can_be_renamed_and_opened_at_once() {
    for names in [&[FILE, "data/b.db"][..], &[FILE, "away.db", FILE]] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = lasting(&place);
        let last = names[names.len() - 1];
        let open = unseen(&gated, || {
            drop(open);
            for pair in names.windows(2) {
                fs::rename(place.path(pair[0]), place.path(pair[1])).unwrap();
            }
            let open = Connection::open(place.path(last)).unwrap();
            open.execute_batch(&insert(3)).map(|()| open).unwrap()
        });
        confirm(&gated);
        open.execute_batch(&insert(4)).unwrap();
        gated.capture.stop();
        assert_eq!(place.restored(&last.replace("data", "URL")), "1,2,3,4");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_can_take_its_time_after_deleting_a_leftover_wal() {
    let place = Place::new(Kind::Folder);
    create(&place, "import.db", 7);
    let (mut gated, open) = lasting(&place);
    abandon(open);
    // As a child of the program has it until its `exec`.
    let inherited = fs::File::options().write(true).open(place.path(WAL)).unwrap();
    fs::remove_file(place.path(WAL)).and_then(|()| fs::remove_file(place.path("data/a.db-shm"))).unwrap();
    await_unprotected(&place);
    drop(inherited);
    gated.capture.wait_for("until the file is replaced");
    std::thread::sleep(std::time::Duration::from_secs(1));
    fs::copy(place.path("import.db"), place.path(FILE)).unwrap();
    stock_write(&place.path(FILE), &insert(8));
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "7,8");
}

/// The start kept the file, and so replaced a confirmed row with one whose response had been reset.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_prefers_the_stream_to_a_file_that_was_written_without_its_wal() {
    for path in ["data/", FILE] {
        let place = Place::new(Kind::Folder);
        create(&place, FILE, 1);
        stock_write(&place.path(FILE), "PRAGMA journal_mode = WAL");
        let gated = place.gated(&format!("URL {path}"));
        write_unclosed(&place.path(FILE), &insert(2));
        confirm(&gated);
        for sidecar in [WAL, "data/a.db-shm"] {
            fs::remove_file(place.path(sidecar)).unwrap();
        }
        stock_write(&place.path(FILE), &insert(3));
        gated.capture.ends(1, "file_replaced");
        assert_eq!(place.sql(&format!("URL {path}"), FILE, ROWS).ok(), "1,2\n", "{path}");
    }
}
