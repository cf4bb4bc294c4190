//! Tests of records that hold only changed ranges: their size, and recovery onto a file that is behind or torn.

use crate::fixture::{Fixture, integrity, number, path};
use crate::mirror::Mirror;
use crate::script::Random;
use highwater_disk::{Disk, OpenMode};
use highwater_sqlite::engine::Engine;
use rusqlite::Connection;
use std::sync::Arc;

const PAGE: usize = 4_096;

fn engine(fixture: &Fixture) -> Arc<Engine> {
    fixture.registry.find(&path("app.db")).expect("open").engine.clone()
}

/// Inserts 110 bytes. They are seeded, because the keys decide how many pages split, and so how much is logged.
fn insert(connection: &Connection, random: &mut Random) {
    let key = format!("{:016X}", random.next());
    let mut text = String::from_iter((0..6).map(|_| format!("{:016X}", random.next())));
    text.truncate(86);
    connection.execute("INSERT INTO t (key, text) VALUES (?1, ?2)", [key, text]).expect("insert");
}

/// A checkpointed table with an index on a random key.
fn filled() -> (Fixture, Connection) {
    let fixture = Fixture::bound(1, PAGE as u32, 0);
    let connection = fixture.open();
    connection.execute_batch("BEGIN; CREATE TABLE t (id INTEGER PRIMARY KEY, key TEXT UNIQUE, text)").expect("create");
    let mut random = Random::new(1);
    for _ in 0..4_000 {
        insert(&connection, &mut random);
    }
    connection.execute_batch("COMMIT; PRAGMA wal_checkpoint(TRUNCATE)").expect("filled");
    (fixture, connection)
}

/// The previous image comes from memory, from another process's `-wal` frame, or from the database file.
#[test]
fn a_small_row_logs_under_1000_bytes_wherever_its_pages_are() {
    let (fixture, first) = filled();
    let peer = Fixture::on(&fixture.disk);
    let second = peer.open();
    let start = engine(&fixture).confirmed_end();
    let mut random = Random::new(2);
    for row in 0..300 {
        insert([&first, &first, &second][row % 3], &mut random);
        if row % 50 == 49 {
            first.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
        }
    }
    let bytes = engine(&fixture).confirmed_end().since(start) / 300;
    assert!(bytes < 1_000, "{bytes}");
}

/// Frames beyond the first 4,062 are in later regions of the wal-index.
#[test]
fn previous_pages_are_found_in_a_long_wal() {
    let fixture = Fixture::bound(1, 512, 0);
    let first = fixture.open();
    let sql = "PRAGMA wal_autocheckpoint=0; CREATE TABLE t (id INTEGER PRIMARY KEY, n, padding);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 4200)
        INSERT INTO t SELECT x, 10, randomblob(400) FROM c";
    first.execute_batch(sql).expect("filled");
    let peer = Fixture::on(&fixture.disk);
    let second = peer.open();
    second.execute_batch("PRAGMA wal_autocheckpoint=0").expect("pragma");
    for id in [1, 4_000, 4_200] {
        for connection in [&first, &second, &first] {
            let start = engine(&fixture).confirmed_end();
            connection.execute("UPDATE t SET n = n + 1 WHERE id = ?1", [id]).expect("update");
            assert!(engine(&fixture).confirmed_end().since(start) < 120, "row {id}");
        }
    }
}

/// A checkpoint that a reader holds back skips every page that has a later frame. If the log were released up to that
/// reader, the first update would be in neither the file nor the log.
#[test]
fn a_partial_checkpoint_keeps_the_ranges_of_the_pages_that_it_skipped() {
    let (fixture, writer) = filled();
    writer.execute_batch("UPDATE t SET text = lower(text) WHERE id IN (1, 3000)").expect("update");
    let reader = fixture.open();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").expect("read");
    writer
        .execute_batch("UPDATE t SET text = lower(text) WHERE id = 2; PRAGMA wal_checkpoint(PASSIVE)")
        .expect("update");
    fixture
        .registry
        .find(&path("app.db"))
        .expect("open")
        .sync_backfilled()
        .expect("the checkpointed pages should sync");
    fixture.disk.crash_process();
    let restarted = Fixture::on(&fixture.disk);
    assert_eq!(number(&restarted.open(), "SELECT count(*) FROM t WHERE text = lower(text)"), 3);
}

