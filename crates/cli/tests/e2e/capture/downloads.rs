//! Databases that the program writes into a file of their final size, as downloads and resumable uploads do.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use crate::content::stock_write;
use crate::fixture::wait_for;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

const MAIN: &str = "data/main.db";
const NEW: &str = "data/new.db";
const FILL: &str = "CREATE TABLE u AS WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 100) \
    SELECT randomblob(3000) AS b FROM c";
/// No multiple of the page size, so that pages are half written.
const CHUNK_BYTES: usize = 75_000;
/// A restore has another change counter.
const HEADER_BYTES: usize = 100;

/// Also returns a database whose table `t` has the row 7, and lies in the first chunk.
fn start(flags: &str, mode: &str) -> (Place, Gated, Vec<u8>) {
    let place = Place::new(Kind::Folder);
    create(&place, "remote.db", 7);
    stock_write(&place.path("remote.db"), &format!("{FILL}; PRAGMA journal_mode = {mode}"));
    let remote = fs::read(place.path("remote.db")).expect("it exists");
    create(&place, MAIN, 1);
    let gated = place.gated(&format!("URL data/ {flags}"));
    confirm(&gated);
    (place, gated, remote)
}

fn allocate(place: &Place, name: &str, remote: &[u8]) -> File {
    let file = File::create(place.path(name)).expect("it can be created");
    file.set_len(remote.len() as u64).expect("it can grow");
    file
}

/// As the first request of an upload does.
fn allocate_in_request(place: &Place, gated: &Gated, name: &str, remote: &[u8]) -> File {
    let file = allocate(place, name, remote);
    confirm(gated);
    file
}

fn write_chunk(file: &File, remote: &[u8], number: usize) {
    let chunk = remote.chunks(CHUNK_BYTES).nth(number).expect("a chunk");
    file.write_all_at(chunk, (number * CHUNK_BYTES) as u64).expect("it can be written");
}

