//! A program that saves a database as it would any file: it writes a new one, and renames that over the last.

use super::directories::confirm;
use super::gate::{line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::vacated::rename;
use crate::content::stock_write;
use crate::fixture::wait_for;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const SAVED: &str = "data/saved.db";
/// A replacement needs several requests before it can be logged, so none outlasts them.
const REQUEST_DELAY_MS: u64 = 100;
const SAVE_INTERVAL: Duration = Duration::from_millis(300);

/// Stops the saves even if a check fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Saves a database with a higher row each time. `check` can read the last row that was saved.
fn while_saving(place: &Place, check: impl FnOnce(&AtomicU32)) {
    let (row, has_ended) = (AtomicU32::new(1), AtomicBool::new(false));
    place.link.delay_ms.fetch_max(REQUEST_DELAY_MS, SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(SeqCst) {
                create(place, "built.db", row.load(SeqCst) + 1);
                rename(place, "built.db", SAVED);
                row.fetch_add(1, SeqCst);
                std::thread::sleep(SAVE_INTERVAL);
            }
        });
        let _stop = Stop(&has_ended);
        wait_for("two saves", || (row.load(SeqCst) > 2).then_some(()));
        check(&row);
    });
}

fn stored_row(place: &Place) -> u32 {
    place.restored("URL/saved.db").parse().expect("one row")
}

/// Regression: each file was replaced during the download of its stream, and the next one began that again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn saves_that_are_faster_than_the_link_are_replicated() {
    let place = Place::new(Kind::Server);
    create(&place, SAVED, 1);
    let _sidecar = place.sidecar("URL data/");
    while_saving(&place, |row| {
        let saved = row.load(SeqCst);
        wait_for("a later save to be stored", || (stored_row(&place) > saved).then_some(()));
    });
}

/// Regression: each file was replaced while its stream was being created, and the next one began that again.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_is_replicated_during_such_saves() {
    let place = Place::new(Kind::Server);
    create(&place, "data/other.db", 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.link.delay_ms.store(4 * REQUEST_DELAY_MS, SeqCst);
    while_saving(&place, |row| {
        let saved = row.load(SeqCst);
        confirm(&gated);
        assert!(stored_row(&place) >= saved);
    });
}

/// Regression: it lost its turn with each save, and there was always an older replacement of another name.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_that_is_saved_most_often_gets_its_turn() {
    const NAMES: [&str; 4] = [SAVED, "data/a.db", "data/b.db", "data/c.db"];
    let place = Place::new(Kind::Server);
    NAMES.iter().for_each(|name| create(&place, name, 1));
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.link.delay_ms.store(3 * REQUEST_DELAY_MS, SeqCst);
    let saved = AtomicU32::new(1);
    std::thread::scope(|scope| {
        let mut response = None;
        for row in 2.. {
            for name in [NAMES[1 + row as usize % 3], SAVED] {
                create(&place, "built.db", row);
                rename(&place, "built.db", name);
            }
            saved.store(row, SeqCst);
            std::thread::sleep(SAVE_INTERVAL / 3);
            let check = || {
                let saved = saved.load(SeqCst);
                confirm(&gated);
                assert!(stored_row(&place) >= saved);
            };
            if row > 10 && response.get_or_insert_with(|| scope.spawn(check)).is_finished() {
                break;
            }
        }
    });
}

/// Regression: a response waited for each next file, until the saves ended.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_passes_during_such_saves_once_a_later_one_is_replicated() {
    let place = Place::new(Kind::Server);
    create(&place, SAVED, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    while_saving(&place, |row| {
        for _ in 0..2 {
            let saved = row.load(SeqCst);
            confirm(&gated);
            assert!(stored_row(&place) >= saved);
        }
    });
}

/// Regression: the status was that of the download, which has nothing to send.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_that_waits_for_another_upload_is_not_protected() {
    let place = Place::new(Kind::Server);
    create(&place, SAVED, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.link.refuses_commits.store(true, SeqCst);
    create(&place, "data/app.db", 2);
    create(&place, "built.db", 3);
    rename(&place, "built.db", SAVED);
    wait_for("the verdict", || {
        let status = place.run("db status --check data/saved.db");
        (status.status != 0 && status.stderr.contains("has replaced")).then_some(())
    });
    place.link.refuses_commits.store(false, SeqCst);
    confirm(&gated);
    place.run("db status --check data/saved.db").ok();
}

