//! File systems that are mounted in a protected directory while the program runs.

use super::place::{Kind, Place};
use super::programs::create;
use super::site::CREATE;
use crate::content::SHELL;
use crate::fixture::{ProcessOutput, program};
use std::fs;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_on_a_new_mount_is_replicated() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    fs::create_dir(place.path("data/tenant")).unwrap();
    let mount = "mount -t tmpfs tmpfs data/tenant";
    // The second mount covers the first.
    let script = format!("{mount} && sleep 1 && {mount} && {SHELL} data/tenant/a.db '{CREATE}'");
    let mut command = program("unshare");
    command.args(["--map-root-user", "--mount", env!("CARGO_BIN_EXE_highwater"), "protect", &place.url, "data/"]);
    command.args(["--", "sh", "-c", &script]).current_dir(place.path(""));
    ProcessOutput::of(&mut command, b"").ok();
    assert_eq!(place.restored("URL/tenant/a.db"), "1");
}
