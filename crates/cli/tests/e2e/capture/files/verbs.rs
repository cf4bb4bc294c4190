//! `status`, `restore`, `ls` and `db history --only`, on a bucket and on a server.

use super::{listed, noise, read, tree, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS};
use crate::content::{stock, stock_write};
use highwater_base::{Clock as _, rfc3339};
use serde_json::json;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

/// Also returns a time before `media/a.txt` was changed, `media/b.jpg` deleted and the database enlarged.
pub(super) fn album(kind: Kind) -> (Place, String) {
    let place = Place::new(kind);
    write(&place, "data/media/a.txt", "one");
    write(&place, "data/media/b.jpg", noise(1, 1_000));
    write(&place, "data/b.jpg", "top");
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    let time = rfc3339::format(highwater_disk::SystemClock::new().wall());
    let change = "printf second > data/media/a.txt; rm data/media/b.jpg; sqlite3 data/app.db 'CREATE TABLE u (n)'";
    place.run(&format!("protect URL data/ -- sh -c \"{change}\"")).ok();
    (place, time)
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn listings_show_what_a_restore_gives() {
    for kind in [Kind::S3, Kind::Server] {
        let (place, time) = album(kind);
        assert_eq!(listed(&place, "URL"), "app.db b.jpg media media/a.txt");
        assert_eq!(listed(&place, &format!("data '*.jpg' --at {time}")), "b.jpg media/b.jpg");
        assert_eq!(listed(&place, "URL/media"), "media media/a.txt");
        assert_eq!(listed(&place, "URL/app.db"), "app.db");
        assert_eq!(place.run("ls URL --json").json()["bytes"], 3 * 4_096 + 9);
        assert_eq!(place.run(&format!("ls URL --json --at {time}")).json()["bytes"], 2 * 4_096 + 1_006);
        assert!(place.run("ls URL").ok().contains("total: 1 database and 2 files, 12.01 KiB"));
        place.run("ls URL media/b.jpg").fails(3, &["add --at"]);

        let versions =
            |name: &str| place.run(&format!("db history URL --only {name} --json")).json()["files"]["versions"].take();
        let (changed, deleted) = (versions("data/media/a.txt"), versions("media/b.jpg"));
        assert_eq!(json!([changed[0]["bytes"], deleted[0]["bytes"], deleted[1]["deleted"]]), json!([3, 1_000, true]));
        place.run(&format!("restore URL/media/a.txt first.txt --at {}", changed[0]["time"])).ok();
        assert_eq!(read(&place, "first.txt").unwrap(), "one");
        assert!(place.run("db history URL --only app.db").ok().contains("COMMIT"));
        place.run("db history URL --only none").fails(3, &["no version of none"]);

        assert_eq!(place.run("status URL --json").json()["files"], place.run("db status URL --json").json()["files"]);
        place.run("status data --check").fails(5, &["not protected"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_server_lists_the_size_of_a_large_first_upload() {
    let place = Place::new(Kind::Server);
    stock_write(&place.path("a.db"), "CREATE TABLE t AS SELECT randomblob(10000000)");
    place.run("protect URL a.db -- true").ok();
    let listed = place.run("db list --json").json();
    assert_eq!(listed["databases"][0]["database_bytes"], place.path("a.db").metadata().unwrap().len(), "{listed}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_accepts_each_way_to_name_a_path() {
    for kind in [Kind::Folder, Kind::Server] {
        let (place, time) = album(kind);
        place.run("restore URL all --json").json();
        assert_eq!(tree(&place.path("all")), tree(&place.path("data")));
        place.run(&format!("restore URL data/ --at {time}")).fails(6, &["highwater db rollback"]);
        fs::remove_dir_all(place.path("data")).unwrap();
        for (n, only) in [
            "data/media/a.txt",
            "/media/a.txt",
            &place.path("data/media").display().to_string(),
            "*.txt",
            "data/**/a.*",
        ]
        .iter()
        .enumerate()
        {
            place.run(&format!("restore URL {n}/ --only '{only}'")).ok();
            assert_eq!(read(&place, &format!("{n}/media/a.txt")).unwrap(), "second");
            assert_eq!(place.path(&n.to_string()).read_dir().unwrap().count(), 1, "{only}");
        }
        for (source, target, file) in
            [("media/a.txt", "x", "x"), ("media/a.txt", "y/", "y/a.txt"), ("media", "z", "z/a.txt")]
        {
            place.run(&format!("restore URL/{source} {target}")).ok();
            assert_eq!(read(&place, file).unwrap(), "second");
        }
        place.run("restore URL/b.jpg x").fails(6, &["exists with other contents"]);
        for command in ["sh -c 'mkdir data/data; touch data/data/b.jpg'", "rm -r data/data"] {
            place.run(&format!("protect URL data/ -- {command}")).ok();
        }
        // None is the root's file of that name.
        for only in ["media/b.jpg", "typo/b.jpg", "tenant/data/b.jpg", "data/b.jpg"] {
            place.run(&format!("restore URL none/ --only {only}")).fails(3, &["add --at"]);
        }
        assert!(!place.run(&format!("restore URL none/ --only typo --at {time}")).fails(3, &[]).contains("add --at"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_time_before_the_history_fails_and_names_the_oldest() {
    let (place, _) = album(Kind::Folder);
    for command in ["restore URL copy/", "restore URL/app.db copy.db", "ls URL"] {
        let early = place.run(&format!("{command} --at '1d ago'"));
        let oldest = early.fails(2, &["The oldest time"]).split_whitespace().last().unwrap();
        place.run(&format!("{command} --at {oldest}")).ok();
    }
    assert!(place.path("copy/app.db").exists() && place.path("copy/b.jpg").exists());
    let empty = Place::new(Kind::Folder);
    empty.run("protect --files URL data/ -- true").ok();
    empty.run("restore URL copy/").ok();
    empty.run("restore URL copy/ --at '0s ago'").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_unfinished_first_upload_is_no_complete_restore() {
    for (kind, flags, has_earlier_run) in
        [(Kind::S3, "--files", false), (Kind::Server, "", false), (Kind::S3, "", true)]
    {
        let place = Place::new(kind);
        if has_earlier_run {
            place.sql("URL data/", "data/small.db", CREATE).ok();
        }
        write(&place, "data/photo", noise(1, 1_000_000));
        stock_write(&place.path("data/large.db"), "CREATE TABLE t AS SELECT randomblob(3000000)");
        place.link.stalls_uploads.store(true, SeqCst);
        drop(place.sidecar(&format!("URL data/ {flags}")));
        place.link.stalls_uploads.store(false, SeqCst);
        let status = if has_earlier_run { 6 } else { 3 };
        let restore = place.run("restore URL copy/ --json");
        restore.fails(status, &["the first upload of large.db has not finished"]);
        let page: serde_json::Value = serde_json::from_slice(&restore.stdout).unwrap();
        assert_eq!(page["unfinished"], if flags.is_empty() { json!(["large.db"]) } else { json!(["", "large.db"]) });
        assert_eq!(place.path("copy/small.db").exists(), has_earlier_run);
        place.run("ls URL").fails(6, &["large.db"]);
        place.run("restore URL past/ --at '0s ago'").fails(status, &["the first upload of large.db"]);
        if has_earlier_run {
            place.run("ls URL --at '0s ago'").fails(6, &["the first upload of large.db"]);
            place.run("restore URL part/ --only small.db").ok();
        } else if !flags.is_empty() {
            let shown = String::from_utf8(place.run("status URL").stdout).unwrap();
            assert!(shown.contains("first upload") && !shown.contains("1970"), "{shown}");
        }
        place.run("protect URL data/ -- true").ok();
        place.run("restore URL whole/").ok();
        assert!(place.path("whole/large.db").exists());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_name_with_brackets_is_not_taken_for_another_file() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo1.jpg", "tea");
    place.run("protect --files URL data/ -- true").ok();
    place.run("restore URL copy/ --only 'photo[1].jpg'").fails(3, &["add --at"]);
    place.run("status data/photo1.jpg").fails(3, &["highwater ls"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn history_takes_the_local_path_of_a_stored_file() {
    let (place, _) = album(Kind::Folder);
    let expected = place.run("db history URL --only media/a.txt --json").json();
    assert_eq!(place.run("db history data/media/a.txt --json").json(), expected);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_covers_the_files_below_the_url_of_a_folder() {
    let place = Place::new(Kind::Folder);
    for name in ["t/acme/up.jpg", "t/other/up.txt", "acme/up.jpg"] {
        write(&place, &format!("data/{name}"), name);
    }
    place.sql("--files URL data/", "data/t/acme/m.db", CREATE).ok();
    place.run("restore URL/t folder --only acme").ok();
    place.run("restore URL/t pattern --only '*.jpg'").ok();
    for target in ["folder", "pattern"] {
        assert_eq!(read(&place, &format!("{target}/acme/up.jpg")).unwrap(), "t/acme/up.jpg");
        assert!(!place.path(target).join("other").exists());
        assert_eq!(place.path(target).join("acme/m.db").exists(), target == "folder");
    }
    place.run("restore URL/t/other plain --only up.txt").ok();
    assert_eq!(read(&place, "plain/up.txt").unwrap(), "t/other/up.txt");
    assert_eq!(listed(&place, "URL/t '*.jpg'"), "t/acme/up.jpg");
    assert!(place.run("db history URL/t --only acme/up.jpg").ok().contains("t/acme/up.jpg"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn push_without_a_run_names_the_command_that_sends_files() {
    let (place, _) = album(Kind::Folder);
    write(&place, "data/late", "tea");
    place.follow(place.run("db push data").fails(0, &["are not sent"]), "protect").ok();
    assert_eq!(listed(&place, "URL late"), "late");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn ls_takes_a_local_path_inside_the_directory() {
    let place = Place::new(Kind::Folder);
    for name in ["key", "data/inner", "media/a", "media/b%20"] {
        write(&place, &format!("data/{name}"), "tea");
    }
    place.run("protect --files URL data/ -- true").ok();
    assert_eq!(listed(&place, "URL data/key"), "key");
    assert_eq!(listed(&place, "data/media"), "media media/a media/b%20");
    assert_eq!(listed(&place, "data/media/b%20"), "media/b%20");
}

/// It succeeded while the files of a directory below it were not protected, and listed stored files as not replicated.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn status_of_a_parent_covers_the_files_below_it() {
    let place = Place::new(Kind::Folder);
    write(&place, "srv/uploads/a.jpg", "one");
    crate::capture::programs::create(&place, "srv/rows/app.db", 1);
    let _rows = place.sidecar("URL/rows srv/rows/");
    let uploads = place.sidecar("--files URL/uploads srv/uploads/");
    let status = || place.run("status srv --check --json");
    crate::fixture::wait_for("the verdict", || (status().status == 0).then_some(()));
    assert_eq!(status().json()["uncovered_count"], 0);
    crate::fixture::copy_folder(&place.path("srv/uploads"), &place.path("srv/backup"));
    status().ok();
    drop(uploads);
    place.run("status srv --check").fails(5, &["uploads: protect is not running"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_history_of_a_database_ends_with_its_deletion() {
    let (place, before) = album(Kind::Folder);
    stock_write(&place.path("data/other.db"), CREATE);
    place.run("protect URL data/ -- rm data/app.db").ok();
    let history = |flags: &str| place.run(&format!("db history URL --only app.db {flags}")).ok().to_owned();
    assert!(history("").contains("deleted  app.db"), "{}", history(""));
    assert!(!history(&format!("--until {before}")).contains("deleted"));
    place.run(&format!("restore URL/app.db new/ --at {before}")).fails(0, &["becomes a file of that name"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_url_of_a_file_does_not_give_the_database_that_had_its_name() {
    for kind in [Kind::S3, Kind::Server] {
        let (place, before) = album(kind);
        stock_write(&place.path("data/other.db"), CREATE);
        place.run("protect URL data/ -- rm data/app.db").ok();
        place.run("restore URL/app.db last.db").fails(0, &["app.db was deleted or renamed"]);
        place.run("protect URL data/ -- cp data/b.jpg data/app.db").ok();
        let now = rfc3339::format(highwater_disk::SystemClock::new().wall());
        for (target, flag) in [("latest", String::new()), ("now", format!("--at {now}"))] {
            place.run(&format!("restore URL/app.db {target} {flag}")).ok();
            assert_eq!(read(&place, target).unwrap(), "top");
        }
        place.run(&format!("restore URL/app.db old.db --at {before}")).ok();
        assert_eq!(stock(&place.path("old.db"), ROWS), "1\n");
        assert!(place.run("ls URL/app.db").ok().contains("0 databases and 1 file"));
        assert!(place.run("db history URL/app.db").ok().contains("deleted"));

        place.run("protect URL data/ -- sh -c 'rm data/app.db; cp -r data/media data/app.db'").ok();
        for (target, arguments) in [("one", "URL/app.db one"), ("two", "URL/app.db/ two/ --only a.txt")] {
            place.run(&format!("restore {arguments}")).ok();
            assert_eq!(read(&place, &format!("{target}/a.txt")).unwrap(), "second");
        }
        assert!(place.run("ls URL/app.db").ok().contains("app.db/a.txt"));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_time_at_which_files_were_changing_gives_an_earlier_state_and_says_so() {
    let (place, quiet) = album(Kind::Folder);
    let running = place.sidecar("URL data/");
    let now = || rfc3339::format(highwater_disk::SystemClock::new().wall());
    // Without a gate, a cut follows a change only after a while. A slow test may miss that once.
    let times = Vec::from_iter((0..5).map(|number| {
        write(&place, &format!("data/{number}"), "tea");
        std::thread::sleep(std::time::Duration::from_millis(20));
        now()
    }));
    running.stop();
    let is_earlier = |(number, time): (usize, &String)| {
        let restore = place.run(&format!("restore URL {number}/ --at {time} --json"));
        let is_earlier = restore.fails(0, &[]).contains("ms earlier");
        assert!(is_earlier || place.path(&format!("{number}/{number}")).exists(), "{}", restore.stderr);
        let page: serde_json::Value = serde_json::from_str(&restore.ok()).unwrap();
        assert_eq!(page["at"].as_str().unwrap() < time.as_str(), is_earlier);
        is_earlier.then(|| time.clone())
    };
    let earlier = Vec::from_iter(times.iter().enumerate().filter_map(is_earlier));
    place.run(&format!("db rollback URL --at {} --yes", earlier[0])).fails(0, &["ms earlier"]);
    assert!(!place.run(&format!("ls URL --at {quiet}")).fails(0, &[]).contains("earlier"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_of_a_deleted_database_says_that_it_stays_deleted() {
    let place = Place::new(Kind::Folder);
    for file in ["data/a.db", "data/b.db"] {
        place.sql("URL data/ --files", file, CREATE).ok();
    }
    let warns = || place.run("db rollback URL/b.db --commit 1 --yes").fails(0, &[]).contains("does not bring it back");
    assert!(!warns());
    place.run("protect URL data/ -- rm data/b.db").ok();
    assert!(warns());
}
