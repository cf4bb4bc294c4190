//! Benchmarks streams, databases and the PDS on three nodes, compared with one node and with Ursula, another stream server.

mod beside_ursula;
mod footprint;

use crate::cell::Row;
use crate::daemon::{block_on, retry};
use crate::load::{self, Repeat, Report, Until};
use crate::nodes::{Nodes, PREFIX, Retry, Setup, Workload};
use crate::process::{Usage, peak_mib};
use crate::repositories::replicated;
use crate::subject::{Subject, request};
use crate::{bounds, database};
use anyhow::{Context as _, Result};
use std::net::SocketAddr;
use std::time::Instant;

const SYNCED: &str = "fdatasync on two of three nodes, or on the single node, before every response";

pub const TABLE: [Workload; 14] = [
    ("latency: one writer, 256 B", SYNCED, latency),
    ("throughput: 64 writers, 256 B", SYNCED, throughput),
    ("Ursula with fsync = always: 256 B", SYNCED, beside_ursula::synced),
    ("Ursula with fsync = never: 256 B", SYNCED, beside_ursula::unsynced),
    ("failover: leader killed", SYNCED, failover),
    ("databases: 128, one 256 B row per commit, synchronous = NORMAL, synced() after each", SYNCED, databases),
    ("catch-up: a follower down during 2 GB of 64 KiB appends", SYNCED, catch_up),
    ("idle: 100,000 streams", SYNCED, idle),
    ("idle: a new cluster", SYNCED, footprint::idle),
    ("memory: 32 appends of 8 MiB at once, memory = 512MiB", SYNCED, footprint::large_appends),
    ("failover: a node goes silent", SYNCED, footprint::silent_node),
    ("PDS posts: 64 clients, validated", SYNCED, replicated::throughput),
    ("PDS leader killed", SYNCED, replicated::failover),
    ("PDS blob: 50 MiB", SYNCED, replicated::large_blob),
];

/// Creates streams `s0` and so on, and returns an append to each.
pub fn appends(subject: &Subject, count: usize, bytes: usize) -> Result<Vec<Vec<u8>>> {
    retry(|| block_on(subject.create("s", count, "application/octet-stream")))?;
    Ok(requests(subject, count, bytes))
}

fn requests(subject: &Subject, count: usize, bytes: usize) -> Vec<Vec<u8>> {
    let (headers, body) = ("Content-Type: application/octet-stream\r\n", vec![b'x'; bytes]);
    (0..count).map(|number| request("POST", &subject.path(&format!("s{number}")), headers, &body)).collect()
}

fn write(setup: Setup, subject: &Subject, through: &[SocketAddr], writers: usize) -> Result<Report> {
    load::drive(through, appends(subject, writers, 256)?.into_iter().map(Repeat).collect(), setup.timed())
}

fn single(setup: Setup, writers: usize) -> Result<Report> {
    let node = Nodes::start(setup, 1)?;
    write(setup, &node.subject(0), &node.addresses(), writers)
}

/// The node that leads each of the first streams.
pub fn leaders(nodes: &Nodes, count: usize) -> Result<Vec<usize>> {
    let groups = nodes.settle()?.groups;
    let group = |number| highwater_node::api::route::group_of(&format!("bench/s{number}"), groups.len() as u32).0;
    (0..count).map(|number| Ok(groups[group(number) as usize].leader.context("no leader")? as usize - 1)).collect()
}

fn latency(setup: Setup) -> Result<Vec<Row>> {
    let (one, nodes) = (single(setup, 1)?.latency_us.p50, Nodes::start(setup, 3)?);
    let (mut rows, leader) = (vec![Row::measured("one node, p50", one, "µs")], leaders(&nodes, 1)?[0]);
    for (route, node) in [("at the leader", leader), ("through another node", (leader + 1) % 3)] {
        let p50 = write(setup, &nodes.subject(node), &[nodes.all[node].address], 1)?.latency_us.p50;
        rows.push(Row::measured(format!("three nodes, {route}, p50"), p50, "µs"));
        rows.push(Row::at_most("that / one node", p50 / one, 2.5, "≤ 2.5"));
    }
    Ok(rows)
}

