//! Paths that were stored before a pattern left them out.

use super::starts::lost;
use super::{listed, read, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, insert};
use crate::content::stock_write;
use std::fs;

/// `one/` stores `sub/`, and then `two/` takes over and changes it.
fn overtaken(change: &str) -> Place {
    let place = Place::new(Kind::Folder);
    write(&place, "one/sub/kept", "old");
    write(&place, "one/sub/gone", "old");
    stock_write(&place.path("one/sub/gone.db"), CREATE);
    place.sql("--files URL one/", "one/app.db", CREATE).ok();
    place.run(&format!("protect URL two/ -- sh -c '{change}'")).ok();
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_folder_does_not_undo_what_another_machine_has_stored() {
    for patterns in [&["sub"][..], &["sub", "/sub"], &["/sub/*"]] {
        let place = overtaken("printf new > two/sub/kept; rm two/sub/gone two/sub/gone.db");
        for pattern in patterns {
            place.run(&format!("protect URL one/ --exclude '{pattern}' -- true")).ok();
        }
        place.run("protect URL one/ -- true").fails(0, &["are not the stored ones"]);
        assert_eq!(listed(&place, "URL"), "app.db sub sub/kept", "{patterns:?}");
        assert_eq!(read(&place, "one/sub/kept").unwrap(), "new");
        assert_eq!([lost(&place, "one", "sub/kept"), lost(&place, "one", "sub/gone")], [["old"], ["old"]]);
        place.run("db verify one").ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_folder_that_another_machine_has_deleted_stays_deleted() {
    let place = overtaken("rm -r two/sub");
    place.run("protect URL one/ --exclude sub -- true").ok();
    place.run("protect URL one/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_folder_that_the_program_has_changed_is_kept_whole() {
    let place = overtaken("printf new > two/sub/kept; rm two/sub/gone");
    place.run("protect URL one/ --exclude sub -- sh -c 'sleep 0.1; printf gone > one/sub/index'").ok();
    let start = place.run("protect URL one/ -- true");
    start.fails(0, &["were left out until now", "sub/gone", "sub/kept"]);
    assert_eq!(read(&place, "one/sub/gone").unwrap(), "old");
    place.run("db verify one").ok();
    place.follow(&start.stderr, "restore").ok();
    assert_eq!(read(&place, "earlier/sub/kept").unwrap(), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_was_never_sent_before_its_exclusion_is_uploaded_after_it() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL one/", "one/app.db", CREATE).ok();
    write(&place, "one/sub/new", "only copy");
    place.run("protect URL one/ --exclude sub -- true").ok();
    place.run("protect URL one/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db sub sub/new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_may_take_the_place_of_an_excluded_database_s_folder() {
    for replacement in ["printf tea > data/media", "ln -s elsewhere data/media"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/media/cache/other", "other");
        stock_write(&place.path("data/media/cache/c.db"), CREATE);
        place.sql("--files URL data/", "data/app.db", CREATE).ok();
        place.run(&format!("protect URL data/ --exclude cache -- sh -c 'rm -r data/media; {replacement}'")).ok();
        assert_eq!(listed(&place, "URL"), "app.db media");
        place.run("restore URL copy/").ok();
        place.run("protect URL data/ -- true").ok();
        assert!(!place.path("data/media").is_dir() && !place.path("copy/media").is_dir());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_took_a_folder_s_place_between_runs_blocks_no_start() {
    for flag in ["--files", ""] {
        let place = Place::new(Kind::Folder);
        fs::create_dir_all(place.path("data/media")).unwrap();
        stock_write(&place.path("data/media/c.db"), CREATE);
        place.sql(&format!("{flag} URL data/"), "data/app.db", CREATE).ok();
        fs::remove_dir_all(place.path("data/media")).unwrap();
        write(&place, "data/media", "tea");
        place.run("protect URL data/ -- true").fails(0, &["media/c.db is not restored"]);
        assert_eq!(read(&place, "data/media").unwrap(), "tea");
        assert_eq!(listed(&place, "URL"), if flag.is_empty() { "app.db media/c.db" } else { "app.db media" });
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_outdated_file_gives_way_to_a_folder_with_a_database() {
    let place = Place::new(Kind::Folder);
    write(&place, "one/media", "old");
    place.sql("--files URL one/", "one/app.db", CREATE).ok();
    place.run("protect URL two/ -- sh -c 'rm two/media; mkdir two/media'").ok();
    place.sql("URL two/", "two/media/c.db", CREATE).ok();
    place.run("protect URL one/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db media media/c.db");
    assert_eq!(lost(&place, "one", "media"), ["old"]);
    place.run("db verify one").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_database_is_pushed_by_its_path() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo", "tea");
    stock_write(&place.path("data/cache.db"), CREATE);
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    place.sql("URL data/ --exclude cache.db", "data/cache.db", &insert(2)).ok();
    place.run("db push data").fails(0, &["give this command its path"]);
    place.run("db push data/cache.db").ok();
    assert_eq!(place.restored("URL/cache.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_pattern_names_the_files_that_it_stops_protecting_once() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/media/photo", "tea");
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    place.run("protect URL data/ --exclude media -- true").fails(0, &["protected until now: media/photo"]);
    assert!(!place.run("protect URL data/ --exclude media -- true").stderr.contains("warning"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stored_file_that_a_new_machine_skips_and_then_replaces_is_named_both_times() {
    let place = Place::new(Kind::Folder);
    write(&place, "one/keys/master", "real");
    stock_write(&place.path("one/cache.db"), CREATE);
    place.sql("--files URL one/", "one/app.db", CREATE).ok();
    let first = place.run("protect URL two/ --exclude keys --exclude cache.db -- true");
    assert!(!first.fails(0, &["not restored: cache.db, keys/master"]).contains("nothing matches"));
    write(&place, "two/keys/master", "replacement");
    let second = place.run("protect URL two/ -- true");
    place.follow(second.fails(0, &["replace what is stored", "keys/master"]), "restore").ok();
    assert_eq!(read(&place, "earlier/keys/master").unwrap(), "real");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_outdated_disk_that_drops_a_pattern_uploads_only_what_was_never_stored() {
    let place = Place::new(Kind::Folder);
    write(&place, "one/uploads/photo", "only copy");
    write(&place, "one/sub/gone", "old");
    place.sql("--files URL one/ --exclude uploads", "one/app.db", CREATE).ok();
    place.run("protect URL one/ --exclude uploads --exclude sub -- true").ok();
    place.run("protect URL two/ -- rm -r two/sub").ok();
    place.run("protect URL one/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db uploads uploads/photo");
    assert_eq!(lost(&place, "one", "sub/gone"), ["old"]);
}
