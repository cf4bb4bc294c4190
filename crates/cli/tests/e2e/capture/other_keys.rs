//! Streams with another encryption key below the URL of a directory.

use super::directories::confirm;
use super::place::{Kind, Place};
use super::programs::create;
use super::vacated::databases;
use std::fs;

/// A directory with `a.db`, which is encrypted with the key `own`.
fn encrypted(kind: Kind) -> Place {
    let place = Place::new(kind);
    for key in ["own", "other"] {
        fs::write(place.path(key), key.repeat(16)).expect("it can be written");
    }
    create(&place, "data/a.db", 1);
    place.run("protect --key-file own URL data/ -- true").ok();
    place
}

/// Regression: every start and restore of the directory failed with "wrong key".
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_below_with_its_own_key_is_left_out() {
    let place = encrypted(Kind::Folder);
    create(&place, "staging/a.db", 2);
    place.run("protect --key-file other URL/staging staging/ -- true").ok();
    place.run("protect --key-file own URL new/ -- true").ok();
    place.run("db restore --key-file own URL copy/").ok();
    for folder in ["new", "copy"] {
        assert_eq!(databases(&place, folder), ["a.db 1"]);
    }
    place.run("protect --key-file other URL wrong/ -- true").fails(2, &["wrong key"]);
    place.run("db delete --key-file own --recursive --yes URL").ok();
    place.run("protect --key-file other URL/staging staging-2/ -- true").ok();
    assert_eq!(databases(&place, "staging-2"), ["a.db 2"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_was_added_without_the_key_is_named_and_stops_no_start() {
    let place = encrypted(Kind::Folder);
    create(&place, "stray.db", 2);
    place.run("protect URL/stray.db stray.db -- true").ok();
    let start = place.run("protect --key-file own URL new/ -- true");
    assert!(start.status == 0 && start.stderr.contains("stray.db is left out"), "{}", start.stderr);
    let restore = place.run("db restore --key-file own URL copy/");
    assert!(restore.status != 0 && restore.stderr.contains("stray.db: "), "{}", restore.stderr);
    for folder in ["new", "copy"] {
        assert_eq!(databases(&place, folder), ["a.db 1"]);
    }
}

/// Regression: the new database got a stream with that key, which failed every start with the right one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_with_a_wrong_key_in_an_outage_creates_no_stream() {
    let mut place = encrypted(Kind::S3);
    place.set_down(true);
    let mut sidecar = place.sidecar("--key-file other --timeout-s 1 URL data/");
    place.set_down(false);
    create(&place, "data/b.db", 2);
    sidecar.wait_for("b.db to");
    crate::fixture::wait_for("the refusal", || {
        sidecar.log().lines().any(|line| line.contains("b.db") && line.contains("wrong key")).then_some(())
    });
    drop(sidecar);
    confirm(&place.gated("--key-file own URL data/"));
    place.run("protect --key-file own URL new/ -- true").ok();
    assert_eq!(databases(&place, "new"), ["a.db 1", "b.db 2"]);
}
