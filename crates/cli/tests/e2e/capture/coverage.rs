//! Every path of a directory is protected, excluded or reported, and nothing leaks.

use super::directories::confirm;
use super::forms::await_verdict;
use super::place::{Kind, Place};
use super::site::CREATE;
use crate::content::stock_write;
use crate::fixture::free_port;
use rusqlite::Connection;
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
        place.run("db restore URL-moved/a.db one.db").ok();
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
