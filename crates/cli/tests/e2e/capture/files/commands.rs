//! The other commands, on a directory whose files are protected.

use super::{chunks, noise, read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use highwater_base::{Clock as _, rfc3339};
use std::fs;

fn shop(kind: Kind) -> Place {
    let place = Place::new(kind);
    write(&place, "data/media/a", noise(1, 1_000));
    write(&place, "data/key", "good");
    stock_write(&place.path("data/tenant.db"), CREATE);
    write(&place, "data/media/signed", [fs::read(place.path("data/tenant.db")).expect("a file"), noise(2, 4)].concat());
    place.sql("URL data/ --files --retention 30d", "data/app.db", CREATE).ok();
    place
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_mistake_is_restored_and_rolled_back_and_that_is_undone() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = shop(kind);
        let state = |root: &str| {
            let databases = ["tenant.db", "later.db"].map(|name| place.path(root).join(name).exists());
            (tree(&place.path(root)), databases, stock(&place.path(root).join("app.db"), ROWS))
        };
        let (good, time) = (state("data"), rfc3339::format(highwater_disk::SystemClock::new().wall()));
        let gated = place.gated("URL data/");
        fs::remove_dir_all(place.path("data/media")).unwrap();
        fs::remove_file(place.path("data/tenant.db")).unwrap();
        write(&place, "data/key", "bad");
        stock_write(&place.path("data/app.db"), &insert(2));
        stock_write(&place.path("data/later.db"), CREATE);
        confirm(&gated);
        let bad = state("data");
        assert!(place.run("db history data").ok().contains("media/a"));
        assert_eq!(place.run("db status URL --json").json()["files"]["deleted_databases"][0], "tenant.db");

        place.run(&format!("db restore URL then/ --at {time}")).ok();
        assert_eq!(state("then"), good);
        place.run("db restore URL one/ --only media/a").fails(3, &["add --at"]);
        place.run(&format!("db restore URL one/ --only media/a --at {time}")).ok();
        assert_eq!(tree(&place.path("one")).len(), 2);
        place.run("db restore URL then/ --only key").fails(6, &["key: it exists with other contents"]);
        assert_eq!(read(&place, "then/key").unwrap(), "good");

        let done = place.run(&format!("db rollback URL --at {time} --yes --json")).json();
        // An interruption after this database must leave the files of its rows.
        let halfway = &place.run("db history URL/app.db --json").json()["last"]["time"];
        place.run(&format!("db restore URL halfway/ --only media/a --at {halfway}")).ok();
        write(&place, "data/unconfirmed", "");
        gated.capture.ends(100, "fenced");
        place.run("protect URL data/ -- true").ok();
        assert_eq!(state("data"), good);
        place.run(&format!("db rollback URL --at {} --yes", done["undo_at"])).ok();
        place.run("protect URL data/ -- true").ok();
        assert_eq!(state("data"), bad);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn verify_move_and_delete_cover_the_files() {
    let place = shop(Kind::Folder);
    place.run("protect URL data/ -- rm data/tenant.db").ok();
    let whole = tree(&place.path("data"));
    write(&place, "data/key", "gold");
    place.run("db verify data").fails(4, &["key: it differs"]);
    place.run("db restore URL one.db").fails(3, &["end the target with a slash"]);

    write(&place, "secret", noise(2, 32));
    for _ in 0..2 {
        place.run("db move URL URL-2 --new-key-file secret --yes").ok();
    }
    let left = chunks(&place).remove(0);
    place.run("db delete URL/app.db --yes").ok();
    place.run("db delete URL --recursive --yes").ok();
    // What an interrupted deletion leaves.
    place.run("protect URL nothing/ -- true").ok();
    write(&place, crate::fixture::text(&left), "left");
    place.run("db delete URL --recursive --yes").ok();
    assert!(chunks(&place).is_empty());
    assert_eq!(place.sql("URL-2 new/ --key-file secret", "new/app.db", ROWS).ok(), "1\n");
    assert!(tree(&place.path("new")) == whole && !place.path("new/tenant.db").exists());
    assert_eq!(
        place.run("db status URL-2 --key-file secret --json").json()["files"]["retention_ms"],
        30 * 86_400_000_u64
    );
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_servers_backup_has_the_files() {
    let place = shop(Kind::Server);
    assert_eq!(place.run("db list URL --json").json()["databases"].as_array().unwrap().len(), 2);
    place.run("db branch URL URL-branch").fails(3, &["holds the files"]);
    place.run(&format!("backup {} backup", place.server_url)).ok();
    place.run("restore backup --database apps/app --to all/").ok();
    place.run("restore backup --database apps/app --into apps/app-2").ok();
    assert_eq!(place.sql("URL-2 new/", "new/app.db", ROWS).ok(), "1\n");
    for root in ["all", "new"] {
        assert_eq!(tree(&place.path(root)), tree(&place.path("data")));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_above_leaves_the_files_of_another_alone() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        let inner = place.gated("URL/inner inner/ --files");
        place.sql("URL outer/", "outer/app.db", CREATE).ok();
        place.run("db delete URL --recursive --yes").ok();
        write(&place, "inner/file", "kept");
        confirm(&inner);
        assert!(!place.path("outer/inner").exists());
    }
}
