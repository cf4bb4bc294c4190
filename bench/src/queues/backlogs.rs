//! Benchmarks what must not grow with a backlog, or only slowly: memory, pauses, disk space and idle CPU time.

use super::{JSON, ONE, Persistent, QUEUE, THREE, batch, drive_until, get, post, primary, start};
use crate::cell::{Cell, Row};
use crate::daemon::block_on;
use crate::load::{self, Client, Until};
use crate::nodes::{Nodes, PREFIX, Retry, Setup};
use crate::process::{Usage, peak_mib, resident_bytes};
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

const SENDERS: usize = 10;
const TEXT: &str = "Content-Type: text/plain\r\n";

/// The backlog at which the memory targets apply.
const MEMORY_TARGET_MESSAGES: usize = 2_000_000;

pub fn cells(binary: &Path, counts: &[u32]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for count in counts.iter().map(|count| *count as usize / 1_000 * 1_000) {
        for (kind, groups, target) in [("1,000", 1_000, (100.0, "≤ 100")), ("distinct", count, (300.0, "≤ 300"))] {
            let name = format!("memory: {count} messages in {kind} groups");
            cells.push(cell(binary, &name, ONE, move |setup| memory(setup, count, groups, target)));
        }
        let name = format!("handover: {count} messages in distinct groups");
        cells.push(cell(binary, &name, THREE, move |setup| handover(setup, count)));
    }
    cells.push(cell(binary, "dead letters: one in a hundred of 100,000 messages of 1 kB", ONE, dead_letters));
    cells.push(cell(binary, "idle: 5,000 queues with one message each", ONE, idle));
    cells
}

fn cell(
    binary: &Path,
    name: &str,
    durability: &'static str,
    run: impl Fn(Setup) -> Result<Vec<Row>> + 'static,
) -> Cell {
    let binary = binary.to_owned();
    Cell {
        name: name.to_owned(),
        durability,
        run: Box::new(move |directory, _, duration| run(Setup { binary: &binary, directory, duration })),
    }
}

/// Sends batches whose messages cycle through the groups.
#[derive(Clone)]
struct GroupedSender {
    sent: Arc<AtomicUsize>,
    groups: usize,
}

impl Client for GroupedSender {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let first = self.sent.fetch_add(100, Relaxed);
        let messages = (first..first + 100).map(|number| {
            // Names are as long and as unordered as UUIDs.
            let group = ((number % self.groups) as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            json!({ "body": "x".repeat(32), "group": format!("customer-{group:032x}") })
        });
        Retry(post("messages/batch", &json!({ "messages": Vec::from_iter(messages) }))).exchange(wire).await
    }
}

fn fill(nodes: &Nodes, count: usize, groups: usize) -> Result<()> {
    let (sender, address) = (GroupedSender { sent: Arc::default(), groups }, nodes.all[primary(nodes)?].address);
    // In slices, because a run has a timeout.
    for sent in (0..count).step_by(200_000) {
        let each = (count - sent).min(200_000) / 100 / SENDERS;
        load::drive(&[address], vec![sender.clone(); SENDERS], Until::Operations(each))?;
    }
    Ok(())
}

/// The longest recent step of any node. Older servers do not report it.
fn longest_step(nodes: &Nodes, what: &str) -> Result<Option<Row>> {
    let mut steps = Vec::new();
    for node in &nodes.all {
        let mut metrics = Vec::new();
        block_on(async {
            let mut wire = Wire::connect(node.address).await?;
            wire.send(&request("GET", "/metrics", "", b"")).await?;
            wire.receive(|bytes| metrics.extend_from_slice(bytes)).await.map(drop)
        })?;
        let metrics = String::from_utf8(metrics)?;
        let lines = metrics.lines().filter(|line| line.starts_with("highwater_shard_longest_step_milliseconds"));
        steps.extend(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()));
    }
    Ok(steps.into_iter().reduce(f64::max).map(|longest| Row::measured(what, longest, "ms")))
}

