//! A takeover or a restore changes the owner.

use super::{
    assert_restores_beside, deploy, restore, staging_for, wait_until_shared, with_complete_copy, with_older_copy,
};
use crate::fixture::{folder, highwater, text};
use crate::lab::Lab;
use crate::offsite::{Bucket, append_and_wait, status};
use crate::pds::base;
use std::fs;
use std::time::SystemTime;

/// A restore to `time` returns `expected`, and names the point that has `other`, in text and in JSON.
fn assert_restores_at(bucket: &Bucket, time: SystemTime, [expected, other]: [&str; 2]) {
    let restore_with = |name: &str, flags: &[&str]| {
        let file = bucket.folder.with_file_name(name);
        let output = bucket.run(&["restore", "--stream", "notes/one", "--to", text(&file)], flags);
        (output, fs::read_to_string(file).unwrap_or_default())
    };
    let (output, notes) = restore_with("earlier", &["--at", &humantime::format_rfc3339_millis(time).to_string()]);
    let warning = output.stderr.clone();
    assert_eq!(notes, expected, "{warning}");
    let printed = output.json();
    let point = printed["other_writers"][0].as_str().expect("another writer");
    assert!(warning.contains("also backed up here before --at") && warning.contains(point), "{warning}");
    assert_eq!(restore_with("other", &["--point", point]).1, other);
}

/// Regression: `--at` silently returned the data that had been rolled back.
#[test]
fn takeover_covers_the_time_before_a_deploy() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [_replaced, mut server] = with_older_copy(&bucket);
    server.restart();
    append_and_wait(&base(&server), "new");
    let time = SystemTime::now();
    server.terminate();
    deploy(&mut server);
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    assert_restores_at(&bucket, time, ["old new", "old real"]);
}

/// Regression: `--at` silently returned the last point before the outage.
#[test]
fn takeover_covers_a_restore_only_if_its_server_ran() {
    for (is_down, notes) in [(true, ["old new", "old "]), (false, ["old ", "old new"])] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut original = bucket.server(folder.path(), "100ms");
        append_and_wait(&base(&original), "old ");
        if is_down {
            original.kill();
        }
        let mut restored = staging_for(&original, &bucket);
        bucket.run(&["restore", "--data", text(&restored.data)], &[]).ok();
        restored.restart();
        append_and_wait(&base(&restored), "new");
        let time = SystemTime::now();
        restored.terminate();
        if is_down {
            original.restart();
        }
        highwater(["backup", "take-over", "--url", &base(&original)]).ok();
        assert_restores_at(&bucket, time, notes);
    }
}

#[test]
fn takeover_outlasts_the_deploys_of_both_servers() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    production.restart();
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    append_and_wait(&base(&staging), " too");
    // The copy has every write of the idle owner, and its restart is no move.
    staging.terminate();
    staging.restart();
    append_and_wait(&base(&staging), " again");
    let mut expected = "old ".to_owned();
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, expected);
    assert!(!output.stderr.contains("the line of writes changed"), "{}", output.stderr);
    for _ in 0..2 {
        production.terminate();
        staging.terminate();
        deploy(&mut staging);
        append_and_wait(&base(&staging), " and again");
        assert_eq!(restore(&bucket).1, expected);
        deploy(&mut production);
        append_and_wait(&base(&production), "real");
        expected += "real";
        assert_eq!(restore(&bucket).1, expected);
    }
}

/// Regression: the takeover reported success, and a restore went on returning the test's data.
#[test]
fn takeover_ends_a_test_restore() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut production = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&production), "old ");
    let mut staging = staging_for(&production, &bucket);
    bucket.run(&["restore", "--data", text(&staging.data)], &[]).ok();
    append_and_wait(&base(&production), "real");
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();

    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    let (output, notes) = restore(&bucket);
    assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old real", false), "{}", output.stderr);
    wait_until_shared(&production, false);

    // The test server comes back, and does not win by writing last.
    production.terminate();
    staging.restart();
    append_and_wait(&base(&staging), " again");
    wait_until_shared(&staging, true);
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, "old real");
    output.fails(0, &["another server also backs up here"]);
    deploy(&mut production);
    append_and_wait(&base(&production), " too");
    wait_until_shared(&production, true);
    assert_eq!(restore(&bucket).1, "old real too");
}

/// Regression: the restore asked for a point for good, because the retired server had run once more.
#[test]
fn restore_follows_a_restored_server_after_its_restart() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut retired = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&retired), "old ");
    let mut restored = staging_for(&retired, &bucket);
    bucket.run(&["restore", "--data", text(&restored.data)], &[]).ok();
    restored.restart();
    append_and_wait(&base(&restored), "real");
    append_and_wait(&base(&retired), "stale");
    restore(&bucket).0.fails(2, &["--point"]);

    retired.terminate();
    restored.terminate();
    restored.restart();
    append_and_wait(&base(&restored), " too");
    assert_restores_beside(&bucket, "old real too", "old stale");
    wait_until_shared(&restored, true);

    // The same holds if the retired server has recorded a move.
    restored.terminate();
    deploy(&mut retired);
    append_and_wait(&base(&retired), " again");
    retired.terminate();
    restored.restart();
    append_and_wait(&base(&restored), "!");
    assert_restores_beside(&bucket, "old real too!", "old stale again");
}

/// Only the operator can tell this copy from a moved server whose retired machine has run once more.
#[test]
fn restarted_complete_copy_is_reported_by_both_until_a_takeover() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    production.restart();
    append_and_wait(&base(&production), "real");
    staging.restart();
    append_and_wait(&base(&staging), " again");
    assert_restores_beside(&bucket, "old test again", "old real");
    wait_until_shared(&production, true);
    wait_until_shared(&staging, true);

    staging.terminate();
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    staging.restart();
    append_and_wait(&base(&staging), "!");
    assert_restores_beside(&bucket, "old real", "old test again!");
}

/// Regression: the command failed, although the next uploader might complete the takeover.
#[test]
fn takeover_waits_for_an_election_and_goes_on_without_a_lost_spool() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &[&bucket.flags("200ms")[..], &["--pds-enabled", "false"]].concat());
    // Each node has the only replica of one.
    for spool in ["a", "b", "c"] {
        lab.run(1, &["spool", "create", spool, "--replicas", "1", "--sync", "0"]).ok();
        lab.run(1, &["queue", "create", spool, "--spool", spool]).ok();
    }
    append_and_wait(lab.url(1), "real");
    let uploader = status(lab.url(1))["offsite"]["node"].as_u64().expect("a node");
    lab.act("kill", uploader);
    lab.run(uploader % 3 + 1, &["backup", "take-over"]).ok();
    let names = fs::read_dir(bucket.folder.join("points")).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().contains("-takeover-")).count(), 1);
    assert_eq!(
        bucket.run(&["backup", "list"], &[]).json()["points"].as_array().unwrap().last().unwrap()["kind"],
        "partial"
    );
}
