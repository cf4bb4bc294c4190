//! The crash matrix: crashes the machine or the process at each disk operation. Commits acknowledged under
//! `synchronous=FULL` survive, all others are complete or absent, and the database stays usable.

use crate::fixture::{Fixture, integrity, number};
use highwater_disk::SimDisk;
use rusqlite::Connection;

/// Rows of one commit: enough for several pages.
const ROWS: i64 = 5;
/// Commits of the script.
const COMMITS: i64 = 9;

/// How far a run got before the crash.
#[derive(Debug, Default)]
struct Progress {
    attempted: i64,
    acknowledged: i64,
}

fn prepare(connection: &Connection, synchronous: &str) -> rusqlite::Result<()> {
    connection.execute_batch(&format!("PRAGMA synchronous={synchronous}; PRAGMA cache_size=5"))
}

/// Runs numbered commits, with each kind of checkpoint and one shrink in between.
fn script(fixture: &Fixture, synchronous: &str, progress: &mut Progress) -> rusqlite::Result<()> {
    let connection = fixture.try_open("app.db")?;
    prepare(&connection, synchronous)?;
    let first = number(&connection, "SELECT coalesce(max(n), 0) FROM done") + 1;
    for commit in first..=COMMITS {
        progress.attempted = commit;
        connection.execute_batch("BEGIN")?;
        for row in 0..ROWS {
            connection.execute("INSERT INTO t VALUES (?1, ?2, randomblob(700))", [commit, row])?;
        }
        connection.execute("INSERT INTO done VALUES (?1)", [commit])?;
        connection.execute_batch("COMMIT")?;
        progress.acknowledged = commit;
        match commit {
            3 => connection.execute_batch("PRAGMA wal_checkpoint(PASSIVE)")?,
            5 => connection.execute_batch("DELETE FROM pad; PRAGMA incremental_vacuum")?,
            6 => connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")?,
            _ => {}
        }
    }
    Ok(())
}

/// Returns a disk with a closed database that has the script's schema.
fn start(seed: u64) -> SimDisk {
    let fixture = Fixture::bound(seed, 1_024, 2);
    let connection = fixture.open();
    let schema = "CREATE TABLE t(n INT, r INT, b BLOB); CREATE INDEX i ON t(n, r); CREATE TABLE done(n INT);
                  CREATE TABLE pad(b BLOB); INSERT INTO pad SELECT randomblob(900) FROM t RIGHT JOIN
                  (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20) SELECT x FROM c)";
    connection.execute_batch(schema).expect("schema");
    drop(connection);
    fixture.disk.clone()
}

/// Opens and checks the database after a crash. Returns the number of commits found.
fn check(disk: &SimDisk, progress: &Progress, durable: bool, context: &str) -> i64 {
    let fixture = Fixture::on(disk);
    let connection = fixture.try_open("app.db").unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(integrity(&connection), "ok", "{context}");
    let last = number(&connection, "SELECT coalesce(max(n), 0) FROM done");
    let least = if durable { progress.acknowledged } else { 0 };
    assert!((least..=progress.attempted).contains(&last), "{context}: {last} of {progress:?}");
    assert_eq!(number(&connection, "SELECT count(*) FROM done"), last, "{context}");
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), last * ROWS, "{context}: complete or absent");
    assert_eq!(number(&connection, "SELECT coalesce(max(n), 0) FROM t"), last, "{context}");
    last
}

#[derive(Clone, Copy)]
enum Crash {
    Process,
    Power,
}

/// Runs the script with a crash at every `stride`-th operation, and then to its end.
fn matrix(synchronous: &str, crash: Crash, stride: usize) {
    let base = start(7);
    let dry = base.fork(1);
    let before = dry.operations();
    script(&Fixture::on(&dry), synchronous, &mut Progress::default()).expect("a run without a crash");
    let operations = dry.operations() - before;
    assert!(operations > 100, "the script reaches the disk: {operations}");

    // `HIGHWATER_SEEDS` above 1 crashes at every operation, with that many random outcomes each.
    let seeds = std::env::var("HIGHWATER_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(1);
    let stride = if seeds > 1 { 1 } else { stride };
    for (at, seed) in (1..=operations).step_by(stride).flat_map(|at| (0..seeds).map(move |seed| (at, seed))) {
        let context = format!("{synchronous}, operation {at} of {operations}, seed {seed}");
        let disk = base.fork(at + (seed << 32));
        disk.stop_at(disk.operations() + at);
        let mut progress = Progress::default();
        let ended = script(&Fixture::on(&disk), synchronous, &mut progress);
        assert!(disk.stopped() || ended.is_ok(), "{context}: {ended:?}");
        match crash {
            Crash::Process => disk.crash_process(),
            Crash::Power => disk.power_loss(),
        }
        let durable = matches!(crash, Crash::Process) || synchronous == "FULL";
        let found = check(&disk, &progress, durable, &context);

        // The database accepts more commits, and survives a second crash without loss.
        let mut again = Progress::default();
        script(&Fixture::on(&disk), "FULL", &mut again).unwrap_or_else(|error| panic!("{context}: {error}"));
        disk.power_loss();
        let progress = Progress { attempted: COMMITS, acknowledged: COMMITS.max(found) };
        check(&disk, &progress, true, &format!("{context}, again"));
    }
}

#[test]
fn power_fails_at_every_operation_under_full() {
    matrix("FULL", Crash::Power, 3);
}

#[test]
fn power_fails_at_every_operation_under_normal() {
    matrix("NORMAL", Crash::Power, 7);
}

#[test]
fn the_process_dies_at_every_operation_under_full() {
    matrix("FULL", Crash::Process, 7);
}

#[test]
fn the_process_dies_at_every_operation_under_off() {
    matrix("OFF", Crash::Process, 7);
}
