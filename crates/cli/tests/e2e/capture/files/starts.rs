//! What a start does with the files that it finds.

use super::{chunks, noise, read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS};
use crate::fixture::wait_for;
use std::fs;

pub(super) fn lost(place: &Place, root: &str, name: &str) -> Vec<String> {
    let starts = place.path(root).join(".highwater/lost").read_dir().into_iter().flatten().flatten();
    starts.filter_map(|start| fs::read_to_string(start.path().join(name)).ok()).collect()
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_start_destroys_a_file_or_prefers_an_older_one() {
    let place = Place::new(Kind::Folder);
    place.sql("URL one/", "one/app.db", CREATE).ok();
    write(&place, "one/key", "first");
    write(&place, "one/other", "other");
    let gained = place.run("protect URL one/ --files -- true").stderr;
    assert!(gained.contains("continued 1 database") && gained.contains("uploading"), "{gained}");

    write(&place, "one/key", "edited");
    fs::remove_file(place.path("one/other")).unwrap();
    let first = place.gated("URL one/");
    confirm(&first);
    assert_eq!(read(&place, "one/other").unwrap(), "other");

    write(&place, "two/key", "unknown");
    place.run("protect URL two/ -- true").fails(1, &["nothing shows which are newer: key"]);
    write(&place, "one/later", "not fenced");
    confirm(&first);
    fs::remove_file(place.path("two/key")).unwrap();
    place.run("protect URL two/ -- sh -c 'printf , >> two/key; rm two/other'").ok();
    write(&place, "one/unsent", "only copy");
    first.capture.ends(100, "fenced");

    place.run("protect URL one/ -- true").ok();
    assert_eq!(tree(&place.path("one")), tree(&place.path("two")));
    assert_eq!(read(&place, "one/key").unwrap(), "edited,");
    assert_eq!([lost(&place, "one", "key"), lost(&place, "one", "unsent")], [["edited"], ["only copy"]]);

    fs::remove_file(place.path("two/later")).unwrap();
    place.run("protect URL two/ --adopt -- true").ok();
    assert_eq!(place.sql("URL empty/ --adopt", "empty/app.db", ROWS).ok(), "1\n");
    assert_eq!(tree(&place.path("empty")), tree(&place.path("two")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_torn_file_is_restored_after_a_power_loss() {
    let place = Place::new(Kind::Folder);
    let gated = place.gated("URL data/ --files");
    write(&place, "data/upload", "confirmed");
    confirm(&gated);
    fs::rename(place.path("data/.highwater"), place.path("moved")).unwrap();
    write(&place, "data/.highwater/index", "of a backup");
    let record = wait_for("a new folder", || read(&place, "data/.highwater/files.json"));
    drop(gated);
    write(&place, "data/.highwater/files.json", record.replace(r#""boot":""#, r#""boot":"earlier"#));
    write(&place, "data/upload", "conf");
    assert_eq!(place.run("protect URL data/ -- cat data/upload").ok(), "confirmed");
    assert_eq!(lost(&place, "data", "upload"), ["conf"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_in_an_outage_catches_up() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/deleted", "deleted");
    write(&place, "data/unseen", "unseen");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    place.set_down(true);
    fs::remove_file(place.path("data/unseen")).unwrap();
    place.run("protect URL data/ --timeout-s 1 -- true").fails(5, &["lacks files"]);
    write(&place, "data/extra", "it hides the loss");
    let gated = place.gated("URL data/ --timeout-s 1");
    fs::rename(place.path("data/deleted"), place.path("data/new")).unwrap();
    place.run("db status data --check").fails(5, &["not protected"]);
    place.set_down(false);
    confirm(&gated);
    assert!(gated.capture.log().contains("without these stored files: unseen"));
    place.run("db restore URL all/").ok();
    assert_eq!(["all/deleted", "all/unseen", "all/new"].map(|name| read(&place, name).is_some()), [false, true, true]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lost_objects_are_reported_and_replaced() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/upload", noise(1, 1_000));
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let chunk = chunks(&place).remove(0);
    fs::remove_file(&chunk).unwrap();
    place.run("db verify URL").fails(4, &["upload: its stored copy is damaged"]);
    place.run("db restore URL partial/").fails(6, &["upload"]);
    assert!(tree(&place.path("partial")).is_empty());
    place.run("protect URL partial-start/ -- true").fails(1, &["cannot restore upload"]);
    assert!(!place.path("partial-start/app.db").exists(), "it has claimed nothing");
    place.run("protect URL data/ -- true").ok();
    place.run("db verify data").ok();

    let running = place.sidecar("URL data/");
    let slots = chunk.parent().unwrap().with_file_name("log").read_dir().unwrap();
    fs::remove_file(slots.flatten().map(|slot| slot.path()).min().unwrap()).unwrap();
    write(&place, "data/later", "later");
    running.stop();
    place.run("protect URL new/ -- true").ok();
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restart_reads_no_unchanged_file() {
    let place = Place::new(Kind::Folder);
    (0..300).for_each(|number| write(&place, &format!("data/{number}"), noise(number, 300)));
    place.run("protect URL data/ --files -- true").ok();
    let events = rustix::fs::inotify::init(rustix::fs::inotify::CreateFlags::NONBLOCK).unwrap();
    rustix::fs::inotify::add_watch(&events, place.path("data/7"), rustix::fs::inotify::WatchFlags::OPEN).unwrap();
    place.run("protect URL data/ -- true").ok();
    assert_eq!(rustix::io::ioctl_fionread(&events), Ok(0));
    place.run("db verify data").ok();
    assert_ne!(rustix::io::ioctl_fionread(&events), Ok(0));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_on_a_restored_copy_names_the_deleted_files_that_it_stores_again() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/kept", "kept");
    write(&place, "data/deleted", "deleted");
    place.run("protect URL data/ --files -- true").ok();
    place.run("db restore URL copy/").ok();
    place.run("protect URL data/ -- rm data/deleted").ok();
    place.run("protect URL copy/ -- true").fails(0, &["are not stored, and are added", ": deleted"]);
    assert!(!place.run("protect URL copy/ -- true").fails(0, &[]).contains("warning"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_restores_no_file_beside_a_leftover_journal() {
    let place = Place::new(Kind::Folder);
    crate::content::stock_write(&place.path("upload.db"), CREATE);
    write(&place, "data/kept", "kept");
    place.run("protect URL data/ --files -- mv upload.db data/").ok();
    fs::remove_file(place.path("data/upload.db")).unwrap();
    write(&place, "data/upload.db-wal", "the log of another database");
    let start = place.run("protect URL data/ -- test -s data/upload.db -a ! -e data/upload.db-wal");
    start.fails(0, &["are now in", "upload.db-wal"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_refusal_of_a_changed_file_counts_the_databases_that_an_adoption_deletes() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/settings", "stored");
    write(&place, "data/upload", "upload");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    write(&place, "new/settings", "changed");
    place.run("protect URL new/ -- true").fails(1, &["(1 path)"]);
    crate::content::stock_write(&place.path("new/other.db"), CREATE);
    place.run("protect URL new/ -- true").fails(1, &["(2 paths)"]);
    place.run("protect URL new/ --adopt -- true").fails(0, &["deletes 2 stored paths"]);
}
