//! A rollback and a move of a directory, killed before each of their writes.

use super::{chunks, noise, read, write};
use crate::capture::closing::unseen;
use crate::capture::directories::confirm;
use crate::capture::gate::{line, respond};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, compile_faults, insert, replace_folder};
use crate::content::{stock, stock_write};
use crate::fixture::{ProcessOutput, wait_for};
use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::atomic::Ordering::SeqCst;
use std::time::SystemTime;

const EARLIER: &str = "1 1 earlier deleted";
const LATER: &str = "1,2 1,2 later ";

/// A directory that has had both states, and a time at which it had the earlier one.
fn place_with_history(kind: Kind) -> (Place, String) {
    let place = Place::new(kind);
    write(&place, "data/page", "earlier");
    write(&place, "data/deleted", "deleted");
    write(&place, "data/upload", noise(1, 1_000));
    stock_write(&place.path("data/a.db"), CREATE);
    place.sql("URL data/ --files", "data/b.db", CREATE).ok();
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let running = place.sidecar("URL data/");
    write(&place, "data/page", "later");
    fs::remove_file(place.path("data/deleted")).expect("it exists");
    stock_write(&place.path("data/a.db"), &insert(2));
    stock_write(&place.path("data/b.db"), &insert(2));
    running.stop();
    (place, time)
}

fn state(place: &Place, root: &str) -> String {
    let rows = ["a.db", "b.db"].map(|name| stock(&place.path(root).join(name), ROWS).trim().to_owned());
    let files = ["page", "deleted"].map(|name| read(place, &format!("{root}/{name}")).unwrap_or_default());
    [rows, files].concat().join(" ")
}

