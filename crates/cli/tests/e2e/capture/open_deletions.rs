//! Databases of a directory that are deleted while a connection has them open.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{Gated, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{Running, insert};
use crate::content::stock_write;
use crate::fixture::{signal, text, wait_for};
use crate::session::Session;
use rusqlite::Connection;
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

const MAIN: &str = "data/main.db";
const TENANT: &str = "data/tenant/a.db";
const WARNING: &str = "was deleted or renamed while it was open";

fn with_tenant(flags: &str) -> (Place, Gated) {
    let place = Place::new(Kind::Folder);
    create(&place, MAIN, 1);
    create(&place, TENANT, 1);
    let gated = place.gated(&format!("URL data/ {flags}"));
    (place, gated)
}

fn with_open_tenant(flags: &str, mode: &str) -> (Place, Gated, Connection) {
    let (place, gated) = with_tenant(flags);
    let open = Connection::open(place.path(TENANT)).expect("it opens");
    open.execute_batch(&format!("PRAGMA journal_mode = {mode}; {}", insert(2))).expect("it commits");
    confirm(&gated);
    (place, gated, open)
}

/// The same in a process of its own. Another test's child could inherit a log here, and hide that it was closed.
fn with_tenant_open_elsewhere(flags: &str, mode: &str) -> (Place, Gated, Session) {
    let (place, gated) = with_tenant(flags);
    let mut open = Session::python();
    open.open("main", text(&place.path(TENANT))).expect("it opens");
    open.all(&[&format!("PRAGMA journal_mode = {mode}"), &insert(2)]);
    confirm(&gated);
    (place, gated, open)
}

