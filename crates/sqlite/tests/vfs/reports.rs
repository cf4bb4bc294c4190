//! Regression tests for failures reported against comparable SQLite replication systems.
//!
//! A transaction *spills* when it outgrows SQLite's page cache and writes frames to the `-wal` before it commits.

use crate::fixture::{Fixture, integrity, number, path};
use highwater_disk::sim::Operation;

/// Simulates killing the process, and starts a new one on the same disk.
fn after_kill(fixture: &Fixture) -> Fixture {
    fixture.disk.crash_process();
    Fixture::on(&fixture.disk)
}

fn fill(sql_rows: u32) -> String {
    format!(
        "INSERT INTO t SELECT NULL, randomblob(900) FROM
         (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {sql_rows}) SELECT x FROM c)"
    )
}

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, b BLOB)";

/// After a spilled commit rewrote checksums in place, the write position advanced while bytes were still buffered, so a
/// kill right after COMMIT lost the commit.
#[test]
fn spilled_commit_survives_an_immediate_kill() {
    let fixture = Fixture::bound(1, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch(&format!("PRAGMA cache_size=5; {TABLE}; BEGIN; {}", fill(80))).expect("spill");
    connection.execute_batch("UPDATE t SET b = randomblob(900) WHERE id % 3 = 0; COMMIT").expect("commit");
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 80);
    assert_eq!(integrity(&again.open()), "ok");
}

/// A rolled-back spill hid another connection's later frames, because buffered frames were tracked per file handle.
#[test]
fn rolled_back_spill_does_not_hide_another_connections_frames() {
    let fixture = Fixture::bound(2, 1_024, 0);
    let (first, second) = (fixture.open(), fixture.open());
    first.execute_batch(&format!("PRAGMA cache_size=5; {TABLE}; BEGIN; {}; ROLLBACK", fill(60))).expect("rollback");
    second.execute_batch(&fill(30)).expect("commit");
    assert_eq!(number(&first, "SELECT count(*) FROM t"), 30);
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 30);
    assert_eq!(integrity(&again.open()), "ok");
}

/// A commit failed locally after it was passed to replication, so it was rolled back locally but stayed in the stream.
#[test]
fn a_commit_that_fails_after_its_record_is_cut_off_the_log() {
    let fixture = Fixture::bound(3, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch(&format!("PRAGMA cache_size=5; {TABLE}; {}", fill(10))).expect("fill");
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    let before = engine.confirmed_end();
    // Fails when SQLite rewrites the checksums of overwritten frames, after the record is logged.
    connection.execute_batch(&format!("BEGIN; {}; UPDATE t SET b = randomblob(800)", fill(60))).expect("spill");
    let mut failed = false;
    for after in 0.. {
        fixture.disk.fail(Operation::Write, "-highwater/wal", after, 1, highwater_disk::sim::EIO);
        failed |= connection.execute_batch("COMMIT").is_err();
        fixture.disk.clear_faults();
        if connection.is_autocommit() && engine.confirmed_end() > before {
            break;
        }
        assert_eq!(engine.confirmed_end(), before, "none of it is committed");
        assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t"), 10, "others see nothing of it");
        if connection.is_autocommit() {
            let again = format!("BEGIN; {}; UPDATE t SET b = randomblob(800)", fill(60));
            connection.execute_batch(&again).expect("the database stays usable");
        }
    }
    assert!(failed);
    let rows = number(&connection, "SELECT count(*) FROM t");
    assert_eq!(rows, 70);
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), rows);
    assert_eq!(integrity(&again.open()), "ok");
}

/// Under `synchronous=OFF` the last close checkpointed without a sync and deleted the `-wal`, so a power loss could
/// lose data.
#[test]
fn close_with_synchronous_off_survives_power_loss() {
    let fixture = Fixture::bound(5, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch(&format!("PRAGMA synchronous=OFF; {TABLE}; {}", fill(40))).expect("fill");
    drop(connection);
    fixture.disk.power_loss();
    let again = Fixture::on(&fixture.disk);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 40);
    assert_eq!(integrity(&again.open()), "ok");
}

