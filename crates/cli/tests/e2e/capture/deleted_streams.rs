//! A directory whose program has deleted more databases than a directory holds.

use super::place::{Kind, Place};
use super::programs::create;
use super::vacated::databases;
use crate::fixture::{ProcessOutput, copy_folder};
use crate::readers::clock_shim;

const DATABASES_MAX: usize = 1_000;

/// Regression: they counted against the limit, so no start succeeded again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_deleted_databases_are_left_out_rather_than_refuse_the_start() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    create(&place, "data/old.db", 2);
    let mut yesterday = place.command("protect URL data/ -- true");
    ProcessOutput::of(yesterday.env("LD_PRELOAD", clock_shim(&place.path(""))).env("SHIFT_SECONDS", "-86400"), b"")
        .ok();
    place.run("protect URL data/ -- rm data/old.db").ok();
    // As a database that is confirmed just before its machine is lost, it is not among the record's members.
    create(&place, "young.db", 3);
    place.run("protect URL/young.db young.db -- true").ok();
    for number in 0..DATABASES_MAX {
        copy_folder(&place.path("replica/app/old.db"), &place.path(&format!("replica/app/old-{number}.db")));
    }

    let start = place.sql("URL new/", "new/old-7.db", "CREATE TABLE t AS SELECT 4 AS n");
    assert!(start.status == 0 && start.stderr.contains("deleted databases are not restored"), "{}", start.stderr);
    assert_eq!(databases(&place, "new"), ["app.db 1", "old-7.db 4", "young.db 3"]);
    assert_eq!([place.restored("URL/old-7.db"), place.restored("URL/old.db")], ["4", "2"]);
}
