//! Tests incremental database snapshots, which are stored in chunks so that only changed chunks are uploaded.
//!
//! Covers upload sizes, conversion from the older whole-file snapshots, concurrent writes, corruption and interrupted
//! restores. The *window* is the retention period, within which every commit can be restored.

use crate::content::{SHELL, stock, stock_write};
use crate::fixture::{ProcessOutput, Server, extension, folder, highwater, program, text, wait_for};
use crate::history::Background;
use crate::readers::{proxy, slow_restore, without_chunks};
use crate::session::{Session, bound};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A query that fingerprints table `t`: its row count, the sum of the row versions, and a weak checksum of the blobs.
pub const SUMMARY: &str = "SELECT count(*) || '|' || sum(n) || '|' || sum(unicode(hex(substr(b, 50000, 1)))) FROM t";

/// A database of incompressible rows of 100 kB, written in one commit.
pub fn filled(file: &Path, rows: u32) -> Session {
    let mut session = Session::on(file);
    session.all(&[&format!(
        "CREATE TABLE t AS WITH RECURSIVE r (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < {rows}) \
         SELECT 0 AS n, randomblob(100000) AS b FROM r"
    )]);
    session.synced(file);
    session
}

pub fn rewrite(session: &mut Session, file: &Path, rows: &str) -> String {
    session.all(&[&format!("UPDATE t SET n = n + 1, b = randomblob(100000) WHERE {rows}")]);
    session.synced(file);
    summary(session)
}

pub fn summary(session: &mut Session) -> String {
    session.value(SUMMARY).as_str().expect("a text").to_owned()
}

pub fn snapshot(file: &Path) -> Value {
    highwater(["db", "snapshot", "--json", text(file)]).json()
}

fn summary_of(file: &Path) -> String {
    stock(file, &format!("{SUMMARY}, pragma_integrity_check WHERE integrity_check = 'ok'")).trim().to_owned()
}

/// The summary of a restored copy.
pub fn restored(url: &str, options: &[&str]) -> String {
    let folder = folder();
    let copy = folder.path().join("copy.db");
    highwater([&["db", "restore", "--detached", url, text(&copy)], options].concat()).ok();
    summary_of(&copy)
}

