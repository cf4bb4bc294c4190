//! Which server a restore follows when two have used one prefix.

mod clusters;
mod copies;
mod manual;
mod takeovers;
mod upgrades;

use super::{Bucket, append_and_wait, status};
use crate::fixture::{ProcessOutput, Server, copy_folder, highwater, text, wait_for};
use crate::pds::base;
use std::fs;
use std::path::Path;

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

/// Exchanges a stopped server's directory with `other` and starts it, like a container with a fixed host name.
fn swap_volume(server: &mut Server, other: &Path) {
    let aside = other.with_file_name("aside");
    for (from, to) in [(&*server.data, &*aside), (other, &*server.data), (&*aside, other)] {
        fs::rename(from, to).expect("it can be renamed");
    }
    server.restart();
}

/// Gives every record another host, so that the next start has a new host name at the same path.
fn change_host_name(bucket: &Bucket) {
    let points = bucket.folder.join("points");
    for entry in Vec::from_iter(fs::read_dir(&points).expect("listed")) {
        let name = entry.expect("listed").file_name().into_string().expect("text");
        if let Some((record, _)) = name.rsplit_once('-').filter(|_| name.starts_with("owner-")) {
            fs::rename(points.join(&name), points.join(format!("{record}-00000000000000a1"))).expect("renamed");
        }
    }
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
