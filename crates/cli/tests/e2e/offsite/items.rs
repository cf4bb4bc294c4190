//! Restores of one database or stream: through damage, to a time, and in little space.

use super::recovery::files;
use super::{Bucket, append_and_wait};
use crate::fixture::{ProcessOutput, Server, WAIT_TIMEOUT, folder, highwater, highwater_with, text, wait_for};
use crate::pds::base;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::backup::{Directory, Item, Reader, RestoreOptions, restore_from};
use highwater_node::offsite::Backup;
use highwater_sqlite::db;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub(super) fn random_bytes(seed: u64, count: usize) -> Vec<u8> {
    let mut random = SplitMix::new(seed);
    (0..count.div_ceil(8)).flat_map(|_| random.next_u64().to_le_bytes()).take(count).collect()
}

/// A database whose row `n` is 200 kB that do not compress, in a commit of its own.
struct Shop {
    url: String,
    file: PathBuf,
    rows: u64,
}

impl Shop {
    fn new(folder: &Path, server: &Server) -> Self {
        Self { url: server.url("apps/shop"), file: folder.join("shop.db"), rows: 0 }
    }

    fn add_row(&mut self) {
        db::synced(&self.add_local_row(), WAIT_TIMEOUT).expect("the server takes it");
    }

    fn add_local_row(&mut self) -> rusqlite::Connection {
        self.rows += 1;
        let database = db::open(&self.url, &self.file, &db::Options::default()).expect("it opens");
        database.execute_batch("CREATE TABLE IF NOT EXISTS orders (note)").expect("it is writable");
        database.execute("INSERT INTO orders VALUES (?)", [random_bytes(self.rows, 200_000)]).expect("it is writable");
        database
    }
}

/// Checks the rows of a copy of a [`Shop`], and counts them.
fn rows_in(file: &Path) -> u64 {
    let database = rusqlite::Connection::open(file).expect("it opens");
    let mut query = database.prepare("SELECT note FROM orders ORDER BY rowid").expect("it has the table");
    let rows = Vec::from_iter(query.query_map([], |row| row.get::<_, Vec<u8>>(0)).expect("rows").map(Result::unwrap));
    assert!((1..).zip(&rows).all(|(seed, row)| *row == random_bytes(seed, 200_000)));
    rows.len() as u64
}

/// Flips a bit in the middle of the first place where a backup has a part of a row.
fn damage_row(backup: &Path, row: u64) {
    let note = random_bytes(row, 200_000);
    for (_, path) in files(backup).into_iter().rev() {
        let mut bytes = fs::read(&path).expect("readable");
        let find = |at: usize| bytes.windows(16).position(|window| window == &note[at..at + 16]);
        if let Some(at) = find(100_000).or_else(|| find(100_100)) {
            bytes[at] ^= 1;
            return fs::write(path, bytes).expect("writable");
        }
    }
    panic!("the backup lacks row {row}");
}

#[test]
fn damage_costs_a_database_only_the_commits_that_no_snapshot_has() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let mut shop = Shop::new(folder.path(), &server);
    for _ in 0..3 {
        shop.add_row();
    }
    let [plain, with_snapshot] = ["plain", "with-snapshot"].map(|name| folder.path().join(name));
    highwater(["backup", &base(&server), text(&plain)]).ok();
    highwater(["db", "snapshot", text(&shop.file)]).ok();
    shop.add_row();
    highwater(["backup", &base(&server), text(&with_snapshot)]).ok();
    server.kill();
    let restore = |backup: &Path, flags: &[&str]| {
        let file = backup.with_extension("db");
        highwater([&["restore", text(backup), "--database", "apps/shop", "--to", text(&file)], flags].concat())
    };

    damage_row(&plain, 3);
    restore(&plain, &[]).fails(4, &["after commit", "--except-damaged"]);
    restore(&plain, &["--except-damaged"]).fails(6, &["later commits are not restored"]);
    assert_eq!(rows_in(&plain.with_extension("db")), 2);

    // The stream's first block, which says that it is a database.
    let (_, data_file) = files(&with_snapshot).pop().unwrap();
    let mut bytes = fs::read(&data_file).unwrap();
    bytes[5_000] ^= 1;
    fs::write(data_file, bytes).unwrap();
    restore(&with_snapshot, &[]).ok();
    assert_eq!(rows_in(&with_snapshot.with_extension("db")), 4);
    fs::remove_dir_all(&server.data).unwrap();
    highwater(["restore", text(&with_snapshot), "--data", text(&server.data), "--except-damaged"])
        .fails(6, &["offsets 0 to"]);
    server.restart();
    let served = folder.path().join("served.db");
    highwater(["db", "restore", "--detached", &server.url("apps/shop"), text(&served)]).ok();
    assert_eq!(rows_in(&served), 4);
}

