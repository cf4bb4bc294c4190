//! Tests that the VFS handles the different orders and sizes in which SQLite versions write to the `-wal`.

use crate::fixture::{Fixture, integrity, number};
use rusqlite::{Connection, ffi};
use std::ffi::c_int;

/// `cargo xtask test sqlite` must not fall back to the system's library unnoticed.
#[test]
fn runs_on_the_requested_version() {
    match std::env::var("HIGHWATER_TEST_SQLITE") {
        Ok(version) => assert_eq!(rusqlite::version(), version),
        Err(_) => assert!(rusqlite::version_number() >= 3_040_001),
    }
}

/// The commit frame is one that a rolled-back savepoint had written and then overwritten in place.
#[test]
fn commit_in_a_reused_frame_logs_the_new_page() {
    for kept_rows in 0..12 {
        let fixture = Fixture::bound(1, 512, 0);
        let connection = fixture.open();
        connection.execute_batch("PRAGMA cache_size = 2; CREATE TABLE t (x); CREATE TABLE pad (x)").expect("schema");
        let rows = |count: u32| {
            format!("WITH n(i) AS (SELECT 0 UNION SELECT i + 1 FROM n LIMIT {count}) SELECT randomblob(400) FROM n")
        };
        let script = format!(
            "BEGIN; INSERT INTO t {}; SAVEPOINT s; INSERT INTO pad {}; UPDATE pad SET x = randomblob(400);
             UPDATE pad SET x = randomblob(400); ROLLBACK TO s; INSERT INTO t VALUES (1); COMMIT",
            rows(kept_rows),
            rows(30),
        );
        connection.execute_batch(&script).expect("the transaction");
        // Recovery rebuilds the database from the log alone.
        let disk = fixture.disk.fork(1);
        disk.crash_process();
        let recovered = Fixture::on(&disk);
        let connection = recovered.open();
        assert_eq!(number(&connection, "SELECT count(*) FROM t"), i64::from(kept_rows) + 1);
        assert_eq!(integrity(&connection), "ok");
    }
}

/// Calls the `-wal` file's `xWrite` directly.
fn write_wal(connection: &Connection, bytes: &[u8], offset: i64) -> c_int {
    let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
    // SAFETY: the connection is open and in WAL mode, so it has a journal file with methods.
    unsafe {
        let pointer = (&raw mut file).cast();
        ffi::sqlite3_file_control(connection.handle(), c"main".as_ptr(), ffi::SQLITE_FCNTL_JOURNAL_POINTER, pointer);
        let write = (*(*file).pMethods).xWrite.expect("xWrite");
        write(file, bytes.as_ptr().cast(), bytes.len() as c_int, offset)
    }
}

#[test]
fn complete_frames_are_accepted_and_a_partial_page_names_the_version() {
    let fixture = Fixture::bound(1, 512, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t (x); BEGIN IMMEDIATE").expect("a transaction");
    let next_frame = 32 + 2 * (24 + 512);
    let mut frame = [0; 24 + 512];
    frame[3] = 2;
    assert_eq!(write_wal(&connection, &[frame, frame].concat(), next_frame), ffi::SQLITE_OK);
    assert_eq!(write_wal(&connection, &frame[..100], next_frame + 24), ffi::SQLITE_IOERR_WRITE);
    let error: String = connection.query_row("PRAGMA highwater_error", [], |row| row.get(0)).expect("the cause");
    assert!(error.starts_with("unsupported") && error.contains(rusqlite::version()), "{error}");
}