fn delete_files(place: &Place, suffixes: &[&str]) {
    for suffix in suffixes {
        fs::remove_file(place.path(&format!("{TENANT}{suffix}"))).expect("it exists");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_goes_on_while_it_commits_nothing_to_the_deleted_database() {
    type Deletion = fn(&Place);
    let deletions: [(&str, &str, Deletion); 5] = [
        ("", "WAL", |place| delete_files(place, &["-wal", "-shm", ""])),
        ("--files", "WAL", |place| fs::remove_dir_all(place.path("data/tenant")).unwrap()),
        ("", "WAL", |place| fs::rename(place.path("data/tenant"), place.path("trash")).unwrap()),
        ("", "WAL", |place| fs::rename(place.path(TENANT), place.path("data/without-wal.db")).unwrap()),
        ("--files", "DELETE", |place| delete_files(place, &[""])),
    ];
    for (flags, mode, delete) in deletions {
        let (place, mut gated, open) = with_open_tenant(flags, mode);
        // A file that capture writes into its folder meanwhile would fail the removal of that folder.
        unseen(&gated, || delete(&place));
        stock_write(&place.path(MAIN), &insert(2));
        confirm(&gated);
        let is_protected = || place.run("db status data/ --check").status == 0;
        // With `--files`, a restore would bring back what the program has deleted.
        assert!(flags.is_empty() || !is_protected());
        assert_eq!(place.restored("URL/main.db"), "1,2");
        gated.capture.wait_for(WARNING);
        drop(open);
        confirm(&gated);
        wait_for("the verdict", || is_protected().then_some(()));
        gated.capture.stop();
        place.run("restore URL copy/").ok();
        assert_eq!(place.path("copy/tenant/a.db").exists(), flags.is_empty());
    }
}

/// Regression: a sidecar that ended before its program failed, although it had every commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sidecar_can_stop_before_the_deleted_database_is_closed() {
    for (flags, mode, suffixes) in [("", "DELETE", &[""][..]), ("--files", "WAL", &["-wal", "-shm", ""])] {
        let (place, gated, open) = with_open_tenant(flags, mode);
        delete_files(&place, suffixes);
        confirm(&gated);
        let log = gated.capture.stop();
        assert!(log.contains(WARNING) && !log.contains("all changes"), "{log}");
        drop(open);
        assert_eq!(place.sql(&format!("URL data/ {flags}"), TENANT, super::site::ROWS).ok(), "1,2\n");
    }
}

/// Regression: it advised a restart, whose stop closes the database and so makes the deletion last.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn advice_for_a_mistaken_deletion_holds_after_the_close_with_files() {
    let (place, mut gated, open) = with_open_tenant("--files", "DELETE");
    delete_files(&place, &[""]);
    gated.capture.wait_for(WARNING);
    let warning = gated.capture.log();
    drop(open);
    confirm(&gated);
    gated.capture.stop();
    place.follow(&warning, "restore").ok();
    assert_eq!(crate::content::stock(&place.path("restored.db"), super::site::ROWS), "1,2\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn later_commit_stops_the_program_and_a_start_restores_the_database() {
    for (flags, mode) in [("--files", "WAL"), ("", "MEMORY")] {
        let (place, mut gated, open) = with_open_tenant(flags, mode);
        delete_files(&place, &[""]);
        confirm(&gated);
        gated.capture.wait_for(WARNING);
        let (client, mut response) = gated.connection();
        open.execute_batch(&insert(3)).unwrap();
        drop(response.write_all(b"saved\n"));
        assert_ne!(line(&client), Ok("saved\n".to_owned()));
        gated.capture.ends(1, "file_replaced");
        drop(open);
        assert_eq!(place.sql(&format!("URL data/ {flags}"), TENANT, super::site::ROWS).ok(), "1,2\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_can_take_the_name_while_the_old_connection_is_idle() {
    for flags in ["", "--files"] {
        let (place, gated, open) = with_open_tenant(flags, "WAL");
        delete_files(&place, &["", "-wal", "-shm"]);
        create(&place, TENANT, 7);
        confirm(&gated);
        assert_eq!(place.restored("URL/tenant/a.db"), "7");
        let (client, mut response) = gated.connection();
        open.execute_batch(&insert(3)).unwrap();
        drop(response.write_all(b"saved\n"));
        assert_ne!(line(&client), Ok("saved\n".to_owned()));
        gated.capture.ends(1, "has committed to the old file");
        drop(open);
        assert_eq!(place.sql(&format!("URL data/ {flags}"), TENANT, super::site::ROWS).ok(), "7\n");
    }
}

/// Regression: a restore of a backup stopped the program, as the loss of every database does.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_database_can_be_replaced_beside_an_idle_connection_unless_sqlite_creates_the_new_one() {
    type Replacement = fn(&Place);
    let rename: Replacement = |place| fs::rename(place.path("backup.db"), place.path(TENANT)).unwrap();
    let copy: Replacement = |place| _ = fs::copy(place.path("backup.db"), place.path(TENANT)).unwrap();
    let cases: [(&str, &str, &[&str], Option<Replacement>); 5] = [
        ("", "DELETE", &[], Some(rename)),
        ("--files", "WAL", &["-wal", "-shm"], Some(rename)),
        ("", "WAL", &["", "-wal", "-shm"], Some(copy)),
        ("--files", "DELETE", &[""], Some(copy)),
        ("", "DELETE", &[""], None),
    ];
    for (flags, mode, suffixes, replace) in cases {
        let place = Place::new(Kind::Folder);
        create(&place, TENANT, 1);
        create(&place, "backup.db", 7);
        let gated = place.gated(&format!("URL data/ {flags}"));
        let open = Connection::open(place.path(TENANT)).unwrap();
        open.execute_batch(&format!("PRAGMA journal_mode = {mode}; {}", insert(2))).unwrap();
        confirm(&gated);
        delete_files(&place, suffixes);
        let Some(replace) = replace else {
            create(&place, TENANT, 7);
            gated.capture.ends(1, "file_replaced");
            assert_eq!(place.restored("URL/tenant/a.db"), "1,2");
            continue;
        };
        replace(&place);
        stock_write(&place.path(TENANT), &insert(8));
        confirm(&gated);
        assert_eq!(place.restored("URL/tenant/a.db"), "7,8", "{flags} {mode}");
        drop(open);
        gated.capture.stop();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_stop_after_a_commit_to_a_renamed_database_does_not_delete_it() {
    let place = Place::new(Kind::Folder);
    create(&place, MAIN, 1);
    create(&place, TENANT, 1);
    let open = Connection::open(place.path(TENANT)).unwrap();
    open.execute_batch(&format!("PRAGMA journal_mode = WAL; {}", insert(2))).unwrap();
    // Long enough for the deletions that wait to be written to the disk.
    let mut run =
        place.sidecar("URL data/ --files -- sh -c 'trap \"sleep 4; exit\" TERM; while :; do sleep 0.1; done'");
    run.wait_for("the first upload has finished");
    fs::rename(place.path(TENANT), place.path("data/tenant/a.old")).unwrap();
    run.wait_for(WARNING);
    open.execute_batch(&insert(3)).unwrap();
    fs::write(place.path("data/page"), "").unwrap();
    run.ends(1, "file_replaced");
    drop(open);
    assert_eq!(place.sql("URL data/", TENANT, super::site::ROWS).ok(), "1,2\n");
}

/// Runs without a gate. The program commits row 3 and then calls `leave`, both before capture can read anything.
fn commit_and_leave(flags: &str, mode: &str, leave: impl FnOnce(&Place)) -> (Place, Running, Connection) {
    let place = Place::new(Kind::Folder);
    create(&place, MAIN, 1);
    create(&place, TENANT, 1);
    let open = Connection::open(place.path(TENANT)).expect("it opens");
    open.execute_batch(&format!("PRAGMA journal_mode = {mode}; {}", insert(2))).expect("it commits");
    let mut run = place.sidecar(&format!("URL data/ {flags}"));
    run.wait_for("the first upload has finished");
    signal(&run.process, Signal::STOP);
    open.execute_batch(&insert(3)).expect("it commits");
    leave(&place);
    signal(&run.process, Signal::CONT);
    (place, run, open)
}

/// Regression: Python's `with sqlite3.connect()` leaves its connection open, and such a program was stopped.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_without_a_gate_can_delete_or_replace_a_database_right_after_a_commit() {
    let cases: [(&str, &str, &[&str], bool); 5] = [
        ("", "DELETE", &[""], false),
        ("--files", "DELETE", &[""], true),
        ("--files", "WAL", &["-wal", "-shm", ""], false),
        ("", "WAL", &["", "-wal", "-shm"], true),
        ("", "TRUNCATE", &["", "-journal"], true),
    ];
    for (flags, mode, suffixes, is_replaced) in cases {
        let (place, mut run, open) = commit_and_leave(flags, mode, |place| {
            delete_files(place, suffixes);
            if is_replaced {
                create(place, TENANT, 7);
            }
        });
        if is_replaced {
            wait_for("the new database", || (place.restored("URL/tenant/a.db") == "7").then_some(()));
        } else {
            run.wait_for(WARNING);
        }
        stock_write(&place.path(MAIN), &insert(2));
        drop(open);
        wait_for("the verdict", || (place.run("db status data/ --check").status == 0).then_some(()));
        run.stop();
        assert_eq!(place.restored("URL/main.db"), "1,2", "{flags} {mode}");
    }
}

/// Regression: its lock hid that nothing was committed, so a scratch database stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_without_a_gate_can_delete_a_database_that_it_has_locked_for_good() {
    let (place, mut run, open) =
        commit_and_leave("", "DELETE; PRAGMA locking_mode = EXCLUSIVE", |place| delete_files(place, &[""]));
    run.wait_for(WARNING);
    stock_write(&place.path(MAIN), &insert(2));
    wait_for("the commit", || (place.restored("URL/main.db") == "1,2").then_some(()));
    open.execute_batch(&insert(4)).unwrap();
    run.ends(1, "file_replaced");
}

/// Regression: the program was stopped, although the new name had every commit.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn open_database_can_be_renamed_without_its_wal_right_after_a_commit_only_if_that_is_checkpointed() {
    for is_checkpointed in [true, false] {
        let (place, gated, open) = with_open_tenant("", "WAL");
        unseen(&gated, || {
            open.execute_batch(&insert(3)).unwrap();
            if is_checkpointed {
                open.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
            }
            fs::rename(place.path(TENANT), place.path("data/new.db")).unwrap();
        });
        if !is_checkpointed {
            gated.capture.ends(1, "file_replaced");
            continue;
        }
        confirm(&gated);
        assert_eq!(place.restored("URL/new.db"), "1,2,3");
        drop(open);
        confirm(&gated);
        gated.capture.stop();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_without_a_gate_is_stopped_by_its_next_commit_to_the_deleted_database() {
    let (place, mut run, open) = commit_and_leave("", "WAL", |place| delete_files(place, &[""]));
    run.wait_for(WARNING);
    open.execute_batch(&insert(4)).unwrap();
    run.ends(1, "file_replaced");
    drop(open);
    assert_eq!(place.sql("URL data/", TENANT, super::site::ROWS).ok(), "1,2,3\n");
}

/// Regression: the open ones stopped the program, and the closed ones lacked that commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commit_just_before_a_deletion_or_a_replacement_is_stored_and_confirmed() {
    type Deletion = fn(&Place);
    let folder: Deletion = |place| fs::remove_dir_all(place.path("data/tenant")).unwrap();
    let cases: [(&str, &str, Deletion, bool, bool); 10] = [
        ("", "OFF", |place| delete_files(place, &[""]), true, false),
        ("", "MEMORY", folder, false, false),
        ("", "DELETE", |place| delete_files(place, &[""]), true, true),
        ("--files", "DELETE", |place| delete_files(place, &[""]), true, false),
        ("", "TRUNCATE", |place| delete_files(place, &[""]), true, false),
        ("", "DELETE", folder, false, false),
        ("", "WAL", |place| delete_files(place, &["", "-wal", "-shm"]), true, true),
        ("--files", "WAL", |place| delete_files(place, &["-wal", "-shm", ""]), true, true),
        ("", "WAL", folder, true, false),
        ("", "WAL", folder, false, false),
    ];
    for (case, (flags, mode, delete, stays_open, is_replaced)) in cases.into_iter().enumerate() {
        let (place, gated, mut open) = with_tenant_open_elsewhere(flags, mode);
        unseen(&gated, || {
            open.all(&["BEGIN", "PRAGMA user_version = 1", &insert(3), "COMMIT"]);
            if !stays_open {
                open.close("main");
            }
            delete(&place);
            if is_replaced {
                create(&place, TENANT, 7);
            }
        });
        confirm(&gated);
        let last = place.run("db restore --detached URL/tenant/a.db last.db --json").json()["commit"].as_u64().unwrap();
        let commit = last - u64::from(is_replaced);
        assert_eq!(place.restored(&format!("URL/tenant/a.db --commit {commit}")), "1,2,3", "case {case}");
        assert_eq!(place.restored("URL/tenant/a.db"), if is_replaced { "7" } else { "1,2,3" });
        if stays_open {
            open.close("main");
        }
        confirm(&gated);
        assert!(!gated.capture.stop().contains("may lack"), "case {case}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_that_outlasts_the_deletion_of_its_database_is_stored() {
    for (mode, suffixes) in [("DELETE", &[""][..]), ("WAL", &["-wal", "-shm", ""])] {
        let (place, gated, mut open) = with_tenant_open_elsewhere("", mode);
        open.all(&["BEGIN", &insert(3)]);
        confirm(&gated);
        unseen(&gated, || {
            delete_files(&place, suffixes);
            open.all(&["COMMIT"]);
            open.close("main");
        });
        confirm(&gated);
        assert_eq!(place.restored("URL/tenant/a.db"), "1,2,3", "{mode}");
    }
}

/// Regression: its lock hid that nothing was committed, so abandoning an import stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_can_be_deleted_during_a_transaction_that_has_written_it() {
    for mode in ["DELETE", "MEMORY"] {
        let (place, mut gated, open) = with_open_tenant("", mode);
        open.execute_batch("PRAGMA cache_size = 2; BEGIN; CREATE TABLE large AS SELECT randomblob(200000)").unwrap();
        delete_files(&place, &[""]);
        gated.capture.wait_for(WARNING);
        confirm(&gated);
        drop(open);
        confirm(&gated);
        gated.capture.stop();
        assert_eq!(place.restored("URL/tenant/a.db"), "1,2", "{mode}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wal_that_another_database_has_used_is_not_read_for_the_deleted_one() {
    let (place, gated, open) = with_open_tenant("", "WAL");
    create(&place, "other.db", 7);
    unseen(&gated, || {
        open.execute_batch(&insert(3)).unwrap();
        fs::rename(place.path("other.db"), place.path(TENANT)).unwrap();
        stock_write(&place.path(TENANT), &insert(8));
        delete_files(&place, &[""]);
    });
    gated.capture.ends(1, "file_replaced");
    assert_eq!(place.restored("URL/tenant/a.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn pages_of_a_killed_writer_are_not_stored_after_a_deletion() {
    const LARGE: &str = "CREATE TABLE large AS \
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200) SELECT randomblob(1000) AS bytes FROM n";
    const SPILL: &str = "PRAGMA cache_size = 2; BEGIN; UPDATE t SET n = 0; UPDATE large SET bytes = randomblob(1000)";
    for suffixes in [["-journal", ""], ["", "-journal"]] {
        let (place, mut gated, open) = with_open_tenant("", "DELETE");
        open.execute_batch(LARGE).unwrap();
        confirm(&gated);
        unseen(&gated, || {
            open.execute_batch(SPILL).unwrap();
            let torn = fs::read(place.path(TENANT)).unwrap();
            let other = fs::File::options().write(true).open(place.path(TENANT)).unwrap();
            delete_files(&place, &suffixes);
            drop(open);
            // As if the writer had been killed before it could roll back.
            other.write_all_at(&torn, 0).unwrap();
        });
        drop(line(&respond(&gated)));
        gated.capture.wait_for("its stream may lack a commit");
        assert_eq!(place.restored("URL/tenant/a.db"), "1,2", "{suffixes:?}");
    }
}