#[test]
fn a_database_is_restored_to_a_time_between_two_points() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let mut shop = Shop::new(folder.path(), &server);
    let mut times = Vec::new();
    for row in 1..=4 {
        shop.add_row();
        times.push(now());
        // A shutdown writes a point.
        if row == 3 {
            server.terminate();
            let points = || bucket.run(&["backup", "list"], &[]).json()["points"].as_array().map(Vec::len);
            let before = points();
            server.restart();
            // So does a start, and that one must be earlier than the last row.
            wait_for("a point", || (points() > before).then_some(()));
        }
    }
    highwater(["db", "delete", &server.url("apps/shop"), "--yes"]).ok();
    server.terminate();
    for (time, rows) in times.iter().zip([1, 2, 3, 3]) {
        let file = folder.path().join(time);
        let restored = bucket.run(&["restore"], &["--database", "apps/shop", "--at", time, "--to", text(&file)]);
        if *time == times[3] {
            // No point has the last row, because the database was deleted first.
            restored.fails(6, &["lacks any later commits", "reaches --at"]);
        } else {
            restored.ok();
        }
        assert_eq!(rows_in(&file), rows);
    }
}

fn now() -> String {
    // Commits have times in milliseconds.
    std::thread::sleep(Duration::from_millis(2));
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_millis(2));
    time
}

#[test]
fn a_time_is_reached_through_commits_that_arrived_late_and_through_a_manual_point() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    let url = base(&server);
    let mut shop = Shop::new(folder.path(), &server);
    let rows_at = |time: &str| {
        let file = folder.path().join(now());
        bucket.run(&["restore"], &["--database", "apps/shop", "--at", time, "--to", text(&file)]).ok();
        rows_in(&file)
    };
    shop.add_row();
    server.terminate();
    drop(shop.add_local_row());
    let during_outage = now();
    drop(shop.add_local_row());
    // The application cannot reach it on another port, so these points lack the commits.
    let port = std::mem::replace(&mut server.port, crate::fixture::free_port());
    server.restart();
    append_and_wait(&base(&server), "before the commits arrive");
    server.terminate();
    server.port = port;
    server.restart();
    shop.add_row();
    server.terminate();
    assert_eq!(rows_at(&during_outage), 2);

    let options = std::mem::take(&mut server.options);
    server.restart();
    shop.add_row();
    let without_uploads = now();
    shop.add_row();
    bucket.run(&["backup", &url], &[]).ok();
    assert_eq!(rows_at(&without_uploads), 5);

    // The newest point has another database at the path, with older commits of its own.
    server.terminate();
    server.options = options;
    server.restart();
    let mut other = Shop { url: server.url("apps/other"), file: folder.path().join("other.db"), rows: 0 };
    other.add_row();
    let before_replacement = now();
    append_and_wait(&url, "idle");
    highwater(["db", "delete", &shop.url, "--yes"]).ok();
    highwater(["db", "branch", &other.url, &shop.url]).ok();
    server.terminate();
    assert_eq!(rows_at(&before_replacement), 6);
}

