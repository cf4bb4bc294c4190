//! Connections whose `-wal` is not beside the database.

use super::directories::confirm;
use super::gate::{assert_silent, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, WAL_MODE, insert};
use crate::content::{SHELL, stock_write};
use crate::fixture::{ProcessOutput, free_port, program, wait_for};
use rusqlite::{Connection, OpenFlags};
use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

const FILE: &str = "data/a.db";
const LINK: &str = "link.db";

fn linked() -> Place {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    stock_write(&place.path(FILE), WAL_MODE);
    fs::hard_link(place.path(FILE), place.path(LINK)).expect("a link");
    place
}

fn await_sleep(port: u16) {
    wait_for("the database to sleep", || {
        let mut metrics = TcpStream::connect(("127.0.0.1", port)).ok()?;
        metrics.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        std::io::read_to_string(metrics).ok()?.contains("highwater_capture_idle_databases 1").then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_waits_until_the_hidden_log_is_checkpointed() {
    for (path, url, locking) in [(FILE, "URL", "EXCLUSIVE"), ("data/", "URL/a.db", "NORMAL")] {
        let (place, port) = (linked(), free_port());
        let gated = place.gated(&format!("URL {path} --metrics 127.0.0.1:{port}"));
        // A reader leaves an empty `-wal` beside the real name.
        ProcessOutput::of(program(SHELL).arg("-readonly").arg(place.path(FILE)).arg(ROWS), b"").ok();
        confirm(&gated);
        if path != FILE {
            await_sleep(port);
        }
        let open = Connection::open(place.path(LINK)).unwrap();
        open.execute_batch(&format!("PRAGMA locking_mode = {locking}; {}", insert(2))).unwrap();
        let client = respond(&gated);
        assert_silent(&client);
        let check = || place.run(&format!("db status {path} --check"));
        wait_for("the verdict", || Some(check()).filter(|it| it.status == 5 && it.stderr.contains("wal_elsewhere")));
        drop(open);
        assert_eq!(line(&client).as_deref(), Ok("saved\n"));
        assert_eq!(place.restored(url), "1,2");
        wait_for("the verdict to recover", || (check().status == 0).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_that_cannot_have_hidden_commits_holds_no_response() {
    let place = linked();
    let gated = place.gated("URL data/");
    let reader = Connection::open_with_flags(place.path(LINK), OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    reader.query_row(ROWS, [], |_| Ok(())).unwrap();
    confirm(&gated);
    // It keeps its lock from the switch on, and creates its `-wal` only with the next statement.
    for mode in ["DELETE", "MEMORY"] {
        let new = Connection::open(place.path(&format!("data/{mode}.db"))).unwrap();
        new.execute_batch(&format!("PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = {mode}; {WAL_MODE}"))
            .unwrap();
        confirm(&gated);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn snapshot_by_hard_links_inside_the_directory_holds_no_response() {
    let place = linked();
    let gated = place.gated("URL data/");
    let open = Connection::open(place.path(FILE)).unwrap();
    open.execute_batch(&insert(2)).unwrap();
    fs::hard_link(place.path(FILE), place.path("data/snapshot.db")).unwrap();
    for row in [3, 4] {
        confirm(&gated);
        open.execute_batch(&format!("PRAGMA wal_checkpoint(TRUNCATE); {}", insert(row))).unwrap();
    }
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "1,2,3,4");
}
