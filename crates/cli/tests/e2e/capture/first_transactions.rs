//! New databases whose writer is killed before their first commit, while the rest of the program goes on.

use super::directories::confirm;
use super::forms::await_verdict;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{CREATE, compile_faults, insert};
use super::vacated::rename;
use crate::content::{SHELL, stock_write};
use crate::fixture::{ProcessOutput, free_port, program};

fn kill_at_commit(place: &Place, file: &str, sql: &str) {
    let mut shell = program(SHELL);
    shell.env("LD_PRELOAD", compile_faults(place.path("faults.so"))).env("KILL_AT_COMMIT", "");
    ProcessOutput::of(shell.args([file, sql]).current_dir(place.path("")), b"");
    assert!(place.path("data/new.db-journal").exists());
}

/// Regression: one with a super-journal held every response, and each failed the verdict until it was opened again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_without_a_commit_holds_no_response_and_is_no_gap() {
    const ARCHIVE: &str =
        "ATTACH 'data/new.db' AS new; BEGIN; CREATE TABLE new.t AS SELECT * FROM t; DELETE FROM main.t; COMMIT";
    for (file, sql) in [("data/new.db", CREATE), ("data/app.db", ARCHIVE)] {
        let (place, port) = (Place::new(Kind::Folder), free_port());
        create(&place, "data/app.db", 1);
        let mut gated = place.gated(&format!("URL data/ --metrics 127.0.0.1:{port}"));
        kill_at_commit(&place, file, sql);
        confirm(&gated);
        gated.capture.wait_for("new.db to");
        await_verdict(&place, "data/", port, true);
        assert_eq!(place.restored("URL/app.db"), "1");

        stock_write(&place.path("data/new.db"), "SELECT * FROM sqlite_schema");
        confirm(&gated);
        await_verdict(&place, "data/", port, true);
        stock_write(&place.path("data/new.db"), &format!("{CREATE}; {}", insert(2)));
        confirm(&gated);
        assert_eq!(place.restored("URL/new.db"), "1,2");
        gated.capture.stop();
    }
}

/// Regression: the replacement waited for that file, which might have had the rows that it replaces.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_without_a_commit_does_not_keep_a_replacement_from_being_sent() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    let mut gated = place.gated("URL data/");
    kill_at_commit(&place, "data/new.db", CREATE);
    gated.capture.wait_for("new.db to");
    create(&place, "built.db", 2);
    rename(&place, "built.db", "data/app.db");
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "2");
}
