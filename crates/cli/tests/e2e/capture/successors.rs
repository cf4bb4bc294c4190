//! Databases that the program replaces shortly before `protect` is killed, or during an outage.

use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, insert};
use crate::content::{SHELL, stock, stock_write};
use crate::fixture::{ProcessOutput, copy_folder, program, signal, wait_for};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

/// Its capture is the first to end, and has an unsent commit.
const FIRST: &str = "data/a/log.db";
const SECOND: &str = "data/b/log.db";
/// With `--timeout-s 1`.
const TWO_TIMEOUTS: Duration = Duration::from_secs(2);

fn state(place: &Place, file: &str) -> Option<Value> {
    serde_json::from_slice(&fs::read(place.path(&format!("{file}-capture/state.json"))).ok()?).ok()
}

fn await_record(place: &Place, file: &str) {
    wait_for("the record of the new file", || {
        let state = state(place, file)?;
        let is_recorded = state["source"]["inode"] == place.path(file).metadata().ok()?.ino();
        (is_recorded && state["replaces"].is_array()).then_some(())
    });
}

/// Whether a run with `--files` has recorded on its disk that [`SECOND`] is gone.
fn has_journal_mark(place: &Place) -> bool {
    let journal = fs::read_to_string(place.path("data/.highwater/deleted")).unwrap_or_default();
    journal.contains(&serde_json::json!(b"b/log.db-capture").to_string())
}

/// A run whose server is down, and whose [`FIRST`] has an unsent commit.
fn in_an_outage(flags: &str) -> (Place, Gated) {
    let mut place = Place::new(Kind::Server);
    create(&place, FIRST, 1);
    create(&place, SECOND, 2);
    // Its header is then newer than that of any new database, as in a file that has been in use.
    stock_write(&place.path(SECOND), "CREATE TABLE u (n)");
    let timeout = if flags.contains("--timeout-s") { "" } else { "--timeout-s 600" };
    let gated = place.gated(&format!("URL data/ {timeout} {flags}"));
    confirm(&gated);
    place.set_down(true);
    stock_write(&place.path(FIRST), &insert(3));
    let status = || place.run(&format!("db status {FIRST} --json")).json();
    wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
    (place, gated)
}

/// Runs `replace` in an outage, kills `protect` once it has seen the new files, and returns the rows of both databases
/// after the next start.
fn rows_after_a_kill(flags: &str, replace: impl FnOnce(&Place)) -> [String; 2] {
    let (mut place, gated) = in_an_outage(flags);
    replace(&place);
    await_record(&place, FIRST);
    await_record(&place, SECOND);
    drop(gated);
    place.set_down(false);
    let [here, elsewhere] = ["data", "elsewhere"].map(|folder| {
        place.run(&format!("protect URL {folder}/ {flags} -- true")).ok();
        [FIRST, SECOND].map(|file| stock(&place.path(&file.replace("data", folder)), ROWS).trim().to_owned())
    });
    assert_eq!(here, elsewhere);
    here
}

/// The start kept the new database and set the rotated one aside, so that no name had its confirmed row.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rotation_over_another_database_outlasts_a_kill() {
    for (flags, is_copy) in [("", false), ("", true), ("--files", false)] {
        let mut kept_open = None;
        let rows = rows_after_a_kill(flags, |place| {
            if is_copy {
                let rotated = fs::read(place.path(FIRST)).unwrap();
                fs::remove_file(place.path(FIRST)).unwrap();
                create(place, FIRST, 7);
                await_record(place, FIRST);
                let copy = kept_open.insert(fs::File::create(place.path(SECOND)).unwrap());
                wait_for("the empty file to be seen", || state(place, SECOND)?["condition"].as_str().map(drop));
                copy.write_all(&rotated).unwrap();
            } else {
                fs::rename(place.path(FIRST), place.path(SECOND)).unwrap();
                create(place, FIRST, 7);
            }
        });
        assert_eq!(rows, ["7", "1,3"], "{flags}, copy: {is_copy}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_that_takes_the_roots_place_displaces_no_database() {
    const SEVERAL_RECORDS: Duration = Duration::from_secs(1);
    let (mut place, gated) = in_an_outage("");
    fs::remove_file(place.path(FIRST)).unwrap();
    create(&place, FIRST, 7);
    await_record(&place, FIRST);
    create(&place, "other/b/log.db", 8);
    copy_folder(&place.path(&format!("{SECOND}-capture")), &place.path("other/b/log.db-capture"));
    fs::rename(place.path("data"), place.path("aside")).unwrap();
    fs::rename(place.path("other"), place.path("data")).unwrap();
    std::thread::sleep(SEVERAL_RECORDS);
    drop(gated);
    assert_eq!(state(&place, SECOND).unwrap()["replaces"], Value::Null);
    place.set_down(false);
    // The start may refuse the file or set it aside.
    place.run("protect URL data/ -- true");
    assert_eq!(place.restored("URL/b/log.db"), "2");
}

/// A new file was recorded only once its writes had paused, so the start set it aside.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn busy_database_under_a_freed_name_outlasts_a_kill() {
    let place = Place::new(Kind::Folder);
    create(&place, FIRST, 1);
    let gated = place.gated("URL data/");
    confirm(&gated);
    fs::remove_file(place.path(FIRST)).unwrap();
    wait_for("the capture folder to go", || (!place.path(&format!("{FIRST}-capture")).exists()).then_some(()));
    create(&place, FIRST, 7);
    let file = fs::File::open(place.path(FIRST)).unwrap();
    wait_for("its capture to begin", || {
        file.set_modified(SystemTime::now()).unwrap();
        gated.capture.log().contains("/log.db to ").then_some(())
    });
    drop(gated);
    assert_eq!(place.sql("URL data/", FIRST, ROWS).ok(), "7\n");
    assert_eq!(place.restored("URL/a/log.db"), "7");
}

