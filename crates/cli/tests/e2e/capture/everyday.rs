//! The everyday `db` commands on a file, a directory and the URL of either.

use super::gate::{line, respond};
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use highwater_base::{Clock as _, rfc3339};
use serde_json::{Value, json};
use std::fs;

const DAY_MS: u64 = 86_400_000;

/// A directory with two databases, and another application below its URL.
fn shop(kind: Kind) -> Place {
    let place = Place::new(kind);
    place.sql("URL/other other/", "other/x.db", CREATE).ok();
    fs::create_dir_all(place.path("data/sub")).expect("it can be created");
    stock_write(&place.path("data/a.db"), CREATE);
    let start = place.sql("URL data/ --retention 30d", "data/sub/b.db", CREATE);
    assert!(start.status == 0 && start.stderr.contains("with 30 days of history"), "{}", start.stderr);
    place
}

/// One field of each database in a command's JSON.
#[track_caller]
fn each(place: &Place, command: &str, field: &str) -> Value {
    let page = place.run(&format!("db {command} --json")).json();
    page["databases"].as_array().expect("a list").iter().map(|database| database[field].clone()).collect()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_take_paths_and_urls_and_fence_only_when_asked() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = shop(kind);
        for command in ["history", "retention", "verify", "status"] {
            assert_eq!(each(&place, &format!("{command} URL"), "name"), json!(["a.db", "sub/b.db"]));
            assert_eq!(each(&place, &format!("{command} data"), "error"), json!([null, null]));
            place.run(&format!("db {command} URL/a.db")).ok();
            place.run(&format!("db {command} data/a.db")).ok();
        }
        assert_eq!(each(&place, "verify data URL", "different"), json!([0, 0]));
        assert_eq!(each(&place, "status URL", "retention_ms"), json!([30 * DAY_MS, 30 * DAY_MS]));
        assert!(each(&place, "status URL", "writer")[0].is_string());

        let gated = place.gated("URL data/");
        for command in ["retention URL 7d", "snapshot URL", "delete URL --recursive"] {
            place.run(&format!("db {command}")).fails(1, &["nothing was changed", "other is another protected"]);
        }
        place.run("db retention data 9d").ok();
        place.run("db snapshot data").ok();
        stock_write(&place.path("data/a.db"), &insert(2));
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        gated.capture.stop();
        assert_eq!(each(&place, "retention URL", "retention_ms"), json!([9 * DAY_MS, 9 * DAY_MS]));

        place.run("db retention URL 7d --yes").ok();
        assert_eq!(each(&place, "snapshot URL --yes", "commit")[0], 2);
        assert_eq!(place.sql("URL data/", "data/a.db", ROWS).ok(), "1,2\n");
        assert_eq!(each(&place, "retention data", "retention_ms"), json!([7 * DAY_MS, 7 * DAY_MS]));
        stock_write(&place.path("data/a.db"), &insert(3));
        place.run("db verify data").fails(4, &["1 of 2 databases"]);

        place.run("db delete data --recursive --yes").fails(3, &[&format!("Its URL is {}\n", place.url)]);
        place.run("db delete URL --yes").fails(3, &["has 2 databases below it"]);
        place.run("db delete URL --recursive --yes").ok();
        place.run("db status URL").fails(3, &["no database"]);
        assert_eq!(place.restored("URL/other/x.db"), "1");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_of_a_directory_resumes_and_can_be_undone() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = shop(kind);
        let rows = || ["a.db", "sub/b.db", "later.db", "other/x.db"].map(|name| place.restored(&format!("URL/{name}")));
        let good = rfc3339::format(highwater_disk::SystemClock::new().wall());
        place.sql("URL/other other/", "other/x.db", &insert(2)).ok();
        let gated = place.gated("URL data/");
        for (name, sql) in [("a.db", &*insert(2)), ("sub/b.db", &insert(2)), ("later.db", CREATE)] {
            stock_write(&place.path("data").join(name), sql);
        }
        assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
        place
            .run(&format!("db rollback URL --at {good}"))
            .fails(1, &["a.db goes from", "later.db was first stored later"]);

        place.run("db rollback URL --at 2020-01-01 --yes").fails(3, &["had a commit by that time"]);

        // What an interrupted run leaves.
        place.run(&format!("db rollback URL/a.db --at {good} --yes")).ok();
        let done = place.run(&format!("db rollback URL --at {good} --yes --json")).json();
        assert!(done["databases"][0]["changed"] == false && done["created_later"] == json!(["later.db"]), "{done}");
        stock_write(&place.path("data/sub/b.db"), &insert(3));
        gated.capture.ends(100, "fenced");
        assert_eq!(rows(), ["1", "1", "1", "1,2"]);

        place.run(&format!("db rollback URL --at {} --yes", done["undo_at"])).ok();
        assert_eq!(rows(), ["1,2", "1,2", "1", "1,2"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn moves_keep_the_window_and_change_the_key() {
    let place = Place::new(Kind::Folder);
    for key in ["one", "two"] {
        fs::write(place.path(key), key.repeat(16)).unwrap();
    }
    // The commit is larger than the end of the stream that a listing reads.
    stock_write(&place.path("a.db"), "CREATE TABLE t AS SELECT randomblob(9000000)");
    place.run("protect URL-large a.db -- true").ok();
    place.run("db retention a.db 30d").ok();
    assert_eq!(each(&place, "list URL-large", "retention_ms"), json!([30 * DAY_MS]));

    place.sql("URL data/ --retention 30d", "data/a.db", CREATE).ok();
    place.run("db move URL URL-1 --new-key-file one --yes").ok();
    place.run("db move URL-1 URL-2 --key-file one --new-key-file two --yes").ok();
    place.run("db status URL-2 --key-file one").fails(2, &["wrong key"]);
    assert_eq!(place.sql("URL-2 new/ --key-file two", "new/a.db", ROWS).ok(), "1\n");
    place.run("protect URL-3 new/ --adopt -- true").ok();
    assert_eq!(each(&place, "retention URL-3", "retention_ms"), json!([30 * DAY_MS]));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_is_restored_from_a_servers_backup() {
    let place = shop(Kind::Server);
    place.run(&format!("backup {} backup", place.server_url)).ok();
    place.run("restore backup --database apps/app --to all/").ok();
    assert_eq!(["all/a.db", "all/sub/b.db"].map(|name| stock(&place.path(name), ROWS)), ["1\n", "1\n"]);
    assert!(!place.path("all/other").exists());
    place.run("restore backup --database apps/app --into apps/app-2").ok();
    assert_eq!(each(&place, "status apps/app-2", "retention_ms"), json!([30 * DAY_MS, 30 * DAY_MS]));
    place.run("restore backup --database apps/ap --to none/").fails(3, &["not restored"]);
}
