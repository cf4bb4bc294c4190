//! Each provider's dialect of the strict bucket, and the spellings of URLs.

use super::*;
use crate::fixture::{Server, free_port, script};

fn conforms(dialect: &str, scheme: &str, key: &'static str) {
    let bucket = StrictBucket::with_dialect(dialect);
    let url = format!("{scheme}://bucket/a b+é/app");
    let machine =
        Machine { url, environment: bucket.environment(&[("AWS_ACCESS_KEY_ID", key)]), ..Machine::with_directory() };
    bucket.control(json!({ "key": key, "conditions": "ignored" }));
    machine.sql("app.db", CREATE).fails(2, &["cannot hold a database"]);

    bucket.control(json!({ "conditions": "enforced" }));
    let mut test = program("/usr/bin/python3");
    test.arg(script("bucket_conformance.py")).args([env!("CARGO_BIN_EXE_highwater"), &machine.url]);
    // A port that the kernel has assigned may go to another test before the gate listens on it.
    test.args([free_port(), free_port()].map(|port| port.to_string()));
    ProcessOutput::of(test.envs(machine.environment.clone()), b"").ok();
    assert_eq!(bucket.control(json!({}))["objects"], json!(ROOTS));
    assert_eq!(bucket.violations(), json!([]));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_amazon() {
    conforms("amazon", "s3", "first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_r2() {
    conforms("r2", "s3", "first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_ceph_and_spaces() {
    conforms("ceph", "s3", "first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_tigris() {
    conforms("tigris", "s3", "tid_first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_google() {
    conforms("google", "gs", "first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_works_in_the_dialect_of_azure() {
    conforms("azure", "az", "first");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn server_is_backed_up_to_google_and_azure() {
    let folder = folder();
    let server = Server::start(folder.path());
    for (dialect, url) in [("google", "gs://bucket/backup"), ("azure", "az://bucket/backup")] {
        let bucket = StrictBucket::with_dialect(dialect);
        let machine = Machine::with_bucket(&bucket);
        machine.run(&["backup", &crate::pds::base(&server), url, "--offsite-unencrypted"]).ok();
        machine.run(&["restore", url, "--data", "restored"]).ok();
        assert_eq!(bucket.violations(), json!([]));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_spelling_of_a_url_prints_or_sends_its_secret() {
    let bucket = StrictBucket::start();
    let mut machine = Machine::with_bucket(&bucket);
    machine.environment.push(("HIGHWATER_URL", bucket.endpoint));
    for url in [
        "s3://key:a/SECRET@bucket/app",
        "s3:/key:SECRET@bucket/app",
        "S3://key:SECRET@bucket/app",
        "s3://bucket/app?secret-access-key=SECRET",
        "http://key:SECRET@127.0.0.1:1/v1/stream/app",
        &format!("{}/SECRET@127.0.0.1:1/v1/stream/app", bucket.endpoint),
    ] {
        url.clone_into(&mut machine.url);
        for command in [
            "protect URL app.db -- true",
            "protect URL data/ -- true",
            "protect app.db URL",
            "db restore URL copy.db",
            "db list URL",
            "db delete URL --yes",
            "stream read URL",
            "health URL",
            "URL",
        ] {
            let output = machine.run(&Vec::from_iter(command.split(' ')));
            let printed = format!("{}{}", String::from_utf8_lossy(&output.stdout), output.stderr);
            assert!(output.status != 0 && !printed.contains("SECRET"), "{command}, {url}: {printed}");
        }
    }
    assert_eq!(bucket.violations(), json!([]));
    machine
        .run(&["protect", "abs://shop@bucket/app", "app.db"])
        .fails(2, &["az://bucket/app with AZURE_STORAGE_ACCOUNT=shop"]);
}
