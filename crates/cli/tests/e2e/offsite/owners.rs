//! Which server a restore follows when two have used one prefix.

use super::{Bucket, append_and_wait, status};
use crate::fixture::{ProcessOutput, Server, copy_folder, folder, highwater, text, wait_for};
use crate::operations::{cluster, peer};
use crate::pds::base;
use std::fs;
use std::path::{Path, PathBuf};

/// What a restore without `--point` returns.
fn restore(bucket: &Bucket) -> (ProcessOutput, String) {
    let file = bucket.folder.with_file_name("restored");
    drop(fs::remove_file(&file));
    let output = bucket.run(&["restore", "--stream", "notes/one", "--to", text(&file)], &[]);
    (output, fs::read_to_string(file).unwrap_or_default())
}

/// A restore returns `expected`, and prints the command that returns `other`.
fn assert_restores_beside(bucket: &Bucket, expected: &str, other: &str) {
    let (output, notes) = restore(bucket);
    assert_eq!((output.status, notes.as_str()), (0, expected), "{}", output.stderr);
    let (_, advice) = output.stderr.split_once("another server also backs up here").expect("a warning");
    let point = advice.split_whitespace().skip_while(|word| *word != "--point").nth(1).expect("a point");
    let file = bucket.folder.with_file_name("other");
    drop(fs::remove_file(&file));
    bucket.run(&["restore", "--stream", "notes/one", "--to", text(&file)], &["--point", point]).ok();
    assert_eq!(fs::read_to_string(file).expect("restored"), other);
}

fn wait_until_shared(server: &Server, is_shared: bool) {
    let is_reported = || status(&base(server))["details"].to_string().contains("offsite_shared");
    wait_for("the status", || (is_reported() == is_shared).then_some(()));
}

/// A server with the settings of `original`, and no data yet.
fn staging_for(original: &Server, bucket: &Bucket) -> Server {
    let mut staging = crate::operations::server(bucket.folder.parent().expect("a parent"), "staging");
    staging.options.clone_from(&original.options);
    staging
}

/// Starts a stopped server in another directory. That gives it another host, as a deploy gives a container.
fn deploy(server: &mut Server) {
    let mut moved = server.data.clone().into_os_string();
    moved.push("-next");
    fs::rename(&server.data, &moved).expect("it can be renamed");
    server.data = moved.into();
    highwater(["mark-restored", "--moved", "--data", text(&server.data)]).ok();
    server.restart();
}

/// A stopped production server with the note "old ", and a running copy of it that has added "test".
fn with_complete_copy(bucket: &Bucket) -> [Server; 2] {
    let mut production = bucket.server(bucket.folder.parent().expect("a parent"), "100ms");
    append_and_wait(&base(&production), "old ");
    production.terminate();
    let mut staging = staging_for(&production, bucket);
    copy_folder(&production.data, &staging.data);
    deploy(&mut staging);
    append_and_wait(&base(&staging), "test");
    [production, staging]
}

/// A stopped production server with the note "old real", and a copy of it that lacks "real" and has not run.
fn with_older_copy(bucket: &Bucket) -> [Server; 2] {
    let mut production = bucket.server(bucket.folder.parent().expect("a parent"), "100ms");
    append_and_wait(&base(&production), "old ");
    production.terminate();
    let staging = staging_for(&production, bucket);
    copy_folder(&production.data, &staging.data);
    highwater(["mark-restored", "--moved", "--data", text(&staging.data)]).ok();
    production.restart();
    append_and_wait(&base(&production), "real");
    production.terminate();
    [production, staging]
}

/// Makes a single server the first member of a cluster at its next start.
fn declare_cluster(server: &mut Server) {
    let secret = server.data.with_file_name("secret");
    fs::write(&secret, [7; 32]).expect("written");
    server.options.extend([format!("--peers={}", peer()), format!("--cluster-secret-file={}", text(&secret))]);
}

/// Exchanges a stopped server's directory with `other` and starts it, like a container with a fixed host name.
fn swap_volume(server: &mut Server, other: &Path) {
    let aside = other.with_file_name("aside");
    for (from, to) in [(&*server.data, &*aside), (other, &*server.data), (&*aside, other)] {
        fs::rename(from, to).expect("it can be renamed");
    }
    server.restart();
}

