//! Renames that an outage has kept from the URL when `protect` is killed.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::vacated::{LIVE, STAGED, databases, rename};
use crate::content::stock_write;
use crate::fixture::{copy_folder, wait_for};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Regression: the start took the first rename of that name for the last, or failed because no database had a mirror.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_outlasts_a_restart_in_its_outage() {
    for is_second_rename in [false, true] {
        let mut place = Place::new(Kind::Server);
        create(&place, STAGED, 1);
        let mut gated = place.gated("URL data/");
        confirm(&gated);
        if is_second_rename {
            rename(&place, STAGED, "data/z.db");
            confirm(&gated);
            create(&place, STAGED, 7);
            confirm(&gated);
        }
        place.set_down(true);
        rename(&place, STAGED, LIVE);
        gated.capture.wait_for("app.db to");
        wait_for("the old name's end", || (!place.path("data/staged.db-capture").exists()).then_some(()));
        drop(gated);
        let gated = place.gated("URL data/");
        place.set_down(false);
        confirm(&gated);
        drop(gated);
        place.run("protect URL elsewhere/ -- true").ok();
        let expected: &[&str] = if is_second_rename { &["app.db 7", "z.db 1"] } else { &["app.db 1"] };
        assert_eq!(databases(&place, "elsewhere"), expected);
    }
}

/// Archives a database with row 1 in an outage, creates one with row 7 in its place, and kills `protect`. The archive's
/// upload is then held. An unsent commit keeps the old mirror in place.
fn rotate_in_outage(archive_bytes: u32, has_unsent_commit: bool) -> Place {
    let mut place = Place::new(Kind::Server);
    create(&place, LIVE, 1);
    stock_write(&place.path(LIVE), &format!("CREATE TABLE large AS SELECT randomblob({archive_bytes})"));
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    if has_unsent_commit {
        stock_write(&place.path(LIVE), "PRAGMA user_version = 1");
        drop(respond(&gated));
        gated.capture.wait_for("the gate holds responses");
    }
    unseen(&gated, || {
        rename(&place, LIVE, "data/archive.db");
        create(&place, LIVE, 7);
    });
    gated.capture.wait_for("archive.db to");
    let has_mirror = || place.path("data/app.db-capture/mirror-highwater").exists();
    wait_for("the old database's end", || (has_mirror() == has_unsent_commit).then_some(()));
    drop(gated);
    place.link.holds_uploads.store(true, SeqCst);
    place
}

/// Regression: the new database replaced the old rows first, so that no name had them.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_keeps_its_order_across_restarts() {
    for case in [(true, true, 1), (true, false, 1), (false, false, 1), (true, true, 3)] {
        let (starts_in_outage, has_unsent_commit, starts) = case;
        let mut place = rotate_in_outage(500_000, has_unsent_commit);
        let gated = starts_in_outage.then(|| place.gated("URL data/"));
        place.set_down(false);
        let mut gated = gated.unwrap_or_else(|| place.gated("URL data/"));
        for _ in 1..starts {
            drop(gated);
            gated = place.gated("URL data/");
        }
        let client = respond(&gated);
        // Long enough for the retry of an upload that does not wait.
        std::thread::sleep(Duration::from_secs(4));
        assert_eq!(place.restored("URL/app.db"), "1", "{case:?}");
        place.link.holds_uploads.store(false, SeqCst);
        assert_eq!(line(&client), Ok("saved\n".to_owned()));
        assert_eq!([place.restored("URL/archive.db"), place.restored("URL/app.db")], ["1", "7"]);
    }
}

/// Regression: the new database sent nothing meanwhile, so the stop gave it up.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stop_waits_for_a_slow_upload_that_a_rotation_follows() {
    let mut place = rotate_in_outage(8_000_000, true);
    place.link.holds_uploads.store(false, SeqCst);
    place.link.is_slow.store(true, SeqCst);
    let running = place.sidecar("URL data/ --timeout-s 5");
    place.set_down(false);
    wait_for("its upload", || (place.run("stream head URL/archive.db").status == 0).then_some(()));
    running.stop();
    assert_eq!([place.restored("URL/archive.db"), place.restored("URL/app.db")], ["1", "7"]);
}

/// Regression: one file was set aside, and the other kept as if the first had left its name, so both had the same rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_of_the_directory_undoes_both_halves_of_an_unsent_swap() {
    let mut place = Place::new(Kind::Server);
    create(&place, LIVE, 1);
    create(&place, STAGED, 7);
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    unseen(&gated, || {
        for (from, to) in [(LIVE, "data/swap"), (STAGED, LIVE), ("data/swap", STAGED)] {
            rename(&place, from, to);
        }
    });
    let has_mirror = |name: &&str| place.path(&format!("{name}-capture/mirror-highwater")).exists();
    wait_for("both ends", || (![LIVE, STAGED].iter().any(has_mirror)).then_some(()));
    drop(gated);
    place.set_down(false);
    copy_folder(&place.path("data"), &place.path("copy"));
    place.run("protect URL copy/ -- true").ok();
    assert_eq!(databases(&place, "copy"), ["app.db 1", "staged.db 7"]);
}