/// The failed start had erased the record, so the next one set the new file aside.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn successor_outlasts_a_start_that_cannot_log_it() {
    let (mut place, gated) = in_an_outage("");
    stock_write(&place.path("import.db"), "CREATE TABLE t AS SELECT 7 AS n, randomblob(4000000) AS large");
    fs::rename(place.path("import.db"), place.path(SECOND)).unwrap();
    await_record(&place, SECOND);
    drop(gated);
    place.set_down(false);
    let start = place.command("protect URL data/ -- true");
    let mut limited = program("sh");
    limited.args(["-c", "trap '' XFSZ; exec prlimit --fsize=3000000 \"$@\"", "sh"]);
    limited.arg(start.get_program()).args(start.get_args()).current_dir(place.path(""));
    ProcessOutput::of(&mut limited, b"").fails(1, &["too large"]);
    assert_eq!(place.sql("URL data/", SECOND, ROWS).ok(), "7\n");
    assert_eq!(place.restored("URL/b/log.db"), "7");
}

/// Changes the directory in an outage, and kills `protect` once it has begun to capture `file`.
fn kill_after_join(flags: &str, file: &str, change: impl FnOnce(&Place)) -> Place {
    let (mut place, mut gated) = in_an_outage(flags);
    change(&place);
    gated.capture.wait_for(&format!("{file} to "));
    drop(gated);
    place.set_down(false);
    for folder in ["data", "elsewhere"] {
        place.run(&format!("protect URL {folder}/ {flags} -- true")).ok();
    }
    place
}