/// Regression: the copy continued the original's line, so a restore gave no warning and a takeover did not hold.
#[test]
fn file_copy_with_the_same_host_and_path_is_another_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&server), "old ");
    server.terminate();
    let [other, third] = ["other-volume", "third-volume"].map(|name| folder.path().join(name));
    copy_folder(&server.data, &other);
    highwater(["mark-restored", "--moved", "--data", text(&other)]).ok();
    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), "test");
    restore(&bucket).0.fails(0, &["the line of writes changed", "--point"]);
    server.terminate();

    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&server, true);
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    server.terminate();

    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), " again");
    assert_restores_beside(&bucket, "old real", "old test again");
    wait_until_shared(&server, true);
    server.terminate();

    // A copy of the replaced copy has no better claim.
    copy_folder(&server.data, &third);
    swap_volume(&mut server, &third);
    append_and_wait(&base(&server), "!");
    assert_restores_beside(&bucket, "old real", "old test again!");
    server.terminate();

    // A copy of the owner's files continues the owner, although the other wrote last.
    fs::remove_dir_all(&third).expect("removed");
    copy_folder(&other, &third);
    swap_volume(&mut server, &third);
    append_and_wait(&base(&server), " too");
    assert_restores_beside(&bucket, "old real too", "old test again!");
}

#[test]
fn second_writer_stays_one_on_the_host_of_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();
    swap_volume(&mut production, &staging.data);
    append_and_wait(&base(&production), " again");
    assert_restores_beside(&bucket, "old real", "old test again");
}

#[test]
fn rollback_in_place_from_a_file_copy_needs_no_command() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, archive] = with_older_copy(&bucket);
    for note in ["first", "second"] {
        fs::remove_dir_all(&server.data).expect("removed");
        copy_folder(&archive.data, &server.data);
        server.restart();
        append_and_wait(&base(&server), note);
        let (output, notes) = restore(&bucket);
        assert_eq!(notes, format!("old {note}"));
        output.fails(0, &["from an older or copied data directory", "--point"]);
        wait_until_shared(&server, false);
        // An earlier takeover must not count against the next rollback.
        highwater(["backup", "take-over", "--url", &base(&server)]).ok();
        server.terminate();
    }
}

/// Regression: the first advice was `mark-restored`, which made the copy the owner.
#[test]
fn unmarked_file_copy_is_told_to_leave_the_prefix_first() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [production, mut staging] = with_older_copy(&bucket);
    fs::remove_dir_all(&staging.data).expect("removed");
    copy_folder(&production.data, &staging.data);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    let details = status(&base(&staging))["details"].to_string();
    assert!(details.contains("If this is a staging copy, first remove `offsite`"), "{details}");
}

#[test]
fn original_on_a_new_host_is_not_left_out_in_favor_of_its_copy() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    deploy(&mut production);
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&production, true);
}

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

#[test]
fn older_copy_of_an_original_that_has_returned_is_a_second_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    production.restart();
    append_and_wait(&base(&production), "real");
    append_and_wait(&base(&production), " too");
    production.terminate();
    fs::remove_dir_all(&staging.data).expect("removed");
    copy_folder(&production.data, &staging.data);
    production.restart();
    append_and_wait(&base(&production), "!");
    deploy(&mut staging);
    append_and_wait(&base(&staging), " test");
    assert_eq!(restore(&bucket).1, "old real too!");
}

#[test]
fn takeover_outlasts_the_deploys_of_both_servers() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    production.restart();
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    append_and_wait(&base(&staging), " again");
    let mut expected = "old ".to_owned();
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

/// Regression: a restore returned the copy's data, and neither server reported anything.
#[test]
fn older_copy_of_a_single_server_backs_up_beside_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    wait_until_shared(&staging, true);
    assert_eq!(restore(&bucket).1, "old real");
    let restored = bucket.run(&["restore", "--data", text(&folder.path().join("whole"))], &[]).json();
    assert_eq!(restored["other_writers"].as_array().map(Vec::len), Some(1), "{restored}");
    production.restart();
    wait_until_shared(&production, true);
    production.terminate();

    // It was a recovery from a snapshot after all.
    highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
    assert_eq!(restore(&bucket).1, "old test");
    wait_until_shared(&staging, false);
}

