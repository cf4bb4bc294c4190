//! Tests slow database restores, read replicas (`highwater db follow`) across restarts and server restores, and the
//! retention window, also with wrong clocks. Provides proxies and a clock shim for other tests.

use crate::content::stock;
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text, wait_for};
use crate::history::{Background, hide_chunks};
use crate::session::{PYTHON, Session, bound, published, uri};
use crate::tcp_proxy::{self, Verdict};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

/// A proxy that calls `before_request` with the start of each request, and counts the bytes of responses.
pub fn proxy(port: u16, before_request: impl Fn(&str) + Send + Sync + 'static) -> (String, Arc<AtomicUsize>) {
    editing_proxy(port, before_request, |_| ())
}

/// The address of a proxy behind which the server seems to store no chunks, like an earlier release.
pub fn without_chunks(port: u16) -> String {
    editing_proxy(port, |_| (), hide_chunks).0
}

fn editing_proxy(
    port: u16,
    before_request: impl Fn(&str) + Send + Sync + 'static,
    edit_response: fn(&mut [u8]),
) -> (String, Arc<AtomicUsize>) {
    let received = Arc::new(AtomicUsize::new(0));
    let count = received.clone();
    let port = tcp_proxy::start(
        port,
        move |(), request| {
            before_request(&String::from_utf8_lossy(request));
            Verdict::Pass
        },
        move |(), response| {
            edit_response(response);
            count.fetch_add(response.len(), SeqCst);
            Verdict::Pass
        },
    );
    (format!("http://127.0.0.1:{port}"), received)
}

/// Waits for a reader's next large snapshot request, and holds it until the returned sender is used.
fn snapshot_requests(port: u16) -> (String, Receiver<()>, Sender<()>) {
    let ((arrived, arrivals), (release, releases)) = (channel(), channel());
    let (releases, count) = (Mutex::new(releases), AtomicUsize::new(0));
    let (base, _) = proxy(port, move |request| {
        let range = request.split_once("range: bytes=").and_then(|(_, rest)| rest.lines().next()?.split_once('-'));
        let bytes = range.and_then(|(first, last)| Some(last.parse::<u64>().ok()? - first.parse::<u64>().ok()?));
        // Holds only some of the requests, so that the reader gets a part of each snapshot.
        if bytes > Some(100_000) || request.contains("/snapshot/chunks?id=") {
            let every = if bytes.is_some() { 2 } else { 8 };
            if count.fetch_add(1, SeqCst) % every == every - 1 && arrived.send(()).is_ok() {
                _ = releases.lock().expect("no panic").recv();
            }
        }
    });
    (base, arrivals, release)
}

/// Restores a stream, and calls `meanwhile` between the requests that download its snapshot.
pub fn slow_restore(port: u16, stream: &str, copy: &Path, mut meanwhile: impl FnMut()) -> ProcessOutput {
    let (slow, arrivals, release) = snapshot_requests(port);
    let (url, copy) = (format!("{slow}/v1/stream/{stream}"), copy.to_owned());
    let restore = std::thread::spawn(move || highwater(["db", "restore", "--detached", &url, text(&copy)]));
    while !restore.is_finished() {
        if arrivals.recv_timeout(std::time::Duration::from_millis(20)).is_ok() {
            meanwhile();
            release.send(()).expect("the proxy");
        }
    }
    restore.join().expect("no panic")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_finishes_although_every_whole_snapshot_is_replaced_while_it_reads() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = &bound(folder.path(), &format!("{}/v1/stream/apps/busy", without_chunks(server.port)));
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n, b)"]);
    session.all(&["INSERT INTO t VALUES (0, randomblob(100000))"; 45]);
    session.synced(file);
    highwater(["db", "snapshot", text(file)]).ok();

    let (copy, mut replaced) = (folder.path().join("copy.db"), 0);
    slow_restore(server.port, "apps/busy", &copy, || {
        replaced += 1;
        assert!(replaced < 30, "the restore makes no progress");
        session.all(&["BEGIN", "UPDATE t SET b = randomblob(100000) WHERE rowid IN (1, 20, 45)"]);
        session.all(&["UPDATE t SET n = n + 1 WHERE rowid IN (1, 45)", "COMMIT"]);
        session.synced(file);
        highwater(["db", "snapshot", text(file)]).ok();
    })
    .ok();
    assert!(replaced > 5, "only {replaced} snapshots were replaced");
    let summary = "SELECT count(*), sum(n), integrity_check FROM t, pragma_integrity_check";
    assert_eq!(stock(&copy, summary), format!("45|{}|ok\n", 2 * replaced));
}

fn open_replica(replica: &Path) -> Session {
    wait_for("the replica", || replica.exists().then_some(()));
    let mut reader = Session::python();
    // Opening reads the file before a busy timeout can be set, and the follower may hold its lock for a moment.
    wait_for("stock SQLite to open the replica", || reader.open("main", text(replica)).ok());
    reader.all(&["PRAGMA busy_timeout = 20000"]);
    reader
}

