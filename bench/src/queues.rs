//! One queue, against our streams and against other brokers. Every connection has one request in flight.

use crate::appends;
use crate::cell::Row;
use crate::daemon::retry;
use crate::load::{self, Client, Load, Repeat, Until};
use crate::nodes::{Nodes, Retry, Setup, Workload};
use crate::peers::{nats, rabbitmq, redis};
use crate::process::peak_mib;
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Instant;

const QUEUE: &str = "/v1/queues/bench";
const JSON: &str = "Content-Type: application/json\r\n";
const BYTES: usize = 1 << 10;
const ONE: &str = "numReplicas = 1, fdatasync before every response";
const THREE: &str = "numReplicas = 3, numSync = 1, fdatasync on two nodes before every response";

pub const TABLE: [Workload; 6] = [
    ("sends: 1 KiB, one copy", ONE, sends),
    ("batches: 100 messages of 1 KiB, 16 connections", ONE, batches),
    ("cycle: send, receive and ack, 1 KiB, 64 workers", ONE, cycle),
    ("replicated: 1 KiB, three copies, 64 connections", THREE, replicated),
    ("failover: primary killed", THREE, failover),
    ("backlog: 1 and 10 million messages of 32 B", ONE, backlog),
];

fn post(operation: &str, body: &Value) -> Vec<u8> {
    request("POST", &format!("{QUEUE}/{operation}"), JSON, body.to_string().as_bytes())
}

fn send() -> Vec<u8> {
    post("messages", &json!({ "body": "x".repeat(BYTES) }))
}

fn batch(bytes: usize) -> Vec<u8> {
    post("messages/batch", &json!({ "messages": vec![json!({ "body": "x".repeat(bytes) }); 100] }))
}

/// Starts as many nodes as the queue has copies.
fn start(setup: Setup, copies: usize) -> Result<Nodes> {
    let nodes = Nodes::start(setup, copies)?;
    let spool = json!({ "name": "bench", "numReplicas": copies, "numSync": copies / 2 });
    nodes.json::<Value>(0, &request("POST", "/v1/spools", JSON, spool.to_string().as_bytes()))?;
    retry(|| nodes.json::<Value>(0, &request("PUT", QUEUE, JSON, br#"{"spool":"bench"}"#)))?;
    Ok(nodes)
}

fn primary(nodes: &Nodes) -> Result<usize> {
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
        rows.push(Row::figure(format!("highwater, {count} connections"), ours, "/s"));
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
struct Worker {
    send: Option<Vec<u8>>,
    receive: Vec<u8>,
}

fn workers(send: Option<Vec<u8>>) -> Vec<Worker> {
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
            wire.ask(send).await?;
        }
        let Received { messages: [Leased { lease }] } = wire.json(&self.receive).await.context("no message")?;
        wire.ask(&post("ack", &json!({ "lease": lease }))).await.map(drop)
    }
}

fn cycle(setup: Setup) -> Result<Vec<Row>> {
    let (sends, cycles) = (rate(setup, 1, vec![Repeat(send()); 64])?, rate(setup, 1, workers(Some(send())))?);
    Ok(vec![
        Row::figure("sends alone", sends, "/s"),
        Row::figure("cycles", cycles, "/s"),
        Row::at_least("that / sends alone", cycles / sends, 0.3, "≥ 0.3"),
    ])
}

fn replicated(setup: Setup) -> Result<Vec<Row>> {
    let (one, three) = (rate(setup, 1, vec![Repeat(send()); 64])?, rate(setup, 3, vec![Repeat(send()); 64])?);
    let mut rows = vec![
        Row::figure("one copy", one, "/s"),
        Row::figure("three copies, at the primary", three, "/s"),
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
        // The spool may hand back to its preferred primary.
        nodes.settle()?;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    Ok(rows)
}

fn backlog(setup: Setup) -> Result<Vec<Row>> {
    const SENDERS: usize = 10;
    let (mut rows, mut rates) = (Vec::new(), Vec::new());
    for count in [1_000_000, 10_000_000].map(|count| setup.scaled(count)) {
        let mut nodes = start(setup, 1)?;
        for tenth in 1..=10 {
            let each = count / 10 / 100 / SENDERS;
            load::drive(&nodes.addresses(), vec![Retry(batch(32)); SENDERS], Until::Operations(each))?;
            eprintln!("  {tenth}0 % of {count} messages sent");
        }
        let filling = peak_mib(nodes.all[0].pid())?;
        nodes.all[0].kill();
        let began = Instant::now();
        nodes.serve(0)?;
        let stats: Value = retry(|| nodes.json(0, &request("GET", &format!("{QUEUE}/stats"), "", b"")))?;
        let restart = began.elapsed().as_secs_f64();
        ensure!(stats["ready"] == count, "expected {count} messages after the restart: {stats}");
        let rate = load::drive(&nodes.addresses(), workers(None), setup.timed())?.per_second;
        let peak = filling.max(peak_mib(nodes.all[0].pid())?);
        rows.push(Row::at_most(format!("{count}: peak memory, MiB"), peak, 128.0, "< 128"));
        rows.push(Row::at_most(format!("{count}: restart after a kill, s"), restart, 10.0, "< 10"));
        rows.push(Row::figure(format!("{count}: receive and ack, 64 workers"), rate, "/s"));
        rates.push(rate);
    }
    rows.push(Row::at_least("receive rate, large / small backlog", rates[1] / rates[0], 0.8, "within 20 %"));
    Ok(rows)
}
