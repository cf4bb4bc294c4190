//! `--gate-max-wait`, and the runbooks for an outage and for a mistake.

use super::forms::await_verdict;
use super::gate::{Gated, line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Running, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{copy_folder, free_port, signal};
use rustix::process::Signal;
use std::sync::atomic::Ordering::SeqCst;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn outage_runbook_works_as_written() {
    for kind in [Kind::S3, Kind::Server] {
        Place::new(kind)
            .follow_page("docs/operations/failures.md", |place, event| place.set_down(event.contains("begins")));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn undo_page_works_as_written() {
    for kind in [Kind::S3, Kind::Server] {
        Place::new(kind).follow_page("docs/databases/undo.md", |_, _| {});
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wait_outlasts_the_timeout_and_a_takeover_keeps_what_has_passed() {
    let mut place = Place::new(Kind::Server);
    place.sql("URL app.db", "app.db", CREATE).ok();
    // The program outlives SIGTERM, so that the gate is still there when it is fenced.
    let program = "sh -c 'trap \"\" TERM; until test -e done || ! test -e app.db; do sleep 0.1; done'";
    let flags = "--gate-timeout-s 1 --gate-max-wait 1500ms";
    let mut old = Gated::of(|gate| place.sidecar(&format!("URL app.db {flags} {} -- {program}", gate.join(" "))));
    place.set_down(true);
    stock_write(&place.path("app.db"), &insert(2));
    assert_eq!(line(&respond(&old)).unwrap(), "saved\n");
    place.run("db status app.db --check").fails(5, &["gate_open: responses have passed since 2"]);

    signal(&old.capture.process, Signal::STOP);
    place.set_down(false);
    place.sql("URL new.db", "new.db", &insert(3)).ok();
    signal(&old.capture.process, Signal::CONT);
    old.capture.wait_for("stopping the command");
    assert!(line(&respond(&old)).is_err());
    std::fs::write(place.path("done"), "").unwrap();
    old.capture.ends(100, "fenced");
    assert_eq!(place.sql("URL app.db", "app.db", ROWS).ok(), "1,3\n");
    place.run("db export-lost app.db lost.db").ok();
    assert_eq!(stock(&place.path("lost.db"), ROWS), "1,2\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn refused_credentials_stop_only_a_start_without_the_flag_or_the_database() {
    for (kind, path) in
        [(Kind::S3, "data/a.db"), (Kind::S3, "data/"), (Kind::Server, "data/a.db"), (Kind::Server, "data/")]
    {
        let mut place = Place::new(kind);
        place.require_key();
        let target = format!("URL --deployment production {path}");
        place.sql(&target, "data/a.db", CREATE).ok();
        let refused = |line: &str| {
            let mut command = place.command(&format!("protect {line}"));
            command.env("AWS_ACCESS_KEY_ID", "revoked").env("HIGHWATER_TOKEN", "revoked");
            command
        };
        for line in [target.clone(), format!("URL new/{path} --gate 0=1 --gate-max-wait 1s")] {
            assert!(!refused(&format!("{line} -- touch ran")).output().unwrap().status.success(), "{kind:?}: {line}");
            assert!(!place.path("ran").exists());
        }
        let gated = Gated::of(|gate| Running::ready(refused(&format!("{target} --gate-max-wait 50ms")).args(gate)));
        stock_write(&place.path("data/a.db"), &insert(2));
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        drop(gated);
        place.sql(&target, "data/a.db", ROWS).ok();
        assert_eq!(place.restored(if path == "data/" { "URL/a.db" } else { "URL" }), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn databases_come_and_go_behind_an_open_gate() {
    let mut place = Place::new(Kind::Server);
    for file in ["data/a.db", "data/b.db"] {
        place.sql("URL data/", file, CREATE).ok();
    }
    place.set_down(true);
    stock_write(&place.path("data/new.db"), CREATE);
    let gated = place.gated("URL data/ --gate-max-wait 50ms --timeout-s 1");
    stock_write(&place.path("data/b.db"), &insert(2));
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    std::fs::remove_file(place.path("data/b.db")).unwrap();
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    place.set_down(false);
    crate::fixture::wait_for("its upload", || (place.run("db verify URL/new.db").status == 0).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_fenced_instance_uploads_no_new_database() {
    let place = Place::new(Kind::Folder);
    place.sql("URL old/", "old/a.db", CREATE).ok();
    let old = place.sidecar("URL old/");
    signal(&old.process, Signal::STOP);
    stock_write(&place.path("old/next.db"), CREATE);
    place.run("protect URL new/ -- true").ok();
    signal(&old.process, Signal::CONT);
    old.ends(100, "fenced");
    place.sql("URL new/", "new/next.db", CREATE).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_recreated_behind_an_open_gate_survives_a_kill() {
    let mut place = Place::new(Kind::Server);
    let file = place.path("data/a.db");
    place.sql("URL data/", "data/a.db", CREATE).ok();
    let gated = place.gated("URL data/ --gate-max-wait 50ms");
    place.set_down(true);
    stock_write(&file, &insert(2));
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    for suffix in ["", "-wal", "-shm"] {
        drop(std::fs::remove_file(place.path(&format!("data/a.db{suffix}"))));
    }
    stock_write(&file, &format!("{CREATE}; {}", insert(3)));
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    drop(gated);
    place.set_down(false);
    assert_eq!(place.sql("URL data/", "data/a.db", ROWS).ok(), "1,3\n");
    assert_eq!(place.restored("URL/a.db"), "1,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_failed_listing_is_repeated() {
    for kind in [Kind::S3, Kind::Server] {
        let place = Place::new(kind);
        place.sql("URL data/", "data/app.db", CREATE).ok();
        for command in ["db restore URL copy/", "db verify URL", "db list URL", "protect URL new/ -- true"] {
            place.link.failing_listings.store(3, SeqCst);
            place.run(command).ok();
            assert_eq!(place.link.failing_listings.load(SeqCst), 0, "{kind:?} {command}");
        }
        if kind == Kind::Server {
            place.link.unrouted.store(3, SeqCst);
            place.run("db restore URL proxied/").ok();
        }
        assert_eq!(["copy/app.db", "new/app.db"].map(|file| stock(&place.path(file), ROWS)), ["1\n", "1\n"]);
    }
}

/// Regression: the verdict was "protected" while the program ran without a tenant, and could not create it either.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn older_disk_that_starts_in_an_outage_names_the_databases_that_it_lacks() {
    let mut place = Place::new(Kind::Server);
    place.sql("URL data/", "data/a.db", CREATE).ok();
    copy_folder(&place.path("data"), &place.path("older"));
    for file in ["data/later.db", "data/left-out.db"] {
        place.sql("URL data/", file, CREATE).ok();
    }
    place.set_down(true);
    let port = free_port();
    let arguments = format!("URL older/ --metrics {port} --exclude left-out.db");
    let mut running = place.sidecar(&arguments);
    place.set_down(false);
    running.wait_for("lacks later.db, which");
    await_verdict(&place, "older/", port, false);
    running.stop();
    let _running = place.sidecar(&arguments);
    await_verdict(&place, "older/", port, true);
    assert_eq!(stock(&place.path("older/later.db"), ROWS), "1\n");
}
