//! Databases of a directory that get other names, or more than one.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, WAL_MODE, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{program, wait_for};
use rusqlite::Connection;
use std::fs;
use std::os::unix::fs::symlink;
use std::sync::atomic::Ordering::SeqCst;

const FILE: &str = "data/old/a.db";

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn link_can_take_the_name_of_a_renamed_database_or_folder() {
    for (old, new, stream) in [(FILE, "data/old/b.db", "URL/old/b.db"), ("data/old", "data/new", "URL/new/a.db")] {
        let place = Place::new(Kind::Folder);
        create(&place, FILE, 1);
        let gated = place.gated("URL data/");
        confirm(&gated);
        unseen(&gated, || {
            fs::rename(place.path(old), place.path(new)).unwrap();
            symlink(place.path(new), place.path(old)).unwrap();
        });
        for row in [2, 3] {
            stock_write(&place.path(FILE), &insert(row));
            confirm(&gated);
        }
        drop(gated);
        assert_eq!(place.restored(stream), "1,2,3");
        place.sql("URL data/ --timeout-s 5", FILE, &insert(4)).ok();
        assert_eq!(place.restored(stream), "1,2,3,4");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_of_an_open_database_can_be_renamed_only_within_what_is_protected() {
    for (new, is_covered) in [("data/new", true), ("data/excluded", false), ("outside", false)] {
        let place = Place::new(Kind::Folder);
        create(&place, FILE, 1);
        let gated = place.gated("URL data/ --exclude excluded");
        let open = Connection::open(place.path(FILE)).unwrap();
        open.execute_batch(&format!("{WAL_MODE}; {}", insert(2))).unwrap();
        confirm(&gated);
        let (client, mut response) = gated.connection();
        fs::rename(place.path("data/old"), place.path(new)).unwrap();
        open.execute_batch(&insert(3)).unwrap();
        drop(std::io::Write::write_all(&mut response, b"saved\n"));
        assert_eq!(line(&client) == Ok("saved\n".to_owned()), is_covered, "{new}");
        if is_covered {
            open.execute_batch(&insert(4)).unwrap();
            confirm(&gated);
            assert_eq!(place.restored("URL/new/a.db"), "1,2,3,4");
        } else {
            gated.capture.ends(1, "file_replaced");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_can_be_copied_by_hard_links() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    unseen(&gated, || {
        let copied = program("/bin/cp").arg("-al").args(["data/old", "data/new"].map(|name| place.path(name))).status();
        assert!(copied.unwrap().success());
    });
    confirm(&gated);
    stock_write(&place.path(FILE), &insert(2));
    gated.capture.stop();
    assert_eq!(["URL/old/a.db", "URL/new/a.db"].map(|url| place.restored(url)), ["1,2", "1,2"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_gives_a_name_to_the_later_of_a_database_and_a_folder() {
    for (first, second) in [("t", "t/a.db"), ("t/a.db", "t")] {
        let place = Place::new(Kind::Folder);
        create(&place, &format!("data/{first}"), 1);
        let gated = place.gated("URL data/");
        confirm(&gated);
        fs::remove_file(place.path("data/t")).or_else(|_| fs::remove_dir_all(place.path("data/t"))).unwrap();
        confirm(&gated);
        create(&place, &format!("data/{second}"), 7);
        confirm(&gated);
        place.run("db restore URL copies/").ok();
        assert_eq!(stock(&place.path("copies").join(second), ROWS), "7\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn temporary_database_can_be_deleted_under_a_descriptor_that_is_no_connection() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = place.gated("URL data/");
    let _leaked = fs::File::create(place.path("data/export.db")).unwrap();
    create(&place, "data/export.db", 1);
    confirm(&gated);
    stock_write(&place.path("data/export.db"), &insert(2));
    fs::remove_file(place.path("data/export.db")).unwrap();
    confirm(&gated);
    gated.capture.stop();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damaged_replacement_keeps_the_verdict_at_not_protected() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let mut damaged = fs::read(place.path(FILE)).unwrap();
    damaged[4_096..].fill(0xff);
    fs::write(place.path("import.db"), damaged).unwrap();
    create(&place, "sound.db", 7);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    fs::rename(place.path("import.db"), place.path(FILE)).unwrap();
    let client = respond(&gated);
    gated.capture.wait_for("the gate holds responses until");
    assert_eq!(place.run("db status data/ --check").status, 5);
    fs::rename(place.path("sound.db"), place.path(FILE)).unwrap();
    assert_eq!(line(&client).as_deref(), Ok("saved\n"));
    wait_for("the verdict", || (place.run("db status data/ --check").status == 0).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_in_a_later_format_is_not_protected_and_is_not_taken_for_damaged() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    let mut later = fs::read(place.path(FILE)).unwrap();
    later[18..20].fill(0xff);
    fs::write(place.path("data/later.db"), &later).unwrap();
    confirm(&gated);
    assert_eq!(place.run("db status data/ --check").status, 5);
    gated.capture.stop();
    fs::write(place.path(FILE), &later).unwrap();
    place.run("protect URL data/ -- true").fails(1, &["not_a_database"]);
    assert!(fs::read(place.path(FILE)).unwrap() == later);
}

/// The small new file overtook the upload of the renamed one, and a wipe then left the old rows under neither name.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotated_database_stays_in_its_stream_until_its_new_name_is_replicated() {
    // A smaller file would go to the catalog, which orders its uploads itself.
    const FILES: &str = "--files --files-wait 100KiB";
    for (flag, is_stalled) in [("", true), (FILES, true), (FILES, false)] {
        let place = Place::new(Kind::Server);
        create(&place, FILE, 1);
        stock_write(&place.path(FILE), "CREATE TABLE filler AS SELECT randomblob(1000000)");
        place.run(&format!("protect URL data/ {flag} -- true")).ok();
        let mut gated = place.gated(&format!("URL data/ {flag}"));
        place.link.stalls_uploads.store(is_stalled, SeqCst);
        unseen(&gated, || {
            fs::rename(place.path(FILE), place.path("data/archive.db")).unwrap();
            fs::write(place.path("data/rotation.txt"), "done").unwrap();
            create(&place, FILE, 7);
        });
        let client = respond(&gated);
        if is_stalled {
            gated.capture.wait_for("the gate holds responses until the stream has the first copy");
            assert_eq!(place.restored("URL/old/a.db"), "1", "{flag}");
        } else {
            assert_eq!(line(&client).as_deref(), Ok("saved\n"));
            assert_eq!(["URL/archive.db", "URL/old/a.db"].map(|url| place.restored(url)), ["1", "7"]);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_by_a_link_keeps_its_order_across_a_kill() {
    let place = Place::new(Kind::Server);
    create(&place, FILE, 1);
    stock_write(&place.path(FILE), "CREATE TABLE filler AS SELECT randomblob(1000000)");
    place.run("protect URL data/ -- true").ok();
    place.link.stalls_uploads.store(true, SeqCst);
    for is_first_run in [true, false] {
        let mut gated = place.gated("URL data/");
        if is_first_run {
            unseen(&gated, || {
                fs::hard_link(place.path(FILE), place.path("data/archive.db")).unwrap();
                fs::remove_file(place.path(FILE)).unwrap();
                create(&place, FILE, 7);
            });
        }
        let _client = respond(&gated);
        gated.capture.wait_for("the gate holds responses until the stream has the first copy");
        assert_eq!(place.restored("URL/old/a.db"), "1", "first run: {is_first_run}");
    }
    place.link.stalls_uploads.store(false, SeqCst);
    place.run("protect URL data/ -- true").ok();
    place.run("db restore URL copies/").ok();
    assert_eq!(["archive.db", "old/a.db"].map(|name| stock(&place.path("copies").join(name), ROWS)), ["1\n", "7\n"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_waits_for_a_copy_of_the_old_database_even_if_that_is_renamed() {
    const FILES: &str = "--files --files-wait 100KiB";
    for (flag, is_stalled) in [("", true), (FILES, true), ("", false), (FILES, false)] {
        let place = Place::new(Kind::Server);
        create(&place, FILE, 1);
        stock_write(&place.path(FILE), "CREATE TABLE filler AS SELECT randomblob(1000000)");
        place.run(&format!("protect URL data/ {flag} -- true")).ok();
        let mut gated = place.gated(&format!("URL data/ {flag}"));
        place.link.stalls_uploads.store(is_stalled, SeqCst);
        unseen(&gated, || {
            fs::copy(place.path(FILE), place.path("data/partial.db")).unwrap();
            fs::remove_file(place.path(FILE)).unwrap();
            create(&place, FILE, 7);
        });
        let client = respond(&gated);
        if is_stalled {
            gated.capture.wait_for("the gate holds responses until the stream has the first copy");
            assert_eq!(place.restored("URL/old/a.db"), "1", "{flag}");
        } else {
            gated.capture.wait_for("partial.db");
            fs::rename(place.path("data/partial.db"), place.path("data/archive.db")).unwrap();
            assert_eq!([client, respond(&gated)].map(|client| line(&client).unwrap()), ["saved\n"; 2]);
            assert_eq!(["URL/archive.db", "URL/old/a.db"].map(|url| place.restored(url)), ["1", "7"]);
        }
    }
}
