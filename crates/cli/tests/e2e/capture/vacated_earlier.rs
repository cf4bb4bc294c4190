//! Restores and rollbacks to a time at which a name was vacant, although it has had a database since.

use super::directories::confirm;
use super::files::interruptions::kill_at_each_write;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use super::vacated::{LIVE, STAGED, databases, rename};
use crate::content::{stock, stock_write};
use crate::fixture::{copy_folder, wait_for};
use std::collections::BTreeSet;
use std::fs;

/// Commits this row in a run of its own, and returns the time of that commit.
fn write(place: &Place, file: &str, row: u64) -> String {
    place.sql("URL data/", file, &insert(row)).ok();
    let name = file.strip_prefix("data/").expect("a member");
    let history = place.run(&format!("db history --json URL/{name}")).json();
    history["last"]["time"].as_str().expect("a time").to_owned()
}

/// Builds a database with this row under the staging name, and renames it into place. Returns a time in between.
fn migrate(place: &Place, row: u32) -> String {
    create(place, "built.db", row);
    place.run(&format!("protect URL data/ -- /bin/mv built.db {STAGED}")).ok();
    let while_staged = write(place, STAGED, 0);
    place.run(&format!("protect URL data/ -- /bin/mv {STAGED} {LIVE}")).ok();
    while_staged
}

fn restored_at(place: &Place, time: &str) -> Vec<String> {
    drop(fs::remove_dir_all(place.path("restored")));
    place.run(&format!("db restore --at {time} URL restored/")).ok();
    databases(place, "restored")
}

/// Returns the message with the command that undoes it.
fn roll_back(place: &Place, time: &str) -> String {
    place.run(&format!("db rollback URL --yes --at {time}")).ok()
}

#[track_caller]
fn assert_start_gives(place: &Place, expected: &[&str]) {
    drop(fs::remove_dir_all(place.path("new")));
    for folder in ["data", "new", "data"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        assert_eq!(databases(place, folder), expected, "{folder}");
    }
}

/// Regression: only the last rename of a name was known, so the staged file came back for every earlier time.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_gives_the_names_of_its_time_after_any_number_of_migrations() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        let mut expected = Vec::new();
        for row in 1..=4 {
            let earlier = (row > 1).then(|| format!("app.db {},0,9", row - 1));
            expected.push((
                migrate(&place, row),
                Vec::from_iter(earlier.into_iter().chain([format!("staged.db {row},0")])),
            ));
            expected.push((write(&place, LIVE, 9), vec![format!("app.db {row},0,9")]));
        }
        for (time, names) in expected {
            assert_eq!(restored_at(&place, &time), names, "{kind:?} {time}");
        }
    }
}

/// Regression: the program then migrated the stale file over its later rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_between_two_migrations_brings_no_staged_file_back() {
    let place = Place::new(Kind::Folder);
    migrate(&place, 1);
    let between = write(&place, LIVE, 9);
    migrate(&place, 2);
    roll_back(&place, &between);
    assert_start_gives(&place, &["app.db 1,0,9"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn undoing_a_rollback_takes_the_name_away_that_it_has_brought_back() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        let before = migrate(&place, 1);
        write(&place, LIVE, 9);
        let mut printed = roll_back(&place, &before);
        for (has_started, has_staged) in [(true, false), (true, true), (false, false)] {
            if has_started {
                place.run("protect URL data/ -- true").ok();
            }
            let undo = printed.split('`').find_map(|it| it.split_once("--at ")).expect("a command").1;
            printed = roll_back(&place, undo);
            let staged = has_staged.then_some("staged.db 1,0");
            assert_start_gives(&place, &Vec::from_iter(["app.db 1,0,9"].into_iter().chain(staged)));
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_sets_the_unsent_changes_of_a_name_that_was_vacant_aside() {
    let place = Place::new(Kind::Folder);
    migrate(&place, 1);
    let vacant = write(&place, LIVE, 9);
    create(&place, "built.db", 2);
    place.run(&format!("protect URL data/ -- /bin/mv built.db {STAGED}")).ok();
    stock_write(&place.path(STAGED), &insert(3));
    roll_back(&place, &vacant);
    assert_start_gives(&place, &["app.db 1,0,9"]);
    let lost = fs::read_dir(place.path("data/staged.db-capture/mirror-highwater/lost")).unwrap();
    let kept = lost.map(|entry| entry.unwrap().path()).find(|path| path.extension() == Some("db".as_ref()));
    assert_eq!(stock(&kept.expect("the file is kept"), ROWS), "2,3\n");
    // The name is free for the next migration.
    migrate(&place, 4);
    assert_start_gives(&place, &["app.db 4,0"]);
}

/// Such a file adds no commit to its stream.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_that_a_copy_has_brought_back_is_restored_for_later_times() {
    let place = Place::new(Kind::Folder);
    create(&place, STAGED, 7);
    place.run("protect URL data/ -- true").ok();
    copy_folder(&place.path("data"), &place.path("backup"));
    place.run(&format!("protect URL data/ -- /bin/mv {STAGED} {LIVE}")).ok();
    rename(&place, "backup/staged.db-capture", "data/staged.db-capture");
    fs::copy(place.path("backup/staged.db"), place.path(STAGED)).unwrap();
    place.run("protect URL data/ -- true").ok();
    let later = write(&place, LIVE, 8);
    assert_eq!(restored_at(&place, &later), ["app.db 7,8", "staged.db 7"]);
}

/// Regression: its fence brought the name back, before the record that makes a start finish it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_after_a_killed_rollback_has_the_names_of_one_time() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/old.db", 5);
    migrate(&place, 1);
    let time = write(&place, LIVE, 9);
    place.run(&format!("protect URL data/ -- /bin/mv {LIVE} data/old.db")).ok();
    create(&place, "built.db", 2);
    place.run(&format!("protect URL data/ -- /bin/mv built.db {STAGED}")).ok();
    let mut seen = BTreeSet::new();
    kill_at_each_write(&place, &format!("db rollback URL --yes --at {time}"), |point| {
        place.run(&format!("protect URL new-{point}/ -- true")).ok();
        seen.insert(databases(&place, &format!("new-{point}")).join("; "));
        true
    });
    assert_eq!(Vec::from_iter(seen), ["app.db 1,0,9; old.db 5", "old.db 1,0,9; staged.db 2"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_covers_a_vacant_name_that_is_used_again_after_its_plan() {
    let place = Place::new(Kind::Server);
    migrate(&place, 1);
    let vacant = write(&place, LIVE, 9);
    let gated = place.gated("URL data/");
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some(("POST /v1/stream/apps/app/.protect ", false));
    std::thread::scope(|scope| {
        scope.spawn(|| roll_back(&place, &vacant));
        wait_for("the fence", || held().filter(|(_, has_come)| *has_come));
        create(&place, STAGED, 2);
        confirm(&gated);
        *held() = None;
    });
    drop(gated);
    assert_start_gives(&place, &["app.db 1,0,9"]);
}
