//! Changes to the mounts and the limits of a protected directory while the program runs.

use super::place::{Kind, Place};
use super::programs::create;
use super::site::{CREATE, insert};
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

/// Regression: a new folder or an empty journal stopped the program.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn databases_are_replicated_after_the_last_inotify_watch() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    // That limit is the user namespace's own.
    let script = format!(
        "echo 1 > /proc/sys/user/max_inotify_watches && mkdir data/tenant && \
         {SHELL} data/app.db 'PRAGMA journal_mode = TRUNCATE; {}' && sleep 1 && {SHELL} data/tenant/a.db '{CREATE}'",
        insert(2)
    );
    let mut command = program("unshare");
    command.args(["--map-root-user", env!("CARGO_BIN_EXE_highwater"), "protect", &place.url, "data/"]);
    command.args(["--", "sh", "-c", &script]).current_dir(place.path(""));
    ProcessOutput::of(&mut command, b"").ok();
    assert_eq!(place.restored("URL/app.db"), "1,2");
    assert_eq!(place.restored("URL/tenant/a.db"), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn low_limit_on_open_files_is_named_before_it_is_reached() {
    let place = Place::new(Kind::Folder);
    create(&place, "template.db", 1);
    // The first run creates the databases, and the second starts with them.
    for script in ["for n in $(seq 13); do cp template.db data/$n.db; done", "true"] {
        let mut command = program("prlimit");
        command.args(["--nofile=256", env!("CARGO_BIN_EXE_highwater"), "protect", &place.url, "data/"]);
        command.args(["--", "sh", "-c", script]).current_dir(place.path(""));
        ProcessOutput::of(&mut command, b"").fails(0, &["13 databases can need 260 open files, but the limit is 256"]);
    }
}
