//! The backup was begun by a release without ownership records.

use super::{
    assert_restores_beside, change_host_name, deploy, restore, staging_for, wait_until_shared, with_complete_copy,
    with_older_copy,
};
use crate::fixture::{Server, copy_folder, folder, highwater, text};
use crate::offsite::{Bucket, append_and_wait};
use crate::pds::base;
use std::fs;
use std::path::{Path, PathBuf};

/// Regression: the snapshot passed for an original that returns, and a restore returned its data.
#[test]
fn snapshot_from_before_a_deploy_is_a_second_writer() {
    // The first of the two deploys, or the second, may also be the upgrade from a release without records.
    for unrecorded_hosts in 0..=2 {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut production = bucket.server(folder.path(), "100ms");
        append_and_wait(&base(&production), "old ");
        production.terminate();
        let mut staging = staging_for(&production, &bucket);
        copy_folder(&production.data, &staging.data);
        let mut markers = Vec::new();
        for (host, note) in [(1, "real"), (2, " too")] {
            if host <= unrecorded_hosts {
                markers.push(remove_record(&bucket));
            }
            if host == unrecorded_hosts {
                for marker in &markers {
                    write_marker(marker);
                }
            }
            deploy(&mut production);
            append_and_wait(&base(&production), note);
            production.terminate();
        }
        deploy(&mut staging);
        append_and_wait(&base(&staging), "test");
        assert_restores_beside(&bucket, "old real too", "old test");
        wait_until_shared(&staging, true);

        staging.terminate();
        production.restart();
        wait_until_shared(&production, true);
        deploy(&mut staging);
        append_and_wait(&base(&staging), " again");
        assert_restores_beside(&bucket, "old real too", "old test again");
    }
}

/// Deletes what a release without records does not write, and returns the marker with which it notes the newest run's host.
fn remove_record(bucket: &Bucket) -> PathBuf {
    let points = bucket.folder.join("points");
    let entries = fs::read_dir(&points).expect("listed");
    let names = Vec::from_iter(entries.map(|entry| entry.expect("listed").file_name().to_string_lossy().into_owned()));
    let record = names.iter().find(|name| name.starts_with("owner-")).expect("a record");
    for name in names.iter().filter(|name| *name == record || name.contains("-directory-")) {
        fs::remove_file(points.join(name)).expect("removed");
    }
    let host = record.rsplit('-').next().expect("a host");
    let manifests = names.iter().filter(|name| name.ends_with("-complete"));
    let newest = manifests.max_by_key(|name| name.split('-').nth(3)).expect("a point");
    let [restores, nonce, after, began_ms, ..] = Vec::from_iter(newest.split('-'))[..] else { panic!("{newest}") };
    bucket.folder.join(format!("{restores}-{nonce}/hosts/{after}-{began_ms}-{host}"))
}

fn write_marker(path: &Path) {
    fs::create_dir_all(path.parent().expect("a parent")).expect("created");
    fs::write(path, [0]).expect("written");
}

/// Runs a stopped server for one note, as a release without records does in a backup that has some.
fn append_without_records(bucket: &Bucket, server: &mut Server, note: &str) {
    // Such a release reads none of these.
    let mut hidden = Vec::new();
    for entry in fs::read_dir(bucket.folder.join("points")).expect("listed").map(|entry| entry.expect("listed")) {
        let name = entry.file_name().into_string().expect("text");
        if name.starts_with("owner-") || name.contains("-directory-") {
            fs::remove_file(entry.path()).expect("removed");
            hidden.push(entry.path());
        }
    }
    server.restart();
    append_and_wait(&base(server), note);
    server.terminate();
    write_marker(&remove_record(bucket));
    for marker in &hidden {
        write_marker(marker);
    }
}

/// The stopped servers of [`with_older_copy`], after the copy has added "test" with a release without records.
fn with_unrecorded_copy(bucket: &Bucket) -> [Server; 2] {
    let [production, mut staging] = with_older_copy(bucket);
    let production_marker = remove_record(bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();
    write_marker(&remove_record(bucket));
    write_marker(&production_marker);
    [production, staging]
}

/// Regression: the original recorded the copy as the owner and itself as a second writer.
#[test]
fn upgraded_original_replaces_a_copy_that_ran_last() {
    for start in [Server::restart, deploy] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mut production, _] = with_unrecorded_copy(&bucket);
        start(&mut production);
        append_and_wait(&base(&production), " too");
        assert_eq!(restore(&bucket).1, "old real too");
        wait_until_shared(&production, false);
    }
}

#[test]
fn upgraded_original_replaces_an_upgraded_copy_unless_that_took_over() {
    for (takes_over, expected) in [(false, "old real too"), (true, "old test again")] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mut production, mut staging] = with_unrecorded_copy(&bucket);
        staging.restart();
        append_and_wait(&base(&staging), " again");
        if takes_over {
            highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
        }
        staging.terminate();
        production.restart();
        append_and_wait(&base(&production), " too");
        assert_eq!(restore(&bucket).1, expected);
    }
}

