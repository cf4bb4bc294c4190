//! Every path of a directory is protected, excluded or reported, and nothing leaks.

use super::directories::confirm;
use super::forms::await_verdict;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Running};
use crate::content::stock_write;
use crate::fixture::{ProcessOutput, free_port, program, signal, wait_for};
use rusqlite::Connection;
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

fn write(place: &Place, name: &str, text: &str) {
    let path = place.path(name);
    fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, text)).expect("it is written");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_becomes_a_database_is_protected_whatever_it_is_called() {
    let place = Place::new(Kind::Folder);
    let names = ["a.db", "screen-capture/b.db", "flood-highwater/c.db", "a.db-capture/d.db"];
    // SQLite takes one byte for an empty database.
    for name in names.into_iter().chain(["screen-capture/state.json", "flood-highwater/meta"]) {
        write(&place, &format!("data/{name}"), "\n");
    }
    let gated = place.gated("URL data/");
    for name in names {
        let open = Connection::open(place.path(&format!("data/{name}"))).unwrap();
        open.execute_batch(&format!("PRAGMA journal_mode = OFF; {CREATE}")).unwrap();
        confirm(&gated);
        assert_eq!(place.restored(&format!("URL/{name}")), "1");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn status_lists_uncovered_files_and_fails_only_for_a_database() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/retired.bak", CREATE).ok();
    let port = free_port();
    let mut running = place.sidecar(&format!("URL data/ --exclude '*.bak' --metrics {port}"));
    for name in ["data/a.db", "data/b.bak"] {
        stock_write(&place.path(name), CREATE);
    }
    write(&place, "data/signing.key", "secret");
    write(&place, "data/vectors/level0.bin", "index");
    symlink(place.path("outside.db"), place.path("data/link.db")).unwrap();
    running.wait_for("signing.key");
    await_verdict(&place, "data", port, true);
    let status = place.run("db status data --json").json();
    let paths = status["uncovered"].as_array().unwrap().iter().map(|entry| entry["path"].as_str().unwrap());
    let names = Vec::from_iter(paths.map(|path| path.rsplit('/').next().unwrap()));
    assert_eq!(names, ["link.db", "signing.key", "level0.bin"]);
    assert!(place.run("db status data").ok().contains("signing.key is not a database"));

    stock_write(&place.path("outside.db"), CREATE);
    await_verdict(&place, "data", port, false);
    fs::remove_file(place.path("data/link.db")).unwrap();
    await_verdict(&place, "data", port, true);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copies_of_a_private_database_are_private() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        write(&place, "app/a.db", "");
        fs::set_permissions(place.path("app/a.db"), Permissions::from_mode(0o600)).unwrap();
        place.sql("URL app/", "app/a.db", CREATE).ok();
        write(&place, "placeholder/a.db", "");
        place.run("protect URL placeholder/ -- true").ok();
        place.run("db restore URL all/").ok();
        place.run("db move URL URL-moved --yes").ok();
        let last = if kind == Kind::Server { "URL-branch" } else { "URL-moved/a.db" };
        if kind == Kind::Server {
            place.run("db branch URL-moved/a.db URL-branch").ok();
        }
        place.run(&format!("db restore {last} one.db")).ok();
        for name in ["placeholder/a.db", "all/a.db", "one.db"] {
            assert_eq!(place.path(name).metadata().unwrap().mode() & 0o777, 0o600, "{name}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_name_forges_no_line() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/a.db", CREATE).ok();
    write(&place, "data/upload\nforged", "text");
    stock_write(&place.path("data/tenant\nforged"), CREATE);
    for line in ["db status data", "db push data", "protect URL data/ -- true"] {
        let ran = place.run(line);
        let printed = format!("{}{}", String::from_utf8_lossy(&ran.stdout), ran.stderr);
        assert!(printed.contains("\\nforged") && !printed.contains("\nforged"), "{printed}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_that_was_a_database_and_a_folder_comes_back_as_the_later() {
    for (first, second) in [("x", "x/a.db"), ("x/a.db", "x")] {
        let place = Place::new(Kind::Folder);
        let gated = place.gated("URL data/");
        for name in [first, second] {
            drop(fs::rename(place.path("data/x"), place.path("removed")));
            confirm(&gated);
            write(&place, &format!("data/{name}"), "");
            stock_write(&place.path(&format!("data/{name}")), CREATE);
            confirm(&gated);
        }
        gated.capture.stop();
        for machine in ["data", "new"] {
            assert_eq!(place.sql(&format!("URL {machine}/"), &format!("{machine}/{second}"), ROWS).ok(), "1\n");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn placeholder_that_is_written_through_a_hard_link_is_protected() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/a.db", "\n");
    fs::hard_link(place.path("data/a.db"), place.path("link.db")).unwrap();
    let gated = place.gated("URL data/");
    let open = Connection::open(place.path("link.db")).unwrap();
    open.execute_batch(&format!("BEGIN; {CREATE}; COMMIT")).unwrap();
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "1");
}

/// The run called itself protected while the program wrote the link's new target.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn link_that_leads_elsewhere_during_the_run_ends_protection() {
    for (path, targets) in [("link", ["old/a.db", "new/a.db"]), ("link/", ["old", "new"])] {
        let place = Place::new(Kind::Folder);
        for file in ["old/a.db", "new/a.db"] {
            super::programs::create(&place, file, 1);
        }
        let point_at = |target| {
            symlink(target, place.path("next")).unwrap();
            fs::rename(place.path("next"), place.path("link")).unwrap();
        };
        point_at(targets[0]);
        let port = free_port();
        let running = place.sidecar(&format!("URL {path} --metrics {port}"));
        for (target, is_protected) in [(targets[0], true), (targets[1], false), (targets[0], true), (targets[1], false)]
        {
            point_at(target);
            await_verdict(&place, path, port, is_protected);
        }
        signal(&running.process, Signal::TERM);
        assert!(!running.ends(0, "start again with --adopt").contains("all changes"));
        place.sql(&format!("URL {path} --adopt"), "new/a.db", ROWS).ok();
    }
}

/// Only a `-wal` beside it counted, so a database in rollback mode passed for a plain file.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unreadable_file_that_may_be_a_database_is_not_protected() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/key", "secret");
    stock_write(&place.path("data/a.db"), CREATE);
    let hide = |name| fs::set_permissions(place.path(name), Permissions::from_mode(0o200)).unwrap();
    hide("data/key");
    let is_root = rustix::process::geteuid().is_root();
    let restriction = if is_root { "--bounding-set=-dac_override,-dac_read_search" } else { "--no-new-privs" };
    let unprivileged = |words: &[&str]| {
        let mut command = program("setpriv");
        command.args([restriction, env!("CARGO_BIN_EXE_highwater")]).args(words).current_dir(place.path(""));
        command
    };
    let status = || ProcessOutput::of(&mut unprivileged(&["db", "status", "data", "--check"]), b"").status;
    let running = Running::ready(&mut unprivileged(&["protect", &place.url, "data/"]));
    wait_for("the verdict", || (status() == 0).then_some(()));
    stock_write(&place.path("hidden.db"), CREATE);
    hide("hidden.db");
    fs::rename(place.path("hidden.db"), place.path("data/hidden.db")).unwrap();
    assert_eq!(status(), 5);
    let log = running.stop();
    assert!(log.contains("hidden.db cannot be read") && !log.contains("all changes"), "{log}");
}
