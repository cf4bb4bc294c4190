//! Random histories of what can happen between two starts.
//!
//! `HIGHWATER_STRESS_SEED` sets the seed, and `HIGHWATER_STRESS_SECONDS` makes a history longer.

use super::site::{Site, follow, replace_folder};
use super::stress::setting;
use crate::content::assert_integrity;
use crate::fixture::{ProcessOutput, highwater, text};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PAGE_BYTES: usize = 1_024;
const ROUNDS_MIN: usize = 2 * EVENTS.len();

/// Each write adds a row, and raises one of six counters in place. A lost counter leaves the structure intact.
const SCHEMA: &str = "
    PRAGMA page_size = 1024;
    CREATE TABLE t (n INTEGER PRIMARY KEY, padding);
    CREATE TABLE counter (id INTEGER PRIMARY KEY, n, padding);
    INSERT INTO counter SELECT value, 1000, zeroblob(900) FROM json_each('[0, 1, 2, 3, 4, 5]')";
const CONTENT: &str = "SELECT n FROM t UNION ALL SELECT -n FROM counter";

/// What happens to the application's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Nothing,
    Reboot,
    PowerCut,
    Copy,
    OldDirectory,
    Wipe,
    OtherMachine,
    Outage,
    NewServer,
    OldServer,
}

use Event::*;

const EVENTS: [Event; 12] =
    [Nothing, Reboot, Reboot, PowerCut, PowerCut, Copy, OldDirectory, Wipe, OtherMachine, Outage, NewServer, OldServer];

/// The rows, and the counters as negative numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Content(BTreeSet<i64>);

impl Content {
    fn parse(lines: &str) -> Self {
        Self(lines.lines().map(|number| number.parse().expect("a number")).collect())
    }

    fn of(connection: &Connection) -> Self {
        let mut query = connection.prepare(CONTENT).expect("a database");
        Self(query.query_map([], |row| row.get(0)).expect("rows").map(|row| row.expect("a number")).collect())
    }

    /// Whether it has every row, and each counter at that value or a later one.
    fn includes(&self, earlier: &Self) -> bool {
        let has_counter = |value: i64| value == -1_000 || self.0.range(..=value).any(|later| later % 6 == value % 6);
        earlier.0.iter().all(|value| if *value < 0 { has_counter(*value) } else { self.0.contains(value) })
    }
}

struct History {
    site: Site,
    random: SplitMix,
    last_write: i64,
    confirmed: Content,
    /// What the file holds, while it is intact and continues the stream.
    healthy: Option<Content>,
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_start_sees_each_confirmed_write_and_keeps_a_healthy_file() {
    let mut site = Site::empty();
    site.file = site.path("app/app.db");
    site.sql(&site.file, &[], SCHEMA).ok();
    site.back_server_up();
    let random = SplitMix::new(setting("HIGHWATER_STRESS_SEED", 1));
    let mut history = History { site, random, last_write: 1_000, confirmed: Content::default(), healthy: None };
    let end = Instant::now() + Duration::from_secs(setting("HIGHWATER_STRESS_SECONDS", 0));
    let mut events = Vec::new();
    for round in (0..).take_while(|round| *round < ROUNDS_MIN || Instant::now() < end) {
        if events.is_empty() {
            events = EVENTS.to_vec();
        }
        let event = events.swap_remove(history.random.below(events.len() as u64) as usize);
        println!("round {round}: {event:?}");
        history.round(event);
    }
}

impl History {
    fn chance(&mut self) -> bool {
        self.random.below(2) == 0
    }

    fn write(&mut self, connection: &Connection, count: u64) {
        for _ in 0..count {
            self.last_write += 1;
            let (n, bytes) = (self.last_write, self.random.below(1_500));
            let sql = format!(
                "INSERT INTO t VALUES ({n}, randomblob({bytes})); UPDATE counter SET n = {n} WHERE id = {n} % 6"
            );
            connection.execute_batch(&format!("BEGIN; {sql}; COMMIT")).expect("it commits");
        }
    }

    fn round(&mut self, event: Event) {
        let directory = self.site.path("app");
        replace_folder(&directory, &self.site.path("old"));
        if event == OldServer {
            self.site.back_server_up();
        }
        self.run_application(event == PowerCut);
        self.happen(event, &directory);
        let is_damaged = !matches!(event, Wipe | OldDirectory) && self.chance();
        if is_damaged {
            self.damage_private_files();
        }
        let started = self.start(event, is_damaged);
        let seen = Content::parse(&started.ok());
        assert!(seen.includes(&self.confirmed), "{:?} was confirmed, and the program sees {seen:?}", self.confirmed);
        assert!(self.healthy.as_ref().is_none_or(|healthy| *healthy == seen), "a healthy file was displaced");
        assert_integrity(&self.site.file);
        assert_eq!(Content::parse(&self.site.restored(CONTENT)), seen);
    }

