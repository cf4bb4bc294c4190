//! Trouble with the disk of a `file://` bucket.

use super::gate::{assert_silent, line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, Running, compile_faults, insert};
use crate::content::stock_write;
use crate::fixture::{copy_folder, signal};
use rustix::process::Signal;
use std::fs;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hung_disk_is_an_outage_and_a_stop_ends() {
    let place = Place::new(Kind::Folder);
    place.sql("URL app.db", "app.db", CREATE).ok();
    let (library, flag) = (compile_faults(place.path("faults.so")), place.path("hung"));
    let mut command = place.command("protect URL app.db --timeout-s 1");
    let mut running = Running::ready(command.env("LD_PRELOAD", &library).env("HANG_FLAG", &flag));
    fs::write(&flag, "").unwrap();
    stock_write(&place.path("app.db"), &insert(2));
    running.wait_for("replication is blocked");
    signal(&running.process, Signal::TERM);
    running.ends(5, "has unsent commits");
    place.run("protect URL app.db -- true").ok();
    assert_eq!(place.restored("URL"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_that_is_moved_away_is_an_outage_and_takes_no_object() {
    let mut place = Place::new(Kind::Folder);
    let mut gated = place.gated("URL data/ --files");
    let mut upload = vec![0; 200_000];
    blake3::Hasher::new().finalize_xof().fill(&mut upload);
    fs::write(place.path("upload"), &upload).unwrap();
    place.set_down(true);
    fs::rename(place.path("upload"), place.path("data/upload")).unwrap();
    stock_write(&place.path("data/first.db"), CREATE);
    let client = respond(&gated);
    gated.capture.wait_for("move it back");
    assert_silent(&client);
    assert!(!place.path("replica").exists());
    // It returns from another disk, with new inodes.
    copy_folder(&place.path("unmounted"), &place.path("copied"));
    fs::rename(place.path("copied"), place.path("replica")).unwrap();
    assert_eq!(line(&client).unwrap(), "saved\n");
    drop(gated);
    place.run("db restore URL new/").ok();
    assert!(fs::read(place.path("new/upload")).unwrap() == upload);
    assert_eq!(place.restored("URL/first.db"), "1");
}
