//! Benchmarks `highwater serve` against the `durable-streams` server, in alternating runs.

use crate::daemon::Daemon;
use crate::load::Load;
use crate::nodes::{Nodes, PREFIX, Setup};
use crate::subject::{Dialect, Subject};
use crate::{appends, reads};
use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The servers to compare.
#[derive(Debug, Args)]
pub struct Servers {
    /// A highwater binary; repeat to compare builds [default: the one next to this program]
    #[arg(long, env = "HIGHWATER_BINARY")]
    binary: Vec<PathBuf>,
    /// The peer, from `cargo install durable-streams --version 0.1.5` [default: durable-streams-server, or none if
    /// builds are compared]
    #[arg(long)]
    peer: Option<PathBuf>,
    /// Runs of each server for each row
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Keep the servers between runs; with many short runs, this resolves small differences on a noisy machine
    #[arg(long)]
    reuse: bool,
}

/// Each row's name, its append workload (`None` for SSE), and its target ratio to the `durable-streams` server.
fn rows() -> [(&'static str, Option<Load>, f64); 7] {
    let writers = |writers| Load { writers, streams: writers, ..Load::default() };
    [
        ("1 writer", Some(writers(1)), 1.0),
        ("64 writers, 256 B", Some(writers(64)), 1.25),
        ("256 writers", Some(writers(256)), 1.25),
        ("64 writers on one stream", Some(Load { streams: 1, ..writers(64) }), 1.25),
        ("64 keyed producers", Some(Load { keyed: true, ..writers(64) }), 1.25),
        ("64 writers, 16 KiB", Some(Load { bytes: 16 << 10, ..writers(64) }), 1.5),
        ("SSE to 1,000 readers, p99", None, 6.0),
    ]
}

fn start(setup: Setup<'_>, peer: bool) -> Result<Daemon> {
    if !peer {
        return Ok(Nodes::start(setup, 1)?.all.remove(0));
    }
    let mut daemon = Daemon::new(setup.directory)?;
    let (port, data) = (daemon.address.port().to_string(), daemon.path("data"));
    daemon.start(Command::new(setup.binary).args(["--port", &port, "--data-dir"]).arg(data))?;
    Ok(daemon)
}

/// Appends per second, or the SSE latency in microseconds, on new streams.
fn measure(setup: Setup<'_>, server: &Daemon, run: u8, load: Option<Load>) -> Result<f64> {
    let subject = Subject {
        address: server.address,
        dialect: Dialect::DurableStreams,
        prefix: format!("{PREFIX}{run}"),
        pid: None,
    };
    if let Some(load) = load {
        return Ok(appends::run(&subject, &load, setup.duration)?.per_second);
    }
    let fan_out_rows = reads::fan_out(&subject, setup.scaled(1_000), setup.duration)?;
    Ok(fan_out_rows.iter().find(|row| row.what == "p99").context("no p99")?.value)
}

fn median(runs: &[f64]) -> f64 {
    let mut sorted = runs.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(runs.len() - 1) / 2].midpoint(sorted[runs.len() / 2])
}

/// Prints a Markdown table and returns its rows.
pub fn compare(mut servers: Servers, only: &str, directory: &Path, duration: Duration) -> Result<Vec<Value>> {
    ensure!(
        rows().iter().any(|(name, ..)| name.contains(only)),
        "--only matches none of {:?}",
        rows().map(|row| row.0)
    );
    if servers.binary.is_empty() {
        servers.binary.push(std::env::current_exe()?.with_file_name("highwater"));
    }
    let default_peer = (servers.binary.len() == 1).then(|| PathBuf::from("durable-streams-server"));
    let peer = servers.peer.or(default_peer);
    let has_peer = peer.is_some();
    let programs: Vec<_> = peer.into_iter().chain(servers.binary).collect();
    let mut results = Vec::new();
    println!("| workload | server | median | runs | times better than the first | target |\n{}|", "| --- ".repeat(6));
    for (name, load, target) in rows().into_iter().filter(|(name, ..)| name.contains(only)) {
        let mut runs = vec![Vec::new(); programs.len()];
        let mut kept = BTreeMap::new();
        for run in 0..servers.runs {
            for (index, binary) in programs.iter().enumerate() {
                let setup = Setup { binary, directory, duration };
                let server = kept.remove(&index).map_or_else(|| start(setup, has_peer && index == 0), Ok)?;
                runs[index].push(measure(setup, &server, run, load)?);
                kept.extend(servers.reuse.then_some((index, server)));
            }
        }
        let target = if has_peer { target } else { 1.0 };
        let first = median(&runs[0]);
        for (program, runs) in programs.iter().zip(runs) {
            let own = median(&runs);
            let (unit, ratio) = if load.is_some() { ("/s", own / first) } else { ("µs", first / own) };
            println!("| {name} | {} | {own:.0} {unit} | {runs:.0?} | {ratio:.2} | {target} |", program.display());
            results.push(json!({ "workload": name, "server": program, "unit": unit, "runs": runs, "ratio": ratio, "target": target }));
        }
    }
    Ok(results)
}
