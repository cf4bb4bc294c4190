//! The model test: random SQL through the VFS and through stock SQLite gives the same results and the same file, byte
//! for byte: after a checkpoint, after the log was replayed over what a killed process left, and after a rebuild from
//! the stream.

use crate::fixture::{Fixture, integrity, path};
use crate::mirror::{Coverage, Mirror};
use crate::script::{Random, Step, schema};
use highwater_sqlite::batch::BATCH_BYTES_MAX;
use highwater_sqlite::engine::Engine;
use rusqlite::Connection;
use std::path::Path;

const NAMES: [&str; 2] = ["app.db", "other.db"];

/// The database and a second one that is attached, under the VFS and as copies under stock SQLite.
struct Pair {
    fixture: Fixture,
    /// Every second connection belongs to this other process.
    peer: Fixture,
    folder: tempfile::TempDir,
    ours: Vec<Connection>,
    stock: Vec<Connection>,
    /// The streams of [`NAMES`].
    mirrors: [Mirror; 2],
}

fn stock_open(folder: &Path) -> Connection {
    let connection = Connection::open(folder.join("app.db")).expect("open");
    connection.busy_timeout(std::time::Duration::ZERO).expect("timeout");
    // It writes the same file format, and never loses power.
    connection.execute_batch("PRAGMA synchronous=OFF").expect("pragma");
    connection.execute("ATTACH ?1 AS other", [folder.join("other.db").to_str().expect("a path")]).expect("attach");
    connection.execute_batch("PRAGMA other.synchronous=OFF").expect("pragma");
    connection
}

impl Pair {
    fn new(seed: u64, page_size: u32, auto_vacuum: u8) -> Self {
        let fixture = Fixture::bound(seed, page_size, auto_vacuum);
        fixture.bind("other.db", page_size, 0);
        let folder = tempfile::tempdir().expect("a folder");
        for name in NAMES {
            // Both sides start from identical files, so that they can be compared byte for byte.
            std::fs::write(folder.path().join(name), fixture.bytes(name)).expect("write");
        }
        let mirrors = [Mirror::new(seed), Mirror::new(seed + 1)];
        let mut pair =
            Self { peer: Fixture::on(&fixture.disk), fixture, folder, ours: Vec::new(), stock: Vec::new(), mirrors };
        pair.open(1);
        pair.replicate(Mirror::claim);
        pair
    }

    fn open(&mut self, connections: usize) {
        for _ in 0..connections {
            let process = [&self.fixture, &self.peer][self.ours.len() % 2];
            let ours = process.open();
            ours.execute("ATTACH ?1 AS other", [process.uri("other.db")]).expect("attach");
            self.ours.push(ours);
            self.stock.push(stock_open(self.folder.path()));
        }
    }

    /// Performs a random replication step on both streams.
    fn replicate(&mut self, action: impl Fn(&mut Mirror, &Engine)) {
        for (name, mirror) in NAMES.iter().zip(&mut self.mirrors) {
            let database = self.fixture.registry.find(&path(name)).expect("it is open");
            action(mirror, &database.engine);
        }
    }

    fn step(&self, connection: usize, step: &Step, context: &str) {
        let (ours, stock) = (step.run(&self.ours[connection]), step.run(&self.stock[connection]));
        assert_eq!(ours, stock, "{context}: {}", step.sql);
    }

    /// Commits open transactions, and checkpoints each `-wal` fully into its database file.
    fn settle(&self, context: &str) {
        for (ours, stock) in self.ours.iter().zip(&self.stock) {
            assert_eq!(ours.is_autocommit(), stock.is_autocommit(), "{context}");
            if !ours.is_autocommit() {
                ours.execute_batch("COMMIT").expect("commit");
                stock.execute_batch("COMMIT").expect("commit");
            }
        }
        for connection in [&self.ours[0], &self.stock[0]] {
            connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
        }
    }

    fn compare(&self, context: &str) {
        for name in NAMES {
            let stock = std::fs::read(self.folder.path().join(name)).expect("read");
            assert_same(&self.fixture.bytes(name), &stock, &format!("{context}: {name}"));
        }
    }

    /// Sends what the streams lack, rebuilds the databases from them alone, and compares these.
    fn compare_rebuilt(&mut self, context: &str) {
        self.replicate(Mirror::send_all);
        for (name, mirror) in NAMES.iter().zip(&mut self.mirrors) {
            let database = self.fixture.registry.find(&path(name)).expect("it is open");
            let (lsn, rebuilt) = mirror.restore();
            assert_eq!(lsn, database.engine.progress().last_lsn, "{context}: commits of {name}");
            let stock = std::fs::read(self.folder.path().join(name)).expect("read");
            assert_same(&rebuilt, &stock, &format!("{context}: {name} from its stream"));
        }
    }

    /// The process dies with its page cache kept, and another opens the database.
    fn crash(&mut self) {
        let connections = self.ours.len();
        self.fixture.disk.crash_process();
        self.ours.clear();
        // Stock SQLite ends with everything in its file, as recovery does.
        self.stock[0].execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("checkpoint");
        self.stock.clear();
        self.fixture = Fixture::on(&self.fixture.disk.clone());
        self.peer = Fixture::on(&self.fixture.disk);
        self.open(connections);
    }
}

