//! Databases that are part of a container's image, and the links, owners and modes with which programs are deployed.

use super::directories::confirm;
use super::gate::Gated;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{CREATE, ROWS, Running, WAL_MODE, insert, write_unclosed};
use crate::content::{SHELL, stock_write};
use crate::fixture::{ProcessOutput, program};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::process::Command;

const HIGHWATER: &str = env!("CARGO_BIN_EXE_highwater");
/// Each path for `protect`, and the URL that its database then has.
const FORMS: [(&str, &str); 2] = [("data/", "URL/app.db"), ("data/app.db", "URL")];

fn place_with_image() -> Place {
    let place = Place::new(Kind::Folder);
    for folder in ["image/data", "layers", "root"] {
        fs::create_dir_all(place.path(folder)).expect("a folder");
    }
    place
}

/// Runs a script in a new overlay of the folder `image`. `$0` is Highwater.
fn in_container(place: &Place, script: &str) -> ProcessOutput {
    let script = format!(
        "mount -t tmpfs tmpfs layers && mkdir layers/upper layers/work && cp -r image layers && \
         mount -t overlay -o userxattr,lowerdir=layers/image,upperdir=layers/upper,workdir=layers/work overlay root && \
         cd root && {script}"
    );
    let mut command = program("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", &script, HIGHWATER]);
    ProcessOutput::of(command.current_dir(place.path("")), b"")
}

/// Like [`Place::command`], but file modes also apply to root.
fn unprivileged(place: &Place, words: &[&str]) -> Command {
    let is_root = rustix::process::geteuid().is_root();
    let restriction = if is_root { "--bounding-set=-dac_override,-dac_read_search" } else { "--no-new-privs" };
    let mut command = program("setpriv");
    command.arg(restriction).args(words).current_dir(place.path(""));
    command
}

fn set_mode(place: &Place, name: &str, mode: u32) {
    fs::set_permissions(place.path(name), Permissions::from_mode(mode)).expect("it is this user's");
}

/// Regression: the `-wal` got another creation time when the program opened it, and so counted as replaced.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_of_an_image_is_replicated() {
    for (path, url) in FORMS {
        let place = place_with_image();
        write_unclosed(&place.path("image/data/app.db"), &format!("{WAL_MODE}; {CREATE}"));
        let program = format!("{SHELL} data/app.db '{}' '.shell sleep 1' '{}'", insert(2), insert(3));
        in_container(&place, &format!("\"$0\" protect {} {path} -- {program}", place.url)).ok();
        assert_eq!(place.restored(url), "1,2,3");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_of_an_image_can_appear_during_the_run() {
    let place = place_with_image();
    fs::create_dir(place.path("image/data/tenant")).and_then(|()| fs::create_dir(place.path("image/seed"))).unwrap();
    write_unclosed(&place.path("image/seed/app.db"), &format!("{WAL_MODE}; {CREATE}"));
    // Unlike a rename, a mount leaves the files in the lower layer.
    let program = format!(
        "mount --bind seed data/tenant && sleep 7 && {SHELL} data/tenant/app.db \"{}\" \".shell sleep 1\"",
        insert(2)
    );
    let ran = in_container(&place, &format!("\"$0\" protect {} data/ -- sh -c '{program}'", place.url));
    assert!(ran.status == 0 && !ran.stderr.contains("replaces"), "{}", ran.stderr);
    assert_eq!(place.restored("URL/tenant/app.db"), "1,2");
}

/// Regression: the mirror could not be set aside, because OverlayFS renames no directory of an image.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_that_was_captured_before_it_entered_an_image_can_be_adopted() {
    for (path, url) in FORMS {
        let place = place_with_image();
        place.sql(&format!("URL-development image/{path}"), "image/data/app.db", CREATE).ok();
        let start =
            |flags| format!("\"$0\" protect {flags} {} {path} -- {SHELL} data/app.db '{}'", place.url, insert(2));
        in_container(&place, &start("")).fails(1, &["bound_elsewhere", "--adopt"]);
        in_container(&place, &start("--adopt")).ok();
        assert_eq!(place.restored(url), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn outdated_database_is_restored_although_it_is_read_only() {
    for (path, url) in FORMS {
        let place = Place::new(Kind::Folder);
        create(&place, "seed.db", 1);
        let script = format!("chmod u+w data/app.db && {SHELL} data/app.db 'INSERT INTO t SELECT max(n) + 1 FROM t'");
        for rows in ["1,2", "1,2,3"] {
            drop(fs::remove_dir_all(place.path("data")));
            fs::create_dir(place.path("data")).unwrap();
            fs::copy(place.path("seed.db"), place.path("data/app.db")).unwrap();
            set_mode(&place, "data/app.db", 0o444);
            let words = [HIGHWATER, "protect", &place.url, path, "--", "sh", "-c", &script];
            ProcessOutput::of(&mut unprivileged(&place, &words), b"").ok();
            assert_eq!(place.restored(url), rows);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn data_folder_can_be_a_link_whose_target_does_not_exist_yet() {
    for (path, url) in FORMS {
        let place = Place::new(Kind::Folder);
        symlink("volume/app", place.path("data")).unwrap();
        place.sql(&format!("URL {path}"), "data/app.db", CREATE).ok();
        assert_eq!(place.restored(url), "1");
        fs::remove_dir_all(place.path("volume")).unwrap();
        assert_eq!(place.sql(&format!("URL {path}"), "volume/app/app.db", ROWS).ok(), "1\n");
    }
}

/// Regression: the folder's owner got the database, which its program could then not write.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_in_the_shared_folder_of_another_user_keeps_its_owner() {
    for (path, _) in FORMS {
        let place = Place::new(Kind::Folder);
        // Only root can. For another user, the test covers the mode.
        let give = |name, uid| drop(chown(place.path(name), Some(uid), Some(12_345)));
        let create_volume = || {
            drop(fs::remove_dir_all(place.path("data")));
            fs::create_dir(place.path("data")).unwrap();
            give("data", 12_346);
            set_mode(&place, "data", 0o2775);
        };
        let access = || place.path("data/app.db").metadata().map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
        create_volume();
        create(&place, "data/app.db", 1);
        give("data/app.db", 12_345);
        set_mode(&place, "data/app.db", 0o640);
        let expected = access();
        place.run(&format!("protect URL {path} -- true")).ok();
        create_volume();
        place.run(&format!("protect URL {path} -- true")).ok();
        assert_eq!(access(), expected);
    }
}

/// Regression: such a connection locks nothing in the wal-index, so its `-wal` seemed to be elsewhere.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn connection_with_a_read_only_index_holds_no_response() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/app.db", 1);
    stock_write(&place.path("data/app.db"), WAL_MODE);
    // A reader of a read-only file leaves read-only logs.
    set_mode(&place, "data/app.db", 0o444);
    ProcessOutput::of(&mut unprivileged(&place, &[SHELL, "data/app.db", ROWS]), b"").ok();
    set_mode(&place, "data/app.db", 0o644);
    let gated = Gated::of(|gate| Running::ready(place.command("protect URL data/").args(gate)));
    let wait = ".shell echo connected >&2; while [ -e data ]; do sleep 0.1; done";
    let mut reader = Running::spawn(&mut unprivileged(&place, &[SHELL, "data/app.db", ROWS, wait]));
    reader.wait_for("connected");
    confirm(&gated);
    assert!(!gated.capture.stop().contains("wal_elsewhere"));
}