/// The old database's end waited out the outage, so nothing recorded the new one, and the start refused it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_that_is_created_again_in_an_outage_outlasts_a_kill() {
    for flags in ["", "--files"] {
        let place = kill_after_join(flags, FIRST, |place| {
            fs::remove_dir_all(place.path("data/a")).unwrap();
            create(place, FIRST, 7);
        });
        assert_eq!(stock(&place.path("elsewhere/a/log.db"), ROWS), "7\n", "{flags}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_in_an_outage_outlasts_a_kill() {
    let (of_file, of_folder) = ((FIRST, "data/a/new.db", "a/new.db"), ("data/a", "data/c", "c/log.db"));
    for (old, new, file) in [of_file, of_folder] {
        let place = kill_after_join("", file, |place| fs::rename(place.path(old), place.path(new)).unwrap());
        for folder in ["data", "elsewhere"] {
            assert_eq!(stock(&place.path(folder).join(file), ROWS), "1,3\n");
            assert!(!place.path(folder).join("a/log.db").exists(), "{new}, {folder}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rename_in_a_short_outage_ends_protected() {
    for flags in ["", "--files"] {
        let (mut place, mut gated) = in_an_outage(flags);
        fs::rename(place.path(FIRST), place.path("data/a/new.db")).unwrap();
        gated.capture.wait_for("new.db to ");
        place.set_down(false);
        confirm(&gated);
        wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
        drop(gated);
        place.run("db restore URL copy/").ok();
        assert_eq!(stock(&place.path("copy/a/new.db"), ROWS), "1,3\n", "{flags}");
        assert!(!place.path("copy/a/log.db").exists(), "{flags}");
    }
}

/// No member ended or joined while an earlier one was waiting for its unsent commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn end_that_waits_out_an_outage_delays_no_other_change() {
    for is_rename in [true, false] {
        let file = if is_rename { "b/new.db" } else { "b/log.db" };
        let place = kill_after_join("", file, |place| {
            fs::remove_file(place.path(FIRST)).unwrap();
            create(place, FIRST, 7);
            await_record(place, FIRST);
            if is_rename {
                fs::rename(place.path(SECOND), place.path("data/b/new.db")).unwrap();
            } else {
                fs::remove_dir_all(place.path("data/b")).unwrap();
                create(place, SECOND, 8);
            }
        });
        for folder in ["data", "elsewhere"].map(|folder| place.path(folder)) {
            assert_eq!(stock(&folder.join("a/log.db"), ROWS), "7\n");
            assert_eq!(stock(&folder.join(file), ROWS), if is_rename { "2\n" } else { "8\n" });
            assert_eq!(folder.join("b/log.db").exists(), !is_rename);
        }
    }
}

/// Replaces [`FIRST`] twice, so that one database comes and goes while the first still has an unsent commit.
fn replace_twice(place: &Place, gated: &Gated) {
    for (joins, row) in [(1, 6), (2, 7)] {
        create(place, "import.db", row);
        fs::rename(place.path("import.db"), place.path(FIRST)).expect("it can be renamed");
        await_record(place, FIRST);
        wait_for("its capture to begin", || {
            (gated.capture.log().matches("a/log.db to ").count() == joins).then_some(())
        });
    }
}

#[track_caller]
fn assert_both_are_stored(place: &Place) {
    assert_eq!(place.restored("URL/a/log.db"), "7");
    place.run("db restore URL/a/log.db replaced.db --commit 2").ok();
    assert_eq!(stock(&place.path("replaced.db"), ROWS), "1,3\n");
    assert!(!place.path(&format!("{FIRST}-capture/mirror-highwater/lost")).exists());
}

/// The end gave up after the timeout, and its successor moved the unsent commit to `lost/`.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replaced_database_keeps_its_history_through_a_long_outage() {
    for flags in ["", "--files"] {
        let (mut place, gated) = in_an_outage(&format!("--timeout-s 1 {flags}"));
        replace_twice(&place, &gated);
        std::thread::sleep(TWO_TIMEOUTS);
        place.run("db status data --check").fails(5, &["a/log.db"]);
        place.set_down(false);
        confirm(&gated);
        drop(gated);
        assert_both_are_stored(&place);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_outlasts_a_restart_in_the_same_outage() {
    for (stop, flags) in [(Signal::KILL, ""), (Signal::TERM, ""), (Signal::TERM, "--files")] {
        let (mut place, gated) = in_an_outage(&format!("--timeout-s 1 {flags}"));
        replace_twice(&place, &gated);
        fs::write(place.path("data/upload"), "unsent").unwrap();
        std::thread::sleep(TWO_TIMEOUTS);
        signal(&gated.capture.process, stop);
        if stop == Signal::TERM {
            gated.capture.ends(5, "the next start sends both");
        } else {
            drop(gated);
        }
        let started = place.sql("URL data/ --timeout-s 1", FIRST, ROWS);
        assert_eq!(started.stdout, b"7\n", "{}", started.stderr);
        place.set_down(false);
        place.run("protect URL data/ -- true").ok();
        assert_both_are_stored(&place);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleted_database_whose_stream_is_gone_holds_no_response_for_good() {
    let place = Place::new(Kind::Server);
    create(&place, FIRST, 1);
    create(&place, SECOND, 2);
    let mut gated = place.gated("URL data/ --timeout-s 1");
    confirm(&gated);
    place.run("db delete --yes URL/a/log.db").ok();
    stock_write(&place.path(FIRST), &insert(3));
    let status = || place.run(&format!("db status {FIRST} --json")).json();
    wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
    fs::remove_file(place.path(FIRST)).unwrap();
    gated.capture.wait_for("was deleted or renamed");
    stock_write(&place.path(SECOND), &insert(4));
    confirm(&gated);
    assert_eq!(place.restored("URL/b/log.db"), "2,4");
}

/// The backup's mirror must not pass for the one that is still being sent.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_that_is_restored_in_an_outage_outlasts_a_kill() {
    let mut place = Place::new(Kind::Server);
    create(&place, FIRST, 1);
    place.run("protect URL data/ -- true").ok();
    copy_folder(&place.path("data/a"), &place.path("backup"));
    stock_write(&place.path(FIRST), &insert(2));
    create(&place, SECOND, 2);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    stock_write(&place.path(FIRST), &insert(3));
    let status = || place.run(&format!("db status {FIRST} --json")).json();
    wait_for("the commit to be logged", || (status()["commits"]["pending"] == 1).then_some(()));
    fs::remove_dir_all(place.path("data/a")).unwrap();
    fs::rename(place.path("backup"), place.path("data/a")).unwrap();
    gated.capture.wait_for("a/log.db to ");
    drop(gated);
    // It may refuse to start without a mirror, but must keep the record of the replacement.
    place.run("protect URL data/ --timeout-s 1 -- true");
    place.set_down(false);
    assert_eq!(place.sql("URL data/", FIRST, ROWS).ok(), "1\n");
    assert_eq!(place.restored("URL/a/log.db"), "1");
}

/// Each folder had brought the record of the other name, which kept the swap from being recorded. A start then followed
/// half of it, or took the stream for another machine's.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn swap_of_folders_after_a_replacement_outlasts_a_kill() {
    for is_down_at_start in [false, true] {
        let flags = "--gate-max-wait 100ms --timeout-s 2";
        let (mut place, mut gated) = in_an_outage(flags);
        fs::remove_file(place.path(SECOND)).unwrap();
        create(&place, SECOND, 7);
        gated.capture.wait_for("b/log.db to ");
        confirm(&gated);
        for (old, new) in [("data/a", "aside"), ("data/b", "data/a"), ("aside", "data/b")] {
            fs::rename(place.path(old), place.path(new)).unwrap();
        }
        confirm(&gated);
        drop(gated);
        if !is_down_at_start {
            place.set_down(false);
        }
        let _running = place.gated(&format!("URL data/ {flags}"));
        if is_down_at_start {
            place.set_down(false);
        }
        let stored = || ["URL/a/log.db", "URL/b/log.db"].map(|url| place.restored(url));
        wait_for("both files to be stored", || (stored() == ["7", "1,3"]).then_some(()));
    }
}

/// Only the URL's record was asked whether the name had been renamed, so the program was stopped with `not_empty`.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn name_that_was_renamed_in_an_outage_can_be_used_after_a_restart() {
    let (mut place, mut gated) = in_an_outage("");
    fs::rename(place.path(SECOND), place.path("data/b/old.db")).unwrap();
    gated.capture.wait_for("old.db to ");
    drop(gated);
    let gated = place.gated("URL data/ --gate-max-wait 600s --timeout-s 2");
    create(&place, SECOND, 7);
    place.set_down(false);
    confirm(&gated);
    assert_eq!(["URL/b/log.db", "URL/b/old.db"].map(|url| place.restored(url)), ["7", "2"]);
}

/// The start waited for the first upload of the new name, and ended with 5.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_appeared_in_an_outage_blocks_no_restart_in_it() {
    const NEW: &str = "data/b/new.db";
    for (flags, is_renamed) in [("", false), ("", true), ("--files", false), ("--files", true)] {
        let (mut place, mut gated) = in_an_outage(flags);
        if is_renamed {
            fs::rename(place.path(SECOND), place.path(NEW)).unwrap();
        } else {
            create(&place, NEW, 2);
        }
        gated.capture.wait_for("new.db to ");
        if is_renamed && flags == "--files" {
            wait_for("the journal", || has_journal_mark(&place).then_some(()));
        }
        drop(gated);
        let running = place.sidecar(&format!("URL data/ --timeout-s 1 {flags}"));
        stock_write(&place.path(NEW), &insert(4));
        assert_ne!(place.run("db status data --check").status, 0);
        place.set_down(false);
        wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
        let log = running.stop();
        assert!(log.contains("all changes"), "{log}");
        place.run("db restore URL copy/").ok();
        assert_eq!(stock(&place.path("copy/b/new.db"), ROWS), "2,4\n");
        assert_eq!(place.path("copy/b/log.db").exists(), !is_renamed, "{flags}");
    }
}

/// Regression: the start restored the old name from the capture directory that the kill had left.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_in_an_outage_finishes_the_rename_that_a_kill_has_interrupted() {
    let (mut place, mut gated) = in_an_outage("");
    let (folder, saved) = (place.path(&format!("{SECOND}-capture")), place.path("saved"));
    assert!(std::process::Command::new("cp").arg("-a").args([&folder, &saved]).status().unwrap().success());
    fs::rename(place.path(SECOND), place.path("data/b/new.db")).unwrap();
    gated.capture.wait_for("new.db to ");
    wait_for("the removal", || (!folder.exists()).then_some(()));
    drop(gated);
    fs::rename(saved, &folder).unwrap();
    let running = place.sidecar("URL data/ --timeout-s 1");
    assert!(!place.path(SECOND).exists() && !folder.exists());
    place.set_down(false);
    wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
    running.stop();
    place.run("db restore URL copy/").ok();
    assert_eq!(stock(&place.path("copy/b/new.db"), ROWS), "2\n");
    assert!(!place.path("copy/b/log.db").exists());
}

/// With `--files`, a copy that SQLite has not used is a plain file, which only a listing or an orderly end can show.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_no_run_has_captured_only_delays_a_restart_in_an_outage() {
    for flags in ["", "--files"] {
        let (mut place, gated) = in_an_outage(flags);
        drop(gated);
        fs::copy(place.path(SECOND), place.path("data/copy.db")).unwrap();
        let running = place.sidecar(&format!("URL data/ --timeout-s 1 {flags}"));
        assert!(running.log().contains("only once that responds: copy.db"), "{}", running.log());
        place.set_down(false);
        wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
        running.stop();
        place.run("db restore URL copy/").ok();
        assert_eq!(stock(&place.path("copy/copy.db"), ROWS), "2\n");
    }
}

