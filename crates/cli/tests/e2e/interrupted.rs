//! Tests commands that are interrupted part way, and a server that runs out of file descriptors.

use crate::fixture::{Server, WAIT_TIMEOUT, folder, highwater, highwater_with, program, wait_for};
use crate::tcp_proxy::{self, Verdict};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[test]
fn an_append_that_fails_part_way_reports_exactly_what_was_appended() {
    let folder = folder();
    let server = Server::start(folder.path());
    let (json, bytes) = (&server.url("partly/json"), &server.url("partly/bytes"));
    highwater(["stream", "create", json, "--content-type", "application/json"]).ok();
    let input = format!("\"{}\"\n", "x".repeat(1 << 20)).repeat(9) + "not JSON";
    let failed = highwater_with(["stream", "append", json], input.as_bytes());
    let stored = highwater(["stream", "read", json]).ok().lines().count();
    failed.fails(1, &[&format!("the first {stored} messages of the input were appended")]);

    highwater(["stream", "create", bytes]).ok();
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    let mut append =
        command.args(["stream", "append", bytes]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("runs");
    // The third chunk is read only after the first was acknowledged.
    append.stdin.as_mut().expect("piped").write_all(&vec![0; 10 << 20]).expect("written");
    let stored = highwater(["stream", "close", bytes, "--json"]).json()["next_offset"].clone();
    drop(append.stdin.as_mut().expect("piped").write_all(b"after the close"));
    let output_text = String::from_utf8(append.wait_with_output().expect("ends").stderr).expect("text");
    assert!(output_text.contains(&format!("the first {stored} bytes of the input were appended")), "{output_text}");
}

#[test]
fn tail_prints_what_was_appended_while_its_first_long_poll_was_lost() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("quiet/a");
    highwater(["stream", "create", url]).ok();
    let (url, lost) = (url.clone(), AtomicBool::new(false));
    let lose_first_poll = move |_: &mut (), request: &mut [u8]| {
        if !String::from_utf8_lossy(request).contains("long-poll") || lost.swap(true, SeqCst) {
            return Verdict::Pass;
        }
        highwater_with(["stream", "append", &url, "--close"], b"meanwhile").ok();
        Verdict::Close
    };
    let port = tcp_proxy::start(server.port, lose_first_poll, |_, _| Verdict::Pass);
    let proxied = format!("http://127.0.0.1:{port}/v1/stream/quiet/a");
    assert_eq!(highwater(["stream", "tail", &proxied]).ok(), "meanwhile");
}

#[test]
fn connections_beyond_the_descriptor_limit_are_rejected_and_storage_keeps_working() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.options = ["--groups", "1"].map(str::to_owned).into();
    server.open_files = Some("64:512");
    server.restart();
    assert!(server.log().contains("limit=512"), "the soft limit is raised: {}", server.log());
    let (url, writer) = (&server.url("flood/a"), ureq::agent());
    writer.put(url).content_type("text/plain").send("a").expect("created").body_mut().read_to_vec().expect("a body");
    let mut flood = Vec::new();
    for _ in 0..550 {
        let mut reader = TcpStream::connect(("127.0.0.1", server.port)).expect("connects");
        reader.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let sent = reader.write_all(b"GET /v1/stream/flood/a?offset=now&live=sse HTTP/1.1\r\nhost: localhost\r\n\r\n");
        match sent.and_then(|()| reader.read_exact(&mut [0])) {
            Ok(()) => flood.push(reader),
            Err(error) => assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "neither served nor rejected"),
        }
    }
    assert!((1..512).contains(&flood.len()), "{}", flood.len());
    // A backup makes every group create files.
    writer
        .post(format!("http://127.0.0.1:{}/v1/admin/backups", server.port))
        .send_empty()
        .expect("checkpoints succeed");
    drop(flood);
    wait_for("a free connection", || ureq::post(url).content_type("text/plain").send("b").ok());
    assert!(server.terminate().success(), "{}", server.log());
}
