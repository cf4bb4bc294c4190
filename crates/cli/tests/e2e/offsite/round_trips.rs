//! A restored stream or database equals its original, over seeded histories that fork, trim and compact them.

use super::items::random_bytes;
use super::{Bucket, append_and_wait};
use crate::fixture::{Server, WAIT_TIMEOUT, folder, highwater, text, wait_for};
use crate::pds::base;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_sqlite::db;
use rusqlite::types::Value as SqlValue;
use rusqlite::{Connection, params};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

const JSON: &str = "application/json";

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("HIGHWATER_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"))
}

/// A server with one group, so that all objects share their files, and with a bucket that follows it closely.
struct Site {
    server: Server,
    bucket: Bucket,
    folder: tempfile::TempDir,
}

impl Site {
    fn start() -> Self {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut server = Server::new(folder.path());
        server.options = bucket.flags("100ms").into_iter().chain(["--groups", "1"]).map(str::to_owned).collect();
        server.restart();
        Self { server, bucket, folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn put(&self, path: &str, content_type: &str, body: &[u8]) {
        ureq::put(self.server.url(path)).content_type(content_type).send(body).expect(path);
    }

    fn wait_for_point(&self) {
        append_and_wait(&base(&self.server), "next");
    }

    /// Leaves a data file mostly dead, and waits until the server has moved the rest of it.
    fn compact(&self) {
        self.put("ballast", "text/plain", &vec![b'x'; 8 << 20]);
        self.wait_for_point();
        ureq::delete(self.server.url("ballast")).call().expect("it exists");
        wait_for("a compaction", || {
            self.wait_for_point();
            let metrics = crate::cluster::get(&format!("{}/metrics", base(&self.server)));
            metrics
                .lines()
                .any(|line| line.starts_with("highwater_compacted_bytes") && !line.ends_with(" 0"))
                .then_some(())
        });
    }

    /// The newest restore point's bucket, and a backup directory.
    fn backups(&self) -> [PathBuf; 2] {
        self.wait_for_point();
        highwater(["backup", &base(&self.server), text(&self.path("backup"))]).ok();
        [self.bucket.folder.clone(), self.path("backup")]
    }

    fn restore(&self, backup: &Path, flags: &[&str]) {
        let key = text(&self.bucket.key);
        let url = base(&self.server);
        let restored =
            highwater([&["restore", text(backup), "--offsite-key-file", key, "--url", &url], flags].concat());
        assert!(restored.status == 0 && !restored.stderr.contains("not restored"), "{flags:?}: {}", restored.stderr);
    }

    /// Replaces the server with a restore of all of a backup.
    fn replace(&mut self, backup: &Path) {
        self.server.kill();
        fs::remove_dir_all(&self.server.data).expect("removed");
        self.restore(backup, &["--data", text(&self.server.data)]);
        self.server.options.clear();
        self.server.restart();
    }
}

/// What the test has written to a stream.
#[derive(Clone)]
struct Written {
    path: String,
    content_type: &'static str,
    /// From offset 0. JSON messages are stored with a comma after each.
    bytes: Vec<u8>,
    /// The offsets between appends, from the retained one on.
    boundaries: Vec<usize>,
    snapshot_offset: Option<usize>,
}

impl Written {
    fn create(site: &Site, path: &str, content_type: &'static str, flags: &[&str]) -> Self {
        highwater([&["stream", "create", &site.server.url(path), "--content-type", content_type], flags].concat()).ok();
        Self { path: path.to_owned(), content_type, bytes: Vec::new(), boundaries: vec![0], snapshot_offset: None }
    }

    fn append(&mut self, site: &Site, random: &mut SplitMix) {
        let length = 1 + random.below([3, 300, 300, 150_000][self.boundaries.len() % 4]) as usize;
        let mut body = random_bytes(random.next_u64(), length);
        if self.content_type == JSON {
            body = json!({ "text": String::from_utf8_lossy(&body[..length.div_ceil(3)]), "list": [[], null] })
                .to_string()
                .into();
        }
        ureq::post(site.server.url(&self.path)).content_type(self.content_type).send(&body).expect("it is open");
        self.bytes.extend(body);
        self.bytes.extend((self.content_type == JSON).then_some(b','));
        self.boundaries.push(self.bytes.len());
    }

    fn fork(&self, site: &Site, path: String, random: &mut SplitMix) -> Self {
        let boundaries = self.boundaries[..=random.below(self.boundaries.len() as u64) as usize].to_vec();
        let offset = boundaries[boundaries.len() - 1];
        let source = site.server.url(&self.path);
        highwater(["stream", "fork", &source, &site.server.url(&path), "--offset", &offset.to_string()]).ok();
        Self { path, bytes: self.bytes[..offset].to_vec(), boundaries, snapshot_offset: None, ..*self }
    }

    /// Publishes a snapshot of everything, and drops some of what that stands for.
    fn trim(&mut self, site: &Site, random: &mut SplitMix) {
        self.append(site, random);
        let snapshot = random_bytes(random.next_u64(), random.below(100_000) as usize);
        site.put(&format!("{}/snapshot/{}", self.path, self.bytes.len()), "image/png", &snapshot);
        self.snapshot_offset = Some(self.bytes.len());
        self.boundaries.drain(..random.below(self.boundaries.len() as u64) as usize);
        site.put(&format!("{}/retention/{}", self.path, self.boundaries[0]), "text/plain", b"");
    }

    /// Checks the data of a stream that has dropped `dropped` bytes from its offsets, and returns its other fields.
    fn check(&self, site: &Site, path: &str, dropped: usize) -> (Value, Value, Option<(String, Vec<u8>)>) {
        let url = site.server.url(path);
        let retained = self.boundaries[0];
        let mut head = highwater(["stream", "head", &url, "--json"]).json();
        let offsets = ["retained_offset", "next_offset"].map(|name| head[name].take());
        assert_eq!(offsets, [retained - dropped, self.bytes.len() - dropped], "{path}");
        let mut read = highwater(["stream", "read", &url, "--offset", &(retained - dropped).to_string()]).stdout;
        for byte in read.iter_mut().filter(|byte| self.content_type == JSON && **byte == b'\n') {
            *byte = b',';
        }
        assert!(read == self.bytes[retained..], "{path} has other data");
        let snapshot = self.snapshot_offset.map(|offset| {
            let mut response = ureq::get(format!("{url}/snapshot/{}", offset - dropped)).call().expect(path);
            let content_type = response.headers()["content-type"].to_str().expect("text").to_owned();
            (content_type, response.body_mut().read_to_vec().expect("a body"))
        });
        let settings =
            ["closed", "content_type", "ttl_s", "expires_at"].map(|name| head.get(name).expect(name).clone());
        let policy = highwater(["stream", "retention", &url, "--json"]).json();
        let limits = ["max_age_s", "max_bytes"].map(|name| policy.get(name).expect(name).clone());
        (json!(settings), json!(limits), snapshot)
    }
}

fn write_streams(site: &Site, random: &mut SplitMix) -> Vec<Written> {
    let mut streams = vec![
        Written::create(site, "s/bytes", "application/x-untidy", &["--ttl", "86400"]),
        Written::create(site, "s/messages", JSON, &["--expires-at", "2100-01-31T18:30:00Z"]),
    ];
    for round in 0..4 {
        for _ in 0..14 {
            let index = random.below(streams.len() as u64) as usize;
            streams[index].append(site, random);
        }
        site.wait_for_point();
        let [forked, trimmed] = [(); 2].map(|()| random.below(streams.len() as u64) as usize);
        streams.push(streams[forked].fork(site, format!("s/fork-{round}"), random));
        streams[trimmed].trim(site, random);
        if round == 1 {
            // Its fork still reads from it.
            ureq::delete(site.server.url(&streams.remove(forked).path)).call().expect("it exists");
        } else if round == 2 {
            site.compact();
        }
    }
    for (index, stream) in streams.iter().enumerate() {
        let url = site.server.url(&stream.path);
        if index % 2 == 0 {
            highwater(["stream", "retention", &url, "--max-age", "7d", "--max-bytes", "90000000"]).ok();
        }
        if index % 3 == 0 {
            highwater(["stream", "close", &url]).ok();
        }
    }
    streams
}

#[test]
fn a_restored_stream_equals_its_original() {
    for seed in seeds() {
        let mut site = Site::start();
        let streams = write_streams(&site, &mut SplitMix::new(seed));
        let backups = site.backups();
        let originals = Vec::from_iter(streams.iter().map(|stream| stream.check(&site, &stream.path, 0)));
        for (index, (stream, original)) in streams.iter().zip(&originals).enumerate() {
            let into = format!("back/{index}");
            site.restore(&backups[index % 2], &["--stream", &stream.path, "--into", &into]);
            assert!(stream.check(&site, &into, stream.boundaries[0]) == *original, "seed {seed}: {}", stream.path);
        }
        site.replace(&backups[seed as usize % 2]);
        for (stream, original) in streams.iter().zip(&originals) {
            assert!(stream.check(&site, &stream.path, 0) == *original, "seed {seed}: {}", stream.path);
        }
    }
}

/// The schema, the header's fields and every row with its row ID.
fn dump(database: &Connection) -> Vec<Vec<SqlValue>> {
    let pragmas = ["integrity_check", "user_version", "application_id", "page_size", "page_count", "freelist_count"];
    let tables = ["sqlite_schema", "sqlite_sequence", "things"].map(|table| format!("SELECT rowid, * FROM {table}"));
    let queries = pragmas.map(|name| format!("PRAGMA {name}")).into_iter().chain(tables);
    let mut rows = Vec::new();
    for query in queries.chain(["SELECT * FROM tags".to_owned()]) {
        let mut statement = database.prepare(&query).expect(&query);
        let columns = statement.column_count();
        let found = statement.query_map([], |row| (0..columns).map(|column| row.get(column)).collect());
        rows.extend(found.expect(&query).map(Result::unwrap));
    }
    rows
}

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS things (id INTEGER PRIMARY KEY AUTOINCREMENT, value, size AS (length(value)));
    CREATE TABLE IF NOT EXISTS tags (name TEXT COLLATE NOCASE PRIMARY KEY, thing) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS by_size ON things (size) WHERE size > 9;
    CREATE TRIGGER IF NOT EXISTS tag AFTER INSERT ON things BEGIN INSERT INTO tags VALUES ('É' || new.id, new.id); END;
    PRAGMA application_id = 7";

/// Commits a few random changes, and returns the result.
fn change(url: &str, file: &Path, random: &mut SplitMix) -> Vec<Vec<SqlValue>> {
    let database = db::open(url, file, &db::Options::default()).expect("it opens");
    database.execute_batch(SCHEMA).expect("it is writable");
    for _ in 0..12 {
        let number = random.next_u64();
        let value = match random.below(6) {
            0 => SqlValue::Null,
            1 => SqlValue::Integer(number as i64),
            2 => SqlValue::Real(number as f64 / 7.0),
            3 => SqlValue::Text(format!("\0é'{number}").repeat(random.below(900) as usize)),
            _ => SqlValue::Blob(random_bytes(number, random.below(120_000) as usize)),
        };
        let changed = match random.below(9) {
            0 => database.execute("DELETE FROM things WHERE id % 3 = ?", [random.below(3) as i64]),
            1 => {
                database.execute("UPDATE things SET value = ? WHERE id % 5 = ?", params![value, random.below(5) as i64])
            }
            2 => database.execute("VACUUM", []),
            3 => database.execute(&format!("PRAGMA user_version = {}", number as i32), []),
            _ => database.execute("INSERT INTO things (value) VALUES (?)", [value]),
        };
        changed.expect("it is writable");
    }
    db::synced(&database, WAIT_TIMEOUT).expect("the server takes it");
    dump(&database)
}

fn dump_file(file: &Path) -> Vec<Vec<SqlValue>> {
    dump(&Connection::open(file).expect("it opens"))
}

#[test]
#[first_tier(RestoresAreComplete)]
fn a_restored_database_equals_its_original() {
    for seed in seeds() {
        let random = &mut SplitMix::new(seed);
        let mut site = Site::start();
        let [live, branch] = ["d/live", "d/branch"].map(|path| site.server.url(path));
        let [live_file, branch_file] = ["live.db", "branch.db"].map(|name| site.path(name));
        change(&live, &live_file, random);
        highwater(["db", "snapshot", text(&live_file)]).ok();
        let at_branch = change(&live, &live_file, random);
        site.wait_for_point();
        highwater(["db", "branch", &live, &branch]).ok();
        highwater(["db", "branch", &live, &site.server.url("d/unchanged")]).ok();
        highwater(["db", "restore", &branch, text(&branch_file)]).ok();
        change(&live, &live_file, random);
        // The source now keeps its early history only for its branches.
        highwater(["db", "retention", text(&live_file), "0"]).ok();
        highwater(["db", "snapshot", text(&live_file)]).ok();
        // The writer stays attached to this process, and would trim the next commits at some time during the comparison.
        highwater(["db", "retention", text(&live_file), "1h"]).ok();
        site.compact();
        let originals = [
            ("d/live", change(&live, &live_file, random)),
            ("d/branch", change(&branch, &branch_file, random)),
            ("d/unchanged", at_branch),
        ];
        let backups = site.backups();
        let served = |site: &Site, path: &str, name: &str| {
            highwater(["db", "restore", "--detached", &site.server.url(path), text(&site.path(name))]).ok();
            site.path(name)
        };
        let mut files = Vec::new();
        for (index, (path, original)) in originals.iter().enumerate() {
            let (file, into) = (site.path(&format!("to-{index}")), format!("back/{index}"));
            site.restore(&backups[index % 2], &["--database", path, "--to", text(&file)]);
            site.restore(&backups[(index + 1) % 2], &["--database", path, "--into", &into]);
            files.push(fs::read(served(&site, path, &format!("original-{index}"))).unwrap());
            assert!(fs::read(&file).unwrap() == files[index], "seed {seed}: {path}");
            assert!(dump_file(&file) == *original, "seed {seed}: {path}");
            assert!(dump_file(&served(&site, &into, &format!("into-{index}"))) == *original, "seed {seed}: {path}");
        }
        let listed = highwater(["db", "list", "--url", &base(&site.server), "--json"]).json();
        let window = |path: &str| {
            listed["databases"].as_array().unwrap().iter().find(|found| found["path"] == path).unwrap()["retention_ms"]
                .clone()
        };
        assert_eq!([window("d/live"), window("back/0")], [3_600_000; 2]);
        let history = |site: &Site| {
            originals.each_ref().map(|(path, _)| highwater(["db", "history", &site.server.url(path), "--json"]).ok())
        };
        let histories = history(&site);
        site.replace(&backups[seed as usize % 2]);
        assert_eq!(history(&site), histories);
        for (index, (path, _)) in originals.iter().enumerate() {
            let file = served(&site, path, &format!("whole-{index}"));
            assert!(fs::read(file).unwrap() == files[index], "seed {seed}: {path}");
        }
    }
}

#[test]
fn forks_without_a_policy_keep_only_what_they_inherit() {
    let site = Site::start();
    let mut source = Written::create(&site, "s/source", "text/plain", &[]);
    let random = &mut SplitMix::new(1);
    let mut forks = Vec::new();
    for number in 0..3 {
        source.append(&site, random);
        let path = format!("s/fork-{number}");
        highwater(["stream", "fork", &site.server.url(&source.path), &site.server.url(&path)]).ok();
        forks.push(Written { path, ..source.clone() });
        let dropped = vec![b'x'; 6 << 20];
        ureq::post(site.server.url(&source.path)).content_type("text/plain").send(&dropped).unwrap();
        source.bytes.extend(dropped);
        source.boundaries = vec![source.bytes.len()];
        if number < 2 {
            site.put(&format!("s/source/snapshot/{}", source.bytes.len()), "text/plain", b"state");
            site.put(&format!("s/source/retention/{}", source.bytes.len()), "text/plain", b"");
        }
    }
    ureq::delete(site.server.url(&source.path)).call().unwrap();
    let backup = site.path("backup");
    wait_for("a small backup", || {
        drop(fs::remove_dir_all(&backup));
        let taken = highwater(["backup", &base(&site.server), text(&backup), "--json"]).json();
        (taken["bytes"].as_u64()? < 2 << 20).then_some(())
    });
    for fork in &forks {
        fork.check(&site, &fork.path, 0);
    }
}
