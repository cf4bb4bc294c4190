//! Tests that a database image copied during commits and checkpoints restores correctly, and that a branch of the
//! stream can start at any commit.

use crate::fixture::{Fixture, number, path};
use crate::mirror::Mirror;
use crate::script::Random;
use bytes::Bytes;
use highwater_base::Offset;
use highwater_disk::{Disk, SimDisk};
use highwater_sqlite::batch::chunks::Chunked;
use highwater_sqlite::batch::{Boundary, StreamReader, Until};
use highwater_sqlite::bind::Restoring;
use highwater_sqlite::catalog::Stored;
use highwater_sqlite::engine::Engine;
use highwater_sqlite::record::page_hash;
use highwater_sqlite::restore::History;
use highwater_sqlite::snapshot::LiveImage;
use rusqlite::Connection;
use std::path::Path;
use std::sync::Arc;

const PAGE_SIZE: u32 = 1_024;

/// A writer and a reader in one process, and the engine of another.
struct Application {
    writer: Connection,
    reader: Connection,
    _attached: Connection,
    _processes: [Fixture; 2],
    engine: Arc<Engine>,
    mirror: Mirror,
    random: Random,
}

impl Application {
    fn new(seed: u64) -> Self {
        let first = Fixture::bound(seed, PAGE_SIZE, (seed % 2) as u8);
        let second = Fixture::on(&first.disk);
        let writer = first.open();
        writer
            .execute_batch("CREATE TABLE t (id INTEGER PRIMARY KEY, n, b); CREATE INDEX by_n ON t (n)")
            .expect("a table");
        let attached = second.open();
        number(&attached, "SELECT count(*) FROM t");
        let engine = second.registry.find(&path("app.db")).expect("it is open").engine.clone();
        let mut mirror = Mirror::new(seed);
        mirror.claim(&engine);
        let reader = first.open();
        Self {
            writer,
            reader,
            _attached: attached,
            _processes: [first, second],
            engine,
            mirror,
            random: Random::new(seed),
        }
    }

    fn step(&mut self) {
        let (id, n) = (self.random.below(60), self.random.below(3_000));
        let sql = match self.random.below(16) {
            0..=5 => format!("REPLACE INTO t VALUES ({id}, {n}, printf('%.*c', {n}, char(65 + {id})))"),
            6..=7 => format!("UPDATE t SET n = n + 1 WHERE id % 7 = {}", id % 7),
            8 => format!("DELETE FROM t WHERE id BETWEEN {id} AND {id} + 9"),
            9 => "VACUUM".to_owned(),
            10..=11 => "PRAGMA wal_checkpoint(PASSIVE)".to_owned(),
            12 => {
                // An open read makes checkpoints partial.
                let sql = if self.reader.is_autocommit() { "BEGIN; SELECT count(*) FROM t" } else { "COMMIT" };
                return self.reader.execute_batch(sql).expect("a read");
            }
            13 => return self.mirror.send_some(&self.engine),
            14 => return self.mirror.claim(&self.engine),
            _ => return self.mirror.send_all(&self.engine),
        };
        self.writer.execute_batch(&sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

fn boundary(stream: &[u8], until: Until) -> Boundary {
    let mut reader = StreamReader::resume(Boundary::default(), until);
    reader.push(stream, &mut History::default()).expect("a valid stream");
    reader.boundary()
}

/// The database that an image and the rest of the stream give, or the error.
fn restore(stream: &[u8], lsn: u64, image: &Chunked, pages: &[u8]) -> Result<Vec<u8>, String> {
    let memory = SimDisk::new(1);
    memory.create_directory(Path::new("/sim")).expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(memory.clone());
    let mut restoring = Restoring::begin(&disk, &path("copy.db")).expect("a free path");
    restoring.file().write_at(pages, 0).and_then(|()| restoring.adopt_image(lsn, image)).expect("an image");
    let start = boundary(stream, Until::commit(lsn));
    let mut reader = StreamReader::resume(start, Until::END);
    reader.push(&stream[start.offset.0 as usize..], &mut restoring).map_err(|error| error.to_string())?;
    assert!(restoring.is_consistent());
    restoring.finish_detached().expect("a database");
    Ok(memory.files().into_iter().find(|(name, _)| *name == path("copy.db")).expect("a file").1)
}

#[test]
fn image_copied_during_commits_and_checkpoints_restores_the_database() {
    let (mut exact, mut mixed) = (0, 0);
    for seed in 0..8 {
        let mut application = Application::new(seed);
        let engine = application.engine.clone();
        for round in 0..4 {
            for _ in 0..40 {
                application.step();
            }
            let live = LiveImage::open(&engine).expect("an image");
            let mut image = Chunked::new(live.at.lsn, (PAGE_SIZE, live.at.pages), live.at.checksum, 4);
            let mut pages = vec![0; image.database_bytes() as usize];
            let mut checksum = 0;
            for chunk in 0..image.count() {
                for _ in 0..round {
                    application.step();
                }
                let range = image.range(chunk);
                let read = &mut pages[range.start as usize..range.end as usize];
                live.read(read, range.start).expect("pages");
                checksum =
                    image.pages_of(chunk, read).fold(checksum, |all, (number, page)| all ^ page_hash(number, page));
            }
            image.consistent_lsn = live.consistent_lsn(checksum).expect("an intact file");
            application.mirror.send_all(&engine);
            let expected = application.mirror.restore().1;
            let stream = application.mirror.bytes();
            assert!(restore(stream, live.at.lsn, &image, &pages) == Ok(expected.clone()), "seed {seed}, round {round}");
            if image.consistent_lsn == live.at.lsn {
                exact += 1;
                continue;
            }
            mixed += 1;
            // A wrong byte is either overwritten by the replay or found by it.
            let middle = pages.len() / 2;
            pages[middle] ^= 1;
            assert!(restore(stream, live.at.lsn, &image, &pages).ok().is_none_or(|restored| restored == expected));
        }
    }
    assert!(exact >= 8 && mixed >= 8, "{exact} exact, {mixed} mixed");
}

#[test]
fn branch_ends_exactly_at_any_commit() {
    let mut cut_batches = 0;
    for seed in 0..4 {
        let mut application = Application::new(seed);
        for _ in 0..80 {
            application.step();
        }
        application.mirror.send_some(&application.engine);
        let stream = application.mirror.bytes();
        let read = |at: Offset, length: u64| {
            let rest = &stream[at.0 as usize..];
            Ok(Bytes::copy_from_slice(&rest[..rest.len().min(length as usize).min(9_999)]))
        };
        let stored = Stored { retained: Offset(0), next: Offset(stream.len() as u64), manifest: None, read: &read };
        let last = boundary(stream, Until::END).lsn;
        assert_eq!(stored.branch_start(Until::END).expect("a branch").last.0, last);
        for commit in 1..=last {
            let start = stored.branch_start(Until::commit(commit)).expect("a branch");
            let branch = [&stream[..start.offset.0 as usize], &start.body].concat();
            let end = boundary(&branch, Until::END);
            assert_eq!((end.lsn, end.offset.0, end.skip), (commit, branch.len() as u64, 0), "seed {seed}");
            cut_batches += u32::from(!start.body.is_empty());
        }
        let beyond = stored.branch_start(Until::commit(last + 1)).expect_err("no such commit");
        assert_eq!(beyond.kind(), std::io::ErrorKind::NotFound);
    }
    assert!(cut_batches > 10, "{cut_batches}");
}
