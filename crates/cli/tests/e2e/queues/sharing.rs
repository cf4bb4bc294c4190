//! Tests delivery limits, snoozes and unique jobs, from the command line and through a node that forwards them.

use super::commands::queue;
use super::{Api, column};
use crate::fixture::{ProcessOutput, Server, folder};
use crate::lab::Lab;
use serde_json::json;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

#[test]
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
        post("messages", json!({"body": "a2", "group": "a"})).is(201);
        post("messages", json!({"body": "b1", "group": "b"})).is(201);
        assert_eq!(column(&post("receive", json!({"max": 10})).is(200)["messages"], "body"), ["b1"]);
        post("snooze", json!({"lease": first["lease"], "delaySeconds": 600})).is(204);
        assert_eq!(api.receive(&name)["body"], "a2");
    }
}