fn memory(setup: Setup, count: usize, groups: usize, (most, target): (f64, &'static str)) -> Result<Vec<Row>> {
    let mut nodes = start(setup, 1)?;
    fill(&nodes, count, groups)?;
    sleep(setup.duration);
    let resident = resident_bytes(nodes.all[0].pid())? as f64 / f64::from(1 << 20);
    let mut rows = vec![
        match count {
            MEMORY_TARGET_MESSAGES => Row::at_most("resident memory, MiB", resident, most, target),
            _ => Row::measured("resident memory", resident, "MiB"),
        },
        Row::measured("peak memory", peak_mib(nodes.all[0].pid())?, "MiB"),
    ];
    rows.extend(longest_step(&nodes, "longest step while sending")?);
    let stream = format!("{PREFIX}/log");
    execute(&nodes, request("PUT", &stream, TEXT, b""))?;
    nodes.all[0].kill();
    let began = Instant::now();
    nodes.spawn(0)?;
    execute(&nodes, request("POST", &stream, TEXT, b"x"))?;
    rows.push(Row::at_most("first stream append after a kill, s", began.elapsed().as_secs_f64(), 3.0, "≤ 3"));
    nodes.await_ready(0)?;
    let stats = get(&nodes, &format!("{QUEUE}/stats"))?;
    rows.push(Row::measured("restart after a kill", began.elapsed().as_secs_f64(), "s"));
    ensure!(stats["ready"] == count, "expected {count} messages after the restart: {stats}");
    rows.extend(longest_step(&nodes, "longest step of the restart")?);
    nodes.json::<Value>(0, &post("purge", &json!({})))?;
    sleep(setup.duration);
    rows.extend(longest_step(&nodes, "longest step of the restart and a purge")?);
    Ok(rows)
}

fn execute(nodes: &Nodes, request: Vec<u8>) -> Result<()> {
    block_on(async { Retry(request).exchange(&mut Wire::connect(nodes.all[0].address).await?).await })
}

fn handover(setup: Setup, count: usize) -> Result<Vec<Row>> {
    let nodes = start(setup, 3)?;
    // Enough streams that every node leads some.
    let streams = Vec::from_iter((0..12).map(|number| format!("{PREFIX}/log-{number}")));
    streams.iter().try_for_each(|stream| execute(&nodes, request("PUT", stream, TEXT, b"")))?;
    fill(&nodes, count, count)?;
    nodes.settle()?;
    let epoch = || get(&nodes, "/v1/spools/bench")?["epoch"].as_f64().context("the spool has no epoch");
    let before = epoch()?;
    let send = post("messages", &json!({ "body": "x", "group": "one" }));
    let requests = [send].into_iter().chain(streams.iter().map(|stream| request("POST", stream, TEXT, b"x")));
    let (clients, done) = (Vec::from_iter(requests.map(Persistent::new)), AtomicBool::new(false));
    let pauses = std::thread::scope(|scope| -> Result<Vec<f64>> {
        let running = Vec::from_iter(clients.iter().map(|client| scope.spawn(|| drive_until(&nodes, client, &done))));
        sleep(Duration::from_millis(500));
        let requested = execute(&nodes, request("POST", "/v1/admin/spools/bench/handover", JSON, b"{}"));
        sleep(setup.duration.max(Duration::from_secs(2)));
        done.store(true, Relaxed);
        requested?;
        running.into_iter().map(|thread| Ok(thread.join().ok().context("a client panicked")??.1)).collect()
    })?;
    let elections = epoch()? - before;
    ensure!(elections > 0.0, "the handover was abandoned");
    let slowest_append = pauses[1..].iter().copied().fold(0.0, f64::max);
    let mut rows = vec![
        Row::at_most("longest pause of the sender, s", pauses[0], 1.0, "≤ 1"),
        Row::at_most("elections", elections, 1.0, "1"),
        Row::at_most("slowest stream append, ms", slowest_append * 1e3, 100.0, "≤ 100"),
    ];
    rows.extend(longest_step(&nodes, "longest step")?);
    Ok(rows)
}

/// Sends and receives 100 messages, and acks all but one.
#[derive(Clone)]
struct FailingWorker(Retry);

impl Client for FailingWorker {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        self.0.exchange(wire).await?;
        let received: Value = wire.json(&post("receive", &json!({ "max": 100 }))).await?;
        let messages = received["messages"].as_array().context("no messages")?.iter().enumerate();
        let operations = messages.map(|(index, message)| {
            json!({ "op": if index == 0 { "dead-letter" } else { "ack" }, "lease": message["lease"] })
        });
        let settle = post("settle", &json!({ "operations": Vec::from_iter(operations) }));
        wire.round_trip(&settle).await.map(drop)
    }
}

/// Files that are deleted meanwhile count as empty.
fn allocated_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}

fn dead_letters(setup: Setup) -> Result<Vec<Row>> {
    let nodes = start(setup, 1)?;
    execute(&nodes, request("PUT", "/v1/queues/failed", JSON, br#"{"spool":"bench"}"#))?;
    execute(&nodes, request("PATCH", QUEUE, JSON, br#"{"deadLetter":"failed"}"#))?;
    let workers = vec![FailingWorker(Retry(batch(1_000))); SENDERS];
    load::drive(&nodes.addresses(), workers, Until::Operations(setup.scaled(100)))?;
    sleep(Duration::from_millis(setup.scaled(60_000) as u64));
    let live = get(&nodes, "/v1/queues/failed/stats")?["bytes"].as_f64().context("no byte count")?;
    let stored = allocated_bytes(&nodes.all[0].path("data").join("store")) as f64;
    Ok(vec![
        Row::measured("dead letters", live / 1e6, "MB"),
        Row::at_most("data files a minute later, MB", stored / 1e6, 10.0, "≤ 10"),
    ])
}

/// Creates queues that hold one message.
#[derive(Clone, Default)]
struct Creator(Arc<AtomicUsize>);

impl Client for Creator {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let queue = format!("/v1/queues/tenant-{}", self.0.fetch_add(1, Relaxed));
        Retry(request("PUT", &queue, JSON, br#"{"spool":"bench"}"#)).exchange(wire).await?;
        Retry(request("POST", &format!("{queue}/messages"), JSON, br#"{"body":"x"}"#)).exchange(wire).await
    }
}

fn idle(setup: Setup) -> Result<Vec<Row>> {
    let nodes = start(setup, 1)?;
    load::drive(
        &nodes.addresses(),
        vec![Creator::default(); SENDERS],
        Until::Operations(setup.scaled(5_000) / SENDERS),
    )?;
    sleep(setup.duration);
    let (before, measured) = (Usage::of(nodes.all[0].pid())?, setup.duration * 4);
    sleep(measured);
    let used_us = Usage::of(nodes.all[0].pid())?.cpu_us - before.cpu_us;
    Ok(vec![Row::at_most("CPU, % of a core", used_us as f64 / measured.as_micros() as f64 * 100.0, 1.0, "≤ 1")])
}
