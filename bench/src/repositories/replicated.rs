//! Benchmarks the PDS on three nodes, compared with one.

use super::bots::validated_post;
use super::subject::Account;
use crate::cell::Row;
use crate::daemon::{block_on, retry};
use crate::load::{Client, Repeat, Until, drive};
use crate::nodes::{Nodes, Setup};
use crate::process::Usage;
use crate::quantiles::{Quantiles, Recorder};
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use highwater_client::websocket::{Message, WebSocket, WebSocketOptions};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CLIENTS: usize = 64;
const ACCOUNTS: usize = 8;
const ROUNDS: usize = 5;
const BLOB_BYTES: usize = 50 << 20;

/// Nodes without rate limits, and their accounts.
struct Subject<'a> {
    nodes: Nodes<'a>,
    accounts: Vec<Account>,
}

impl<'a> Subject<'a> {
    fn start(setup: Setup<'a>, count: usize) -> Result<Self> {
        let nodes = Nodes::start_with(setup, count, &["--pds-rate-limits", "false"])?;
        let accounts =
            (0..ACCOUNTS).map(|_| Account::create(setup.binary, nodes.all[0].address)).collect::<Result<_>>()?;
        Ok(Self { nodes, accounts })
    }

    fn posts(&self, clients: usize) -> Vec<Repeat> {
        self.accounts.iter().cycle().take(clients).map(validated_post).collect()
    }

    /// The index of the node that leads, once all three have a replica.
    fn leader(&self) -> Result<usize> {
        retry(|| {
            let pds = self.nodes.settle()?.pds.filter(|pds| pds.voters.len() == 3);
            Ok(pds.and_then(|pds| pds.leader).context("the PDS is not replicated")? as usize - 1)
        })
    }
}

/// The configurations alternate, and each reports its median rate.
pub fn throughput(setup: Setup) -> Result<Vec<Row>> {
    let (one, three) = (Subject::start(setup, 1)?, Subject::start(setup, 3)?);
    let leader = three.nodes.all[three.leader()?].address;
    let targets = [(&one, one.nodes.addresses()), (&three, vec![leader]), (&three, three.nodes.addresses())];
    let mut rates = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for ((subject, through), rates) in targets.iter().zip(&mut rates) {
            let until = Until::Elapsed(setup.duration / ROUNDS as u32);
            rates.push(drive(through, subject.posts(CLIENTS), until)?.per_second);
        }
    }
    let [single, direct, spread] = rates.map(|mut rates| *rates.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
    let mut rows = vec![Row::measured("one node", single, "/s")];
    for (route, rate) in [("at the leader", direct), ("spread over all nodes", spread)] {
        rows.push(Row::measured(format!("three nodes, {route}"), rate, "/s"));
        rows.push(Row::at_least("that / one node", rate / single, 0.3, "≥ 0.3"));
    }
    Ok(rows)
}

/// A write that is repeated after any server error, as when its leader is killed.
struct RetryingWrite(Vec<u8>);

impl Client for RetryingWrite {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        loop {
            wire.send(&self.0).await?;
            let status = wire.receive(|_| ()).await?.status;
            if status == 200 {
                return Ok(());
            }
            ensure!(status >= 500, "the server responded with {status}");
            wire.reconnect().await?;
        }
    }
}

/// The longest wait for an event on one connection, until `done` is set.
fn longest_silence(address: SocketAddr, done: &AtomicBool) -> Result<Duration> {
    let url = format!("ws://{address}/xrpc/com.atproto.sync.subscribeRepos");
    let mut socket = WebSocket::connect(&url, &WebSocketOptions::default())?;
    let mut last_event = Instant::now();
    let mut longest = Duration::ZERO;
    while !done.load(Ordering::Relaxed) {
        let message = socket.read(Duration::from_millis(20))?;
        longest = longest.max(last_event.elapsed());
        if let Some(message) = message {
            ensure!(matches!(message, Message::Binary(_)), "the firehose ended: {message:?}");
            last_event = Instant::now();
        }
    }
    Ok(longest)
}

