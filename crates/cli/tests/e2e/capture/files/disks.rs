//! A start on each kind of disk gives databases and files the same state, and says what it did.

use super::starts::lost;
use super::{noise, read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::stock_write;
use crate::fixture::{copy_folder, wait_for};
use std::fs;
use std::time::UNIX_EPOCH;

pub(super) fn reboot(place: &Place) {
    let record = read(place, "data/.highwater/files.json").expect("a record");
    write(place, "data/.highwater/files.json", record.replace(r#""boot":""#, r#""boot":"earlier"#));
}

/// Waits until the run has recorded a sync after the last write to this file.
fn await_sync(place: &Place, name: &str) {
    let written = place.path(name).metadata().and_then(|file| file.modified()).expect("the path exists");
    let written_ms = written.duration_since(UNIX_EPOCH).expect("a recent time").as_millis() as u64;
    wait_for("a sync", || {
        let position = fs::read(place.path("data/.highwater/cuts")).ok()?;
        (u64::from_le_bytes(*position.as_chunks().0.get(2)?) >= written_ms).then_some(())
    });
}

const DELETED: [&str; 3] = ["job", "folder", "tenant.db"];

/// Restores what the start has stored to `copy`. `unsent` are further changes before the crash.
fn crash_after_an_outage(unsent: &[(&str, Vec<u8>)]) -> Place {
    let mut place = Place::new(Kind::Server);
    for name in ["page", "job", "vanished", "zeroed", "manifest", "shrunk", "folder/moved"] {
        write(&place, &format!("data/{name}"), "old");
    }
    stock_write(&place.path("data/tenant.db"), CREATE);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/ --gate-max-wait 1s");
    super::busy::await_protection(&place);
    place.set_down(true);
    write(&place, "data/page", "new");
    fs::remove_file(place.path("data/job")).expect("the path exists");
    fs::remove_file(place.path("data/tenant.db")).expect("the path exists");
    fs::rename(place.path("data/folder"), place.path("data/renamed")).expect("the path exists");
    stock_write(&place.path("data/app.db"), &insert(2));
    // Only the sync tells these two from torn files.
    write(&place, "data/shrunk", "1");
    write(&place, "data/lock", "");
    confirm(&gated);
    await_sync(&place, "data/lock");
    drop(gated);
    fs::remove_file(place.path("data/vanished")).expect("the path exists");
    for (name, bytes) in unsent {
        write(&place, &format!("data/{name}"), bytes);
    }
    reboot(&place);
    place.set_down(false);
    let start = place.sql("URL data/", "data/app.db", ROWS);
    assert_eq!(start.ok(), "1,2\n");
    start.fails(0, &["are restored: ", "vanished"]);
    for (name, _) in unsent.iter().filter(|(_, bytes)| bytes != b"old") {
        start.fails(0, &["are not the stored ones", name]);
    }
    place.run("db restore URL copy/").ok();
    assert_eq!(tree(&place.path("copy")), tree(&place.path("data")));
    let names = ["manifest", "vanished", "zeroed", "renamed/moved"];
    assert_eq!(names.map(|name| read(&place, &format!("copy/{name}")).expect("the path exists")), ["old"; 4]);
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn crash_after_an_outage_keeps_rows_edits_and_deletions() {
    let place = crash_after_an_outage(&[]);
    assert_eq!(read(&place, "copy/page").unwrap(), "new");
    assert_eq!(DELETED.map(|name| place.path("copy").join(name).exists()), [false; 3]);
    assert_eq!(read(&place, "copy/shrunk").unwrap(), "1");
}

/// The sync began only as the gate opened, so a crash right after that kept the rows and reverted their files.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn crash_as_the_gate_opens_keeps_rows_and_edits() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/page", "old");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/ --gate-max-wait 4s");
    super::busy::await_protection(&place);
    // A request that fails would start a sync too.
    place.server().pause();
    write(&place, "data/page", "new");
    stock_write(&place.path("data/app.db"), &insert(2));
    confirm(&gated);
    drop(gated);
    reboot(&place);
    place.set_down(true);
    place.set_down(false);
    assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1,2\n");
    assert_eq!(read(&place, "data/page").unwrap(), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deletions_after_a_start_in_an_outage_outlast_a_kill() {
    let mut place = Place::new(Kind::Server);
    for name in ["queue/job", "sessions/revoked"] {
        write(&place, &format!("data/{name}"), "old");
    }
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    place.set_down(true);
    let gated = place.gated("URL data/ --gate-max-wait 1s --timeout-s 2");
    fs::rename(place.path("data/queue"), place.path("data/done")).unwrap();
    fs::remove_file(place.path("data/sessions/revoked")).unwrap();
    confirm(&gated);
    drop(gated);
    let confirmed = tree(&place.path("data"));
    place.set_down(false);
    place.run("protect URL data/ -- true").ok();
    place.run("db restore URL copy/").ok();
    assert_eq!([tree(&place.path("data")), tree(&place.path("copy"))], [confirmed.clone(), confirmed]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn later_time_does_not_hide_the_loss_of_a_confirmed_write() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/balance", "10");
    let gated = place.gated("URL data/ --files");
    write(&place, "data/balance", "20");
    confirm(&gated);
    drop(gated);
    write(&place, "data/balance", "10");
    reboot(&place);
    assert_eq!(place.run("protect URL data/ -- cat data/balance").ok(), "20");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_may_be_torn_returns_with_the_whole_stored_state() {
    for unsent in [
        ("zeroed", [noise(1, 4_096), vec![0; 4_096]].concat()),
        ("manifest", b"2".to_vec()),
        ("job.gz", Vec::new()),
        ("manifest", b"old".to_vec()),
    ] {
        let place = crash_after_an_outage(&[unsent]);
        assert_eq!(read(&place, "copy/page").unwrap(), "old");
        assert_eq!(lost(&place, "data", "page"), ["new"]);
        assert_eq!(DELETED.map(|name| place.path("copy").join(name).exists()), [true; 3]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn older_disk_gives_up_its_unsent_rows_together_with_their_files() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    stock_write(&place.path("data/app.db"), &insert(2));
    place.run("protect URL failed/ -- false").fails(1, &[]);
    assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1,2\n", "no file differs");
    write(&place, "data/unsent", "unsent");
    stock_write(&place.path("data/app.db"), &insert(3));
    stock_write(&place.path("data/new.db"), CREATE);
    place.run("protect URL other/ -- touch other/later").ok();
    assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1,2\n");
    assert!(!place.path("data/new.db").exists());
    assert_eq!(lost(&place, "data", "unsent"), ["unsent"]);
    place.run("db export-lost data/app.db").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_that_is_copied_back_without_its_times_is_named() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/settings", "old");
    write(&place, "data/job", "done");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    copy_folder(&place.path("data"), &place.path("backup"));
    place.run("protect URL data/ -- sh -c 'echo new > data/settings; rm data/job'").ok();
    place.sql("URL data/", "data/app.db", &insert(2)).ok();
    for name in ["settings", "job", "app.db"] {
        write(&place, &format!("data/{name}"), fs::read(place.path("backup").join(name)).unwrap());
    }
    let start = place.sql("URL data/", "data/app.db", ROWS);
    let log = start.fails(0, &["these files may be as old, and are stored beside the newer rows: job, settings"]);
    assert_eq!(start.stdout, b"1,2\n");
    place.follow(log, "newer/").ok();
    assert_eq!((read(&place, "newer/settings").unwrap(), read(&place, "newer/job")), ("new\n".to_owned(), None));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_volume_keeps_its_own_files_and_advice_deletes_nothing() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/app.ini", "old");
    write(&place, "data/upload", "upload");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    write(&place, "new/app.ini", "new");
    write(&place, "new/.gitkeep", "");
    place
        .run("protect URL new/ -- true")
        .fails(1, &["--exclude /app.ini", "DELETES there what is missing here (1 path)"]);
    assert_eq!(
        place.run("protect URL new/ --exclude /app.ini -- cat new/app.ini new/upload new/.gitkeep").ok(),
        "newupload"
    );

    write(&place, "adopted/app.ini", "adopted");
    let adopted = place.run("protect URL adopted/ --adopt -- true");
    let advice = adopted.fails(0, &["deletes 2 stored paths, and replaces 1"]).replace("` undoes", " --yes` undoes");
    place.follow(&advice, "rollback").ok();
    assert_eq!(place.run("protect URL adopted/ -- cat adopted/app.ini adopted/upload").ok(), "oldupload");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_lock_file_does_not_cut_a_large_upload_short_after_a_crash() {
    let place = Place::new(Kind::Folder);
    let upload = super::noise(1, 30_000);
    write(&place, "data/upload", &upload[..1_000]);
    place.run("protect URL data/ --files -- true").ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    drop(gated);
    write(&place, "data/upload", &upload);
    write(&place, "data/app.lock", "");
    reboot(&place);
    place.run("protect URL data/ --files --files-wait 10KiB -- true").ok();
    assert!(fs::read(place.path("data/upload")).unwrap() == upload);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_journal_goes_with_the_file_that_a_crash_takes_back() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/store/table", "one");
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    drop(gated);
    for name in ["store/table", "store/table.wal", "uploads/photo"] {
        write(&place, &format!("data/{name}"), "two");
    }
    reboot(&place);
    assert_eq!(place.run("protect URL data/ -- sh -c 'cat data/store/* data/uploads/*'").ok(), "onetwo");
    assert_eq!(lost(&place, "data", "store/table.wal"), ["two"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_crash_keeps_a_store_that_was_pending_and_repairs_a_file_that_was_not_written_since() {
    let place = Place::new(Kind::Folder);
    for name in ["table", "index", "page"] {
        write(&place, &format!("data/{name}"), "one");
    }
    let program = "import mmap, os, time; table = mmap.mmap(os.open('data/table', os.O_RDWR), 0); time.sleep(1000)";
    let mut gated = super::busy::run_python(&place, "", program);
    gated.capture.wait_for("files_mapped");
    write(&place, "data/later", "Its cut follows the mark.");
    confirm(&gated);
    drop(gated);
    let stored_time = place.path("data/page").metadata().unwrap().modified().unwrap();
    for (name, contents) in [("table", "two"), ("index", "2"), ("page", ""), ("lock", "")] {
        write(&place, &format!("data/{name}"), contents);
    }
    fs::File::open(place.path("data/page")).unwrap().set_modified(stored_time).unwrap();
    reboot(&place);
    let start = place.run("protect URL data/ -- cat data/table data/index data/page");
    assert_eq!(start.ok(), "two2one");
    start.fails(0, &["table was pending"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_crash_keeps_a_compacted_store_whose_upload_was_under_way() {
    let place = Place::new(Kind::S3);
    write(&place, "data/store", noise(1, 1 << 20));
    place.run("protect URL data/ --files -- true").ok();
    let gated = place.gated("URL data/ --files --files-wait 100KiB");
    confirm(&gated);
    place.link.stalls_uploads.store(true, std::sync::atomic::Ordering::SeqCst);
    write(&place, "compacted", noise(2, 1 << 19));
    fs::rename(place.path("compacted"), place.path("data/store")).unwrap();
    confirm(&gated);
    drop(gated);
    place.link.stalls_uploads.store(false, std::sync::atomic::Ordering::SeqCst);
    reboot(&place);
    place.run("protect URL data/ -- true").fails(0, &["store was pending"]);
    place.run("db restore URL copy/").ok();
    assert!(fs::read(place.path("copy/store")).unwrap() == noise(2, 1 << 19));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_directory_without_a_database_gets_its_mode_back() {
    let place = Place::new(Kind::Folder);
    place.run("protect URL data/ --files -- sh -c 'chmod 700 data; touch data/table'").ok();
    assert_eq!(place.run("protect URL new/ -- stat -c %a new").ok(), "700\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_was_replaced_just_before_a_crash_stays_with_its_row() {
    for contents in ["new", "1", "longer"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/page", "old");
        place.sql("URL data/ --files", "data/app.db", CREATE).ok();
        let gated = place.gated("URL data/");
        confirm(&gated);
        drop(gated);
        // The kernel's clock for the times of files lags.
        std::thread::sleep(std::time::Duration::from_millis(20));
        write(&place, "data/staged", contents);
        fs::rename(place.path("data/staged"), place.path("data/page")).unwrap();
        stock_write(&place.path("data/app.db"), &insert(2));
        reboot(&place);
        assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1,2\n");
        assert_eq!(read(&place, "data/page").unwrap(), contents);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_kill_brings_back_no_file_that_the_program_has_just_deleted_or_renamed() {
    let place = Place::new(Kind::Folder);
    for name in ["index.lock", "new/mail", "returned", "vanished"] {
        write(&place, &format!("data/{name}"), name);
    }
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    // The last cut was just now, so the next one is a second away.
    fs::remove_file(place.path("data/returned")).unwrap();
    write(&place, "data/returned", "returned");
    fs::rename(place.path("data/new"), place.path("data/read")).unwrap();
    fs::remove_file(place.path("data/index.lock")).unwrap();
    let name = serde_json::to_string(b"index.lock").unwrap();
    let is_recorded = || read(&place, "data/.highwater/just-deleted").is_some_and(|lines| lines.contains(&name));
    wait_for("the deletion", || (is_recorded() || !super::listed(&place, "URL").contains("index.lock")).then_some(()));
    drop(gated);
    fs::remove_file(place.path("data/vanished")).unwrap();
    fs::remove_file(place.path("data/returned")).unwrap();
    place.run("protect URL data/ -- true").fails(0, &["are restored: returned, vanished."]);
    place.run("db restore URL copy/").ok();
    assert_eq!(
        Vec::from_iter(tree(&place.path("copy")).into_keys()),
        ["read", "read/mail", "returned", "vanished"].map(std::path::PathBuf::from)
    );
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_kill_brings_back_no_database_that_the_program_has_just_deleted() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/page", "");
    stock_write(&place.path("data/tenant.db"), CREATE);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    fs::remove_file(place.path("data/tenant.db")).unwrap();
    let is_recorded = |lines: String| lines.contains(&serde_json::to_string(b"tenant.db").unwrap());
    wait_for("the deletion", || read(&place, "data/.highwater/just-deleted").is_some_and(is_recorded).then_some(()));
    drop(gated);

    let gated = place.gated("URL data/ --timeout-s 2");
    place.set_down(false);
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert!(place.path("copy/app.db").exists() && !place.path("copy/tenant.db").exists());
}
