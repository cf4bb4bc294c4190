//! Tests `highwater queue work` when its command fails, its lease is lost or the worker is killed.

use super::Api;
use super::commands::queue;
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, signal, wait_for};
use crate::lab::Lab;
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::path::Path;

/// Starts a daemon that leaves its session and ignores SIGTERM. Writes its PID and the shell's to `pids`.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
const DAEMON: &str = "(trap '' TERM; setsid sleep 60 & echo $! $$ > started); mv started pids";
/// On macOS, only the command's process group is stopped.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
const DAEMON: &str = "(trap '' TERM; sleep 60 & echo $! $$ > started); mv started pids";

fn pids(folder: &Path) -> String {
    wait_for("the command", || fs::read_to_string(folder.join("pids")).ok())
}

fn all_ended(pids: &str) -> bool {
    pids.split_whitespace().all(|pid| !Path::new("/proc").join(pid).exists())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_failure_backs_off_unless_the_queue_sets_a_delay() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"maxAttempts": 8})).is(201);
    api.send("q", "job").is(201);
    // Six earlier failures make the next delay longer than this test.
    for _ in 0..6 {
        api.call("POST queues/q/nack", json!({"lease": api.receive("q")["lease"]})).is(204);
    }
    ProcessOutput::of(&mut queue(&server, "work q --until-empty -- false"), b"").ok();
    assert_eq!(api.get("queues/q/stats")["delayed"], 1);

    api.call("PATCH queues/q", json!({"retryDelay": {"min": 0, "max": 0}})).is(200);
    api.send("q", "job").is(201);
    ProcessOutput::of(&mut queue(&server, "work q --until-empty -- false"), b"").ok();
    assert_eq!(api.get("queues/q/stats")["dead"], 1);
    let status = highwater(["status", &api.url]).ok();
    assert!(status.contains("the queue q holds 1 dead letter, which expires at 2"), "{status}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_timeout_fails_the_job_even_if_the_command_then_exits_with_zero() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"maxAttempts": 1})).is(201);
    api.send("q", "job").is(201);
    ProcessOutput::of(&mut queue(&server, "work q --timeout-seconds 0 -- true"), b"").fails(2, &["at least 1"]);
    let script = format!("trap 'exit 0' TERM; {DAEMON}; sleep 60 & wait");
    ProcessOutput::of(queue(&server, "work q --until-empty --timeout-seconds 2s -- sh -c").arg(script), b"").ok();
    assert!(all_ended(&pids(folder.path())));
    assert_eq!(api.get("queues/q/messages?state=dead")["messages"][0]["reason"], "timed out after 2 s");
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_lost_lease_or_a_killed_worker_ends_every_descendant() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"leaseSeconds": 3})).is(201);
    let script = format!("trap 'touch terminated; exit' TERM; {DAEMON}; sleep 60 & wait");
    let mut worker = queue(&server, "work q -- sh -c").arg(script).spawn().expect("it runs");

    api.send("q", "purged").is(201);
    let first = pids(folder.path());
    api.call("POST queues/q/purge", json!({})).is(200);
    wait_for("the first job to end", || all_ended(&first).then_some(()));
    assert!(folder.path().join("terminated").exists());

    fs::remove_file(folder.path().join("pids")).expect("it exists");
    api.send("q", "orphaned").is(201);
    let second = pids(folder.path());
    signal(&worker, Signal::KILL);
    worker.wait().expect("it ends");
    wait_for("the second job to end", || all_ended(&second).then_some(()));
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn job_whose_lease_expired_twice_is_the_only_one_that_its_worker_holds() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"maxAttempts": 3})).is(201);
    for _ in 0..3 {
        api.send("q", "job").is(201);
    }
    for _ in 0..2 {
        api.call("POST queues/q/receive", json!({"max": 3, "leaseSeconds": 1})).is(200);
        wait_for("the leases to expire", || (api.get("queues/q/stats")["ready"] == 3).then_some(()));
    }
    let script = "touch running; while [ -e running ]; do sleep 0.05; done";
    let mut work = queue(&server, "work q --until-empty --concurrency 3 --timeout-seconds 60 -- sh -c");
    let mut worker = work.arg(script).spawn().expect("it runs");
    let running = folder.path().join("running");
    for _ in 0..3 {
        wait_for("a job", || running.exists().then_some(()));
        assert_eq!(api.get("queues/q/stats")["leased"], 1);
        fs::remove_file(&running).expect("it exists");
    }
    assert!(worker.wait().expect("it ends").success());
    assert_eq!(api.get("queues/q/stats")["acked"], 3);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restarts_repeat_no_running_job_of_a_queue_with_retakes() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"retakeSeconds": 301})).is(400);
    ProcessOutput::of(&mut queue(&server, "create q --lease-seconds 5m --retake-seconds 15s"), b"").ok();
    assert_eq!(api.get("queues/q")["retakeSeconds"], 15);
    api.send("q", "job").is(201);
    let script = "echo started >> pids; until [ -e finish ]; do sleep 0.05; done";
    let mut worker =
        queue(&server, "work q --until-empty --timeout-seconds 2m -- sh -c").arg(script).spawn().expect("it runs");
    pids(folder.path());
    server.terminate();
    server.restart();
    wait_for("an extension's retake", || (api.get("queues/q/stats")["leased"] == 1).then_some(()));
    server.terminate();
    fs::write(folder.path().join("finish"), "").expect("written");
    server.restart();
    assert!(worker.wait().expect("it ends").success());
    assert_eq!((pids(folder.path()).as_str(), &api.get("queues/q/stats")["acked"]), ("started\n", &json!(1)));

    api.send("q", "job").is(201);
    let id = api.get("queues/q/messages")["messages"][0]["id"].clone();
    let lease = "1-1-1.1.1";
    server.terminate();
    server.restart();
    api.call("POST queues/q/retake", json!({"id": id, "sentAt": "2020-01-01T00:00:00.000Z", "lease": lease})).is(410);
    assert_eq!(api.get("queues/q/stats")["ready"], 1, "another message with that ID is left alone");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn jobs_that_should_run_alone_can_wait_for_each_other() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"leaseSeconds": 5, "maxAttempts": 3})).is(201);
    for body in ["a", "b"] {
        api.send("q", body).is(201);
    }
    for _ in 0..2 {
        api.call("POST queues/q/receive", json!({"max": 2, "leaseSeconds": 1})).is(200);
        wait_for("the leases to expire", || (api.get("queues/q/stats")["ready"] == 2).then_some(()));
    }
    let script = "touch $(cat); until [ -e a ] && [ -e b ]; do sleep 0.05; done";
    let mut work = queue(&server, "work q --until-empty --concurrency 2 --timeout-seconds 60 -- sh -c");
    ProcessOutput::of(work.arg(script), b"").ok();
    assert_eq!(api.get("queues/q/stats")["acked"], 2);
}

