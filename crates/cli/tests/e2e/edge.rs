//! Tests TLS, multiple listeners, logging and shutdown of the server.

use crate::cluster::get;
use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, program, text, wait_for};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// Writes a certificate for `localhost` and its key, and a copy of the certificate for clients to trust.
fn write_certificate(folder: &Path, trusted: &Path) {
    let created = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
    fs::write(folder.join("tls.pem"), created.cert.pem()).expect("written");
    fs::write(folder.join("tls.key"), created.signing_key.serialize_pem()).expect("written");
    fs::write(trusted, created.cert.pem()).expect("written");
}

/// Whether a client that trusts this certificate alone reaches the server.
fn can_connect(url: &str, trusted: &Path) -> bool {
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["stream", "create", url]).env("HIGHWATER_CA_FILE", trusted);
    ProcessOutput::of(&mut command, b"").status == 0
}

#[test]
fn certificate_reloads_and_an_invalid_one_is_rejected() {
    let folder = folder();
    let (first, second) = (folder.path().join("first.pem"), folder.path().join("second.pem"));
    write_certificate(folder.path(), &first);
    let mut server = Server::new(folder.path());
    let (certificate, key) = (folder.path().join("tls.pem"), folder.path().join("tls.key"));
    let tls = ["--tls-certificate", text(&certificate), "--tls-key", text(&key), "--log-format", "json"];
    server.options = tls.map(str::to_owned).to_vec();
    server.launch();
    let url = format!("https://localhost:{}/v1/stream/over/tls", server.port);
    wait_for("the server to answer over TLS", || can_connect(&url, &first).then_some(()));

    fs::write(&key, "half of a renewal").expect("written");
    server.hang_up();
    wait_for("the rejection in the log", || server.log().contains("\"tls_refused\"").then_some(()));
    assert!(can_connect(&url, &first), "the old certificate stays");

    write_certificate(folder.path(), &second);
    server.hang_up();
    wait_for("the new certificate", || can_connect(&url, &second).then_some(()));
    assert!(!can_connect(&url, &first), "the old one is gone");
    assert!(server.terminate().success(), "{}", server.log());
    let log = server.log();
    let events: Vec<String> = log.lines().map(|line| event(line, &log)).collect();
    for event in ["listening", "ready", "tls_refused", "tls_reloaded", "stopping", "stopped"] {
        assert!(events.iter().any(|other| other == event), "{event}:\n{log}");
    }
}

