//! Databases of a directory that are overwritten, emptied or given another page size.

use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, Running, insert};
use crate::content::{assert_integrity, stock, stock_write};
use crate::fixture::{signal, text, wait_for};
use crate::session::{Session, uri};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rustix::process::Signal;
use std::fs;

const FILE: &str = "data/a.db";

/// A followed database with rows 1 and 2, and `backup.db` with row 1 and the same header.
fn followed(place: &Place) -> (Gated, Connection) {
    create(place, FILE, 1);
    stock_write(&place.path(FILE), "PRAGMA journal_mode = WAL");
    fs::copy(place.path(FILE), place.path("backup.db")).expect("a copy");
    let gated = place.gated("URL data/");
    let open = Connection::open(place.path(FILE)).expect("a database");
    open.execute_batch(&insert(2)).expect("a commit");
    confirm(&gated);
    (gated, open)
}

fn earlier_rows(place: &Place, gated: &Gated) -> String {
    place.follow(&gated.capture.log(), "earlier.db").ok();
    stock(&place.path("earlier.db"), ROWS).trim().to_owned()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_is_copied_over_an_idle_database_and_written_at_once() {
    for deleted in [&[][..], &["data/a.db-wal", "data/a.db-shm"]] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = followed(&place);
        // Only a program that ends without closing its database leaves those files.
        open.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, !deleted.is_empty()).unwrap();
        drop(open);
        confirm(&gated);
        signal(&gated.capture.process, Signal::STOP);
        for name in deleted {
            fs::remove_file(place.path(name)).unwrap();
        }
        fs::copy(place.path("backup.db"), place.path(FILE)).unwrap();
        let open = Connection::open(place.path(FILE)).unwrap();
        open.execute_batch("CREATE TABLE later (n)").unwrap();
        signal(&gated.capture.process, Signal::CONT);
        confirm(&gated);
        open.execute_batch(&insert(3)).unwrap();
        confirm(&gated);
        assert_eq!([place.restored("URL/a.db"), earlier_rows(&place, &gated)], ["1,3", "1,2"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_gets_none_of_the_old_frames_and_stops_the_program_only_if_the_database_is_open() {
    for is_open in [false, true] {
        let place = Place::new(Kind::Folder);
        create(&place, "import.db", 7);
        let (gated, open) = followed(&place);
        signal(&gated.capture.process, Signal::STOP);
        let _open = is_open.then_some(open);
        // In another process, since closing the file would drop this one's locks.
        assert!(
            crate::fixture::program("/bin/cp")
                .args([place.path("import.db"), place.path(FILE)])
                .status()
                .unwrap()
                .success()
        );
        signal(&gated.capture.process, Signal::CONT);
        if is_open {
            gated.capture.ends(1, "file_replaced");
            assert_eq!(place.restored("URL/a.db"), "1,2");
        } else {
            confirm(&gated);
            assert_eq!(stock(&place.path(FILE), ROWS), "7\n");
            assert_eq!([place.restored("URL/a.db"), earlier_rows(&place, &gated)], ["7", "1,2"]);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_is_replicated_when_the_command_ends_with_it() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = followed(&place);
    drop(open);
    gated.capture.stop();
    place.run("protect URL data/ -- cp backup.db data/a.db").ok();
    assert_eq!(place.restored("URL/a.db"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_page_size_continues_the_stream_and_its_history() {
    for (page_size, is_vacuum) in [(512, true), (16_384, true), (1_024, false), (65_536, false)] {
        let place = Place::new(Kind::Folder);
        create(&place, FILE, 1);
        let gated = place.gated("URL data/");
        confirm(&gated);
        if !is_vacuum {
            fs::remove_file(place.path(FILE)).unwrap();
        }
        let change = if is_vacuum { "VACUUM" } else { "PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 1 AS n" };
        for sql in [format!("PRAGMA page_size = {page_size}; {change}"), insert(2), insert(3)] {
            stock_write(&place.path(FILE), &sql);
            confirm(&gated);
        }
        drop(gated);
        assert_eq!(["URL/a.db --commit 1", "URL/a.db"].map(|url| place.restored(url)), ["1", "1,2,3"]);
        for (row, folder) in [(4, "data"), (5, "elsewhere"), (6, "data")] {
            let sql = format!("{}; CREATE TABLE t{row} (n); PRAGMA page_size", insert(row));
            let found = place.sql(&format!("URL {folder}/"), &format!("{folder}/a.db"), &sql).ok();
            assert_eq!(found.trim(), page_size.to_string());
        }
        assert_integrity(&place.path(FILE));
        assert_eq!(place.restored("URL/a.db"), "1,2,3,4,5,6");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn empty_file_under_a_reused_name_stays_without_tables_but_a_truncated_one_is_restored() {
    let place = Place::new(Kind::Folder);
    let names = ["a.db", "filled.db", "truncated.db"];
    for name in names {
        create(&place, &format!("data/{name}"), 1);
    }
    let gated = place.gated("URL data/");
    confirm(&gated);
    for name in [FILE, "data/filled.db"] {
        fs::remove_file(place.path(name)).unwrap();
    }
    for name in names {
        fs::write(place.path("data").join(name), "").unwrap();
    }
    confirm(&gated);
    create(&place, "data/filled.db", 7);
    confirm(&gated);
    assert_eq!(earlier_rows(&place, &gated), "1");
    drop(gated);
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        let [empty, filled, truncated] = names.map(|name| place.path(folder).join(name));
        assert_eq!(stock(&empty, "SELECT count(*) FROM sqlite_master"), "0\n");
        assert_eq!([stock(&filled, ROWS), stock(&truncated, ROWS)], ["7\n", "1\n"]);
    }
}

/// The two tables trade their pages from one version to the next, under the same cookie. The filler stays the same.
fn write_version(place: &Place, name: &str, row: u32, page_size: u32) {
    let mut tables = [format!("CREATE TABLE t AS SELECT {row} AS n"), "CREATE TABLE other AS SELECT 0 AS n".to_owned()];
    tables.rotate_left(row as usize % 2);
    stock_write(
        &place.path(name),
        &format!("PRAGMA page_size = {page_size}; CREATE TABLE filler (b); {}", tables.join(";")),
    );
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn open_replica_reads_the_schema_of_each_replacement() {
    let place = Place::new(Kind::Server);
    let gated = place.gated("URL data/");
    write_version(&place, "next.db", 1, 4_096);
    fs::rename(place.path("next.db"), place.path(FILE)).unwrap();
    confirm(&gated);
    let _follower = Running::spawn(&mut place.command("db follow URL/a.db replica.db"));
    wait_for("the replica", || place.path("replica.db").exists().then_some(()));
    let reader = Connection::open(place.path("replica.db")).unwrap();
    let read = |sql| reader.query_row(sql, [], |row| row.get::<_, String>(0)).unwrap();
    assert_eq!(read(ROWS), "1");
    for (row, page_size) in [(2, 4_096), (3, 4_096), (4, 512), (5, 8_192)] {
        let name = format!("{row}.db");
        write_version(&place, &name, row, page_size);
        if row % 2 == 0 {
            fs::rename(place.path(&name), place.path(FILE)).unwrap();
        } else {
            fs::copy(place.path(&name), place.path(FILE)).unwrap();
        }
        confirm(&gated);
        let found = wait_for("the commit", || Some(read(ROWS)).filter(|found| *found != (row - 1).to_string()));
        assert_eq!([found, read("PRAGMA integrity_check")], [row.to_string(), "ok".to_owned()]);
    }
}

/// Regression: a start logged only the pages that differed, so the replica went on with the old schema.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn open_replica_reads_the_schema_of_a_replacement_that_a_start_logs() {
    for flag in ["", "--adopt"] {
        let place = Place::new(Kind::Server);
        write_version(&place, "1.db", 1, 4_096);
        write_version(&place, "2.db", 2, 4_096);
        let mut gated = place.gated("URL data/");
        fs::rename(place.path("1.db"), place.path(FILE)).unwrap();
        confirm(&gated);
        let _follower = Running::spawn(&mut place.command("db follow URL/a.db replica.db"));
        wait_for("the replica", || place.path("replica.db").exists().then_some(()));
        let reader = Connection::open(place.path("replica.db")).unwrap();
        let rows = || reader.query_row(ROWS, [], |row| row.get::<_, String>(0)).unwrap();
        assert_eq!(rows(), "1");
        // The run can then only record the replacement, because logging it begins with a request.
        *place.link.refused_request.lock().unwrap() = Some("");
        fs::rename(place.path("2.db"), place.path(FILE)).unwrap();
        gated.capture.wait_for("unreachable");
        drop(gated);
        *place.link.refused_request.lock().unwrap() = None;
        place.run(&format!("protect URL data/ {flag} -- true")).ok();
        assert_eq!(wait_for("the commit", || Some(rows()).filter(|found| found != "1")), "2", "{flag}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replica_of_the_extension_stops_rather_than_misread_a_replacement() {
    for (page_size, reason) in [(4_096, "another database has replaced"), (1_024, "new page size")] {
        let place = Place::new(Kind::Server);
        write_version(&place, "1.db", 1, 4_096);
        write_version(&place, "2.db", 2, page_size);
        let gated = place.gated("URL data/");
        fs::rename(place.path("1.db"), place.path(FILE)).unwrap();
        confirm(&gated);
        let replica = place.path("replica.db");
        place.run(&format!("db exec --role replica URL/a.db {} -- true", text(&replica))).ok();
        let mut session = Session::python();
        session.open("main", &uri(&replica)).unwrap();
        assert_eq!(session.value(ROWS), "1");
        fs::rename(place.path("2.db"), place.path(FILE)).unwrap();
        confirm(&gated);
        wait_for("the replica to stop", || session.status(&replica).to_string().contains(reason).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_of_a_database_with_smaller_pages_has_its_length() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    place.sql("URL data/", FILE, "PRAGMA page_size = 512; VACUUM").ok();
    place.run("protect URL started/ -- true").ok();
    place.run("db restore URL copies/").ok();
    let original = fs::read(place.path(FILE)).unwrap();
    assert_eq!(original.len(), 1_024);
    for copy in ["started/a.db", "copies/a.db"] {
        assert!(fs::read(place.path(copy)).unwrap() == original, "{copy}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_that_a_kill_has_kept_from_being_captured_is_continued() {
    let place = Place::new(Kind::Folder);
    let (mut gated, open) = followed(&place);
    drop(open);
    fs::write(place.path(FILE), "").unwrap();
    gated.capture.wait_for("is no longer a complete database");
    drop(gated);
    create(&place, "import.db", 7);
    fs::copy(place.path("import.db"), place.path(FILE)).unwrap();
    assert_eq!(place.sql("URL data/", FILE, ROWS).ok(), "7\n");
    assert_eq!(["URL/a.db --commit 2", "URL/a.db"].map(|url| place.restored(url)), ["1,2", "7"]);
}
