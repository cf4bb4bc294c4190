//! Programs that back up, restore and delete their folders, with capture's own directory in them.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, Running, insert};
use crate::content::stock_write;
use crate::fixture::{ProcessOutput, program, text, wait_for};
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const FILE: &str = "data/acme/a.db";
const FOLDER: &str = "data/acme/a.db-capture";

fn copy(place: &Place, from: &str, to: &str) {
    let status = program("/bin/cp").args(["-rT", from, to]).current_dir(place.path("")).status();
    assert!(status.expect("it runs").success());
}

fn commit(place: &Place, gated: &Gated, row: u64) {
    stock_write(&place.path(FILE), &insert(row));
    confirm(gated);
}

/// A running tenant with rows 1 and 2, and a `backup` of its folder with row 1.
fn backed_up(place: &Place, mode: &str) -> Gated {
    create(place, FILE, 1);
    stock_write(&place.path(FILE), &format!("PRAGMA journal_mode = {mode}"));
    place.run("protect URL data/ -- true").ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    // The status of a start is published by then, so no file vanishes under the copy.
    wait_for("the verdict", || (place.run("db status data/ --check").status == 0).then_some(()));
    sleep(Duration::from_millis(500));
    copy(place, "data/acme", "backup");
    commit(place, &gated, 2);
    gated
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_can_be_copied_over_the_whole_folder() {
    for (kind, mode) in [(Kind::Folder, "WAL"), (Kind::Server, "DELETE")] {
        let place = Place::new(kind);
        let gated = backed_up(&place, mode);
        for row in [3, 4] {
            copy(&place, "backup", "data/acme");
            commit(&place, &gated, row);
            assert_eq!(place.restored("URL/acme/a.db"), format!("1,{row}"));
        }
        gated.capture.stop();
        assert_eq!(place.restored("URL/acme/a.db --commit 2"), "1,2");
        assert_eq!(place.sql("URL data/", FILE, "SELECT max(n) FROM t").ok(), "4\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_that_is_overwritten_or_deleted_alone_is_rebuilt() {
    for is_deleted in [false, true] {
        let place = Place::new(Kind::Folder);
        let mut gated = backed_up(&place, "WAL");
        if is_deleted {
            fs::remove_dir_all(place.path(FOLDER)).unwrap();
        } else {
            copy(&place, "backup/a.db-capture", FOLDER);
        }
        let mut last = 2;
        wait_for("a new mirror", || {
            last += 1;
            commit(&place, &gated, last);
            sleep(Duration::from_millis(if is_deleted { 200 } else { 2_500 }));
            gated.capture.log().contains("is rebuilt").then_some(())
        });
        commit(&place, &gated, last + 1);
        let rows = Vec::from_iter((1..=last + 1).map(|row| row.to_string())).join(",");
        assert_eq!(place.restored("URL/acme/a.db"), rows);
        place.run("db status data/ --check").ok();
        gated.capture.assert_running();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn command_can_end_with_a_restore_of_its_folder() {
    let place = Place::new(Kind::Folder);
    backed_up(&place, "DELETE").capture.stop();
    place.run("protect URL data/ -- cp -rT backup data/acme").ok();
    assert_eq!(place.restored("URL/acme/a.db"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn other_commands_reach_the_shared_memory_that_no_backup_holds() {
    let place = Place::new(Kind::Folder);
    let gated = backed_up(&place, "DELETE");
    let [shm, lock] = ["shm", "lock"].map(|name| place.path(&format!("{FOLDER}/mirror-highwater/{name}")));
    place.run(&format!("db snapshot {FILE}")).ok();
    assert!(!shm.exists());
    // In another container, capture's process ID is that of another process.
    fs::write(lock, format!("{}\n", std::process::id())).unwrap();
    fs::write(&shm, "from a backup of an earlier release").unwrap();
    for row in [3, 4] {
        commit(&place, &gated, row);
        place.run(&format!("db snapshot {FILE}")).ok();
    }
    gated.capture.stop();
    assert!(!shm.exists());
    assert_eq!(place.restored("URL/acme/a.db"), "1,2,3,4");
}

/// Deletes the database while its folder keeps changing. Returns whether capture's folder outlasted a response, or
/// `None` if the scheduler paused the changes for so long that capture was right to take them for finished.
fn stays_during_changes(place: &Place, gated: &Gated) -> Option<bool> {
    const PAUSE_MAX: Duration = Duration::from_millis(30);
    let upload = place.path("data/acme/upload");
    let change = || {
        let begun = Instant::now();
        fs::write(&upload, "").and_then(|()| fs::remove_file(&upload)).expect("a change");
        begun
    };
    let is_done = AtomicBool::new(false);
    let mut previous = change();
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            let mut longest_pause = Duration::ZERO;
            loop {
                let is_last = is_done.load(Ordering::SeqCst);
                let begun = change();
                longest_pause = longest_pause.max(previous.elapsed());
                previous = begun;
                if is_last {
                    return longest_pause;
                }
                // A thread that sleeps is scheduled sooner than one that spins.
                sleep(Duration::from_millis(1));
            }
        });
        fs::remove_file(place.path(FILE)).expect("the database");
        let response = super::gate::line(&super::gate::respond(gated));
        let has_stayed = place.path(FOLDER).exists();
        is_done.store(true, Ordering::SeqCst);
        assert!(response.is_ok());
        let was_steady = changes.join().expect("no panic") < PAUSE_MAX;
        (has_stayed || was_steady).then_some(has_stayed)
    })
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn folder_stays_while_its_program_deletes_the_entries_around_it() {
    const ATTEMPTS: usize = 5;
    let has_stayed = (0..ATTEMPTS).find_map(|_| {
        let place = Place::new(Kind::Folder);
        let gated = backed_up(&place, "DELETE");
        let has_stayed = stays_during_changes(&place, &gated);
        wait_for("its removal", || (!place.path(FOLDER).exists()).then_some(()));
        has_stayed
    });
    assert_eq!(has_stayed, Some(true));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn programs_own_folder_with_that_name_outlasts_the_database() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/screen", 1);
    fs::create_dir(place.path("data/screen-capture")).unwrap();
    fs::write(place.path("data/screen-capture/1.png"), "a picture").unwrap();
    place.run("protect URL data/ -- rm data/screen").ok();
    let names = place.path("data/screen-capture").read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(Vec::from_iter(names), ["1.png"]);
}

/// Runs `protect` so that modes bind it, even as root.
fn gated_without_privileges(place: &Place) -> Gated {
    const CAP_DAC_OVERRIDE: libc::c_ulong = 1;
    const CAP_DAC_READ_SEARCH: libc::c_ulong = 2;
    Gated::of(|gate| {
        let mut command = place.command(&format!("protect URL data/ {}", gate.join(" ")));
        // SAFETY: the closure makes only system calls. They fail for another user, who lacks the capabilities anyway.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_OVERRIDE);
                libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_READ_SEARCH);
                Ok(())
            })
        };
        Running::ready(&mut command)
    })
}

fn chmod(place: &Place, arguments: &[&str]) {
    assert!(program("/bin/chmod").args(arguments).arg(place.path("data/acme")).status().expect("it runs").success());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn tenant_that_is_locked_or_read_only_holds_no_response_and_no_start() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = gated_without_privileges(&place);
    commit(&place, &gated, 2);
    chmod(&place, &["000"]);
    confirm(&gated);
    chmod(&place, &["755"]);
    commit(&place, &gated, 3);
    gated.capture.stop();

    chmod(&place, &["-R", "a-w"]);
    let gated = gated_without_privileges(&place);
    confirm(&gated);
    chmod(&place, &["-R", "u+w"]);
    commit(&place, &gated, 4);
    assert_eq!(place.restored("URL/acme/a.db"), "1,2,3,4");

    // Named one by one, because a recursive change would race with capture's temporary files.
    chmod(&place, &["a-w", text(&place.path(FOLDER))]);
    gated.capture.stop();
    chmod(&place, &["-R", "u+w"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn databases_can_end_up_beside_each_others_folders() {
    for swapped in [&["/a.db", ""][..], &["/a.db-capture"]] {
        let place = Place::new(Kind::Folder);
        create(&place, FILE, 1);
        create(&place, "data/other/a.db", 5);
        let gated = place.gated("URL data/");
        confirm(&gated);
        unseen(&gated, || {
            for part in swapped {
                let [a, b, spare] =
                    [&format!("data/acme{part}"), &format!("data/other{part}"), "spare"].map(|name| place.path(name));
                fs::rename(&a, &spare).and_then(|()| fs::rename(&b, &a)).and_then(|()| fs::rename(&spare, &b)).unwrap();
            }
        });
        wait_for("new mirrors", || (gated.capture.log().matches("is rebuilt").count() == 2).then_some(()));
        commit(&place, &gated, 2);
        gated.capture.stop();
        place.sql("URL data/", "data/other/a.db", &insert(6)).ok();
        assert_eq!(["URL/acme/a.db", "URL/other/a.db"].map(|url| place.restored(url)), ["1,2", "5,6"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unsent_commit_is_not_read_from_a_log_that_was_overwritten() {
    for is_truncated in [false, true] {
        let mut place = Place::new(Kind::Server);
        let files = [FILE, "data/other/a.db"];
        for file in files {
            create(&place, file, 1);
        }
        let gated = place.gated("URL data/");
        confirm(&gated);
        place.set_down(true);
        // The first commit of each is in flight, and has a digest. The second ones lie at the same position.
        for (pending, rows) in [(1, [2, 2]), (2, [3, 4])] {
            for (file, row) in files.into_iter().zip(rows) {
                stock_write(&place.path(file), &insert(row));
                let status = || place.run(&format!("db status {file} --json")).json();
                wait_for("the commit to be logged", || (status()["commits"]["pending"] == pending).then_some(()));
            }
        }
        // After its checkpoint, only sending reads the log.
        let status = || place.run(&format!("db status {FILE} --json")).json();
        wait_for("the checkpoint", || (status()["log"]["checkpoint_lag_bytes"] == 0).then_some(()));
        let [own, other] = files.map(|file| place.path(&format!("{file}-capture/mirror-highwater/log/{:020}.log", 0)));
        fs::write(own, if is_truncated { Vec::new() } else { fs::read(other).unwrap() }).unwrap();
        place.set_down(false);
        confirm(&gated);
        assert_eq!(place.restored("URL/acme/a.db"), "1,2,3");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backups_can_be_restored_in_quick_succession() {
    let place = Place::new(Kind::Folder);
    let gated = backed_up(&place, "WAL");
    for pause_ms in (0..40).step_by(4) {
        stock_write(&place.path(FILE), &insert(3));
        copy(&place, "backup", "data/acme");
        sleep(Duration::from_millis(pause_ms));
        copy(&place, "backup", "data/acme");
        confirm(&gated);
        assert_eq!(place.restored("URL/acme/a.db"), "1", "{pause_ms} ms");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_folder_can_become_read_only_while_its_database_is_found() {
    let place = Place::new(Kind::Folder);
    create(&place, "archive/a.db", 1);
    let gated = gated_without_privileges(&place);
    fs::rename(place.path("archive"), place.path("data/acme")).unwrap();
    let client = super::gate::respond(&gated);
    // Capture waits longer than this for a new folder to become quiet.
    sleep(Duration::from_millis(40));
    chmod(&place, &["555"]);
    let response = super::gate::line(&client);
    chmod(&place, &["755"]);
    assert_eq!(response.as_deref(), Ok("saved\n"));
}

/// Regression: the copy overwrote the mirror's shared memory, and capture panicked.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_that_is_copied_over_a_named_file_stops_capture_with_advice() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    stock_write(&place.path(FILE), "PRAGMA journal_mode = WAL");
    let gated = place.gated(&format!("URL {FILE}"));
    wait_for("the verdict", || (place.run(&format!("db status {FILE} --check")).status == 0).then_some(()));
    sleep(Duration::from_millis(500));
    copy(&place, "data/acme", "backup");
    commit(&place, &gated, 2);
    copy(&place, "backup", "data/acme");
    // Either the file or the mirror is found replaced first.
    assert!(!gated.capture.ends(1, "The next start").contains("panicked"));
    assert_eq!(place.restored("URL"), "1,2");
}

/// Regression: the tenant's mirror in the backup stopped the program, and then refused every start.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_can_bring_back_a_tenant_whose_stream_was_deleted() {
    let place = Place::new(Kind::Folder);
    for name in ["data/app.db", "data/tenant.db"] {
        create(&place, name, 1);
    }
    place.run("protect URL data/ -- true").ok();
    place.run("protect URL data/ -- tar cf backup.tar data").ok();
    place.run("protect URL data/ -- rm data/tenant.db").ok();
    place.run("db delete URL/tenant.db --yes").ok();
    let gated = place.gated("URL data/");
    ProcessOutput::of(program("tar").args(["xf", "backup.tar"]).current_dir(place.path("")), b"").ok();
    stock_write(&place.path("data/tenant.db"), &insert(2));
    confirm(&gated);
    assert_eq!(place.restored("URL/tenant.db"), "1,2");
    drop(gated);
    assert!(!place.run("protect URL data/ -- true").fails(0, &["2 databases"]).contains("another machine"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_says_what_to_remove_after_the_stream_of_a_tenant_was_deleted() {
    let place = Place::new(Kind::Folder);
    for name in ["data/app.db", "data/tenant.db"] {
        create(&place, name, 1);
    }
    place.run("protect URL data/ -- true").ok();
    place.run("db delete URL/tenant.db --yes").ok();
    place.run("protect URL data/ -- true").fails(1, &["on purpose", "tenant.db-capture out of the directory"]);
    for name in ["tenant.db", "tenant.db-capture"] {
        fs::rename(place.path("data").join(name), place.path(name)).unwrap();
    }
    place.run("protect URL data/ -- true").fails(0, &["continued 1 database"]);
}

/// Regression: its mirror stayed too, so that the status called the deleted database "not captured".
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleted_tenant_leaves_only_the_files_that_were_set_aside() {
    let place = Place::new(Kind::Folder);
    for name in ["data/app.db", "data/tenant.db"] {
        create(&place, name, 1);
    }
    place.run("protect URL data/ -- true").ok();
    create(&place, "other.db", 2);
    fs::rename(place.path("other.db"), place.path("data/tenant.db")).unwrap();
    let gated = place.gated("URL data/");
    let set_aside = || fs::read_dir(place.path("data/tenant.db-capture/mirror-highwater/lost")).unwrap().count();
    let files = set_aside();
    assert_ne!(files, 0);
    fs::remove_file(place.path("data/tenant.db")).unwrap();
    confirm(&gated);
    wait_for("the mirror's removal", || (!place.path("data/tenant.db-capture/mirror").exists()).then_some(()));
    place.run("db status data/ --check").ok();
    assert_eq!(set_aside(), files);
    gated.capture.stop();
    assert_eq!(place.sql("URL data/", "data/tenant.db", ROWS).ok(), "1\n");
    assert_eq!(set_aside(), files);
}