fn throughput(setup: Setup) -> Result<Vec<Row>> {
    let (one, nodes) = (single(setup, 64)?.per_second, Nodes::start(setup, 3)?);
    let leaders = Vec::from_iter(leaders(&nodes, 64)?.into_iter().map(|node| nodes.all[node].address));
    let direct = write(setup, &nodes.subject(0), &leaders, 64)?.per_second;
    let spread = write(setup, &nodes.subject(0), &nodes.addresses(), 64)?.per_second;
    drop(nodes);
    let mut rows = vec![Row::measured("one node", one, "/s")];
    for (route, rate) in [("each writer at its leader", direct), ("writers spread over all nodes", spread)] {
        rows.push(Row::measured(format!("three nodes, {route}"), rate, "/s"));
        rows.push(Row::at_least("that / one node", rate / one, 0.35, "≥ 0.35"));
    }
    Ok(rows)
}

fn failover(setup: Setup) -> Result<Vec<Row>> {
    let (mut nodes, mut rows) = (Nodes::start(setup, 3)?, Vec::new());
    let requests = appends(&nodes.subject(0), 64, 256)?;
    for victim in 0..3 {
        anyhow::ensure!(leaders(&nodes, 64)?.contains(&victim), "node {} leads no stream", victim + 1);
        let gap = nodes.gap_after_kill(victim, requests.clone())?;
        rows.push(Row::at_most(format!("node {} killed: longest gap of 64 writers, s", victim + 1), gap, 2.0, "< 2"));
        nodes.serve(victim)?;
    }
    Ok(rows)
}

fn databases(setup: Setup) -> Result<Vec<Row>> {
    let measure = |count| {
        let nodes = Nodes::start(setup, count)?;
        let url = |number: usize| format!("http://{}{PREFIX}/db{number}", nodes.all[number % count].address);
        database::many(setup.directory, &Vec::from_iter((0..128).map(url)), setup.duration)
    };
    let (one, three) = (measure(1)?, measure(3)?);
    Ok(vec![
        Row::at_least("three nodes, commits/s", three.per_second, 4_000.0, "≥ 4,000"),
        Row::measured("that / one node", three.per_second / one.per_second, ""),
        Row::at_most("synced() p99, ms", three.latency_us.p99 / 1e3, 100.0, "< 100"),
    ])
}

fn catch_up(setup: Setup) -> Result<Vec<Row>> {
    const WRITERS: usize = 64;
    const BYTES: usize = 64 << 10;
    let mut nodes = Nodes::start(setup, 3)?;
    let clients = appends(&nodes.subject(0), WRITERS, BYTES)?.into_iter().map(Retry).collect();
    nodes.all[2].kill();
    let (each, began) = (setup.scaled(2_000_000_000).div_ceil(WRITERS * BYTES), Instant::now());
    load::drive(&nodes.addresses()[..2], clients, Until::Operations(each))?;
    let (writing, began) = (began.elapsed(), Instant::now());
    nodes.serve(2)?;
    nodes.settle()?;
    let peak = |node: usize| peak_mib(nodes.all[node].pid());
    Ok(vec![
        Row::measured("written", (each * WRITERS * BYTES) as f64 / 1e9, "GB"),
        Row::measured("restart until no lag", began.elapsed().as_secs_f64(), "s"),
        Row::measured("that / time to write", began.elapsed().div_duration_f64(writing), ""),
        Row::at_most("peak memory of a leader, MiB", peak(0)?.max(peak(1)?), 256.0, "< 256"),
        Row::measured("peak memory of the follower", peak(2)?, "MiB"),
    ])
}

fn idle(setup: Setup) -> Result<Vec<Row>> {
    let (nodes, count) = (Nodes::start(setup, 3)?, setup.scaled(100_000));
    let mut rows = vec![Row::measured("streams", count as f64, "")];
    rows.extend(bounds::create(&nodes.subject(0), count)?);
    // Lets the checkpoints of the creates finish.
    std::thread::sleep(setup.duration * 3);
    let usage = || nodes.all.iter().map(|node| Usage::of(node.pid())).collect::<Result<Vec<_>>>();
    let (before, began) = (usage()?, Instant::now());
    std::thread::sleep(setup.duration * 2);
    for (node, (before, after)) in (1..).zip(before.iter().zip(usage()?)) {
        let percent = (after.cpu_us - before.cpu_us) as f64 * 100.0 / began.elapsed().as_micros() as f64;
        rows.push(Row::at_most(format!("node {node}, % of a core"), percent, 2.0, "< 2"));
    }
    Ok(rows)
}