/// Thinning keeps the last point of each run, and the first part of a point's ID names its run.
#[test]
fn the_last_point_with_a_deleted_database_ends_a_run() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    let url = base(&server);
    Shop::new(folder.path(), &server).add_row();
    highwater(["db", "branch", &server.url("apps/shop"), &server.url("apps/branch")]).ok();
    let runs = || {
        append_and_wait(&url, "next");
        let listed = bucket.run(&["backup", "list"], &[]).json();
        let ids = listed["points"].as_array().unwrap().iter().map(|point| point["id"].as_str().unwrap());
        let ids = Vec::from_iter(ids);
        let runs = ids.chunk_by(|one, next| one.split('-').next() == next.split('-').next());
        Vec::from_iter(runs.map(|run| run[run.len() - 1].to_owned()))
    };
    // The first keeps its record for its branch, and the second leaves none.
    for path in ["apps/shop", "apps/branch"] {
        let before = runs().len();
        highwater(["stream", "delete", &server.url("notes/one"), "--yes"]).ok();
        assert_eq!(runs().len(), before);
        highwater(["db", "delete", &server.url(path), "--yes"]).ok();
        let last_points = runs();
        assert_eq!(last_points.len(), before + 1);
        let file = folder.path().join(&last_points[before - 1]);
        bucket.run(&["restore"], &["--database", path, "--point", &last_points[before - 1], "--to", text(&file)]).ok();
        assert_eq!(rows_in(&file), 1);
        // The next uploader knows the databases from the bucket alone.
        server.terminate();
        server.restart();
    }
}

#[test]
fn a_restored_fork_equals_its_original_and_needs_no_space_for_its_neighbors() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::new(folder.path());
    server.options = [&bucket.flags("100ms")[..], &["--groups", "1"]].concat().into_iter().map(str::to_owned).collect();
    server.restart();
    let url = base(&server);
    let run = |words: &[&str]| highwater([words, &["--url", &url]].concat());
    let append = |path, bytes: &[u8]| highwater_with(["stream", "append", path, "--url", &url], bytes).ok();
    run(&["stream", "create", "logs/large"]).ok();
    run(&["stream", "create", "logs/small", "--content-type", "image/png"]).ok();
    for (seed, path) in [(1, "logs/small"), (2, "logs/fork")] {
        append("logs/large", &random_bytes(seed, 6 << 20));
        append(path, &random_bytes(seed, 70_000));
        append_and_wait(&url, "next");
        if path == "logs/small" {
            run(&["stream", "fork", "logs/small", "logs/fork"]).ok();
            run(&["stream", "delete", "logs/small", "--yes"]).ok();
        }
    }
    run(&["stream", "retention", "logs/fork", "--max-bytes", "1000000"]).ok();
    run(&["stream", "close", "logs/fork"]).ok();
    append_and_wait(&url, "last");
    let directory = folder.path().join("backup");
    highwater(["backup", &url, text(&directory)]).ok();

    let describe = |path| {
        let head = run(&["stream", "head", path, "--json"]).json();
        let fields = ["content_type", "closed", "next_offset"].map(|name| head.get(name).expect(name).clone());
        (fields, run(&["stream", "retention", path, "--json"]).json(), run(&["stream", "read", path]).stdout)
    };
    for (backup, into) in [(&bucket.folder, "back/one"), (&directory, "back/two")] {
        run(&[
            "restore",
            text(backup),
            "--offsite-key-file",
            text(&bucket.key),
            "--stream",
            "logs/fork",
            "--into",
            into,
        ])
        .ok();
        assert!(describe(into) == describe("logs/fork"));
    }

    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let opened = highwater_server::bucket::open(&bucket.url, Some(&bucket.key)).unwrap();
    let newest = Backup::open(&opened, opened.points().unwrap().pop().unwrap()).unwrap();
    let readers: [&dyn Reader; 2] = [&newest, &Directory::open(&disk, &directory).unwrap()];
    for (index, reader) in readers.into_iter().enumerate() {
        let data = folder.path().join(format!("item-{index}"));
        let options = RestoreOptions { only: Some(Item::Stream("logs/fork".to_owned())), ..RestoreOptions::default() };
        let outcome = restore_from(reader, &disk, &data, &options, &mut SystemRandom, &mut |_, _| {}).unwrap();
        // The fork, and the deleted source that keeps its first bytes.
        assert_eq!((outcome.findings.streams, outcome.findings.faults), (2, Vec::new()));
        let used_bytes: u64 = files(&data).iter().map(|(_, path)| path.metadata().unwrap().blocks() * 512).sum();
        assert!(used_bytes < 3 << 20, "{used_bytes}");
    }
}