/// Calls `check` after each kill until that returns `false`, or the command ends by itself. Returns the kills.
pub fn kill_at_each_write(place: &Place, line: &str, mut check: impl FnMut(usize) -> bool) -> usize {
    let library = compile_faults(place.path("faults.so"));
    replace_folder(&place.path("replica"), &place.path("saved"));
    let goes_on = |point: &usize| {
        replace_folder(&place.path("saved"), &place.path("replica"));
        let mut command = place.command(line);
        command.env("LD_PRELOAD", &library).env("KILL_AT_OBJECT", point.to_string()).env("TMPDIR", place.path(""));
        let ended = command.output().expect("it runs");
        assert!(ended.status.code().is_none_or(|code| code == 0), "{ended:?}");
        !ended.status.success() && check(*point)
    };
    (1..).take_while(goes_on).count()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_after_a_killed_rollback_has_one_whole_state() {
    let (place, time) = place_with_history(Kind::Folder);
    let (mut states, mut finished) = (Vec::new(), 0);
    kill_at_each_write(&place, &format!("db rollback URL --at {time} --yes"), |point| {
        let start = place.run(&format!("protect URL {point}/ -- true"));
        assert!(start.status == 0 && !start.stderr.contains("rollback_unfinished"), "{point}: {}", start.stderr);
        states.push(state(&place, &point.to_string()));
        if start.stderr.contains("finishing the interrupted rollback") {
            finished += 1;
            let undo = start.stderr.split_once("--at ").unwrap().1.split('`').next().unwrap();
            place.run(&format!("db restore URL undone-{point}/ --at {undo}")).ok();
            assert_eq!(state(&place, &format!("undone-{point}")), LATER);
        }
        true
    });
    states.dedup();
    assert_eq!(states, [LATER, EARLIER]);
    assert!(finished > 5);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_that_a_write_has_followed_is_reported_and_not_finished() {
    let (place, time) = place_with_history(Kind::Folder);
    kill_at_each_write(&place, &format!("db rollback URL --at {time} --yes"), |_| place.restored("URL/a.db") != "1");
    place.run("db move URL URL-2 --yes").fails(1, &["rollback_unfinished"]);
    place.run("db restore URL mixed/").fails(6, &["in the middle of a rollback"]);
    place.sql("URL/b.db alone.db", "alone.db", &insert(3)).ok();
    let running = place.sidecar("URL data/");
    let status = place.run("db status --check data");
    assert_eq!(place.restored("URL/b.db"), "1,2,3");
    running.stop();
    place.follow(status.fails(5, &["rollback_unfinished"]), "dismiss").ok();
    let _running = place.sidecar("URL data/");
    wait_for("protection", || (place.run("db status --check data").status == 0).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_loss_of_the_object_that_shows_an_interrupted_rollback_is_reported() {
    let (place, time) = place_with_history(Kind::Folder);
    kill_at_each_write(&place, &format!("db rollback URL --at {time} --yes"), |_| place.restored("URL/a.db") != "1");
    fs::remove_file(super::damage::slots(&place, ".protect/writer").last().unwrap()).unwrap();
    place.run("protect URL new/ -- true").fails(0, &["is damaged", "interrupted rollback"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_command_goes_back_into_an_interrupted_rollback_silently() {
    let (place, time) = place_with_history(Kind::Folder);
    let now = || humantime::format_rfc3339_millis(SystemTime::now());
    let other_time = now();
    kill_at_each_write(&place, &format!("db rollback URL --at {time} --yes"), |_| place.restored("URL/a.db") != "1");
    let during = now();
    place.run(&format!("db restore URL mixed/ --at {during}")).fails(0, &["a rollback was under way"]);
    let second = place.run(&format!("db rollback URL --at {other_time} --yes")).ok();
    let undo = second.rsplit_once("--at ").unwrap().1.split('`').next().unwrap();
    assert!(!place.run(&format!("db restore URL undone/ --at {undo}")).fails(0, &[]).contains("under way"));
    assert_eq!(state(&place, "undone"), LATER);
    place.run(&format!("db restore URL before/ --at {during}")).fails(0, &["ms earlier"]);
    assert_eq!(state(&place, "before"), LATER);
    assert!(!place.run(&format!("ls URL --at {}", now())).fails(0, &[]).contains("under way"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_after_a_killed_adoption_has_one_whole_state() {
    let (place, time) = place_with_history(Kind::Folder);
    place.run("protect URL data/ -- cp data/page data/added").ok();
    place.sql("URL data/", "data/added.db", CREATE).ok();
    place.run(&format!("db restore URL earlier/ --at {time}")).ok();
    // A disk that has never run with this URL would be refused in any case.
    replace_folder(&place.path("data/.highwater"), &place.path("earlier/.highwater"));
    place.run("protect URL data/ -- true").ok();
    replace_folder(&place.path("earlier"), &place.path("old"));
    let mut states = Vec::new();
    kill_at_each_write(&place, "protect --adopt URL old/ -- true", |point| {
        let copy = format!("copy-{point}");
        let is_reported = place.run(&format!("db restore URL {copy}/")).status == 6;
        assert!(is_reported || [EARLIER, LATER].contains(&&*state(&place, &copy)), "{point}");
        let start = place.run("protect URL old/ -- true");
        if start.status != 0 {
            start.fails(1, &["--adopt was interrupted"]);
            place.run("protect --adopt URL old/ -- true").ok();
            place.run("protect URL old/ -- true").ok();
        }
        let (state, has_added) = (state(&place, "old"), place.path("old/added").exists());
        assert_eq!(state, if has_added { LATER } else { EARLIER }, "{point}: {}", start.stderr);
        assert_eq!(place.path("old/added.db").exists(), has_added, "{point}: {}", start.stderr);
        place.run(&format!("db restore URL finished-{point}/")).ok();
        states.push((state, start.status));
        replace_folder(&place.path("earlier"), &place.path("old"));
        true
    });
    states.dedup();
    assert!(states.ends_with(&[(EARLIER.to_owned(), 1), (EARLIER.to_owned(), 0)]), "{states:?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn another_disk_reports_an_adoption_that_was_not_stored_whole() {
    let (place, time) = place_with_history(Kind::Folder);
    place.run(&format!("db restore URL earlier/ --at {time}")).ok();
    replace_folder(&place.path("earlier"), &place.path("old"));
    kill_at_each_write(&place, "protect --adopt URL old/ -- true", |_| {
        replace_folder(&place.path("earlier"), &place.path("old"));
        !place.run("ls URL deleted").stderr.contains("middle of")
    });
    place.run("protect URL new/ -- true").fails(0, &["--adopt has not been stored whole"]);
    let again = place.run("protect URL new/ -- true");
    let advice = again.fails(0, &["--adopt has not been stored whole"]).replace("db rollback", "db rollback --yes");
    place.follow(&advice, "rollback").ok();
    assert!(!place.run("protect URL new/ -- true").fails(0, &[]).contains("not protected"));
    assert_eq!(state(&place, "new"), LATER);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_adoption_of_several_databases_is_reported_without_files_too() {
    let place = Place::new(Kind::Folder);
    let rows = |root: &str| ["a.db", "b.db"].map(|name| stock(&place.path(root).join(name), ROWS));
    for (root, sql) in [("data", CREATE.to_owned()), ("earlier", format!("{CREATE}; {}", insert(2)))] {
        fs::create_dir(place.path(root)).unwrap();
        stock_write(&place.path(root).join("a.db"), &sql);
        stock_write(&place.path(root).join("b.db"), &sql);
    }
    place.run("protect URL data/ -- true").ok();
    replace_folder(&place.path("earlier"), &place.path("old"));
    let mut reports = 0;
    kill_at_each_write(&place, "protect --adopt URL old/ -- true", |point| {
        let copy = format!("copy-{point}");
        let is_reported = place.run(&format!("db restore URL {copy}/")).status == 6;
        assert!(is_reported || rows(&copy)[0] == rows(&copy)[1], "{point}");
        reports += usize::from(is_reported);
        // The adopting disk finishes it, and leaves no report.
        if place.run("protect URL old/ -- true").status != 0 {
            place.run("protect --adopt URL old/ -- true").ok();
        }
        place.run(&format!("db restore URL finished-{point}/")).ok();
        replace_folder(&place.path("earlier"), &place.path("old"));
        true
    });
    assert!(reports > 0);
    place.run("db restore URL adopted/").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_covers_changes_that_were_never_sent() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        place.sql("URL data/", "data/app.db", CREATE).ok();
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        for _ in 0..2 {
            stock_write(&place.path("data/app.db"), &insert(2));
            place.run(&format!("db rollback URL --at {time} --yes")).ok();
            assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1\n");
        }
        place.run("db export-lost data/app.db").ok();
        assert_eq!(stock(&place.path("data/app.lost.db"), ROWS), "1,2\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn killed_move_leaves_no_url_with_an_outdated_state() {
    const MOVE: &str = "db move URL URL-2 --yes";
    let (place, _) = place_with_history(Kind::Folder);
    let mut still_open = 0;
    let kills = kill_at_each_write(&place, MOVE, |point| {
        // The catalog is closed first.
        let is_open = !String::from_utf8_lossy(&fs::read(place.path("replica/app/root")).unwrap()).contains("closed");
        if is_open {
            place.sql(&format!("URL old-{point}/"), &format!("old-{point}/a.db"), &insert(3)).ok();
            still_open += 1;
        }
        let start = || place.run(&format!("protect URL-2 new-{point}/ --must-exist -- true"));
        if start().status != 0 {
            place.run(MOVE).ok();
            start().ok();
        }
        let expected = if is_open { LATER.replacen("1,2", "1,2,3", 1) } else { LATER.to_owned() };
        assert_eq!(state(&place, &format!("new-{point}")), expected, "{point}");
        true
    });
    assert!(still_open > kills / 2 && still_open < kills, "{still_open} of {kills}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn move_that_cannot_read_a_file_leaves_the_program_running() {
    let (place, _) = place_with_history(Kind::Folder);
    let gated = place.gated("URL data/");
    fs::write(chunks(&place).remove(0), noise(2, 1_100)).unwrap();
    place.run("db move URL URL-2 --yes").fails(1, &["upload", "closed nothing"]);
    write(&place, "data/page", "confirmed");
    confirm(&gated);
    gated.capture.stop();
    // The move has left its finding for this start.
    place.run("protect URL data/ -- true").ok();
    place.run("db move URL URL-2 --yes").ok();
    place.run("db restore URL-2 copy/").ok();
    assert_eq!(read(&place, "copy/page").unwrap(), "confirmed");
    place.run("protect URL data/ --timeout-s 3600 -- true").fails(1, &["has moved"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn move_gets_what_was_confirmed_during_its_copy() {
    let ((place, _), new) = (place_with_history(Kind::Folder), Place::new(Kind::Server));
    let gated = place.gated("URL data/");
    stock_write(&place.path("data/a2.db"), CREATE);
    stock_write(&place.path("data/b.db"), "CREATE TABLE large AS SELECT randomblob(500000)");
    confirm(&gated);
    new.link.holds_uploads.store(true, SeqCst);
    let mut command = place.command(&format!("db move URL {} --yes", new.url));
    let moving = std::thread::spawn(move || ProcessOutput::of(&mut command, b""));
    wait_for("the first copies", || (new.run("db verify URL/a2.db").status == 0).then_some(()));
    stock_write(&place.path("data/a.db"), &insert(3));
    fs::remove_file(place.path("data/a2.db")).unwrap();
    write(&place, "data/page", "last");
    confirm(&gated);
    new.link.holds_uploads.store(false, SeqCst);
    moving.join().unwrap().ok();
    new.run("protect URL data/ -- true").ok();
    assert_eq!(state(&new, "data"), "1,2,3 1,2 last ");
    assert!(!new.path("data/a2.db").exists());
}

/// Regression: one more cut can reach a closed bucket. The move copied its files, but not its deletion of a database.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn move_gets_all_of_a_cut_that_follows_the_close() {
    let ((place, _), new) = (place_with_history(Kind::Folder), Place::new(Kind::Server));
    let gated = place.gated("URL data/");
    stock_write(&place.path("data/a2.db"), CREATE);
    stock_write(&place.path("data/b.db"), "CREATE TABLE large AS SELECT randomblob(500000)");
    confirm(&gated);
    new.link.holds_uploads.store(true, SeqCst);
    let mut command = place.command(&format!("db move URL {} --yes", new.url));
    let moving = std::thread::spawn(move || ProcessOutput::of(&mut command, b""));
    wait_for("the first copies", || (new.run("db verify URL/a2.db").status == 0).then_some(()));
    stock_write(&place.path("data/a.db"), &insert(3));
    confirm(&gated);
    let held = || new.link.held_request.lock().unwrap();
    *held() = Some(("POST /v1/stream/apps/app/a.db", false));
    // The writer must not notice the close before its next cut.
    unseen(&gated, || {
        new.link.holds_uploads.store(false, SeqCst);
        wait_for("the copy of the last commit", || held().filter(|(_, has_come)| *has_come));
        fs::remove_file(place.path("data/a2.db")).unwrap();
        write(&place, "data/page", "last");
    });
    assert!(line(&respond(&gated)).is_err());
    *held() = None;
    moving.join().unwrap().ok();
    new.run("protect URL data/ -- true").ok();
    // Neither change was confirmed, so both may be missing.
    assert!(!(state(&new, "data").contains("last") && new.path("data/a2.db").exists()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_covers_a_database_that_is_created_at_its_prompt() {
    let (place, time) = place_with_history(Kind::Folder);
    let gated = place.gated("URL data/");
    let mut command = place.command(&format!("db rollback URL --at {time}"));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(fs::File::create(place.path("plan")).unwrap());
    let mut rollback = command.spawn().unwrap();
    wait_for("the plan", || read(&place, "plan").unwrap().contains("This takes").then_some(()));
    stock_write(&place.path("data/late.db"), CREATE);
    confirm(&gated);
    rollback.stdin.take().unwrap().write_all(b"app\n").unwrap();
    assert!(rollback.wait().unwrap().success());
    place.run("db restore URL copy/").ok();
    assert_eq!((state(&place, "copy").as_str(), place.path("copy/late.db").exists()), (EARLIER, false));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_program_starts_on_a_part_of_a_restored_backup() {
    for flags in ["--files", ""] {
        let place = Place::new(Kind::Server);
        write(&place, "data/page", "stored");
        stock_write(&place.path("data/a.db"), CREATE);
        place.sql(&format!("URL data/ {flags}"), "data/app.db", CREATE).ok();
        place.run(&format!("backup {} backup", place.server_url)).ok();

        place.link.refuses_commits.store(true, SeqCst);
        let mut command = place.command("restore backup --database apps/app --into apps/app-2");
        let mut restore =
            command.env("TMPDIR", place.path("")).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_for("the first database", || (place.run("db verify URL-2/a.db").status == 0).then_some(()));
        restore.kill().unwrap();
        restore.wait().unwrap();
        place.link.refuses_commits.store(false, SeqCst);
        place.run("protect URL-2 part/ -- true").fails(3, &["restore of a backup", "has not finished"]);

        place.run("restore backup --database apps/app --into apps/app-3").ok();
        assert_eq!(place.sql("URL-3 whole/", "whole/app.db", ROWS).ok(), "1\n");
        // A name that is in use stays usable.
        assert_ne!(place.run("restore backup --database apps/app --into apps/app-3").status, 0);
        place.run("protect URL-3 whole/ -- true").ok();
    }
}
