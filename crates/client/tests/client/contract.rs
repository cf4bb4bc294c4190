//! The table of faults that all queue clients share (`clients/contract`).

use highwater_client::queue::{NewMessage, QueueError, Queues, Receive, Settle};
use highwater_client::{Client, Options, with_deadline};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Deserialize)]
struct Case {
    urls: Vec<String>,
    retry_ms: u64,
    rounds: Vec<Round>,
}

#[derive(Deserialize)]
struct Round {
    call: String,
    count: usize,
    bytes: usize,
    key: Option<String>,
    cancel_ms: Option<u64>,
}

fn outcome(queues: &Queues, round: &Round) -> String {
    let message = NewMessage { key: round.key.clone(), ..NewMessage::new("x".repeat(round.bytes)) };
    let call = || match round.call.as_str() {
        "send" => queues.send("q", &[message]).map(drop),
        "ack" => queues.settle("q", &["lease"], &Settle::Ack).map(drop),
        _ => queues.receive("q", &Receive::default()).map(drop),
    };
    let began = Instant::now();
    let result = match round.cancel_ms {
        Some(ms) => with_deadline(began + Duration::from_millis(ms), call),
        None => call(),
    };
    let is_cut_short = round.cancel_ms.is_some() && began.elapsed() < queues.retry_for / 2;
    match result {
        Ok(()) => "ok".to_owned(),
        Err(QueueError::Rejected(problem)) => problem.code,
        Err(QueueError::NotSent(_)) => "unreachable".to_owned(),
        Err(QueueError::Unconfirmed(_)) => if is_cut_short { "cancelled" } else { "unknown" }.to_owned(),
    }
}

fn concurrently<I: Send, T: Send>(items: impl IntoIterator<Item = I>, run: impl Fn(I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let run = &run;
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(move || run(item))));
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    })
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs Python; `cargo xtask test` runs it")]
fn each_fault_has_the_listed_outcome() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/contract/server.py");
    let mut server = Command::new("python3").arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let cases: BTreeMap<String, Case> = serde_json::from_str(&line).unwrap();
    let results = concurrently(cases, |(name, case)| {
        let client = Client::new(Options::default()).unwrap().with_nodes(case.urls[1..].join(",").parse().unwrap());
        let mut queues = Queues::new(client, &case.urls[0]);
        queues.retry_for = Duration::from_millis(case.retry_ms);
        let rounds =
            Vec::from_iter(case.rounds.iter().map(|round| concurrently(0..round.count, |_| outcome(&queues, round))));
        // The client lives on, so that only a cancellation closes its connections.
        (name, rounds, queues)
    });
    let outcomes = BTreeMap::from_iter(results.iter().map(|(name, rounds, _)| (name, rounds)));
    serde_json::to_writer(server.stdin.take().unwrap(), &outcomes).unwrap();
    assert!(server.wait().unwrap().success());
}
