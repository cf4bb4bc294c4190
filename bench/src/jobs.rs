//! Benchmarks the Python and Node.js queue workers against RQ and `BullMQ`. The scripts in `bench/peers/jobs` do the
//! measuring.

use crate::cell::Row;
use crate::nodes::{Nodes, Setup};
use crate::peers::redis;
use anyhow::{Context as _, Result, ensure};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/jobs");
const JOBS: usize = 20_000;
/// RQ gets fewer jobs, to keep the run short.
const RQ_JOBS: usize = 2_000;

pub fn python(setup: Setup) -> Result<Vec<Row>> {
    let interpreter = Path::new(SCRIPTS).join(".venv/bin/python");
    let measure = |system, server, jobs| rate(&interpreter, "jobs.py", system, server, setup.scaled(jobs));
    let threads = measure("highwater", Nodes::start(setup, 1)?.all[0].address, JOBS)?;
    let tasks = measure("highwater-async", Nodes::start(setup, 1)?.all[0].address, JOBS)?;
    let mut rows = vec![Row::measured("highwater, 16 threads", threads, "/s")];
    rows.push(Row::measured("highwater, 16 asyncio tasks", tasks, "/s"));
    for (peer, system) in [("RQ, 16 threads", "rq-threads"), ("RQ, 16 processes", "rq-processes")] {
        let theirs = redis::start(setup).and_then(|redis| measure(system, redis.address, RQ_JOBS));
        rows.extend(Row::against(peer, threads.min(tasks), theirs, 1.0, "≥ 1"));
    }
    Ok(rows)
}

pub fn node(setup: Setup) -> Result<Vec<Row>> {
    let measure = |system, server| rate(Path::new("node"), "jobs.js", system, server, setup.scaled(JOBS));
    let ours = measure("highwater", Nodes::start(setup, 1)?.all[0].address)?;
    let theirs = redis::start(setup).and_then(|redis| measure("bullmq", redis.address));
    let mut rows = vec![Row::measured("highwater", ours, "/s")];
    rows.extend(Row::against("BullMQ", ours, theirs, 1.0, "≥ 1"));
    Ok(rows)
}

/// The script fills a queue, drains it, and prints the jobs per second of the draining.
fn rate(interpreter: &Path, script: &str, system: &str, server: SocketAddr, jobs: usize) -> Result<f64> {
    const HINT: &str = "`cargo xtask bench install` installs what it needs";
    let mut command = Command::new(interpreter);
    command.args([script, system, &server.port().to_string(), &jobs.to_string()]).current_dir(SCRIPTS);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("PYTHONPATH", "../../../clients/python").stderr(Stdio::inherit());
    let output = command.output().with_context(|| format!("cannot run {script}; {HINT}"))?;
    ensure!(output.status.success(), "{script} ended with {}; {HINT}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}
