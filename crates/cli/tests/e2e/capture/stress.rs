//! Kills and pauses capture and its writers, and then checks every commit of the stream.
//!
//! The seed decides the operations and the faults, but not their timing. `HIGHWATER_STRESS_SEED` sets it, and
//! `HIGHWATER_STRESS_SECONDS` the length. `xtask` runs this on each pinned SQLite too.

use super::site::{Running, Site};
use crate::fixture::{free_port, highwater, program, script, signal, text};
use crate::session::PYTHON;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_sqlite::batch::{Sink, StreamReader};
use highwater_sqlite::record::{Decoder, Event};
use rusqlite::Connection;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The digest leaves out a row whose padding does not match its value.
const SCHEMA: &str = "
    CREATE TABLE rows (id INTEGER PRIMARY KEY, value, padding);
    CREATE INDEX by_value ON rows (value);
    CREATE TABLE chain (n INTEGER PRIMARY KEY, digest);
    CREATE VIEW current AS SELECT coalesce(sum((id + 1) * value), 0) AS digest FROM rows
        WHERE length(padding) = value % 3000 AND trim(padding, char(65 + value % 26)) = '';
    INSERT INTO chain VALUES (0, 0)";

const FAULTS_MIN: u32 = 40;
const RESETS_MIN: usize = 20;

