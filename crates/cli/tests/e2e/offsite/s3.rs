//! Backups and offloaded files in the strict bucket.

use super::{append_and_wait, notes};
use crate::fixture::{ProcessOutput, Server, folder, highwater, highwater_with, program, text};
use crate::pds::base;
use crate::strict_bucket::StrictBucket;
use serde_json::json;
use std::fs;

/// It has characters that a path and a query must encode.
const URL: &str = "s3://bucket/a b+c=d&é";

fn run(arguments: &[&str], environment: &[(&str, &str)]) -> ProcessOutput {
    ProcessOutput::of(program(env!("CARGO_BIN_EXE_highwater")).args(arguments).envs(environment.iter().copied()), b"")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_strict_provider_is_backed_up_to_and_restored_from() {
    let bucket = StrictBucket::start();
    bucket.control(json!({"read_only": true}));
    let folder = folder();
    let credentials: &str = folder.path().join("credentials").display().to_string().leak();
    let rotate = |key| {
        fs::write(credentials, format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = secret\n"))
            .unwrap();
        bucket.control(json!({ "key": key }));
    };
    rotate("first");
    let mut server = Server::new(folder.path());
    server.options = ["--offsite", URL, "--offsite-unencrypted", "--offsite-interval=100ms"].map(str::to_owned).into();
    server.environment = bucket.environment(&[
        ("AWS_ACCESS_KEY_ID", "of-another-provider"),
        ("HIGHWATER_OFFSITE_AWS_ENDPOINT_URL", bucket.endpoint),
        ("HIGHWATER_OFFSITE_AWS_SHARED_CREDENTIALS_FILE", credentials),
        // As in an image without certificates.
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", ""),
    ]);
    let mut refused = Server::command(&server.data, 0);
    ProcessOutput::of(refused.args(&server.options).envs(server.environment.clone()), b"").fails(5, &["AccessDenied"]);
    let mut check = program(env!("CARGO_BIN_EXE_highwater"));
    check.args(["check-config", "--listen", "127.0.0.1:0", "--data"]).arg(&server.data).args(&server.options);
    let checked = ProcessOutput::of(check.envs(server.environment.clone()), b"");
    checked.ok();
    assert!(checked.stderr.contains("AccessDenied"), "{}", checked.stderr);
    assert!(!server.data.exists());

    bucket.control(json!({"read_only": false}));
    server.restart();
    assert!(!bucket.control(json!({}))["objects"].to_string().contains("offsite-probe"));
    rotate("second");
    for part in ["o", "n", "e"] {
        append_and_wait(&base(&server), part);
    }
    server.kill();
    fs::remove_dir_all(&server.data).unwrap();
    bucket.control(json!({"throttled": 12}));
    run(&["restore", URL, "--data", text(&server.data)], &server.environment).ok();
    server.restart();
    assert_eq!(notes(&server), "one");
    assert_eq!(bucket.violations(), json!([]));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_header_that_a_setting_adds_is_signed() {
    let bucket = StrictBucket::start();
    let folder = folder();
    let server = Server::start(folder.path());
    let back_up =
        |setting| run(&["backup", &base(&server), URL, "--offsite-unencrypted"], &bucket.environment(&[setting]));
    for setting in [
        ("AWS_CHECKSUM_ALGORITHM", "sha256"),
        ("AWS_UNSIGNED_PAYLOAD", "true"),
        ("AWS_REQUEST_PAYER", "true"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "AES256"),
        ("AWS_DEFAULT_CONTENT_TYPE", "application/octet-stream"),
    ] {
        back_up(setting).ok();
    }
    bucket.control(json!({"token": "temporary"}));
    back_up(("AWS_SESSION_TOKEN", "temporary")).ok();
    assert_eq!(bucket.violations(), json!([]));
    bucket.control(json!({"token": null}));
    back_up(("AWS_SECRET_ACCESS_KEY", "wrong")).fails(5, &["SignatureDoesNotMatch"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn files_are_offloaded_to_a_strict_provider_and_read_back() {
    let bucket = StrictBucket::start();
    let folder = folder();
    let mut server = Server::start(folder.path());
    let bytes = Vec::from_iter((0..17 << 20).map(|at| (at % 251) as u8));
    highwater(["stream", "create", &server.url("logs/large")]).ok();
    highwater_with(["stream", "append", &server.url("logs/large")], &bytes).ok();
    // An off-site backup has smaller data files than a server, so a restore from it has one to offload.
    let backup = super::Bucket::new(folder.path());
    server.terminate();
    server.options = backup.flags("1h").map(str::to_owned).into();
    server.restart();
    server.terminate();
    fs::remove_dir_all(&server.data).unwrap();
    let flags = ["--object-store", URL, "--object-store-local-bytes=0"];
    server.environment = bucket.environment(&[]);
    let restore = ["restore", &backup.url, "--offsite-key-file", text(&backup.key), "--data", text(&server.data)];
    run(&[&restore[..], &flags].concat(), &server.environment).ok();
    assert!(bucket.control(json!({}))["objects"].to_string().contains("/data-"));
    server.options = flags.map(str::to_owned).into();
    server.restart();
    assert!(highwater(["stream", "read", &server.url("logs/large")]).stdout == bytes);
    assert_eq!(bucket.violations(), json!([]));
}