/// The event of one JSON log line. In this log format, every line must be JSON.
fn event(line: &str, log: &str) -> String {
    let line: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line}\n{log}"));
    assert!(line["timestamp"].is_string() && line["level"].is_string() && line["message"].is_string(), "{line}");
    line["event"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn each_listener_serves_its_configured_routes() {
    let folder = folder();
    let (streams, admin) = (free_port(), free_port());
    let file = folder.path().join("highwater.toml");
    let data = folder.path().join("data");
    let tables = format!(
        "data = {data:?}\n[[listener]]\naddress = \"127.0.0.1:{streams}\"\nservices = [\"streams\"]\n[[listener]]\n\
         address = \"127.0.0.1:{admin}\"\nservices = [\"admin\"]\n",
    );
    fs::write(&file, tables).expect("written");
    let mut process = program(env!("CARGO_BIN_EXE_highwater")).args(["serve", "--config", text(&file)]).spawn();
    let status = |port: u16, path: &str| match ureq::get(&format!("http://127.0.0.1:{port}{path}")).call() {
        Ok(answer) => Some(answer.status().as_u16()),
        Err(ureq::Error::StatusCode(code)) => Some(code),
        Err(_) => None,
    };
    let process = process.as_mut().expect("highwater can be run");
    wait_for("the server to be ready", || (status(admin, "/readyz") == Some(200)).then_some(()));
    for (path, on_streams, on_admin) in [
        ("/readyz", 200, 200),
        ("/healthz", 200, 200),
        ("/metrics", 404, 200),
        ("/v1/admin/status", 404, 200),
        ("/v1/stream/a?offset=-1", 404, 404),
    ] {
        assert_eq!((status(streams, path), status(admin, path)), (Some(on_streams), Some(on_admin)), "{path}");
    }
    let create = |port: u16| highwater(["stream", "create", &format!("http://127.0.0.1:{port}/v1/stream/a")]).status;
    assert_eq!((create(admin), create(streams)), (3, 0), "only the streams listener should create streams");
    process.kill().and_then(|()| process.wait()).expect("it ends");
}

/// Regression test: shutdown waited ten seconds for a long-poll, so a supervisor with a shorter timeout killed the
/// server.
#[test]
fn sigterm_ends_a_long_poll_immediately() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    highwater(["stream", "create", &server.url("quiet")]).ok();
    let mut reader = TcpStream::connect(("127.0.0.1", server.port)).expect("it listens");
    let query = "offset=0&live=long-poll&timeout_ms=60000";
    write!(reader, "GET /v1/stream/quiet?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("it is taken");
    let metrics = format!("http://127.0.0.1:{}/metrics", server.port);
    wait_for("the long-poll to wait", || get(&metrics).contains("highwater_live_reads 1\n").then_some(()));
    let begun = Instant::now();
    assert!(server.terminate().success(), "{}", server.log());
    assert!(begun.elapsed() < Duration::from_secs(5), "it took {:?} to end", begun.elapsed());
    let mut answer = String::new();
    reader.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 204 "), "{answer}");
}

/// Follows the error messages from a loopback server to a publicly reachable one.
#[test]
#[first_tier(KeysAreRestricted)]
fn exposed_server_starts_with_tls_and_requires_a_key() {
    let folder = folder();
    let trusted = folder.path().join("trusted.pem");
    write_certificate(folder.path(), &trusted);
    let mut server = Server::start(folder.path());
    let created = ureq::post(&format!("http://127.0.0.1:{}/v1/keys", server.port)).send(r#"{"scopes":["admin"]}"#);
    let created = created.expect("the first key").into_body().read_to_string().expect("readable");
    let created: Value = serde_json::from_str(&created).expect("JSON");
    let key = created["key"].as_str().expect("a key").to_owned();
    assert!(server.terminate().success(), "{}", server.log());
    let (certificate, secret) = (folder.path().join("tls.pem"), folder.path().join("tls.key"));
    let listen = format!("0.0.0.0:{}", server.port);
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["serve", "--data", text(&server.data), "--listen", &listen]);
    ProcessOutput::of(&mut command, b"").fails(2, &["without TLS"]);
    command.args(["--tls-certificate", text(&certificate), "--tls-key", text(&secret)]);
    let mut process = command.spawn().expect("highwater can be run");
    let url = format!("https://localhost:{}/v1/stream/far/away", server.port);
    let create = |token: &str| {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["stream", "create", &url]).env("HIGHWATER_CA_FILE", &trusted).env("HIGHWATER_TOKEN", token);
        ProcessOutput::of(&mut command, b"")
    };
    wait_for("the server to answer one with a key", || (create(&key).status == 0).then_some(()));
    assert!(create("").status != 0 && create("hw_nobody_knows").status != 0, "other callers are rejected");
    process.kill().and_then(|()| process.wait()).expect("it ends");
}