/// The verdict was "protected" while the catalog still made a restore leave that database out.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_under_a_deleted_name_is_protected_only_once_a_restore_has_it() {
    let place = Place::new(Kind::Folder);
    create(&place, FIRST, 1);
    create(&place, SECOND, 2);
    place.run(&format!("protect URL data/ --files -- rm {SECOND}")).ok();
    fs::copy(place.path(FIRST), place.path(SECOND)).unwrap();
    let running = place.sidecar("URL data/");
    wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
    drop(running);
    place.run("db restore URL copy/").ok();
    assert!(place.path("copy/b/log.db").exists());
}

/// The start in the outage forgot the deletion. A later database of that name was stored as a plain file, which the old
/// stream then hid from a restore.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_is_deleted_in_an_outage_stays_so_after_a_restart_in_it() {
    let flags = "--files --gate-max-wait 100ms --timeout-s 2";
    for (arrives_in_outage, row) in [(false, None), (false, Some(7)), (true, Some(7))] {
        let (mut place, gated) = in_an_outage(flags);
        fs::rename(place.path("data/b"), place.path("aside")).unwrap();
        wait_for("the journal", || {
            confirm(&gated);
            has_journal_mark(&place).then_some(())
        });
        drop(gated);
        let gated = place.gated(&format!("URL data/ {flags}"));
        let await_protection = |place: &mut Place| {
            place.set_down(false);
            wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
        };
        if !arrives_in_outage {
            await_protection(&mut place);
        }
        if let Some(row) = row {
            create(&place, "new/log.db", row);
            fs::rename(place.path("new"), place.path("data/b")).unwrap();
        }
        if arrives_in_outage {
            await_protection(&mut place);
        }
        assert!(gated.capture.stop().contains("all changes are stored"));
        place.run("db restore URL copy/").ok();
        let restored = place.path("copy/b/log.db");
        assert_eq!(restored.exists().then(|| stock(&restored, ROWS)), row.map(|row| format!("{row}\n")));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_that_takes_the_name_of_a_new_database_stops_nothing() {
    let place = Place::new(Kind::Folder);
    let gated = place.gated("URL data/ --files");
    create(&place, "data/main.db", 1);
    // Capture begins, and opens the file, somewhere in this range.
    for delay_ms in (0..400).step_by(40) {
        let name = place.path(&format!("data/{delay_ms}"));
        create(&place, &format!("data/{delay_ms}"), 1);
        std::thread::sleep(Duration::from_millis(delay_ms));
        fs::remove_file(&name).unwrap();
        fs::create_dir(&name).unwrap();
    }
    confirm(&gated);
    gated.capture.stop();
}

/// Regression: every start failed with `in_use`, because the file was not empty until its journal was rolled back.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_follows_a_kill_during_the_first_transaction_of_a_successor() {
    const IMPORT: &str = "PRAGMA cache_size = 2; BEGIN; CREATE TABLE large AS SELECT randomblob(200000)";
    for flags in ["", "--adopt", "--files"] {
        let place = Place::new(Kind::Folder);
        create(&place, "data/main.db", 1);
        create(&place, "data/tenant.db", 7);
        place.run(&format!("protect URL data/ {flags} -- true")).ok();
        fs::remove_file(place.path("data/tenant.db")).unwrap();
        let mut shell = program(SHELL);
        shell.arg(place.path("data/tenant.db")).args([IMPORT, ".system kill -9 $PPID"]).status().unwrap();
        assert!(place.path("data/tenant.db").metadata().unwrap().len() > 0);
        assert_eq!(place.sql(&format!("URL data/ {flags}"), "data/tenant.db", ROWS).ok(), "7\n", "{flags}");
    }
}
