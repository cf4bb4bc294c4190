//! What starts, uploads and restores cost: requests, bytes moved and bytes read.

use super::*;
use crate::capture::site::write_unclosed;
use serde_json::Value;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

const MB: u64 = 1_000_000;

/// Uploads an existing, incompressible `app.db` with row 1, and ends in order.
fn upload(machine: &Machine, bytes: u64) {
    let sql = format!("{CREATE}; CREATE TABLE blobs AS SELECT randomblob({bytes}); PRAGMA journal_mode=WAL");
    stock_write(&machine.path("app.db"), &sql);
    machine.sql("app.db", ROWS).ok();
}

/// The line of each request that `work` makes, and its bytes up and down.
fn requests(bucket: &StrictBucket, work: impl FnOnce()) -> Vec<(String, u64, u64)> {
    bucket.control(json!({ "requests": [] }));
    work();
    serde_json::from_value(bucket.control(json!({}))["requests"].take()).expect("a list")
}

/// Asserts that the first `size` requests with different matches of the pattern are in flight together.
#[track_caller]
fn assert_together(bucket: &StrictBucket, pattern: &str, size: usize, work: impl FnOnce()) {
    bucket.control(json!({ "group_pattern": pattern, "group_size": size, "group": [] }));
    work();
    let group = bucket.control(json!({}))["group"].take();
    assert_eq!(group.as_array().map(Vec::len), Some(size), "{group}");
}

fn state(machine: &Machine) -> Value {
    serde_json::from_slice(&fs::read(machine.path("app.db-capture/state.json")).expect("a state")).expect("JSON")
}

/// The bytes that a process has read from files.
fn bytes_read(running: &Running) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", running.process.id())).expect("Linux counts them");
    counters.split_whitespace().nth(1).and_then(|rchar| rchar.parse().ok()).expect("a number")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn clean_restart_reads_only_the_source_and_others_compare_once() {
    const BYTES: u64 = 12 * MB;
    let machine = Machine::with_directory();
    upload(&machine, BYTES);
    let start = |row, passes| {
        let gated = machine.gated("app.db");
        // In memory, the `-wal` of a short connection can be missed, which costs a comparison.
        write_unclosed(&machine.path("app.db"), &insert(row));
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        let read = bytes_read(&gated.capture);
        assert_eq!(read / BYTES, passes, "row {row}: {read} bytes");
        gated.capture
    };
    start(2, 1).stop();
    start(3, 1).stop();
    stock_write(&machine.path("app.db"), &insert(4));
    // One pass over both files, and the check of the structure of one that has changed.
    start(5, 3).stop();
    fs::remove_file(machine.path("app.db")).unwrap();
    // The mirror is verified and copied, and the copy is not compared.
    start(6, 2).stop();
    fs::remove_file(machine.path("app.db")).unwrap();
    fs::remove_dir_all(machine.path("app.db-capture")).unwrap();
    // The stream is read and the mirror is verified. The file is written beside it.
    start(7, 2).stop();
    assert_integrity(&machine.path("app.db"));
    assert_eq!(machine.restored(&[]), rows(7));
}

/// Zeroes a page of the blob, and keeps the modification time.
fn damage(path: &Path) {
    let file = fs::File::options().write(true).open(path).expect("it opens");
    let modified = file.metadata().and_then(|file| file.modified()).expect("a time");
    file.write_all_at(&[0; 4096], 100 * 4096).and_then(|()| file.set_modified(modified)).expect("it can be written");
}

