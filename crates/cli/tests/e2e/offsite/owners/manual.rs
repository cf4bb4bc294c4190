//! Manual backups into a prefix that has an owner.

use super::{restore, staging_for};
use crate::fixture::{Server, folder, highwater, text};
use crate::offsite::{Bucket, append, append_and_wait};
use crate::pds::base;
use crate::shim::{self, Injected};

/// Regression: a restore returned the copy's data without a warning, and a repeated takeover changed nothing.
#[test]
fn manual_backup_of_a_copy_is_named_until_the_owner_adds_a_point() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut production = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&production), "old ");
    let mut staging = staging_for(&production, &bucket);
    staging.options.clear();
    bucket.run(&["restore", "--data", text(&staging.data)], &[]).ok();
    staging.restart();
    append(&base(&staging), "test");
    append_and_wait(&base(&production), "real");
    for _ in 0..2 {
        bucket.run(&["backup", &base(&staging)], &[]).ok();
        highwater(["backup", "take-over", "--url", &base(&production)]).ok();
        let (output, notes) = restore(&bucket);
        assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old real", false), "{}", output.stderr);
    }

    production.terminate();
    bucket.run(&["backup", &base(&staging)], &[]).ok();
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, "old test");
    let owners_point = output.json()["other_writers"][0].take();
    output.fails(0, &["a later manual backup"]);
    let file = folder.path().join("owner");
    let flags = ["--to", text(&file), "--point", owners_point.as_str().expect("a point")];
    bucket.run(&["restore", "--stream", "notes/one"], &flags).ok();
    assert_eq!(std::fs::read(file).expect("restored"), b"old real");
}

/// Regression: a restore returned the manual point for as many days as the clock had been ahead.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_from_a_clock_that_was_ahead_does_not_hide_later_writes() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::new(folder.path());
    server.options = bucket.flags("100ms").map(str::to_owned).into();
    server.preload = Some(shim::build(folder.path()));
    let jump = Injected::clock_ahead(&server.data);
    server.restart();
    append_and_wait(&base(&server), "old ");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    server.kill();
    drop(jump);
    server.restart();
    append(&base(&server), "real");
    server.terminate();
    assert_eq!(restore(&bucket).1, "old real");
}
