//! Capture's private files are a cache: a start rebuilds them from the application's file and the stream.

use super::place::{Kind, Place};
use super::site::{ROWS, Site, insert, replace_folder};
use crate::content::stock_write;
use crate::fixture::{copy_folder, highwater, text};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// Zeroes the second page, and leaves the file's size and time, as a bad block does.
fn rot(path: &Path) {
    let file = fs::File::options().write(true).open(path).expect("it opens");
    let modified = file.metadata().and_then(|file| file.modified()).expect("a time");
    file.write_all_at(&[0; 4096], 4096).and_then(|()| file.set_modified(modified)).expect("it can be written");
}

/// Large enough for the mirror to have a checksum cache, with which opening it reads no page.
fn large_site() -> Site {
    let site = Site::start();
    site.sql(&site.file, &[], "CREATE TABLE big AS SELECT randomblob(300000)").ok();
    site
}

#[test]
#[first_tier(StartsAreSafe)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bad_block_in_the_mirror_reaches_neither_the_file_nor_the_stream() {
    let mut site = large_site();
    let (file, mirror) = (text(&site.file).to_owned(), site.private("mirror"));
    rot(&mirror);
    for command in [&["db", "push", &file][..], &["db", "bind", &file, &site.url], &["db", "adopt", text(&mirror)]] {
        let failed = highwater(command);
        assert!(!failed.fails(1, &["private copy", "next start"]).contains('`'), "{}", failed.stderr);
    }
    site.server.kill();
    let offline = site.sql(&site.file, &["--timeout-s", "0"], ROWS);
    offline.fails(0, &["rebuilt from the file"]);
    site.server.restart();

    rot(&mirror);
    stock_write(&site.file, &insert(2));
    site.sql(&site.file, &[], ROWS).fails(0, &["rebuilt from the stream"]);
    rot(&mirror);
    fs::remove_file(&site.file).unwrap();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2\n");
    assert_eq!(site.restored(ROWS), "1,2");
    assert!(!site.private("mirror-highwater/lost").exists(), "the stream had all of each damaged mirror");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn later_commits_survive_a_directory_from_another_moment() {
    let site = Site::start();
    replace_folder(&site.private(""), &site.path("old"));
    site.sql(&site.file, &[], &insert(2)).ok();
    stock_write(&site.file, &insert(3));
    replace_folder(&site.path("old"), &site.path("app.db-capture"));
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2,3\n");

    site.sql(&site.path("other.db"), &[], &insert(4)).ok();
    stock_write(&site.file, &insert(5));
    replace_folder(&site.path("old"), &site.path("app.db-capture"));
    site.sql(&site.file, &[], ROWS).fails(0, &["fenced"]);
    assert_eq!((site.restored(ROWS).as_str(), site.lost_rows()), ("1,2,3,4", vec!["1,2,3,5".to_owned()]));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damaged_mirror_with_the_only_copy_of_a_commit_is_kept() {
    let mut site = large_site();
    site.server.kill();
    site.sql(&site.file, &["--timeout-s", "0"], &insert(2)).fails(5, &["unsent"]);
    fs::remove_file(&site.file).unwrap();
    rot(&site.private("mirror"));
    site.sql(&site.file, &["--timeout-s", "0"], ROWS).fails(5, &["needs the server"]);
    site.server.restart();
    site.sql(&site.file, &[], ROWS).fails(0, &["earlier copy is kept"]);
    let kept = fs::read_dir(site.private("mirror-highwater/lost")).unwrap().next().unwrap().unwrap().path();
    assert!(kept.join("mirror").exists() && kept.join("mirror-highwater/meta").exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unsent_commits_are_kept_if_another_machine_has_only_claimed_the_stream() {
    let mut site = Site::start();
    site.server.kill();
    site.sql(&site.file, &["--timeout-s", "0"], &insert(2)).fails(5, &["has unsent commits"]);
    site.server.restart();
    assert_eq!(site.sql(&site.path("other.db"), &[], ROWS).ok(), "1\n");
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2\n");
    assert_eq!(site.restored(ROWS), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_without_the_server_runs_although_the_history_is_lost() {
    let mut site = Site::start();
    drop(site.capture(&[]));
    stock_write(&site.file, &insert(2));
    fs::remove_file(site.private("versions")).unwrap();
    site.reboot();
    site.server.kill();
    assert_eq!(site.sql(&site.file, &["--timeout-s", "0"], ROWS).ok(), "1\n");
    assert_eq!(site.lost_rows(), ["1,2"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn later_commit_in_the_wal_is_kept_without_the_directory() {
    let site = Site::start();
    let capture = site.capture(&[]);
    let application = site.connect();
    application.execute_batch(&insert(2)).unwrap();
    site.wait_for_rows("1,2");
    drop(capture);
    application.execute_batch(&insert(3)).unwrap();
    fs::remove_dir_all(site.private("")).unwrap();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2,3\n");
    assert_eq!(site.restored(ROWS), "1,2,3");

    // A file that has missed another machine's commit shows no such proof.
    application.execute_batch(&insert(4)).unwrap();
    site.sql(&site.path("other.db"), &[], &insert(5)).ok();
    fs::remove_dir_all(site.private("")).unwrap();
    site.sql(&site.file, &[], ROWS).fails(1, &["not_empty"]);
    assert_eq!(site.restored(ROWS), "1,2,3,5");
}

/// A run that ended between its first claim and the response left a mirror with which no start could claim again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn claim_that_the_mirror_has_not_recorded_blocks_no_start() {
    let place = Place::new(Kind::Server);
    place.sql("URL first.db", "first.db", "CREATE TABLE t AS SELECT 1 AS n").ok();
    fs::create_dir(place.path("unclaimed")).unwrap();
    place.run("db restore URL unclaimed/a.db").ok();
    copy_folder(&place.path("unclaimed"), &place.path("claimed"));
    place.run("protect URL claimed/a.db -- true").ok();
    place.sql("URL unclaimed/a.db --timeout-s 10", "unclaimed/a.db", &insert(2)).ok();
    assert_eq!(place.restored("URL"), "1,2");
}