/// A fault of the disk changes no time. No program can keep the change time, so the recorded one follows instead.
fn damage_silently(machine: &Machine, name: &str, role: &str) {
    damage(&machine.path(name));
    let file = machine.path(name).metadata().expect("it exists");
    let mut state = state(machine);
    state["closed"][role]["changed_at"] = json!({ "secs": file.ctime(), "nanos": file.ctime_nsec() });
    fs::write(machine.path("app.db-capture/state.json"), state.to_string()).expect("it can be written");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_after_an_orderly_end_never_reaches_the_stream() {
    let machine = Machine::with_directory();
    upload(&machine, 5 * MB);
    damage(&machine.path("app.db"));
    machine.sql("app.db", ROWS).fails(0, &["unverified_file"]);
    damage(&machine.path("app.db-capture/mirror"));
    machine.sql("app.db", ROWS).fails(0, &["rebuilt from the file"]);

    damage_silently(&machine, "app.db", "source");
    machine
        .run(&["protect", "URL", "app.db", "--", SHELL, "app.db", ".dbconfig no_ckpt_on_close on", &insert(99)])
        .fails(1, &["differs from the file that was closed"]);
    // A sidecar's application goes on, and its connection would otherwise vouch for the file.
    let application = rusqlite::Connection::open(machine.path("app.db")).unwrap();
    application.execute_batch(&insert(98)).unwrap();
    machine.sql("app.db", ROWS).fails(5, &["another program has it open"]);
    drop(application);
    machine.sql("app.db", &insert(2)).fails(0, &["unverified_file"]);
    assert_eq!(machine.restored(&[]), rows(2));

    damage_silently(&machine, "app.db-capture/mirror", "mirror");
    machine.sql("app.db", &format!("{}; VACUUM", insert(3))).fails(1, &["private copy"]);
    machine.sql("app.db", ROWS).ok();
    assert_eq!(machine.restored(&[]), rows(3));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restart_reads_beside_its_probe_and_claims_after_it() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", CREATE).ok();
    let restart = || drop(machine.gated("app.db").capture.stop());
    let independent = r"/\.conditions-|/writer/_\d+/log|é/\.protect/root|/app/_\d+/log";
    let all = requests(&bucket, || assert_together(&bucket, independent, 4, restart));
    let probe_end = all.iter().rposition(|(line, ..)| line.contains("/.conditions-")).unwrap();
    assert!(!all.iter().any(|(line, ..)| is_race(line)), "{all:#?}");
    let claim = all.iter().position(|(line, ..)| line.starts_with("PUT") && line.ends_with("/app/root")).unwrap();
    assert!(probe_end < claim, "{all:#?}");
    assert!(!bucket.control(json!({}))["objects"].to_string().contains("/probe-"));
    // The key, the listing, and on a slow machine the mirror's position and the replicator's.
    let root_reads = all[..claim].iter().filter(|(line, ..)| line.ends_with("/app/root")).count();
    assert!(root_reads <= 6, "{all:#?}");
    assert_together(&bucket, "/writer/root|/app/root", 2, restart);
    assert_together(&bucket, r"PUT .*/app/root|/file-access/root|/app/_\d+/log/0{16}$", 3, restart);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_is_listed_beside_the_probe_and_again_after_the_claim() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.run(&["protect", "URL", "data/", "--", SHELL, "data/a.db", CREATE]).ok();
    let restart = || drop(machine.gated("data/").capture.stop());
    let independent = r"/\.conditions-passed|/\.protect/_\d+/log|/a\.db/root";
    let all = requests(&bucket, || assert_together(&bucket, independent, 3, restart));
    let claim = all.iter().position(|(line, ..)| line.starts_with("PUT") && line.contains("/.protect/_")).unwrap();
    assert!(all[claim..].iter().any(|(line, ..)| line.contains("delimiter")), "{all:#?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn large_commit_crosses_the_link_once_and_is_restored_in_parallel() {
    const BYTES: u64 = 18 * MB;
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    let assert_moved_once = |all: Vec<(String, u64, u64)>| {
        let moved: u64 = all.iter().map(|(_, up, down)| up + down).sum();
        assert!((BYTES..BYTES * 11 / 10).contains(&moved), "{moved}: {all:#?}");
    };
    assert_moved_once(requests(&bucket, || {
        upload(&machine, BYTES);
        let gated = machine.gated("app.db");
        for row in 2..=34 {
            machine.confirm(&gated, "app.db", row);
        }
        // So many slots are packed at the end.
        gated.capture.stop();
    }));
    let restore = || assert_eq!(machine.restored(&[]), rows(34));
    // A read of 12 MiB has three full slots, of which the first begins below 4 MiB. This matches the other two.
    assert_moved_once(requests(&bucket, || assert_together(&bucket, "GET [^?]*/log/0{10}[4-9a-f].*", 2, restore)));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn databases_of_one_response_are_uploaded_together() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    fs::create_dir(machine.path("data")).unwrap();
    let files = Vec::from_iter((0..8).map(|number| machine.path(&format!("data/{number}.db"))));
    let connections = Vec::from_iter(files.iter().map(|file| rusqlite::Connection::open(file).unwrap()));
    let commit = |sql: &str| connections.iter().for_each(|connection| connection.execute_batch(sql).unwrap());
    commit(&format!("PRAGMA journal_mode=WAL; {CREATE}"));
    let gated = machine.gated("data/");
    let confirm = || assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    confirm();
    // Left to itself, each database uploads a second after its last upload. The group ends before that, so a slow
    // machine gets several attempts.
    wait_for("eight uploads in flight", || {
        commit(&insert(2));
        confirm();
        bucket.control(
            json!({ "group_pattern": r"PUT .*/\d\.db/_", "group_size": 8, "group": [], "group_timeout_s": 0.3 }),
        );
        commit(&insert(3));
        confirm();
        bucket.control(json!({ "group_pattern": null }))["group"].get(7).map(drop)
    });
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slots_are_sent_together_and_created_in_order_despite_faults() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    machine.sql("app.db", CREATE).ok();
    bucket.control(json!({ "conflict_every": 11, "lose_response_every": 7, "delay_s": 0.02 }));
    // Nothing is sent early while a busy machine makes the link look slow.
    let commits = (2..=20).find(|row| {
        let large = format!("DROP TABLE IF EXISTS blobs; CREATE TABLE blobs AS SELECT randomblob({})", 30 * MB);
        machine.sql("app.db", &format!("{large}; {}", insert(*row))).ok();
        bucket.control(json!({}))["early_slots"] != 0
    });
    assert_eq!(machine.restored(&[]), rows(commits.expect("a slot is sent early")));
    assert_eq!(bucket.control(json!({}))["slots_out_of_turn"], 0);
    assert_eq!(bucket.violations(), json!([]));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_of_a_directory_downloads_each_wanted_database_once() {
    const BYTES: u64 = 6 * MB;
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    fs::create_dir(machine.path("data")).unwrap();
    stock_write(&machine.path("data/small.db"), CREATE);
    stock_write(&machine.path("data/large.db"), &format!("CREATE TABLE blobs AS SELECT randomblob({BYTES})"));
    machine.run(&["protect", "URL", "data/", "--", "true"]).ok();
    for (target, tenths) in [(&["whole/"][..], 10), (&["part/", "--only", "small.db"], 0)] {
        let made = requests(&bucket, || drop(machine.run(&[&["db", "restore", "URL"], target].concat()).ok()));
        assert_eq!(made.iter().map(|(.., down)| down).sum::<u64>() * 10 / BYTES, tenths, "{made:?}");
    }
}

fn is_race(request: &str) -> bool {
    request.starts_with("PUT") && request.contains("/probe-")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn first_start_claims_after_a_race() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    let all = requests(&bucket, || upload(&machine, 1));
    let probe_end = all.iter().rposition(|(line, ..)| is_race(line)).unwrap();
    let first_write = all.iter().position(|(line, ..)| line.starts_with("PUT") && !is_race(line)).unwrap();
    assert!(probe_end < first_write, "{all:#?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn description_reads_only_the_ends_of_a_first_upload() {
    const SLOT_BYTES_MAX: u64 = 4 << 20;
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    upload(&machine, 10 * MB);
    let check = |commit: u64, days: u64, bytes_max| {
        let all = requests(&bucket, || {
            let listed = machine.run(&["db", "list", "URL", "--json"]).json()["databases"][0].take();
            assert_eq!(
                (&listed["last"]["commit"], &listed["retention_ms"]),
                (&json!(commit), &json!(days * 86_400_000))
            );
            assert_eq!(listed["database_bytes"], machine.path("app.db").metadata().unwrap().len());
            assert!(listed["last"]["time_ms"].is_u64(), "{listed}");
        });
        assert!(all.iter().map(|(.., down)| down).sum::<u64>() < bytes_max, "{all:#?}");
    };
    check(1, 1, SLOT_BYTES_MAX + MB);
    machine.run(&["protect", "--retention", "3d", "URL", "app.db", "--", "true"]).ok();
    check(1, 3, SLOT_BYTES_MAX + MB);
    machine.sql("app.db", &insert(2)).ok();
    check(2, 3, MB);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn description_does_not_skip_a_lost_or_corrupt_commit() {
    for (bytes, is_lost) in [(1, false), (1, true), (6 * MB, true)] {
        let machine = Machine::with_directory();
        upload(&machine, bytes);
        if bytes < MB {
            machine.sql("app.db", &insert(2)).ok();
        }
        let url = machine.run(&["db", "status", "URL", "--json"]).json()["url"].take();
        let folders = fs::read_dir(url.as_str().unwrap().trim_start_matches("file://")).unwrap();
        let log = folders.map(|entry| entry.unwrap().path().join("log")).find(|log| log.exists()).unwrap();
        let mut slots = Vec::from_iter(fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()));
        slots.sort();
        let middle = &slots[slots.len() - 2];
        if is_lost {
            fs::remove_file(middle).unwrap();
        } else {
            fs::write(middle, vec![1; fs::read(middle).unwrap().len()]).unwrap();
        }
        machine.run(&["db", "status", "URL"]).fails(1, &["cannot read"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn failed_probe_of_a_stream_below_ends_an_earlier_pass() {
    let bucket = StrictBucket::start();
    let machine = Machine::with_bucket(&bucket);
    let has_record = || bucket.control(json!({}))["objects"].to_string().contains(".conditions-passed");
    machine.run(&["protect", "URL", "data/", "--", SHELL, "data/a.db", CREATE]).ok();
    assert!(has_record());
    bucket.control(json!({ "conditions": "ignored" }));
    let url = machine.run(&["db", "status", "data/a.db", "--json"]).json()["url"].take();
    machine.run(&["protect", url.as_str().unwrap(), "other.db", "--", "true"]).fails(2, &["cannot hold a database"]);
    assert!(!has_record());
}
