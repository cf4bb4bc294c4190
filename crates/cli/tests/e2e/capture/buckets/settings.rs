//! A refusal is followed or named, and no wait is silent.

use super::*;

fn machine_with(bucket: &StrictBucket, variables: &[(&'static str, &'static str)]) -> Machine {
    Machine { environment: bucket.environment(variables), ..Machine::with_bucket(bucket) }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn region_is_followed() {
    let bucket = StrictBucket::start();
    let machine = machine_with(&bucket, &[("AWS_REGION", "us-west-1")]);
    machine.sql("app.db", CREATE).ok();
    let gated = machine.gated("app.db");
    bucket.control(json!({ "region": "us-west-1" }));
    machine.confirm(&gated, "app.db", 2);
    assert_eq!(machine.restored(&[]), rows(2));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rejected_credentials_of_a_role_are_fetched_again() {
    let bucket = StrictBucket::start();
    bucket.control(json!({ "token": "token" }));
    let machine = machine_with(
        &bucket,
        &[
            ("AWS_ACCESS_KEY_ID", ""),
            ("AWS_SECRET_ACCESS_KEY", ""),
            ("HOME", "."),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{}/role", bucket.endpoint).leak()),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
        ],
    );
    fs::write(machine.path("token"), "token").unwrap();
    machine.sql("app.db", CREATE).ok();
    let gated = machine.gated("app.db");
    bucket.control(json!({ "key": "second" }));
    machine.confirm(&gated, "app.db", 2);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn virtual_host_is_the_buckets_own_or_an_alias() {
    for (endpoint, host) in [
        ("http://s3.example", "bucket.s3.example"),
        ("http://bucket.s3.example", "bucket.s3.example"),
        ("http://alias.example", "alias.example"),
    ] {
        let bucket = StrictBucket::start();
        bucket.control(json!({ "host": host }));
        let variables = [
            ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
            ("AWS_ENDPOINT_URL_S3", endpoint),
            ("AWS_PROXY_URL", bucket.endpoint),
        ];
        let machine = machine_with(&bucket, &variables);
        machine.sql("app.db", CREATE).ok();
        assert_eq!(machine.restored(&[]), rows(1));
        assert_eq!(bucket.violations(), json!([]));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_provider_rejects_a_damaged_upload() {
    for (dialect, scheme) in [("amazon", "s3"), ("google", "gs"), ("azure", "az")] {
        let bucket = StrictBucket::with_dialect(dialect);
        let machine = Machine { url: format!("{scheme}://bucket/app"), ..Machine::with_bucket(&bucket) };
        machine.sql("app.db", CREATE).ok();
        let gated = machine.gated("app.db");
        bucket.control(json!({ "damaged": 1 }));
        machine.confirm(&gated, "app.db", 2);
        drop(gated);
        assert!(bucket.violations().to_string().contains("BadDigest"), "{dialect}");
        assert_eq!(machine.restored(&[]), rows(2));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commits_and_files_fit_the_default_limit_of_a_proxy() {
    let bucket = StrictBucket::start();
    bucket.control(json!({ "body_bytes_max": 1 << 20 }));
    let machine = Machine::with_bucket(&bucket);
    let sql = |sql| {
        machine
            .run(&["protect", "--files", "URL", "data/", "--", SHELL, "-cmd", ".timeout 10000", "data/a.db", sql])
            .ok()
    };
    // Each run has to find the limit by itself.
    sql("CREATE TABLE blobs AS SELECT randomblob(6000000) AS bytes");
    sql("SELECT writefile('data/upload', bytes) FROM blobs");
    let upload = fs::read(machine.path("data/upload")).unwrap();
    fs::remove_dir_all(machine.path("data")).unwrap();
    assert_eq!(sql("SELECT bytes = readfile('data/upload') FROM blobs"), "1\n");
    assert!(fs::read(machine.path("data/upload")).unwrap() == upload);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_says_what_it_waits_for() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    let _first = machine.gated("app.db");
    let start = |path| Running::spawn(&mut machine.command(&["protect", "URL", path]));
    start("app.db").wait_for("waiting for another process");
    bucket.control(json!({ "token": "required" }));
    for path in ["new.db", "new/"] {
        start(path).wait_for("check AWS_SESSION_TOKEN");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hung_bucket_ends_protection_and_delays_a_start_only_once() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.run(&["protect", "--files", "URL", "data/", "--", SHELL, "data/a.db", CREATE]).ok();
    let idle = machine.gated("data/");
    fs::create_dir(machine.path("files")).unwrap();
    fs::write(machine.path("files/upload"), "upload").unwrap();
    let _without_database =
        Running::ready(&mut machine.command(&["protect", "--files", "s3://bucket/files", "files/"]));
    let status = || ["data", "files"].map(|path| machine.run(&["db", "status", "--check", path]).status);
    wait_for("protection", || (status() == [0, 0]).then_some(()));
    bucket.control(json!({ "delay_s": 1_000 }));
    wait_for("the verdict", || (status() == [5, 5]).then_some(()));
    drop(idle);
    let start = ["protect", "--gate-max-wait=1s", "URL", "data/"];
    let log = Gated::of(|gate| Running::ready(machine.command(&start).args(gate))).capture.log();
    assert!(log.contains("the start is waiting") && log.contains("its stream: the bucket does not respond"), "{log}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn older_disk_catches_up_although_the_first_request_has_hung() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("old.db", CREATE).ok();
    machine.sql("new.db", &insert(2)).ok();
    bucket.control(json!({ "delay_s": 1_000 }));
    let mut start = Running::spawn(&mut machine.command(&["protect", "URL", "old.db"]));
    start.wait_for("is unavailable for now");
    bucket.control(json!({ "delay_s": 0 }));
    start.wait_for("capturing");
    assert_eq!(stock(&machine.path("old.db"), ROWS).trim(), rows(2));
}
