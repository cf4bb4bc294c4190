//! Operations that the VFS rejects, and the errors that the application sees.

use crate::fixture::{Fixture, number, path};
use highwater_disk::Disk;
use highwater_sqlite::engine::OpenOptions;
use highwater_sqlite::ffi::code;
use rusqlite::{Connection, Error, ErrorCode};

fn message(result: rusqlite::Result<()>) -> String {
    result.expect_err("refused").to_string()
}

#[test]
fn unbound_file_is_a_clear_error() {
    let fixture = Fixture::bound(1, 4_096, 0);
    let error = fixture.try_open("plain.db").expect_err("refused");
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::CannotOpen));
    assert!(error.to_string().contains("not_bound: /sim/plain.db is not bound"), "{error}");
    let attached = fixture.open().execute("ATTACH ?1 AS plain", [fixture.uri("plain.db")]).expect_err("refused");
    assert_eq!(attached.sqlite_error_code(), Some(ErrorCode::CannotOpen));
    assert!(!fixture.disk.exists(&path("plain.db")).expect("exists"), "nothing was made");
}

/// Regression: with `journal_mode=MEMORY`, commits bypassed the `-wal` and were never logged.
#[test]
fn non_wal_journal_mode_is_rejected() {
    let fixture = Fixture::bound(2, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(a)").expect("create");
    let mode = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, String>(0));
    assert_eq!(mode("PRAGMA journal_mode"), Ok("wal".into()));
    assert_eq!(mode("PRAGMA journal_mode=WAL"), Ok("wal".into()));
    for other in ["DELETE", "memory", "OFF", "TRUNCATE", "PERSIST"] {
        let error = mode(&format!("PRAGMA journal_mode={other}")).expect_err("refused").to_string();
        assert!(error.contains("must stay in WAL mode"), "{other}: {error}");
    }
    let error = mode("PRAGMA locking_mode=EXCLUSIVE").expect_err("refused").to_string();
    assert!(error.contains("locking_mode: EXCLUSIVE is not supported"), "{error}");
    connection.execute_batch("INSERT INTO t VALUES (1)").expect("the database is as before");
}

/// A PRAGMA for all databases of a connection is shown to the main one's VFS only.
#[test]
fn attached_database_cannot_leave_wal_mode() {
    for (seed, mode) in (30..).zip(["MEMORY", "DELETE", "OFF"]) {
        let fixture = Fixture::bound(seed, 4_096, 0);
        let main = Connection::open_in_memory().expect("open");
        main.execute("ATTACH ?1 AS app", [fixture.uri("app.db")]).expect("attach");
        main.execute_batch("CREATE TABLE app.t(a)").expect("create");
        let changed = main.query_row(&format!("PRAGMA journal_mode={mode}"), [], |row| row.get::<_, String>(0));
        let written = main.execute_batch("INSERT INTO app.t VALUES (1)");
        drop(main);
        assert_eq!(fixture.bytes("app.db")[18..20], [2, 2], "{mode}: {changed:?}, {written:?}");
        assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), i64::from(written.is_ok()), "{mode}");
        fixture.disk.crash_process();
        let rows = number(&Fixture::on(&fixture.disk).open(), "SELECT count(*) FROM t");
        assert_eq!(rows, i64::from(written.is_ok()), "{mode}: what was written is in the log");
    }
}

#[test]
fn exclusive_locking_of_an_attached_database_writes_nothing() {
    let fixture = Fixture::bound(4, 4_096, 0);
    fixture.open().execute_batch("CREATE TABLE t(a)").expect("create");
    let main = Connection::open_in_memory().expect("open");
    main.execute_batch("PRAGMA locking_mode=EXCLUSIVE").expect("an in-memory database should allow exclusive locking");
    main.execute("ATTACH ?1 AS app", [fixture.uri("app.db")]).expect("attach");
    let error = main.execute_batch("INSERT INTO app.t VALUES (1)").expect_err("refused");
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::SystemIoFailure), "{error}");
    let reported: String = main.query_row("PRAGMA app.highwater_error", [], |row| row.get(0)).expect("the reason");
    assert!(reported.contains("locking_mode=EXCLUSIVE is not supported"), "{reported}");
    drop(main);
    assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), 0);
}

