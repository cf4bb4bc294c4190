//! Benchmarks one queue against Highwater streams and other brokers. Every connection has one request in flight.

pub mod backlogs;
pub mod sqs;

use crate::appends;
use crate::cell::Row;
use crate::daemon::retry;
use crate::jobs;
use crate::load::{self, Client, Load, Repeat, Until};
use crate::nodes::{Nodes, Retry, Setup, Workload};
use crate::peers::{nats, rabbitmq, redis};
use crate::process::peak_mib;
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

const QUEUE: &str = "/v1/queues/bench";
const JSON: &str = "Content-Type: application/json\r\n";
const BYTES: usize = 1 << 10;
const ONE: &str = "numReplicas = 1, fdatasync before every response";
const THREE: &str = "numReplicas = 3, numSync = 1, fdatasync on two nodes before every response";

pub const TABLE: [Workload; 11] = [
    ("sends: 1 KiB, one copy", ONE, sends),
    ("batches: 100 messages of 1 KiB, 16 connections", ONE, batches),
    ("cycle: send, receive and ack, 1 KiB, 64 workers", ONE, cycle),
    ("sqs: signed requests, 1 KiB, 64 connections", ONE, sqs::rows),
    ("replicated: 1 KiB, three copies, 64 connections", THREE, replicated),
    ("failover: primary killed", THREE, failover),
    ("backlog: 1 and 10 million messages of 32 B", ONE, backlog),
    ("delayed: 2 million messages of 32 B", ONE, delayed),
    ("move: 1 million messages of 32 B, one sender and one receiver", ONE, live_move),
    ("python jobs: one process, 16 concurrent empty jobs", ONE, jobs::python),
    ("node jobs: one process, 16 concurrent empty jobs", ONE, jobs::node),
];

fn post(operation: &str, body: &Value) -> Vec<u8> {
    request("POST", &format!("{QUEUE}/{operation}"), JSON, body.to_string().as_bytes())
}

pub fn send() -> Vec<u8> {
    post("messages", &json!({ "body": "x".repeat(BYTES) }))
}

pub fn batch(bytes: usize) -> Vec<u8> {
    post("messages/batch", &json!({ "messages": vec![json!({ "body": "x".repeat(bytes) }); 100] }))
}

/// Starts one node per replica, and creates the queue in a spool (its replicated storage) with that many replicas.
fn start(setup: Setup, copies: usize) -> Result<Nodes> {
    let nodes = Nodes::start(setup, copies)?;
    create(&nodes)?;
    Ok(nodes)
}