pub fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_restore_point_is_a_committed_state() {
    check_restore_points(Form::File, "WAL");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_restore_point_in_rollback_mode_is_a_committed_state() {
    check_restore_points(Form::File, "DELETE");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_a_comparison_merges_commits() {
    check_restore_points(Form::Directory, "WAL");
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    File,
    /// A connection stays open and capture is not restarted, so its metrics count every comparison.
    Directory,
}

fn check_restore_points(form: Form, journal_mode: &str) {
    let seed = setting("HIGHWATER_STRESS_SEED", 1);
    let page_bytes = [512, 1_024, 4_096, 65_536][seed as usize % 4];
    let mut site = Site::empty();
    fs::create_dir(site.path("data")).expect("a folder");
    site.file = site.path("data/app.db");
    let url = if form == Form::File { site.url.clone() } else { format!("{}/app.db", site.url) };
    let pragmas = format!("PRAGMA page_size = {page_bytes}; PRAGMA auto_vacuum = {}", seed % 3);
    site.connect()
        .execute_batch(&format!("{pragmas}; PRAGMA journal_mode = {journal_mode}; {SCHEMA}"))
        .expect("a schema");
    let log = site.path(if journal_mode == "WAL" { "data/app.db-wal" } else { "data/app.db-journal" });
    let (comparisons, resets) = inject_faults(&site, form, &log, &mut SplitMix::new(seed));
    highwater(["db", "verify", text(&site.file), &url]).ok();

    let source = site.connect();
    let mut query = source.prepare("SELECT digest FROM chain ORDER BY n").expect("a query");
    let chain = query.query_map([], |row| row.get(0)).and_then(Iterator::collect).expect("the digests");
    let decoder = Decoder::new().expect("a decoder");
    let scratch = site.path("point.db");
    let mut points = Points { decoder, page_bytes, image: vec![], committed: vec![], scratch, chain, link: 0, gaps: 0 };
    let mut reader = StreamReader::new();
    reader.push(&highwater(["stream", "read", &url]).stdout, &mut points).expect("a valid stream");
    println!(
        "{} restore points, {} gaps, {comparisons:?} comparisons, at least {resets} resets",
        reader.lsn(),
        points.gaps
    );
    assert_eq!(points.link + 1, points.chain.len(), "the last commits are missing");
    assert!(comparisons.is_none_or(|count| points.gaps <= count), "capture merged commits without a miss");
}

/// Returns how many comparisons a capture that was not restarted has made, and how many headers of `log` were seen.
fn inject_faults(site: &Site, form: Form, log: &Path, random: &mut SplitMix) -> (Option<u32>, usize) {
    let writer = |seed: u64| {
        Running::spawn(program(PYTHON).arg(script("capture_writer.py")).arg(&site.file).arg(seed.to_string()))
    };
    let assert_undisturbed = |log: String| assert!(!log.contains("cannot") && !log.contains("kept in"), "{log}");
    let metrics = free_port();
    let lasting = site.connect();
    let mut capture = match form {
        Form::File => site.capture(&[]),
        Form::Directory => {
            lasting.execute_batch("PRAGMA journal_mode = WAL; SELECT * FROM chain").expect("a connection");
            Running::ready(&mut site.protect("data/", &[&format!("--metrics={metrics}")]))
        }
    };
    let mut writers = [(); 3].map(|()| writer(random.next_u64()));
    let mut salts = BTreeSet::new();
    let end = Instant::now() + Duration::from_secs(setting("HIGHWATER_STRESS_SECONDS", 0));
    for fault in 0.. {
        if fault >= FAULTS_MIN && salts.len() >= RESETS_MIN && Instant::now() >= end {
            break;
        }
        assert!(fault < 20 * FAULTS_MIN || salts.len() >= RESETS_MIN, "the -wal is hardly ever reset");
        let pause = Duration::from_millis(random.below(120));
        let chosen = &mut writers[random.below(3) as usize];
        chosen.assert_running();
        capture.assert_running();
        match random.below(8) {
            0 if form == Form::File => {
                assert_undisturbed(capture.log());
                drop(capture);
                thread::sleep(pause);
                // Not waited for, so that the next fault can hit its start.
                capture = Running::spawn(&mut site.command(&site.file, &[]));
            }
            1 | 2 => *chosen = writer(random.next_u64()),
            kind => {
                let paused = if kind < 6 { &capture.process } else { &chosen.process };
                signal(paused, Signal::STOP);
                thread::sleep(pause / 2);
                signal(paused, Signal::CONT);
            }
        }
        thread::sleep(pause);
        let mut header = [0; 24];
        if fs::File::open(log).and_then(|mut wal| wal.read_exact(&mut header)).is_ok() {
            salts.insert(header);
        }
    }
    capture.wait_for("highwater: capturing");
    drop(writers);
    let mut comparisons = None;
    if form == Form::Directory {
        highwater(["db", "push", text(&site.file)]).ok();
        comparisons = Some(super::protect::metric(metrics, "full_comparisons_total") as u32);
    }
    assert_undisturbed(capture.stop());
    drop(lasting);
    assert!(!site.path("data/app.db-wal").exists());
    (comparisons, salts.len())
}

/// Rebuilds the database commit by commit.
struct Points {
    decoder: Decoder,
    page_bytes: usize,
    image: Vec<u8>,
    committed: Vec<u8>,
    scratch: PathBuf,
    /// The digest after each transaction that the writers committed.
    chain: Vec<i64>,
    link: usize,
    /// Commits that hold several transactions.
    gaps: u32,
}

impl Sink for Points {
    fn record_bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let range = |number: u32| -> Range<usize> {
            (number as usize - 1) * self.page_bytes..number as usize * self.page_bytes
        };
        loop {
            let mut previous = |number, page: &mut [u8]| {
                page.copy_from_slice(&self.image[range(number)]);
                Ok(())
            };
            match self.decoder.next_onto(&mut bytes, &mut previous)? {
                Some(Event::Begin(header)) => self.image.resize(range(header.pages_after).end, 0),
                Some(Event::Pages { numbers, images }) => {
                    for (number, page) in numbers.iter().zip(images.chunks(self.page_bytes)) {
                        self.image[range(*number)].copy_from_slice(page);
                    }
                }
                Some(Event::Commit { .. }) => self.committed.clone_from(&self.image),
                None => return Ok(()),
            }
        }
    }

    fn void(&mut self) {
        self.decoder.reset();
        self.image.clone_from(&self.committed);
    }

    fn committed(&mut self, lsn: u64) -> io::Result<()> {
        fs::write(&self.scratch, &self.committed)?;
        let point = Connection::open(format!("file:{}?immutable=1", self.scratch.display())).expect("it opens");
        let query = "SELECT (SELECT max(n) FROM chain), digest, (SELECT * FROM pragma_integrity_check) FROM current";
        let (link, digest, integrity): (usize, i64, String) =
            point.query_row(query, [], |row| row.try_into()).expect("a readable database");
        assert_eq!((integrity.as_str(), Some(&digest)), ("ok", self.chain.get(link)), "commit {lsn}");
        assert!(link >= self.link, "commit {lsn} goes back");
        self.gaps += u32::from(link > self.link + 1);
        self.link = link;
        fs::remove_file(&self.scratch)
    }
}