/// Regression: a hundred stalled readers of the largest response held 873 MB with a budget of 256 MiB, because data was
/// fetched before memory was reserved.
#[test]
fn stalled_readers_stay_within_the_response_budget() {
    const BUDGET: u64 = 256 << 20;
    const REST: u64 = 128 << 20;
    let folder = folder();
    let server = Server::start(folder.path());
    let file = folder.path().join("bytes");
    fs::write(&file, vec![b'x'; 24 << 20]).expect("written");
    let url = server.url("large");
    highwater(["stream", "create", &url]).ok();
    highwater(["stream", "append", &url, text(&file)]).ok();
    let send = |n: u64| {
        let mut reader = TcpStream::connect(("127.0.0.1", server.port)).expect("it listens");
        let offset = n % 3 * (8 << 20);
        write!(reader, "GET /v1/stream/large?offset={offset} HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .expect("it is taken");
        reader
    };
    // Serve the first reader before the others start, because their order is unspecified.
    let (mut first, mut begun) = (send(0), [0; 12]);
    first.read_exact(&mut begun).expect("an answer");
    assert_eq!(&begun, b"HTTP/1.1 200");
    let others: Vec<TcpStream> = (1..100).map(send).collect();
    std::thread::sleep(Duration::from_secs(2));
    // Readers over the budget are rejected or wait. Memory is bounded either way.
    let peak = server.memory_peak();
    assert!(peak < BUDGET + REST, "{} MiB", peak >> 20);
    let metrics = ureq::get(&format!("http://127.0.0.1:{}/metrics", server.port)).call().expect("an answer");
    assert_eq!(metrics.status().as_u16(), 200, "others are served");
    drop((first, others));
}

#[test]
fn settings_are_checked_without_a_start() {
    let folder = folder();
    let check = |more: &[&str]| {
        let data = folder.path().join("data");
        highwater([&["check-config", "--data", text(&data), "--json"], more].concat())
    };
    let found = check(&[]).json();
    assert_eq!(found["listeners"][0]["address"], "127.0.0.1:4437");
    assert_eq!(found["listeners"][0]["keys_required"], false);
    check(&["--listen", "0.0.0.0:0"]).fails(2, &["without TLS"]);
    check(&["--tls-certificate", "/no/such.pem", "--tls-key", "/no/such.key"]).fails(2, &["/no/such.pem"]);
    check(&["--log-format", "xml"]).fails(2, &["log_format"]);
    check(&["--log", "a=b=c"]).fails(2, &["log ="]);
    check(&["--log", "verbose"]).fails(2, &["unknown level \"verbose\""]);
    check(&["--groups", "0"]).fails(2, &["groups"]);
    let there = ["check-config", "--data", text(folder.path()), "--behind-proxy", "10.0.0.1"];
    let elsewhere = ["--listen", "203.0.113.9:4501"];
    highwater([&there[..], &elsewhere].concat()).fails(2, &["does not belong to this machine"]);
    check(&["--behind-proxy", "0.0.0.0/0"]).fails(2, &["matches every address"]);
    let file = folder.path().join("two.toml");
    let table = "[[listener]]\naddress = \"127.0.0.1:4501\"\n";
    fs::write(&file, [table, table].concat()).expect("written");
    check(&["--config", text(&file)]).fails(2, &["the same port"]);
    fs::write(&file, b"").expect("written");
    highwater(["check-config", "--data", text(&file)]).fails(2, &["is a file"]);
    assert!(!folder.path().join("data").exists(), "nothing was made");
}

/// Regression: the check missed a port or directory in use, and a directory that other users can read.
#[test]
fn check_config_reports_a_running_server_and_directory_permissions() {
    use std::os::unix::fs::PermissionsExt as _;
    let folder = folder();
    let server = Server::start(folder.path());
    let check = |more: &[&str]| {
        let listen = format!("127.0.0.1:{}", server.port);
        let found = [&["check-config", "--data", text(&server.data), "--listen", &listen, "--json"], more].concat();
        let found = highwater(found).json();
        (found["notes"].to_string(), found["listeners"][0]["proxies"].to_string())
    };
    let (notes, proxies) = check(&[]);
    assert!(notes.contains("in use") && notes.contains("another program is using the port"), "{notes}");
    assert_eq!(proxies, "[]");
    fs::set_permissions(&server.data, fs::Permissions::from_mode(0o755)).expect("it is ours");
    let (notes, proxies) = check(&["--behind-proxy", "10.0.0.7,64.0.0.0/2"]);
    assert!(notes.contains("chmod 700") && notes.contains("64.0.0.0/2"), "{notes}");
    assert!(proxies.contains("10.0.0.7/32"), "{proxies}");
}