/// Creates the queue, with a replica on each node.
pub fn create(nodes: &Nodes) -> Result<()> {
    let copies = nodes.all.len();
    let spool = json!({ "name": "bench", "numReplicas": copies, "numSync": copies / 2 });
    nodes.json::<Value>(0, &request("POST", "/v1/spools", JSON, spool.to_string().as_bytes()))?;
    retry(|| nodes.json::<Value>(0, &request("PUT", QUEUE, JSON, br#"{"spool":"bench"}"#))).map(drop)
}

pub fn primary(nodes: &Nodes) -> Result<usize> {
    let spool = nodes.settle()?.spools.into_iter().find(|spool| spool.name == "bench");
    Ok(spool.and_then(|spool| spool.primary).context("the spool has no primary")? as usize - 1)
}

/// Operations per second at the primary of a new queue.
fn rate(setup: Setup, copies: usize, clients: Vec<impl Client>) -> Result<f64> {
    let nodes = start(setup, copies)?;
    Ok(load::drive(&[nodes.all[primary(&nodes)?].address], clients, setup.timed())?.per_second)
}

fn sends(setup: Setup) -> Result<Vec<Row>> {
    let (mut rows, body) = (Vec::new(), &"x".repeat(BYTES));
    for count in [64, 256] {
        let ours = rate(setup, 1, vec![Repeat(send()); count])?;
        rows.push(Row::measured(format!("highwater, {count} connections"), ours, "/s"));
        let load = Load { writers: count, bytes: BYTES, ..Load::default() };
        let stream = appends::run(&Nodes::start(setup, 1)?.subject(0), &load, setup.duration)?.per_second;
        rows.extend(Row::against("appends to one stream", ours, Ok(stream), 0.8, "≥ 0.8"));
        for (peer, theirs) in [
            (nats::NAME, nats::rate(setup, 1, count, body)),
            (rabbitmq::NAME, rabbitmq::rate(setup, count, body)),
            (redis::NAME, redis::rate(setup, count, body)),
        ] {
            rows.extend(Row::against(peer, ours, theirs, 1.0, "≥ 1"));
        }
    }
    Ok(rows)
}

fn batches(setup: Setup) -> Result<Vec<Row>> {
    let messages = rate(setup, 1, vec![Retry(batch(BYTES)); 16])? * 100.0;
    Ok(vec![Row::at_least("messages/s", messages, 100_000.0, "≥ 100,000")])
}

/// Receives and acks one message, optionally after sending one.
#[derive(Clone)]
pub struct Worker {
    send: Option<Vec<u8>>,
    receive: Vec<u8>,
}

pub fn workers(send: Option<Vec<u8>>) -> Vec<Worker> {
    vec![Worker { send, receive: post("receive", &json!({ "max": 1, "waitSeconds": 5 })) }; 64]
}

impl Client for Worker {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        #[derive(Deserialize)]
        struct Received {
            messages: [Leased; 1],
        }
        #[derive(Deserialize)]
        struct Leased {
            lease: String,
        }
        if let Some(send) = &self.send {
            wire.round_trip(send).await?;
        }
        let Received { messages: [Leased { lease }] } = wire.json(&self.receive).await.context("no message")?;
        wire.round_trip(&post("ack", &json!({ "lease": lease }))).await.map(drop)
    }
}

fn cycle(setup: Setup) -> Result<Vec<Row>> {
    let (sends, cycles) = (rate(setup, 1, vec![Repeat(send()); 64])?, rate(setup, 1, workers(Some(send())))?);
    Ok(vec![
        Row::measured("sends alone", sends, "/s"),
        Row::measured("cycles", cycles, "/s"),
        Row::at_least("that / sends alone", cycles / sends, 0.3, "≥ 0.3"),
    ])
}

fn replicated(setup: Setup) -> Result<Vec<Row>> {
    let (one, three) = (rate(setup, 1, vec![Repeat(send()); 64])?, rate(setup, 3, vec![Repeat(send()); 64])?);
    let mut rows = vec![
        Row::measured("one copy", one, "/s"),
        Row::measured("three copies, at the primary", three, "/s"),
        Row::at_least("that / one copy", three / one, 0.35, "≥ 0.35"),
    ];
    let theirs = nats::rate(setup, 3, 64, &"x".repeat(BYTES));
    rows.extend(Row::against(&format!("{}, three replicas, at the leader", nats::NAME), three, theirs, 1.0, "≥ 1"));
    Ok(rows)
}

fn failover(setup: Setup) -> Result<Vec<Row>> {
    let (mut nodes, mut rows) = (start(setup, 3)?, Vec::new());
    for _ in 0..3 {
        let victim = primary(&nodes)?;
        let gap = nodes.gap_after_kill(victim, vec![send()])?;
        rows.push(Row::at_most(format!("node {} killed, until the next 201, s", victim + 1), gap, 3.0, "< 3"));
        nodes.serve(victim)?;
        // The spool may move back to its preferred primary.
        nodes.settle()?;
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(rows)
}

/// Sends `count` messages by repeating `batch`, a request with 100 messages.
fn fill(nodes: &Nodes, batch: &[u8], count: usize) -> Result<()> {
    const SENDERS: usize = 10;
    for tenth in 1..=10 {
        let each = count / 10 / 100 / SENDERS;
        load::drive(&nodes.addresses(), vec![Retry(batch.to_vec()); SENDERS], Until::Operations(each))?;
        eprintln!("  {tenth}0 % of {count} messages sent");
    }
    Ok(())
}

fn get(nodes: &Nodes, path: &str) -> Result<Value> {
    retry(|| nodes.json(0, &request("GET", path, "", b"")))
}

fn backlog(setup: Setup) -> Result<Vec<Row>> {
    let (mut rows, mut rates) = (Vec::new(), Vec::new());
    for count in [1_000_000, 10_000_000].map(|count| setup.scaled(count)) {
        let mut nodes = start(setup, 1)?;
        fill(&nodes, &batch(32), count)?;
        let filling = peak_mib(nodes.all[0].pid())?;
        nodes.all[0].kill();
        let began = Instant::now();
        nodes.serve(0)?;
        let stats = get(&nodes, &format!("{QUEUE}/stats"))?;
        let restart = began.elapsed().as_secs_f64();
        ensure!(stats["ready"] == count, "expected {count} messages after the restart: {stats}");
        let rate = load::drive(&nodes.addresses(), workers(None), setup.timed())?.per_second;
        let peak = filling.max(peak_mib(nodes.all[0].pid())?);
        rows.push(Row::at_most(format!("{count}: peak memory, MiB"), peak, 128.0, "< 128"));
        rows.push(Row::at_most(format!("{count}: restart after a kill, s"), restart, 10.0, "< 10"));
        rows.push(Row::measured(format!("{count}: receive and ack, 64 workers"), rate, "/s"));
        rates.push(rate);
    }
    rows.push(Row::at_least("receive rate, large / small backlog", rates[1] / rates[0], 0.8, "within 20 %"));
    Ok(rows)
}

fn delayed(setup: Setup) -> Result<Vec<Row>> {
    let count = setup.scaled(2_000_000);
    let mut nodes = start(setup, 1)?;
    // Due times are spread over a day, and are not in the order of sending.
    let message = |index: u64| json!({ "body": "x".repeat(32), "delaySeconds": 3_600 + index * 37 % 100 * 864 });
    let messages = Vec::from_iter((0..100).map(message));
    fill(&nodes, &post("messages/batch", &json!({ "messages": messages })), count)?;
    let filling = peak_mib(nodes.all[0].pid())?;
    nodes.all[0].kill();
    nodes.serve(0)?;
    let stats = get(&nodes, &format!("{QUEUE}/stats"))?;
    ensure!(stats["delayed"] == count, "expected {count} delayed messages after the restart: {stats}");
    Ok(vec![
        Row::at_most("peak memory while sending, MiB", filling, 128.0, "< 128"),
        Row::at_most("peak memory after a restart, MiB", peak_mib(nodes.all[0].pid())?, 128.0, "< 128"),
    ])
}

/// Repeats a request until it succeeds, so that its latency is the pause that a user sees. Counts the failures.
#[derive(Clone)]
struct Persistent {
    request: Vec<u8>,
    failures: Arc<AtomicUsize>,
}

impl Persistent {
    fn new(request: Vec<u8>) -> Self {
        Self { request, failures: Arc::default() }
    }
}

impl Client for Persistent {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        while wire.round_trip(&self.request).await.is_err() {
            self.failures.fetch_add(1, Relaxed);
            tokio::time::sleep(Duration::from_millis(10)).await;
            wire.reconnect().await?;
        }
        Ok(())
    }
}

/// Receives until it has acked one message. Moving the queue to another spool may invalidate a lease.
#[derive(Clone)]
struct Consumer;

impl Client for Consumer {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let began = Instant::now();
        let mut worker = Worker { send: None, receive: post("receive", &json!({ "max": 1 })) };
        while let Err(error) = worker.exchange(wire).await {
            ensure!(began.elapsed() < Duration::from_secs(10), "nothing was acked for 10 s: {error:#}");
            tokio::time::sleep(Duration::from_millis(10)).await;
            wire.reconnect().await?;
        }
        Ok(())
    }
}

/// Runs one client until `done`. Returns its operations and its longest one in seconds.
fn drive_until(nodes: &Nodes, client: &(impl Client + Clone), done: &AtomicBool) -> Result<(usize, f64)> {
    let (mut operations, mut longest_us) = (0, 0.0_f64);
    while !done.load(Relaxed) {
        let slice = Until::Elapsed(Duration::from_millis(200));
        let latency_us = load::drive(&nodes.addresses(), vec![client.clone()], slice)?.latency_us;
        operations += latency_us.count as usize;
        longest_us = longest_us.max(latency_us.max);
    }
    Ok((operations, longest_us / 1e6))
}

/// Returns the seconds that the move took.
fn move_queue(nodes: &Nodes) -> Result<f64> {
    let began = Instant::now();
    let task: Value = nodes.json(0, &post("move", &json!({ "spool": "target" })))?;
    let path = format!("/v1/tasks/{}", task["id"].as_str().context("the task has no ID")?);
    retry(|| {
        let task = get(nodes, &path)?;
        ensure!(task["state"] == "done", "the move has not finished: {task}");
        Ok(began.elapsed().as_secs_f64())
    })
}

fn live_move(setup: Setup) -> Result<Vec<Row>> {
    const MARGIN: Duration = Duration::from_millis(500);
    let count = setup.scaled(1_000_000);
    let nodes = start(setup, 1)?;
    let target = json!({ "name": "target", "numReplicas": 1, "numSync": 0 });
    nodes.json::<Value>(0, &request("POST", "/v1/spools", JSON, target.to_string().as_bytes()))?;
    fill(&nodes, &batch(32), count)?;
    let sender = Persistent::new(post("messages", &json!({ "body": "x".repeat(32) })));
    let done = AtomicBool::new(false);
    let (seconds, sending, receiving) = std::thread::scope(|scope| {
        let sending = scope.spawn(|| drive_until(&nodes, &sender, &done));
        let receiving = scope.spawn(|| drive_until(&nodes, &Consumer, &done));
        std::thread::sleep(MARGIN);
        let seconds = move_queue(&nodes);
        std::thread::sleep(MARGIN);
        done.store(true, Relaxed);
        (seconds, sending.join(), receiving.join())
    });
    let seconds = seconds?;
    let (sent, send_pause) = sending.ok().context("the sender panicked")??;
    let (acked, receive_pause) = receiving.ok().context("the receiver panicked")??;
    let queue = get(&nodes, QUEUE)?;
    ensure!(queue["spool"] == "target", "the queue has not moved: {queue}");
    let left: u64 = ["ready", "leased"].iter().filter_map(|state| queue["stats"][state].as_u64()).sum();
    let miscounted = (left as usize + acked).abs_diff(count + sent);
    Ok(vec![
        Row::measured("the move", seconds, "s"),
        Row::measured("sends meanwhile", sent as f64, ""),
        Row::at_most("failed sends", sender.failures.load(Relaxed) as f64, 0.0, "0"),
        Row::at_most("longest pause of the sender, s", send_pause, 1.0, "< 1"),
        Row::at_most("longest pause of the receiver, s", receive_pause, 1.0, "< 1"),
        Row::at_most("messages missing or in excess", miscounted as f64, 0.0, "0"),
    ])
}
