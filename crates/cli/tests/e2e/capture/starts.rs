//! What a start does with the files that it finds, and the other commands on a captured file.

use super::site::{CREATE, ROWS, Site, insert, replace_folder};
use crate::content::{SHELL, assert_integrity, stock, stock_write};
use crate::fixture::{ProcessOutput, copy_folder, highwater, program, text, wait_for};
use crate::session::Session;
use crate::tcp_proxy::{self, Verdict};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_commit_is_replicated_and_another_machine_restores_it() {
    let site = Site::start();
    let before = site.status()["commits"]["acknowledged"].as_u64().unwrap();
    // Capture merges commits whose `-wal` is deleted before it opens that file, which can happen under load.
    let push = format!(".system {} db push {}", env!("CARGO_BIN_EXE_highwater"), text(&site.file));
    let mut shell = site.command(&site.file, &["--", SHELL, "-bail", "-cmd", ".timeout 10000", text(&site.file)]);
    ProcessOutput::of(shell.args([insert(2), push, [3, 4].map(insert).join(";")]), b"").ok();
    assert_eq!(site.status()["commits"]["acknowledged"], before + 3);
    assert_eq!(stock(&site.file, ROWS), "1,2,3,4\n", "the file alone has every commit");
    assert!(!site.path("app.db-wal").exists());
    assert_eq!(site.restored("SELECT group_concat(name) FROM sqlite_schema"), "t");
    assert_eq!(site.sql(&site.path("other/app.db"), &[], ROWS).ok(), "1,2,3,4\n");
    assert_eq!(ProcessOutput::of(&mut site.command(&site.file, &["--", "sh", "-c", "exit 7"]), b"").status, 7);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_is_left_to_the_application() {
    let site = Site::empty();
    let mut command = site.command(&site.file, &["--", "test", "!", "-e", text(&site.file)]);
    ProcessOutput::of(&mut command, b"").fails(0, &["was not created"]);
    fs::write(&site.file, [b'x'; 4096]).unwrap();
    site.sql(&site.file, &[], CREATE).fails(1, &["not_a_database"]);
    assert_eq!(fs::read(&site.file).unwrap(), [b'x'; 4096]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hot_journal_is_rolled_back_before_the_program_starts() {
    let site = Site::empty();
    stock_write(&site.file, CREATE);
    let spill = "PRAGMA cache_size = 1; BEGIN; UPDATE t SET n = 9; INSERT INTO t VALUES (zeroblob(200000))";
    ProcessOutput::of(program(SHELL).args([text(&site.file), spill, ".system kill -9 $PPID"]), b"");
    assert!(site.path("app.db-journal").exists());
    // A sidecar's program may be starting, and must not meet a lock.
    site.capture(&[]).stop();
    assert_eq!(site.restored(ROWS), "1");
    assert!(site.path("app.db-journal").exists());
    // A read-only connection cannot roll it back.
    let read = highwater(["protect", &site.url, text(&site.file), "--", SHELL, "-readonly", text(&site.file), ROWS]);
    assert_eq!(read.ok(), "1\n");
}

#[test]
#[cfg(target_os = "linux")]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_leaves_the_journal_of_a_running_transaction_without_locks() {
    let site = Site::empty();
    stock_write(&site.file, CREATE);
    let open = rusqlite::Connection::open(format!("file:{}?nolock=1", site.file.display())).unwrap();
    open.execute_batch(
        "PRAGMA cache_size = 1; BEGIN; UPDATE t SET n = 9; CREATE TABLE large AS SELECT zeroblob(200000)",
    )
    .unwrap();
    highwater(["protect", &site.url, text(&site.file), "--", "true"]).ok();
    open.execute_batch("COMMIT").unwrap();
    assert_eq!(stock(&site.file, &format!("{ROWS}; PRAGMA integrity_check")), "9\nok\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_take_the_captured_file() {
    let site = Site::start();
    let file = text(&site.file);
    assert_eq!(site.status()["capture"]["condition"], Value::Null);
    stock_write(&site.file, &insert(2));
    assert!(highwater(["db", "status", text(site.folder.path())]).ok().contains("app.db  not_captured"));
    highwater(["db", "verify", file, &site.url]).fails(4, &["db push"]);
    highwater(["db", "push", file]).fails(0, &["changed while it was not captured"]);
    highwater(["db", "verify", file, &site.url]).ok();
    assert_eq!(site.restored(ROWS), "1,2");

    let capture = site.capture(&[]);
    assert_eq!(site.status()["capture"]["running"], true);
    site.sql(&site.file, &["--timeout-s", "0"], ROWS).fails(5, &["captured by another process"]);
    highwater(["db", "verify", file, &site.url]).ok();
    highwater(["db", "retention", file, "7d"]).ok();
    highwater(["db", "snapshot", file]).ok();
    stock_write(&site.file, &insert(3));
    highwater(["db", "push", file]).ok();
    assert_eq!(site.restored(ROWS), "1,2,3");
    capture.stop();
}

#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn empty_stale_or_foreign_file_never_overwrites_the_stream() {
    let site = Site::start();
    let old = fs::read(&site.file).unwrap();
    site.sql(&site.file, &[], &insert(2)).ok();
    let start = |words: &str| {
        let started = site.sql(&site.file, &[], ROWS);
        started.fails(0, &[words]);
        assert_eq!(started.ok(), "1,2\n");
    };
    fs::write(&site.file, "").unwrap();
    start("restored");
    fs::write(&site.file, &old).unwrap();
    highwater(["db", "push", text(&site.file)]).fails(1, &["stale_file"]);
    start("stale_file");
    let foreign = site.path("foreign.db");
    stock_write(&foreign, "CREATE TABLE t (n); INSERT INTO t VALUES (8); INSERT INTO t VALUES (9)");
    site.sql(&foreign, &[], ROWS).fails(1, &["not_empty", "--adopt"]);
    assert_eq!(stock(&foreign, ROWS), "8,9\n");
    fs::rename(&foreign, &site.file).unwrap();
    start("file_replaced");
    assert_eq!(site.lost_rows(), ["1", "8,9"]);
    assert_eq!(site.restored(ROWS), "1,2");

    highwater(["db", "export-lost", text(&site.file), text(&foreign)]).ok();
    site.sql(&foreign, &["--adopt"], ROWS).fails(0, &["db rollback"]);
    assert_eq!(site.restored(ROWS), "8,9");
    assert_eq!(site.restored("PRAGMA schema_version"), "2", "replicas must read the schema again");
}

/// The golden state names another boot and other inodes, as after a power loss or a copy of the volume.
#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn intact_file_is_kept_after_a_power_loss() {
    let site = Site::start();
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../sqlite/golden/capture-1");
    let lose_power = || copy_folder(golden.as_ref(), &site.path("app.db-capture"));
    ProcessOutput::of(program(SHELL).args([text(&site.file), &insert(2), ".system kill -9 $PPID"]), b"");
    lose_power();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2\n");
    stock_write(&site.file, &insert(3));
    lose_power();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2,3\n");
    assert_eq!((site.restored(ROWS).as_str(), site.lost_rows().len()), ("1,2,3", 0));

    let state = site.path("app.db-capture/state.json");
    fs::write(&state, fs::read_to_string(&state).unwrap().replace("\"version\":1", "\"version\":2")).unwrap();
    site.sql(&site.file, &[], ROWS).fails(1, &["capture_state", "newer release"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn crash_at_any_step_of_a_restore_keeps_both_histories() {
    let site = Site::start();
    let faults = site.faults();
    for step in 1.. {
        site.sql(&site.path("other.db"), &[], &format!("UPDATE t SET n = {}", 100 + step)).ok();
        let local = format!("UPDATE t SET n = -{step}");
        ProcessOutput::of(program(SHELL).args([text(&site.file), &local, ".system kill -9 $PPID"]), b"");
        let mut command = site.command(&site.file, &["--", "echo", "started"]);
        let crashed = ProcessOutput::of(command.env("LD_PRELOAD", &faults).env("KILL_AT", step.to_string()), b"");
        assert_eq!(site.sql(&site.file, &[], ROWS).ok(), format!("{}\n", 100 + step), "{}", crashed.stderr);
        assert_eq!(site.lost_rows(), [format!("-{step}")]);
        fs::remove_dir_all(site.path("app.db-capture/mirror-highwater/lost")).unwrap();
        if !crashed.stdout.is_empty() {
            assert!(step > 10, "only {step} steps were interrupted");
            break;
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn moves_to_and_from_the_extension_keep_unsent_commits() {
    let mut site = Site::start();
    site.server.kill();
    let quick = ["--timeout-s", "0"];
    site.sql(&site.path("other.db"), &quick, CREATE).fails(5, &["unreachable"]);
    assert!(!site.path("other.db").exists());
    site.sql(&site.file, &quick, &insert(2)).fails(5, &["may be behind", "has unsent commits"]);
    stock_write(&site.file, &insert(3));

    highwater(["db", "bind", text(&site.file), &site.url]).fails(0, &["moved from capture to the extension"]);
    assert!(!site.path("app.db-capture").exists());
    let mut session = Session::on(&site.file);
    session.all(&[&insert(4)]);
    site.sql(&site.file, &quick, ROWS).fails(5, &["busy"]);
    drop(session);

    site.sql(&site.file, &quick, &insert(5)).fails(5, &["moved from the extension to capture"]);
    site.server.restart();
    highwater(["db", "exec", &site.url, text(&site.file), "--", "true"]).ok();
    assert_eq!(site.restored(ROWS), "1,2,3,4,5");
    highwater(["db", "verify", text(&site.file), &site.url]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_files_have_the_owner_and_mode_of_the_database() {
    let site = Site::start();
    // Only root can. For another user, the test covers the mode.
    drop(std::os::unix::fs::chown(&site.file, Some(12_345), Some(12_345)));
    fs::set_permissions(&site.file, fs::Permissions::from_mode(0o660)).unwrap();
    let access = |name: &str| site.path(name).metadata().map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
    let expected = access("app.db");
    site.sql(&site.path("other.db"), &[], &insert(2)).ok();
    let capture = site.capture(&[]);
    assert_eq!(access("app.db"), expected);
    assert!(capture.stop().contains("restored"));
    assert!(site.lost_rows().is_empty(), "a file that is only behind is not kept");
}

/// Such a stream can be neither restored nor bound, so every later start failed.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machine_lost_during_the_first_upload_can_be_replaced() {
    let mut site = Site::empty();
    let stall = |sent: &mut usize, bytes: &mut [u8]| {
        *sent += bytes.len();
        if *sent < 200_000 { Verdict::Pass } else { Verdict::Stall }
    };
    let port = tcp_proxy::start(site.server.port, stall, |_, _| Verdict::Pass);
    let direct = std::mem::replace(&mut site.url, format!("http://127.0.0.1:{port}/v1/stream/apps/site"));
    stock_write(&site.file, "CREATE TABLE big AS SELECT randomblob(2000000)");
    let capture = site.capture(&[]);
    site.url = direct;
    wait_for("a part", || (highwater(["stream", "read", &site.url]).stdout.len() > 1_000).then_some(()));
    drop(capture);
    site.sql(&site.path("new.db"), &["--timeout-s", "3"], CREATE).fails(3, &["has not finished", "--start-empty"]);
    site.sql(&site.path("new.db"), &["--timeout-s", "3", "--start-empty"], CREATE).ok();
    assert_eq!(site.restored(ROWS), "1");
}

/// The start waited in vain for a claim that the replicator had found needless, and then ran without one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_claims_after_a_lost_acknowledgement() {
    static IS_SILENT: AtomicBool = AtomicBool::new(false);
    let mut site = Site::empty();
    let respond = |(): &mut (), _: &mut [u8]| if IS_SILENT.load(SeqCst) { Verdict::Stall } else { Verdict::Pass };
    let port = tcp_proxy::start(site.server.port, |_, _| Verdict::Pass, respond);
    let proxied = format!("http://127.0.0.1:{port}/v1/stream/apps/site");
    site.url.clone_from(&proxied);
    site.sql(&site.file, &[], CREATE).ok();
    let capture = site.capture(&[]);
    IS_SILENT.store(true, SeqCst);
    stock_write(&site.file, &insert(2));
    site.url = site.server.url("apps/site");
    site.wait_for_rows("1,2");
    drop(capture);
    IS_SILENT.store(false, SeqCst);
    site.url = proxied;
    let epoch = site.status()["epoch"].as_u64();
    let _capture = site.capture(&[]);
    assert!(site.status()["epoch"].as_u64() > epoch);
}

/// With `synchronous=OFF`, a power cut can take one page back and leave later ones.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_lost_a_replicated_write_is_set_aside_although_it_looks_intact() {
    let mut site = Site::start();
    site.sql(&site.file, &[], "CREATE TABLE later (n)").ok();
    // The history is whole, then lacks what a power cut takes from it, and then has to come from the stream.
    for (n, history) in (2..).zip(["whole", "unsynced", "missing"]) {
        let before = fs::read(&site.file).unwrap();
        let capture = site.capture(&[]);
        let synced_history = fs::read(site.private("versions")).unwrap();
        stock_write(&site.file, &format!("UPDATE t SET n = {n}"));
        site.wait_for_rows(&n.to_string());
        drop(capture);
        stock_write(&site.file, "INSERT INTO later VALUES (1)");
        let mut torn = fs::read(&site.file).unwrap();
        torn[4096..8192].copy_from_slice(&before[4096..8192]);
        fs::write(&site.file, torn).unwrap();
        assert_integrity(&site.file);
        site.reboot();
        match history {
            "whole" => site.server.kill(),
            "unsynced" => fs::write(site.private("versions"), synced_history).unwrap(),
            _ => fs::remove_file(site.private("versions")).unwrap(),
        }
        let started = site.sql(&site.file, &["--timeout-s", if history == "whole" { "0" } else { "60" }], ROWS);
        assert!(started.stderr.contains("unverified_file"), "{history}: {}", started.stderr);
        assert_eq!(started.stdout, format!("{n}\n").as_bytes(), "{history}");
        if history == "whole" {
            site.server.restart();
        }
    }
}

#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damaged_file_is_set_aside_and_never_replicated() {
    let site = Site::start();
    for damage in ["page", "length", "header"] {
        drop(site.capture(&[]));
        let mut bytes = fs::read(&site.file).unwrap();
        match damage {
            "page" => bytes[4096..].fill(7),
            "length" => bytes.truncate(4096),
            _ => bytes[..512].fill(0),
        }
        fs::write(&site.file, bytes).unwrap();
        if damage == "header" {
            site.sql(&site.file, &[], ROWS).fails(1, &["not_a_database", "move the file away"]);
            site.reboot();
        }
        let started = site.sql(&site.file, &[], ROWS);
        started.fails(0, &["unverified_file"]);
        assert_eq!((started.ok().as_str(), site.restored(ROWS).as_str()), ("1\n", "1"), "{damage}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn adopt_makes_an_older_directory_win_but_not_a_missing_file() {
    let mut site = Site::empty();
    site.file = site.path("app/app.db");
    site.sql(&site.file, &[], CREATE).ok();
    replace_folder(&site.path("app"), &site.path("old"));
    site.sql(&site.file, &[], &insert(2)).ok();
    replace_folder(&site.path("old"), &site.path("app"));
    site.sql(&site.file, &[], ROWS).fails(0, &["it is a copy of commit", "db rollback"]);
    replace_folder(&site.path("old"), &site.path("app"));
    assert_eq!(site.sql(&site.file, &["--adopt"], ROWS).ok(), "1\n");
    fs::write(&site.file, "").unwrap();
    assert_eq!(site.sql(&site.file, &["--adopt"], ROWS).ok(), "1\n");
    site.lose_server();
    fs::remove_file(&site.file).unwrap();
    assert_eq!(site.sql(&site.file, &["--adopt"], ROWS).ok(), "1\n", "the mirror is the last copy");
    assert_eq!(site.restored(ROWS), "1");
}

/// The file equalled its mirror, so it counted as only behind, and was deleted.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_is_kept_if_its_server_went_back_and_another_machine_wrote() {
    let mut site = Site::start();
    site.back_server_up();
    site.sql(&site.file, &[], &insert(2)).ok();
    site.restore_server(false);
    let longer = "CREATE TABLE big AS SELECT randomblob(17500000); INSERT INTO t VALUES (3); INSERT INTO t VALUES (4)";
    site.sql(&site.path("other.db"), &[], longer).ok();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,3,4\n");
    assert_eq!(site.lost_rows(), ["1,2"]);
}

/// Such a backup has pages that were never replicated, and so looked like a later state.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_from_vacuum_into_is_set_aside() {
    let site = Site::start();
    let backup = site.path("backup.db");
    stock_write(&site.file, &format!("VACUUM INTO '{}'", backup.display()));
    site.sql(&site.file, &[], &insert(2)).ok();
    fs::write(&site.file, fs::read(backup).unwrap()).unwrap();
    site.sql(&site.file, &[], ROWS).fails(0, &["stale_file"]);
    assert_eq!(site.restored(ROWS), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn value_that_was_changed_back_is_no_lost_write_without_a_reboot() {
    let site = Site::start();
    let capture = site.capture(&[]);
    stock_write(&site.file, "UPDATE t SET n = 2");
    site.wait_for_rows("2");
    drop(capture);
    stock_write(&site.file, "UPDATE t SET n = 1; CREATE TABLE later (n)");
    site.sql(&site.file, &[], ROWS).fails(0, &["warning: some of its pages"]);
    assert_eq!(site.restored(ROWS), "1");
}

/// SQLite applies such a journal too, and nothing tells it from the file's own.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn adoption_warns_of_a_hot_journal_and_its_advice_gives_the_backup() {
    let site = Site::start();
    let backup = site.path("backup.db");
    stock_write(&backup, &format!("{CREATE}; {}", insert(2)));
    stock_write(&site.file, "PRAGMA journal_mode = DELETE");
    let spill = "PRAGMA cache_size = 1; BEGIN; UPDATE t SET n = 9; INSERT INTO t VALUES (zeroblob(200000))";
    ProcessOutput::of(program(SHELL).args([text(&site.file), spill, ".system kill -9 $PPID"]), b"");
    fs::copy(&backup, &site.file).unwrap();
    site.sql(&site.file, &["--adopt"], ROWS).fails(0, &["warning: its -journal", "copy the file again"]);
    fs::copy(&backup, &site.file).unwrap();
    assert!(!site.sql(&site.file, &["--adopt"], ROWS).fails(0, &[]).contains("-journal"));
    assert_eq!(site.restored(ROWS), "1,2");
}
