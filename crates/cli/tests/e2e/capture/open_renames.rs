//! Databases of a directory that are renamed while a connection has them open.

use super::directories::confirm;
use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use crate::content::stock;
use crate::fixture::wait_for;
use rusqlite::Connection;
use std::fs;

const FILE: &str = "data/old/a.db";
const RENAMED: &str = "data/b.db";
const ALL_FILES: [&str; 3] = ["", "-wal", "-shm"];

fn with_open_database(flags: &str, mode: &str) -> (Place, Gated, Connection) {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = place.gated(&format!("URL data/ {flags}"));
    let open = Connection::open(place.path(FILE)).expect("it opens");
    open.execute_batch(&format!("PRAGMA journal_mode = {mode}; {}", insert(2))).expect("it commits");
    confirm(&gated);
    (place, gated, open)
}

fn rename(place: &Place, from: &str, to: &str, suffixes: &[&str]) {
    for suffix in suffixes {
        fs::rename(place.path(&format!("{from}{suffix}")), place.path(&format!("{to}{suffix}"))).expect("it exists");
    }
}

/// The rows that a restore gives each name.
fn restored<const N: usize>(place: &Place, gated: Gated, names: [&str; N]) -> [Option<String>; N] {
    drop(gated);
    place.run("restore URL copy/").ok();
    let files = names.map(|name| place.path(&name.replace("data/", "copy/")));
    files.map(|file| file.exists().then(|| stock(&file, ROWS).trim().to_owned()))
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_goes_on_under_the_new_name_of_its_files_or_folder() {
    for (flags, from, to, suffixes, file) in [
        ("", FILE, RENAMED, &ALL_FILES[..], RENAMED),
        ("--files", FILE, RENAMED, &["-shm", "-wal", ""], RENAMED),
        ("", "data/old", "data/new", &[""], "data/new/a.db"),
    ] {
        let (place, gated, open) = with_open_database(flags, "WAL");
        for suffix in suffixes {
            rename(&place, from, to, &[suffix]);
            // Capture sees each step, as it may between several `mv` commands.
            std::thread::sleep(std::time::Duration::from_millis(60));
        }
        // The rename takes effect without a further commit.
        confirm(&gated);
        assert!(!gated.capture.log().contains("while it was open"));
        for row in [3, 4] {
            open.execute_batch(&insert(row)).unwrap();
            confirm(&gated);
        }
        assert_eq!(restored(&place, gated, [FILE, file]), [None, Some("1,2,3,4".into())]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_can_be_rotated_beside_an_idle_connection() {
    for (mode, to) in [("DELETE", RENAMED), ("TRUNCATE", RENAMED), ("DELETE", "archived.db")] {
        let (place, gated, _open) = with_open_database("", mode);
        create(&place, "data/other.db", 1);
        rename(&place, FILE, to, &[""]);
        create(&place, FILE, 7);
        confirm(&gated);
        assert_eq!(restored(&place, gated, [FILE, RENAMED]), [Some("7".into()), (to == RENAMED).then(|| "1,2".into())]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_can_be_renamed_and_back_in_an_outage() {
    let (mut place, mut gated, open) = with_open_database("", "WAL");
    place.set_down(true);
    rename(&place, FILE, RENAMED, &ALL_FILES);
    gated.capture.wait_for("data/b.db to");
    // Its new capture has opened the file, and cannot create its stream.
    gated.capture.wait_for("b.db: ");
    rename(&place, RENAMED, FILE, &ALL_FILES);
    open.execute_batch(&insert(3)).unwrap();
    place.set_down(false);
    confirm(&gated);
    assert_eq!(restored(&place, gated, [FILE]), [Some("1,2,3".into())]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_waits_for_the_record_of_a_rename_whose_new_name_was_confirmed_earlier() {
    let place = Place::new(Kind::S3);
    create(&place, "data/main.db", 1);
    create(&place, FILE, 1);
    let gated = place.gated("URL data/");
    let open = Connection::open(place.path(FILE)).unwrap();
    open.execute_batch(&format!("PRAGMA journal_mode = WAL; {}", insert(2))).unwrap();
    confirm(&gated);
    rename(&place, FILE, RENAMED, &[""]);
    confirm(&gated);

    *place.link.held_request.lock().unwrap() = Some(("PUT /bucket/app/.protect/writer", false));
    rename(&place, FILE, RENAMED, &["-wal", "-shm"]);
    let client = respond(&gated);
    wait_for("the record", || place.link.held_request.lock().unwrap().filter(|(_, has_come)| *has_come));
    assert_silent(&client);
    *place.link.held_request.lock().unwrap() = None;
    assert_eq!(line(&client), Ok("saved\n".to_owned()));
    assert_eq!(restored(&place, gated, [FILE, RENAMED]), [None, Some("1,2".into())]);
}
