//! Benchmarks a large incompressible database: a snapshot after a small change, a restore (compared with Litestream's),
//! and creating a branch.

use crate::cell::Row;
use crate::database::bind;
use crate::nodes::{Nodes, Setup};
use crate::process::peak_mib;
use anyhow::{Context as _, Result, ensure};
use rusqlite::Connection;
use serde_json::Value;
use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROW_BYTES: u64 = 100_000;
const RESTORES_MAX: usize = 3;
const MEMORY_MIB_MAX: f64 = 128.0;

/// A finished command.
struct CommandResult {
    seconds: f64,
    peak_mib: f64,
    stdout: Vec<u8>,
}

/// Runs a command that prints little, and samples its peak memory until it ends.
fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<CommandResult> {
    let begun = Instant::now();
    let mut child = Command::new(&program).args(arguments).stdout(Stdio::piped()).spawn()?;
    let mut peak = 0.0;
    while child.try_wait()?.is_none() {
        peak = peak_mib(child.id()).unwrap_or(0.0).max(peak);
        std::thread::sleep(Duration::from_millis(2));
    }
    let seconds = begun.elapsed().as_secs_f64();
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{} {arguments:?} ended with {}", program.as_ref().display(), output.status);
    Ok(CommandResult { seconds, peak_mib: peak, stdout: output.stdout })
}

fn create(path: &str, rows: u64) -> Result<()> {
    let database = Connection::open(path)?;
    database.execute_batch(&format!(
        "PRAGMA journal_mode = OFF;
         PRAGMA synchronous = OFF;
         CREATE TABLE t (id INTEGER PRIMARY KEY, b);
         WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {rows})
         INSERT INTO t SELECT id, randomblob({ROW_BYTES}) FROM ids;
         PRAGMA journal_mode = WAL;"
    ))?;
    Ok(())
}

/// Rewrites a hundredth of the rows, in the middle of the table.
fn change(path: &str, url: &str, rows: u64) -> Result<()> {
    let database = bind(Path::new(path), url)?;
    for id in rows / 2..rows / 2 + rows.div_ceil(100) {
        database.execute_batch(&format!("UPDATE t SET b = randomblob({ROW_BYTES}) WHERE id = {id}"))?;
    }
    database.query_row("SELECT highwater_synced(?1)", [path], |_| Ok(()))?;
    drop(database);
    Connection::open_in_memory()?.query_row("SELECT highwater_detach(?1)", [path], |_| Ok(()))?;
    Ok(())
}

/// Where restores go, and how long they are repeated.
struct Restores<'a> {
    copy: &'a str,
    bytes: f64,
    duration: Duration,
}

impl Restores<'_> {
    /// The restore with the median time, or the first if that outlasts the duration. Each starts without dirty pages,
    /// and its file is removed afterwards.
    fn median(&self, program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<CommandResult> {
        let mut runs = Vec::new();
        while runs.len() < RESTORES_MAX {
            run("sync", &[])?;
            runs.push(run(&program, arguments)?);
            ensure!(std::fs::metadata(self.copy)?.len() as f64 >= self.bytes, "the restored file is too short");
            std::fs::remove_file(self.copy)?;
            if runs[0].seconds > self.duration.as_secs_f64() {
                break;
            }
        }
        runs.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        Ok(runs.swap_remove(runs.len() / 2))
    }
}

/// Litestream at its defaults, with a file replica on the same disk.
fn litestream(directory: &str, path: &str, restores: &Restores<'_>) -> Result<CommandResult> {
    let replica = format!("{directory}/replica");
    let url = format!("file://{replica}");
    run("litestream", &["replicate", "-once", "-log-level", "error", path, &url]).context("is it on PATH?")?;
    std::fs::remove_dir_all(format!("{directory}/.app.db-litestream"))?;
    let restore = restores.median("litestream", &["restore", "-o", restores.copy, &url]);
    std::fs::remove_dir_all(replica)?;
    // Leave no `-wal` file, because `highwater db bind` would reject it.
    Connection::open(path)?.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")?;
    restore
}

pub fn measure(setup: Setup<'_>, megabytes: u64) -> Result<Vec<Row>> {
    let directory = setup.directory.to_str().context("the directory's name is not UTF-8")?;
    let path = &format!("{directory}/app.db");
    let copy = &format!("{directory}/copy.db");
    let rows = megabytes * 1_000_000 / ROW_BYTES;
    create(path, rows)?;
    let bytes = std::fs::metadata(path)?.len() as f64;
    let restores = Restores { copy, bytes, duration: setup.duration };
    eprintln!("replicating and restoring with Litestream …");
    let theirs = litestream(directory, path, &restores);
    eprintln!("replicating and restoring with Highwater …");

    let nodes = Nodes::start(setup, 1)?;
    let url = &format!("http://{}/v1/stream/bench/large", nodes.all[0].address);
    let highwater = |arguments: &[&str]| run(setup.binary, &[&["db"], arguments].concat());
    let stored_bytes = || -> Result<f64> {
        let listed: Value = serde_json::from_slice(&highwater(&["list", "--json", url])?.stdout)?;
        listed["databases"][0]["stored_bytes"].as_f64().context("the database is not listed")
    };
    highwater(&["bind", path, url])?;
    highwater(&["push", path])?;
    let first = highwater(&["snapshot", path])?;
    change(path, url, rows)?;
    let stored_before = stored_bytes()?;
    let second = highwater(&["snapshot", "--json", path])?;
    let uploaded = serde_json::from_slice::<Value>(&second.stdout)?["uploaded_bytes"].as_f64().context("no upload")?;
    let growth = stored_bytes()? - stored_before;
    // Makes room for the restored copy.
    std::fs::remove_file(path)?;
    let ours = restores.median(setup.binary, &["db", "restore", "--detached", url, copy])?;
    let branch = highwater(&["branch", url, "bench/branch"])?;

    let mut results = vec![
        Row::measured("database", bytes / 1e6, "MB"),
        Row::measured("first snapshot", first.seconds, "s"),
        Row::at_most("first snapshot, peak MiB", first.peak_mib, MEMORY_MIB_MAX, "≤ 128"),
        Row::measured("snapshot after changing 1 %", second.seconds, "s"),
        Row::at_most("its upload, % of the database", 100.0 * uploaded / bytes, 3.0, "< 3"),
        Row::measured("its growth on the server", 100.0 * growth / bytes, "%"),
        Row::at_most("its peak MiB", second.peak_mib, MEMORY_MIB_MAX, "≤ 128"),
        Row::at_most("branch, seconds", branch.seconds, 1.0, "< 1"),
        Row::measured("restore", ours.seconds, "s"),
        Row::at_most("restore, peak MiB", ours.peak_mib, MEMORY_MIB_MAX, "≤ 128"),
    ];
    match theirs {
        Ok(theirs) => results.extend([
            Row::measured("Litestream's restore", theirs.seconds, "s"),
            Row::measured("Litestream's restore, peak", theirs.peak_mib, "MiB"),
            Row::at_least("restore rate / Litestream's", theirs.seconds / ours.seconds, 1.0, "≥ 1"),
        ]),
        Err(error) => results.push(Row::measured(format!("Litestream: {error:#}"), f64::NAN, "")),
    }
    Ok(results)
}
