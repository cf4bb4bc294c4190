//! Tests behaviour that the client commands share: stream paths in place of URLs, confirmation prompts, and errors that
//! name the mistake. Also tests `stream tail`, `stream copy` and `stream forks`.

use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text};
use crate::pds::base;
use crate::session::PYTHON;
use std::process::Stdio;

/// Runs `highwater` with `--url` after the words.
fn at(server: &Server, words: &str, input: &str) -> ProcessOutput {
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(shlex::split(words).expect("shell words")).args(["--url", &base(server)]);
    ProcessOutput::of(command.current_dir(server.data.parent().expect("a folder")), input.as_bytes())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn health_waits_for_a_server_that_is_starting() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    at(&server, "health", "").fails(5, &["not ready"]);
    let mut health = program(env!("CARGO_BIN_EXE_highwater"));
    let mut waiting =
        health.args(["health", "--wait", "1m", &base(&server)]).stdout(Stdio::null()).spawn().expect("runs");
    server.launch();
    assert!(waiting.wait().expect("it ends").success());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_listed_path_works_in_every_command_and_swapped_arguments_are_named() {
    let folder = folder();
    let server = Server::start(folder.path());
    at(&server, "stream create 'shop/50% off?'", "").ok();
    let listed = at(&server, "stream list --json", "").json();
    let path = listed["streams"][0]["path"].as_str().expect("a path");
    at(&server, &format!("stream append '{path}'"), "hello").ok();
    assert_eq!(at(&server, &format!("stream read '{path}'"), "").ok(), "hello");
    at(&server, "db bind app.db apps/app", "").ok();
    highwater(["db", "push", text(&folder.path().join("app.db"))]).ok();
    at(&server, "db restore apps/app copy.db", "").ok();
    at(&server, "backup saved", "").ok();

    at(&server, "db restore new.db apps/app", "").fails(2, &["looks like a file", "order"]);
    at(&server, &format!("db bind {} new.db", server.url("apps/new")), "").fails(2, &["is a URL", "order"]);
    at(&server, &format!("backup again {}", base(&server)), "").fails(2, &["directory belongs there"]);
    at(&server, &format!("stream create '{path}' --content-type text/plain --ttl 5"), "")
        .fails(1, &["content type application/octet-stream, not text/plain", "expires never"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn queue_commands_name_a_mistake() {
    let folder = folder();
    let server = Server::start(folder.path());
    at(&server, "queue create jobs --max-attempts 3", "").ok();
    at(&server, "queue create jobs --ordered --max-attempts 10", "")
        .fails(1, &["maxAttempts is 3, not 10", "ordered is false, not true"]);
    at(&server, "queue send 'resize it' jobs", "").fails(3, &["swapped", "jobs is a queue"]);
    at(&server, "queue send jobs --lines", "a\rb\r\nc\n\rd").ok();
    let received = at(&server, "queue receive jobs --max 9 --json", "").json();
    let messages = received["messages"].as_array().expect("a list");
    assert_eq!(Vec::from_iter(messages.iter().map(|message| &message["body"])), ["a", "b", "c", "d"]);
    let [id, lease] = ["id", "lease"].map(|field| messages[0][field].as_str().expect("text"));
    at(&server, &format!("queue ack jobs {id}"), "").fails(2, &["is a message ID, not a lease"]);
    at(&server, &format!("queue ack {lease} jobs"), "").fails(2, &["swapped"]);
    at(&server, &format!("queue ack jobs {lease}"), "").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_destructive_command_asks_only_at_a_terminal() {
    const AT_TERMINAL: &str = "
import os, pty, subprocess, sys
keyboard, terminal = pty.openpty()
os.write(keyboard, sys.argv[1].encode() + b'\\n')
sys.exit(subprocess.run(sys.argv[2:], stdin=terminal, stderr=terminal, timeout=30).returncode)";
    let folder = folder();
    let server = Server::start(folder.path());
    at(&server, "queue create jobs", "").ok();
    let purges = |answer: &str, flags: &[&str]| {
        at(&server, "queue send jobs work", "").ok();
        let purge = [env!("CARGO_BIN_EXE_highwater"), "queue", "purge", "jobs", "--url", &base(&server)];
        let status =
            ProcessOutput::of(program(PYTHON).args(["-c", AT_TERMINAL, answer]).args(purge).args(flags), b"").status;
        let is_empty = at(&server, "queue show jobs --json", "").json()["stats"]["ready"] == 0;
        assert_eq!(status == 0, is_empty);
        is_empty
    };
    assert_eq!(
        [purges("no", &[]), purges("", &[]), purges("Y", &[]), purges("no", &["--yes"])],
        [false, false, true, true]
    );
    at(&server, "queue delete jobs", "no\n").ok();
    at(&server, "queue show jobs", "").fails(3, &[]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn tail_starts_at_the_last_messages_or_lines() {
    let folder = folder();
    let server = Server::start(folder.path());
    let mut messages =
        Vec::from_iter((0..3_000).map(|n| format!("{{\"n\":{n},\"pad\":\"{}\"}}\n", "x".repeat(n % 200))));
    messages.insert(2_990, format!("\"{}\"\n", "y".repeat(1 << 20)));
    for (path, content_type) in [("log/json", "application/json"), ("log/text", "text/plain")] {
        at(&server, &format!("stream create {path} --content-type {content_type}"), "").ok();
        at(&server, &format!("stream append {path} --close"), &messages.concat()).ok();
        for count in [0, 1, 3, 11, 12, 2_000, 3_000, 3_001, 9_999] {
            let expected = messages[messages.len().saturating_sub(count)..].concat();
            assert!(at(&server, &format!("stream tail {path} -n {count}"), "").ok() == expected, "{path} -n {count}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_copy_keeps_arrays_and_continues_only_its_own_source() {
    let folder = folder();
    let server = Server::start(folder.path());
    let read = |path: &str| at(&server, &format!("stream read {path}"), "").ok();
    at(&server, "stream create points/a --content-type application/json", "").ok();
    at(&server, "stream append points/a", r#"[[1, 2], [], {"n": 1.0, "n": 12345678901234567890123}]"#).ok();
    at(&server, "stream copy points/a points/b", "").ok();
    assert_eq!(read("points/b"), "[1,2]\n[]\n{\"n\":1.0,\"n\":12345678901234567890123}\n");
    at(&server, "stream append points/a --close", "[[3]]").ok();
    let copied = at(&server, "stream copy points/a points/b --json", "").json();
    assert!(copied["copied_bytes"] == 4 && copied["closed"] == true, "{copied}");
    assert_eq!(read("points/b"), read("points/a"));

    at(&server, "stream create points/c --content-type application/json", "").ok();
    let piped = at(&server, "stream append points/c", &read("points/a"));
    assert!(piped.status == 0 && piped.stderr.contains("stream copy"), "{}", piped.stderr);
    at(&server, "stream copy points/a points/c", "").fails(4, &["other data"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_copy_follows_its_source_past_retention() {
    let folder = folder();
    let server = Server::start(folder.path());
    let read = |path: &str| at(&server, &format!("stream read {path}"), "").ok();
    at(&server, "stream create log/a --content-type text/plain", "").ok();
    at(&server, "stream append log/a", "up,").ok();
    at(&server, "stream copy log/a log/behind", "").ok();
    at(&server, "stream append log/a", "up,").ok();
    at(&server, "stream copy log/a log/whole", "").ok();
    at(&server, "stream append log/a", "up,up,up,").ok();
    for part in ["snapshot/6", "retention/6"] {
        ureq::put(&format!("{}/{part}", server.url("log/a"))).send("state").expect("accepted");
    }
    at(&server, "stream copy log/a log/whole", "").ok();
    assert_eq!(read("log/whole"), "up,".repeat(5));
    at(&server, "stream copy log/a log/behind", "").fails(4, &["retains data only from 6"]);

    assert!(at(&server, "stream copy log/a log/late", "").stderr.contains("--offset 6"));
    at(&server, "stream append log/a", "down").ok();
    at(&server, "stream copy log/a log/late", "").fails(1, &["needs --offset"]);
    at(&server, "stream copy log/a log/late --offset 6", "").ok();
    assert_eq!(read("log/late"), "up,up,up,down");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn overlapping_copies_append_nothing_twice() {
    let folder = folder();
    let server = Server::start(folder.path());
    at(&server, "stream create log/a", "").ok();
    at(&server, "stream append log/a", "once").ok();
    for round in 0..5 {
        let copy = || at(&server, &format!("stream copy log/a copies/{round}"), "");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(copy);
            }
        });
        assert_eq!(at(&server, &format!("stream read copies/{round}"), "").ok(), "once");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_forks_that_keep_a_deleted_stream_can_be_found() {
    let folder = folder();
    let server = Server::start(folder.path());
    at(&server, "stream create chat/original", "").ok();
    at(&server, "stream fork chat/original drafts/reply", "").ok();
    assert_eq!(at(&server, "stream forks drafts/reply --json", "").json()["source"], "chat/original");
    assert!(at(&server, "stream delete chat/original --yes", "").stderr.contains("forks are deleted: drafts/reply"));
    at(&server, "stream head chat/original", "").fails(3, &["stream forks"]);
    assert!(at(&server, "stream forks chat/original", "").ok().contains("drafts/reply  fork"));
    assert!(!at(&server, "stream delete drafts/reply --yes", "").stderr.contains("forks"));
}