pub fn listed(url: &str) -> Value {
    highwater(["db", "list", "--json", url]).json()["databases"][0].clone()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a number"))
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_changed_chunks_are_uploaded_and_replaced_ones_are_freed() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    highwater(["db", "retention", text(file), "0"]).ok();
    let mut session = filled(file, 40);
    snapshot(file);
    let mut expected = String::new();
    for row in [7, 30] {
        expected = rewrite(&mut session, file, &format!("rowid = {row}"));
        session.kill();
        let state = snapshot(file);
        assert!(number(&state["uploaded_bytes"]) < 800_000 && number(&state["bytes"]) > 4_000_000, "{state}");
        assert_eq!(state["retained_offset"], state["offset"]);
        session = Session::on(file);
    }
    assert_eq!(snapshot(file)["uploaded_bytes"], 0);
    assert!((4_000_000..4_200_000).contains(&number(&listed(url)["stored_bytes"])), "{}", listed(url));

    let backup = &folder.path().join("backup");
    highwater(["backup", &format!("http://127.0.0.1:{}", server.port), text(backup)]).ok();
    server.kill();
    server.restart();
    assert_eq!(restored(url, &[]), expected);
    server.kill();
    server.data = folder.path().join("restored");
    highwater(["restore", text(backup), "--data", text(&server.data)]).ok();
    server.restart();
    assert_eq!(restored(url, &[]), expected);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn whole_snapshot_is_converted_with_the_start_of_its_window() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), &format!("{}/v1/stream/apps/app", without_chunks(server.port)));
    let mut session = filled(file, 5);
    let oldest = summary(&mut session);
    highwater(["db", "retention", text(file), "0"]).ok();
    snapshot(file);
    highwater(["db", "retention", text(file), "1d"]).ok();
    let middle = rewrite(&mut session, file, "rowid = 1");
    let state = snapshot(file);
    assert!(state["incremental"] == false && number(&state["retained_offset"]) > 0, "{state}");
    let latest = rewrite(&mut session, file, "rowid = 2");
    session.finish();
    highwater(["db", "branch", url, "apps/early"]).fails(1, &["earlier release", "db snapshot"]);

    highwater(["db", "set-url", text(file), url]).ok();
    assert_eq!(snapshot(file)["incremental"], true);
    for (commit, expected) in [("2", oldest), ("3", middle), ("4", latest)] {
        assert_eq!(restored(url, &["--commit", commit]), expected);
        highwater(["db", "branch", "--commit", commit, url, &format!("apps/at-{commit}")]).ok();
        assert_eq!(restored(&server.url(&format!("apps/at-{commit}")), &[]), expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_of_the_window_is_rebuilt_without_a_copy_on_disk() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let copy = folder.path().join("app.db-highwater/copy-highwater");
    let saw_copy = Arc::new(AtomicBool::new(false));
    let during_request = saw_copy.clone();
    let (base, _) = proxy(server.port, move |_| {
        during_request.fetch_or(copy.exists(), SeqCst);
    });
    let file = &bound(folder.path(), &format!("{base}/v1/stream/apps/app"));
    let mut session = filled(file, 3);
    let oldest = summary(&mut session);
    // Commit 2 leaves the window, and commit 3 stays in it.
    std::thread::sleep(Duration::from_millis(4_200));
    highwater(["db", "retention", text(file), "3s"]).ok();
    rewrite(&mut session, file, "rowid = 1");
    assert!(number(&snapshot(file)["retained_offset"]) > 300_000);
    assert!(!saw_copy.load(SeqCst));
    let history = highwater(["db", "history", "--json", url]).json();
    // On a slow machine, commit 3 has expired too.
    if history["oldest"]["commit"] == 2 {
        assert_eq!(restored(url, &["--commit", "2"]), oldest);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn snapshot_of_a_file_that_checkpoints_keep_changing_is_restorable() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let writer = Arc::new(Mutex::new(None::<Session>));
    let during_upload = writer.clone();
    let (base, _) = proxy(server.port, move |request| {
        if request.starts_with("PUT") && request.contains("/snapshot/chunks") {
            for session in during_upload.lock().expect("no panic").iter_mut() {
                session.all(&["UPDATE t SET n = n + 1 WHERE rowid IN (1, 15, 30)", "PRAGMA wal_checkpoint"]);
            }
        }
    });
    let file = &bound(folder.path(), &format!("{base}/v1/stream/apps/app"));
    let mut session = filled(file, 30);
    session.all(&["PRAGMA wal_checkpoint"]);
    highwater(["db", "retention", text(file), "0"]).ok();
    *writer.lock().expect("no panic") = Some(session);
    let state = snapshot(file);
    let mut session = writer.lock().expect("no panic").take().expect("the writer");
    session.synced(file);
    let expected = summary(&mut session);
    session.kill();
    assert!(number(&state["retained_offset"]) > 3_000_000, "{state}");
    assert_eq!(restored(url, &[]), expected);
    let history = highwater(["db", "history", "--json", url]).json();
    assert!(number(&history["oldest"]["commit"]) > number(&history["snapshot"]["commit"]), "{history}");
    let early = history["snapshot"]["commit"].to_string();
    highwater(["db", "restore", "--commit", &early, url, text(&folder.path().join("early.db"))])
        .fails(1, &["retained"]);
}

/// Flips a bit wherever a stopped server's data files hold these bytes.
pub fn corrupt(directory: &Path, bytes: &[u8]) -> usize {
    let mut flipped = 0;
    for entry in std::fs::read_dir(directory).expect("a directory").flatten() {
        if entry.path().is_dir() {
            flipped += corrupt(&entry.path(), bytes);
        } else if entry.file_name().to_string_lossy().starts_with("data-") {
            let mut content = std::fs::read(entry.path()).expect("a file");
            for at in 0..content.len() {
                if content[at] == bytes[0] && content[at..].starts_with(bytes) {
                    content[at + 1] ^= 1;
                    flipped += 1;
                }
            }
            std::fs::write(entry.path(), content).expect("written");
        }
    }
    flipped
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn corrupt_chunk_index_or_manifest_is_replaced_on_the_same_stream() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut session = filled(file, 8);
    let expected = summary(&mut session);
    let row = session.value("SELECT hex(substr(b, 50000, 8)) FROM t WHERE rowid = 5");
    let row = u64::from_str_radix(row.as_str().expect("a text"), 16).expect("hexadecimal").to_be_bytes();
    session.finish();
    highwater(["db", "retention", text(file), "0"]).ok();
    snapshot(file);
    for (round, bytes) in [&row[..], b"HWSQLIDX", b"HWSQLSNP"].into_iter().enumerate() {
        // A backup moves everything from the server's WAL into its data files.
        let backup = folder.path().join(format!("backup-{round}"));
        highwater(["backup", &format!("http://127.0.0.1:{}", server.port), text(&backup)]).ok();
        server.terminate();
        assert!(corrupt(&server.data, bytes) > 0);
        server.restart();
        let copy = &folder.path().join("copy.db");
        highwater(["db", "restore", url, text(copy)]).fails(1, &["snapshot is unreadable", "db snapshot"]);
        let is_healthy = || highwater(["status", "--url", &format!(":{}", server.port)]).status == 0;
        assert!(!is_healthy());
        snapshot(file);
        assert_eq!(restored(url, &[]), expected);
        wait_for("the fault to leave the status", || is_healthy().then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn killed_restore_keeps_the_chunks_that_it_has() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut session = filled(file, 40);
    snapshot(file);
    let stalls = Arc::new(AtomicBool::new(true));
    let requests = Arc::new(AtomicUsize::new(0));
    let (is_stalled, seen) = (stalls.clone(), requests.clone());
    let (base, _) = proxy(server.port, move |request| {
        let is_late = request.contains("/snapshot/chunks") && seen.fetch_add(1, SeqCst) >= 16;
        while is_late && is_stalled.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    let copy = &folder.path().join("copy.db");
    let first = Background::start(&["db", "restore", &format!("{base}/v1/stream/apps/app"), text(copy)]);
    wait_for("every worker to stall", || (requests.load(SeqCst) >= 20).then_some(()));
    drop(first);
    stalls.store(false, SeqCst);
    assert!(!copy.exists());

    // Makes one of the chunks that the killed restore downloaded outdated.
    let expected = rewrite(&mut session, file, "rowid = 3");
    snapshot(file);
    let result = highwater(["db", "restore", "--detached", "--json", url, text(copy)]).json();
    assert!(number(&result["stream_bytes"]) < 2_200_000, "{result}");
    assert_eq!(summary_of(copy), expected);

    let (other, precious) = (folder.path().join("other.db-highwater"), folder.path().join("precious"));
    std::fs::create_dir(&other).and_then(|()| std::fs::write(&precious, "kept")).expect("written");
    std::os::unix::fs::symlink(&precious, other.join("database.new")).expect("a link");
    highwater(["db", "restore", url, text(&folder.path().join("other.db"))]).ok();
    assert_eq!(std::fs::read(precious).expect("a file"), b"kept");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn killed_restore_without_a_snapshot_keeps_its_download_unless_that_is_damaged() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = &folder.path().join("app.db");
    stock_write(file, "CREATE TABLE t AS SELECT 0 AS n, randomblob(6000000) AS b");
    let expected = summary_of(file);
    highwater(["db", "bind", text(file), &server.url("apps/app")]).ok();
    highwater(["db", "push", text(file)]).ok();
    for is_damaged in [false, true] {
        let stalls = Arc::new(AtomicBool::new(true));
        let reads = Arc::new(AtomicUsize::new(0));
        let (is_stalled, seen) = (stalls.clone(), reads.clone());
        let (base, _) = proxy(server.port, move |request| {
            let is_late = request.contains("4194304") && seen.fetch_add(1, SeqCst) >= 1;
            while is_late && is_stalled.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        let copy = &folder.path().join(format!("{is_damaged}.db"));
        let restore = ["db", "restore", "--detached", &format!("{base}/v1/stream/apps/app"), text(copy)];
        let first = Background::start(&restore);
        wait_for("the second read", || (reads.load(SeqCst) >= 2).then_some(()));
        drop(first);
        stalls.store(false, SeqCst);
        let leftovers = copy.with_extension("db-highwater");
        if is_damaged {
            let mut bytes = std::fs::read(leftovers.join("download.new")).expect("a download");
            bytes[100_000] ^= 1;
            std::fs::write(leftovers.join("download.new"), bytes).expect("written");
        }
        reads.store(0, SeqCst);
        highwater(restore).ok();
        assert_eq!(reads.load(SeqCst) > 1, is_damaged, "{reads:?} reads");
        assert_eq!((summary_of(copy), leftovers.exists()), (expected.clone(), false));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_restore_inside_an_application_prints_its_progress() {
    let folder = folder();
    let server = Server::start(folder.path());
    filled(&bound(folder.path(), &server.url("apps/app")), 1).finish();
    let (is_first, copy) = (AtomicBool::new(true), folder.path().join("copy.db"));
    let (base, _) = proxy(server.port, move |_| {
        if is_first.swap(false, SeqCst) {
            std::thread::sleep(Duration::from_secs(5));
        }
    });
    let open = format!(r#"SELECT highwater_bind('{}', '{base}/v1/stream/apps/app', '{{"open": true}}')"#, text(&copy));
    let load = format!(".load {}", text(&extension()));
    let output = ProcessOutput::of(program(SHELL).args(["-bail", ":memory:", &load, &open]), b"");
    assert!(output.stderr.contains("copy.db: downloaded 1 of 1 MiB"), "{}", output.stderr);
    assert_eq!(output.ok(), "restored\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_finishes_although_every_chunk_is_replaced_while_it_reads() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = &bound(folder.path(), &server.url("apps/busy"));
    let mut session = filled(file, 45);
    snapshot(file);
    let copy = folder.path().join("copy.db");
    let mut states = Vec::new();
    slow_restore(server.port, "apps/busy", &copy, || {
        assert!(states.len() < 30, "the restore makes no progress");
        session.all(&["UPDATE t SET n = n + 1"]);
        session.synced(file);
        states.push(summary(&mut session));
        snapshot(file);
    })
    .ok();
    assert!(states.contains(&summary_of(&copy)), "{states:?}");
}
