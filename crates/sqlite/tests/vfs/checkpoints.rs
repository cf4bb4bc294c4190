//! Tests syncs and checkpoints: which log records are released, and which must be kept.

use crate::fixture::{Fixture, number, path};
use highwater_disk::sim::Operation;
use highwater_sqlite::engine::{Engine, OpenOptions};
use highwater_sqlite::vfs::upkeep::LAG_BYTES;
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROWS: &str = "INSERT INTO t SELECT randomblob(4000) FROM
                    (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 500) SELECT x FROM c)";

fn engine(fixture: &Fixture) -> Arc<Engine> {
    fixture.registry.find(&path("app.db")).expect("open").engine.clone()
}

/// Counts the syncs of the log and of the database file during a workload.
fn syncs(fixture: &Fixture, work: impl FnOnce()) -> u64 {
    let before = fixture.syncs();
    work();
    fixture.syncs() - before
}

#[test]
fn a_commit_under_full_is_exactly_one_sync_and_under_normal_none() {
    let fixture = Fixture::bound(1, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("PRAGMA synchronous=FULL; CREATE TABLE t(b)").expect("create");
    connection.execute_batch("INSERT INTO t VALUES (0)").expect("insert");
    for round in 0..5 {
        let count = syncs(&fixture, || connection.execute_batch("INSERT INTO t VALUES (1)").expect("insert"));
        assert_eq!(count, 1, "round {round}");
    }
    for mode in ["NORMAL", "OFF"] {
        connection.execute_batch(&format!("PRAGMA synchronous={mode}; INSERT INTO t VALUES (2)")).expect("insert");
        let count = syncs(&fixture, || connection.execute_batch("INSERT INTO t VALUES (3)").expect("insert"));
        assert_eq!(count, 0, "{mode}");
    }
}

/// Most SQLite builds default to FULL without running a PRAGMA. The status must report the mode that commits use.
#[test]
fn status_reports_the_effective_synchronous_mode() {
    let fixture = Fixture::bound(4, 4_096, 0);
    let connection = fixture.open();
    let expect_status = |expected: &str| {
        let page: String = connection.query_row("PRAGMA highwater_status", [], |row| row.get(0)).expect("a page");
        assert!(page.contains(&format!("\"synchronous\":\"{expected}\"")), "{expected}: {page}");
    };
    assert_eq!(number(&connection, "PRAGMA synchronous"), 2, "the default of this SQLite");
    connection.execute_batch("CREATE TABLE t(b)").expect("create");
    expect_status("full");
    connection.execute_batch("PRAGMA synchronous=NORMAL; INSERT INTO t VALUES (1)").expect("insert");
    expect_status("normal");
    connection.execute_batch("PRAGMA synchronous=OFF; INSERT INTO t VALUES (1)").expect("insert");
    expect_status("off");
}

/// A loss of power in a checkpoint must not leave the file ahead of the log.
#[test]
fn the_log_is_synced_before_a_checkpoint_writes_the_file() {
    let fixture = Fixture::bound(2, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("PRAGMA synchronous=NORMAL; CREATE TABLE t(b); INSERT INTO t VALUES (1)").expect("insert");
    fixture.disk.fail_next(Operation::Write, "app.db");
    let failed = connection.query_row("PRAGMA wal_checkpoint(FULL)", [], |row| row.get::<_, i64>(0));
    assert!(failed.is_err(), "the write of the file fails, after the sync of the log");
    fixture.disk.clear_faults();
    fixture.disk.power_loss();
    assert_eq!(number(&Fixture::on(&fixture.disk).open(), "SELECT count(*) FROM t"), 1);
}

/// With `wal_autocheckpoint=0` the application never checkpoints, so background checkpoints must limit the backlog.
#[test]
fn background_checkpoints_limit_the_lag_without_autocheckpoint() {
    let options = OpenOptions { max_pending_bytes: 1 << 30, ..OpenOptions::default() };
    let fixture = Fixture::with(&Fixture::bound(3, 4_096, 0).disk, options);
    let connection = fixture.open();
    connection.busy_timeout(Duration::from_secs(10)).expect("timeout");
    let setup = "PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=0; CREATE TABLE t(b)";
    connection.execute_batch(setup).expect("create");
    let database = fixture.registry.find(&path("app.db")).expect("open");
    for _ in 0..40 {
        connection.execute_batch(&format!("DELETE FROM t; {ROWS}")).expect("write 2 MB");
    }
    // A checkpoint copies the frames first and syncs afterwards, so the two lags fall at different times.
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let unbackfilled = database.unbackfilled_bytes();
        let undurable = database.undurable_bytes();
        if unbackfilled <= LAG_BYTES && undurable <= LAG_BYTES {
            break;
        }
        assert!(Instant::now() < deadline, "{unbackfilled} bytes are not copied and {undurable} are not synced");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), 500);
    drop(connection);
    drop(database);
    assert!(
        fixture.registry.find(&path("app.db")).is_none(),
        "the background thread should not keep the database open"
    );
    assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), 500);
}

#[test]
fn close_leaves_no_wal_and_nothing_to_recover() {
    let fixture = Fixture::bound(4, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch(&format!("PRAGMA synchronous=NORMAL; CREATE TABLE t(b); {ROWS}")).expect("write");
    let end = engine(&fixture).confirmed_end();
    drop(connection);
    let files: Vec<_> = fixture.disk.files().into_iter().map(|(path, _)| path.display().to_string()).collect();
    assert!(!files.iter().any(|file| file.ends_with("/wal")), "{files:?}");
    fixture.disk.power_loss();
    let before = fixture.disk.operations();
    let connection = fixture.open();
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), 500);
    assert_eq!(engine(&fixture).confirmed_end(), end);
    assert!(fixture.disk.operations() - before < 20, "nothing was replayed");
}