/// Checkpoints that run while nothing replicates must not drop unreplicated commits, even across a restart.
#[test]
fn checkpoints_without_a_replicator_lose_nothing() {
    let fixture = Fixture::bound(11, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch(TABLE).expect("create");
    for mode in ["PASSIVE", "FULL", "RESTART", "TRUNCATE"] {
        connection.execute_batch(&fill(25)).expect("fill");
        connection.execute_batch(&format!("PRAGMA wal_checkpoint({mode})")).expect("checkpoint");
    }
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    assert!(engine.pending_bytes() > 50_000, "all of it waits for the stream");
    let (end, mut log) = (engine.confirmed_end(), Vec::new());
    engine.read_log(highwater_sqlite::engine::LogPosition(0), end.0 as usize, &mut log).expect("the log is intact");
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 100);
    assert_eq!(integrity(&again.open()), "ok");
}

/// A restarted `-wal` can be refilled to the same size, so detecting commits by its size would miss them.
#[test]
fn wal_reused_at_the_same_size_is_logged_again() {
    let fixture = Fixture::bound(12, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch(&format!("PRAGMA wal_autocheckpoint=0; {TABLE}; {}", fill(8))).expect("fill");
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    for round in 0..6 {
        let before = engine.progress();
        connection.execute_batch("UPDATE t SET b = randomblob(900)").expect("update");
        let after = engine.progress();
        assert_eq!(after.last_lsn, before.last_lsn + 1, "round {round}");
        assert!(after.confirmed_end > before.confirmed_end, "round {round}");
        connection.execute_batch("PRAGMA wal_checkpoint(RESTART)").expect("checkpoint");
    }
    let sum = number(&connection, "SELECT sum(length(hex(b)) + id) FROM t");
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT sum(length(hex(b)) + id) FROM t"), sum);
    assert_eq!(integrity(&again.open()), "ok");
}

/// Pages that a transaction adds to the database must not be lost when another connection checkpoints meanwhile.
#[test]
fn a_growth_during_a_checkpoint_loses_no_page() {
    let fixture = Fixture::bound(13, 1_024, 0);
    let (writer, checkpointer) = (fixture.open(), fixture.open());
    writer.execute_batch(&format!("PRAGMA cache_size=5; {TABLE}; {}", fill(20))).expect("fill");
    for _ in 0..4 {
        writer.execute_batch(&format!("BEGIN; {}", fill(30))).expect("grow, spilled");
        checkpointer.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").expect("checkpoint");
        writer.execute_batch("COMMIT").expect("commit");
        checkpointer.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").expect("checkpoint");
    }
    let again = after_kill(&fixture);
    assert_eq!(number(&again.open(), "SELECT count(*) FROM t"), 140);
    assert_eq!(integrity(&again.open()), "ok");
}

/// A long read transaction blocks checkpoints during bulk writes. Pages must not be logged repeatedly meanwhile, and
/// the `-wal` must shrink afterwards.
#[test]
fn wal_shrinks_after_a_long_reader_ends() {
    let fixture = Fixture::bound(14, 1_024, 0);
    let (writer, reader) = (fixture.open(), fixture.open());
    writer.execute_batch(&format!("{TABLE}; {}", fill(10))).expect("fill");
    reader.execute_batch("BEGIN").expect("begin");
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 10);
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    let before = engine.confirmed_end();
    for _ in 0..20 {
        writer.execute_batch(&fill(50)).expect("write");
        writer.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").expect("checkpoint");
    }
    let logged = engine.confirmed_end().since(before);
    assert!(logged < 3_000_000, "1,000 rows of 900 bytes are logged once: {logged} bytes");
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 10, "the reader should keep its snapshot");
    reader.execute_batch("COMMIT").expect("end");
    writer.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
    assert_eq!(fixture.bytes("app.db-highwater/wal").len(), 0, "it shrinks when the reader ends");
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1_010);
}

/// Sorts and temporary tables larger than the cache use temporary files, which must not reach the commit log.
#[test]
fn temporary_files_stay_outside_of_the_log() {
    let fixture = Fixture::bound(15, 1_024, 0);
    let connection = fixture.open();
    let setup = format!("PRAGMA cache_size=5; PRAGMA temp_store=FILE; {TABLE}; {}", fill(300));
    connection.execute_batch(&setup).expect("fill");
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    let before = (engine.confirmed_end(), fixture.disk.operations());
    connection.execute_batch("PRAGMA temp.cache_size=5; CREATE TEMP TABLE s AS SELECT * FROM t").expect("temp");
    assert_eq!(number(&connection, "SELECT count(*) FROM (SELECT b FROM t ORDER BY b, id LIMIT 299)"), 299);
    assert_eq!(number(&connection, "SELECT count(*) FROM s"), 300);
    assert_eq!((engine.confirmed_end(), fixture.disk.operations()), before);
}
