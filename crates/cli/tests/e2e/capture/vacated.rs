//! Names whose database the program has renamed, or has replaced with another kind of file.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{copy_folder, text, wait_for};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

pub const LIVE: &str = "data/app.db";
pub const STAGED: &str = "data/staged.db";

pub fn rename(place: &Place, from: &str, to: &str) {
    fs::rename(place.path(from), place.path(to)).expect("it can be renamed");
}

/// Each database of a folder with its rows.
pub fn databases(place: &Place, folder: &str) -> Vec<String> {
    let files = fs::read_dir(place.path(folder)).expect("a folder").map(|entry| entry.expect("an entry").path());
    let describe = |file: std::path::PathBuf| {
        format!("{} {}", text(file.file_name().expect("a name").as_ref()), stock(&file, ROWS).trim())
    };
    let mut found = Vec::from_iter(files.filter(|file| file.is_file()).map(describe));
    found.sort();
    found
}

/// The program applied its staged backup again at each start, and so overwrote confirmed writes.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_of_a_renamed_database_does_not_return_after_a_kill() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        create(&place, LIVE, 1);
        create(&place, STAGED, 7);
        let gated = place.gated("URL data/");
        confirm(&gated);
        rename(&place, STAGED, LIVE);
        stock_write(&place.path(LIVE), &insert(8));
        confirm(&gated);
        drop(gated);
        place.run("db restore URL copies/").ok();
        for folder in ["data", "elsewhere"] {
            place.run(&format!("protect URL {folder}/ -- true")).ok();
        }
        let moved = format!("file://{}", text(&place.path("moved")));
        place.run(&format!("db move --yes URL {moved}")).ok();
        place.run(&format!("protect {moved} after-move/ -- true")).ok();
        for folder in ["copies", "data", "elsewhere", "after-move"] {
            assert_eq!(databases(&place, folder), ["app.db 7,8"], "{kind:?}, {folder}");
        }
        assert_eq!(place.restored("URL/staged.db"), "7");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_stays_away_without_a_gate_and_can_be_used_again() {
    let place = after_a_rename(Kind::Folder);
    let mut sidecar = place.sidecar("URL data/");
    assert_eq!(databases(&place, "data"), ["app.db 7"]);
    rename(&place, LIVE, "data/kept.db");
    sidecar.wait_for("no start restores its old name");
    drop(sidecar);
    place.sql("URL elsewhere/", "elsewhere/staged.db", "CREATE TABLE t AS SELECT 9 AS n").ok();
    place.run("protect URL third/ -- true").ok();
    assert_eq!(databases(&place, "third"), ["kept.db 7", "staged.db 9"]);
}

