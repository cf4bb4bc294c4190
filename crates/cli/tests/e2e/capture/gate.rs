//! The gate in front of applications that run in this process.

use super::site::{CREATE, ROWS, Running, Site, insert};
use crate::content::stock_write;
use crate::fixture::{ProcessOutput, WAIT_TIMEOUT, free_port, program, signal, text, wait_for};
use crate::tcp_proxy::{self, Verdict};
use rusqlite::Connection;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// How long a test watches for something that must not happen.
const SILENCE: Duration = Duration::from_millis(300);

pub struct Gated {
    pub capture: Running,
    port: u16,
    listener: TcpListener,
}

impl Gated {
    pub fn start(site: &Site, options: &[&str]) -> Self {
        Self::of(|gate| site.capture(&[gate, options].concat()))
    }

    /// `start` gets the gate's flag and its value.
    pub fn of(start: impl FnOnce(&[&str]) -> Running) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a working socket");
        let port = free_port();
        let route = format!("{port}={}", listener.local_addr().expect("a working socket"));
        Self { capture: start(&["--gate", &route]), port, listener }
    }

    fn client(&self) -> TcpStream {
        let client = TcpStream::connect(("127.0.0.1", self.port)).expect("a working socket");
        client.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a working socket");
        client
    }

    /// The client's end and the application's end of a new connection.
    pub fn connection(&self) -> (TcpStream, TcpStream) {
        (self.client(), self.listener.accept().expect("a working socket").0)
    }
}

/// The client's end of a connection on which the application has responded.
pub fn respond(gated: &Gated) -> TcpStream {
    let (client, mut application) = gated.connection();
    application.write_all(b"saved\n").expect("a working socket");
    client
}

fn execute(file: &Path, sql: &str) {
    Connection::open(file).and_then(|connection| connection.execute_batch(sql)).expect("it commits");
}

