//! A bucket's bad moments, and what must level off.

use super::*;
use std::process::Stdio;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// Waits for another writer's lock.
fn write_in_turn(file: &Path, sql: &str) {
    ProcessOutput::of(program(SHELL).args(["-bail", "-cmd", ".timeout 30000", text(file), sql]), b"").ok();
}

fn keys(bucket: &StrictBucket, folder: &str) -> Vec<String> {
    let all: Vec<String> = serde_json::from_value(bucket.control(json!({}))["objects"].take()).expect("a list");
    all.into_iter().filter(|key| key.contains(folder) && !key.contains("/file-access/")).collect()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn gate_outlasts_refusals_and_dead_connections() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    bucket.control(json!({ "refused": 1 }));
    machine.sql("app.db", CREATE).ok();
    let gated = machine.gated("app.db");
    // A server's pause after each refusal, or a timeout for each connection, would outlast the gate's patience.
    for (row, trouble) in [(2, json!({ "refused": 6 })), (3, json!({ "network": 1 }))] {
        bucket.control(trouble);
        machine.confirm(&gated, "app.db", row);
    }
    let state = bucket.control(json!({}));
    assert!(state["refused"] == 0 && state["silenced"] != 0, "{state}");
    assert_eq!(machine.restored(&[]), rows(3));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writer_that_cannot_delete_warns_and_protects() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    bucket.control(json!({ "denies_deletes": true }));
    let output = machine.sql("app.db", CREATE);
    assert!(output.status == 0 && output.stderr.contains("cannot delete objects"), "{}", output.stderr);
    assert_eq!(machine.restored(&[]), rows(1));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_kind_of_lost_object_is_repaired_while_the_program_commits() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", &format!("{CREATE}; CREATE TABLE ticks (n)")).ok();
    for (row, folder) in (2..).zip(["/log/", "/chunk/", "/snap/"]) {
        let before = keys(&bucket, "/snap/");
        bucket.control(json!({ "lose": keys(&bucket, folder).pop().unwrap(), "delay_s": 0.01 }));
        let gated = machine.gated("app.db");
        std::thread::scope(|scope| {
            let (_running, stopped) = channel::<()>();
            let file = machine.path("app.db");
            scope.spawn(move || {
                while stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                    write_in_turn(&file, "INSERT INTO ticks VALUES (1)");
                }
            });
            wait_for("a snapshot", || keys(&bucket, "/snap/").into_iter().find(|key| !before.contains(key)));
            write_in_turn(&machine.path("app.db"), &insert(row));
            assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        });
        wait_for("the old snapshot to go", || (keys(&bucket, "/snap/").len() == 1).then_some(()));
        drop(gated);
        assert_eq!(machine.restored(&[]), rows(row), "{folder}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_claim_after_the_last_commit_is_repaired_without_a_write() {
    let machine = Machine::with_directory();
    for sql in [CREATE, ROWS, ROWS, ROWS] {
        machine.sql("app.db", sql).ok();
    }
    fs::remove_file(machine.objects("log").iter().nth_back(1).unwrap()).unwrap();
    assert_eq!(line(&respond(&machine.gated("app.db"))).unwrap(), "saved\n");
    assert_eq!(machine.restored(&[]), rows(1));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn short_runs_pack_their_objects_and_repair_a_lost_pack() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    for _ in 0..40 {
        machine.sql("app.db", ROWS).ok();
    }
    let is_ours = |file: &&PathBuf| !text(file).contains("/.protect/");
    assert!(machine.objects("log").iter().filter(is_ours).count() <= 32);
    fs::remove_file(machine.objects("pack").iter().find(is_ours).unwrap()).unwrap();
    machine.sql("app.db", &insert(2)).ok();
    assert_eq!(machine.restored(&[]), rows(2));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn corrupt_first_object_does_not_keep_its_owner_from_repairing_it() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    let first = machine.objects("log").into_iter().find(|file| !text(file).contains("/.protect/")).unwrap();
    fs::write(&first, vec![0; fs::read(&first).unwrap().len()]).unwrap();
    machine.confirm(&machine.gated("app.db"), "app.db", 2);
    assert_eq!(machine.restored(&[]), rows(2));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn parallel_uploads_on_a_slow_link_are_not_repeated() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", "CREATE TABLE blobs AS SELECT randomblob(1500000)").ok();
    // The last chunk waits for 20 s, which is longer than one upload alone may take.
    bucket.control(json!({ "bytes_per_second": 75_000 }));
    machine.run(&["db", "snapshot", "app.db"]).ok();
    let uploads = bucket.control(json!({}))["uploads"].to_string().matches("/chunk/").count();
    assert!(uploads > 4 && uploads == keys(&bucket, "/chunk/").len(), "{uploads}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn object_that_is_lost_just_before_a_stop_is_repaired() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    let gated = machine.gated("app.db");
    machine.confirm(&gated, "app.db", 2);
    // The checks that follow a start must not be the ones that find it.
    std::thread::sleep(Duration::from_secs(4));
    machine.confirm(&gated, "app.db", 3);
    fs::remove_file(machine.objects("log").iter().nth_back(1).unwrap()).unwrap();
    gated.capture.stop();
    assert_eq!(machine.restored(&[]), rows(3));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_starts_after_the_loss_of_the_root_of_its_starts() {
    let machine = Machine::with_directory();
    let sql =
        |sql| machine.run(&["protect", "URL", "data/", "--", SHELL, "-cmd", ".timeout 10000", "data/a.db", sql]).ok();
    sql(CREATE);
    let root = machine.path("replica/app/.protect/root");
    fs::remove_file(&root).unwrap();
    fs::remove_dir_all(machine.path("data")).unwrap();
    assert_eq!(sql(ROWS).trim(), "1");
    assert!(root.exists());
}

/// A new machine whose disk had room only for the mirror claimed the stream and then failed, so that none was serving.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machine_that_cannot_write_the_file_fences_no_other() {
    let machine = Machine::with_directory();
    machine.sql("app.db", CREATE).ok();
    let running = machine.gated("app.db");
    fs::write(machine.path("empty.db"), "").unwrap();
    for (file, row) in [("missing.db", 2), ("empty.db", 3)] {
        fs::create_dir_all(machine.path(&format!("{file}-capture/source.new"))).unwrap();
        machine.sql(file, ROWS).fails(1, &["Is a directory"]);
        machine.confirm(&running, "app.db", row);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn move_names_a_refusal_and_goes_on_after_it() {
    let bucket = StrictBucket::start();
    let mut machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", CREATE).ok();
    bucket.control(json!({ "denied_part": "moved/_" }));
    let mut moving =
        Running::spawn(machine.command(&["db", "move", "URL", "s3://bucket/moved", "--yes"]).stdout(Stdio::null()));
    moving.wait_for("AccessDenied");
    bucket.control(json!({ "denied_part": null }));
    moving.ends(0, "still waiting");
    machine.url = "s3://bucket/moved".to_owned();
    assert_eq!(machine.restored(&[]), rows(1));
}