#[test]
fn mmap_is_always_off() {
    let fixture = Fixture::bound(5, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(a); PRAGMA mmap_size=268435456").expect("ignored");
    assert_eq!(number(&connection, "PRAGMA mmap_size"), 0);
}

#[test]
fn full_backlog_rejects_only_writes() {
    let fixture = Fixture::bound(6, 4_096, 0);
    fixture.open().execute_batch("CREATE TABLE t(a, b)").expect("create");
    let options = OpenOptions { timer: false, max_pending_bytes: 1, ..OpenOptions::default() };
    let full = Fixture::with(&fixture.disk, options);
    let connection = full.open();
    let refused = connection.execute_batch("INSERT INTO t VALUES (1, 2)").expect_err("refused");
    assert_eq!(refused.sqlite_error_code(), Some(ErrorCode::DiskFull), "{refused}");
    let reason: String = connection.query_row("PRAGMA highwater_error", [], |row| row.get(0)).expect("the reason");
    assert!(reason.starts_with("backlog_full: "), "{reason}");
    let refused = connection.execute_batch("BEGIN IMMEDIATE").expect_err("refused");
    assert_eq!(refused.sqlite_error_code(), Some(ErrorCode::DiskFull));
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), 0, "reads go on");
    connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("so do checkpoints");
    assert_eq!(number(&full.open(), "SELECT count(*) FROM t"), 0, "new connections should still open");
}

/// The limit is checked at a transaction's first write, so a commit larger than the remainder is accepted.
#[test]
fn one_commit_may_be_larger_than_the_backlog() {
    let disk = Fixture::bound(7, 4_096, 0);
    disk.open().execute_batch("CREATE TABLE t(b)").expect("create");
    let pending = disk.registry.find(&path("app.db")).map_or(0, |database| database.engine.pending_bytes());
    let options = OpenOptions { timer: false, max_pending_bytes: pending + 8_192, ..OpenOptions::default() };
    let fixture = Fixture::with(&disk.disk, options);
    let connection = fixture.open();
    connection.execute_batch("INSERT INTO t VALUES (randomblob(200000))").expect("taken");
    let refused = connection.execute_batch("INSERT INTO t VALUES (1)").expect_err("refused");
    assert_eq!(refused.sqlite_error_code(), Some(ErrorCode::DiskFull));
}

#[test]
fn first_release_exclusive_lock_excludes_other_processes() {
    use highwater_sqlite::engine::{Engine, OpenOptions};
    let fixture = Fixture::bound(8, 4_096, 0);
    let exclusive = || Engine::open(std::sync::Arc::new(fixture.disk.clone()), &path("app.db"), OpenOptions::default());
    let engine = exclusive().expect("it is closed");
    let error = fixture.try_open("app.db").expect_err("refused");
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy));
    assert!(error.to_string().contains("process 1;"), "on a simulated disk the process ID is 1: {error}");
    engine.close();
    let _connection = fixture.open();
    assert_eq!(exclusive().err().map(|error| error.code()), Some("busy"));
}