#[track_caller]
fn assert_stored(place: &Place, url: &str, commit: u64, remote: &[u8]) {
    let restored = place.run(&format!("db restore --detached {url} copy.db --json")).json();
    assert_eq!(restored["commit"], commit, "no part of it is a restore point");
    assert!(fs::read(place.path("copy.db")).expect("it exists")[HEADER_BYTES..] == remote[HEADER_BYTES..]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn responses_pass_during_a_download_which_is_stored_once_it_is_whole() {
    for (reopens, order) in [(false, [0, 1, 2, 3, 4, 5]), (true, [0, 1, 2, 3, 4, 5]), (true, [0, 5, 3, 1, 4, 2])] {
        let (place, gated, remote) = start("", if reopens { "WAL" } else { "DELETE" });
        assert_eq!(remote.len().div_ceil(CHUNK_BYTES), order.len());
        let kept = (!reopens).then_some(allocate(&place, NEW, &remote));
        confirm(&gated);
        for number in order {
            place.run("db status data/ --check").ok();
            assert!(!place.path("data/new.db-capture").exists());
            let reopened = reopens.then(|| File::options().write(true).open(place.path(NEW)).unwrap());
            write_chunk(kept.as_ref().or(reopened.as_ref()).unwrap(), &remote, number);
            drop(reopened);
            stock_write(&place.path(MAIN), &insert(2));
            confirm(&gated);
        }
        assert_stored(&place, "URL/new.db", 1, &remote);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn download_through_a_mapping_is_stored_although_it_causes_no_event() {
    let (place, gated, remote) = start("", "DELETE");
    let file = File::options().read(true).write(true).create_new(true).open(place.path(NEW)).unwrap();
    file.set_len(remote.len() as u64).unwrap();
    // SAFETY: the mapping has the length of the file, which nothing else changes, and is never unmapped.
    let mapped = unsafe {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let start = libc::mmap(std::ptr::null_mut(), remote.len(), access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_ne!(start, libc::MAP_FAILED);
        std::slice::from_raw_parts_mut(start.cast::<u8>(), remote.len())
    };
    confirm(&gated);
    unseen(&gated, || mapped[..CHUNK_BYTES].copy_from_slice(&remote[..CHUNK_BYTES]));
    confirm(&gated);
    mapped.copy_from_slice(&remote);
    confirm(&gated);
    assert_stored(&place, "URL/new.db", 1, &remote);
}

/// It may be an operator's failed attempt to copy a backup back.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unfinished_copy_in_place_of_a_stored_database_is_not_protected_and_a_start_restores_that() {
    for (flags, deletes_first) in [("", false), ("", true), ("--files", false)] {
        let (place, mut gated, remote) = start(flags, "DELETE");
        create(&place, NEW, 1);
        confirm(&gated);
        if deletes_first {
            fs::remove_file(place.path(NEW)).unwrap();
            confirm(&gated);
        }
        unseen(&gated, || write_chunk(&allocate(&place, NEW, &remote), &remote, 0));
        gated.capture.wait_for("is damaged");
        wait_for("the verdict", || (place.run("db status data/ --check").status != 0).then_some(()));
        drop(gated);
        assert_eq!(place.sql("URL data/", NEW, ROWS).ok(), "1\n", "{flags} {deletes_first}");
    }
}

/// Regression: its first response was held, and so was every response after a restart.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn upload_in_several_requests_can_reuse_the_name_of_a_renamed_database_and_outlast_a_restart() {
    let (place, gated, remote) = start("", "DELETE");
    create(&place, NEW, 1);
    confirm(&gated);
    fs::rename(place.path(NEW), place.path("data/first.db")).unwrap();
    confirm(&gated);
    write_chunk(&allocate_in_request(&place, &gated, NEW, &remote), &remote, 0);
    confirm(&gated);
    gated.capture.stop();
    let gated = place.gated("URL data/");
    for number in 1..remote.len().div_ceil(CHUNK_BYTES) {
        confirm(&gated);
        write_chunk(&File::options().write(true).open(place.path(NEW)).unwrap(), &remote, number);
    }
    confirm(&gated);
    assert!(fs::read(place.path(NEW)).unwrap() == remote);
    assert_eq!(place.restored("URL/new.db"), "7");
}

/// Regression: the examination took the empty file for a database, and its capture then stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn empty_file_under_a_freed_name_may_get_other_contents_before_its_capture_starts() {
    /// Less than the quiet time that the start of that capture waits for.
    const GAP: Duration = Duration::from_millis(50);
    for contents in [&[0; 8_192][..], b"no database", b"SQLite format 3\0 and no more"] {
        let (place, gated, remote) = start("", "DELETE");
        create(&place, NEW, 1);
        confirm(&gated);
        fs::rename(place.path(NEW), place.path("data/first.db")).unwrap();
        confirm(&gated);
        let file = File::create(place.path(NEW)).unwrap();
        let client = respond(&gated);
        std::thread::sleep(GAP);
        file.write_all_at(contents, 0).unwrap();
        assert_eq!(line(&client), Ok("saved\n".to_owned()));
        confirm(&gated);
        file.write_all_at(&remote, 0).unwrap();
        confirm(&gated);
        assert_eq!(place.restored("URL/new.db"), "7");
    }
}

/// Regression: the log made the first part pass for a database, whose capture stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn slow_copy_beside_a_leftover_log_is_stored_once_it_is_whole() {
    for (suffix, log, holds_responses) in
        [("-journal", &[][..], false), ("-journal", &[0; 4_616], false), ("-wal", &[0; 32], true)]
    {
        let (place, mut gated, remote) = start("", "DELETE");
        fs::write(place.path(&format!("{NEW}{suffix}")), log).unwrap();
        let file = File::create(place.path(NEW)).unwrap();
        write_chunk(&file, &remote, 0);
        if holds_responses {
            gated.capture.wait_for("is captured once");
        } else {
            confirm(&gated);
        }
        file.write_all_at(&remote, 0).unwrap();
        confirm(&gated);
        assert_stored(&place, "URL/new.db", 1, &remote);
        wait_for("the verdict", || (place.run("db status data/ --check").status == 0).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_whose_only_writer_may_have_been_sqlite_is_stored() {
    let (place, gated, remote) = start("", "DELETE");
    unseen(&gated, || write_chunk(&allocate(&place, NEW, &remote), &remote, 0));
    confirm(&gated);
    assert_eq!(place.restored("URL/new.db"), "7");
}

/// SQLite can commit to the tables that have arrived.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn abandoned_download_is_stored_only_once_it_has_a_commit() {
    let cases = [
        (NEW, "WAL", "", true),
        (NEW, "DELETE", "PRAGMA journal_mode = MEMORY;", true),
        (NEW, "WAL", "", false),
        (NEW, "DELETE", "PRAGMA journal_mode = MEMORY;", false),
        ("data/tenant/new.db", "DELETE", "", false),
    ];
    for (name, mode, pragma, is_seen_first) in cases {
        let (place, gated, remote) = start("", mode);
        let abandon = || {
            fs::create_dir_all(place.path(name).parent().unwrap()).unwrap();
            write_chunk(&allocate(&place, name, &remote), &remote, 0);
        };
        if is_seen_first {
            write_chunk(&allocate_in_request(&place, &gated, name, &remote), &remote, 0);
            confirm(&gated);
            assert!(place.run("db status data/ --check --json").ok().contains("incomplete"));
            assert!(!place.path(&format!("{name}-capture")).exists());
        }
        unseen(&gated, || {
            if !is_seen_first {
                abandon();
            }
            stock_write(&place.path(name), &format!("{pragma} {}", insert(8)));
        });
        confirm(&gated);
        assert_eq!(place.restored(&name.replace("data", "URL")), "7,8", "{name} {mode}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commit_to_a_download_is_stored_although_its_writer_has_it_open() {
    for is_seen_first in [true, false] {
        let (place, gated, remote) = start("", "DELETE");
        let begin = || {
            let file = allocate(&place, NEW, &remote);
            write_chunk(&file, &remote, 0);
            file
        };
        let early = is_seen_first.then(begin);
        confirm(&gated);
        let _file = unseen(&gated, || {
            let file = early.unwrap_or_else(begin);
            stock_write(&place.path(NEW), &insert(8));
            file
        });
        confirm(&gated);
        assert_eq!(place.restored("URL/new.db"), "7,8");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_with_one_page_of_zeros_is_stored_like_any_damaged_database() {
    let (place, gated, mut remote) = start("", "DELETE");
    remote[200 << 10..][..4 << 10].fill(0);
    fs::write(place.path(NEW), &remote).unwrap();
    confirm(&gated);
    assert_stored(&place, "URL/new.db", 1, &remote);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn abandoned_download_that_is_renamed_over_a_database_is_not_confirmed() {
    let (place, mut gated, remote) = start("", "DELETE");
    write_chunk(&allocate_in_request(&place, &gated, NEW, &remote), &remote, 0);
    confirm(&gated);
    fs::rename(place.path(NEW), place.path(MAIN)).unwrap();
    let client = respond(&gated);
    gated.capture.wait_for("is damaged");
    assert_silent(&client);
    assert_eq!(place.restored("URL/main.db"), "1");
}

/// Regression: the start put the old name's database in its place, to which the program then appended the rest.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn appended_download_can_reuse_the_name_of_a_renamed_database_and_outlast_a_restart() {
    for begins_empty in [false, true] {
        let (place, gated, remote) = start("", "DELETE");
        create(&place, NEW, 1);
        confirm(&gated);
        fs::rename(place.path(NEW), place.path("data/first.db")).unwrap();
        confirm(&gated);
        if begins_empty {
            File::create(place.path(NEW)).unwrap();
            confirm(&gated);
        }
        unseen(&gated, || fs::write(place.path(NEW), &remote[..CHUNK_BYTES])).unwrap();
        confirm(&gated);
        gated.capture.stop();
        let gated = place.gated("URL data/");
        confirm(&gated);
        let file = File::options().append(true).open(place.path(NEW)).unwrap();
        (&file).write_all(&remote[CHUNK_BYTES..]).unwrap();
        confirm(&gated);
        assert!(fs::read(place.path(NEW)).unwrap() == remote, "{begins_empty}");
        assert_eq!(place.restored("URL/new.db"), "7");
    }
}

/// Regression: the start put a database of one page in its place.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn download_that_was_still_empty_when_the_run_ended_is_left_alone() {
    for bytes in [0, CHUNK_BYTES] {
        let (place, gated, remote) = start("", "DELETE");
        create(&place, NEW, 1);
        confirm(&gated);
        fs::remove_file(place.path(NEW)).unwrap();
        let file = File::create(place.path(NEW)).unwrap();
        confirm(&gated);
        gated.capture.stop();
        (&file).write_all(&remote[..bytes]).unwrap();
        // The second start finds no mirror.
        let gated = place.gated("URL data/");
        confirm(&gated);
        gated.capture.stop();
        let gated = place.gated("URL data/");
        confirm(&gated);
        assert!(fs::read(place.path(NEW)).unwrap() == remote[..bytes], "{bytes}");
        (&file).write_all(&remote[bytes..]).unwrap();
        drop(file);
        confirm(&gated);
        assert_eq!(place.restored("URL/new.db"), "7", "{bytes}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn emptied_database_without_a_table_is_still_restored() {
    let (place, gated, _) = start("", "DELETE");
    stock_write(&place.path(NEW), "PRAGMA user_version = 7");
    confirm(&gated);
    gated.capture.stop();
    File::create(place.path(NEW)).unwrap();
    assert_eq!(place.sql("URL data/", NEW, "PRAGMA user_version").ok(), "7\n");
}
