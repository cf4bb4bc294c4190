//! A bucket loses the root of a stream, or the last slots that its root does not cover yet.

use super::busy::await_protection;
use super::damage::{HARMS, Harm, lacking, objects, running, slots};
use super::{tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert, replace_folder};
use crate::content::{stock, stock_write};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_running_writer_puts_its_roots_back() {
    let (place, gated) = running(Kind::Folder);
    for harm in HARMS {
        for stream in ["a.db", ""] {
            harm.apply(&place.path("replica/app").join(stream).join("root"));
        }
        write(&place, "data/second", format!("{harm:?}"));
        stock_write(&place.path("data/a.db"), &format!("CREATE TABLE {harm:?} (x)"));
        confirm(&gated);
        assert_eq!(lacking(&place, "URL"), [""; 0]);
    }
    await_protection(&place);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn advice_for_a_lost_or_corrupt_root_loses_nothing() {
    for stream in ["a.db", ""] {
        for harm in HARMS {
            println!("{harm:?} {stream}");
            let (place, gated) = running(Kind::Folder);
            gated.capture.stop();
            let before = humantime::format_rfc3339_millis(SystemTime::now());
            harm.apply(&place.path("replica/app").join(stream).join("root"));
            place.run("db restore URL rootless/").fails(6, &["a root is lost"]);
            assert_eq!(tree(&place.path("rootless")), tree(&place.path("data")));
            assert_eq!(stock(&place.path("rootless/a.db"), ROWS), "1,2,3\n");
            let alone = place.run("db restore URL/a.db alone.db");
            assert_eq!(alone.status, if stream.is_empty() { 0 } else { 6 }, "{}", alone.stderr);
            assert_eq!(stock(&place.path("alone.db"), ROWS), "1,2,3\n");
            place.run("protect URL new/ -- true").fails(1, &["db dismiss"]);
            match harm {
                Harm::Lose => assert!(place.run("db dismiss URL").ok().contains("is rebuilt")),
                // The refused start may have downloaded files, which are no directory to adopt.
                Harm::Cut => {
                    drop(std::fs::remove_file(place.path("new/first")));
                    place.run("db dismiss URL").ok();
                    place.run("protect URL new/ --adopt -- true").ok();
                }
                Harm::Flip => _ = place.run("protect URL data/ --adopt -- true").fails(0, &["is rebuilt"]),
            }
            assert_eq!(lacking(&place, "URL"), [""; 0]);
            place.sql("URL data/", "data/a.db", &insert(4)).ok();
            place.run("protect URL data/ -- rm data/first").ok();
            place.run(&format!("db rollback URL --at {before} --yes")).ok();
            place.run("protect URL data/ -- true").ok();
            assert_eq!(tree(&place.path("data")), tree(&place.path("rootless")));
            assert_eq!(lacking(&place, "URL"), [""; 0]);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_loss_of_every_root_undoes_no_rollback() {
    let (place, gated) = running(Kind::Folder);
    let before = humantime::format_rfc3339_millis(SystemTime::now());
    std::thread::sleep(std::time::Duration::from_millis(2));
    write(&place, "data/second", "a mistake");
    stock_write(&place.path("data/a.db"), &insert(4));
    gated.capture.stop();
    place.run(&format!("db rollback URL --at {before} --yes")).ok();
    for stream in ["", "a.db", "b.db", ".protect", ".protect/writer"] {
        Harm::Lose.apply(&place.path("replica/app").join(stream).join("root"));
    }
    place.run("db restore URL rootless/").fails(6, &["a root is lost"]);
    place.run("protect URL data/ -- true").fails(1, &["db dismiss"]);
    place.run("db dismiss URL").ok();
    place.run("protect URL data/ -- true").ok();
    assert_eq!(tree(&place.path("data")), tree(&place.path("rootless")));
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rollback_keeps_a_lost_database_however_it_was_uploaded_again() {
    for is_copied in [false, true] {
        let (place, gated) = running(Kind::Folder);
        gated.capture.stop();
        let before = humantime::format_rfc3339_millis(SystemTime::now());
        std::fs::remove_dir_all(place.path("replica/app/a.db")).unwrap();
        if is_copied {
            place.run("protect URL new/ -- true").ok();
            place.run("db dismiss URL").ok();
            std::fs::copy(place.path("data/a.db"), place.path("new/a.db")).unwrap();
            place.run("protect URL new/ -- true").ok();
        } else {
            place.follow(place.run("protect URL data/ -- true").fails(1, &["no database at"]), "exec").ok();
        }
        place.run(&format!("db restore URL past/ --at {before}")).fails(6, &["a.db has lost its history"]);
        place.run(&format!("db rollback URL --at {before} --yes")).fails(0, &["a.db has lost its history"]);
        assert_eq!(lacking(&place, "URL"), [""; 0]);
    }
}

/// Leaves nothing from which a root could be rebuilt.
fn lose_all_but_the_last_slots(place: &Place, stream: &str) {
    Harm::Lose.apply(&place.path("replica/app").join(stream).join("root"));
    Harm::Lose.apply(&slots(place, stream)[0]);
    objects(place, stream, "snap").iter().for_each(|snapshot| Harm::Lose.apply(snapshot));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_stream_hides_no_loss_of_history() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    let before = humantime::format_rfc3339_millis(SystemTime::now());
    lose_all_but_the_last_slots(&place, "a.db");
    place.run("db dismiss URL").fails(1, &["a.db cannot be rebuilt", "--adopt"]);
    place.run("protect URL data/ --adopt -- true").ok();
    place.run(&format!("db restore URL past/ --at {before}")).fails(6, &["a.db has lost its history"]);
    place.run(&format!("db rollback URL --at {before} --yes")).fails(0, &["a.db has lost its history"]);
    place.run("protect URL data/ -- test -s data/a.db").ok();
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_catalog_brings_no_deleted_database_back_and_hides_no_loss() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    let time = humantime::format_rfc3339_millis(SystemTime::now());
    place.run("protect URL data/ -- rm data/b.db").ok();
    lose_all_but_the_last_slots(&place, "");
    place.run("protect URL data/ --adopt -- test ! -e data/b.db").ok();
    assert_eq!(super::listed(&place, "URL"), "a.db first second third");
    place.run(&format!("db restore URL past/ --at {time}")).fails(6, &["other files have lost their history"]);
}

/// Kills the writer, and takes `a.db` back to its root of before the run's last commit.
fn kill_and_lose_the_last_commit() -> Place {
    let (place, gated) = running(Kind::Folder);
    replace_folder(&place.path("replica/app/a.db"), &place.path("saved"));
    stock_write(&place.path("data/a.db"), "CREATE TABLE last (x)");
    confirm(&gated);
    // The mirror records an acknowledgement on its disk before it sends the next batch.
    stock_write(&place.path("data/a.db"), "INSERT INTO last VALUES (7)");
    confirm(&gated);
    drop(gated);
    replace_folder(&place.path("saved"), &place.path("replica/app/a.db"));
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_disk_of_a_killed_writer_repairs_the_loss_of_its_last_slots() {
    let place = kill_and_lose_the_last_commit();
    place.run("protect URL data/ -- true").fails(0, &["has lost its last commits"]);
    assert_eq!(lacking(&place, "URL"), [""; 0]);
    assert_eq!(stock(&place.path("copy/a.db"), "SELECT x FROM last"), "7\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn that_disk_undoes_no_write_of_a_machine_that_has_run_since() {
    let place = kill_and_lose_the_last_commit();
    place.sql("URL new/", "new/a.db", &insert(4)).ok();
    place.run("protect URL data/ -- true");
    assert_eq!(place.restored("URL/a.db"), "1,2,3,4");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_disk_is_not_older_than_a_catalog_that_has_lost_its_whole_run() {
    for has_later_writer in [false, true] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/page", "first");
        write(&place, "data/deleted", "deleted");
        place.run("protect URL data/ --files -- true").ok();
        replace_folder(&place.path("replica"), &place.path("saved"));
        place.run("protect URL data/ -- rm data/deleted").ok();
        write(&place, "data/page", "second");
        place.run("protect URL data/ -- true").ok();
        replace_folder(&place.path("saved"), &place.path("replica"));
        if has_later_writer {
            place.run("protect URL new/ -- cp new/deleted new/page").ok();
        }
        place.run("protect URL data/ -- true").ok();
        let expected = if has_later_writer { ("deleted", "deleted page") } else { ("second", "page") };
        assert_eq!((&*super::read(&place, "data/page").unwrap(), &*super::listed(&place, "URL")), expected);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn advice_refills_a_bucket_that_was_emptied_before_the_last_upload_of_a_file() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    let last = slots(&place, "").pop().unwrap();
    let bytes = std::fs::read(&last).unwrap();
    std::fs::remove_dir_all(place.path("replica/app")).unwrap();
    write(&place, last.to_str().unwrap(), bytes);
    place.run("protect URL data/ -- true").fails(1, &["db dismiss"]);
    place.run("db dismiss URL").fails(1, &["cannot be rebuilt", "--adopt"]);
    place.run("protect URL new/ --adopt -- true").fails(1, &["root is missing"]);
    place.run("protect URL data/ --adopt -- true").ok();
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn first_advice_for_commits_that_were_lost_with_a_root_keeps_them() {
    let (place, gated) = running(Kind::Folder);
    stock_write(&place.path("data/a.db"), "CREATE TABLE last (x)");
    gated.capture.stop();
    Harm::Lose.apply(&place.path("replica/app/a.db/root"));
    Harm::Lose.apply(slots(&place, "a.db").last().unwrap());
    place.run("db dismiss URL").ok();
    place.run("protect URL data/ -- true").fails(1, &["To keep them, start `protect` once with --adopt"]);
    place.run("protect URL data/ --adopt -- true").ok();
    assert_eq!(lacking(&place, "URL"), [""; 0]);
    assert_eq!(stock(&place.path("copy/a.db"), "SELECT count(*) FROM last"), "0\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_lost_member_is_dismissed_although_another_root_cannot_be_rebuilt() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    lose_all_but_the_last_slots(&place, "a.db");
    std::fs::remove_dir_all(place.path("replica/app/b.db")).unwrap();
    place.run("db dismiss URL").fails(0, &["a.db cannot be rebuilt"]);
    assert!(!place.run("db restore URL copy/").stderr.contains("lost all of b.db"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn verification_names_the_lost_root_of_the_starts_that_a_move_needs() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    Harm::Lose.apply(&place.path("replica/app/.protect/root"));
    place.follow(place.run("db verify URL").fails(0, &["record of the starts"]), "dismiss").ok();
    assert!(!place.run("db verify URL").fails(0, &[]).contains("is damaged"));
    place.run("db move URL URL-2 --yes").ok();
}

/// Regression: the record came back as a database, which no start could restore.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rebuilt_record_of_a_private_database_keeps_its_mode() {
    let place = Place::new(Kind::Folder);
    let mode = |file| std::fs::metadata(place.path(file)).expect("it exists").permissions().mode() & 0o777;
    std::fs::create_dir_all(place.path("data")).expect("it is created");
    // The second has the name of such a record.
    for database in ["data/a.db", "data/file-access"] {
        stock_write(&place.path(database), CREATE);
        std::fs::set_permissions(place.path(database), Permissions::from_mode(0o600)).expect("it is changed");
    }
    place.run("protect URL data/ --files -- true").ok();
    for stream in ["a.db/file-access", "file-access", "file-access/file-access"] {
        Harm::Lose.apply(&place.path("replica/app").join(stream).join("root"));
    }
    place.run("db dismiss URL").ok();
    place.run("protect URL new/ -- true").ok();
    for database in ["new/a.db", "new/file-access"] {
        assert_eq!((stock(&place.path(database), ROWS), mode(database)), ("1\n".to_owned(), 0o600));
    }
}
