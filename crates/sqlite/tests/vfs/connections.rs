//! Tests that concurrent connections, threads and checkpoints on one database keep commits atomic and lose no page.

use crate::fixture::{Fixture, integrity, number};
use rusqlite::Connection;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

fn open_with_busy_timeout(fixture: &Fixture) -> Connection {
    let connection = fixture.open();
    connection.busy_timeout(Duration::from_secs(20)).expect("timeout");
    connection
}

#[test]
fn concurrent_threads_see_only_complete_commits() {
    const WRITERS: i64 = 3;
    const COMMITS: i64 = 60;
    let fixture = Arc::new(Fixture::bound(1, 4_096, 0));
    let setup = "CREATE TABLE t(writer INT, n INT, b BLOB); CREATE TABLE total(n INT); INSERT INTO total VALUES (0)";
    fixture.open().execute_batch(setup).expect("schema");
    let over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let fixture = fixture.clone();
            std::thread::spawn(move || {
                let process = Fixture::on(&fixture.disk);
                let connection = open_with_busy_timeout(if writer == 0 { &fixture } else { &process });
                for n in 0..COMMITS {
                    connection.execute_batch("BEGIN IMMEDIATE").expect("begin");
                    connection.execute("INSERT INTO t VALUES (?1, ?2, randomblob(600))", [writer, n]).expect("insert");
                    connection.execute("UPDATE total SET n = n + 1", []).expect("update");
                    connection.execute_batch("COMMIT").expect("commit");
                }
            })
        })
        .collect();
    let reader = std::thread::spawn({
        let (fixture, over) = (fixture.clone(), over.clone());
        move || {
            let connection = open_with_busy_timeout(&fixture);
            let mut last = 0;
            while !over.load(Ordering::Relaxed) {
                let (rows, total): (i64, i64) = connection
                    .query_row("SELECT (SELECT count(*) FROM t), (SELECT n FROM total)", [], |row| {
                        Ok((row.get(0)?, row.get(1)?))
                    })
                    .expect("read");
                assert_eq!(rows, total, "a commit is atomic");
                assert!(total >= last, "time does not go back");
                last = total;
            }
        }
    });
    for writer in writers {
        writer.join().expect("a writer");
    }
    over.store(true, Ordering::Relaxed);
    reader.join().expect("the reader");
    assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), WRITERS * COMMITS);
    fixture.disk.crash_process();
    let again = Fixture::on(&fixture.disk);
    assert_eq!(number(&again.open(), "SELECT n FROM total"), WRITERS * COMMITS);
    assert_eq!(integrity(&again.open()), "ok");
}

/// SQLite 3.7.0 to 3.51.2 could lose pages where a checkpoint met a restart of the `-wal`.
#[test]
fn checkpoints_and_restarts_of_the_wal_at_full_speed_lose_no_page() {
    let fixture = Arc::new(Fixture::bound(2, 1_024, 0));
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, v INT, b BLOB);
                 INSERT INTO t SELECT x, 0, randomblob(500) FROM
                 (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 40) SELECT x FROM c)";
    fixture.open().execute_batch(setup).expect("schema");
    let over = Arc::new(AtomicBool::new(false));
    let checkpointers: Vec<_> = ["PASSIVE", "PASSIVE", "RESTART"]
        .into_iter()
        .map(|mode| {
            let (fixture, over) = (fixture.clone(), over.clone());
            std::thread::spawn(move || {
                let process = Fixture::on(&fixture.disk);
                let connection = if mode == "RESTART" { fixture.open() } else { process.open() };
                while !over.load(Ordering::Relaxed) {
                    // BUSY is an acceptable result; missing pages are not.
                    drop(connection.execute_batch(&format!("PRAGMA wal_checkpoint({mode})")));
                }
            })
        })
        .collect();
    let writer = open_with_busy_timeout(&fixture);
    writer.execute_batch("PRAGMA synchronous=NORMAL; PRAGMA wal_autocheckpoint=4").expect("pragmas");
    for round in 1..=400_i64 {
        writer.execute("UPDATE t SET v = ?1, b = randomblob(500) WHERE id % 5 = ?1 % 5", [round]).expect("update");
        let wrong = number(&writer, "SELECT count(*) FROM t WHERE v > 0 AND v % 5 != id % 5");
        assert_eq!(wrong, 0, "round {round}");
    }
    over.store(true, Ordering::Relaxed);
    for thread in checkpointers {
        thread.join().expect("a checkpointer");
    }
    assert_eq!(integrity(&writer), "ok");
    assert_eq!(number(&writer, "SELECT min(v) FROM t"), 396);
    fixture.disk.crash_process();
    let again = Fixture::on(&fixture.disk);
    assert_eq!(integrity(&again.open()), "ok");
    assert_eq!(number(&again.open(), "SELECT sum(v) FROM t"), 8 * (396 + 397 + 398 + 399 + 400));
}

#[test]
fn a_database_opened_and_closed_by_many_threads_is_one_database() {
    let fixture = Arc::new(Fixture::bound(3, 4_096, 0));
    fixture.open().execute_batch("CREATE TABLE t(a)").expect("schema");
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let fixture = fixture.clone();
            std::thread::spawn(move || {
                for n in 0..25_i64 {
                    open_with_busy_timeout(&fixture).execute("INSERT INTO t VALUES (?1)", [n]).expect("insert");
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("a thread");
    }
    assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), 100);
}

/// SQLite asks for the write lock when a reader meets a commit's half-written wal-index header.
#[test]
fn a_background_reader_that_raced_with_a_commit_does_not_make_the_writer_busy() {
    use rusqlite::ffi;
    for parameter in ["highwater_relay", "highwater_upkeep"] {
        let fixture = Fixture::bound(1, 4_096, 0);
        let writer = fixture.open();
        writer.execute_batch("CREATE TABLE t (n)").expect("create");
        let reader = rusqlite::Connection::open(format!("{}&{parameter}=1", fixture.uri("app.db"))).expect("open");
        assert_eq!(number(&reader, "SELECT count(*) FROM t"), 0);
        // SAFETY: the connection is open, and its file is used as SQLite would use it.
        unsafe {
            let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
            let operation = ffi::SQLITE_FCNTL_FILE_POINTER;
            ffi::sqlite3_file_control(reader.handle(), c"main".as_ptr(), operation, (&raw mut file).cast());
            let lock = (*(*file).pMethods).xShmLock.expect("a method");
            lock(file, 0, 1, ffi::SQLITE_SHM_LOCK | ffi::SQLITE_SHM_EXCLUSIVE);
        }
        writer.execute_batch("INSERT INTO t VALUES (1)").expect(parameter);
        assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1);
    }
}
