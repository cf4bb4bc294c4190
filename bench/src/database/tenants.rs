//! Measures what an open, idle database costs in a process that has many, beyond what stock SQLite uses.

use super::host;
use crate::cell::{Cell, Row};
use crate::process;
use crate::server::Highwater;
use anyhow::{Context as _, Result, ensure};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The wait after the last commit. It covers the 10 s after which a database is idle and closes its connection.
const SETTLE: Duration = Duration::from_secs(15);
/// Descriptors that a database needs at most, as it does during that wait.
const DESCRIPTORS_MAX: usize = 8;
/// How often the Python and Node.js packages fetch notices.
const NOTICES_EVERY: Duration = Duration::from_millis(500);

/// What a process's databases use together.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
struct Used {
    descriptors: f64,
    memory_kb: f64,
    disk_kb: f64,
    cpu_percent: f64,
}

/// The benchmarks. CPU time is measured over `--seconds`.
pub fn cells() -> Vec<Cell> {
    let cell = |count: usize| Cell {
        name: format!("{count} idle databases"),
        durability: "not applicable",
        run: Box::new(move |directory, _, duration| measure(directory, count, duration)),
    };
    vec![cell(500), cell(5_000)]
}

fn measure(directory: &Path, count: usize, duration: Duration) -> Result<Vec<Row>> {
    let server = Highwater::start(directory)?;
    let processes = (count * DESCRIPTORS_MAX).div_ceil(raise_descriptor_limit()? - 100);
    let each = count.div_ceil(processes);
    let mut extra = Used::default();
    for number in 0..processes {
        let url = server.url(&format!("tenants/{number}"));
        let stock = run_child(&directory.join(format!("stock-{number}")), each, duration, None)?;
        let ours = run_child(&directory.join(format!("ours-{number}")), each, duration, Some(&url))?;
        extra.descriptors += ours.descriptors - stock.descriptors;
        extra.memory_kb += ours.memory_kb - stock.memory_kb;
        extra.disk_kb += ours.disk_kb - stock.disk_kb;
        extra.cpu_percent += ours.cpu_percent - stock.cpu_percent;
    }
    let databases = (each * processes) as f64;
    Ok(vec![
        Row::measured("processes, for the limit on descriptors", processes as f64, ""),
        Row::at_most("descriptors, each", (extra.descriptors / databases * 10.0).round() / 10.0, 2.0, "≤ 2"),
        Row::at_most("resident memory in KB, each", extra.memory_kb / databases, 200.0, "≤ 200"),
        Row::at_most("disk in KB, each", extra.disk_kb / databases, 200.0, "≤ 200"),
        Row::at_most("CPU in % of a core, for each 500", extra.cpu_percent * 500.0 / databases, 1.0, "≤ 1"),
    ])
}

/// Raises the soft limit, which children inherit, to the hard limit. Returns it.
fn raise_descriptor_limit() -> Result<usize> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    Ok(maximum.map_or(usize::MAX, |maximum| maximum as usize))
}

fn run_child(directory: &Path, count: usize, duration: Duration, url: Option<&str>) -> Result<Used> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("tenants-child").arg(directory).args([count.to_string(), duration.as_secs_f64().to_string()]);
    let output = command.args(url).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the process with the databases failed");
    serde_json::from_slice(&output.stdout).context("its result")
}

/// Opens `count` databases of one empty table, and prints what they use. Without a URL they are stock databases.
pub fn child(directory: &Path, count: usize, duration: Duration, url: Option<&str>) -> Result<()> {
    std::fs::create_dir(directory)?;
    host::load();
    let loader = Connection::open_in_memory()?;
    let descriptors = || std::fs::read_dir("/proc/self/fd").map(Iterator::count);
    let descriptors_before = descriptors()?;
    let memory_before = process::resident_bytes(std::process::id())?;
    let mut connections = Vec::new();
    for number in 0..count {
        let path = directory.join(format!("{number}.db"));
        let connection = match url {
            Some(url) => host::bind(&path, &format!("{url}/{number}"))?,
            None => Connection::open(&path)?,
        };
        connection.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (x)")?;
        if url.is_some() {
            connection.query_row("SELECT highwater_synced(?1, 60000)", [connection.path()], |_| Ok(()))?;
        }
        connections.push(connection);
    }
    if url.is_some() {
        std::thread::sleep(SETTLE);
    }
    let cpu_before = cpu_time();
    let started = std::time::Instant::now();
    while started.elapsed() < duration {
        std::thread::sleep(NOTICES_EVERY);
        loader.query_row("SELECT highwater_notices(0)", [], |_| Ok(()))?;
    }
    let used = Used {
        cpu_percent: 100.0 * (cpu_time() - cpu_before).as_secs_f64() / started.elapsed().as_secs_f64(),
        descriptors: descriptors()?.saturating_sub(descriptors_before) as f64,
        memory_kb: process::resident_bytes(std::process::id())?.saturating_sub(memory_before) as f64 / 1e3,
        disk_kb: allocated_bytes(directory)? as f64 / 1e3,
    };
    println!("{}", serde_json::to_string(&used)?);
    Ok(())
}

/// This process's CPU time. `/proc` counts in steps of 10 ms, which is too coarse here.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The disk space of a directory tree, as `du` counts it.
fn allocated_bytes(path: &Path) -> Result<u64> {
    let metadata = path.symlink_metadata()?;
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            bytes += allocated_bytes(&entry?.path())?;
        }
    }
    Ok(bytes)
}