/// Regression: each save paused the examination of the directory, which therefore never ended.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_passes_while_many_tenants_are_saved_through_temporary_names() {
    const TENANTS: u32 = 10;
    const TURN: Duration = Duration::from_millis(100);
    let place = Place::new(Kind::Server);
    let name = |row: u32| format!("{}.db", row % TENANTS);
    let save = |row: u32| {
        let file = format!("data/{}", name(row));
        create(&place, &format!("{file}.tmp"), row);
        std::thread::sleep(TURN);
        rename(&place, &format!("{file}.tmp"), &file);
    };
    (0..TENANTS).for_each(save);
    let gated = place.gated("URL data/");
    confirm(&gated);
    let (saves, has_ended) = (AtomicU32::new(TENANTS), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(SeqCst) {
                save(saves.load(SeqCst));
                saves.fetch_add(1, SeqCst);
            }
        });
        let _stop = Stop(&has_ended);
        wait_for("two saves of each", || (saves.load(SeqCst) > 3 * TENANTS).then_some(()));
        let saved = saves.load(SeqCst);
        confirm(&gated);
        for row in saved - TENANTS..saved {
            let stored: u32 = place.restored(&format!("URL/{}", name(row))).parse().expect("one row");
            assert!(stored >= row, "{stored} < {row}");
        }
    });
}

/// Regression: the check for another machine asked a capture that had just ended, and reset the connection.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn save_during_the_check_of_ownership_resets_no_response() {
    let place = Place::new(Kind::Server);
    create(&place, SAVED, 1);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    create(&place, "data/new.db", 2);
    wait_for("the new database", || (place.run("db status --check data/new.db").status == 0).then_some(()));
    wait_for("its upload", || (place.run("db restore --detached URL/new.db copy.db").status == 0).then_some(()));
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some(("HEAD /v1/stream/apps/app/.protect ", false));
    let client = respond(&gated);
    wait_for("the check", || held().filter(|(_, has_come)| *has_come));
    create(&place, "built.db", 3);
    rename(&place, "built.db", SAVED);
    gated.capture.wait_for("saved.db to");
    // Long enough for the old capture to close its mirror.
    std::thread::sleep(Duration::from_millis(300));
    *held() = None;
    assert_eq!(line(&client), Ok("saved\n".to_owned()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_keeps_the_mirror() {
    for flags in ["", "--files"] {
        let place = Place::new(Kind::Server);
        create(&place, SAVED, 1);
        let gated = place.gated(&format!("URL data/ {flags}"));
        confirm(&gated);
        let mirror = std::fs::File::open(place.path("data/saved.db-capture/mirror")).unwrap();
        for row in 2..6 {
            create(&place, "built.db", row);
            if row % 2 == 0 {
                rename(&place, "built.db", SAVED);
            } else {
                std::fs::write(place.path(SAVED), "").unwrap();
                // Capture sees the empty file, as it may while a large one is being saved.
                std::thread::sleep(Duration::from_millis(5));
                std::fs::copy(place.path("built.db"), place.path(SAVED)).unwrap();
                std::fs::remove_file(place.path("built.db")).unwrap();
            }
            confirm(&gated);
            assert_eq!(mirror.metadata().unwrap().nlink(), 1, "{flags} {row}");
            assert_eq!(stored_row(&place), row);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commits_of_a_replacement_wait_for_the_files_before_them() {
    let place = Place::new(Kind::Server);
    create(&place, SAVED, 1);
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    create(&place, "built.db", 2);
    rename(&place, "built.db", SAVED);
    confirm(&gated);
    place.link.holds_uploads.store(true, SeqCst);
    stock_write(&place.path("noise.db"), "CREATE TABLE t AS SELECT randomblob(1000000)");
    std::fs::write(place.path("data/upload"), &std::fs::read(place.path("noise.db")).unwrap()[1..]).unwrap();
    stock_write(&place.path(SAVED), "UPDATE t SET n = 3");
    let client = respond(&gated);
    // Long enough for a commit that does not wait.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(stored_row(&place), 2);
    place.link.holds_uploads.store(false, SeqCst);
    assert_eq!(line(&client), Ok("saved\n".to_owned()));
    assert_eq!(stored_row(&place), 3);
}