fn assert_same(ours: &[u8], stock: &[u8], context: &str) {
    assert_eq!(ours.len(), stock.len(), "{context}: length");
    let page_size = match u16::from_be_bytes([stock[16], stock[17]]) {
        1 => 65_536,
        size => usize::from(size),
    };
    let pages = ours.chunks(page_size).zip(stock.chunks(page_size)).zip(1..);
    let different: Vec<usize> = pages.filter(|((ours, stock), _)| ours != stock).map(|(_, number)| number).collect();
    let offsets = (0..ours.len()).filter(|at| ours[*at] != stock[*at]).take(8);
    assert!(different.is_empty(), "{context}: pages {different:?} differ, at bytes {:?}", Vec::from_iter(offsets));
    assert_eq!(ours[18..20], [2, 2], "{context}: the header stays WAL");
}

fn play(seed: u64, page_size: u32, auto_vacuum: u8, connections: usize, steps: usize) -> Coverage {
    let mut pair = Pair::new(seed, page_size, auto_vacuum);
    let mut random = Random::new(seed);
    for sql in schema().iter().map(String::as_str).chain(["CREATE TABLE other.o(id INTEGER PRIMARY KEY, a)"]) {
        pair.step(0, &Step { sql: sql.to_owned(), blob: None }, "schema");
    }
    pair.open(connections - 1);
    for round in 0..3 {
        // Each stream mixes record and batch versions. The crash after round 1 returns to the current ones.
        if round == 1 + seed % 2 {
            pair.replicate(|_, engine| engine.use_old_formats());
        }
        for at in 0..steps {
            let connection = random.below(connections as u64) as usize;
            let step = Step::draw(&mut random, u64::from(page_size));
            pair.step(connection, &step, &format!("seed {seed}, round {round}, step {at}"));
            match random.below(40) {
                0 | 1 => pair.replicate(Mirror::send_some),
                // The owner claims its stream again.
                2 => pair.replicate(Mirror::claim),
                _ => {}
            }
        }
        let context = format!("seed {seed}, round {round}");
        if round == 1 {
            // Crash without a checkpoint: recovery must replay the commits from the log, and no open transaction.
            for (ours, stock) in pair.ours.iter().zip(&pair.stock) {
                if !ours.is_autocommit() {
                    ours.execute_batch("ROLLBACK").expect("rollback");
                    stock.execute_batch("ROLLBACK").expect("rollback");
                }
            }
            pair.replicate(Mirror::send_part_of_last);
            pair.crash();
            pair.compare(&format!("{context}, replayed"));
            pair.replicate(Mirror::claim);
        } else {
            pair.settle(&context);
            pair.compare(&context);
        }
        pair.compare_rebuilt(&context);
        // The check loads state (an FTS5 table keeps a statement open), so it must run on both sides. FTS5 may report
        // its tables as corrupt after a rolled-back savepoint. Both sides must then report the same.
        let (ours, stock) = (integrity(&pair.ours[0]), integrity(&pair.stock[0]));
        assert_eq!(ours, stock, "{context}");
        assert!(
            ours == "ok" || ours.starts_with("fts5") || ours.starts_with("malformed inverted index for FTS5"),
            "{context}: {ours}"
        );
    }
    pair.mirrors.iter().fold(Coverage::default(), |seen, mirror| seen.and(mirror.seen))
}

/// The number of seed sets to run: `HIGHWATER_SEEDS`, or 1.
fn seeds() -> u64 {
    std::env::var("HIGHWATER_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(1)
}

#[test]
fn random_sql_gives_the_file_that_stock_sqlite_gives() {
    let mut seen = Coverage::default();
    for round in 0..seeds() {
        for (seed, page_size) in (1..).zip([512, 1_024, 4_096, 65_536]) {
            for auto_vacuum in 0..3 {
                seen =
                    seen.and(play(1_000 * round + seed * 10 + u64::from(auto_vacuum), page_size, auto_vacuum, 1, 120));
            }
        }
    }
    assert!(seen.parts_max >= 5 && seen.voided >= 24, "too few cases were covered: {seen:?}");
}

#[test]
fn random_sql_on_several_connections_and_processes_gives_the_same_file_too() {
    for round in 0..seeds() {
        for (seed, page_size) in (100..).zip([2_048, 4_096, 8_192, 16_384, 32_768]) {
            play(1_000 * round + seed, page_size, (seed % 3) as u8, 3, 150);
        }
    }
}

/// The large commit exceeds both the batch limit and what a restore buffers in memory. A claim (a new writer epoch)
/// discards its partly sent record. An earlier claim does the same to the first commit, which a restore applies as it
/// arrives.
#[test]
fn a_commit_that_spans_batches_is_rebuilt_after_a_claim_voided_a_part_of_it() {
    let mut pair = Pair::new(7, 4_096, 0);
    pair.replicate(Mirror::send_part_of_last);
    pair.replicate(Mirror::claim);
    let mut random = Random::new(7);
    let noise: Vec<u8> = (0..6 << 17).flat_map(|_| random.next().to_le_bytes()).collect();
    for (context, sql, blob) in [
        ("schema", "CREATE TABLE t(id INTEGER PRIMARY KEY, b BLOB)", None),
        ("a small commit", "INSERT INTO t VALUES (1, ?1)", Some(noise[..100].to_vec())),
        ("a large commit", "INSERT INTO t VALUES (2, ?1)", Some(noise)),
    ] {
        pair.step(0, &Step { sql: sql.to_owned(), blob }, context);
    }
    pair.replicate(Mirror::send_part_of_last);
    pair.crash();
    pair.compare("replayed");
    pair.replicate(Mirror::claim);
    pair.compare_rebuilt("rebuilt");
    let seen = pair.mirrors[0].seen;
    assert!(seen.voided == 2 && seen.parts_max > 1 && seen.record_bytes_max > BATCH_BYTES_MAX, "{seen:?}");
}