/// Regression: a job that outlasted the time for running alone lost its last attempt to another job's crash.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn crash_beside_another_job_makes_no_dead_letter() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"leaseSeconds": 2, "maxAttempts": 3})).is(201);
    for body in ["a", "b"] {
        api.send("q", body).is(201);
    }
    let expire = || api.until("queues/q/stats", |stats| stats["leased"] == 0);
    for _ in 0..2 {
        api.call("POST queues/q/receive", json!({"max": 2, "leaseSeconds": 1})).is(200);
        expire();
    }
    let mut work = queue(&server, "work q --concurrency 2 -- sh -c");
    let mut worker = work.arg("touch $(cat); sleep 60").spawn().expect("it runs");
    wait_for("both jobs", || ["a", "b"].iter().all(|name| folder.path().join(name).exists()).then_some(()));
    worker.kill().expect("killed");
    worker.wait().expect("it has ended");
    assert_eq!(expire()["ready"], 2);
    let received = api.call("POST queues/q/receive", json!({"receiveId": "highwater-worker/own/1"})).is(200);
    assert_eq!(received["messages"][0]["attempts"], 3, "{received}");
    // The first limit, 5 s, had run out. The next depends on when the worker was killed.
    assert!((6..=40).contains(&received["aloneSeconds"].as_u64().unwrap()), "{received}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn crashing_job_is_the_only_dead_letter_with_two_attempts() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"leaseSeconds": 2, "maxAttempts": 2})).is(201);
    for body in ["huge", "fine"] {
        api.send("q", body).is(201);
    }
    // In the first two workers, the healthy job runs until the crash.
    let script = r#"job=$(cat); touch $job; if [ $job = huge ] || [ $0 -lt 2 ]; then sleep 60; fi"#;
    for (start, awaited) in [&["huge", "fine"][..], &["huge", "fine"], &["huge"]].into_iter().enumerate() {
        let mut work = queue(&server, "work q --concurrency 2 -- sh -c");
        let mut worker = work.args([script, &start.to_string()]).spawn().expect("it runs");
        for job in awaited {
            wait_for("a job's start", || fs::remove_file(folder.path().join(job)).ok());
        }
        worker.kill().expect("killed");
        worker.wait().expect("it has ended");
        let stats = api.until("queues/q/stats", |stats| stats["leased"] == 0);
        assert!(start == 2 || stats["ready"] == 2, "{stats}");
    }
    api.until("queues/q/stats", |stats| stats["dead"] != 0);
    let left = api.call("GET queues/q/messages", "").is(200);
    let dead = left["messages"].as_array().unwrap().iter().filter(|message| message["state"] == "dead");
    assert_eq!(Vec::from_iter(dead.map(|message| &message["body"])), ["huge"], "{left}");
}

