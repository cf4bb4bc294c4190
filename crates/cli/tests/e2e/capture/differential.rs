//! Runs one seeded script with and without `protect`, and compares every result, the files, and their restore.

use super::directories::confirm;
use super::place::{Kind, Place};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use rusqlite::Connection;
use std::fs;
use std::io::Write as _;
use std::path::Path;

const NAMES: [&str; 3] = ["a.db", "b.db", "c.db"];
const STEPS: u64 = 40;
const COPY_PAUSE: std::time::Duration = std::time::Duration::from_millis(30);
const CONTENTS: &str = "SELECT count(*) || ' ' || total(n) || (SELECT * FROM pragma_integrity_check) FROM t";
const PRAGMAS: [&str; 7] = [
    "journal_mode = PERSIST",
    "synchronous = OFF",
    "journal_mode = WAL",
    "journal_mode = DELETE",
    "journal_mode = TRUNCATE",
    "journal_mode = MEMORY",
    "locking_mode = EXCLUSIVE",
];

#[derive(Debug)]
enum Step {
    Sql(String),
    Backup(&'static str),
    Copy(&'static str),
    Rename(&'static str),
    Delete,
    /// Copies over the other file itself, with pauses.
    SlowCopy(&'static str),
    Swap(&'static str),
    /// One transaction writes both.
    Attach(&'static str),
    /// Reads every file of the folder between the commits of two open connections.
    Archive(String),
}

fn choose(random: &mut SplitMix, n: u64) -> (&'static str, Step) {
    let first = random.below(3) as usize;
    let other = NAMES[(first + 1 + random.below(2) as usize) % NAMES.len()];
    let pragma = PRAGMAS[random.below(PRAGMAS.len() as u64) as usize];
    let insert = format!("INSERT INTO t VALUES ({n}, zeroblob({}))", random.below(20_000));
    let sql = |sql: &str| Step::Sql(format!("PRAGMA {pragma}; CREATE TABLE IF NOT EXISTS t (n, b); {sql}"));
    let step = match random.below(18) {
        0 => Step::Backup(other),
        1 => Step::Copy(other),
        2 => Step::Rename(other),
        3 => Step::Delete,
        4 => sql("DELETE FROM t WHERE n % 2; VACUUM"),
        5 => sql(&format!("BEGIN; {insert}; ROLLBACK")),
        6 => Step::SlowCopy(other),
        7 => Step::Swap(other),
        8 => Step::Attach(other),
        9 => Step::Archive(insert),
        10 => sql(&format!("PRAGMA page_size = {}; VACUUM", 512 << random.below(6))),
        _ => sql(&insert),
    };
    (NAMES[first], step)
}

fn query(file: &Path, sql: &str) -> anyhow::Result<String> {
    let open = Connection::open(file)?;
    open.busy_timeout(std::time::Duration::ZERO)?;
    open.execute_batch(sql)?;
    let read = |sql| open.query_row(sql, [], |row| row.get::<_, String>(0));
    Ok(read(CONTENTS)? + &read("PRAGMA journal_mode")?)
}

fn perform(folder: &Path, name: &str, step: &Step) -> anyhow::Result<String> {
    let (file, outside) = (folder.join(name), folder.with_extension("tmp"));
    match step {
        Step::Sql(sql) => return query(&file, sql),
        Step::Backup(to) => {
            file.metadata()?;
            query(&file, &format!("VACUUM INTO '{}'", outside.display()))?;
            fs::rename(outside, folder.join(to))?;
        }
        Step::Copy(to) => fs::copy(file, &outside).and_then(|_| fs::rename(&outside, folder.join(to)))?,
        Step::Rename(to) => fs::rename(file, folder.join(to))?,
        Step::Delete => fs::remove_file(file)?,
        Step::SlowCopy(to) => {
            let bytes = fs::read(file)?;
            let mut copy = fs::File::create(folder.join(to))?;
            for part in bytes.chunks(bytes.len() / 3 + 1) {
                std::thread::sleep(COPY_PAUSE);
                copy.write_all(part)?;
            }
        }
        Step::Swap(other) => {
            let other = folder.join(other);
            other.metadata()?;
            for (from, to) in [(&file, &outside), (&other, &file), (&outside, &other)] {
                fs::rename(from, to)?;
            }
        }
        Step::Attach(other) => {
            file.metadata().and(folder.join(other).metadata())?;
            let transfer = "BEGIN; UPDATE main.t SET n = n + 1; UPDATE other.t SET n = n - 1; COMMIT";
            return query(&file, &format!("ATTACH '{}' AS other; {transfer}", folder.join(other).display()));
        }
        Step::Archive(insert) => {
            file.metadata()?;
            let pool = [Connection::open(&file)?, Connection::open(&file)?];
            let mut archived = Vec::new();
            for open in pool.iter().chain(&pool) {
                open.execute_batch(insert)?;
                let names = fs::read_dir(folder)?.flatten().map(|entry| entry.file_name());
                archived.extend(names.filter_map(|name| Some((fs::read(folder.join(&name)).ok()?.len(), name))));
            }
            archived.sort();
            return Ok(format!("{archived:?}"));
        }
    }
    Ok(String::new())
}

fn compare(seed: u64, flag: &str) {
    let place = Place::new(Kind::Folder);
    fs::create_dir(place.path("plain")).expect("a folder");
    let gated = place.gated(&format!("URL data/ {flag}"));
    let mut random = SplitMix::new(seed);
    for n in 0..STEPS {
        let (name, step) = choose(&mut random, n);
        let result = |folder| perform(&place.path(folder), name, &step).map_err(|error| error.to_string());
        assert_eq!(result("data"), result("plain"), "seed {seed}, step {n}: {name} {step:?}");
        if random.below(4) > 0 {
            confirm(&gated);
        }
    }
    confirm(&gated);
    drop(gated);
    place.run(&format!("protect URL restored/ {flag} -- true")).ok();
    for name in NAMES {
        let [plain, data, restored] = ["plain", "data", "restored"].map(|folder| place.path(folder).join(name));
        assert_eq!(data.exists(), plain.exists(), "seed {seed}: {name}");
        // A deleted name returns at a start.
        for file in [data, restored].iter().filter(|_| plain.exists()) {
            assert_eq!(query(file, "").expect("rows"), query(&plain, "").expect("rows"), "seed {seed}: {file:?}");
            let [found, expected] = [file, &plain].map(|file| fs::read(file).expect("a file"));
            assert!(found == expected, "seed {seed}: {file:?}");
        }
    }
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn results_and_files_are_equal_byte_for_byte() {
    (0..4 * super::stress::setting("HIGHWATER_SEEDS", 1)).for_each(|seed| compare(seed, ""));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn leave_alone_makes_no_difference() {
    compare(0, "--leave-alone '*'");
}
