//! Tests how invalid or changed PDS settings are reported, and how `highwater pds` commands handle a starting server
//! and confirmation.

use super::{base, create, operate};
use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, program, text, wait_for};
use std::fs;
use std::process::Stdio;

/// Regression: a zone without a listener was accepted, as were settings that no relay or client can use.
#[test]
fn unusable_settings_are_rejected_before_startup() {
    let folder = folder();
    let (file, data) = (folder.path().join("highwater.toml"), folder.path().join("data"));
    for (settings, words) in [
        ("[pds]\ncontact = \"hello\"", "pds.contact"),
        ("[pds]\naccount_limit = 0", "pds.account_limit"),
        ("[pds]\nrequests_per_5_min = 0", "pds.requests_per_5_min"),
        (
            "[[listener]]\naddress = \"127.0.0.1:0\"\nservices = [\"streams\", \"admin\"]\n[pds]\nzone = \"pds.example.com\"",
            "no listener has the service xrpc",
        ),
        // The missing API key is not an error, and must not hide this one.
        ("[pds]\nzone = \"pds.example.com\"\nadmin_password_file = \"/none\"", "pds.admin_password_file"),
        ("[pds]\nzone = \"pds.example.com\"\nencryption_file = \"/none\"", "pds.encryption_file"),
        ("[pds]\nzone = \"pds.example.com\"", "highwater key create"),
    ] {
        fs::write(&file, settings).expect("written");
        for command in ["check-config", "serve"] {
            let ran = highwater([command, "--config", text(&file), "--data", text(&data)]);
            ran.fails(2, &[words]);
        }
        assert!(!data.exists(), "{settings}: nothing was created");
    }
}

/// Regression: `health` did not report an unserved PDS.
#[test]
fn localhost_accounts_survive_a_wrong_setting_and_a_new_port() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &["--handle", "first"]);
    server.kill();
    let key = folder.path().join("key");
    highwater(["pds", "new-key", text(&key)]).ok();
    server.options = ["--pds-encryption-file", text(&key)].map(str::to_owned).to_vec();
    server.restart();
    let reason = "is not encrypted";
    highwater(["pds", "status", "--url", &base(&server)]).fails(5, &[reason]);
    let health = highwater(["health", &base(&server), "--json"]).json();
    assert!(health["ready"] == true && health["reason"].as_str().is_some_and(|why| why.contains(reason)), "{health}");
    assert!(highwater(["health", &base(&server)]).ok().starts_with("ready; the PDS"));
    server.kill();
    server.options.clear();
    server.port = free_port();
    server.restart();
    assert_eq!(operate(&server, &["account", "show", "first"])["did"], account.did);
    assert_eq!(highwater(["health", &base(&server)]).ok().trim(), "ready");
}

/// Regression: a command run right after `highwater serve &` raced with startup.
#[test]
fn command_waits_for_a_starting_server() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    let command = |url: &str| {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["pds", "account", "create", "--handle", "first", "--url", url]);
        command
    };
    let waiting = command(&base(&server)).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    std::thread::sleep(std::time::Duration::from_millis(300));
    server.restart();
    let done = waiting.wait_with_output().expect("it ends");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(operate(&server, &["account", "list"])["accounts"].as_array().map(Vec::len), Some(1));
    let ran = ProcessOutput::of(&mut command(&format!("http://127.0.0.1:{}", free_port())), b"");
    ran.fails(5, &["nothing was sent", "is the server running?"]);
    assert!(!ran.stderr.contains("outcome is unknown"), "{}", ran.stderr);
    ProcessOutput::of(&mut command(&base(&server).replace("http:", "ftp:")), b"")
        .fails(2, &["must start with http://"]);
    let file = text(&folder.path().join("none")).to_owned();
    let mut without = command(&base(&server));
    ProcessOutput::of(without.env("HIGHWATER_TOKEN_FILE", &file), b"")
        .fails(2, &["HIGHWATER_TOKEN_FILE", &file, "nothing was sent"]);
}

/// Regression: this irreversible action needed no confirmation.
#[test]
fn decommission_needs_the_account_name_typed() {
    let folder = folder();
    let server = Server::start(folder.path());
    create(&server, &["--handle", "first"]);
    let run = |input: &[u8]| {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["pds", "account", "decommission", "first", "--url", &base(&server)]);
        ProcessOutput::of(&mut command, input)
    };
    run(b"").fails(1, &["first.localhost", "nothing was changed"]);
    assert_eq!(operate(&server, &["account", "show", "first"])["state"], "active");
    run(b"first.localhost\n").ok();
    assert_eq!(operate(&server, &["account", "show", "first"])["state"], "decommissioned");
}

#[test]
fn health_behind_a_proxy_reports_the_missing_zone() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    let key = highwater(["key", "create", "--data", text(&server.data), "--scopes", "admin"]).ok().trim().to_owned();
    server.options = ["--behind-proxy", "127.0.0.1"].map(str::to_owned).to_vec();
    server.restart();
    let printed = highwater(["health", &base(&server)]).ok().to_owned();
    assert!(printed.contains("Set pds.zone") && !printed.contains("loopback"), "{printed}");
    let mut status = program(env!("CARGO_BIN_EXE_highwater"));
    ProcessOutput::of(status.env("HIGHWATER_TOKEN", key).args(["status", "--url", &base(&server)]), b"").ok();
}

#[test]
fn admin_password_follows_its_file() {
    let folder = folder();
    let (file, mut server) = (folder.path().join("password"), Server::new(folder.path()));
    fs::write(&file, "old").expect("written");
    server.options = vec!["--pds-admin-password-file".to_owned(), text(&file).to_owned()];
    server.restart();
    let url = format!("{}/xrpc/com.atproto.admin.getAccountInfo?did={}", base(&server), create(&server, &[]).did);
    let works = |basic: &str| ureq::get(&url).header("authorization", format!("Basic {basic}")).call().is_ok();
    let (old, new) = ("YWRtaW46b2xk", "YWRtaW46bmV3");

    fs::write(&file, "").expect("written");
    wait_for("the warning", || server.log().contains("password stays unchanged").then_some(()));
    assert!(works(old));
    fs::write(&file, "new").expect("written");
    wait_for("the old password to fail", || (!works(old)).then_some(()));
    assert!(works(new));
}
