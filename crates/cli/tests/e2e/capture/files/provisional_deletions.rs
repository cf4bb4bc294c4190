//! A program deletes a row and then what that has named, and its machine is lost around the time of that commit.

use super::provisional::{confirm_a_line, kill};
use super::{listed, read};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

/// Returns once the store has the new name of `inbox`, and not the commit before that.
fn commit_and_rename(kind: Kind) -> (Place, Gated) {
    let (place, gated) = confirm_a_line(kind);
    stock_write(&place.path("data/app.db"), &insert(2));
    fs::rename(place.path("data/inbox"), place.path("data/done")).expect("it is renamed");
    let paths = wait_for("the cut", || Some(listed(&place, "URL")).filter(|paths| paths.contains("done")));
    assert!(!paths.contains("inbox"), "{paths}");
    (place, gated)
}

/// Returns once the store has the deletion of `other.db`, and not the commit before that.
fn commit_and_delete_a_database(kind: Kind) -> (Place, Gated) {
    let (place, gated) = confirm_a_line(kind);
    stock_write(&place.path("data/app.db"), &insert(2));
    fs::remove_file(place.path("data/other.db")).expect("it is deleted");
    wait_for("the cut", || {
        let history = place.run("db history URL --only other.db --json").json();
        history.to_string().contains(r#""bytes":null"#).then_some(())
    });
    (place, gated)
}

/// Runs every command that reads a whole directory, and returns where their results are.
fn read_in_every_way(place: &Place, kind: Kind) -> Vec<&'static str> {
    let mut roots = vec!["restored", "moved", "started", "again"];
    place.run("db restore URL restored/").ok();
    if kind == Kind::Server {
        place.run(&format!("backup {} backup", place.server_url)).ok();
        place.run("restore backup --database apps/app --to saved/").ok();
        roots.push("saved");
    }
    place.run("db move URL URL-2 --yes").ok();
    place.run("db restore URL-2 moved/").ok();
    place.run("protect URL-2 started/ -- true").ok();
    place.run("db restore URL-2 again/").ok();
    roots
}

fn rows(place: &Place, file: &str) -> Option<String> {
    place.path(file).exists().then(|| stock(&place.path(file), ROWS).trim().to_owned())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rename_without_its_commit_is_undone() {
    let (place, gated) = commit_and_rename(Kind::S3);
    kill(&place, gated);
    place.run("db restore URL restored/").ok();
    place.run("protect URL started/ -- true").ok();
    for root in ["restored", "started"] {
        let files = ["inbox", "done"].map(|name| read(&place, &format!("{root}/{name}")));
        assert_eq!(files, [Some("2".into()), None], "{root}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deleted_file_returns_even_if_its_cut_cannot_be_undone() {
    let (place, gated) = commit_and_rename(Kind::S3);
    stock_write(&place.path("data/other.db"), &insert(2));
    wait_for("the commit", || (place.restored("URL/other.db") == "1,2").then_some(()));
    kill(&place, gated);
    let history = place.run("db history URL --json").json();
    let time = history["files"]["changes"].as_array().unwrap().last().unwrap()["time"].as_str().unwrap();
    place.run("db restore URL restored/").fails(0, &["warning", "app.db", "inbox"]);
    place.run("protect URL started/ -- true").fails(0, &["warning", "app.db", "inbox"]);
    place.run(&format!("db restore URL then/ --at {time}")).ok();
    for root in ["restored", "started", "then"] {
        assert_eq!(read(&place, &format!("{root}/inbox")).as_deref(), Some("2"), "{root}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_folder_under_two_names_is_reported() {
    let (place, gated) = confirm_a_line(Kind::S3);
    fs::create_dir(place.path("data/old")).unwrap();
    confirm(&gated);
    stock_write(&place.path("data/app.db"), &insert(2));
    fs::rename(place.path("data/old"), place.path("data/new")).unwrap();
    wait_for("the cut", || listed(&place, "URL").contains("new").then_some(()));
    stock_write(&place.path("data/other.db"), &insert(2));
    wait_for("the commit", || (place.restored("URL/other.db") == "1,2").then_some(()));
    kill(&place, gated);
    place.run("db restore URL restored/").fails(0, &["warning", "new", "old"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deleted_database_returns_without_the_commit_before() {
    for (kind, starts_first) in [(Kind::S3, true), (Kind::S3, false), (Kind::Server, false)] {
        let (place, gated) = commit_and_delete_a_database(kind);
        kill(&place, gated);
        if starts_first {
            place.run("protect URL new/ -- true").fails(0, &["not stored in time", "other.db"]);
            assert_eq!(rows(&place, "new/other.db").as_deref(), Some("1"));
        }
        for root in read_in_every_way(&place, kind) {
            let found = ["app.db", "other.db"].map(|name| rows(&place, &format!("{root}/{name}")));
            assert_eq!(found, [Some("1".into()), Some("1".into())], "{root}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deleted_database_stays_so_with_the_commit_before() {
    for (kind, start) in [(Kind::S3, Some("new")), (Kind::S3, Some("data")), (Kind::S3, None), (Kind::Server, None)] {
        let (place, gated) = commit_and_delete_a_database(kind);
        if start != Some("data") {
            place.link.refuses_commits.store(false, SeqCst);
            confirm(&gated);
        }
        kill(&place, gated);
        if let Some(root) = start {
            place.run(&format!("protect URL {root}/ -- true")).ok();
        }
        for root in read_in_every_way(&place, kind).into_iter().chain(start) {
            let found = ["app.db", "other.db"].map(|name| rows(&place, &format!("{root}/{name}")));
            assert_eq!(found, [Some("1,2".into()), None], "{root}");
        }
    }
}