    /// Confirms some writes, ends capture, and writes some more.
    fn run_application(&mut self, is_killed: bool) {
        let capture = self.site.capture(&[]);
        let application = self.site.connect();
        let count = 1 + self.random.below(4);
        self.write(&application, count);
        highwater(["db", "push", text(&self.site.file)]).ok();
        self.confirmed = Content::of(&application);
        if is_killed || self.chance() {
            drop(capture);
        } else {
            capture.stop();
        }
        let count = self.random.below(4);
        self.write(&application, count);
        self.healthy = Some(Content::of(&application));
        // A crash leaves the commits in the `-wal`.
        let crashes = !is_killed && self.chance();
        application
            .set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, crashes)
            .expect("a setting");
    }

    fn happen(&mut self, event: Event, directory: &Path) {
        match event {
            Nothing => {}
            Reboot | Outage => self.site.reboot(),
            PowerCut => {
                self.lose_writes();
                self.site.reboot();
            }
            Copy => replace_folder(directory, directory),
            OldDirectory => replace_folder(&self.site.path("old"), directory),
            Wipe => fs::remove_dir_all(directory).expect("it can be removed"),
            OtherMachine => {
                self.last_write += 1;
                let sql = format!("INSERT INTO t VALUES ({}, 0); {CONTENT}", self.last_write);
                let other = self.site.path(&format!("other-{}.db", self.last_write));
                self.confirmed = Content::parse(&self.site.sql(&other, &[], &sql).ok());
            }
            NewServer => self.site.lose_server(),
            OldServer => {
                let marks = self.chance();
                self.site.restore_server(marks);
            }
        }
        if matches!(event, OldDirectory | Wipe | OtherMachine) {
            self.healthy = None;
        }
    }

    /// With `synchronous=OFF`, any page can go back to what it was, and the file can be too short.
    fn lose_writes(&mut self) {
        let before = fs::read(self.site.path("old/app.db")).expect("a file");
        let intact = fs::read(&self.site.file).expect("a file");
        let mut torn = intact.clone();
        for (page, old) in torn.chunks_mut(PAGE_BYTES).zip(before.chunks(PAGE_BYTES)) {
            if self.random.below(3) == 0 {
                page.copy_from_slice(old);
            }
        }
        if self.random.below(5) == 0 {
            torn.truncate(before.len());
        }
        if torn != intact {
            fs::write(&self.site.file, torn).expect("it can be written");
            self.healthy = None;
        }
    }

    fn damage_private_files(&mut self) {
        let mut paths =
            ["mirror", "state.json", "versions", "mirror-highwater/meta"].map(|name| self.site.private(name)).to_vec();
        let mut others = files_below(&self.site.private("mirror-highwater"));
        others.sort();
        paths.extend([0; 3].map(|_| others[self.random.below(others.len() as u64) as usize].clone()));
        let path = &paths[self.random.below(paths.len() as u64) as usize];
        let mut bytes = fs::read(path).expect("a file");
        let at = self.random.below(bytes.len() as u64 + 1) as usize;
        let kind = ["delete", "truncate", "zero", "garble", "older", "no mirror"][self.random.below(6) as usize];
        println!("{kind}: {}", path.display());
        match kind {
            "delete" => return fs::remove_file(path).expect("it can be removed"),
            "older" => {
                return replace_folder(&self.site.path("old/app.db-capture"), &self.site.path("app/app.db-capture"));
            }
            "no mirror" => {
                return fs::remove_dir_all(self.site.private("mirror-highwater")).expect("it can be removed");
            }
            "truncate" => bytes.truncate(at),
            "zero" => bytes[at..].fill(0),
            _ => bytes.fill(0x5a),
        }
        fs::write(path, bytes).expect("it can be written");
    }

    /// Starts the program. It stops only for another server, or to rebuild its private files without one.
    fn start(&mut self, event: Event, is_damaged: bool) -> ProcessOutput {
        if event == Outage {
            self.site.server.kill();
            let offline = self.site.sql(&self.site.file, &["--timeout-s", "0"], CONTENT);
            println!("{}", offline.stderr);
            if offline.stdout.is_empty() {
                assert!(is_damaged && offline.status == 5, "a start without the server did not run");
            } else {
                assert_eq!(Some(Content::parse(&String::from_utf8_lossy(&offline.stdout))), self.healthy);
            }
            self.site.server.restart();
        }
        let started = self.site.sql(&self.site.file, &[], CONTENT);
        println!("{}", started.stderr);
        if started.status == 0 {
            return started;
        }
        // Without its state, a file that conflicts with another machine's commits looks as if it was never captured.
        if event == OtherMachine && is_damaged {
            started.fails(1, &["move the file away"]);
            fs::remove_file(&self.site.file).expect("it can be removed");
        } else {
            assert!(matches!(event, NewServer | OldServer), "the start needs an operator");
            follow(started.fails(1, &["recreated"]), "--adopt").ok();
        }
        self.site.sql(&self.site.file, &[], CONTENT)
    }
}

/// Without the files that were set aside, which are no cache.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a directory").map(|entry| entry.expect("an entry").path());
    let files = |path: PathBuf| if path.is_dir() { files_below(&path) } else { vec![path] };
    entries.filter(|path| !path.ends_with("lost")).flat_map(files).collect()
}
