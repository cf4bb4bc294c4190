//! Tests delivery limits, snoozes and unique jobs, from the command line and through a node that forwards them.

use super::commands::queue;
use super::{Api, column};
use crate::fixture::{ProcessOutput, Server, folder, highwater, text, wait_for};
use crate::health::send;
use crate::lab::Lab;
use serde_json::json;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_set_limits_and_snooze_a_unique_job() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let run = |words: &str| ProcessOutput::of(&mut queue(&server, words), b"");
    run("create q --max-in-flight 0").fails(2, &["maxInFlight"]);
    run("create q --max-attempts 1 --max-in-flight 3 --max-in-flight-per-group 2 --max-deliveries-per-second 2.5").ok();
    run("set q --max-in-flight none").ok();
    let settings = api.get("queues/q");
    let limits = ["maxInFlight", "maxInFlightPerGroup", "maxDeliveriesPerSecond"].map(|name| &settings[name]);
    assert_eq!(json!(limits), json!([null, 2, 2.5]));

    run("send q first --unique-key k").ok();
    let mut work = queue(&server, "work q --until-empty --snooze-seconds 600 -- sh -c");
    ProcessOutput::of(work.arg("exit 75"), b"").ok();
    run("send q second --unique-key k").ok();
    assert_eq!(api.bodies("q"), ["first"]);
    assert_eq!(api.get("queues/q/stats")["delayed"], 1);
    run("send q third --unique-key k --follow-up").ok();
    run("send q fourth --unique-key k --follow-up").ok();
    assert_eq!(api.bodies("q"), ["first", "third"]);
    assert_eq!(api.get("queues/q/stats")["blocked"], 1);
}

/// The follow-up may have run after the backup, and an inbox then skips it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restored_follow_up_takes_no_later_job() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let send = |server: &Server, body: &str| {
        ProcessOutput::of(&mut queue(server, &format!("send q {body} --unique-key k --follow-up")), b"").ok();
    };
    let api = Api::of(&server);
    ProcessOutput::of(&mut queue(&server, "create q"), b"").ok();
    send(&server, "holder");
    api.retried("POST queues/q/receive", json!({})).is(200);
    send(&server, "follow-up");
    let backup = folder.path().join("backup");
    highwater(["backup", &api.url, text(&backup)]).ok();
    server.kill();
    server.restart();
    send(&server, "merged");
    assert_eq!(Api::of(&server).bodies("q"), ["holder", "follow-up"]);

    server.kill();
    server.data = folder.path().join("restored");
    highwater(["restore", text(&backup), "--data", text(&server.data)]).ok();
    server.restart();
    send(&server, "later");
    send(&server, "merged");
    assert_eq!(Api::of(&server).bodies("q"), ["holder", "follow-up", "later"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn until_empty_waits_for_jobs_behind_the_slot_of_a_dead_worker() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let run = |words: &str| ProcessOutput::of(&mut queue(&server, words), b"");
    for (name, limit, only) in [("q", "--max-in-flight", ""), ("groups", "--max-in-flight-per-group", " --group a")] {
        run(&format!("create {name} {limit} 1")).ok();
        for body in ["abandoned", "hidden"] {
            run(&format!("send {name} {body} --group a")).ok();
        }
        api.retried(&format!("POST queues/{name}/receive"), json!({"leaseSeconds": 2})).is(200);
        run(&format!("work {name} --until-empty{only} -- true")).ok();
        assert_eq!(api.get(&format!("queues/{name}/stats"))["acked"], 2);
    }
}

#[test]
#[first_tier(MessagesAreDelivered)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn job_that_expires_without_a_delivery_is_a_notice() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.retried("PUT queues/q", json!({})).is(201);
    api.retried("POST queues/q/messages", json!({"body": "late", "ttlSeconds": 1})).is(201);
    let is_reported = || highwater(["status", &api.url, "--json"]).ok().contains("messages_expired");
    wait_for("the notice", || is_reported().then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_node_applies_the_limits_and_drops_a_disconnected_receiver() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    for node in 1..=3 {
        let (api, name) = (Api::new(lab.url(node)), format!("q{node}"));
        let post = |path: &str, body| api.retried(&format!("POST queues/{name}/{path}"), body);
        api.retried(&format!("PUT queues/{name}"), json!({"maxInFlightPerGroup": 1, "leaseSeconds": 600})).is(201);

        let (address, body) = (api.url.trim_start_matches("http://"), r#"{"waitSeconds":20}"#);
        let mut receiver = TcpStream::connect(address).expect("a connection");
        let head =
            format!("POST /v1/queues/{name}/receive HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}", body.len());
        receiver.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("a request");
        std::thread::sleep(Duration::from_millis(200));
        receiver.shutdown(Shutdown::Write).expect("a disconnect");
        assert_eq!(receiver.read(&mut [0]).unwrap_or(0), 0);

        post("messages", json!({"body": "a1", "group": "a", "uniqueKey": "k"})).is(201);
        let first = api.receive(&name);
        assert_eq!(json!([first["uniqueKey"], first["attempts"]]), json!(["k", 1]));
        assert_eq!(post("messages", json!({"body": "again", "uniqueKey": "k"})).is(200)["id"], first["id"]);
        post("messages", json!({"body": "next", "followUp": true})).is(400);
        post("messages", json!({"body": "next", "uniqueKey": "k", "followUp": true})).is(201);
        post("messages", json!({"body": "a2", "group": "a"})).is(201);
        post("messages", json!({"body": "b1", "group": "b"})).is(201);
        assert_eq!(column(&post("receive", json!({"max": 10})).is(200)["messages"], "body"), ["b1"]);
        assert_eq!(post("receive", json!({})).is(200)["withheld"], true);
        post("snooze", json!({"lease": first["lease"], "delaySeconds": 600})).is(204);
        assert_eq!(api.receive(&name)["body"], "a2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn undone_commits_are_checked_and_free_their_dedup_keys() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    api.retried("PUT queues/q", json!({"dedupWindowSeconds": 600})).is(201);
    let post = |commit: u64, undone: &str| {
        let message = json!({"body": "job", "key": "k", "origin": {"source": "shop", "sequence": [commit, 1]}});
        let headers = [("Highwater-Undone", undone)];
        let body = json!({"messages": [message]}).to_string();
        send("POST", &format!("{}/v1/queues/q/messages/batch", api.url), &headers, &body).status()
    };
    for malformed in ["shop", "shop:1", "shop:1-x", "shop:1-2,", &["shop:1-2"; 65].join(",")] {
        assert_eq!(post(5, malformed), 400, "{malformed}");
    }
    assert_eq!([post(5, "shop:1-2"), post(6, "other:5-5, shop:1-4")], [201; 2]);
    assert_eq!(api.bodies("q"), ["job"]);
    assert_eq!(post(8, "shop:5-6"), 201);
    assert_eq!(api.bodies("q"), ["job"; 2]);
}
