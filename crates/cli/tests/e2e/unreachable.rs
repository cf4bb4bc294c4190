//! Tests a database whose server is unreachable, or accepts connections and never responds.

use crate::content::assert_same;
use crate::fixture::{Server, folder, highwater, text, wait_for};
use crate::session::{Session, bound};
use crate::tcp_proxy::{self, Verdict};
use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Opens, reads and commits. None of these may wait for the network.
fn use_database(file: &Path) -> Session {
    let begun = Instant::now();
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE IF NOT EXISTS t (n INTEGER)"]);
    assert!(begun.elapsed() < Duration::from_secs(5), "opening took {:?}", begun.elapsed());
    let mut longest = Duration::ZERO;
    for n in 0..100 {
        let (_, took) = session.timed(&format!("INSERT INTO t VALUES ({n})")).expect("commits go on");
        longest = longest.max(took);
    }
    assert!(longest < Duration::from_secs(5), "a commit took {longest:?}");
    session
}

fn pending(session: &mut Session, file: &Path) -> (u64, String) {
    let page = session.status(file);
    let condition = page["replication"]["condition"].as_str().unwrap_or_default().to_owned();
    (page["commits"]["pending"].as_u64().expect("a number"), condition)
}

#[test]
#[first_tier(CommitsAreLocal)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn opening_reading_and_committing_need_no_server() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/alone");
    let file = &bound(folder.path(), url);
    server.kill();
    let mut session = use_database(file);
    wait_for("the condition", || (pending(&mut session, file).1 == "retrying").then_some(()));
    // Kills the database's process too. The next process must open it as quickly.
    session.kill();
    let mut session = use_database(file);
    assert_eq!(session.value("SELECT count(*) FROM t"), 200);
    let begun = Instant::now();
    session.finish();
    assert!(begun.elapsed() < Duration::from_secs(15), "closing is bounded, and took {:?}", begun.elapsed());
    highwater(["db", "push", text(file), "--timeout-s", "1"]).fails(5, &["synced_timeout", "highwater db push"]);
    server.restart();
    highwater(["db", "push", text(file)]).ok();
    highwater(["db", "verify", text(file), url]).ok();
}

/// The backlog limit is the only way in which the stream can block a commit, and it blocks only the next one.
#[test]
#[first_tier(CommitsAreLocal)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn full_backlog_rejects_writes_until_it_drains() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/backlog");
    let file = &bound(folder.path(), url);
    let mut session = Session::python();
    let limited = format!("file:{}?vfs=highwater&max_pending_bytes=300000", file.display());
    session.open("main", &limited).expect("the database opens");
    session.all(&["CREATE TABLE t (n INTEGER PRIMARY KEY, bytes BLOB)"]);
    session.synced(file);
    server.kill();
    let mut committed = 0;
    let refused = loop {
        match session.run(&format!("INSERT INTO t VALUES ({committed}, randomblob(20000))")) {
            Ok(_) => committed += 1,
            Err(failed) => break failed,
        }
        assert!(committed < 30, "600 KB are pending, and nothing was refused");
    };
    assert_eq!(refused.name, "SQLITE_FULL", "{refused:?}");
    assert!(session.value("PRAGMA highwater_error").as_str().is_some_and(|text| text.starts_with("backlog_full")));
    assert!(committed >= 10, "refused after {committed} commits already");
    assert_eq!(session.value("SELECT count(*) FROM t"), committed, "reads go on");
    let page = session.status(file);
    assert_eq!(page["commits"]["max_pending_bytes"], 300_000, "{page}");
    server.restart();
    wait_for("writes to be taken again", || session.run("INSERT INTO t VALUES (1000, 'after')").ok());
    session.synced(file);
    session.finish();
    highwater(["db", "verify", text(file), url]).ok();
}

/// Guards against a hang reported in libsql: a server that accepts connections and never responds must time out.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn silent_server_times_out_while_commits_continue() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/mute");
    let file = &bound(folder.path(), url);
    server.kill();
    let silent = SilentServer::on(server.port);
    let mut session = use_database(file);
    assert_eq!(pending(&mut session, file).1, "", "the first attempt should not have timed out yet");
    wait_for("the attempt to be given up", || (pending(&mut session, file).1 == "retrying").then_some(()));
    let waited = silent.first_connection_duration();
    assert!(waited >= Duration::from_secs(8), "given up after {waited:?} already");
    session.all(&["INSERT INTO t VALUES (100)"]);
    drop(silent);
    server.restart();
    wait_for("the backlog to drain", || (pending(&mut session, file) == (0, String::new())).then_some(()));
    session.synced(file);
    session.finish();
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", url, text(&copy)]).ok();
    assert_same(file, &copy);
}

/// A server that accepts connections and reads requests, but never responds.
struct SilentServer {
    ended: Arc<AtomicBool>,
    /// How long the first connection was kept by its client, in milliseconds.
    first_ms: Arc<AtomicU64>,
    thread: Option<thread::JoinHandle<()>>,
}

impl SilentServer {
    fn on(port: u16) -> Self {
        let listener = wait_for("the port", || TcpListener::bind(("127.0.0.1", port)).ok());
        listener.set_nonblocking(true).expect("it can be set");
        let (ended, first_ms) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (end, first) = (Arc::clone(&ended), Arc::clone(&first_ms));
        let thread = thread::spawn(move || {
            let mut open: Vec<(TcpStream, Instant)> = Vec::new();
            while !end.load(Ordering::SeqCst) {
                if let Ok((connection, _)) = listener.accept() {
                    connection.set_nonblocking(true).expect("it can be set");
                    open.push((connection, Instant::now()));
                }
                open.retain_mut(|(connection, since)| {
                    let gone = matches!(connection.read(&mut [0; 4096]), Ok(0));
                    if gone && first.load(Ordering::SeqCst) == 0 {
                        first.store(since.elapsed().as_millis() as u64, Ordering::SeqCst);
                    }
                    !gone
                });
                thread::sleep(Duration::from_millis(10));
            }
        });
        Self { ended, first_ms, thread: Some(thread) }
    }

    fn first_connection_duration(&self) -> Duration {
        let ms = wait_for("the client to hang up", || Some(self.first_ms.load(Ordering::SeqCst)).filter(|ms| *ms > 0));
        Duration::from_millis(ms)
    }
}

impl Drop for SilentServer {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// The timeout applies only to stalls: a transfer that makes progress must not time out, however long it takes.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_link_does_not_time_out() {
    let folder = folder();
    let server = Server::start(folder.path());
    let port = tcp_proxy::start(server.port, |(), _| Verdict::Trickle, |(), _| Verdict::Trickle);
    let url = &format!("http://127.0.0.1:{port}/v1/stream/apps/slow");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    // 300 KB of incompressible bytes: one batch, whose transfer takes longer than the stall timeout.
    session.all(&["CREATE TABLE t (bytes BLOB)", "INSERT INTO t VALUES (randomblob(300000))"]);
    let begun = Instant::now();
    session.synced(file);
    assert!(begun.elapsed() > Duration::from_secs(11), "the link was not slow: {:?}", begun.elapsed());
    let page = session.status(file);
    assert_eq!(page["replication"]["condition"], serde_json::Value::Null, "{page}");
    assert_eq!(page["epoch"], 1, "a timed-out attempt caused another claim: {page}");
    session.finish();
}
