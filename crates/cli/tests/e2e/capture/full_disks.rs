//! Directories on a disk with no room for their capture.

use super::directories::confirm;
use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Running, WAL_MODE, compile_faults};
use crate::content::stock_write;
use crate::fixture::{free_port, signal, wait_for};
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

/// The disk is full while the file `full` exists.
fn start(place: &Place, flags: &str) -> Gated {
    place.sql(&format!("URL data/ {flags}"), "data/app.db", &format!("{WAL_MODE}; {CREATE}")).ok();
    let (library, flag) = (compile_faults(place.path("faults.so")), place.path("full"));
    let gated = Gated::of(|gate| {
        let mut command = place.command(&format!("protect URL data/ {flags} {}", gate.join(" ")));
        Running::ready(command.env("LD_PRELOAD", &library).env("FULL_FLAG", &flag))
    });
    confirm(&gated);
    gated
}

/// Returns with a response that waits for a new database.
fn create_on_full_disk(place: &Place, flags: &str) -> (Gated, TcpStream) {
    let mut gated = start(place, flags);
    fs::write(place.path("full"), "").expect("it is written");
    stock_write(&place.path("data/tenant.db"), CREATE);
    let client = respond(&gated);
    gated.capture.wait_for("disk_full");
    assert_silent(&client);
    (gated, client)
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_holds_responses_until_its_disk_has_space() {
    for flags in ["", "--files"] {
        let (place, port) = (Place::new(Kind::Folder), free_port());
        let (gated, client) = create_on_full_disk(&place, &format!("{flags} --metrics 127.0.0.1:{port}"));
        let mut monitor = TcpStream::connect(("127.0.0.1", port)).unwrap();
        monitor.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(monitor).unwrap().contains("not protected: disk_full"));
        place.run("db status data --check").fails(5, &["tenant.db"]);
        fs::remove_file(place.path("full")).unwrap();
        assert_eq!(line(&client).unwrap(), "saved\n");
        assert_eq!(place.restored("URL/tenant.db"), "1");
        gated.capture.stop();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stop_fails_while_a_new_database_has_no_space() {
    let place = Place::new(Kind::Folder);
    let (gated, _client) = create_on_full_disk(&place, "");
    signal(&gated.capture.process, Signal::TERM);
    assert!(!gated.capture.ends(1, "disk_full").contains("all changes"));
    place.run("protect URL data/ -- true").ok();
    assert_eq!(place.restored("URL/tenant.db"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn condition_that_ends_on_a_full_disk_leaves_the_status() {
    const UNTIL_ASLEEP: Duration = Duration::from_secs(7);
    let place = Place::new(Kind::Folder);
    let gated = start(&place, "");
    let await_status = |status| {
        wait_for("the verdict", || (place.run("db status data --check").status == status).then_some(()));
    };
    wait_for("a warning", || gated.capture.log().contains("database_unused").then_some(()));
    await_status(5);
    fs::write(place.path("full"), "").unwrap();
    stock_write(&place.path("data/app.db"), ROWS);
    std::thread::sleep(UNTIL_ASLEEP);
    fs::remove_file(place.path("full")).unwrap();
    await_status(0);
}

/// Regression: each idle database kept up to 16 MiB of log, and one that was never written a whole third copy.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_database_keeps_only_its_mirror() {
    const SLACK_BYTES: u64 = 300_000;
    let place = Place::new(Kind::Folder);
    super::programs::create(&place, "data/app.db", 1);
    stock_write(&place.path("data/app.db"), "CREATE TABLE large AS SELECT randomblob(2000000) AS bytes");
    let gated = place.gated("URL data/");
    let await_empty_log = || {
        let log = place.path("data/app.db-capture/mirror-highwater/log");
        let bytes = || fs::read_dir(&log).unwrap().flat_map(|it| it?.metadata()).map(|it| it.len()).sum::<u64>();
        wait_for("an empty log", || (bytes() < SLACK_BYTES).then_some(()));
    };
    confirm(&gated);
    await_empty_log();
    stock_write(&place.path("data/app.db"), "UPDATE large SET bytes = randomblob(1000000); INSERT INTO t VALUES (2)");
    confirm(&gated);
    await_empty_log();
    drop(gated);
    place.sql("URL data/", "data/app.db", "INSERT INTO t VALUES (3)").fails(0, &["continued 1 database"]);
    assert_eq!(place.restored("URL/app.db"), "1,2,3");
}
