//! A single server or its copy becomes a cluster.

use super::{
    assert_restores_beside, change_host_name, deploy, restore, swap_volume, wait_until_shared, with_complete_copy,
    with_older_copy,
};
use crate::fixture::{Server, copy_folder, folder, highwater, text, wait_for};
use crate::offsite::{Bucket, append_and_wait, status};
use crate::operations::{cluster, peer};
use crate::pds::base;
use std::fs;

/// Makes a single server the first member of a cluster at its next start.
fn declare_cluster(server: &mut Server) {
    let secret = server.data.with_file_name("secret");
    fs::write(&secret, [7; 32]).expect("written");
    server.options.extend([format!("--peers={}", peer()), format!("--cluster-secret-file={}", text(&secret))]);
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

/// A release without records writes no marker when a single server becomes a cluster.
#[test]
fn cluster_that_grew_during_a_downgrade_continues_its_line_from_any_member() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&server), "old ");
    server.terminate();
    declare_cluster(&mut server);
    server.restart();
    append_and_wait(&base(&server), "real");
    server.terminate();
    let mut paths = fs::read_dir(bucket.folder.join("points")).expect("listed").map(|it| it.expect("listed").path());
    fs::remove_file(paths.find(|path| text(path).ends_with("-cluster")).expect("a marker")).expect("removed");

    // Like another member, this has a known address, and a host and a directory of its own.
    let member = folder.path().join("member");
    copy_folder(&server.data, &member);
    server.data = member;
    deploy(&mut server);
    append_and_wait(&base(&server), " too");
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

/// Regression: a cluster recorded no shutdown, so a restore returned its data after the rollback.
#[test]
fn rollback_of_a_cluster_to_its_single_server_needs_no_command() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, other] = with_older_copy(&bucket);
    let mut other_options = server.options.clone();
    change_host_name(&bucket);
    declare_cluster(&mut server);
    server.restart();
    append_and_wait(&base(&server), " too");
    server.terminate();
    std::mem::swap(&mut server.options, &mut other_options);
    swap_volume(&mut server, &other.data);
    append_and_wait(&base(&server), "new");
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, "old new");
    output.fails(0, &["the line of writes changed", "--point"]);
    wait_until_shared(&server, false);

    // It was a copy after all.
    server.terminate();
    server.options = other_options;
    swap_volume(&mut server, &other.data);
    append_and_wait(&base(&server), "!");
    assert_restores_beside(&bucket, "old real too!", "old new");
}

/// Regression: the cluster stayed a second writer, and a restore returned the data of the deleted copy.
#[test]
fn original_that_moves_into_a_cluster_after_an_older_copy_ran_is_the_owner_again() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, other] = with_older_copy(&bucket);
    change_host_name(&bucket);
    swap_volume(&mut server, &other.data);
    append_and_wait(&base(&server), "test");
    server.terminate();

    let moved = folder.path().join("moved");
    copy_folder(&other.data, &moved);
    highwater(["mark-restored", "--moved", "--data", text(&moved)]).ok();
    change_host_name(&bucket);
    declare_cluster(&mut server);
    swap_volume(&mut server, &moved);
    append_and_wait(&base(&server), " too");
    assert_restores_beside(&bucket, "old real too", "old test");
}