/// Regression: it took three seconds to notice the hung node, so a short lease ended and its job ran again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn short_lease_is_extended_through_another_node() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "3"], &["--groups", "1", "--pds-enabled", "false"]);
    let api = Api::new(lab.url(1));
    api.call("PUT queues/q", json!({"leaseSeconds": 4})).is(201);
    api.send("q", "job").is(201);
    lab.healthy();
    // The loss of either would also interrupt the spool.
    let busy = [api.get("spools/default")["primary"].clone(), api.get("admin/cluster")["control"]["leader"].clone()];
    let hung = (1..=3).find(|node| !busy.contains(&json!(node))).expect("a third node");
    let mut worker = program(env!("CARGO_BIN_EXE_highwater"))
        .env("HIGHWATER_URL", lab.url(hung))
        .env("HIGHWATER_NODES", [1, 2, 3].map(|node| lab.url(node)).join(","))
        .current_dir(folder.path())
        .args([
            "queue",
            "work",
            "q",
            "--until-empty",
            "--",
            "sh",
            "-c",
            "echo started >> pids; sleep 7; echo done >> pids",
        ])
        .spawn()
        .expect("it runs");
    pids(folder.path());
    lab.act("pause", hung);
    let status = worker.wait().expect("it ends");
    lab.act("resume", hung);
    assert_eq!((status.success(), pids(folder.path()).as_str()), (true, "started\ndone\n"));
}

/// The ack was dropped after ten seconds, so the job ran again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn job_that_ends_in_a_long_outage_is_not_repeated() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({"leaseSeconds": 300, "retakeSeconds": 60})).is(201);
    api.send("q", "job").is(201);
    let log = folder.path().join("worker.log");
    let script = "echo started >> pids; until [ -e finish ]; do sleep 0.05; done";
    let mut worker = queue(&server, "work q --until-empty -- sh -c");
    let mut worker = worker.arg(script).stderr(fs::File::create(&log).unwrap()).spawn().expect("it runs");
    pids(folder.path());
    server.terminate();
    fs::write(folder.path().join("finish"), "").expect("written");
    wait_for("the ack to fail", || fs::read_to_string(&log).unwrap().contains("message 1").then_some(()));
    server.restart();
    assert!(worker.wait().expect("it ends").success());
    assert_eq!((pids(folder.path()).as_str(), &api.get("queues/q/stats")["acked"]), ("started\n", &json!(1)));
}
