//! Tests that a webhook subscription to a forked stream keeps delivering across a leader change.

use crate::fixture::{folder, highwater, highwater_with, wait_for};
use crate::lab::Lab;
use serde_json::Value;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

/// The next notification, its key ID, and its connection.
fn receive(listener: &TcpListener) -> (Value, String, TcpStream) {
    let mut reader = BufReader::new(wait_for("a webhook", || listener.accept().ok()).0);
    let head: String = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let key_id = head.split(',').find(|field| field.starts_with("kid=")).expect("a signature").to_owned();
    let body = serde_json::Deserializer::from_reader(&mut reader).into_iter().next().expect("a body").expect("JSON");
    (body, key_id, reader.into_inner())
}

#[test]
fn a_webhook_in_flight_is_sent_again_by_the_next_leader() {
    let (folder, listener) = (folder(), TcpListener::bind("127.0.0.1:0").unwrap());
    listener.set_nonblocking(true).unwrap();
    let (lab, url) = (Lab::start(folder.path()), format!("http://{}/", listener.local_addr().unwrap()));
    let leader = lab.leader("__ds/subscriptions");
    let node = leader % 3 + 1;
    lab.run(node, &["subscription", "create", "s", "--pattern", "forks/*", "--webhook", &url, "--lease-seconds", "1"])
        .ok();
    let (source, fork) = (&lab.stream(node, "source"), &lab.stream(node, "forks/a"));
    highwater(["stream", "create", source]).ok();
    highwater_with(["stream", "append", source], b"one two").ok();
    highwater(["stream", "fork", source, &lab.stream(leader, "forks/a")]).fails(2, &["source's server"]);
    highwater(["stream", "fork", source, fork, "--offset", "3"]).ok();

    let (first, key_id, _unanswered) = receive(&listener);
    lab.act("kill", leader);
    let (again, same_key_id, mut socket) = receive(&listener);
    assert_eq!((again, same_key_id), (first, key_id));
    socket.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{\"done\":true}").unwrap();
    drop(socket);
    highwater_with(["stream", "append", fork], b"!").ok();
    let cursor = receive(&listener).0["streams"][0].take();
    assert_eq!([&cursor["acked_offset"], &cursor["tail_offset"]], [&format!("{:020}", 3), &format!("{:020}", 4)]);
    assert_eq!(highwater(["stream", "read", fork]).ok(), "one!");
    lab.run(node, &["subscription", "delete", "s"]).ok();
    lab.run(node, &["subscription", "delete", "s"]).fails(3, &["SUBSCRIPTION_NOT_FOUND"]);
}
