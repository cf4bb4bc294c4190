//! Comparisons beside writers that leave no log to read, or keep their locks.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{Gated, assert_silent, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{CREATE, insert};
use crate::content::stock_write;
use crate::fixture::wait_for;
use rusqlite::{Connection, OpenFlags};
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

const FILE: &str = "data/a.db";
const CREATE_BLOBS: &str = "CREATE TABLE u AS WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 100) \
    SELECT zeroblob(3000) AS b FROM c";
const NO_JOURNAL: &str = "PRAGMA journal_mode = MEMORY; PRAGMA cache_size = 2";
/// Reading it takes far longer than a commit.
const FILLER: &str = "CREATE TABLE filler AS SELECT zeroblob(30000000)";
/// A transaction that outgrows its cache, and leaves a file whose structure is intact.
const SPILL: &str = "BEGIN; UPDATE t SET n = 7; UPDATE u SET b = randomblob(3000)";

/// Returns the errors.
fn write_until(file: &Path, pragma: &str, reopens: bool, commits: &AtomicU64, is_done: &AtomicBool) -> Vec<String> {
    let mut errors = Vec::new();
    let mut kept = None;
    while !is_done.load(SeqCst) {
        let open = kept.take().unwrap_or_else(|| Connection::open(file).expect("a database"));
        open.busy_timeout(Duration::ZERO).expect("a setting");
        let update = format!("UPDATE t SET n = {}", commits.load(SeqCst) + 1);
        match open.execute_batch(&format!("PRAGMA {pragma}; PRAGMA synchronous = OFF; {update}")) {
            Ok(()) => _ = commits.fetch_add(1, SeqCst),
            Err(error) => errors.push(error.to_string()),
        }
        if !reopens {
            kept = Some(open);
        }
    }
    errors
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writer_without_a_busy_timeout_waits_for_a_comparison_and_does_not_fail() {
    for (mode, pragma, reopens, has_unused_connection) in [
        ("WAL", "locking_mode = EXCLUSIVE", true, true),
        ("DELETE", "journal_mode = MEMORY", true, false),
        ("DELETE", "journal_mode = DELETE", true, false),
        ("WAL", "locking_mode = EXCLUSIVE", true, false),
        ("DELETE", "journal_mode = DELETE", false, false),
        ("DELETE", "journal_mode = TRUNCATE", false, false),
        ("DELETE", "journal_mode = PERSIST", false, false),
    ] {
        let place = Place::new(Kind::Folder);
        let file = place.path(FILE);
        create(&place, FILE, 0);
        stock_write(&file, &format!("{FILLER}; PRAGMA journal_mode = {mode}"));
        // It rules out a lease on the database.
        let _unused = has_unused_connection.then(|| Connection::open(&file).unwrap());
        let gated = place.gated("URL data/");
        confirm(&gated);
        let (commits, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
        let (confirmed, response, errors) = std::thread::scope(|scope| {
            let writer = scope.spawn(|| write_until(&file, pragma, reopens, &commits, &is_done));
            let confirmed = wait_for("commits", || Some(commits.load(SeqCst)).filter(|count| *count > 100));
            let response = line(&respond(&gated));
            is_done.store(true, SeqCst);
            (confirmed, response, writer.join().unwrap())
        });
        assert_eq!((response.as_deref(), errors.first()), (Ok("saved\n"), None), "{pragma}");
        drop(gated);
        assert!(place.restored("URL/a.db").parse::<u64>().unwrap() >= confirmed, "{pragma}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn leftover_journal_does_not_keep_a_writer_without_one_from_being_paused() {
    let place = Place::new(Kind::Folder);
    let file = place.path(FILE);
    create(&place, FILE, 0);
    stock_write(&file, &format!("{FILLER}; PRAGMA journal_mode = PERSIST; UPDATE t SET n = 1"));
    let journal = fs::File::open(place.path("data/a.db-journal")).unwrap();
    let gated = place.gated("URL data/");
    confirm(&gated);
    let (commits, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let response = std::thread::scope(|scope| {
        scope.spawn(|| write_until(&file, "journal_mode = MEMORY", false, &commits, &is_done));
        wait_for("commits", || (commits.load(SeqCst) > 100).then_some(()));
        // SQLite sets the journal's owner at each look, but only as root.
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                std::os::unix::fs::fchown(&journal, None, None).unwrap();
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let response = line(&respond(&gated));
        is_done.store(true, SeqCst);
        response
    });
    assert_eq!(response.as_deref(), Ok("saved\n"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_that_does_not_truncate_is_stored_only_when_it_is_complete() {
    const FIRST_TWO_PAGES: usize = 8_192;
    for (mode, is_newer, also_reads) in
        [("DELETE", false, false), ("WAL", false, false), ("DELETE", true, false), ("DELETE", true, true)]
    {
        let place = Place::new(Kind::Folder);
        let file = place.path(FILE);
        create(&place, FILE, 1);
        stock_write(&file, &format!("CREATE TABLE u AS SELECT 1; PRAGMA journal_mode = {mode}"));
        let mut backup = fs::read(&file).unwrap();
        stock_write(&file, &format!("{}; INSERT INTO u VALUES (2)", insert(2)));
        if is_newer {
            // Its header looks like that of a commit without a journal.
            let newer = place.path("newer.db");
            fs::copy(&file, &newer).unwrap();
            stock_write(&newer, "DELETE FROM t WHERE n = 2; INSERT INTO u VALUES (3)");
            backup = fs::read(newer).unwrap();
        }
        let gated = place.gated("URL data/");
        confirm(&gated);
        // Half of the copy is a sound database that no transaction has committed.
        let mut copy = fs::File::options().read(also_reads).write(true).open(&file).unwrap();
        copy.write_all(&backup[..FIRST_TWO_PAGES]).unwrap();
        let client = respond(&gated);
        assert_silent(&client);
        assert_eq!(place.restored("URL/a.db"), "1,2", "{mode}");
        copy.write_all(&backup[FIRST_TWO_PAGES..]).unwrap();
        drop(copy);
        assert_eq!(line(&client).as_deref(), Ok("saved\n"));
        assert_eq!(place.restored("URL/a.db"), "1", "{mode}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_that_stays_locked_is_captured() {
    for (vfs, lock) in [("unix", "PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT"), ("unix-excl", "")] {
        let place = Place::new(Kind::Folder);
        let gated = place.gated("URL data/");
        let open = Connection::open_with_flags_and_vfs(place.path(FILE), OpenFlags::default(), vfs).unwrap();
        unseen(&gated, || {
            open.execute_batch(&format!("{CREATE}; CREATE TABLE u AS SELECT zeroblob(50000); {lock}")).unwrap()
        });
        confirm(&gated);
        assert_eq!(place.restored("URL/a.db"), "1", "{vfs}");
        // SQLite truncates the file after the journal's end.
        open.execute_batch(&format!("{}; DROP TABLE u; VACUUM", insert(2))).unwrap();
        confirm(&gated);
        assert_eq!(place.restored("URL/a.db"), "1,2", "{vfs}");
        wait_for("the verdict", || (place.run("status data --check").status == 0).then_some(()));
    }
}

/// Protects `target`, and opens a database that [`SPILL`] can change, in the journal mode `MEMORY`.
fn open_without_a_journal(place: &Place, target: &str, vfs: &str) -> (Gated, Connection) {
    create(place, FILE, 1);
    stock_write(&place.path(FILE), CREATE_BLOBS);
    let gated = place.gated(&format!("URL {target}"));
    confirm(&gated);
    let open = Connection::open_with_flags_and_vfs(place.path(FILE), OpenFlags::default(), vfs).expect("a database");
    open.execute_batch(NO_JOURNAL).expect("settings");
    (gated, open)
}

/// Regression: a long import held every response.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn running_transaction_without_a_journal_holds_no_response_unless_a_commit_is_unread() {
    for (target, url) in [("data/", "URL/a.db"), (FILE, "URL")] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = open_without_a_journal(&place, target, "unix");
        open.execute_batch(SPILL).unwrap();
        confirm(&gated);
        assert_eq!(place.restored(url), "1");
        unseen(&gated, || open.execute_batch(&format!("COMMIT; {}", SPILL.replace('7', "8"))).unwrap());
        let client = respond(&gated);
        assert_silent(&client);
        open.execute_batch("ROLLBACK").unwrap();
        assert_eq!(line(&client).as_deref(), Ok("saved\n"));
        assert_eq!(place.restored(url), "7");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_without_a_journal_is_not_stored_while_it_holds_a_dot_lock() {
    let place = Place::new(Kind::Folder);
    let (mut gated, open) = open_without_a_journal(&place, "data/", "unix-dotfile");
    open.execute_batch(SPILL).unwrap();
    let client = respond(&gated);
    gated.capture.wait_for("exclusive_lock");
    assert_silent(&client);
    assert_eq!(place.restored("URL/a.db"), "1");
    open.execute_batch("COMMIT").unwrap();
    assert_eq!(line(&client).as_deref(), Ok("saved\n"));
    assert_eq!(place.restored("URL/a.db"), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writer_that_keeps_its_dot_lock_and_has_no_journal_is_replicated_but_not_called_protected() {
    for (target, url) in [("data/", "URL/a.db"), (FILE, "URL")] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = open_without_a_journal(&place, target, "unix-dotfile");
        let check = || place.run(&format!("db status --check {target}"));
        open.execute_batch("PRAGMA locking_mode = EXCLUSIVE").unwrap();
        for row in [2, 3] {
            open.execute_batch(&insert(row)).unwrap();
            confirm(&gated);
        }
        assert_eq!(place.restored(url), "1,2,3");
        check().fails(5, &["exclusive_lock"]);
        unseen(&gated, || {
            open.execute_batch(&insert(4)).unwrap();
            drop(open);
        });
        confirm(&gated);
        assert_eq!(place.restored(url), "1,2,3,4");
        wait_for("the verdict", || (check().status == 0).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_without_a_journal_is_not_stored_after_its_writer_has_lost_its_locks() {
    let place = Place::new(Kind::Folder);
    let (gated, open) = open_without_a_journal(&place, "data/", "unix");
    open.execute_batch(SPILL).unwrap();
    // Closing any descriptor of the file drops the locks of this process.
    fs::read(place.path(FILE)).unwrap();
    let client = respond(&gated);
    assert_silent(&client);
    assert_eq!(place.restored("URL/a.db"), "1");
    open.execute_batch("COMMIT").unwrap();
    assert_eq!(line(&client).as_deref(), Ok("saved\n"));
    assert_eq!(place.restored("URL/a.db"), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_connection_without_a_journal_holds_no_other_commit_back() {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    let gated = place.gated("URL data/");
    let [journaled, unjournaled] = ["TRUNCATE", "MEMORY"].map(|mode| {
        let open = Connection::open(place.path(FILE)).unwrap();
        open.execute_batch(&format!("PRAGMA journal_mode = {mode}")).map(|()| open).unwrap()
    });
    for (open, row) in [(&journaled, 2), (&unjournaled, 3), (&journaled, 4)] {
        open.execute_batch(&insert(row)).unwrap();
        confirm(&gated);
    }
    assert_eq!(place.restored("URL/a.db"), "1,2,3,4");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn hot_journal_that_arrives_after_its_database_is_applied() {
    for is_renamed in [true, false] {
        let place = Place::new(Kind::Folder);
        let (gated, open) = open_without_a_journal(&place, "data/", "unix");
        open.execute_batch(&format!("PRAGMA journal_mode = DELETE; {SPILL}")).unwrap();
        let [crashed, arrived] = ["crashed-journal", "data/b.db-journal"].map(|name| place.path(name));
        fs::copy(place.path("data/a.db-journal"), &crashed).unwrap();
        fs::copy(place.path(FILE), place.path("data/b.db")).unwrap();
        drop(open);
        confirm(&gated);
        assert_eq!(place.restored("URL/b.db"), "7", "SQLite would read the same without the journal");
        if is_renamed { fs::rename(crashed, arrived) } else { fs::copy(crashed, arrived).map(drop) }.unwrap();
        confirm(&gated);
        assert_eq!(place.restored("URL/b.db"), "1", "renamed: {is_renamed}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_database_that_is_found_in_a_transaction_without_a_journal_is_not_called_protected() {
    for (end, rows) in [("ROLLBACK", "1"), ("COMMIT", "7")] {
        let place = Place::new(Kind::Folder);
        let gated = place.gated("URL data/");
        let open = Connection::open(place.path(FILE)).unwrap();
        unseen(&gated, || open.execute_batch(&format!("{CREATE}; {CREATE_BLOBS}; {NO_JOURNAL}; {SPILL}")).unwrap());
        confirm(&gated);
        place.run("status data --check").fails(5, &["exclusive_lock"]);
        open.execute_batch(end).unwrap();
        confirm(&gated);
        assert_eq!(place.restored("URL/a.db"), rows);
        wait_for("the verdict", || (place.run("status data --check").status == 0).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_whose_only_defect_is_an_unused_page_is_replicated_with_a_warning() {
    const ROOT_OF_T: std::ops::Range<usize> = 4_096..8_192;
    let place = Place::new(Kind::Folder);
    let file = place.path(FILE);
    create(&place, FILE, 1);
    let before = fs::read(&file).unwrap();
    stock_write(&file, "INSERT INTO t VALUES (zeroblob(10000))");
    let mut torn = fs::read(&file).unwrap();
    torn[ROOT_OF_T].copy_from_slice(&before[ROOT_OF_T]);
    stock_write(&file, "UPDATE t SET n = 2");
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    fs::write(place.path("backup.db"), torn).unwrap();
    fs::rename(place.path("backup.db"), &file).unwrap();
    confirm(&gated);
    gated.capture.wait_for("is never used");
    stock_write(&file, &insert(3));
    confirm(&gated);
    assert_eq!(place.restored("URL/a.db"), "1,3");
    assert_eq!(place.restored("URL/a.db --commit 1"), "2,2");

    let mut broken = fs::read(&file).unwrap();
    broken[ROOT_OF_T].fill(0xff);
    fs::write(place.path("backup.db"), broken).unwrap();
    fs::rename(place.path("backup.db"), &file).unwrap();
    gated.capture.wait_for("is damaged");
    assert_eq!(place.restored("URL/a.db"), "1,3");
}
