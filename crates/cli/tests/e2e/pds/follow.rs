//! Tests `highwater pds follow`, which reads and verifies a firehose, with unverifiable events or an unreachable
//! server.

use super::{Account, base};
use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, program, text};
use serde_json::Value;

/// Regression: commits whose DID documents were unavailable were skipped, and the exit status was 0.
#[test]
fn follow_exits_6_if_a_key_is_unavailable() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    // The zone is not in DNS. It is public, so the operator needs an API key.
    server.options = ["--pds-zone", "pds.invalid"].map(str::to_owned).to_vec();
    let key = highwater(["key", "create", "--data", text(&server.data), "--scopes", "admin"]).ok().trim().to_owned();
    server.restart();
    let url = base(&server);
    let mut create = program(env!("CARGO_BIN_EXE_highwater"));
    create.env("HIGHWATER_TOKEN", key).args(["pds", "account", "create", "--json", "--url", &url]);
    let account = Account::of(&ProcessOutput::of(&mut create, b"").json());
    account.write(&server, "one", "one");
    let ran = highwater(["pds", "follow", &base(&server), "--cursor", "0", "--until", "4", "--json"]);
    ran.fails(6, &["2 events of 1 accounts were not verified", &account.did, "cannot fetch its signing key"]);
    let text = String::from_utf8_lossy(&ran.stdout).into_owned();
    let printed_events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let events: Vec<_> = printed_events.iter().map(|event| event["event"].as_str().unwrap_or_default()).collect();
    assert_eq!(events, ["identity", "account", "unverified", "unverified", "end"], "{text}");
    assert_eq!((&printed_events[2]["sequence"], &printed_events[3]["sequence"]), (&3.into(), &4.into()), "{text}");
    let end = &printed_events[4];
    assert_eq!((&end["messages"], &end["unverified"], &end["violations"]), (&4.into(), &2.into(), &0.into()), "{end}");
    let plain_output = highwater(["pds", "follow", &base(&server), "--cursor", "0", "--until", "4"]);
    plain_output.fails(6, &["were not verified"]);
    assert!(String::from_utf8_lossy(&plain_output.stdout).contains("unverified"), "events are printed as they arrive");
}

/// Regression: the command retried forever without saying so.
#[test]
fn follow_exits_5_if_unreachable_and_3_without_a_pds() {
    let unused_url = format!("http://127.0.0.1:{}", free_port());
    let ran = highwater(["pds", "follow", &unused_url, "--timeout-s", "1", "--json"]);
    ran.fails(5, &["reconnecting every second, for 1 s", "was unreachable for 1 s"]);
    let end: Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    assert_eq!((&end["event"], &end["messages"]), (&"end".into(), &0.into()));
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.options = ["--pds-enabled", "false"].map(str::to_owned).to_vec();
    server.restart();
    highwater(["pds", "follow", &base(&server)]).fails(3, &["404", "pds.enabled"]);
}
