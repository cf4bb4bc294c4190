//! Tests that corruption of files on disk is detected before a commit builds on it.

use crate::fixture::{Fixture, integrity, number, path};
use highwater_disk::{Disk, OpenMode};
use rusqlite::Connection;

const CACHE: &str = "app.db-highwater/checksums";
const WAL: &str = "app.db-highwater/wal";
/// Padding that makes a database large enough for a checksum cache.
const LARGE: u32 = 300_000;

fn filled(padding: u32) -> (Fixture, Connection) {
    let fixture = Fixture::bound(1, 4_096, 0);
    let connection = fixture.open();
    let sql = format!(
        "CREATE TABLE t(x); CREATE TABLE other(x); INSERT INTO t VALUES ('needle'); CREATE TABLE pad AS SELECT zeroblob({padding})"
    );
    connection.execute_batch(&sql).expect("filled");
    (fixture, connection)
}

fn flip(fixture: &Fixture, name: &str) {
    let at = fixture.bytes(name).windows(6).rposition(|bytes| bytes == b"needle").expect("the row is in this file");
    fixture.disk.flip_bit(&path(name), at as u64).expect("flipped");
}

#[track_caller]
fn assert_rejected(fixture: &Fixture, connection: &Connection, sql: &str) {
    let engine = fixture.registry.find(&path("app.db")).expect("open").engine.clone();
    let before = engine.confirmed_end();
    connection.execute_batch(sql).expect_err("the page is corrupt");
    connection.execute_batch("INSERT INTO other VALUES (1)").expect_err("later writes are rejected too");
    assert_eq!(engine.confirmed_end(), before);
    assert_eq!(engine.status()["ownership"]["reason"], "foreign_write");
    assert_eq!(engine.stop_reason(), None, "earlier commits must still replicate");
}

#[test]
fn a_bit_flipped_while_closed_is_found_at_open_or_on_the_first_read_of_its_page() {
    for padding in [0, LARGE] {
        let (fixture, connection) = filled(padding);
        drop(connection);
        flip(&fixture, "app.db");
        if padding == LARGE {
            assert_rejected(&fixture, &fixture.open(), "INSERT INTO t VALUES (1)");
        }
        let error = fixture.try_open("app.db").expect_err("the scan finds it");
        assert!(error.to_string().contains("foreign_write"), "{error}");
    }
}

#[test]
fn a_corrupt_page_is_not_copied_into_another_table() {
    let (fixture, connection) = filled(0);
    connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
    flip(&fixture, "app.db");
    assert_rejected(&fixture, &fixture.open(), "INSERT INTO other SELECT x FROM t");
}

/// SQLite does not read the page again, but the engine does, to update the database checksum.
#[test]
fn a_page_corrupted_underneath_sqlites_cache_is_found() {
    let (fixture, connection) = filled(0);
    drop(connection);
    let connection = fixture.open();
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), 1);
    flip(&fixture, "app.db");
    assert_rejected(&fixture, &connection, "INSERT INTO t VALUES (1)");
}

#[test]
fn a_file_emptied_or_overwritten_with_an_older_copy_while_open_is_found() {
    for emptied in [false, true] {
        let (fixture, connection) = filled(0);
        connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
        let (older, second) = (fixture.bytes("app.db"), fixture.open());
        connection.execute_batch("INSERT INTO t VALUES (1); PRAGMA wal_checkpoint(TRUNCATE)").expect("written");
        let file = fixture.disk.open(&path("app.db"), OpenMode::Write).expect("exists");
        if emptied { file.set_length(0) } else { file.write_at(&older, 0) }.expect("changed");
        assert_rejected(&fixture, &second, "INSERT INTO t VALUES (2)");
    }
}

#[test]
fn a_corrupt_wal_frame_is_rejected_and_reopening_repairs_it_from_the_log() {
    let (fixture, connection) = filled(0);
    flip(&fixture, WAL);
    assert_rejected(&fixture, &fixture.open(), "INSERT INTO t VALUES (1)");
    drop(connection);
    assert_eq!(number(&fixture.open(), "SELECT count(*) FROM t WHERE x = 'needle'"), 1);
}

#[test]
fn a_stale_or_corrupt_checksum_cache_is_rebuilt() {
    let (fixture, connection) = filled(LARGE);
    drop(connection);
    let stale = fixture.bytes(CACHE);
    fixture.open().execute_batch("INSERT INTO t VALUES (1)").expect("written");
    let current = fixture.bytes(CACHE);
    let mut corrupt = current.clone();
    corrupt[30] ^= 1;
    for cache in [stale, corrupt] {
        fixture.disk.open(&path(CACHE), OpenMode::Write).and_then(|file| file.write_at(&cache, 0)).expect("replaced");
        assert_eq!(integrity(&fixture.open()), "ok");
        assert_eq!(fixture.bytes(CACHE), current);
    }
}