#[test]
fn older_copy_that_starts_as_a_cluster_backs_up_beside_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    declare_cluster(&mut staging);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    wait_until_shared(&staging, true);
    staging.terminate();
    assert_restores_beside(&bucket, "old real", "old test");

    // The original does not take the cluster's line for its own.
    deploy(&mut production);
    append_and_wait(&base(&production), " too");
    wait_until_shared(&production, true);
    production.terminate();
    assert_restores_beside(&bucket, "old real too", "old test");

    staging.restart();
    append_and_wait(&base(&staging), " again");
    assert_restores_beside(&bucket, "old real too", "old test again");
    highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
    assert_eq!(restore(&bucket).1, "old test again");
}

#[test]
fn older_copy_uploads_nothing_as_a_cluster_once_the_original_is_one() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    declare_cluster(&mut production);
    production.restart();
    append_and_wait(&base(&production), " too");
    declare_cluster(&mut staging);
    staging.restart();
    wait_for("the report", || status(&base(&staging)).to_string().contains("taken for a copy").then_some(()));
    let (output, notes) = restore(&bucket);
    assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old real too", false), "{}", output.stderr);
}

#[test]
fn second_writer_that_grows_into_a_cluster_stays_one() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [_, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    cluster(&staging, &["init", "--peer-address", &peer()]);
    for _ in 0..2 {
        append_and_wait(&base(&staging), " again");
        assert_eq!(restore(&bucket).1, "old real");
        wait_until_shared(&staging, true);
        staging.terminate();
        staging.restart();
    }
}

#[test]
fn replaced_copy_that_is_deployed_as_a_cluster_stays_replaced() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    production.restart();
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    production.terminate();
    declare_cluster(&mut staging);
    deploy(&mut staging);
    append_and_wait(&base(&staging), " again");
    assert_eq!(restore(&bucket).1, "old ");
}

/// It cannot be told from a complete copy, so a restore must name the line before it.
#[test]
fn server_that_is_deployed_as_a_cluster_has_moved() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&server), "old ");
    server.terminate();
    declare_cluster(&mut server);
    deploy(&mut server);
    append_and_wait(&base(&server), "new");
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, "old new");
    output.fails(0, &["from other addresses", "--point"]);
    wait_until_shared(&server, false);
}

#[test]
fn original_that_returns_as_a_cluster_is_the_owner_again() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    declare_cluster(&mut production);
    production.restart();
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    restore(&bucket).0.fails(0, &["the line of writes changed", "--point"]);
    wait_until_shared(&production, true);
}

#[test]
fn return_to_an_earlier_host_is_a_move() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut first, mut second] = with_complete_copy(&bucket);
    second.terminate();
    fs::remove_dir_all(&first.data).expect("removed");
    copy_folder(&second.data, &first.data);
    highwater(["mark-restored", "--moved", "--data", text(&first.data)]).ok();
    first.restart();
    append_and_wait(&base(&first), " real");
    first.terminate();
    assert_eq!(restore(&bucket).1, "old test real");

    // A retired machine that boots again looks like an original that returns after its copy has run.
    second.restart();
    append_and_wait(&base(&second), " stale");
    assert_restores_beside(&bucket, "old test stale", "old test real");
    wait_until_shared(&second, true);
    second.terminate();
    first.restart();
    append_and_wait(&base(&first), " too");
    assert_restores_beside(&bucket, "old test real too", "old test stale");
}

#[test]
fn restore_after_a_complete_copy_asks_only_while_both_write() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    production.restart();
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&production, true);

    // A single point right after a start could be the last upload of a server that stops.
    append_and_wait(&base(&staging), " ");
    append_and_wait(&base(&staging), "again");
    restore(&bucket).0.fails(2, &["--point"]);
    append_and_wait(&base(&production), " too");
    restore(&bucket).0.fails(2, &["--point"]);

    staging.terminate();
    production.terminate();
    production.restart();
    append_and_wait(&base(&production), "!");
    assert_restores_beside(&bucket, "old real too!", "old test again");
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

#[test]
fn restore_asks_between_two_servers_that_have_become_clusters() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    declare_cluster(&mut staging);
    staging.restart();
    append_and_wait(&base(&staging), " again");
    staging.terminate();
    declare_cluster(&mut production);
    production.restart();
    append_and_wait(&base(&production), "real");
    restore(&bucket).0.fails(2, &["--point"]);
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
