//! Tests the `highwater queue` commands, and runs the queue tutorial.

use super::{Api, column, string};
use crate::fixture::{ProcessOutput, Server, folder, program, signal, wait_for};
use rustix::process::Signal;
use serde_json::json;
use std::process::Command;

pub fn queue(server: &Server, words: &str) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command
        .env("HIGHWATER_URL", Api::of(server).url)
        .current_dir(server.data.join(".."))
        .arg("queue")
        .args(words.split(' '));
    command
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_send_lines_page_through_them_and_report_errors() {
    let folder = folder();
    let server = Server::start(folder.path());
    let run = |words: &str, input: &[u8]| ProcessOutput::of(&mut queue(&server, words), input);
    run("send q x", b"").fails(3, &["queue_not_found"]);
    run("create q --lease-seconds 0", b"").fails(2, &["leaseSeconds"]);
    run("create q --retry-delay 1,9 --max-bytes 5", b"").ok();
    assert_eq!(run("set q --max-bytes none --json", b"").json()["retryDelay"], json!({"min": 1, "max": 9}));
    let lines = Vec::from_iter((0..250).map(|n| format!("\x1b{n}")));
    run("send q --lines", format!("\u{feff}{}", lines.join("\r\n\r\n")).as_bytes()).ok();
    assert_eq!(column(&run("browse q --limit 999 --json", b"").json()["messages"], "body"), lines);
    assert!(!run("browse q", b"").ok().contains('\x1b') && run("list", b"").ok().contains("250"));
    let lease = run("receive q --json", b"").json()["messages"][0]["lease"].clone();
    run(&format!("dead-letter q {}", string(&lease)), b"").ok();
    run(&format!("ack q {}", string(&lease)), b"").fails(1, &["stale_token"]);
    assert_eq!(run("redrive q --json", b"").json()["moved"], 1);
    run("send q --lines", format!("a\n{}", "x".repeat((1 << 20) + 1)).as_bytes())
        .fails(1, &["after 1 messages", "at most"]);
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_worker_extends_acks_nacks_and_stops_cleanly() {
    let folder = folder();
    let server = Server::start(folder.path());
    let (api, file) = (Api::of(&server), |name| folder.path().join(name));
    api.call("PUT queues/q", json!({"leaseSeconds": 2, "retryDelay": {"min": 0, "max": 0}})).is(201);
    ProcessOutput::of(&mut queue(&server, "send q"), b"\xff\0").ok();
    let table = ProcessOutput::of(&mut queue(&server, "browse q"), b"").ok();
    assert!(table.split_whitespace().rev().take(2).eq(["/wA=", "base64"]), "{table}");
    ProcessOutput::of(&mut queue(&server, "work q -- ./missing"), b"").fails(1, &["cannot run"]);
    let script = "cat >> seen; test $HIGHWATER_ATTEMPTS = 2";
    ProcessOutput::of(queue(&server, "work q --until-empty -- sh -c").arg(script), b"").ok();
    assert_eq!(std::fs::read(file("seen")).expect("written"), b"\xff\0\xff\0");

    ["first", "second"].iter().for_each(|body| drop(api.send("q", body).is(201)));
    let start = |script, body| {
        let worker = queue(&server, "work q -- sh -c").arg(script).spawn().expect("it runs");
        wait_for("the command", || file(body).exists().then_some(()));
        signal(&worker, Signal::INT);
        worker
    };
    let mut worker = start("touch $(cat); sleep 3; touch late; sleep 1", "first");
    wait_for("the first lease to pass", || file("late").exists().then_some(()));
    assert_eq!(api.get("queues/q/stats")["ready"], 1);
    assert!(worker.wait().expect("it ends").success());
    let mut worker = start("touch $(cat); sleep 20", "second");
    signal(&worker, Signal::TERM);
    assert!(worker.wait().expect("it ends").success());
    assert!(api.bodies("q") == ["second"] && api.receive("q")["attempts"] == 1);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_tutorial_runs_against_a_lab() {
    let folder = folder();
    let lab = crate::lab::Lab::start(folder.path());
    let blocks = include_str!("../../../../../docs/queues/replication.md")
        .split("```")
        .filter_map(|block| block.strip_prefix("bash"));
    let script = String::from_iter(blocks).replace("http://127.0.0.1:4437", lab.url(1));
    let script = script.replace("highwater lab", "highwater lab --dir lab").replace("highwater ", "\"$0\" ");
    let arguments = ["90", "bash", "-euxo", "pipefail", "-c", &script, env!("CARGO_BIN_EXE_highwater")];
    assert!(
        ProcessOutput::of(program("timeout").args(arguments).current_dir(folder.path()), b"")
            .ok()
            .contains("\"duplicate\":true")
    );
}

/// Regression: an application that creates its queue at each start failed after an operator had tuned the queue.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn create_compares_only_the_settings_that_it_is_given() {
    let folder = folder();
    let server = Server::start(folder.path());
    let run = |words: &str| ProcessOutput::of(&mut queue(&server, words), b"");
    let api = Api::of(&server);
    api.call("POST spools", json!({"name": "other", "numReplicas": 1, "numSync": 0})).is(201);
    run("create jobs --spool other --ordered --lease-seconds 60").ok();
    run("set jobs --max-in-flight 5 --retake-seconds 15").ok();
    let tuned = api.get("queues/jobs");
    for flags in ["", " --ordered", " --spool other --lease-seconds 60"] {
        run(&format!("create jobs{flags}")).ok();
    }
    run("create jobs --lease-seconds 30").fails(1, &["its leaseSeconds is 60, not 30"]);
    for conflict in [json!({"spool": "default"}), json!({"ordered": false}), json!({"maxInFlight": null})] {
        api.call("PUT queues/jobs", conflict).fails(409, "queue_exists");
    }
    assert_eq!(api.call("PUT queues/jobs", "").is(200), tuned);
    // This setting is documented to be overwritten, so a conflict would fail starts that work.
    assert_eq!(api.call("PUT queues/jobs", json!({"retakeSeconds": 20})).is(200)["retakeSeconds"], 20);
    wait_for("the warning", || server.log().contains("queue_setting_overwritten").then_some(()));
    run("create jobs --retake-seconds 30").fails(0, &["warning", "retakeSeconds from 20 to 30"]);
    for unchanged in ["create jobs --retake-seconds 30", "create new --retake-seconds 30"] {
        assert!(!run(unchanged).fails(0, &[]).contains("warning"), "{unchanged}");
    }
}