/// Regression: the copy recorded itself as the first owner, and the original became a second writer.
#[test]
fn copy_that_is_upgraded_first_does_not_become_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    write_marker(&remove_record(&bucket));
    staging.restart();
    append_and_wait(&base(&staging), "test");
    assert_restores_beside(&bucket, "old real", "old test");
    production.restart();
    append_and_wait(&base(&production), " too");
    assert_restores_beside(&bucket, "old real too", "old test");
}

/// Regression: the copy took a line without a record for its own, and became the owner.
#[test]
fn second_writer_stays_one_when_an_original_without_records_begins_a_line() {
    for start in [Server::restart, deploy] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mut production, mut staging] = with_older_copy(&bucket);
        staging.restart();
        append_and_wait(&base(&staging), "test");
        staging.terminate();
        let markers = || {
            let entries = fs::read_dir(bucket.folder.join("points")).expect("listed");
            Vec::from_iter(entries.map(|entry| entry.expect("listed").path()))
        };
        let earlier = markers();
        deploy(&mut production);
        append_and_wait(&base(&production), " too");
        production.terminate();
        for marker in markers().iter().filter(|marker| !earlier.contains(marker)) {
            if ["/owner-", "-directory-", "-continues-", "-stopped-"].iter().any(|kind| text(marker).contains(kind)) {
                fs::remove_file(marker).expect("removed");
            }
        }

        start(&mut staging);
        append_and_wait(&base(&staging), " again");
        assert_restores_beside(&bucket, "old real too", "old test again");
        wait_until_shared(&staging, true);
        production.restart();
        append_and_wait(&base(&production), "!");
        assert_restores_beside(&bucket, "old real too!", "old test again");
    }
}

/// Regression: the copy had every write of the points that it had added to the owner's line, and so passed for a move.
#[test]
fn takeover_holds_against_a_copy_that_is_upgraded_later() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    production.restart();
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    production.terminate();
    append_without_records(&bucket, &mut staging, "test");

    staging.restart();
    append_and_wait(&base(&staging), " again");
    assert_restores_beside(&bucket, "old real", "old test again");
    production.restart();
    append_and_wait(&base(&production), " too");
    assert_restores_beside(&bucket, "old real too", "old test again");
}

/// Regression: the copy's host marker was the first, so a restore saw no change and silently returned the copy's data.
#[test]
fn restore_warns_of_a_complete_copy_without_records_on_another_host() {
    for is_copy in [true, false] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut server = bucket.server(folder.path(), "100ms");
        append_and_wait(&base(&server), "old ");
        server.terminate();
        let last = bucket.run(&["backup", "list"], &[]).json()["points"].as_array().unwrap().last().unwrap().clone();
        if is_copy {
            let copy = folder.path().join("copy");
            copy_folder(&server.data, &copy);
            highwater(["mark-restored", "--moved", "--data", text(&copy)]).ok();
            server.data = copy;
        }
        append_without_records(&bucket, &mut server, "new");
        let (output, notes) = restore(&bucket);
        assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old new", is_copy), "{}", output.stderr);
        if is_copy {
            output.fails(0, &["from another host", &format!("--point {} ", last["id"].as_str().unwrap())]);
        }
    }
}

/// Starts the stopped `production`, which takes the backup over, adds a note and shuts down. The disk of `other` then runs
/// at its path, with a new host name and a release without records.
fn replace_disk_after_takeover(bucket: &Bucket, production: &mut Server, other: &Server) {
    production.restart();
    highwater(["backup", "take-over", "--url", &base(production)]).ok();
    production.terminate();
    production.restart();
    append_and_wait(&base(production), "!");
    production.terminate();
    change_host_name(bucket);
    fs::remove_dir_all(&production.data).expect("removed");
    fs::rename(&other.data, &production.data).expect("renamed");
    append_without_records(bucket, production, "new");
}

/// Regression: the next upgrade took the runs since the rollback for a copy's, and a restore lacked their writes.
#[test]
fn rollback_to_a_release_without_records_survives_the_next_upgrade() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, archive] = with_older_copy(&bucket);
    replace_disk_after_takeover(&bucket, &mut server, &archive);
    let mut expected = "old new".to_owned();
    for start in [Server::restart, deploy] {
        start(&mut server);
        append_and_wait(&base(&server), " too");
        expected += " too";
        let (output, notes) = restore(&bucket);
        assert_eq!(notes, expected);
        output.fails(0, &["the line of writes changed", "--point"]);
        wait_until_shared(&server, false);
        server.terminate();
    }
}

#[test]
fn replaced_disk_does_not_pass_for_a_rollback_without_records() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    replace_disk_after_takeover(&bucket, &mut server, &staging);
    server.restart();
    append_and_wait(&base(&server), " again");
    assert_eq!(restore(&bucket).1, "old !");
    wait_until_shared(&server, true);
}