/// Regression: the middle name joined the run last, so the new database did not wait for it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_of_two_generations_keeps_its_order_across_restarts() {
    const OLDER: &str = "data/app.db.1";
    for starts in [1, 2] {
        let mut place = Place::new(Kind::Server);
        create(&place, OLDER, 9);
        create(&place, LIVE, 1);
        stock_write(&place.path(LIVE), "CREATE TABLE large AS SELECT randomblob(500000)");
        let mut gated = place.gated("URL data/");
        confirm(&gated);
        place.set_down(true);
        unseen(&gated, || {
            rename(&place, OLDER, "data/app.db.2");
            rename(&place, LIVE, OLDER);
            create(&place, LIVE, 7);
        });
        gated.capture.wait_for("app.db.2 to");
        drop(gated);
        place.link.holds_uploads.store(true, SeqCst);
        place.set_down(false);
        let mut gated = place.gated("URL data/");
        for _ in 1..starts {
            wait_for("the oldest", || (place.run("db verify URL/app.db.2").status == 0).then_some(()));
            drop(gated);
            gated = place.gated("URL data/");
        }
        let client = respond(&gated);
        // Long enough for an upload that does not wait.
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(place.restored("URL/app.db"), "1", "{starts}");
        place.link.holds_uploads.store(false, SeqCst);
        assert_eq!(line(&client), Ok("saved\n".to_owned()));
        assert_eq!(
            ["app.db", "app.db.1", "app.db.2"].map(|name| place.restored(&format!("URL/{name}"))),
            ["7", "1", "9"]
        );
    }
}

/// Regression: the stream of the staging name kept the first file, which came back. A program that found it migrated it
/// over its later rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn staging_name_stays_away_if_its_file_is_replaced_again_before_it_is_sent() {
    for second in [STAGED, "built.db"] {
        let mut place = Place::new(Kind::Server);
        create(&place, LIVE, 1);
        create(&place, STAGED, 2);
        let gated = place.gated("URL data/");
        confirm(&gated);
        place.set_down(true);
        let await_joins = |name: &str, count| {
            wait_for("a join", || (gated.capture.log().matches(&format!("{name} to")).count() >= count).then_some(()));
        };
        rename(&place, STAGED, LIVE);
        await_joins(LIVE, 1);
        create(&place, second, 3);
        await_joins(STAGED, usize::from(second == STAGED));
        rename(&place, second, LIVE);
        await_joins(LIVE, 2);
        place.set_down(false);
        confirm(&gated);
        drop(gated);
        for folder in ["new", "data"] {
            place.run(&format!("protect URL {folder}/ -- true")).ok();
            assert_eq!(databases(&place, folder), ["app.db 3"], "{second}, {folder}");
        }
    }
}

/// Regression: the start took what was left of that name for the damaged copy of a database, and refused to run.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_that_a_database_has_passed_through_in_an_outage_does_not_fail_a_start() {
    let mut place = Place::new(Kind::Server);
    create(&place, "data/other.db", 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    // The first one leaves an empty stream, and the second one the start of a mirror.
    let pass_through = |place: &mut Place, name: &str, row| {
        place.set_down(true);
        create(place, STAGED, row);
        wait_for("the mirror", || place.path("data/staged.db-capture/mirror").exists().then_some(()));
        rename(place, STAGED, name);
        wait_for("the new name", || gated.capture.log().contains(&format!("{name} to")).then_some(()));
    };
    pass_through(&mut place, "data/first.db", 4);
    place.set_down(false);
    confirm(&gated);
    wait_for("the first end", || (!place.path("data/staged.db-capture").exists()).then_some(()));
    pass_through(&mut place, LIVE, 2);
    drop(gated);
    place.set_down(false);
    place.run("protect URL data/ -- true").ok();
    create(&place, STAGED, 3);
    for folder in ["data", "new"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        assert_eq!(databases(&place, folder), ["app.db 2", "first.db 4", "other.db 1", "staged.db 3"], "{folder}");
    }
}

/// Regression: no rename was recorded for a file that had never been logged, so the database before it came back.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_stays_away_if_a_file_overwrites_its_database_and_moves_on_in_one_outage() {
    let mut place = Place::new(Kind::Server);
    create(&place, "data/upload.db", 1);
    create(&place, STAGED, 2);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    rename(&place, "data/upload.db", STAGED);
    gated.capture.wait_for("staged.db to");
    // Its capture opens a file only once that has not been written for a moment.
    std::thread::sleep(Duration::from_millis(500));
    rename(&place, STAGED, LIVE);
    gated.capture.wait_for("app.db to");
    place.set_down(false);
    confirm(&gated);
    drop(gated);
    place.run("protect URL elsewhere/ -- true").ok();
    assert_eq!(databases(&place, "elsewhere"), ["app.db 1"]);
}
