//! Files of a protected directory that the disk cannot read.

use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{Running, compile_faults, insert};
use crate::content::stock_write;
use crate::fixture::ProcessOutput;
use std::fs;
use std::process::Command;

/// No file with `broken` in its name can be read.
fn protect(place: &Place, arguments: &str) -> Command {
    let mut command = place.command(&format!("protect URL data/ {arguments}"));
    command.env("LD_PRELOAD", compile_faults(place.path("faults.so"))).env("BAD_BLOCKS", "broken");
    command
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unreadable_upload_stops_no_program() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    fs::write(place.path("data/broken.jpg"), "found by the start").unwrap();
    let gated = Gated::of(|gate| Running::ready(&mut protect(&place, &gate.join(" "))));
    fs::write(place.path("data/broken.png"), "found by the run").unwrap();
    stock_write(&place.path("data/app.db"), &insert(2));
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "1,2");
    gated.capture.stop();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn unreadable_file_that_may_be_a_database_is_named_with_its_remedy() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    create(&place, "data/broken.db", 1);
    ProcessOutput::of(&mut protect(&place, "-- true"), b"").fails(1, &["broken.db", "--exclude"]);
    ProcessOutput::of(&mut protect(&place, "--exclude broken.db -- true"), b"").ok();
    assert_eq!(place.restored("URL/app.db"), "1");
}
