//! Signals, the start's line and the verdict, for a file and a directory on each kind of URL.

use super::place::{Kind, Place};
use super::protect::{get, metric};
use super::site::{CREATE, Running, insert};
use crate::content::{SHELL, stock_write};
use crate::fixture::{free_port, signal, wait_for};
use rustix::process::Signal;
use std::sync::atomic::Ordering::SeqCst;

/// Whether `db status`, `--check`, `/healthz` and the metrics each say "protected".
pub fn verdicts(place: &Place, path: &str, port: u16) -> [bool; 4] {
    let status = place.run(&format!("db status {path} --json"));
    [
        status.status == 0 && status.json()["protected"] == true,
        place.run(&format!("db status {path} --check")).status == 0,
        get(port, "/healthz").contains(" 200 OK"),
        metric(port, "protected") == 1.0,
    ]
}

#[track_caller]
pub fn await_verdict(place: &Place, path: &str, port: u16, is_protected: bool) {
    let what = format!("the verdict {is_protected} on {path} at {}", place.url);
    wait_for(&what, || (verdicts(place, path, port) == [is_protected; 4]).then_some(()));
}

/// Starts a program that commits `row` when it is told to stop.
fn start(place: &Place, path: &str, file: &str, port: u16, row: u64) -> Running {
    let script = format!(
        "last() {{ {SHELL} -cmd '.timeout 10000' {file} '{}'; exit; }}; trap last TERM; echo waiting >&2; while :; do sleep 0.1; done",
        insert(row)
    );
    let mut running =
        Running::ready(place.command(&format!("protect URL {path} --metrics {port} -- sh -c")).arg(script));
    running.wait_for("waiting");
    running
}

fn check_form(kind: Kind, name: &str, stream: &str) {
    let mut place = Place::new(kind);
    let starts = [("one", "starts empty", "1,2"), ("two", "restored", "1,2,3"), ("two", "continued", "1,2,3,4")];
    for (row, (machine, line, rows)) in (2..).zip(starts) {
        let (path, file, port) = (format!("{machine}/{name}"), format!("{machine}/a.db"), free_port());
        let running = start(&place, &path, &file, port, row);
        let log = running.log();
        assert!(log.contains(line) && log.find(line) < log.find("capturing"), "{kind:?}: {log}");
        if row == 2 {
            assert_eq!(verdicts(&place, &path, port), [false; 4], "{kind:?} {path}");
            stock_write(&place.path(&file), CREATE);
        }
        await_verdict(&place, &path, port, true);
        signal(&running.process, Signal::TERM);
        running.ends(0, "highwater: all changes");
        assert_eq!(place.restored(stream), rows, "{kind:?} {path}");
    }

    // No commit shows the outage.
    let (path, port) = (format!("two/{name}"), free_port());
    let running = place.sidecar(&format!("URL {path} --metrics {port}"));
    await_verdict(&place, &path, port, true);
    place.set_down(true);
    await_verdict(&place, &path, port, false);
    place.set_down(false);
    await_verdict(&place, &path, port, true);
    signal(&running.process, Signal::STOP);
    wait_for("the suspension to show", || (place.run(&format!("db status {path} --check")).status == 5).then_some(()));
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn signals_and_the_verdict_hold_in_every_form() {
    for (name, stream) in [("a.db", "URL"), ("", "URL/a.db")] {
        std::thread::scope(|scope| {
            for kind in [Kind::S3, Kind::Folder, Kind::Server] {
                scope.spawn(move || check_form(kind, name, stream));
            }
        });
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn signal_ends_a_first_start_that_waits_for_its_bucket() {
    let place = Place::new(Kind::S3);
    place.link.listing_delay_ms.store(20_000, SeqCst);
    let running = Running::spawn(&mut place.command("protect URL a.db -- true"));
    wait_for("a request", || (place.link.listings.load(SeqCst) > 0).then_some(()));
    signal(&running.process, Signal::TERM);
    assert!(!running.ends(143, "").contains("capturing"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn upload_that_hangs_without_an_error_is_not_protected() {
    let place = Place::new(Kind::Server);
    place.sql("URL a.db", "a.db", CREATE).ok();
    let port = free_port();
    let _running = place.sidecar(&format!("URL a.db --metrics {port}"));
    place.link.stalls_uploads.store(true, SeqCst);
    stock_write(&place.path("a.db"), "CREATE TABLE big AS SELECT randomblob(2000000)");
    await_verdict(&place, "a.db", port, false);
}

// Once the program had closed it, the database counted as deleted, and the status was 0.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_that_is_stopped_for_a_lost_database_gets_the_reason_and_a_failure() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/a.db", CREATE).ok();
    let line = format!("protect URL data/ -- {SHELL} data/a.db 'SELECT * FROM t' '.system rm data/a.db; sleep 60'");
    place.run(&line).fails(1, &["stopping the command", "file_replaced"]);
}
