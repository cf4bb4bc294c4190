//! Tests offloading old data files to an object store, here a local directory that disappears and returns.

use crate::fixture::{Server, folder, highwater, highwater_with, text, wait_for};
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Bytes of one append; four of them fill more than one data file.
const PART: usize = 24 << 20;

pub fn part(number: u8) -> Vec<u8> {
    // This code is not optimized, so it computes one period of the pattern and repeats that.
    const PERIOD: usize = 1 << 16;
    let period = Vec::from_iter((0..PERIOD).map(|at| (at as u8).wrapping_mul(31) ^ (at >> 8) as u8 ^ number));
    period.repeat(PART / PERIOD)
}

pub fn status(server: &Server) -> Value {
    let url = format!("http://127.0.0.1:{}/v1/admin/status", server.port);
    let text = ureq::get(&url).call().expect("it answers").body_mut().read_to_string().expect("text");
    serde_json::from_str::<Value>(&text).expect("JSON")["node"]["object_store"].clone()
}

/// The status and the code of a read of one byte.
pub fn read_at(server: &Server, offset: usize) -> (u16, String) {
    let url = format!("{}?offset={offset:020}&max_bytes=1", server.url("films"));
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    let mut answer = agent.get(&url).call().expect("it answers");
    (answer.status().as_u16(), answer.body_mut().read_to_string().unwrap_or_default())
}

fn content(server: &Server, parts: u8) -> bool {
    let ran = highwater(["stream", "read", &server.url("films")]);
    ran.ok();
    ran.stdout == Vec::from_iter((0..parts).map(part)).concat()
}

#[test]
fn offload_to_a_folder_reports_and_survives_its_absence() {
    let folder = folder();
    let archive = folder.path().join("archive");
    fs::create_dir(&archive).expect("made");
    let store_url = format!("file://{}", text(&archive));
    let mut server = Server::new(folder.path());
    server.options =
        ["--groups", "1", "--object-store", &store_url, "--object-store-local-bytes", "0"].map(String::from).into();
    server.restart();
    let films = server.url("films");
    highwater(["stream", "create", &films]).ok();
    for number in 0..4 {
        highwater_with(["stream", "append", &films], &part(number)).ok();
    }
    wait_for("a file to move", || (status(&server)["moved_files"].as_u64()? > 0).then_some(()));
    assert_eq!(status(&server)["place"], store_url.as_str());
    assert!(content(&server, 4));

    // The archive's disk is gone. Local data is still served, offloaded data is not, and writes continue.
    let away = folder.path().join("away");
    fs::rename(&archive, &away).expect("renamed");
    let (code, body) = read_at(&server, 0);
    assert!(code == 503 && body.contains("COLD_BACKPRESSURE"), "{code} {body}");
    highwater_with(["stream", "append", &films], &part(4)).ok();
    assert_eq!(read_at(&server, 5 * PART - 1).0, 200);
    assert_eq!(server.terminate().code(), Some(0), "{}", server.log());
    server.restart();
    wait_for("the failure to be reported", || status(&server)["failing_since_ms"].as_u64());
    assert_eq!(read_at(&server, 0).0, 503);
    fs::rename(&away, &archive).expect("renamed");
    wait_for("offloading to resume", || status(&server)["failing_since_ms"].is_null().then_some(()));
    assert!(content(&server, 5));

    // A backup includes offloaded data, whether the server is running or stopped.
    let (running, stopped) = (folder.path().join("running"), folder.path().join("stopped"));
    highwater(["backup", &format!("http://127.0.0.1:{}", server.port), text(&running)]).ok();
    server.kill();
    highwater(["backup", "--data", text(&server.data), text(&stopped)]).fails(1, &["object_store"]);
    highwater(["backup", "--data", text(&server.data), "--object-store", &store_url, text(&stopped)]).ok();
    for backup in [&running, &stopped] {
        let restored = folder.path().join("restored");
        highwater(["restore", text(backup), "--data", text(&restored)]).ok();
        let mut alone = Server::new(folder.path());
        alone.data = restored.clone();
        alone.restart();
        assert!(content(&alone, 5), "without an object store");
        alone.kill();
        fs::remove_dir_all(&restored).expect("removed");
    }
    check_rejections(&server, &store_url, folder.path());
}

/// A server does not start without its object store, or with that of another cluster.
fn check_rejections(server: &Server, store_url: &str, folder: &Path) {
    let data = text(&server.data);
    highwater(["serve", "--data", data, "--listen", "127.0.0.1:0"]).fails(1, &["none is configured"]);
    let other = folder.join("other");
    highwater(["serve", "--data", text(&other), "--listen", "127.0.0.1:0", "--object-store", store_url])
        .fails(1, &["is the object store of cluster hw-"]);
    let found = highwater(["check-config", "--data", data, "--object-store", store_url, "--json"]).json();
    assert!(found["object_store_cluster"].as_str().is_some_and(|id| id.starts_with("hw-")), "{found}");
    highwater(["check-config", "--data", data, "--object-store", "file:///nowhere/at/all"]).fails(1, &["nowhere"]);
    highwater(["check-config", "--data", data, "--object-store", "ftp://x"]).fails(2, &["not an object store URL"]);
}
