//! Folders that take their capture directories along when they are renamed or copied.

use super::closing::unseen;
use super::directories::confirm;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::program;

const NAMES: [&str; 5] = ["d/a.db", "e/a.db", "f/a.db", "f/b.db", "e/d/a.db"];

fn shell(place: &Place, script: &str) {
    let status = program("/bin/sh").args(["-ec", script]).current_dir(place.path("data")).status();
    assert!(status.expect("it runs").success(), "{script}");
}

/// Two tenants with the rows 1 and 5, and with different page sizes.
fn two_tenants() -> Place {
    let place = Place::new(Kind::Folder);
    create(&place, "data/d/a.db", 1);
    create(&place, "data/e/a.db", 5);
    stock_write(&place.path("data/e/a.db"), "PRAGMA page_size = 1024; VACUUM");
    place
}

/// Starts on this machine and then on another. Both must have exactly these databases and rows.
fn assert_starts_with(place: &Place, expected: &str, script: &str) {
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        let path = |name: &str| place.path(folder).join(name);
        let existing = NAMES.into_iter().filter(|name| path(name).exists());
        let found = Vec::from_iter(existing.map(|name| format!("{name}={}", stock(&path(name), ROWS).trim())));
        assert_eq!(found.join(" "), expected, "{folder} after {script}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folders_that_were_renamed_or_copied_after_a_kill_block_no_start() {
    for (script, expected) in [
        ("mv d f", "d/a.db=1 e/a.db=5 f/a.db=1"),
        ("rm -r e/*; mv d e/", "d/a.db=1 e/a.db=5 e/d/a.db=1"),
        ("cp -a d f", "d/a.db=1 e/a.db=5 f/a.db=1"),
        ("cp -al d f", "d/a.db=1 e/a.db=5 f/a.db=1"),
        ("cp -a d f; mv f/a.db f/b.db", "d/a.db=1 e/a.db=5 f/b.db=1"),
        // A replacement that capture has not seen is set aside.
        ("mv d f; mv e d; mv f e", "d/a.db=1 e/a.db=5"),
        ("cp -aT d e", "d/a.db=1 e/a.db=5"),
        ("mv d f; mkdir d; cp e/a.db d/", "d/a.db=1 e/a.db=5 f/a.db=1"),
        ("rm -r d; mkdir d; cp e/a.db d/", "d/a.db=1 e/a.db=5"),
    ] {
        let place = two_tenants();
        confirm(&place.gated("URL data/"));
        shell(&place, script);
        assert_starts_with(&place, expected, script);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folders_can_be_renamed_right_after_a_commit() {
    for (script, expected) in [
        ("mv d f; mv e d; mv f e", "d/a.db=5,7 e/a.db=1,7"),
        ("mv d f; mv e d", "d/a.db=5,7 f/a.db=1,7"),
        ("mv d f; mv f/a.db f/b.db", "e/a.db=5,7 f/b.db=1,7"),
    ] {
        let place = two_tenants();
        let gated = place.gated("URL data/");
        for file in ["data/d/a.db", "data/e/a.db"] {
            stock_write(&place.path(file), &insert(7));
        }
        confirm(&gated);
        unseen(&gated, || shell(&place, script));
        confirm(&gated);
        place.run("db status data/ --check").ok();
        drop(gated);
        assert_starts_with(&place, expected, script);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn wrong_url_or_path_does_not_pass_for_a_move() {
    let place = two_tenants();
    place.run("protect URL/inner data/ -- true").ok();
    for arguments in ["URL/other data/", "URL data/", "URL/inner data/d/"] {
        place.run(&format!("protect {arguments} -- true")).fails(1, &["bound_elsewhere"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_that_is_moved_out_and_linked_stays_protected() {
    const LINK: &str = "ln -s ../volume d";
    for moving in ["mv d ../volume", "cp -r d ../volume && rm -r d"] {
        for is_linked_at_once in [true, false] {
            let place = two_tenants();
            let gated = place.gated("URL data/");
            if is_linked_at_once {
                unseen(&gated, || shell(&place, &format!("{moving} && {LINK}")));
            } else {
                unseen(&gated, || shell(&place, moving));
                confirm(&gated);
                shell(&place, LINK);
            }
            stock_write(&place.path("data/d/a.db"), &insert(5));
            confirm(&gated);
            assert_eq!(place.restored("URL/d/a.db"), "1,5", "{moving}, {is_linked_at_once}");
            gated.capture.stop();
            assert_eq!(place.sql("URL data/", "data/d/a.db", ROWS).ok(), "1,5\n");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_machine_names_the_old_database_that_it_restores_in_place_of_a_link() {
    let place = two_tenants();
    let gated = place.gated("URL data/");
    unseen(&gated, || shell(&place, "cd d && cp a.db next.db && rm a.db && ln -s next.db a.db"));
    confirm(&gated);
    gated.capture.stop();
    place.run("protect URL new/ -- true").fails(0, &["were deleted during an earlier run", "d/a.db"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn linked_folder_is_protected_whole_after_a_restart_and_can_come_back() {
    let place = two_tenants();
    place.run("protect URL data/ -- true").ok();
    shell(&place, "mv d ../volume && ln -s ../volume d");
    let gated = place.gated("URL data/");
    let write = |name: &str, sql: &str, rows: &str| {
        stock_write(&place.path("data").join(name), sql);
        confirm(&gated);
        assert_eq!(place.restored(&format!("URL/{name}")), rows, "{name}");
    };
    write("d/new.db", "CREATE TABLE t AS SELECT 2 AS n", "2");
    shell(&place, "rm d/a.db");
    confirm(&gated);
    write("d/a.db", "CREATE TABLE t AS SELECT 3 AS n", "3");
    for (row, script) in
        [(4, "rm d && mv ../volume d"), (5, "mv d ../volume && ln -s ../volume d"), (6, "rm d && mv ../volume d")]
    {
        unseen(&gated, || shell(&place, script));
        write("d/a.db", &format!("UPDATE t SET n = {row}"), &row.to_string());
    }
    gated.capture.stop();
    assert_eq!(place.sql("URL data/", "data/d/a.db", ROWS).ok(), "6\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn linked_folder_is_protected_after_a_start_in_an_outage() {
    let mut place = Place::new(Kind::Server);
    create(&place, "data/d/a.db", 1);
    create(&place, "data/e/a.db", 5);
    place.run("protect URL data/ -- true").ok();
    shell(&place, "mv d ../volume && ln -s ../volume d");
    place.set_down(true);
    let gated = place.gated("URL data/ --timeout-s 1");
    place.set_down(false);
    stock_write(&place.path("data/d/a.db"), &insert(2));
    confirm(&gated);
    assert_eq!(place.restored("URL/d/a.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn capture_follows_the_name_when_a_linked_folder_is_copied_elsewhere() {
    for script in ["rm d && cp -a ../volume d", "cp -a ../volume ../next && ln -sfn ../next d"] {
        let place = two_tenants();
        place.run("protect URL data/ -- true").ok();
        shell(&place, "mv d ../volume && ln -s ../volume d");
        let gated = place.gated("URL data/");
        confirm(&gated);
        unseen(&gated, || shell(&place, script));
        for (row, rows) in [(2, "1,2"), (3, "1,2,3")] {
            stock_write(&place.path("data/d/a.db"), &insert(row));
            confirm(&gated);
            assert_eq!(place.restored("URL/d/a.db"), rows, "{script}");
        }
    }
}