/// A place whose program has renamed a database with row 7 from [`STAGED`] to [`LIVE`], and has ended.
fn after_a_rename(kind: Kind) -> Place {
    let place = Place::new(kind);
    create(&place, STAGED, 7);
    place.run(&format!("protect URL data/ -- /bin/mv {STAGED} {LIVE}")).ok();
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_can_be_used_again_after_a_start_in_an_outage() {
    for is_same_file in [false, true] {
        let mut place = after_a_rename(Kind::Server);
        place.set_down(true);
        let gated = place.gated("URL data/");
        place.set_down(false);
        if is_same_file {
            rename(&place, LIVE, STAGED);
        } else {
            create(&place, STAGED, 9);
        }
        confirm(&gated);
        drop(gated);
        place.run("protect URL elsewhere/ -- true").ok();
        let expected: &[&str] = if is_same_file { &["staged.db 7"] } else { &["app.db 7", "staged.db 9"] };
        assert_eq!(databases(&place, "elsewhere"), expected);
    }
}

/// Regression: the claim extended the old stream after its end was recorded, which brought the old name back.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_stays_away_if_its_claim_arrives_after_the_rename() {
    let mut place = after_a_rename(Kind::Server);
    place.set_down(true);
    let mut gated = place.gated("URL data/");
    // The first claim repeats the last run's epoch, and is refused.
    let refused = place.link.commit_writes.load(SeqCst) + 1;
    place.link.commit_writes_max.store(refused, SeqCst);
    place.set_down(false);
    wait_for("the claim", || (place.link.commit_writes.load(SeqCst) > refused).then_some(()));
    rename(&place, LIVE, "data/kept.db");
    let client = respond(&gated);
    gated.capture.wait_for("kept.db to");
    // Long enough for a record that does not wait for the claim, and then for the claim to arrive.
    std::thread::sleep(Duration::from_secs(1));
    place.link.commit_writes_max.store(0, SeqCst);
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(line(&client), Ok("saved\n".to_owned()));
    drop(gated);
    place.run("protect URL elsewhere/ -- true").ok();
    assert_eq!(databases(&place, "elsewhere"), ["kept.db 7"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_keeps_whatever_has_taken_an_old_name() {
    let scratch = Place::new(Kind::Folder);
    create(&scratch, "other.db", 9);
    for contents in [Vec::new(), b"a,b\n".to_vec(), fs::read(scratch.path("other.db")).unwrap()] {
        let place = after_a_rename(Kind::Folder);
        fs::write(place.path(STAGED), &contents).unwrap();
        for _ in 0..2 {
            place.run("protect URL data/ -- true").ok();
        }
        let found = fs::read(place.path(STAGED)).unwrap();
        // An empty file is stored as a database without tables.
        if contents.is_empty() {
            assert_eq!(stock(&place.path(STAGED), "SELECT count(*) FROM sqlite_schema"), "0\n");
        } else {
            assert!(found == contents);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_on_the_directory_bring_an_old_name_back_only_for_an_earlier_time() {
    let place = after_a_rename(Kind::Folder);
    let time = |url: &str| {
        let history = place.run(&format!("db history --json {url}")).json();
        history["last"]["time"].as_str().unwrap().to_owned()
    };
    place.sql("URL data/", LIVE, &insert(8)).ok();
    let (before, after) = (time("URL/staged.db"), time("URL/app.db"));
    place.sql("URL data/", LIVE, &insert(9)).ok();
    for (at, folder, expected) in [(&before, "before", "staged.db 7"), (&after, "after", "app.db 7,8")] {
        place.run(&format!("db restore --at {at} URL {folder}/")).ok();
        assert_eq!(databases(&place, folder), [expected]);
    }
    for command in ["retention URL 30d", "snapshot URL", &format!("rollback URL --at {after}")] {
        place.run(&format!("db {command} --yes")).ok();
    }
    place.run("protect URL elsewhere/ -- true").ok();
    assert_eq!(databases(&place, "elsewhere"), ["app.db 7,8"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_can_become_a_database_again_after_a_start_with_another_kind_of_file() {
    let place = Place::new(Kind::Folder);
    create(&place, LIVE, 1);
    fs::write(place.path("next"), "a,b\n").unwrap();
    place.run(&format!("protect URL data/ -- /bin/mv next {LIVE}")).ok();
    let gated = place.gated("URL data/");
    create(&place, "next", 7);
    rename(&place, "next", LIVE);
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "7");
}

/// Such a file adds nothing to the stream of its old name.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_returns_unchanged_to_its_name_is_restored_there() {
    let place = Place::new(Kind::Folder);
    create(&place, LIVE, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    for (from, to) in [(LIVE, STAGED), (STAGED, LIVE)] {
        rename(&place, from, to);
        confirm(&gated);
    }
    drop(gated);
    place.run("protect URL elsewhere/ -- true").ok();
    assert_eq!(databases(&place, "elsewhere"), ["app.db 1"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_renamed_to_an_unprotected_path_is_restored() {
    for to in ["outside.db", "data/excluded.db"] {
        let place = Place::new(Kind::Folder);
        create(&place, LIVE, 1);
        create(&place, "data/other.db", 2);
        let gated = place.gated("URL data/ --exclude excluded.db");
        confirm(&gated);
        rename(&place, LIVE, to);
        confirm(&gated);
        gated.capture.stop();
        let start = place.run("protect URL elsewhere/ -- true");
        assert!(start.stderr.contains("are restored: app.db."), "{}", start.stderr);
        start.ok();
        assert_eq!(databases(&place, "elsewhere"), ["app.db 1", "other.db 2"], "{to}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_has_replaced_a_database_blocks_no_start_and_is_not_protected_if_it_may_be_encrypted() {
    for (contents, status) in [(b"a,b\n".to_vec(), 0), (vec![0xa7; 8_192], 5)] {
        let place = Place::new(Kind::Folder);
        create(&place, LIVE, 1);
        create(&place, "data/other.db", 1);
        let check = || place.run("db status data/ --check").status;
        let mut gated = place.gated("URL data/");
        confirm(&gated);
        fs::write(place.path("next"), &contents).unwrap();
        rename(&place, "next", LIVE);
        gated.capture.wait_for("is no longer a complete database");
        wait_for("the mirror's removal", || (!place.path("data/app.db-capture/mirror").exists()).then_some(()));
        confirm(&gated);
        assert_eq!(check(), status);
        gated.capture.stop();

        let sidecar = place.sidecar("URL data/");
        assert_eq!(check(), status);
        let log = sidecar.stop();
        assert!(fs::read(place.path(LIVE)).unwrap() == contents);
        assert_eq!(place.restored("URL/app.db"), "1");
        let advice = log.split('`').find_map(|quoted| quoted.strip_prefix("highwater db delete")).unwrap();
        place.run(&format!("db delete --yes {advice}")).ok();
        let _sidecar = place.sidecar("URL data/");
        assert_eq!(check(), 0);
        assert!(!place.path("data/app.db-capture").exists());
    }
}

/// SQLite's `-journal` fits after these, but the suffix of Highwater's folder does not.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn longest_names_that_sqlite_allows_are_restored() {
    let place = Place::new(Kind::Folder);
    let names = [246, 247].map(|bytes| "n".repeat(bytes));
    let gated = place.gated("URL data/");
    for name in &names {
        create(&place, &format!("data/{name}"), 1);
    }
    confirm(&gated);
    drop(gated);
    place.run("db restore URL copies/").ok();
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
    }
    for folder in ["copies", "data", "elsewhere"] {
        assert_eq!(databases(&place, folder), names.clone().map(|name| format!("{name} 1")), "{folder}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_takes_a_deleted_name_unseen_blocks_no_start_and_displaces_nothing() {
    for (removal, is_database) in [("rm data/app.db", true), ("mv data/app.db out.db", true), ("rm data/app.db", false)]
    {
        let place = Place::new(Kind::Folder);
        create(&place, LIVE, 1);
        place.run(&format!("protect URL data/ -- /bin/{removal}")).ok();
        if is_database {
            create(&place, LIVE, 9);
        } else {
            fs::write(place.path(LIVE), "a,b\n").unwrap();
        }
        let contents = fs::read(place.path(LIVE)).unwrap();
        place.run("protect URL data/ -- true").ok();
        assert_eq!(place.restored("URL/app.db"), "1");
        let mut kept = place.path(LIVE);
        if is_database {
            kept = place.run(&format!("db status --json {LIVE}")).json()["lost"][0]["path"].as_str().unwrap().into();
        }
        assert!(fs::read(kept).unwrap() == contents, "{removal}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_does_not_return_if_the_renamed_file_is_compacted_at_once() {
    let place = Place::new(Kind::Folder);
    create(&place, LIVE, 1);
    create(&place, STAGED, 7);
    let gated = place.gated("URL data/");
    confirm(&gated);
    unseen(&gated, || {
        rename(&place, STAGED, LIVE);
        stock_write(&place.path(LIVE), &format!("VACUUM INTO '{}'", text(&place.path("data/compact"))));
        rename(&place, "data/compact", LIVE);
    });
    confirm(&gated);
    drop(gated);
    place.run("protect URL data/ -- true").ok();
    assert_eq!(databases(&place, "data"), ["app.db 7"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_volume_keeps_an_old_name_only_with_commits_that_its_stream_lacks() {
    for has_commit in [false, true] {
        let place = Place::new(Kind::Folder);
        create(&place, LIVE, 1);
        create(&place, "data/staged/a.db", 7);
        place.run("protect URL data/ -- true").ok();
        place.run("protect URL elsewhere/ -- /bin/mv elsewhere/staged/a.db elsewhere/app.db").ok();
        if has_commit {
            stock_write(&place.path("data/staged/a.db"), &insert(8));
        }
        place.run("protect URL data/ -- true").ok();
        assert_eq!(databases(&place, "data"), ["app.db 7"]);
        assert_eq!(place.path("data/staged").exists(), has_commit);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_during_an_outage_outlasts_a_kill() {
    // An unsent commit keeps the replaced database's capture from ending.
    for has_unsent_commit in [false, true] {
        let mut place = Place::new(Kind::Server);
        create(&place, LIVE, 1);
        create(&place, STAGED, 7);
        let mut gated = place.gated("URL data/");
        confirm(&gated);
        place.set_down(true);
        if has_unsent_commit {
            stock_write(&place.path(LIVE), &insert(2));
            let status = || place.run(&format!("db status {LIVE} --json")).json();
            wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
        }
        rename(&place, STAGED, LIVE);
        if has_unsent_commit {
            let state = place.path("data/app.db-capture/state.json");
            wait_for("the record", || fs::read_to_string(&state).ok().filter(|state| state.contains("\"replaces\":")));
        } else {
            gated.capture.wait_for("/app.db to ");
        }
        drop(gated);
        place.set_down(false);
        for folder in ["data", "elsewhere"] {
            place.run(&format!("protect URL {folder}/ -- true")).ok();
            assert_eq!(databases(&place, folder), ["app.db 7"], "{folder}, {has_unsent_commit}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_returns_with_a_rollback_but_not_with_a_copy_of_the_directory() {
    for is_rollback in [true, false] {
        let place = Place::new(Kind::Folder);
        create(&place, STAGED, 7);
        place.run("protect URL data/ -- true").ok();
        if !is_rollback {
            copy_folder(&place.path("data"), &place.path("elsewhere"));
        }
        place.run(&format!("protect URL data/ -- /bin/mv {STAGED} {LIVE}")).ok();
        if is_rollback {
            let history = place.run("db history --json URL/staged.db").json();
            place.run(&format!("db rollback URL --yes --at {}", history["last"]["time"])).ok();
        }
        place.run("protect URL elsewhere/ -- true").ok();
        let expected: &[&str] = if is_rollback { &["app.db 7", "staged.db 7"] } else { &["app.db 7"] };
        assert_eq!(databases(&place, "elsewhere"), expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn last_of_several_replacements_during_an_outage_outlasts_a_kill() {
    let mut place = Place::new(Kind::Server);
    create(&place, LIVE, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    // This keeps the first file's capture from ending.
    stock_write(&place.path(LIVE), &insert(2));
    let status = || place.run(&format!("db status {LIVE} --json")).json();
    wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
    for row in [3, 4] {
        create(&place, "next", row);
        let inode = place.path("next").metadata().unwrap().ino();
        rename(&place, "next", LIVE);
        wait_for("the record", || {
            let state = fs::read(place.path("data/app.db-capture/state.json")).ok()?;
            let state: serde_json::Value = serde_json::from_slice(&state).ok()?;
            (state["source"]["inode"] == inode).then_some(())
        });
    }
    drop(gated);
    place.set_down(false);
    place.run("protect URL data/ -- true").ok();
    assert_eq!(place.restored("URL/app.db"), "4");
}

/// Renames a database with an unsent commit, in an outage that lasts until `last_words`.
fn rename_in_a_long_outage(new_name: &str, last_words: &str) -> (Place, super::gate::Gated) {
    let mut place = Place::new(Kind::Server);
    create(&place, STAGED, 7);
    let mut gated = place.gated("URL data/ --timeout-s 2 --exclude '*.bak'");
    confirm(&gated);
    place.set_down(true);
    stock_write(&place.path(STAGED), &insert(8));
    let status = || place.run(&format!("db status {STAGED} --json")).json();
    wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
    rename(&place, STAGED, new_name);
    gated.capture.wait_for(last_words);
    place.set_down(false);
    confirm(&gated);
    (place, gated)
}

/// The rename was not recorded, so every later start restored the old name.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_with_an_unsent_commit_outlasts_a_long_outage() {
    let (place, gated) = rename_in_a_long_outage(LIVE, "earlier copy is kept");
    wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
    drop(gated);
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        assert_eq!(databases(&place, folder), ["app.db 7,8"], "{folder}");
    }
    assert!(place.path("data/staged.db-capture/mirror-highwater/lost").exists());
    assert_eq!(place.restored("URL/staged.db"), "7,8");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unsent_commit_of_a_database_that_moves_to_an_excluded_name_is_restored() {
    let (place, gated) = rename_in_a_long_outage("data/old.bak", "was deleted or renamed");
    drop(gated);
    assert_eq!(place.sql("URL data/ --exclude '*.bak'", STAGED, ROWS).ok(), "7,8\n");
}

/// The deletion may have been an accident, which the restart was meant to undo.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_after_a_start_in_an_outage_does_not_replace_a_deleted_one() {
    let mut place = Place::new(Kind::Server);
    create(&place, LIVE, 1);
    create(&place, STAGED, 7);
    place.run(&format!("protect URL data/ -- rm {STAGED}")).ok();
    place.set_down(true);
    let gated = place.gated("URL data/");
    create(&place, STAGED, 9);
    place.set_down(false);
    gated.capture.ends(1, "not_empty");
    assert_eq!(place.restored("URL/staged.db"), "7");
}

/// The old name was retired, so no start or restore had the row that only its `-wal` held.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn open_database_that_is_renamed_without_its_wal_keeps_its_old_name() {
    let place = Place::new(Kind::Folder);
    create(&place, LIVE, 1);
    stock_write(&place.path(LIVE), super::site::WAL_MODE);
    let gated = place.gated("URL data/");
    let connection = rusqlite::Connection::open(place.path(LIVE)).unwrap();
    connection.execute_batch(&insert(2)).unwrap();
    confirm(&gated);
    rename(&place, LIVE, STAGED);
    drop(connection);
    wait_for("its capture to end", || gated.capture.log().contains("was deleted or renamed").then_some(()));
    confirm(&gated);
    drop(gated);
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ -- true")).ok();
        assert_eq!(stock(&place.path(folder).join("app.db"), ROWS), "1,2\n", "{folder}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_name_returns_with_a_copy_that_is_put_back_into_the_directory() {
    let place = Place::new(Kind::Folder);
    create(&place, STAGED, 7);
    place.run("protect URL data/ -- true").ok();
    copy_folder(&place.path("data"), &place.path("backup"));
    place.run(&format!("protect URL data/ -- /bin/mv {STAGED} {LIVE}")).ok();
    for name in ["staged.db", "staged.db-capture"] {
        rename(&place, &format!("backup/{name}"), &format!("data/{name}"));
    }
    place.run("protect URL data/ -- true").ok();
    assert_eq!(databases(&place, "data"), ["app.db 7", "staged.db 7"]);
}