#[track_caller]
pub fn assert_silent(stream: &TcpStream) {
    stream.set_read_timeout(Some(SILENCE)).expect("a working socket");
    assert_eq!(stream.peek(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a working socket");
}

pub fn line(stream: &TcpStream) -> Result<String, ErrorKind> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).map(|_| line).map_err(|error| error.kind())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unix_sockets_are_held_on_both_sides() {
    use std::os::unix::net::{UnixListener, UnixStream};
    let site = Site::start();
    let sockets = tempfile::tempdir_in("/tmp").unwrap();
    let [gate, target] = ["gate", "app"].map(|name| sockets.path().join(name));
    let route = format!("unix:{}=unix:{}", text(&gate), text(&target));
    let listener = UnixListener::bind(target).unwrap();
    std::fs::write(&gate, "kept").unwrap();
    site.sql(&site.file, &["--gate", &route], ROWS).fails(1, &["cannot listen on unix:"]);
    std::fs::remove_file(&gate).unwrap();
    // A killed process leaves its socket.
    drop(site.capture(&["--gate", &route]));
    let capture = site.capture(&["--gate", &route]);
    let mut client = UnixStream::connect(&gate).unwrap();
    site.server.pause();
    execute(&site.file, &insert(2));
    listener.accept().unwrap().0.write_all(b"saved").unwrap();
    client.set_read_timeout(Some(SILENCE)).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    site.server.resume();
    client.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    assert_eq!(std::io::read_to_string(client).unwrap(), "saved");
    assert_eq!(site.restored(ROWS), "1,2");
    site.sql(&site.path("other.db"), &["--gate", &route], ROWS).fails(1, &["cannot listen on unix:"]);
    capture.stop();
    assert!(!gate.exists());
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn http_responses_wait_for_their_commit() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let file = site.file.clone();
    let (committed, commits) = std::sync::mpsc::channel();
    let handler = async move |sql: String| {
        execute(&file, &sql);
        committed.send(()).unwrap();
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    gated.listener.set_nonblocking(true).unwrap();
    runtime.spawn(async move {
        let listener = tokio::net::TcpListener::from_std(gated.listener).unwrap();
        axum::serve(listener, axum::Router::new().fallback(handler)).await
    });
    let url = format!("http://127.0.0.1:{}/", gated.port);
    for (n, flag, response) in [(2, "--http1.1", "1.1 200"), (3, "--http2-prior-knowledge", "2 200")] {
        site.server.pause();
        let mut curl = program("curl");
        curl.args(["-sS", "--noproxy", "*", flag, "-w", "%{http_version} %{http_code}", "-d", &insert(n), &url]);
        let request = thread::spawn(move || ProcessOutput::of(&mut curl, b"").ok());
        commits.recv_timeout(WAIT_TIMEOUT).unwrap();
        thread::sleep(SILENCE);
        assert!(!request.is_finished());
        site.server.resume();
        assert_eq!(request.join().unwrap(), response);
    }
    drop(gated.capture);
    assert_eq!(site.restored(ROWS), "1,2,3");
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn websocket_push_waits_while_client_messages_pass() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let (client, application) = gated.connection();
    let accepting = thread::spawn(move || tungstenite::accept(application).unwrap());
    let mut client = tungstenite::client("ws://127.0.0.1/", client).unwrap().0;
    let mut application = accepting.join().unwrap();
    site.server.pause();
    execute(&site.file, &insert(2));
    application.send("saved".into()).unwrap();
    assert_silent(client.get_ref());
    client.send("next".into()).unwrap();
    assert_eq!(application.read().unwrap(), "next".into());
    site.server.resume();
    assert_eq!(client.read().unwrap(), "saved".into());
    drop(gated);
    assert_eq!(site.restored(ROWS), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn half_close_passes_in_both_directions() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let (mut client, mut application) = gated.connection();
    client.write_all(b"request").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(line(&application).unwrap(), "request");
    execute(&site.file, &insert(2));
    application.write_all(b"response").unwrap();
    drop(application);
    assert_eq!(line(&client).unwrap(), "response");

    let (mut client, application) = gated.connection();
    site.server.pause();
    execute(&site.file, &insert(3));
    application.shutdown(Shutdown::Write).unwrap();
    assert_silent(&client);
    site.server.resume();
    assert_eq!(line(&client).unwrap(), "");
    client.write_all(b"more\n").unwrap();
    assert_eq!(line(&application).unwrap(), "more\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_client_slows_only_its_own_connection() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let (mut slow, mut application) = gated.connection();
    application.set_write_timeout(Some(SILENCE)).unwrap();
    let block = Vec::from_iter((0..=250).cycle().take(251 << 8));
    let mut sent = Vec::new();
    while let Ok(written) = application.write(&block) {
        sent.extend_from_slice(&block[..written]);
        assert!(sent.len() < 100 << 20, "the gate buffers without limit");
    }
    let (other, mut other_application) = gated.connection();
    other_application.write_all(b"quick\n").unwrap();
    assert_eq!(line(&other).unwrap(), "quick\n");
    let mut received = vec![0; sent.len()];
    slow.read_exact(&mut received).unwrap();
    assert!(received == sent);

    // The bytes that passed without a wait of their own do not cover later ones.
    site.server.pause();
    execute(&site.file, &insert(2));
    application.write_all(b"x").unwrap();
    assert_silent(&slow);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_beyond_the_limit_waits() {
    let site = Site::start();
    let mut gated = Gated::start(&site, &["--gate-connections", "2"]);
    let first = gated.connection();
    let _second = gated.connection();
    let third = gated.client();
    gated.capture.wait_for("--gate-connections");
    gated.listener.set_nonblocking(true).unwrap();
    assert_silent(&third);
    assert!(gated.listener.accept().is_err());
    drop(first);
    wait_for("the third connection", || gated.listener.accept().ok()).0.write_all(b"served").unwrap();
    assert_eq!(line(&third).unwrap(), "served");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn held_responses_share_threads() {
    const CONNECTIONS: usize = 1_100;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let site = Site::start();
    let gated = Gated::start(&site, &["--gate-connections", "50000", "--gate-timeout-s", "600"]);
    site.server.pause();
    execute(&site.file, &insert(2));
    let clients = Vec::from_iter((0..CONNECTIONS).map(|_| respond(&gated)));
    assert_silent(&clients[0]);
    assert_silent(&clients[CONNECTIONS - 1]);
    let threads = std::fs::read_dir(format!("/proc/{}/task", gated.capture.process.id())).unwrap().count();
    assert!(threads < 64, "{threads} threads");
    site.server.resume();
    for client in &clients {
        assert_eq!(line(client).unwrap(), "saved\n");
    }
    drop(gated);
    assert_eq!(site.restored(ROWS), "1,2");
}

/// The server gets each commit late, so that responses arrive while earlier ones are held.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_is_not_released_with_earlier_ones() {
    let mut site = Site::empty();
    let delay = |(): &mut (), _: &mut [u8]| {
        thread::sleep(Duration::from_millis(50));
        Verdict::Pass
    };
    let port = tcp_proxy::start(site.server.port, delay, |_, _| Verdict::Pass);
    site.url = format!("http://127.0.0.1:{port}/v1/stream/apps/site");
    stock_write(&site.file, CREATE);
    let gated = Gated::start(&site, &[]);
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    let (database, mut clients) = (site.connect(), Vec::new());
    let is_released = |(_, client): &(u64, TcpStream)| client.peek(&mut [0]).is_ok();
    for n in 2.. {
        database.execute_batch(&insert(n)).unwrap();
        let client = respond(&gated);
        client.set_nonblocking(true).unwrap();
        clients.push((n, client));
        thread::sleep(Duration::from_millis(5));
        if clients.get(20).is_some_and(is_released) {
            break;
        }
    }
    drop(gated);
    let confirmed = clients.iter().rfind(|client| is_released(client)).unwrap().0;
    let restored: u64 = site.restored("SELECT max(n) FROM t").parse().unwrap();
    assert!(restored >= confirmed, "row {confirmed} was confirmed, and the stream ends at {restored}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_response_gets_the_whole_timeout() {
    let site = Site::start();
    let gated = Gated::start(&site, &["--gate-timeout-s", "2"]);
    site.server.pause();
    execute(&site.file, &insert(2));
    let first = respond(&gated);
    assert_silent(&first);
    let started = Instant::now();
    let second = respond(&gated);
    assert_eq!(line(&second), Err(ErrorKind::ConnectionReset));
    assert!(started.elapsed() >= Duration::from_secs(2));
    assert_eq!(line(&first), Err(ErrorKind::ConnectionReset));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reset_passes_in_both_directions() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    for is_clients in [true, false] {
        let (mut client, application) = gated.connection();
        client.write_all(b"request\n").unwrap();
        assert_eq!(line(&application).unwrap(), "request\n");
        let (failing, other) = if is_clients { (client, application) } else { (application, client) };
        socket2::SockRef::from(&failing).set_linger(Some(Duration::ZERO)).unwrap();
        drop(failing);
        assert_eq!(line(&other), Err(ErrorKind::ConnectionReset));
    }
}

/// While the response is held, only the write of the request can meet the reset.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reset_that_a_request_meets_is_no_end_of_the_response() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let (mut client, mut application) = gated.connection();
    site.server.pause();
    execute(&site.file, &insert(2));
    application.write_all(b"half of a response").unwrap();
    assert_silent(&client);
    socket2::SockRef::from(&application).set_linger(Some(Duration::ZERO)).unwrap();
    drop(application);
    client.write_all(b"the rest of a request").unwrap();
    assert_silent(&client);
    site.server.resume();
    assert_eq!(line(&client), Err(ErrorKind::ConnectionReset));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn outage_resets_connections_only_once_a_commit_is_pending() {
    let mut site = Site::start();
    let gated = Gated::start(&site, &["--gate-timeout-s", "1"]);
    let respond = || {
        let (client, mut application) = gated.connection();
        application.write_all(b"response\n").unwrap();
        line(&client)
    };
    site.server.kill();
    assert_eq!(respond().unwrap(), "response\n");
    execute(&site.file, &insert(2));
    assert_eq!(respond(), Err(ErrorKind::ConnectionReset));
    site.server.restart();
    wait_for("responses to pass", || respond().ok());
    assert_eq!(site.restored(ROWS), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_upload_outlasts_the_timeout() {
    let mut site = Site::empty();
    let throttle = |(): &mut (), bytes: &mut [u8]| {
        // 20 Mbit/s.
        thread::sleep(Duration::from_nanos(400 * bytes.len() as u64));
        Verdict::Pass
    };
    let port = tcp_proxy::start(site.server.port, throttle, |_, _| Verdict::Pass);
    site.url = format!("http://127.0.0.1:{port}/v1/stream/apps/site");
    stock_write(&site.file, CREATE);
    let gated = Gated::start(&site, &["--gate-timeout-s", "6"]);
    let (client, mut application) = gated.connection();
    execute(&site.file, "INSERT INTO t VALUES (randomblob(18000000))");
    let started = Instant::now();
    application.write_all(b"saved\n").unwrap();
    assert_eq!(line(&client).unwrap(), "saved\n");
    assert!(started.elapsed() > Duration::from_secs(6));
    assert!(gated.capture.log().contains("KiB left to send"));
}

#[test]
#[first_tier(OneMachineConfirms)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_instance_confirms_nothing() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let (client, mut application) = gated.connection();
    site.sql(&site.path("new.db"), &[], ROWS).ok();
    execute(&site.file, &insert(2));
    drop(application.write_all(b"saved\n"));
    assert_eq!(line(&client), Err(ErrorKind::ConnectionReset));
    gated.capture.ends(1, "fenced");
    assert_eq!(site.restored(ROWS), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_waits_for_a_second_database_that_is_created_late() {
    let mut site = Site::start();
    let second = site.path("second.db");
    let server = format!("http://127.0.0.1:{}", site.server.port);
    let mut gated = Gated::start(&site, &["--url", &server, "--also", &format!("apps/second={}", text(&second))]);
    let (client, mut application) = gated.connection();
    application.write_all(b"setup\n").unwrap();
    assert_eq!(line(&client).unwrap(), "setup\n");
    gated.capture.wait_for("second.db: database_missing");
    execute(&second, "CREATE TABLE t AS SELECT 7 AS n");
    application.write_all(b"saved\n").unwrap();
    assert_eq!(line(&client).unwrap(), "saved\n");
    drop(gated);
    site.url = site.server.url("apps/second");
    assert_eq!(site.restored(ROWS), "7");
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn last_response_is_delivered_after_the_command_exits() {
    let site = Site::start();
    let gated = Gated::start(&site, &["--", "sleep", "600"]);
    let (client, mut application) = gated.connection();
    site.server.pause();
    execute(&site.file, &insert(2));
    application.write_all(b"saved").unwrap();
    drop(application);
    assert_silent(&client);
    signal(&gated.capture.process, Signal::TERM);
    assert_silent(&client);
    site.server.resume();
    assert_eq!(line(&client).unwrap(), "saved");
    gated.capture.ends(143, "highwater: all changes");
}
