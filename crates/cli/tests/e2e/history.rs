//! Tests database snapshots, retention, point-in-time restore, and the read replicas of `highwater db follow`.
//!
//! The *window* is the retention period, within which every commit can be restored.

use crate::content::{SHELL, stock};
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, signal, text, wait_for};
use crate::session::{Session, bound, published};
use crate::tcp_proxy::{self, Verdict};
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

const UPDATE: &str = "UPDATE t SET n = n + 1, b = randomblob(200000)";

/// A database in which `n` is the number of the last commit.
fn counter(file: &Path) -> Session {
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t AS SELECT 2 AS n, x'' AS b"]);
    session
}

fn restore(url: &str, options: &[&str]) -> (Value, u64) {
    let folder = folder();
    let copy = folder.path().join("copy.db");
    let result = highwater([&["db", "restore", "--json", url, text(&copy)], options].concat()).json();
    let found = stock(&copy, "SELECT n FROM t, pragma_integrity_check WHERE integrity_check = 'ok'");
    (result, found.trim().parse().expect("a valid database"))
}

fn snapshot(file: &Path, window: &str) -> Value {
    highwater(["db", "retention", text(file), window]).ok();
    highwater(["db", "snapshot", "--json", text(file)]).json()
}

pub struct Background(Child);

impl Background {
    pub fn start(arguments: &[&str]) -> Self {
        Self(
            program(env!("CARGO_BIN_EXE_highwater"))
                .args(arguments)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("started"),
        )
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

#[test]
#[first_tier(HistoryIsRestorable)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn snapshots_are_default_and_history_follows_the_window() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let mut session = counter(file);
    session.all(&[UPDATE; 20]);
    session.synced(file);
    let status =
        wait_for("a snapshot", || published(file).filter(|status| status["snapshot"]["commit"].as_u64() > Some(16)));
    assert_eq!((&status["retention_ms"], &status["snapshot"]["retained_offset"]), (&86_400_000.into(), &0.into()));
    let (result, n) = restore(url, &[]);
    assert!(n == 22 && result["stream_bytes"].as_u64() < Some(1_500_000), "{result}");

    let history = highwater(["db", "history", "--json", "--limit", "100", url]).json();
    let commits = history["commits"].as_array().expect("commits");
    let last = commits.iter().rfind(|commit| commit["time"] == commits[6]["time"]).expect("found");
    assert_eq!(last["commit"], restore(url, &["--at", last["time"].as_str().expect("a time")]).1);
    let copy = &folder.path().join("copy.db");
    highwater(["db", "restore", "--at", "1h ago", url, text(copy)]).fails(2, &["no commit is known to be that old"]);

    session.finish();
    assert!(snapshot(file, "0")["retained_offset"].as_u64() > Some(4_000_000));
    highwater(["db", "restore", "--commit", "21", url, text(copy)]).fails(1, &["retained", "db history"]);
    highwater(["db", "verify", text(file), url]).ok();

    // A new owner takes over a stream whose start was trimmed. The old owner's last position is trimmed too, and it
    // must still learn that it is fenced.
    highwater(["db", "restore", url, text(copy)]).ok();
    let mut session = Session::on(copy);
    session.all(&[UPDATE]);
    session.synced(copy);
    assert_eq!(snapshot(copy, "0")["commit"], 23);
    let fenced = Session::on(file).run(&format!("SELECT highwater_synced('{}', 30000)", file.display()));
    assert!(fenced.expect_err("a stale owner").message.contains("fenced"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_window_moves_and_every_commit_in_it_stays_restorable() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let mut session = counter(file);
    for newest in [5, 8] {
        std::thread::sleep(std::time::Duration::from_secs(2));
        let started = std::time::Instant::now();
        session.all(&["UPDATE t SET n = n + 1"; 3]);
        session.synced(file);
        // An open database applies retention in the background, which could remove a commit before it is restored.
        session.kill();
        assert!(snapshot(file, "1900ms")["retained_offset"].as_u64() > Some(0));
        // On a slow machine the new commits leave the window too.
        let oldest_max = if started.elapsed().as_millis() < 1900 { newest - 3 } else { newest };
        let oldest = highwater(["db", "history", "--json", url]).json()["oldest"]["commit"].as_u64().expect("a commit");
        assert!((newest - 3..=oldest_max).contains(&oldest), "{oldest}");
        (oldest..=newest).for_each(|commit| assert_eq!(restore(url, &["--commit", &commit.to_string()]).1, commit));
        session = Session::on(file);
    }
}

/// Renames the header by which a server offers chunked snapshots, so that the client uploads whole ones.
pub fn hide_chunks(response: &mut [u8]) {
    const HEADER: &[u8] = b"highwater-max-chunks";
    if let Some(at) = response.windows(HEADER.len()).take(2_000).position(|bytes| bytes == HEADER) {
        response[at] = b'x';
    }
}

/// A proxy that decrements `left` for each response, and drops the response that brings it to zero. While `left` is
/// negative, it corrupts large snapshot responses.
fn proxy(port: u16, left: Arc<AtomicI64>, takes_chunks: bool) -> String {
    let respond = move |is_snapshot: &mut bool, bytes: &mut [u8]| {
        if bytes.starts_with(b"HTTP/1.1") {
            if left.fetch_sub(1, SeqCst) == 1 {
                return Verdict::Stall;
            }
            *is_snapshot =
                String::from_utf8_lossy(&bytes[..bytes.len().min(2_000)]).contains("application/octet-stream");
            if !takes_chunks {
                hide_chunks(bytes);
            }
        }
        if *is_snapshot && bytes.len() > 4_000 && left.load(SeqCst) < 0 {
            bytes[bytes.len() / 2] ^= 1;
        }
        Verdict::Pass
    };
    format!("http://127.0.0.1:{}/v1/stream/apps/app", tcp_proxy::start(port, |_, _| Verdict::Pass, respond))
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn whole_snapshot_that_reads_back_corrupt_or_is_killed_after_any_request_loses_nothing() {
    corrupt_then_kill_snapshots(false);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn chunked_snapshot_that_reads_back_corrupt_or_is_killed_after_any_request_loses_nothing() {
    corrupt_then_kill_snapshots(true);
}

fn corrupt_then_kill_snapshots(takes_chunks: bool) {
    let (folder, left) = (folder(), Arc::new(AtomicI64::new(-1)));
    let server = Server::start(folder.path());
    let (url, proxied) = (&server.url("apps/app"), &proxy(server.port, left.clone(), takes_chunks));
    let file = &bound(folder.path(), proxied);
    let commit = |mut session: Session, sql| {
        session.all(&[sql]);
        session.synced(file);
        session.kill();
    };
    // Large enough for two parts.
    commit(counter(file), "UPDATE t SET n = 3, b = randomblob(1100000)");
    highwater(["db", "retention", text(file), "0"]).ok();
    highwater(["db", "snapshot", text(file)]).fails(1, &["snapshot is unreadable"]);
    assert_eq!(published(file).expect("a status")["snapshot"]["failures"], 1);
    assert_eq!((restore(proxied, &[]).1, restore(url, &["--commit", "2"]).1), (3, 2));

    for request in 1.. {
        left.store(i64::MAX, SeqCst);
        commit(Session::on(file), "UPDATE t SET n = n + 1");
        left.store(request, SeqCst);
        let mut command = Background::start(&["db", "snapshot", text(file)]);
        let ended = wait_for("the request", || {
            command.0.try_wait().expect("a status").map(Some).or((left.load(SeqCst) <= 0).then_some(None))
        });
        drop(command);
        assert_eq!(restore(url, &[]).1, 3 + request as u64, "request {request}");
        if let Some(status) = ended.filter(|_| left.load(SeqCst) > 0) {
            assert!(status.success() && request > 12, "{status} at request {request}");
            break;
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replica_shows_complete_commits_through_kills_outages_and_retention() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let mut session = counter(file);
    session.synced(file);
    highwater(["db", "follow", url, text(file)]).fails(1, &["exists"]);
    let replica = &folder.path().join("replica.db");
    let follow = || Background::start(&["db", "follow", url, text(replica)]);
    let shell = |sql: &str| ProcessOutput::of(program(SHELL).args(["-cmd", ".timeout 30000", text(replica), sql]), b"");
    let read = || {
        shell("SELECT n FROM t, pragma_integrity_check WHERE integrity_check = 'ok'")
            .ok()
            .trim()
            .parse::<u64>()
            .expect("a valid replica")
    };
    let reaches = |n| wait_for("the replica", || (replica.exists() && read() == n).then_some(()));
    let mut follower = follow();
    reaches(2);
    assert!(shell("DELETE FROM t").stderr.contains("readonly"));
    shell(&format!("VACUUM INTO '{}'", folder.path().join("writable.db").display())).ok();

    // A reader's lock blocks the follower after it has written its journal. The test kills it there, and simulates a
    // torn write to the replica.
    for (n, reader_recovers) in [(3, true), (4, false)] {
        let mut reader = Session::python();
        reader.open("main", text(replica)).expect("opened");
        reader.all(&["BEGIN", "SELECT n FROM t"]);
        session.all(&[UPDATE]);
        wait_for("the journal", || folder.path().join("replica.db-journal").exists().then_some(()));
        drop((follower, reader));
        let torn = std::fs::File::options().write(true).open(replica).expect("the replica");
        std::os::unix::fs::FileExt::write_all_at(&torn, &[7; 4096], 4096).expect("torn");
        if reader_recovers {
            assert_eq!(read(), n - 1);
        }
        follower = follow();
        wait_for("the rollback", || (!folder.path().join("replica.db-journal").exists()).then_some(()));
        reaches(n);
    }

    signal(&follower.0, Signal::STOP);
    server.kill();
    server.restart();
    session.all(&["UPDATE t SET n = 5, b = ''", "VACUUM"]);
    session.synced(file);
    snapshot(file, "0");
    signal(&follower.0, Signal::CONT);
    reaches(5);
    assert_eq!(session.status(file)["epoch"], 2, "expected two claims: the first, and one to record the window");
}