/// The file before and after a checkpoint that never became durable. The log still has its commits.
fn interrupted_checkpoint() -> (Fixture, Vec<u8>, Vec<u8>) {
    let (fixture, connection) = filled();
    let before = fixture.bytes("app.db");
    let meta = fixture.bytes("app.db-highwater/meta");
    let mut random = Random::new(2);
    for _ in 0..60 {
        insert(&connection, &mut random);
    }
    connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
    let after = fixture.bytes("app.db");
    fixture.disk.power_loss();
    overwrite(&fixture, "app.db-highwater/meta", &meta);
    (Fixture::on(&fixture.disk), before, after)
}

fn overwrite(fixture: &Fixture, name: &str, bytes: &[u8]) {
    let file = fixture.disk.open(&path(name), OpenMode::Write).expect("exists");
    file.write_at(bytes, 0).expect("written");
}

#[test]
fn pages_torn_at_any_byte_are_rebuilt_from_the_log() {
    for step in [1, 512, 1_000] {
        let (fixture, before, after) = interrupted_checkpoint();
        let mut torn = after.clone();
        for (at, byte) in torn.iter_mut().enumerate().filter(|(at, _)| at / step % 2 == 0) {
            *byte = before.get(at).copied().unwrap_or(0xaa);
        }
        overwrite(&fixture, "app.db", &torn);
        assert_eq!(integrity(&fixture.open()), "ok");
        assert!(fixture.bytes("app.db") == after, "torn every {step} bytes");
    }
}

#[test]
fn corruption_beside_a_logged_range_is_reported_and_nothing_is_written() {
    let (fixture, before, after) = interrupted_checkpoint();
    // Page 1 changed in its header only.
    assert!(before[..100] != after[..100] && before[100..PAGE] == after[100..PAGE]);
    let mut corrupt = after;
    corrupt[PAGE - 20] ^= 1;
    overwrite(&fixture, "app.db", &corrupt);
    let error = fixture.try_open("app.db").expect_err("the checksum differs");
    assert!(error.to_string().contains("checksum differs"), "{error}");
    assert!(fixture.bytes("app.db") == corrupt);
}

#[test]
fn a_process_that_joins_an_older_release_writes_its_formats_until_all_have_closed() {
    let (older, first) = filled();
    engine(&older).use_old_formats();
    let newer = Fixture::on(&older.disk);
    let mut random = Random::new(2);
    let mut next_record_version = |connection: &Connection| {
        let start = engine(&newer).confirmed_end();
        insert(connection, &mut random);
        let mut header = Vec::new();
        engine(&newer).read_log(start, 6, &mut header).expect("in the log");
        header[4]
    };
    let second = newer.open();
    assert!(next_record_version(&second) < 3);
    drop(first);
    assert!(next_record_version(&second) < 3, "another process of the older release may still join");
    drop(second);
    let alone = newer.open();
    assert_eq!(next_record_version(&alone), 3);

    alone.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
    let mut stream = Mirror::new(1);
    stream.claim(&engine(&newer));
    stream.send_all(&engine(&newer));
    assert!(stream.restore().1 == newer.bytes("app.db"));
}

#[test]
fn a_bulk_commit_is_compressed_only_beyond_an_eighth_of_the_backlog_limit() {
    let fixture = Fixture::bound(1, PAGE as u32, 0);
    let connection = fixture.open();
    connection.execute_batch("PRAGMA highwater_max_pending_bytes = 8000000; CREATE TABLE t (text)").expect("create");
    let logged_bytes = || {
        let start = engine(&fixture).confirmed_end();
        connection.execute_batch("INSERT INTO t VALUES (printf('%.600000c', 'x'))").expect("insert");
        engine(&fixture).confirmed_end().since(start)
    };
    let bytes = [logged_bytes(), logged_bytes(), logged_bytes()];
    assert!(bytes[0] > 600_000 && bytes[0] + bytes[1] < 1_020_000 && bytes[2] < 150_000, "{bytes:?}");
    fixture.disk.crash_process();
    assert_eq!(number(&Fixture::on(&fixture.disk).open(), "SELECT sum(length(text)) FROM t"), 1_800_000);
}
