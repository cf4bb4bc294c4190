//! What a start, a run and a stop say.

use super::{listed, noise, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, Running, WAL_MODE};
use crate::content::stock_write;
use crate::fixture::wait_for;
use std::fs;
use std::io::Write as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_ordinary_start_prints_two_lines_and_its_stop_one() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/media/a", noise(1, 1_024));
    stock_write(&place.path("data/app.db"), CREATE);
    let mut first = place.sidecar("--files URL data/");
    first.wait_for("the first upload has finished");
    assert!(first.stop().contains("uploading 1 database and 1 file (9.00 KiB) to"));
    let root = place.path("data").canonicalize().unwrap();
    fs::remove_dir_all(&root).unwrap();
    for (verb, preposition) in [("restored", "from"), ("continued", "at")] {
        let expected = [
            format!("highwater: {verb} 1 database and 1 file (9.00 KiB) {preposition} {}", place.url),
            format!("highwater: capturing the databases and files in {}, with 1 day of history", root.display()),
            "highwater: all changes are stored".to_owned(),
        ];
        assert_eq!(Vec::from_iter(place.run("protect URL data/ -- true").fails(0, &[]).lines()), expected);
    }
    assert_eq!(place.sql("--quiet URL data/", "data/new.db", CREATE).fails(0, &[]), "");
    place.run("protect --quiet URL data/ --exclude .ENV -- true").fails(0, &["nothing matches --exclude .ENV"]);
    for target in ["URL-2 other/", "URL-3 other.db"] {
        place.run(&format!("protect --quiet {target} -- true")).fails(0, &["starts empty"]);
    }

    stock_write(&place.path("outside.db"), CREATE);
    std::os::unix::fs::symlink(place.path("outside.db"), root.join("link.db")).unwrap();
    place.run("protect --quiet URL data/ -- true").fails(0, &["warning", "link.db"]);
    assert!(!place.run("protect URL data/ -- true").fails(0, &["app.db was stored up to"]).contains("all changes"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_exception_is_stated_when_it_first_applies() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/app.log", "first\n");
    let mut gated = place.gated("--files --files-wait 1KiB URL data/");
    confirm(&gated);
    assert!(!gated.capture.log().contains("in the background"));
    let mut log = fs::File::options().append(true).open(place.path("data/app.log")).unwrap();
    write(&place, "data/film", noise(1, 2_000));
    gated.capture.wait_for("film uploads in the background: no response or commit waits for a file above 1.00 KiB");
    log.write_all(b"second\n").unwrap();
    gated.capture.wait_for("app.log uploads in the background");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_shortened_retention_names_both_windows_once() {
    for (path, command) in [
        ("a.db", "sqlite3 a.db VACUUM"),
        ("data/ --files", "sqlite3 data/a.db VACUUM"),
        ("data/ --files", "touch data/a"),
    ] {
        let place = Place::new(Kind::Folder);
        let run = |window: &str| {
            place.run(&format!("protect URL {path} --retention {window} -- {command}")).fails(0, &[]).to_owned()
        };
        assert!(![run("1h"), run("30d")].concat().contains("shortened"));
        drop(fs::remove_dir_all(place.path("data")));
        assert_eq!(run("6m").matches("shortened from 30 days to 6 minutes").count(), 1, "{command}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_program_is_suspected_only_after_it_has_responded() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/app.db", &format!("{WAL_MODE}; {CREATE}")).ok();
    let mut gated = place.gated("URL data/");
    wait_for("the verdict", || (place.run("status data --check").status == 0).then_some(()));
    // Longer than a program may take to open its database after a response.
    std::thread::sleep(Duration::from_secs(5));
    place.run("status data --check").ok();
    assert!(!gated.capture.log().contains("database_unused"));
    confirm(&gated);
    gated.capture.wait_for("database_unused");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_slow_first_upload_shows_its_files() {
    let place = Place::new(Kind::S3);
    write(&place, "data/film", noise(1, 1 << 20));
    stock_write(&place.path("data/app.db"), CREATE);
    place.link.holds_uploads.store(true, SeqCst);
    let mut running = place.sidecar("--files URL data/");
    running.wait_for("sending files: 0 B of 1.00 MiB");
    place.link.holds_uploads.store(false, SeqCst);
    running.wait_for("the first upload has finished");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_does_not_call_a_lost_database_stored() {
    for kind in [Kind::Server, Kind::Folder] {
        let mut place = Place::new(kind);
        place.sql("URL app.db", "app.db", CREATE).ok();
        let running = place.sidecar("URL app.db");
        wait_for("the verdict", || (place.run("status app.db --check").status == 0).then_some(()));
        if matches!(kind, Kind::Server) {
            place.run("db delete URL --yes").ok();
        } else {
            place.set_down(true);
        }
        wait_for("the loss to be noticed", || (place.run("status app.db --check").status != 0).then_some(()));
        let log = running.stop();
        assert!(log.contains("keep this disk") && !log.contains("all changes"), "{log}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_names_the_deletions_that_it_withholds() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    place.run("protect --quiet URL data/ -- rm data/app.db").fails(0, &["a restore undoes them"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletions_that_a_restore_would_undo_are_not_protected() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    fs::remove_file(place.path("data/app.db")).unwrap();
    confirm(&gated);
    wait_for("the condition", || {
        let status = place.run("db status data --check");
        let is_named = String::from_utf8_lossy(&status.stdout).contains("a restore undoes the last deletions");
        (status.status == 5 && is_named).then_some(())
    });
    write(&place, "data/new", "the program goes on");
    confirm(&gated);
    wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
    assert_eq!(listed(&place, "URL"), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_program_without_a_gate_is_suspected_after_a_minute() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/app.db", &format!("{WAL_MODE}; {CREATE}")).ok();
    let mut running = place.sidecar("URL data/");
    std::thread::sleep(Duration::from_secs(48));
    assert!(!running.log().contains("database_unused"));
    running.wait_for("database_unused");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_finds_a_loss_that_the_run_has_not_noticed() {
    for (start, lost) in [("data/app.db", ""), ("data/", ""), ("data/", "app.db"), ("data/ --files", "")] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/photo", "tea");
        place.sql(&format!("URL {start}"), "data/app.db", CREATE).ok();
        let run = place.run(&format!("protect URL {start} -- sh -c 'sleep 1; mv replica/app/{lost} gone'"));
        assert!(!run.fails(0, &["keep this disk"]).contains("all changes"), "{start} {lost}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_says_that_an_empty_directory_has_stored_nothing() {
    let run = Place::new(Kind::Folder).run("protect --files URL data/ -- touch elsewhere");
    assert!(!run.fails(0, &["check its path"]).contains("all changes"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn status_counts_no_pending_files_after_a_stop() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    write(&place, "data/unsent", "tea");
    assert!(!place.run("status data").ok().contains("0 pending"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn status_tells_a_kill_from_a_stop_that_has_stored_its_files() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo", "tea");
    place.run("protect --files URL data/ -- true").ok();
    assert!(!place.run("status data").ok().contains("may be unsent"));
    let gated = place.gated("URL data/");
    confirm(&gated);
    drop(gated);
    assert!(place.run("status data").ok().contains("may be unsent"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_that_waits_for_its_restore_is_starting() {
    let mut place = Place::new(Kind::Server);
    place.sql("URL data/", "data/app.db", CREATE).ok();
    place.set_down(true);
    let mut waiting = Running::spawn(&mut place.command("protect URL new/"));
    wait_for("the start", || (place.path("new").exists() && place.run("status new").status == 0).then_some(()));
    place.run("status new --check").fails(5, &["protect is starting"]);
    place.set_down(false);
    waiting.wait_for("capturing");
    wait_for("the verdict", || (place.run("status new --check").status == 0).then_some(()));
    waiting.stop();
    assert!(!place.run("status new --check").fails(5, &[]).contains("starting"));
}
