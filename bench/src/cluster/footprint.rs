//! What three nodes cost while idle and under large writes, and how long a silent node stops writes.

use super::appends;
use crate::cell::Row;
use crate::daemon::Daemon;
use crate::load::{self, Until};
use crate::nodes::{Nodes, Retry, Setup};
use crate::peers::nats;
use crate::process::{Usage, peak_mib};
use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::thread;
use std::time::Instant;

/// Bytes on the loopback interface, with their TCP and IP headers. Nothing else may use it meanwhile.
fn loopback_bytes() -> Result<f64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback interface")?.parse()?)
}

/// The traffic of all servers in kB/s, and the percentage of a core that each takes on average.
fn idle_cost(setup: Setup, servers: &[Daemon]) -> Result<(f64, f64)> {
    thread::sleep(setup.duration * 2);
    let cpu_us = || servers.iter().map(|server| Ok(Usage::of(server.pid())?.cpu_us as f64)).sum::<Result<f64>>();
    let (bytes, cpu, began) = (loopback_bytes()?, cpu_us()?, Instant::now());
    thread::sleep(setup.duration * 4);
    let seconds = began.elapsed().as_secs_f64();
    Ok(((loopback_bytes()? - bytes) / 1e3 / seconds, (cpu_us()? - cpu) / 1e4 / seconds / servers.len() as f64))
}

pub fn idle(setup: Setup) -> Result<Vec<Row>> {
    let (traffic, cpu) = idle_cost(setup, &Nodes::start(setup, 3)?.all)?;
    let mut rows = vec![
        Row::at_most("traffic of three nodes, kB/s", traffic, 14.0, "≤ 14"),
        Row::at_most("one node, % of a core", cpu, 0.7, "≤ 0.7"),
    ];
    match nats::start(setup, 3, None, 16).and_then(|(servers, _)| idle_cost(setup, &servers)) {
        Ok((peer_traffic, peer_cpu)) => rows.extend([
            Row::measured("traffic / NATS with 16 replicated streams", traffic / peer_traffic, ""),
            Row::measured("CPU / NATS", cpu / peer_cpu, ""),
        ]),
        Err(error) => rows.extend(Row::against("NATS", traffic, Err(error), 0.0, "")),
    }
    Ok(rows)
}

pub fn large_appends(setup: Setup) -> Result<Vec<Row>> {
    const WRITERS: usize = 32;
    let mut rows = Vec::new();
    for (route, through, streams) in
        [("one node", 1, WRITERS), ("all nodes", 3, WRITERS), ("all nodes to one stream", 3, 1)]
    {
        let nodes = Nodes::start_with(setup, 3, &["--memory", "512MiB"])?;
        let requests = appends(&nodes.subject(0), streams, setup.scaled(8 << 20))?;
        let clients = requests.iter().cycle().take(WRITERS).cloned().map(Retry).collect();
        let rate = load::drive(&nodes.addresses()[..through], clients, Until::Operations(2))?.per_second;
        let peak = nodes.all.iter().try_fold(0.0, |most, node| peak_mib(node.pid()).map(|peak| peak.max(most)))?;
        rows.push(Row::at_most(format!("through {route}: highest peak, MiB"), peak, 400.0, "≤ 400"));
        rows.push(Row::measured("appends", rate, "/s"));
    }
    Ok(rows)
}

pub fn silent_node(setup: Setup) -> Result<Vec<Row>> {
    let (nodes, mut rows) = (Nodes::start(setup, 3)?, Vec::new());
    let clients = Vec::from_iter(appends(&nodes.subject(0), 64, 256)?.into_iter().map(Retry));
    for victim in 0..setup.scaled(300).div_ceil(100) {
        nodes.settle()?;
        let pid = Pid::from_raw(nodes.all[victim].pid().try_into()?).context("a process ID")?;
        kill_process(pid, Signal::STOP)?;
        let report = load::drive(&[nodes.all[(victim + 1) % 3].address], clients.clone(), Until::Operations(1));
        kill_process(pid, Signal::CONT)?;
        let name = format!("node {} paused: longest gap of 64 writers", victim + 1);
        rows.push(Row::measured(name, report?.latency_us.max / 1e6, "s"));
    }
    Ok(rows)
}