fn wait_until(reader: &mut Session, query: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    wait_for(query, || reader.run(query).ok().filter(|rows| rows.first().is_some_and(|row| row[0] == expected)));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn follower_resumes_and_lets_new_readers_pass_a_long_one() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = &bound(folder.path(), &server.url("apps/app"));
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t AS SELECT 1 AS n", "CREATE TABLE large AS SELECT randomblob(1000000)"]);
    session.synced(file);
    let (base, received) = proxy(server.port, |_| ());
    let replica = &folder.path().join("replica.db");
    let follow = || Background::start(&["db", "follow", &format!("{base}/v1/stream/apps/app"), text(replica)]);
    let first = follow();
    let mut reader = open_replica(replica);
    drop(first);

    session.all(&["UPDATE t SET n = 2"]);
    received.store(0, SeqCst);
    let _second = follow();
    wait_until(&mut reader, "SELECT n FROM t", 2);
    assert!(received.load(SeqCst) < 100_000, "{received:?} bytes were downloaded");

    reader.all(&["BEGIN", "SELECT n FROM t"]);
    session.all(&["UPDATE t SET n = 3"]);
    wait_for("the update to wait", || folder.path().join("replica.db-journal").exists().then_some(()));
    assert_eq!(open_replica(replica).value("SELECT n FROM t"), 2);
    reader.all(&["COMMIT"]);
    wait_until(&mut reader, "SELECT n FROM t", 3);
}

/// After the restore, the same commit number and schema cookie stand for other tables.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn open_reader_gets_right_results_after_a_server_restore() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let path = |name: &str| folder.path().join(name);
    let mut session = Session::on(file);
    session.synced(file);
    highwater(["backup", &format!("http://127.0.0.1:{}", server.port), text(&path("backup"))]).ok();
    session.all(&["CREATE TABLE a AS SELECT 'lost a' AS x", "CREATE TABLE b AS SELECT 'lost b' AS x"]);
    session.synced(file);
    let _follower = Background::start(&["db", "follow", url, text(&path("replica.db"))]);
    let mut reader = open_replica(&path("replica.db"));
    wait_until(&mut reader, "SELECT x FROM b", "lost b");

    server.kill();
    server.data = path("restored");
    highwater(["restore", text(&path("backup")), "--data", text(&server.data)]).ok();
    server.restart();
    let second = &path("second.db");
    highwater(["db", "restore", url, text(second)]).ok();
    Session::on(second).all(&["CREATE TABLE b AS SELECT 'new b' AS x", "CREATE TABLE a AS SELECT 'new a' AS x"]);
    highwater(["db", "push", text(second)]).ok();
    wait_until(&mut open_replica(&path("replica.db")), "SELECT x FROM a", "new a");
    assert_eq!(reader.value("SELECT x FROM b"), "new b");
    let kept = std::fs::read_dir(path("replica.db-highwater/lost")).expect("a copy").flatten().next().expect("a file");
    assert_eq!(stock(&kept.path(), "SELECT x FROM b"), "lost b\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn window_belongs_to_the_stream() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let restored_window = |name: &str| {
        let copy = folder.path().join(name);
        highwater(["db", "restore", url, text(&copy)]).ok();
        highwater(["db", "retention", "--json", text(&copy)]).json()["retention_ms"].clone()
    };
    highwater(["db", "push", text(file)]).ok();
    assert_eq!(restored_window("default.db"), 86_400_000);
    highwater(["db", "snapshot", text(file)]).ok();
    let mut running = Session::on(file);
    running.all(&["CREATE TABLE t (n)"]);
    highwater(["db", "retention", text(file), "7d"]).ok();
    assert_eq!(restored_window("week.db"), 7 * 86_400_000);
    highwater(["db", "retention", text(&folder.path().join("week.db")), "0"]).ok();
    running.all(&["INSERT INTO t VALUES (1)"]);
    running.synced(file);
    assert_eq!(restored_window("unchanged.db"), 7 * 86_400_000, "a standby does not set it");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn small_idle_database_loses_history_outside_its_window() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t AS SELECT 'secret'", "DELETE FROM t"]);
    session.finish();
    highwater(["db", "retention", text(file), "1s"]).ok();
    let _never_writes = Session::on(file);
    wait_for("retention", || published(file).filter(|status| status["snapshot"]["retained_offset"].as_u64() > Some(0)));
    assert_eq!(highwater(["db", "history", "--json", url]).json()["oldest"]["commit"], 3);
}

/// Builds a library that shifts the wall clock of a process by `SHIFT_SECONDS`.
pub fn clock_shim(folder: &Path) -> PathBuf {
    const SOURCE: &str = "#include <stdlib.h>\n#include <sys/syscall.h>\n#include <time.h>\n#include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int result = syscall(SYS_clock_gettime, clock, time);
            if (clock == CLOCK_REALTIME) time->tv_sec += atol(getenv(\"SHIFT_SECONDS\"));
            return result;
        }";
    let library = folder.join("clock.so");
    ProcessOutput::of(program("cc").args(["-shared", "-fPIC", "-xc", "-", "-o"]).arg(&library), SOURCE.as_bytes()).ok();
    library
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wrong_application_clock_deletes_no_history() {
    let folder = folder();
    let server = Server::start(folder.path());
    let shim = clock_shim(folder.path());
    let run = |seconds: &str, arguments: &[&str]| {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        ProcessOutput::of(command.args(arguments).env("LD_PRELOAD", &shim).env("SHIFT_SECONDS", seconds), b"").ok()
    };
    // Five days behind while it writes, or five days ahead while it applies retention.
    for (name, writing, trimming) in [("behind", "-432000", "0"), ("ahead", "0", "432000")] {
        let (url, file) = (&server.url(name), &folder.path().join(name));
        run(writing, &["db", "bind", text(file), url]);
        let mut session = Session::start(PYTHON, "sqlite3", &[("LD_PRELOAD", text(&shim)), ("SHIFT_SECONDS", writing)]);
        session.open("main", &uri(file)).expect("it opens");
        session.all(&["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)", "DELETE FROM t"]);
        session.finish();
        run(trimming, &["db", "snapshot", text(file)]);
        let history = highwater(["db", "history", "--json", url]).json();
        assert_eq!((&history["oldest"]["commit"], &history["snapshot"]["commit"]), (&1.into(), &4.into()), "{name}");
    }
}