#[test]
fn a_stopped_database_fails_every_read_and_write_with_its_reason() {
    use highwater_sqlite::engine::{StopCode, StopReason};
    let fixture = Fixture::bound(9, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES (1)").expect("create");
    let database = fixture.registry.find(&path("app.db")).expect("open");
    database.engine.stop(StopReason::new(StopCode::LogFailed, "the disk is gone"));
    let read = connection.query_row("SELECT a FROM t", [], |row| row.get::<_, i64>(0)).expect_err("refused");
    assert_eq!(read.sqlite_error_code(), Some(ErrorCode::SystemIoFailure));
    let write = connection.execute_batch("INSERT INTO t VALUES (2)").expect_err("refused");
    assert_eq!(write.sqlite_error_code(), Some(ErrorCode::SystemIoFailure));
    let reason: String = connection.query_row("PRAGMA highwater_error", [], |row| row.get(0)).expect("the reason");
    assert!(reason.contains("the disk is gone"), "{reason}");
}

#[test]
fn schemas_cannot_call_the_functions() {
    let fixture = Fixture::bound(10, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE VIEW v AS SELECT highwater_default_vfs(1)").expect("a view");
    let error = message(connection.execute_batch("SELECT * FROM v"));
    assert!(error.contains("unsafe use of highwater_default_vfs"), "{error}");
    let Err(Error::SqliteFailure(failure, Some(text))) =
        connection.query_row("SELECT highwater_status('/nowhere/x.db')", [], |row| row.get::<_, String>(0))
    else {
        panic!("an error with a text");
    };
    assert_eq!(failure.extended_code, code::ERROR);
    assert!(text.starts_with("not_bound: "), "{text}");
}

#[test]
fn panic_stops_the_database_but_not_the_process() {
    let fixture = Fixture::bound(11, 4_096, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES (1)").expect("create");
    fixture.panic_at_next_write();
    let failed = connection.execute_batch("INSERT INTO t VALUES (2)").expect_err("the call that panicked");
    assert_eq!(failed.sqlite_error_code(), Some(ErrorCode::SystemIoFailure));
    let read = connection.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0)).expect_err("stopped");
    assert_eq!(read.sqlite_error_code(), Some(ErrorCode::SystemIoFailure));
    let reason: String = connection.query_row("PRAGMA highwater_error", [], |row| row.get(0)).expect("the reason");
    assert!(reason.contains("the extension panicked"), "{reason}");
    drop(connection);
    let again = fixture.open();
    assert_eq!(number(&again, "SELECT count(*) FROM t"), 1, "opened again, it recovers");
    again.execute_batch("INSERT INTO t VALUES (3)").expect("and goes on");
}

/// On a full disk a commit fails and none of it reappears later, whichever file ran out of space.
#[test]
fn a_commit_that_does_not_fit_is_rolled_back_and_fits_later() {
    let fixture = Fixture::bound(12, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(b); INSERT INTO t VALUES (randomblob(3000))").expect("create");
    let mut refused = 0;
    for free_bytes in (0..40).map(|pages| pages * 4_096) {
        fixture.disk.set_capacity(Some(fixture.disk.used_bytes() + free_bytes));
        let result = connection.execute_batch("INSERT INTO t VALUES (randomblob(30000))");
        if let Err(error) = result {
            assert_eq!(error.sqlite_error_code(), Some(ErrorCode::DiskFull), "{free_bytes}: {error}");
            refused += 1;
            assert_eq!(number(&connection, "SELECT count(*) FROM t"), 1, "{free_bytes}: reads go on");
        }
        fixture.disk.set_capacity(None);
        connection.execute_batch("DELETE FROM t WHERE length(b) > 3000").expect("delete");
    }
    assert!(refused > 5, "{refused}");
    connection.execute_batch("INSERT INTO t VALUES (randomblob(30000))").expect("with free space again");
    fixture.disk.crash_process();
    let again = Fixture::on(&fixture.disk);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 2);
    assert_eq!(crate::fixture::integrity(&again.open()), "ok");
}

#[test]
fn status_shows_a_full_disk_until_a_commit_succeeds() {
    let fixture = Fixture::bound(12, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(b)").expect("create");
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    let published_error = || {
        engine.publish_status(highwater_base::Millis(1)).expect("published");
        let read = highwater_sqlite::engine::read_status(&fixture.disk, &path("app.db")).expect("a status");
        read.status["disk_error"].as_str().unwrap_or_default().to_owned()
    };
    assert_eq!(published_error(), "");
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes()));
    assert!(published_error().contains("0 bytes free"));
    connection.execute_batch("INSERT INTO t VALUES (randomblob(300000))").expect_err("no space");
    assert!(published_error().starts_with("disk_full: a write failed"));
    fixture.disk.set_capacity(None);
    assert!(published_error().starts_with("disk_full: a write failed"));
    connection.execute_batch("INSERT INTO t VALUES (1); PRAGMA highwater_max_pending_bytes = 1").expect("space");
    connection.execute_batch("INSERT INTO t VALUES (2)").expect_err("a full backlog");
    assert_eq!(published_error(), "");
}
