//! Tests server startup, and kills, shutdowns and restarts while several writers append.

use crate::fixture::{ProcessOutput, Server, disk_folder, free_port, program, signal, text, wait_for};
use crate::load::{CONTENT_TYPE, Load, stream, under_load};
use rustix::process::Signal;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

#[test]
#[first_tier(AppendsAreStoredOnce)]
fn repeated_kills_lose_and_duplicate_no_acknowledged_write() {
    const ROUNDS: u64 = 8;
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let load = Load::new(&server);
    under_load(&load, || {
        for round in 0..ROUNDS {
            let before = load.book().acknowledged.len();
            wait_for("the load to go on", || (load.book().acknowledged.len() > before + 20).then_some(()));
            thread::sleep(Duration::from_millis(100 + round * 137 % 400));
            server.kill();
            load.pause();
            // Some rounds also kill the server during recovery.
            for again in 0..round % 3 {
                server.launch();
                thread::sleep(Duration::from_millis(10 + (round * 7 + again * 31) % 90));
                server.kill();
            }
            server.restart();
            load.check();
            load.repeat_newest();
            load.resume();
        }
    });
    load.check();
    let book = load.book();
    println!(
        "{} writes acknowledged, {} keyless ones without an answer, {} streams deleted, over {ROUNDS} kills",
        book.acknowledged.len(),
        book.unknown,
        book.deleted.len()
    );
}

#[test]
#[first_tier(AppendsAreStoredOnce)]
fn sigterm_under_load_ends_cleanly_and_loses_nothing() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let load = Load::new(&server);
    under_load(&load, || {
        for _ in 0..2 {
            thread::sleep(Duration::from_millis(600));
            let begun = Instant::now();
            let status = server.terminate();
            assert!(status.success(), "{status}:\n{}", server.log());
            assert!(begun.elapsed() < Duration::from_secs(15), "it took {:?} to end", begun.elapsed());
            load.pause();
            server.restart();
            load.check();
            load.repeat_newest();
            load.resume();
        }
    });
    load.check();
    let log = server.log();
    assert_eq!(log.matches("stopped cleanly").count(), 2, "{log}");
}

#[test]
fn signals_are_handled_as_soon_as_the_server_says_that_it_is_ready() {
    let folder = disk_folder();
    let mut command = Server::command(&folder.path().join("data"), free_port());
    let mut server = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut log = BufReader::new(server.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(log.any(|line| line.contains("serving")));
    signal(&server, Signal::HUP);
    signal(&server, Signal::TERM);
    let rest = Vec::from_iter(log).join("\n");
    let status = server.wait().expect("it ends");
    assert!(status.success() && rest.contains("stopped cleanly"), "{status}:\n{rest}");
}

#[test]
fn server_starts_after_a_kill_during_initialization() {
    for ms in [0, 3, 8, 15, 25, 40, 70, 120] {
        let folder = disk_folder();
        let mut server = Server::new(folder.path());
        server.launch();
        thread::sleep(Duration::from_millis(ms));
        server.kill();
        server.restart();
        let (_, answer) = stream(&server.url("first/one")).create(CONTENT_TYPE, None, false);
        assert_eq!(answer.status, 201, "killed after {ms} ms: {}", answer.describe());
    }
}

#[test]
fn second_server_on_a_directory_is_rejected() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let mut second = Server::command(&server.data, free_port());
    ProcessOutput::of(&mut second, b"").fails(5, &[text(&server.data), "in use"]);
    let (_, answer) = stream(&server.url("still/here")).create(CONTENT_TYPE, None, false);
    assert_eq!(answer.status, 201, "{}", answer.describe());
}

#[test]
fn a_port_that_is_taken_is_named() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let mut second = Server::command(&folder.path().join("other"), server.port);
    ProcessOutput::of(&mut second, b"").fails(5, &[&format!("127.0.0.1:{}", server.port), "another program"]);
}

#[test]
#[first_tier(KeysAreRestricted)]
fn open_mode_refuses_a_public_address() {
    let folder = disk_folder();
    let mut server = program(env!("CARGO_BIN_EXE_highwater"));
    server.args(["serve", "--listen", "0.0.0.0:0", "--data"]).arg(folder.path().join("data"));
    ProcessOutput::of(&mut server, b"").fails(2, &["without TLS", "highwater key create", "127.0.0.1"]);
    server.args(["--behind-proxy", "192.0.2.7"]);
    ProcessOutput::of(&mut server, b"")
        .fails(2, &["no API keys", "reached from other machines", "highwater key create"]);
    assert!(!folder.path().join("data").exists(), "nothing was made");
}

/// The server used to abort at the first line that it could not write.
#[test]
fn full_log_disk_stops_neither_the_server_nor_a_command() {
    let folder = disk_folder();
    let full = || std::fs::File::options().write(true).open("/dev/full").expect("it exists");
    let mut server = Server::new(folder.path());
    std::os::unix::fs::symlink("/dev/full", server.data.with_extension("log")).expect("a link");
    server.launch();
    let metrics = format!("http://127.0.0.1:{}/metrics", server.port);
    let dropped = |page: String| {
        let line = page.lines().find_map(|line| line.strip_prefix("highwater_log_lines_dropped_total "));
        line.filter(|count| *count != "0").map(drop)
    };
    wait_for("dropped lines", || dropped(ureq::get(&metrics).call().ok()?.body_mut().read_to_string().ok()?));
    let mut missing = program(env!("CARGO_BIN_EXE_highwater"));
    let status = missing.args(["stream", "head", &server.url("missing")]).stderr(full()).status().expect("it runs");
    assert_eq!(status.code(), Some(3));
    assert!(server.terminate().success());
}
