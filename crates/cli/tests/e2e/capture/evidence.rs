//! Changes that capture cannot see in the wal-index, and databases that the application does not use.

use super::gate::{Gated, assert_silent, line, respond};
use super::site::{CREATE, ROWS, Site, insert, write_unclosed};
use crate::content::{SHELL, stock_write};
use crate::fixture::{ProcessOutput, highwater, program, signal, text, wait_for};
use rusqlite::{Connection, OpenFlags};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::SystemTime;

/// With this, the VFS `unix-dotfile` keeps the wal-index in its own memory, as WebAssembly drivers do.
const PRIVATE_INDEX: &str = "PRAGMA locking_mode = EXCLUSIVE";

fn wait_for_condition(site: &Site, words: &str) {
    wait_for(words, || site.status()["capture"]["condition"].as_str()?.contains(words).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writer_without_locks_is_replicated_and_keeps_its_wal() {
    let site = Site::start();
    for (n, history) in (2..).zip(["alone", "after a connection", "with a checkpoint"]) {
        let gated = Gated::start(&site, &[]);
        if history != "alone" {
            write_unclosed(&site.file, ROWS);
        }
        let application =
            Connection::open_with_flags_and_vfs(&site.file, OpenFlags::default(), "unix-dotfile").unwrap();
        application.execute_batch(&format!("{PRIVATE_INDEX}; UPDATE t SET n = {n}")).unwrap();
        if history == "with a checkpoint" {
            application.execute_batch("CREATE TABLE u (n); PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        }
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        assert_eq!(site.restored(ROWS), n.to_string(), "{history}");
        gated.capture.stop();
        assert!(site.path("app.db-wal").exists(), "{history}: the -wal is still in use");
        drop(application);
        assert_eq!(site.sql(&site.file, &[], ROWS).ok(), format!("{n}\n"), "{history}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_passes_once_a_writer_without_locks_is_gone_and_replicated() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    stock_write(&site.file, ROWS);
    let writes = format!("{PRIVATE_INDEX}; {}; {}", insert(2), insert(3));
    let arguments = ["-vfs", "unix-dotfile", text(&site.file), &writes, ".system kill -9 $PPID"];
    ProcessOutput::of(program(SHELL).args(arguments), b"");
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    drop(gated);
    assert_eq!(site.restored(ROWS), "1,2,3");
}

/// Such a commit is valid in the `-wal`, and was never published.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commit_whose_sync_failed_does_not_hold_the_gate() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let flag = site.path("failing");
    fs::write(&flag, "").unwrap();
    let faults = site.faults();
    let fail = |n| {
        let mut shell = program(SHELL);
        shell.env("LD_PRELOAD", &faults).env("SYNC_FLAG", &flag);
        ProcessOutput::of(shell.args([text(&site.file), "PRAGMA synchronous = FULL", &insert(n)]), b"")
            .fails(10, &["I/O"]);
    };
    let application = site.connect();
    application.execute_batch(&insert(2)).unwrap();
    fail(3);
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    assert_eq!(site.restored(ROWS), "1,2", "while a connection remains, SQLite ignores it");
    application.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    drop(application);
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    assert_eq!(site.restored(ROWS), "1,2,3", "SQLite's next first connection would recover it");
    gated.capture.stop();
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn write_into_the_file_holds_the_gate_and_a_touch_does_not() {
    let site = Site::start();
    let mut gated = Gated::start(&site, &[]);
    let file = fs::File::options().write(true).open(&site.file).unwrap();
    stock_write(&site.file, "CREATE TABLE u (n)");
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    file.write_all_at(&[7; 4096], 4096).unwrap();
    drop(file);
    let client = respond(&gated);
    gated.capture.wait_for("unexplained_change");
    wait_for_condition(&site, "unexplained_change");
    assert_silent(&client);
    signal(&gated.capture.process, Signal::TERM);
    gated.capture.ends(1, "unexplained_change");
    assert_eq!(site.restored(ROWS), "1");
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_that_held_the_gate_is_not_replicated_by_the_next_start() {
    let site = Site::start();
    site.sql(&site.file, &[], "UPDATE t SET n = 'confirmed'").ok();
    for stop in [Signal::TERM, Signal::KILL] {
        let mut gated = Gated::start(&site, &[]);
        let at = fs::read(&site.file).unwrap().windows(9).position(|bytes| bytes == b"confirmed").unwrap();
        fs::File::options().write(true).open(&site.file).unwrap().write_all_at(b"scribbled", at as u64).unwrap();
        // No response has reached the gate yet, and that must not matter.
        wait_for_condition(&site, "unexplained_change");
        signal(&gated.capture.process, stop);
        gated.capture.process.wait().unwrap();
        assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "confirmed\n", "{stop:?}");
        assert_eq!(site.restored(ROWS), "confirmed");
    }
    assert_eq!(site.lost_rows(), ["scribbled"; 2]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn application_that_uses_another_file_is_named_until_it_opens_this_one() {
    let mut site = Site::start();
    let other = site.path("other.db");
    stock_write(&other, CREATE);
    let command = ["--", SHELL, text(&other), ROWS, ".system echo open >&2; sleep 600"];
    let mut gated = Gated::start(&site, &command);
    gated.capture.wait_for("open\n");
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    gated.capture.wait_for("database_unused");
    wait_for_condition(&site, &format!("It has these SQLite files open: {}", other.display()));
    stock_write(&site.file, ROWS);
    wait_for("the warning to end", || site.status()["capture"]["condition"].is_null().then_some(()));
    signal(&gated.capture.process, Signal::TERM);
    gated.capture.ends(143, "highwater: all changes");

    site.url = site.server.url("apps/new");
    site.file = site.path("mistyped.db");
    let mut gated = Gated::start(&site, &command);
    gated.capture.wait_for("open\n");
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    let status = || highwater(["db", "status", text(&site.file)]).stderr;
    wait_for("the warning", || status().contains("database_missing").then_some(()));
    assert!(status().contains(text(&other)));
    signal(&gated.capture.process, Signal::TERM);
    gated.capture.ends(143, "was not created");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn short_command_that_never_opens_the_file_is_noticed() {
    let site = Site::start();
    let other = site.path("other.db");
    let mistyped = ProcessOutput::of(&mut site.command(&site.file, &["--", SHELL, text(&other), CREATE]), b"");
    assert!(mistyped.status == 0 && mistyped.stderr.contains("no program has opened it"), "{}", mistyped.stderr);
    assert!(!site.sql(&site.file, &[], ROWS).stderr.contains("no program has opened it"));
}