pub fn failover(setup: Setup) -> Result<Vec<Row>> {
    let mut subject = Subject::start(setup, 3)?;
    let mut rows = Vec::new();
    for _ in 0..3 {
        let victim = subject.leader()?;
        let survivor = subject.nodes.all[(victim + 1) % 3].address;
        let clients = subject.posts(CLIENTS).into_iter().map(|Repeat(request)| RetryingWrite(request)).collect();
        let done = AtomicBool::new(false);
        let (write_gap, silence) = std::thread::scope(|scope| {
            let reader = scope.spawn(|| longest_silence(survivor, &done));
            let write_gap = subject.nodes.gap_of_clients_after_kill(victim, clients);
            done.store(true, Ordering::Relaxed);
            (write_gap, reader.join())
        });
        let silence = silence.ok().context("the firehose reader panicked")??;
        rows.push(Row::at_most("leader killed: longest write gap, s", write_gap?, 2.0, "< 2"));
        rows.push(Row::at_most("leader killed: longest firehose gap, s", silence.as_secs_f64(), 2.0, "< 2"));
        subject.nodes.serve(victim)?;
    }
    Ok(rows)
}

/// Uploads through a follower, while four clients post.
pub fn large_blob(setup: Setup) -> Result<Vec<Row>> {
    let subject = Subject::start(setup, 3)?;
    let leader = subject.leader()?;
    let addresses = subject.nodes.addresses();
    let headers = format!("Content-Type: video/mp4\r\n{}", subject.accounts[ACCOUNTS - 1].authorization());
    let blob = Vec::from_iter((0..setup.scaled(BLOB_BYTES)).map(|index| (index % 251) as u8));
    let upload = Repeat(request("POST", "/xrpc/com.atproto.repo.uploadBlob", &headers, &blob));
    let memory = || -> Result<Vec<u64>> {
        subject.nodes.all.iter().map(|node| Ok(Usage::of(node.pid())?.memory_bytes)).collect()
    };

    drive(&[addresses[leader]], subject.posts(4), Until::Elapsed(setup.duration / 4))?;
    let before = memory()?;
    let mut peaks = before.clone();
    let done = AtomicBool::new(false);
    let mut latencies = Quantiles::recorder();
    let uploaded = std::thread::scope(|scope| {
        let (address, done) = (addresses[leader], &done);
        let write = |Repeat(request)| scope.spawn(move || post_until(address, &request, done));
        let writers = Vec::from_iter(subject.posts(4).into_iter().map(write));
        let uploader = scope.spawn(|| {
            let uploaded = drive(&[addresses[(leader + 1) % 3]], vec![upload], Until::Operations(1));
            done.store(true, Ordering::Relaxed);
            uploaded
        });
        while !uploader.is_finished() {
            for (peak, now) in peaks.iter_mut().zip(memory()?) {
                *peak = now.max(*peak);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        for writer in writers {
            latencies.merge(&writer.join().ok().context("a writer panicked")??);
        }
        uploader.join().ok().context("the uploader panicked")?
    })?;
    let extra_bytes = peaks.iter().zip(before).map(|(peak, before)| peak - before).max().unwrap_or(0);
    let latency_us = latencies.finish();
    Ok(vec![
        Row::measured("upload", uploaded.latency_us.max / 1e6, "s"),
        Row::at_most("most extra memory on a node, MiB", extra_bytes as f64 / f64::from(1 << 20), 64.0, "< 64"),
        Row::at_most("other writers' p99 during the upload, ms", latency_us.p99 / 1e3, 100.0, "< 100"),
        Row::measured("their slowest write", latency_us.max / 1e3, "ms"),
    ])
}

fn post_until(address: SocketAddr, request: &[u8], done: &AtomicBool) -> Result<Recorder> {
    block_on(async {
        let mut wire = Wire::connect(address).await?;
        let mut latencies = Quantiles::recorder();
        while !done.load(Ordering::Relaxed) {
            let begun = Instant::now();
            wire.round_trip(request).await?;
            latencies.record(begun.elapsed());
        }
        Ok(latencies)
    })
}
