//! Runs one seeded script with and without `protect`, and compares every result, the files, and their restore.

use super::directories::confirm;
use super::place::{Kind, Place};
use crate::fixture::wait_for;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use rusqlite::Connection;
use std::fs;
use std::path::Path;

const NAMES: [&str; 3] = ["a.db", "b.db", "c.db"];
const STEPS: u64 = 30;
const CONTENTS: &str = "SELECT count(*) || ' ' || total(n) || (SELECT * FROM pragma_integrity_check) FROM t";
/// A followed file refuses the later ones, as the manual says.
const PRAGMAS: [&str; 6] = [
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
}

fn choose(random: &mut SplitMix, pragmas: &[&str], n: u64) -> (&'static str, Step) {
    let first = random.below(3) as usize;
    let other = NAMES[(first + 1 + random.below(2) as usize) % NAMES.len()];
    let pragma = pragmas[random.below(pragmas.len() as u64) as usize];
    let insert = format!("INSERT INTO t VALUES ({n}, zeroblob({}))", random.below(20_000));
    let sql = |sql: &str| Step::Sql(format!("PRAGMA {pragma}; CREATE TABLE IF NOT EXISTS t (n, b); {sql}"));
    let step = match random.below(12) {
        0 => Step::Backup(other),
        1 => Step::Copy(other),
        2 => Step::Rename(other),
        3 => Step::Delete,
        4 => sql("DELETE FROM t WHERE n % 2; VACUUM"),
        5 => sql(&format!("BEGIN; {insert}; ROLLBACK")),
        _ => sql(&insert),
    };
    (NAMES[first], step)
}

fn query(file: &Path, sql: &str) -> anyhow::Result<String> {
    let open = Connection::open(file)?;
    open.execute_batch(sql)?;
    Ok(open.query_row(CONTENTS, [], |row| row.get(0))?)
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
    }
    Ok(String::new())
}

fn compare(seed: u64, leaves_alone: bool) {
    let place = Place::new(Kind::Folder);
    let (flag, pragmas) = if leaves_alone { ("--leave-alone '*'", &PRAGMAS[..]) } else { ("", &PRAGMAS[..2]) };
    fs::create_dir(place.path("plain")).expect("a folder");
    let gated = place.gated(&format!("URL data/ {flag}"));
    let mut random = SplitMix::new(seed);
    for n in 0..STEPS {
        let (name, step) = choose(&mut random, pragmas, n);
        // The other documented difference: a followed file is whole by itself only once it has been idle.
        if !leaves_alone && !matches!(step, Step::Sql(_)) {
            let has_frames = |name| place.path(&format!("data/{name}-wal")).metadata().is_ok_and(|wal| wal.len() > 0);
            wait_for("idle files", || (!NAMES.into_iter().any(has_frames)).then_some(()));
        }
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
            assert!(!leaves_alone || fs::read(file).ok() == fs::read(&plain).ok(), "seed {seed}: {file:?}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn files_that_are_left_alone_are_equal_byte_for_byte() {
    (0..4).for_each(|seed| compare(seed, true));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn followed_files_differ_only_as_documented() {
    (4..6).for_each(|seed| compare(seed, false));
}
