//! Databases of a protected directory that sleep while they are idle.

use super::directories::{confirm, create, prepare, rows};
use super::gate::{Gated, assert_silent, line};
use super::place::{Kind, Place};
use super::protect::metric;
use super::site::{Running, Site, insert};
use crate::content::stock_write;
use crate::fixture::{free_port, highwater, text, wait_for};
use rusqlite::Connection;
use std::fs;
use std::io::Write as _;

const UNUSED: [&str; 2] = ["data/a.db", "data/b.db"];

struct Sleepy {
    gated: Gated,
    metrics: u16,
}

impl Sleepy {
    /// Protects these databases in `data/`, and writes row 2 to the first.
    fn start(site: &Site, names: &[&str]) -> Self {
        for name in names {
            create(site, &format!("data/{name}"));
        }
        let metrics = free_port();
        let flag = format!("--metrics={metrics}");
        let gated = Gated::of(|gate| Running::ready(&mut site.protect("data", &[gate, &[&flag]].concat())));
        stock_write(&site.path(&format!("data/{}", names[0])), &insert(2));
        let this = Self { gated, metrics };
        this.await_asleep(names.len());
        this
    }

    /// Protects the [`UNUSED`] databases in WAL mode. One of them stays awake to warn.
    fn start_unused(site: &Site) -> Self {
        for name in UNUSED {
            create(site, name);
            stock_write(&site.path(name), "PRAGMA journal_mode=WAL");
        }
        let metrics = free_port();
        let flag = format!("--metrics={metrics}");
        let gated = Gated::of(|gate| Running::ready(&mut site.protect("data", &[gate, &[&flag]].concat())));
        let this = Self { gated, metrics };
        this.await_asleep(1);
        this
    }

    fn await_asleep(&self, databases: usize) {
        wait_for("sleep", || (metric(self.metrics, "idle_databases") as usize == databases).then_some(()));
    }

    fn count_threads(&self, name: &str) -> usize {
        let threads = fs::read_dir(format!("/proc/{}/task", self.gated.capture.process.id())).expect("it runs");
        let names = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        names.filter(|found| found.starts_with(name)).count()
    }

    /// `commit` runs on an open connection, so that nothing but the gate can have noticed it.
    #[track_caller]
    fn assert_held(&self, site: &Site, commit: impl FnOnce()) {
        let (client, mut application) = self.gated.connection();
        site.server.pause();
        commit();
        application.write_all(b"saved\n").expect("a working socket");
        assert_silent(&client);
        site.server.resume();
        assert_eq!(line(&client).expect("a response"), "saved\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sleeping_database_has_no_threads_and_its_next_commit_is_held() {
    let site = Site::empty();
    let sleepy = Sleepy::start(&site, &["a.db", "b.db", "deep/c.db"]);
    wait_for("the threads to end", || {
        (sleepy.count_threads("highwater-capt") + sleepy.count_threads("highwater-logs") == 0).then_some(())
    });
    confirm(&sleepy.gated);

    let open = Connection::open(site.path("data/deep/c.db")).unwrap();
    // The second commit follows a checkpoint, and so overwrites the -wal without making it longer.
    for n in [2, 3] {
        sleepy.assert_held(&site, || open.execute_batch(&insert(n)).unwrap());
        open.execute_batch("PRAGMA wal_checkpoint").unwrap();
        sleepy.await_asleep(3);
    }
    sleepy.assert_held(&site, || stock_write(&site.path("data/b.db"), &insert(4)));
    drop(sleepy);
    prepare(&site, "elsewhere/", &[]).ok();
    let restored = ["a.db", "b.db", "deep/c.db"].map(|name| rows(&site, &format!("elsewhere/{name}")));
    assert_eq!(restored, ["1,2", "1,4", "1,2,3"]);
}

// One database stays awake to warn, until any of them is used.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reading_a_sleeping_database_counts_as_use() {
    // Either one can be the database that warns.
    for read in UNUSED {
        let site = Site::empty();
        let sleepy = Sleepy::start_unused(&site);
        let open = Connection::open(site.path(read)).unwrap();
        open.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(())).unwrap();
        sleepy.await_asleep(2);
    }
}

/// Regression: until a database was used, capture answered each open with one of its own, four times a second.
#[cfg(target_os = "linux")]
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn capture_does_not_open_a_sleeping_database() {
    use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
    let site = Site::empty();
    let _sleepy = Sleepy::start_unused(&site);
    for name in UNUSED {
        fs::read(site.path(name)).unwrap();
    }
    wait_for("a time without an open", || {
        let opens = UNUSED.map(|name| {
            let events = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
            add_watch(&events, site.path(name), WatchFlags::OPEN).unwrap();
            events
        });
        std::thread::sleep(std::time::Duration::from_millis(1_500));
        opens.iter().any(|events| rustix::io::read(events, &mut [0; 64]).is_err()).then_some(())
    });
}

