//! Tests what the PDS finds out from a relay around a restart.

use super::*;
use crate::fixture::copy_folder;
use crate::pds::newest;
use serde_json::json;

/// Regression: a write just before a stop stayed unconfirmed, and a later post hid an unmarked restore.
#[test]
fn stop_confirms_the_last_write_and_a_rollback_is_found_before_the_relay_reads_on() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = Server::new(folder.path());
    server.restart();
    let account = create(&server, &[]);
    server.terminate();
    let write_and_deliver = |server: &Server, key| {
        account.write(server, key, "text");
        let rev = &operate(server, &["account", "show", &account.did])["rev"];
        *relay.repo_response.lock().expect("intact") = (200, json!({ "active": true, "rev": rev }).to_string());
    };
    relay.respond_with(200, r#"{"status":"active","seq":3}"#);
    server.options = ["--pds-relays", &relay.url, "--pds-check-on-boot", "true"].map(str::to_owned).to_vec();
    server.restart();
    wait_for("the announcement", || (newest(&server) == 6).then_some(()));
    write_and_deliver(&server, "kept");
    server.terminate();
    let backup = folder.path().join("backup");
    copy_folder(&server.data, &backup);

    server.options.truncate(2);
    relay.requests(0);
    server.restart();
    let mut socket = subscribe(&server, "?cursor=6");
    read_until(&mut socket, "kept");
    let requests = wait_for("the comparison of the revision", || relay.requests(1));
    assert_eq!(requests, [format!("repo did={}", account.query())], "no event is left to confirm");
    write_and_deliver(&server, "lost");
    server.kill();

    server.data = backup;
    relay.respond_with(503, "{}");
    server.restart();
    account.write(&server, "skipped", "text");
    account.write(&server, "later", "text");
    read_until(&mut subscribe(&server, "?cursor=1"), "later");
    relay.respond_with(200, r#"{"status":"active","seq":8}"#);
    read_until(&mut subscribe(&server, "?cursor=8"), "later");
    write_and_deliver(&server, "last");
    assert!(wait_for("the problem", || relay_problem(&server)).contains("--min-seq 8`"));
}

/// Regression: the status was healthy until the next write, because the relay's cursor had passed the post.
#[test]
fn post_that_is_dropped_just_before_a_restart_is_a_notice() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = Server::new(folder.path());
    server.restart();
    let account = create(&server, &[]);
    let rev = &operate(&server, &["account", "show", &account.did])["rev"];
    *relay.repo_response.lock().expect("intact") = (200, json!({ "active": true, "rev": rev }).to_string());
    server.terminate();
    relay.respond_with(200, r#"{"status":"active","seq":3}"#);
    server.options = ["--pds-relays", &relay.url, "--pds-check-on-boot", "true"].map(str::to_owned).to_vec();
    server.restart();
    wait_for("the announcement", || (newest(&server) == 6).then_some(()));
    account.write(&server, "dropped", "text");
    relay.respond_with(200, r#"{"status":"active","seq":7}"#);
    server.terminate();

    server.options.truncate(2);
    relay.requests(0);
    server.restart();
    wait_for("the notice", || status(&server).ok().contains("has not shown that it kept").then_some(()));
    assert_eq!(relay.requests(0), Some(Vec::new()), "a startup dials no relay");
    let _socket = subscribe(&server, "?cursor=7");
    assert_eq!(wait_for("a lookup", || relay.requests(1)), [format!("repo did={}", account.query())]);
    assert!(status(&server).ok().contains("pds_relay_unconfirmed"));
    assert_eq!(newest(&server), 7);
}
