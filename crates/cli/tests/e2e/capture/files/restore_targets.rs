//! A restore into a directory that is protected, in use, or another user's.

use super::verbs::album;
use super::{read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, compile_faults, insert, write_unclosed};
use crate::content::stock_write;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_is_restored_into_a_protected_directory_stops_nothing() {
    for flag in ["--files", ""] {
        let place = Place::new(Kind::Server);
        fs::create_dir_all(place.path("data/db")).unwrap();
        place.sql(&format!("{flag} URL data/"), "data/db/a.db", CREATE).ok();
        place.sql("URL-other other.db", "other.db", CREATE).ok();
        let restore = |when: &str| {
            place.run(&format!("restore URL/db/a.db data/own-{when}.db")).ok();
            place.run(&format!("restore URL-other data/other-{when}.db")).ok();
        };
        fs::remove_file(place.path("data/db/a.db")).unwrap();
        place.run("restore URL/db/a.db data/db/a.db").ok();
        restore("before");
        let gated = place.gated("URL data/");
        restore("during");
        let names = ["db/a", "own-before", "other-before", "own-during", "other-during"];
        for name in names {
            stock_write(&place.path(&format!("data/{name}.db")), &insert(2));
        }
        confirm(&gated);
        gated.capture.stop();
        assert_eq!(names.map(|name| place.restored(&format!("URL/{name}.db"))), ["1,2"; 5]);
        assert_eq!(place.restored("URL-other"), "1");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_the_extension_has_written_keeps_its_binding_and_stops_nothing() {
    let place = Place::new(Kind::Server);
    fs::create_dir_all(place.path("data")).unwrap();
    place.sql("URL data/", "data/a.db", CREATE).ok();
    fs::create_dir(place.path("new")).unwrap();
    stock_write(&place.path("new/b.db"), CREATE);
    place.run("db bind new/b.db URL-other").ok();
    let mut gated = place.gated("URL data/");
    fs::rename(place.path("new"), place.path("data/new")).unwrap();
    gated.capture.wait_for("is in use by the extension");
    stock_write(&place.path("data/a.db"), &insert(2));
    confirm(&gated);
    place.run("status data --check").fails(5, &["b.db"]);

    place.run("db push data/new/b.db").ok();
    assert_eq!(place.restored("URL-other"), "1");
    fs::remove_dir_all(place.path("data/new/b.db-highwater")).unwrap();
    gated.capture.wait_for("b.db to ");
    gated.capture.stop();
    assert_eq!(["URL/a.db", "URL/new/b.db"].map(|url| place.restored(url)), ["1,2", "1"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_sets_the_mode_only_of_folders_that_are_not_in_use() {
    let place = Place::new(Kind::Folder);
    let mode = |name: &str| fs::metadata(place.path(name)).unwrap().permissions().mode() & 0o7777;
    let set_mode = |name: &str, mode| fs::set_permissions(place.path(name), Permissions::from_mode(mode)).unwrap();
    let folders = ["media", "keys", "tenant"];
    for folder in folders {
        write(&place, &format!("data/{folder}/a"), "tea");
        set_mode(&format!("data/{folder}"), 0o750);
    }
    place.sql("--files URL data/", "data/tenant/app.db", CREATE).ok();

    fs::remove_file(place.path("data/media/a")).unwrap();
    set_mode("data/media", 0o777);
    set_mode("data/keys", 0o700);
    for folder in ["media", "keys"] {
        place.run(&format!("restore URL data/ --only {folder}")).ok();
    }
    assert_eq!(read(&place, "data/media/a").unwrap(), "tea");
    assert_eq!(["data/media", "data/keys"].map(mode), [0o777, 0o700]);

    fs::remove_dir_all(place.path("data/media")).unwrap();
    place.run("restore URL/media/a data/media/a").ok();
    assert_eq!(mode("data/media"), 0o750);

    write(&place, "used/media/b", "cake");
    set_mode("used/media", 0o777);
    fs::create_dir(place.path("used/keys")).unwrap();
    place.run("restore URL used/").ok();
    assert_eq!(folders.map(|folder| mode(&format!("used/{folder}"))), [0o777, 0o750, 0o750]);

    // As an interrupted restore leaves it.
    set_mode("used/media", 0o1700);
    place.run("restore URL used/ --only media").ok();
    place.run("restore URL/keys new/").ok();
    assert_eq!(["used/media", "new"].map(mode), [0o750; 2]);
    set_mode("new", 0o755);
    place.run("restore URL/keys new/").ok();
    assert_eq!(mode("new"), 0o755);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_earlier_database_in_its_protected_place_gets_a_warning() {
    let (place, before) = album(Kind::Folder);
    for command in ["URL/app.db data/app.db", "URL/app.db data/", "URL data/ --only app.db"] {
        fs::remove_file(place.path("data/app.db")).unwrap();
        place.run(&format!("restore {command} --at {before}")).fails(0, &["db rollback"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restored_directory_belongs_to_its_program_and_stays_private() {
    // Only root can give files away, so any other user checks the modes alone.
    let user = Some(rustix::process::geteuid().as_raw()).filter(|own| *own != 0).unwrap_or(65_534);
    for flag in ["--files", ""] {
        let place = Place::new(Kind::Server);
        let access = |name: &str| fs::metadata(place.path(name)).map(|it| (it.uid(), it.mode() & 0o777)).unwrap();
        fs::create_dir_all(place.path("data/tenant")).unwrap();
        stock_write(&place.path("data/tenant/a.db"), CREATE);
        fs::set_permissions(place.path("data"), Permissions::from_mode(0o700)).unwrap();
        fs::set_permissions(place.path("data/tenant/a.db"), Permissions::from_mode(0o660)).unwrap();
        let names = ["", "tenant", "tenant/a.db"];
        for name in names {
            chown(place.path("data").join(name), Some(user), None).unwrap();
        }
        place.run(&format!("protect {flag} URL data/ -- true")).ok();
        place.run("restore URL new/").ok();
        let [original, restored] = ["data", "new"].map(|root| names.map(|name| access(&format!("{root}/{name}"))));
        assert_eq!(original, restored);
        place.run("restore URL/tenant data/more/tenant").ok();
        assert_eq!(["data/more", "data/more/tenant"].map(|name| access(name).0), [user; 2]);
        place.run("restore URL/tenant/a.db data/copy.db").ok();
        assert_eq!(["data/copy.db", "data/copy.db-highwater/meta"].map(|name| access(name).0), [user; 2]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_repeated_restore_accepts_only_the_databases_that_it_has_written() {
    let (place, _) = album(Kind::Folder);
    place.run("restore URL new/").ok();
    let whole = tree(&place.path("new"));
    fs::rename(place.path("new/media/a.txt"), place.path("new/media/.highwater-restoring-1-0")).unwrap();
    place.run("restore URL new/").ok();
    assert_eq!(tree(&place.path("new")).keys().collect::<Vec<_>>(), whole.keys().collect::<Vec<_>>());
    assert!(!place.path("new/media/.highwater-restoring-1-0").exists());
    stock_write(&place.path("new/app.db"), &insert(2));
    place.run("restore URL new/").fails(6, &["1 of 1 database"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_empty_database_that_a_program_has_open_is_not_replaced_silently() {
    let (place, _) = album(Kind::Folder);
    write(&place, "used/app.db", "");
    let _open = fs::File::open(place.path("used/app.db")).unwrap();
    place.run("restore URL used/").fails(6, &["in_use"]);
    assert_eq!(read(&place, "used/app.db").unwrap(), "");
    place.run("restore URL/app.db used/app.db").fails(0, &["restart it"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_killed_restore_that_is_repeated_gives_every_folder_its_mode() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/media/a", "tea");
    fs::create_dir(place.path("data/tenant")).unwrap();
    let names = ["", "media", "tenant"];
    for name in names {
        fs::set_permissions(place.path("data").join(name), Permissions::from_mode(0o710)).unwrap();
    }
    place.sql("--files URL data/", "data/tenant/a.db", CREATE).ok();
    let library = compile_faults(place.path("faults.so"));
    let is_killed = |point: &usize| {
        let line = format!("restore URL {point}/");
        let first =
            place.command(&line).env("LD_PRELOAD", &library).env("KILL_AT", point.to_string()).output().unwrap();
        let repeated = place.run(&line);
        assert_eq!(repeated.status, 0, "{point}: {}", repeated.stderr);
        let mode = |name| fs::metadata(place.path(&point.to_string()).join(name)).unwrap().mode() & 0o7777;
        assert_eq!(names.map(mode), [0o710; 3], "{point}");
        !first.status.success()
    };
    assert!((1..).take_while(is_killed).count() > 0);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_stored_file_is_restored_beside_another_databases_wal() {
    let (place, _) = album(Kind::Folder);
    stock_write(&place.path("template.db"), CREATE);
    place.run("protect URL data/ -- cp template.db data/tenant.db").ok();
    assert!(place.run("ls URL/tenant.db").ok().contains("0 databases and 1 file"));
    write(&place, "used/b.jpg-journal", "a diary");
    write_unclosed(&place.path("used/tenant.db"), "PRAGMA journal_mode=WAL; CREATE TABLE other (n)");
    fs::remove_file(place.path("used/tenant.db")).unwrap();
    for arguments in ["URL used/", "URL/tenant.db used/tenant.db"] {
        place.run(&format!("restore {arguments}")).fails(6, &["leftover tenant.db-wal"]);
        assert!(!place.path("used/tenant.db").exists() && place.path("used/b.jpg").exists());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_names_what_its_target_has_of_another_state() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/media/kept", "");
    write(&place, "data/media/gone", "");
    stock_write(&place.path("data/gone.db"), CREATE);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    for _ in 0..2 {
        assert!(!place.run("db restore URL copy/").fails(0, &[]).contains("warning"));
    }
    place.run("protect URL data/ -- rm data/gone.db data/media/gone").ok();
    place.run("db restore URL copy/").fails(0, &["no part of the restored state", ": gone.db, media/gone\n"]);
}