// SQLite publishes a commit after its last write, so no event would wake a database that fell asleep in between.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_stays_awake_during_a_transaction() {
    let site = Site::empty();
    let sleepy = Sleepy::start(&site, &["a.db", "b.db"]);
    let open = Connection::open(site.path("data/a.db")).unwrap();
    open.execute_batch(&format!("BEGIN; {}", insert(3))).unwrap();
    open.cache_flush().unwrap();
    let wake_other = || {
        stock_write(&site.path("data/b.db"), &insert(2));
        confirm(&sleepy.gated);
    };
    // Once the other one sleeps again, the first has been idle for as long.
    wake_other();
    sleepy.await_asleep(1);
    wait_for("both to be awake", || {
        wake_other();
        (metric(sleepy.metrics, "idle_databases") == 0.0).then_some(())
    });
    sleepy.assert_held(&site, || open.execute_batch("COMMIT").unwrap());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sleeping_database_is_pushed_deleted_and_closed_like_any_other() {
    let site = Site::empty();
    let sleepy = Sleepy::start(&site, &["a.db", "b.db", "c.db", "d.db"]);
    highwater(["db", "status", text(&site.path("data")), "--check"]).ok();
    highwater(["db", "push", text(&site.path("data/b.db"))]).ok();
    fs::rename(site.path("data/a.db"), site.path("data/renamed.db")).unwrap();
    confirm(&sleepy.gated);

    // Without a response.
    stock_write(&site.path("data/c.db"), &insert(2));
    let url = format!("{}/c.db", site.url);
    wait_for("the commit", || {
        (highwater(["db", "history", &url, "--json"]).json()["last"]["commit"] == 2).then_some(())
    });
    sleepy.gated.capture.stop();
    assert!(!site.path("data/d.db-wal").exists());
    prepare(&site, "elsewhere/", &[]).ok();
    assert_eq!(["renamed.db", "c.db"].map(|name| rows(&site, &format!("elsewhere/{name}"))), ["1,2"; 2]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_waits_for_the_file_that_replaces_a_sleeping_database() {
    for replaces_directory in [false, true] {
        let site = Site::empty();
        let sleepy = Sleepy::start(&site, &["t/a.db"]);
        create(&site, "other/a.db");
        stock_write(&site.path("other/a.db"), &insert(7));
        let (client, mut response) = sleepy.gated.connection();
        if replaces_directory {
            fs::rename(site.path("data/t"), site.path("gone")).unwrap();
            fs::rename(site.path("other"), site.path("data/t")).unwrap();
        } else {
            fs::rename(site.path("other/a.db"), site.path("data/t/a.db")).unwrap();
        }
        drop(response.write_all(b"saved\n"));
        assert_eq!(line(&client), Ok("saved\n".to_owned()));
        drop(sleepy);
        prepare(&site, "elsewhere/", &[]).ok();
        assert_eq!(rows(&site, "elsewhere/t/a.db"), "1,7");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sleeping_database_notices_that_it_was_fenced() {
    let site = Site::empty();
    let sleepy = Sleepy::start(&site, &["a.db"]);
    highwater(["db", "rollback", &format!("{}/a.db", site.url), "--commit", "1", "--yes"]).ok();
    sleepy.gated.capture.ends(100, "fenced");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn many_databases_start_without_threads_and_their_commits_are_confirmed() {
    let place = Place::new(Kind::Folder);
    fs::create_dir(place.path("data")).unwrap();
    let open = |n: u32| Connection::open(place.path(&format!("data/{n}.db"))).unwrap();
    let connections = Vec::from_iter((0..40).map(open));
    for (connection, mode) in connections.iter().zip(["WAL", "DELETE"].iter().cycle()) {
        connection.execute_batch(&format!("PRAGMA journal_mode = {mode}; CREATE TABLE t AS SELECT 1 AS n")).unwrap();
    }
    let sleepy = Sleepy { gated: place.gated("URL data/"), metrics: 0 };
    // One stays awake to warn if the program opens no database.
    assert!(sleepy.count_threads("highwater-capt") <= 1 && sleepy.count_threads("highwater-logs") <= 1);
    for connection in &connections[20..22] {
        connection.execute_batch("INSERT INTO t VALUES (2)").unwrap();
    }
    confirm(&sleepy.gated);
    assert_eq!(["URL/20.db", "URL/21.db", "URL/22.db"].map(|url| place.restored(url)), ["1,2", "1,2", "1"]);
    connections[38].execute_batch("INSERT INTO t VALUES (3)").unwrap();
    sleepy.gated.capture.stop();
    assert_eq!(place.restored("URL/38.db"), "1,3");
}
