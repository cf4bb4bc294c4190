//! A start that cannot read the catalog still respects the deletions of databases.

use super::{read, write};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{copy_folder, wait_for};
use std::fs;

fn place_with_tenant() -> Place {
    let place = Place::new(Kind::Server);
    write(&place, "data/page", "");
    stock_write(&place.path("data/tenant.db"), CREATE);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    copy_folder(&place.path("data/tenant.db-capture"), &place.path("leftover"));
    place
}

/// Kills the run as if it had not yet removed the deleted database's capture folder.
fn kill_before_the_removal(place: &Place, gated: Gated) {
    drop(gated);
    let folder = place.path("data/tenant.db-capture");
    if folder.exists() {
        fs::remove_dir_all(&folder).expect("it can be removed");
    }
    fs::rename(place.path("leftover"), folder).expect("it can be renamed");
}

fn delete_tenant(place: &Place) -> Gated {
    let gated = place.gated("URL data/");
    fs::remove_file(place.path("data/tenant.db")).expect("it exists");
    confirm(&gated);
    gated
}

/// Starts in the current outage, and ends that.
fn assert_tenant_stays_deleted(mut place: Place) {
    let gated = place.gated("URL data/ --timeout-s 2");
    place.set_down(false);
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert!(place.path("copy/app.db").exists());
    for path in ["data/tenant.db", "data/tenant.db-capture", "copy/tenant.db"] {
        assert!(!place.path(path).exists(), "{path}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stored_deletion_is_not_undone_from_the_capture_folder() {
    let mut place = place_with_tenant();
    let gated = delete_tenant(&place);
    wait_for("the end of the note", || read(&place, "data/.highwater/just-deleted").filter(String::is_empty));
    kill_before_the_removal(&place, gated);
    place.set_down(true);
    assert_tenant_stays_deleted(place);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_unstored_deletion_is_not_undone_from_the_capture_folder() {
    let mut place = place_with_tenant();
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    fs::remove_file(place.path("data/tenant.db")).unwrap();
    let is_recorded = |lines: &String| lines.contains(&serde_json::to_string(b"tenant.db-capture").unwrap());
    wait_for("the deletion", || read(&place, "data/.highwater/just-deleted").filter(is_recorded));
    kill_before_the_removal(&place, gated);
    assert_tenant_stays_deleted(place);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn any_start_removes_the_capture_folder_of_a_deleted_database() {
    let place = place_with_tenant();
    kill_before_the_removal(&place, delete_tenant(&place));
    place.run("protect URL data/ -- true").ok();
    assert!(!place.path("data/tenant.db").exists() && !place.path("data/tenant.db-capture").exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_was_created_again_and_then_lost_is_rebuilt() {
    let mut place = place_with_tenant();
    let gated = delete_tenant(&place);
    stock_write(&place.path("data/tenant.db"), &format!("{CREATE}; {}", insert(7)));
    confirm(&gated);
    drop(gated);
    fs::remove_file(place.path("data/tenant.db")).unwrap();
    place.set_down(true);
    let _gated = place.gated("URL data/ --timeout-s 2");
    assert_eq!(stock(&place.path("data/tenant.db"), ROWS).trim(), "1,7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deleted_database_can_be_created_again() {
    let mut place = place_with_tenant();
    place.run("protect URL data/ -- rm data/tenant.db").ok();
    // An earlier release leaves no such list.
    fs::write(place.path("data/.highwater/deleted-databases"), "").unwrap();
    place.set_down(true);
    let gated = place.gated("URL data/");
    stock_write(&place.path("data/tenant.db"), &format!("{CREATE}; {}", insert(7)));
    // The new database meets its name's stream before the run has read that the old one was deleted.
    *place.link.refused_request.lock().unwrap() = Some("HEAD /v1/stream/apps/app ");
    place.set_down(false);
    wait_for("the first upload", || gated.capture.log().contains("tenant.db is not replicated").then_some(()));
    *place.link.refused_request.lock().unwrap() = None;
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert_eq!(stock(&place.path("copy/tenant.db"), ROWS).trim(), "1,7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_whose_deletion_the_disk_lists_can_be_created_again() {
    let mut place = place_with_tenant();
    kill_before_the_removal(&place, delete_tenant(&place));
    place.set_down(true);
    let gated = place.gated("URL data/");
    stock_write(&place.path("data/tenant.db"), &format!("{CREATE}; {}", insert(7)));
    place.set_down(false);
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert_eq!(stock(&place.path("copy/tenant.db"), ROWS).trim(), "1,7");
}