#[test]
fn a_restored_stream_has_the_snapshot_that_stands_for_its_dropped_bytes() {
    let folder = folder();
    let server = Server::start(folder.path());
    let put = |path, content_type, body: &[u8]| {
        ureq::put(server.url(path)).content_type(content_type).send(body).expect(path);
    };
    let state = random_bytes(1, 5 << 20);
    put("logs/state", "text/plain", b"dropped, kept, later");
    put("logs/state/snapshot/15", "image/png", &state);
    put("logs/state/retention/9", "text/plain", b"");
    let backup = folder.path().join("backup");
    highwater(["backup", &base(&server), text(&backup)]).ok();
    let restore = ["restore", text(&backup), "--stream", "logs/state", "--into", "logs/back", "--url", &base(&server)];
    let run_as = |key: &str| {
        let mut command = crate::fixture::program(env!("CARGO_BIN_EXE_highwater"));
        ProcessOutput::of(command.args(restore).env("HIGHWATER_TOKEN", key), b"")
    };
    let new_key = |admin: &str, scopes: &str| {
        let mut command = crate::fixture::program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["key", "create", "--scopes", scopes, "--url", &base(&server), "--json"]);
        let created =
            ProcessOutput::of(command.envs((!admin.is_empty()).then_some(("HIGHWATER_TOKEN", admin))), b"").json();
        created["key"].as_str().expect("a key").to_owned()
    };
    let admin = new_key("", "admin");
    run_as(&new_key(&admin, "create,append,read")).fails(6, &["the snapshot is not restored", "repeat the command"]);
    let restored = run_as(&admin);
    assert!(restored.status == 0 && !restored.stderr.contains("not restored"), "{}", restored.stderr);
    let get = |path| ureq::get(server.url(path)).header("authorization", format!("Bearer {admin}")).call().unwrap();
    assert_eq!(get("logs/back").body_mut().read_to_string().unwrap(), "kept, later");
    let mut snapshot = get("logs/back/snapshot/6");
    assert_eq!(snapshot.headers()["content-type"], "image/png");
    assert!(snapshot.body_mut().read_to_vec().unwrap() == state);
}

#[test]
fn neither_its_size_limit_nor_a_past_expiry_drops_what_a_stream_restores() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = base(&server);
    let run = |words: &[&str]| highwater([words, &["--url", &url]].concat());
    run(&["stream", "create", "logs/limited"]).ok();
    run(&["stream", "retention", "logs/limited", "--max-bytes", "1000"]).ok();
    // The policy drops appends whole, so it keeps all of this one.
    let data = random_bytes(1, 50_000);
    ureq::post(server.url("logs/limited")).content_type("application/octet-stream").send(&data).unwrap();
    // A slow machine may need several attempts to take a backup before the expiry.
    let (backup, expires_at) = (0..)
        .find_map(|attempt| {
            let expires_at = SystemTime::now() + Duration::from_secs(2 << attempt);
            let time = humantime::format_rfc3339_millis(expires_at).to_string();
            let backup = folder.path().join(format!("backup-{attempt}"));
            let created = ureq::put(server.url("logs/brief")).header("stream-expires-at", time).send(&data);
            highwater(["backup", &url, text(&backup)]).ok();
            (created.is_ok() && SystemTime::now() < expires_at).then_some((backup, expires_at))
        })
        .unwrap();
    wait_for("the expiry", || (SystemTime::now() > expires_at).then_some(()));
    for (path, omitted) in [("logs/limited", "max_bytes"), ("logs/brief", "expiry")] {
        let into = format!("{path}-back");
        let restored = run(&["restore", text(&backup), "--stream", path, "--into", &into, "--json"]).json();
        assert_eq!(restored["not_restored"], serde_json::json!([omitted]));
        assert!(run(&["stream", "read", &into]).stdout == data, "{path}");
    }
}
